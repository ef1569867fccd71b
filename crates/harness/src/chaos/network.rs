//! A network namespace for each node, all on one switch. Each link can be cut in each direction.
//!
//! ```text
//! callers ── switch ─┬─ node-1  10.7.0.1
//!                    ├─ node-2  10.7.0.2
//!                    └─ …
//! ```
//!
//! As with a broken cable, a sender gets no error on a cut link. Its packets are redirected to the
//! switch itself, which counts and drops them. The test's clients (callers) run in the switch's
//! namespace, and always reach all nodes.
//!
//! This process must have private network and mount namespaces ([`Plan::isolated`]), so that
//! everything here disappears when their last process exits, even after a crash.
//!
//! [`Plan::isolated`]: super::Plan::isolated

use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::tool::{ToolError, run};

/// A node index that is reserved for the switch, and determines its IP and MAC addresses.
pub(super) const SWITCH_INDEX: usize = 253;

/// The network namespaces of all nodes.
pub(super) struct Network {
    /// The mount point of each node's network namespace.
    namespaces: Vec<PathBuf>,
}

/// Returns the IP address of a node.
pub(super) fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 7, 0, u8::try_from(node + 1).unwrap_or(u8::MAX))
}

/// Returns the name of the switch's device that leads to a node.
pub(super) fn switch_port(node: usize) -> String {
    format!("port{node}")
}

fn mac_address(node: usize) -> String {
    format!("02:00:00:00:00:{:02x}", node + 1)
}

/// Runs a batch of `ip` commands in the given network namespace, or in the current one.
fn run_ip(namespace: Option<&Path>, commands: &str) -> Result<(), ToolError> {
    match namespace {
        None => run("ip", &[&"-batch", &"-"], commands),
        Some(namespace) => {
            let namespace = format!("--net={}", namespace.display());
            run("nsenter", &[&namespace, &"ip", &"-batch", &"-"], commands)
        }
    }
}

/// Brings up the loopback interface, which is down in a new network namespace.
pub(super) fn enable_loopback() -> Result<(), ToolError> {
    run_ip(None, "link set lo up\n")
}

impl Network {
    /// Creates the switch, and a network namespace for each node.
    pub fn new(dir: &Path, nodes: usize) -> Result<Self> {
        let mac = mac_address(SWITCH_INDEX);
        let addr = address(SWITCH_INDEX);
        let commands = format!(
            "link add switch address {mac} type bridge\n\
             address add {addr}/24 dev switch\nlink set switch up\n"
        );
        run_ip(None, &commands)?;

        // Turn IP forwarding off, or the switch would deliver the packets of cut links. Container
        // hosts enable it, and new namespaces inherit the setting.
        let ip_forward_file = OpenOptions::new().write(true).open("/proc/sys/net/ipv4/ip_forward");
        ip_forward_file
            .and_then(|mut file| file.write_all(b"0"))
            .context("can't set ip_forward")?;

        let mut network = Self { namespaces: Vec::new() };
        for node in 0..nodes {
            // Bind the new namespace to a file, so that it exists without a process.
            let namespace = dir.join(format!("network-{}", node + 1));
            OpenOptions::new().create_new(true).write(true).open(&namespace)?;
            run("unshare", &[&format!("--net={}", namespace.display()), &"true"], "")?;
            network.namespaces.push(namespace.clone());

            // Connect the namespace to the switch with a pair of virtual Ethernet devices.
            let port = switch_port(node);
            let mac = mac_address(node);
            let addr = address(node);
            let netns = namespace.display();
            let switch_commands = format!(
                "link add {port} type veth peer name eth0 netns {netns}\n\
                 link set {port} master switch up\n"
            );
            run_ip(None, &switch_commands)?;

            let node_commands = format!(
                "link set lo up\nlink set eth0 address {mac} up\naddress add {addr}/24 dev eth0\n"
            );
            run_ip(Some(&namespace), &node_commands)?;
        }

        // Start with all links intact.
        network.cut(|_, _| false)?;
        Ok(network)
    }

    /// Returns the path of a node's network namespace.
    pub fn namespace(&self, node: usize) -> PathBuf {
        self.namespaces[node].clone()
    }

    /// Cuts all links for which `is_cut(from, to)` is true, and repairs all others.
    pub fn cut(&self, is_cut: impl Fn(usize, usize) -> bool) -> Result<(), ToolError> {
        for (from, namespace) in self.namespaces.iter().enumerate() {
            let other_nodes = (0..self.namespaces.len()).filter(|to| *to != from);
            let neighbours = other_nodes.map(|to| {
                // To cut a link, resolve the peer's IP address to the switch's MAC address.
                let mac = mac_address(if is_cut(from, to) { SWITCH_INDEX } else { to });
                format!("neighbour replace {} lladdr {mac} dev eth0 nud permanent\n", address(to))
            });
            run_ip(Some(namespace), &neighbours.collect::<String>())?;
        }
        Ok(())
    }

    /// Returns the number of packets lost on cut links so far.
    pub fn lost_packet_count(&self) -> Result<u64> {
        let text = std::fs::read_to_string("/proc/net/snmp").context("can't read counters")?;
        parse_lost_packets(&text).context("unexpected format of /proc/net/snmp")
    }
}

/// Parses the counter `InAddrErrors` from `/proc/net/snmp`. It counts the packets that were dropped
/// because they were addressed to another host.
fn parse_lost_packets(snmp: &str) -> Option<u64> {
    let mut lines = snmp.lines().filter_map(|line| line.strip_prefix("Ip: "));
    let column = lines.next()?.split(' ').position(|name| name == "InAddrErrors")?;
    lines.next()?.split(' ').nth(column)?.parse().ok()
}

impl Drop for Network {
    /// Unmounts the namespace files, so that they can be removed. Errors are ignored, because they
    /// only mean that a file is not mounted.
    fn drop(&mut self) {
        for namespace in &self.namespaces {
            let _ = run("umount", &[namespace], "");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_packet_count_is_parsed_from_snmp_counters() {
        let text = "Ip: Forwarding InHdrErrors InAddrErrors\nIp: 2 0 17\nIcmp: InMsgs\nIcmp: 3\n";
        assert_eq!(parse_lost_packets(text), Some(17));
        assert_eq!(parse_lost_packets("Icmp: 3\n"), None);
    }
}
