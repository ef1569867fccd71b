//! Drops or slows down packets between nodes with `tc`, at the ports of the
//! [switch](super::network). The callers' packets always pass.
//!
//! Packets are dropped by classic BPF programs, because many kernels are built without `netem`.

use serde_json::Value;

use super::network::{SWITCH_INDEX, address, switch_port};
use super::tool::{ToolError, output, run};

/// Larger frames are dropped, to simulate a tunnel with a misconfigured MTU.
const FRAME_BYTES_MAX: u32 = 1_434;
/// The rate of a slow link. Its queue holds 400 ms of traffic at that rate.
const SLOW_LINK_RATE: &str = "2mbit";
const SLOW_LINK_QUEUE_BYTES: u32 = 100_000;

/// The BPF instruction `ld len`, which loads the frame's length (linux/filter.h).
const LOAD_LENGTH: &str = "128 0 0 0";
/// The BPF instruction `ld rand`, which loads a random `u32` from `SKF_AD_OFF + SKF_AD_RANDOM`.
const LOAD_RANDOM: &str = "32 0 0 4294963256";

/// A rule at one port of the switch. Each port can have one rule for each direction.
pub(super) struct TrafficRule {
    port: String,
    effect: TrafficEffect,
}

#[derive(Clone, Copy)]
enum TrafficEffect {
    Drops,
    Delays,
}

/// Fails unless this machine supports all rules.
pub(super) fn check_support() -> Result<(), ToolError> {
    TrafficRule::lose_random_packets(0)?.remove()?;
    TrafficRule::limit_rate(0)?.remove()?;
    Ok(())
}

impl TrafficRule {
    /// Drops the large packets that `node` sends to its peers.
    pub fn lose_large_packets(node: usize) -> Result<Self, ToolError> {
        Self::drop_above(node, LOAD_LENGTH, FRAME_BYTES_MAX)
    }

    /// Drops 1 % of the packets that `node` sends to its peers.
    pub fn lose_random_packets(node: usize) -> Result<Self, ToolError> {
        Self::drop_above(node, LOAD_RANDOM, u32::MAX / 100 * 99)
    }

    /// Limits the rate at which `node` receives from its peers.
    pub fn limit_rate(node: usize) -> Result<Self, ToolError> {
        let port = switch_port(node);
        // The lower half of the subnet contains all nodes, but not the switch.
        let subnet = format!("{}/25", address(0));
        run_tc(&format!(
            "qdisc add dev {port} root handle 1: htb\n\
             class add dev {port} parent 1: classid 1:1 htb rate {SLOW_LINK_RATE}\n\
             qdisc add dev {port} parent 1:1 bfifo limit {SLOW_LINK_QUEUE_BYTES}\n\
             filter add dev {port} parent 1: protocol ip u32 match ip src {subnet} flowid 1:1\n"
        ))?;
        Ok(Self { port, effect: TrafficEffect::Delays })
    }

    /// Drops a packet from `node` if the instruction `load` yields more than `limit`.
    fn drop_above(node: usize, load: &str, limit: u32) -> Result<Self, ToolError> {
        let port = switch_port(node);
        let callers = u32::from(address(SWITCH_INDEX));
        // Each instruction is "OPCODE SKIP_IF_TRUE SKIP_IF_FALSE OPERAND", in decimal. The opcodes
        // are 32 (`ld`), 21 (`jeq`), 37 (`jgt`) and 6 (`ret`). An IPv4 packet's destination is at
        // byte 30 of its Ethernet frame.
        let program = [
            "32 0 0 30",                  // Load the destination address.
            &format!("21 3 0 {callers}"), // Pass if it is the callers' address.
            load,
            &format!("37 0 1 {limit}"), // Pass unless the value is above the limit.
            "6 0 0 2",                  // Drop.
            "6 0 0 0",                  // Pass.
        ];
        let bytecode = format!("{},{}", program.len(), program.join(","));
        run_tc(&format!(
            "qdisc add dev {port} ingress\n\
             filter add dev {port} ingress protocol ip bpf direct-action bytecode \"{bytecode}\"\n"
        ))?;
        Ok(Self { port, effect: TrafficEffect::Drops })
    }

    /// Removes the rule. Returns the number of packets that it has dropped or delayed.
    pub fn remove(self) -> Result<u64, ToolError> {
        let (parent, kind, counter) = match self.effect {
            TrafficEffect::Drops => ("ingress", "ingress", "drops"),
            TrafficEffect::Delays => ("root", "htb", "overlimits"),
        };
        let json = output("tc", &[&"-s", &"-j", &"qdisc", &"show", &"dev", &self.port], "")?;
        run_tc(&format!("qdisc del dev {} {parent}\n", self.port))?;

        let queues: Vec<Value> = serde_json::from_slice(&json).unwrap_or_default();
        let queue = queues.iter().find(|queue| queue["kind"] == kind);
        let packets = queue.and_then(|queue| queue[counter].as_u64());
        packets.ok_or_else(|| ToolError::new("tc: can't read the packet counters"))
    }
}

fn run_tc(commands: &str) -> Result<(), ToolError> {
    run("tc", &[&"-batch", &"-"], commands)
}
