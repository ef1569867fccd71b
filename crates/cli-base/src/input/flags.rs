//! The flags that many commands share: the cluster to connect to, and the tenant to work in.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use jeton_client::{ApiKey, Config, ConnectionUrl, Reach, Tls};
use jeton_server::keys::NodeKeys;

use crate::output::duration;

/// How to reach the cluster.
#[derive(Debug, Clone, Args)]
pub struct ConnectionFlags {
    /// Take the connection and the tenant from this profile, and not from variables. Default: the
    /// profile in JETON_PROFILE, or that of `jeton profile use`.
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    pub profile: Option<String>,
    /// Take the connection and the tenant from this string of `jeton access url`. It contains a
    /// key, and other users of this machine can read arguments: prefer the variable, which applies
    /// unless you give --profile or --endpoint.
    #[arg(long = "url", global = true, env = "JETON_URL", hide_env_values = true)]
    #[arg(value_name = "URL", help_heading = "Connection", value_parser = ConnectionUrl::parse)]
    pub connection_url: Option<ConnectionUrl>,
    /// The client address of a node. Any node will do; give several to survive the loss of one. May
    /// be repeated, or contain several addresses separated by commas.
    #[arg(long = "endpoint", global = true, env = "JETON_ENDPOINTS", value_name = "HOST:PORT")]
    #[arg(help_heading = "Connection", value_delimiter = ',')]
    #[arg(default_values_t = [default_endpoint()])]
    pub endpoints: Vec<String>,
    /// Give up after this long, for example 500ms, 10s, 1m.
    #[arg(long, global = true, env = "JETON_TIMEOUT", value_name = "DURATION")]
    #[arg(help_heading = "Connection", value_parser = duration::parse, default_value = "10s")]
    pub timeout: Duration,
    /// Use TLS, with the certificate authorities that this system trusts. Implied by the other TLS
    /// flags.
    #[arg(long, global = true, env = "JETON_TLS", help_heading = "Connection")]
    #[arg(value_name = "BOOL", num_args = 0..=1, default_value = "false")]
    #[arg(default_missing_value = "true")]
    pub tls: bool,
    /// Use TLS, and trust the certificate authorities in this file (PEM).
    #[arg(long, global = true, env = "JETON_TLS_CA", value_name = "FILE")]
    #[arg(help_heading = "Connection")]
    pub tls_ca: Option<PathBuf>,
    /// Use TLS with this client certificate (PEM).
    #[arg(long, global = true, env = "JETON_TLS_CERT", value_name = "FILE")]
    #[arg(help_heading = "Connection", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of the client certificate (PEM).
    #[arg(long, global = true, env = "JETON_TLS_KEY", value_name = "FILE")]
    #[arg(help_heading = "Connection", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// The name that nodes' certificates must have. Default: the host in the address.
    #[arg(long, global = true, env = "JETON_TLS_NAME", value_name = "NAME")]
    #[arg(help_heading = "Connection")]
    pub tls_name: Option<String>,
    /// Send the API key in this file; "-" is standard input. Or set the environment variable
    /// JETON_API_KEY to the key itself.
    #[arg(long, global = true, env = "JETON_API_KEY_FILE", value_name = "FILE")]
    #[arg(help_heading = "Connection")]
    pub api_key_file: Option<PathBuf>,
    /// Where these values come from. Only the commands that show the cluster's health know that.
    #[arg(skip)]
    pub origin: ConnectionOrigin,
    /// If set, these replace the flags for TLS and credentials.
    #[arg(skip)]
    pub node_credentials: Option<NodeCredentials>,
}

/// How much of a connection the user has chosen for this command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConnectionOrigin {
    /// The endpoints come from a profile, so they may be outdated.
    pub has_saved_endpoints: bool,
    /// No flag or variable names a profile, an endpoint, TLS or a credential.
    pub is_implicit: bool,
}

/// What a reader of a node's keys needs to ask that node for its status.
#[derive(Debug, Clone)]
pub struct NodeCredentials {
    /// The hash of the node's public key.
    pub pin: [u8; 32],
    /// The API key that reads the status.
    pub status_key: ApiKey,
}

impl NodeCredentials {
    /// Derives the credentials from the node's keys file.
    pub fn from_keys(keys: &NodeKeys) -> anyhow::Result<Self> {
        Ok(Self { pin: keys.key_hash()?, status_key: ApiKey::new(&keys.status_key())? })
    }

    /// Makes `config` connect with these credentials, and to no other node.
    pub fn apply_to(&self, config: Config) -> Config {
        let tls = Tls::new().pinned(vec![self.pin]);
        // The key may not open the stream of operations, and that refusal would need a majority.
        config.tls(tls).api_key(self.status_key.clone()).reach(Reach::Configured).unary(true)
    }
}

impl ConnectionFlags {
    /// Returns whether one of the TLS flags turns TLS on.
    pub fn has_tls_flags(&self) -> bool {
        self.tls || self.tls_ca.is_some() || self.tls_cert.is_some() || self.tls_name.is_some()
    }

    /// Returns a copy of these flags with `endpoint` as the only endpoint.
    pub fn with_endpoint(&self, endpoint: &str) -> Self {
        let origin = ConnectionOrigin::default();
        Self { endpoints: vec![endpoint.to_owned()], origin, ..self.clone() }
    }
}

/// A command with subcommands that need a connection to the cluster.
#[derive(Debug, Args)]
pub struct ClusterScoped<C: Subcommand> {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The subcommand.
    #[command(subcommand)]
    pub command: C,
}

/// A command with subcommands that need a connection and a tenant.
#[derive(Debug, Args)]
pub struct TenantScoped<C: Subcommand> {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// The subcommand.
    #[command(subcommand)]
    pub command: C,
}

/// Returns the default address of a node's client port.
pub fn default_endpoint() -> String {
    jeton_server::Config::default().client_listen.to_string()
}

/// Returns the default address of a node's peer port.
pub fn default_peer() -> String {
    jeton_server::Config::default().peer_listen.to_string()
}

/// The flag that selects the tenant.
#[derive(Debug, Clone, Args)]
pub struct TenantFlag {
    /// The tenant to work in.
    #[arg(long, global = true, env = "JETON_TENANT", value_name = "NAME")]
    #[arg(default_value = "default")]
    pub tenant: String,
}
