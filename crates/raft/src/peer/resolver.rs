//! Resolves the entries of `--join`. An entry is an IP address, the host name of one node, a host
//! name that resolves to all nodes, or an SRV name (`dns+srv://name`, RFC 2782), whose records list
//! hosts and ports. Results are not cached, because the addresses change.

mod services;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;

/// The prefix of an SRV name in `--join`.
pub const SRV_PREFIX: &str = "dns+srv://";
/// Timeout for one DNS lookup. The next resolution retries the name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A DNS resolver, which tests can replace.
pub trait Resolver: Send + Sync + 'static {
    /// Resolves `host` to all its IP addresses, and combines each with `port`.
    fn resolve_host(
        &self,
        host: String,
        port: u16,
    ) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

    /// Returns the hosts and ports in the SRV records of `name`, which must be fully qualified.
    fn resolve_srv(&self, name: String) -> BoxFuture<'static, io::Result<Vec<(String, u16)>>>;
}

/// The default resolver. It resolves host names through the operating system, and queries the name
/// servers in `/etc/resolv.conf` for SRV records.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemResolver;

impl Resolver for SystemResolver {
    fn resolve_host(
        &self,
        host: String,
        port: u16,
    ) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { jeton_tls::addresses::resolve(&host, port).await })
    }

    fn resolve_srv(&self, name: String) -> BoxFuture<'static, io::Result<Vec<(String, u16)>>> {
        Box::pin(async move { services::look_up(&services::name_servers()?, &name).await })
    }
}

/// Returns whether the nodes are discovered through DNS: `join` contains an SRV name, or is a
/// single host name for all nodes.
#[must_use]
pub fn uses_dns_discovery(expected_node_count: usize, join: &[String]) -> bool {
    let is_host_name =
        |entry: &String| split_host_port(entry).is_some_and(|(host, _)| !is_ip_address(host));
    match join {
        [single] if expected_node_count > 1 => {
            single.starts_with(SRV_PREFIX) || is_host_name(single)
        }
        _ => join.iter().any(|entry| entry.starts_with(SRV_PREFIX)),
    }
}

fn split_host_port(entry: &str) -> Option<(&str, u16)> {
    let (host, port) = entry.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Returns whether `host` is an IPv4 address, or an IPv6 address in brackets.
fn is_ip_address(host: &str) -> bool {
    host.starts_with('[') || host.parse::<std::net::Ipv4Addr>().is_ok()
}

/// The result of resolving the entries of `--join`.
#[derive(Debug, Default)]
pub(crate) struct ResolvedNames {
    pub(crate) addresses: BTreeSet<String>,
    /// The largest number of nodes that any single entry resolves to. Hosts in SRV records count
    /// even if they have no address yet.
    pub(crate) node_count: usize,
    /// Each name that can't be resolved now, with the reason. It is tried again next time.
    pub(crate) failures: BTreeSet<String>,
}

/// Resolves the entries of `--join`. A failed lookup doesn't affect the other entries.
pub(crate) async fn resolve_all(resolver: &dyn Resolver, join: &[String]) -> ResolvedNames {
    let mut resolved = ResolvedNames::default();
    let results = join_all(join.iter().map(|entry| resolve_entry(resolver, entry))).await;

    let counts = join.iter().zip(&results).map(|(entry, hosts)| match hosts.as_slice() {
        [Ok(addresses)] if !entry.starts_with(SRV_PREFIX) => {
            // A node may have both an IPv4 and an IPv6 address, and must not be counted twice.
            let ipv6 = addresses.iter().filter(|address| address.starts_with('[')).count();
            ipv6.max(addresses.len() - ipv6)
        }
        hosts => hosts.len(),
    });
    resolved.node_count = counts.max().unwrap_or_default();

    for result in results.into_iter().flatten() {
        match result {
            Ok(addresses) => resolved.addresses.extend(addresses),
            Err(failure) => {
                tracing::debug!(failure, "a name in --join can't be resolved");
                resolved.failures.insert(failure);
            }
        }
    }
    resolved
}

/// Resolves one entry to the addresses of each of its hosts.
async fn resolve_entry(resolver: &dyn Resolver, entry: &str) -> Vec<Result<Vec<String>, String>> {
    let hosts = if let Some(service) = entry.strip_prefix(SRV_PREFIX) {
        match with_timeout(service, resolver.resolve_srv(service.to_owned())).await {
            Ok(hosts) => hosts,
            Err(failure) => return vec![Err(failure)],
        }
    } else if let Some((host, port)) = split_host_port(entry)
        && !is_ip_address(host)
    {
        vec![(host.to_owned(), port)]
    } else {
        return vec![Ok(vec![entry.to_owned()])];
    };

    let lookups = hosts.into_iter().map(|(host, port)| async move {
        let addresses = with_timeout(&host, resolver.resolve_host(host.clone(), port)).await?;
        Ok(addresses.iter().map(SocketAddr::to_string).collect())
    });
    join_all(lookups).await
}

async fn with_timeout<T>(
    name: &str,
    lookup: BoxFuture<'static, io::Result<T>>,
) -> Result<T, String> {
    match timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(found) => found.map_err(|error| format!("{name} ({error})")),
        Err(_) => Err(format!("{name} (no answer within {} s)", LOOKUP_TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uses_discovery(expected_node_count: usize, join: &[&str]) -> bool {
        uses_dns_discovery(
            expected_node_count,
            &join.iter().map(ToString::to_string).collect::<Vec<_>>(),
        )
    }

    /// A resolver that hangs on names that begin with `stuck`.
    struct HangingResolver;

    impl Resolver for HangingResolver {
        fn resolve_host(
            &self,
            host: String,
            port: u16,
        ) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
            respond(&host, vec![SocketAddr::from(([127, 0, 0, 1], port))])
        }

        fn resolve_srv(&self, name: String) -> BoxFuture<'static, io::Result<Vec<(String, u16)>>> {
            respond(&name, vec![("stuck-host".to_owned(), 1), ("good".to_owned(), 2)])
        }
    }

    fn respond<T: Send + 'static>(name: &str, found: T) -> BoxFuture<'static, io::Result<T>> {
        if name.starts_with("stuck") {
            Box::pin(std::future::pending())
        } else {
            Box::pin(async { Ok(found) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_timeout_is_reported_and_other_names_still_resolve() {
        let join = ["dns+srv://peers", "dns+srv://stuck-service", "good:3"].map(str::to_owned);
        let resolved_names = resolve_all(&HangingResolver, &join).await;
        assert_eq!(Vec::from_iter(resolved_names.addresses), ["127.0.0.1:2", "127.0.0.1:3"]);
        let failures =
            ["stuck-host (no answer within 2 s)", "stuck-service (no answer within 2 s)"];
        assert_eq!(Vec::from_iter(resolved_names.failures), failures);
        assert_eq!(resolved_names.node_count, 2, "a host without an address is a node, too");
    }

    #[test]
    fn dns_discovery_is_used_for_srv_names_and_shared_host_names() {
        assert!(uses_discovery(3, &["jeton:7402"]));
        assert!(uses_discovery(3, &["dns+srv://_peer._tcp.jeton"]));
        assert!(!uses_discovery(1, &["jeton:7402"]), "a single node needs no discovery");
        assert!(!uses_discovery(3, &["10.0.0.1:7402"]) && !uses_discovery(3, &["[::1]:7402"]));
        assert!(!uses_discovery(3, &["a:1", "b:1", "c:1"]) && !uses_discovery(3, &["a:1", "b:1"]));
    }
}
