//! The node that `jeton init` or `jeton join` has set up on this host. Its files are only read.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use jeton_server::Config;
use jeton_server::config::{ConfigLayers, encryption_keys};
use jeton_server::keys::NodeKeys;

use crate::admin::layout::{DIR_VAR, Layout, PACKAGE_SETTINGS};
use jeton_cli_base::output::exit::UsageError;

/// The node on this host, as its settings file describes it.
pub struct LocalNode {
    pub config: Config,
}

impl LocalNode {
    /// Reads the settings of the node in `dir`, or in the default place. Fails if no node with
    /// `keys_dir` is there.
    pub fn find(dir: Option<&Path>) -> Result<Self> {
        Self::from_settings(&Layout::find(dir)?.settings)
    }

    /// Returns the node in the default place, or else the package's node. Its service's user can
    /// read that, too.
    pub fn find_any() -> Option<Self> {
        let has_dir = std::env::var_os(DIR_VAR).is_some_and(|dir| !dir.is_empty());
        let from_package = || Self::from_settings(Path::new(PACKAGE_SETTINGS)).ok();
        Self::find(None).ok().or_else(|| if has_dir { None } else { from_package() })
    }

    fn from_settings(settings: &Path) -> Result<Self> {
        if settings.exists() {
            // The file alone may be incomplete, so it isn't validated.
            let config = ConfigLayers::default().with_file(settings)?.explain().config;
            if !config.keys_dir.as_os_str().is_empty() {
                return Ok(Self { config });
            }
        }
        Err(UsageError::error(format!(
            "{} has no settings from jeton init or jeton join: run this on a member's host, as \
             the user who set it up, and with the same --dir",
            settings.display()
        )))
    }

    /// Reads the node's keys file, which may run its key command.
    pub async fn read_keys(&self) -> Result<NodeKeys> {
        let disk_keys = encryption_keys::read(&self.config.encryption_keys).await?;
        let keys = NodeKeys::read(&self.config.keys_dir, &disk_keys)?;
        keys.with_context(|| format!("{} has no keys", self.config.keys_dir.display()))
    }

    /// Returns the client address that the node's certificate names.
    pub fn advertised_address(&self) -> String {
        if self.config.client_advertise.is_empty() {
            self.listen_address()
        } else {
            self.config.client_advertise.clone()
        }
    }

    /// Returns the address at which this host reaches the client port, even behind NAT.
    pub fn listen_address(&self) -> String {
        local_address(self.config.client_listen).to_string()
    }

    /// Returns the file with the authorities that the node's callers must trust.
    pub fn authorities_file(&self) -> PathBuf {
        self.config.keys_dir.join(jeton_pki::CA_CERTIFICATE_FILE)
    }
}

/// Splits `host:port`. An IPv6 host keeps its brackets.
pub fn split_address(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or((address, ""))
}

/// Returns a local address for connecting to a node that listens on `address`.
pub fn local_address(mut address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_address_resolves_to_loopback() {
        let resolve = |text: &str| local_address(text.parse().unwrap()).to_string();
        assert_eq!(resolve("0.0.0.0:7401"), "127.0.0.1:7401");
        assert_eq!(resolve("[::]:7401"), "[::1]:7401");
        assert_eq!(resolve("10.0.0.1:7401"), "10.0.0.1:7401");
    }
}
