//! `jeton health`: checks whether one node serves. For environments without an HTTP client for
//! `/readyz`, such as a container that contains only this program.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{Connection, default_endpoint};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{Format, Printout};

/// The environment variable that holds the local node's listen address.
const LISTENS: &str = "JETON_CLIENT_LISTEN";

#[derive(Debug, Args)]
pub struct HealthArgs {
    #[command(flatten)]
    connection: Connection,
}

/// Checks the readiness of the first endpoint only.
pub async fn run(args: HealthArgs, format: Format) -> anyhow::Result<Exit> {
    let mut connection = args.connection;
    if connection.endpoints == [default_endpoint()] {
        if let Some(own) = std::env::var(LISTENS).ok().and_then(|text| text.parse().ok()) {
            connection.endpoints = vec![reachable(own).to_string()];
        }
        apply_node_tls(&mut connection, |name| std::env::var(name).ok())?;
    }
    let has_others = connection.endpoints.len() > 1;
    connection.endpoints.truncate(1);
    let client = connect::client(&connection).await.map_err(|error| {
        let scope = "only the first address was tried (jeton status shows the whole cluster)";
        if has_others { error.context(scope) } else { error }
    })?;
    let mut serves = client.admin().serves(connection.timeout).await?;
    let mut why_not = None;
    // The status is more current than the load balancers' health check, and includes the reason. A
    // caller that may not read the status gets the health check's result.
    if !serves && let Ok(status) = client.admin().status(connection.timeout).await {
        serves = status.not_ready.is_none();
        why_not = status.not_ready;
    }
    let words = match (serves, &why_not) {
        (true, _) => "the node serves".to_owned(),
        (false, Some(why)) => format!("the node is not ready: {why}"),
        (false, None) => "the node does not serve".to_owned(),
    };
    format
        .print(&Printout::default().json("serves", serves).json("why_not", why_not).note(words))?;
    Ok(if serves { Exit::Ok } else { Exit::Refused })
}

/// If the node requires TLS, connects with TLS and the name in the node's certificate, unless flags
/// configure it otherwise.
fn apply_node_tls(
    connection: &mut Connection,
    setting: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<()> {
    let Connection { tls, tls_ca, tls_cert, tls_name, .. } = &*connection;
    let is_said = *tls || tls_ca.is_some() || tls_cert.is_some() || tls_name.is_some();
    if is_said || setting("JETON_CLIENT_TLS").as_deref() != Some("require") {
        return Ok(());
    }
    let file = |name| setting(name).filter(|file| !file.is_empty());
    connection.tls = true;
    connection.tls_ca = file("JETON_CLIENT_TLS_AUTHORITIES").map(PathBuf::from);
    if let Some(certificate) = file("JETON_CLIENT_TLS_CERTIFICATE") {
        // Neither a URI nor a wildcard is the name of a host.
        let mut names = jeton_pki::names_in(Path::new(&certificate))?.into_iter();
        connection.tls_name =
            names.find(|name| !name.contains("://")).map(|name| name.replacen('*', "node", 1));
    }
    Ok(())
}

/// Returns a local address for connecting to a node that listens on `address`.
fn reachable(mut listens: SocketAddr) -> SocketAddr {
    match listens.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => listens.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => listens.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    listens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_listens_everywhere_is_asked_on_this_machine() {
        let asked = |text: &str| reachable(text.parse().unwrap()).to_string();
        assert_eq!(asked("0.0.0.0:7401"), "127.0.0.1:7401");
        assert_eq!(asked("[::]:7401"), "[::1]:7401");
        assert_eq!(asked("10.0.0.1:7401"), "10.0.0.1:7401");
    }
    #[test]
    fn a_node_that_requires_tls_is_called_by_the_name_in_its_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let day = std::time::Duration::from_secs(86_400);
        let (authority, _) = jeton_pki::Authority::new("test", day).unwrap();
        let names = ["spiffe://example/node1", "*.example"].map(str::to_owned);
        let issued = authority.issue(jeton_pki::Purpose::Node, &names, day).unwrap();
        let file = dir.path().join("cert.pem");
        jeton_pki::write(&file, &issued.certificate, true, "").unwrap();
        let asked = |mode: &str| {
            let mut connection = Connection {
                profile: None,
                endpoints: vec![default_endpoint()],
                timeout: day,
                tls: false,
                tls_ca: None,
                tls_cert: None,
                tls_key: None,
                tls_name: None,
                api_key_file: None,
            };
            let setting = |name: &str| match name {
                "JETON_CLIENT_TLS" => Some(mode.to_owned()),
                "JETON_CLIENT_TLS_AUTHORITIES" => Some("ca.pem".to_owned()),
                "JETON_CLIENT_TLS_CERTIFICATE" => Some(file.display().to_string()),
                _ => None,
            };
            apply_node_tls(&mut connection, setting).unwrap();
            (connection.tls, connection.tls_ca, connection.tls_name)
        };
        let (tls, authorities, name) = asked("require");
        assert_eq!((tls, name.as_deref()), (true, Some("node.example")));
        assert_eq!(authorities.as_deref(), Some(Path::new("ca.pem")));
        assert!(!asked("prefer").0, "it is called without, as before");
    }
}
