//! `jeton cluster bundle`: collects troubleshooting data from all nodes.
//!
//! The nodes omit secrets and user names from their responses.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use futures::future::{join, join_all};
use jeton_client::admin::{ClusterStatus, Diagnostics};

use super::{check, status};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::errors::full_message;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat};

/// Writes the status and diagnostics of every node to the new directory `bundle_dir`.
pub async fn run(
    connection: &ConnectionFlags,
    bundle_dir: &Path,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let (_, check_report) = check::check_endpoints(connection).await;

    let endpoints = discover_endpoints(connection).await;
    let responses = join_all(
        endpoints.iter().map(|endpoint| fetch_status_and_diagnostics(connection, endpoint)),
    )
    .await;

    create_private_dir(bundle_dir)?;
    write_private_file(bundle_dir, "check.json", &OutputFormat::Json.text(&check_report)?)?;

    // Write one folder per node, named after the node's id or, if it has none, its address.
    let mut reachable_nodes = Vec::new();
    let mut unreachable_nodes = Vec::new();
    for (endpoint, (status, diagnostics)) in endpoints.iter().zip(responses) {
        let mut errors = Vec::new();
        let node_dir = match &status {
            Ok(status) if status.node_id != 0 => {
                bundle_dir.join(format!("node-{}", status.node_id))
            }
            _ => bundle_dir.join(endpoint.replace(['/', ':'], "_")),
        };
        // Two addresses may belong to the same node, whose files have then been written already.
        if node_dir.exists() {
            continue;
        }
        create_private_dir(&node_dir)?;

        match status {
            Ok(status) => {
                write_private_file(
                    &node_dir,
                    "status.json",
                    &OutputFormat::Json.text(&status::output(status))?,
                )?;
                reachable_nodes.push(endpoint.clone());
            }
            Err(error) => {
                errors.push(full_message(&error));
                unreachable_nodes.push(endpoint.clone());
            }
        }

        match diagnostics {
            Ok(Diagnostics { settings, metrics, log, machine, .. }) => {
                write_private_file(&node_dir, "settings.toml", &settings)?;
                write_private_file(&node_dir, "metrics.txt", &metrics)?;
                write_private_file(&node_dir, "log.txt", &log)?;
                write_private_file(&node_dir, "machine.txt", &machine)?;
            }
            Err(error) => errors.push(full_message(&error)),
        }

        if !errors.is_empty() {
            write_private_file(
                &node_dir,
                "missing.txt",
                &format!("{endpoint}: {}\n", errors.join("\n")),
            )?;
        }
    }

    let note = format!("To send it as one file: tar czf {0}.tar.gz {0}", bundle_dir.display());
    let output = CliOutput::result("COLLECTED")
        .field("directory", bundle_dir.display().to_string())
        .field("nodes", reachable_nodes)
        .field("unreachable", unreachable_nodes)
        .note(note);
    format.print(&output)?;
    Ok(Exit::Ok)
}

/// Returns the configured endpoints and the members' addresses, without duplicates. The first
/// endpoint that responds supplies the list of members.
async fn discover_endpoints(connection: &ConnectionFlags) -> Vec<String> {
    let mut endpoints = connection.endpoints.clone();
    for endpoint in &connection.endpoints {
        let Ok(status) = connect::status(&connection.with_endpoint(endpoint)).await else {
            continue;
        };
        let members = status.members.into_iter().map(|member| member.client_address);
        endpoints.extend(members.filter(|address| !address.is_empty()));
        break;
    }

    let mut seen_endpoints = BTreeSet::new();
    endpoints.retain(|endpoint| seen_endpoints.insert(endpoint.clone()));
    endpoints
}

/// Fetches the status and diagnostics of one node.
async fn fetch_status_and_diagnostics(
    connection: &ConnectionFlags,
    endpoint: &str,
) -> (anyhow::Result<ClusterStatus>, anyhow::Result<Diagnostics>) {
    let node_connection = connection.with_endpoint(endpoint);
    let diagnostics = async {
        let admin = connect::client(&node_connection).await?.admin();
        anyhow::Ok(admin.diagnostics(node_connection.timeout).await?)
    };
    join(connect::status(&node_connection), diagnostics).await
}

/// Creates a directory that other users can't read.
fn create_private_dir(path: &Path) -> anyhow::Result<()> {
    let create_result = DirBuilder::new().mode(0o700).create(path);
    create_result.with_context(|| format!("can't create the directory {}", path.display()))
}

fn write_private_file(dir: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let path: PathBuf = dir.join(name);
    let open_result = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let write_result = open_result.and_then(|mut file| file.write_all(text.as_bytes()));
    write_result.with_context(|| format!("can't write {}", path.display()))
}
