//! Creates a client from the command line's flags.

use std::io;
use std::path::Path;
use std::sync::LazyLock;

use jeton_client::admin::ClusterStatus;
use jeton_client::{ApiKey, Client, Config, Tenant, Tls};

use crate::input::flags::{ConnectionFlags, TenantFlag};
use crate::output::exit::UsageError;

/// The environment variable for the API key. There is no flag for the key itself, because arguments
/// are visible in the process list.
pub const API_KEY_VAR: &str = "JETON_API_KEY";

/// The API key that was read from standard input. It is cached, because a command may connect twice
/// but can read standard input only once.
static KEY_FROM_STDIN: LazyLock<io::Result<String>> =
    LazyLock::new(|| io::read_to_string(io::stdin()));

/// Creates a client, and connects it to any one of the configured endpoints.
pub async fn client(connection: &ConnectionFlags) -> anyhow::Result<Client> {
    Ok(Client::connect(config(connection)?).await?)
}

/// Connects, and returns the status that the node reports.
pub async fn status(connection: &ConnectionFlags) -> anyhow::Result<ClusterStatus> {
    Ok(client(connection).await?.admin().status(connection.timeout).await?)
}

/// Connects, and returns a handle to the tenant.
pub async fn tenant(connection: &ConnectionFlags, flag: &TenantFlag) -> anyhow::Result<Tenant> {
    Ok(client(connection).await?.tenant(&flag.tenant)?)
}

/// Builds the client configuration from the connection flags.
pub fn config(connection: &ConnectionFlags) -> anyhow::Result<Config> {
    if let Some(url) = &connection.connection_url {
        return Ok(url.config_for(&connection.endpoints).connect_timeout(connection.timeout));
    }

    let endpoints = connection.endpoints.iter().map(|endpoint| endpoint.trim());
    let mut config = Config::new(endpoints).connect_timeout(connection.timeout);
    if let Some(credentials) = &connection.node_credentials {
        return Ok(credentials.apply_to(config));
    }

    let ConnectionFlags { tls_ca, tls_cert, tls_key, tls_name, api_key_file, .. } = connection;
    if connection.has_tls_flags() {
        let mut tls_config = Tls::new();
        if let Some(authorities) = tls_ca {
            tls_config = tls_config.authorities(authorities);
        }
        if let Some(name) = tls_name {
            tls_config = tls_config.server_name(name);
        }
        if let (Some(certificate), Some(key)) = (tls_cert, tls_key) {
            tls_config = tls_config.certificate(certificate, key);
        }
        config = config.tls(tls_config);
    }

    if let Some(file) = api_key_file {
        if file == Path::new("-") {
            let text = KEY_FROM_STDIN.as_ref().map_err(|error| anyhow::anyhow!("{error}"))?;
            return Ok(config.api_key(parse_api_key("standard input", text)?));
        }
        return Ok(config.api_key_file(file));
    }

    // With an explicit `--profile`, ignore the API key in the environment. The profile's own key
    // file, if it has one, was handled above as `api_key_file`.
    match std::env::var(API_KEY_VAR) {
        Ok(text) if !text.is_empty() && connection.profile.is_none() => {
            Ok(config.api_key(parse_api_key(API_KEY_VAR, &text)?))
        }
        _ => Ok(config),
    }
}

fn parse_api_key(source: &str, text: &str) -> anyhow::Result<ApiKey> {
    ApiKey::new(text).map_err(|error| UsageError::error(format!("{source}: {error}")))
}
