//! `jeton health`: checks whether one node is ready to serve calls. It replaces `/readyz` where no
//! HTTP client is available, such as in a container that contains only this program.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::admin::local_node::{LocalNode, local_address, split_address};
use crate::admin::{operator_profile, status_access};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, default_endpoint};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat};

/// The environment variable that holds the local node's listen address.
const LISTEN_ENV_VAR: &str = "JETON_CLIENT_LISTEN";

#[derive(Debug, Args)]
pub struct HealthArgs {
    #[command(flatten)]
    pub connection: ConnectionFlags,
}

/// Checks the readiness of the first endpoint only.
pub async fn run(args: HealthArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let mut connection = args.connection;
    let local_node = status_access::implied_node(&connection);
    // The check needs no identity.
    if connection.tls_cert.as_deref().is_some_and(operator_profile::has_expired) {
        connection.tls_cert = None;
        connection.tls_key = None;
    }
    let (is_ready, not_ready_reason) = match local_node {
        Some(node) => ask_local_node(&node, &connection).await?,
        None => {
            if connection.endpoints == [default_endpoint()] && connection.connection_url.is_none() {
                apply_node_settings(&mut connection)?;
            }
            ask(connection).await?
        }
    };

    let message = if is_ready {
        "the node serves".to_owned()
    } else if let Some(reason) = &not_ready_reason {
        format!("the node is not ready: {reason}")
    } else {
        "the node does not serve".to_owned()
    };
    format.print(
        &CliOutput::default()
            .json("serves", is_ready)
            .json("why_not", not_ready_reason)
            .note(message),
    )?;
    Ok(if is_ready { Exit::Ok } else { Exit::Refused })
}

/// Returns whether the first endpoint is ready, and why not if the caller may know that.
async fn ask(mut connection: ConnectionFlags) -> anyhow::Result<(bool, Option<String>)> {
    let has_more_endpoints = connection.endpoints.len() > 1;
    connection.endpoints.truncate(1);
    let client = connect::client(&connection).await.map_err(|error| {
        let scope_note = "only the first address was tried (jeton status shows the whole cluster)";
        if has_more_endpoints { error.context(scope_note) } else { error }
    })?;

    let is_ready = client.admin().serves(connection.timeout).await?;
    // If the health check fails, fetch the node's status, which is more recent and explains why the
    // node isn't ready. If the status request fails too, for example for lack of permission, report
    // the health check's result.
    if !is_ready && let Ok(status) = client.admin().status(connection.timeout).await {
        return Ok((status.not_ready.is_none(), status.not_ready));
    }
    Ok((is_ready, None))
}

/// Asks the node from `jeton init` or `jeton join`. Reading its keys may call a key service, so
/// they are read only if the node doesn't seem to be ready.
async fn ask_local_node(
    node: &LocalNode,
    given: &ConnectionFlags,
) -> anyhow::Result<(bool, Option<String>)> {
    let address = node.advertised_address();
    let anonymous = ConnectionFlags {
        tls_ca: Some(node.authorities_file()),
        tls_name: Some(split_address(&address).0.trim_matches(['[', ']']).to_owned()),
        tls_cert: None,
        tls_key: None,
        ..given.with_endpoint(&node.listen_address())
    };
    let result = ask(anonymous).await;
    if matches!(result, Ok((true, _))) {
        return result;
    }
    match status_access::with_status_key(node, given).await {
        Ok(connection) => ask(connection).await,
        Err(error) => result.map_err(|_| error),
    }
}

/// Points `connection` at the local node, assuming that this command runs with the node's
/// environment variables. They name the node's address and TLS settings.
fn apply_node_settings(connection: &mut ConnectionFlags) -> anyhow::Result<()> {
    if let Some(address) = std::env::var(LISTEN_ENV_VAR).ok().and_then(|text| text.parse().ok()) {
        connection.endpoints = vec![local_address(address).to_string()];
    }
    apply_node_tls(connection, |name| std::env::var(name).ok())
}

/// Enables TLS on `connection` if the local node's settings require it, and expects a host name
/// from the node's own certificate. Does nothing if the user has given TLS flags.
fn apply_node_tls(
    connection: &mut ConnectionFlags,
    read_env_var: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<()> {
    if connection.has_tls_flags() || read_env_var("JETON_CLIENT_TLS").as_deref() != Some("require")
    {
        return Ok(());
    }

    let path_from_env = |name| read_env_var(name).filter(|file| !file.is_empty());
    connection.tls = true;
    connection.tls_ca = path_from_env("JETON_CLIENT_TLS_AUTHORITIES").map(PathBuf::from);
    if let Some(certificate) = path_from_env("JETON_CLIENT_TLS_CERTIFICATE") {
        // Choose the TLS server name from the names in the node's certificate. It must be a
        // concrete host name, so skip URIs, and replace a wildcard with an arbitrary label.
        let mut names = jeton_pki::read_names(Path::new(&certificate))?.into_iter();
        connection.tls_name =
            names.find(|name| !name.contains("://")).map(|name| name.replacen('*', "node", 1));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_server_name_comes_from_the_node_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let day = std::time::Duration::from_secs(86_400);
        let (authority, _) = jeton_pki::Authority::new("test", day).unwrap();
        let names = ["spiffe://example/node1", "*.example"].map(str::to_owned);
        let issued_certificate =
            authority.issue(jeton_pki::CertificatePurpose::Node, &names, day).unwrap();
        let file = dir.path().join("cert.pem");
        jeton_pki::write(&file, &issued_certificate.certificate, true, "").unwrap();

        let resolve = |mode: &str| {
            let mut connection = ConnectionFlags {
                profile: None,
                connection_url: None,
                endpoints: vec![default_endpoint()],
                timeout: day,
                tls: false,
                tls_ca: None,
                tls_cert: None,
                tls_key: None,
                tls_name: None,
                api_key_file: None,
                origin: Default::default(),
                node_credentials: None,
            };
            let get_setting = |name: &str| match name {
                "JETON_CLIENT_TLS" => Some(mode.to_owned()),
                "JETON_CLIENT_TLS_AUTHORITIES" => Some("ca.pem".to_owned()),
                "JETON_CLIENT_TLS_CERTIFICATE" => Some(file.display().to_string()),
                _ => None,
            };
            apply_node_tls(&mut connection, get_setting).unwrap();
            (connection.tls, connection.tls_ca, connection.tls_name)
        };

        let (tls, authorities, name) = resolve("require");
        assert_eq!((tls, name.as_deref()), (true, Some("node.example")));
        assert_eq!(authorities.as_deref(), Some(Path::new("ca.pem")));
        assert!(!resolve("prefer").0, "TLS must stay off unless the node requires it");
    }
}
