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
use jeton_cli_base::input::flags::Connection;
use jeton_cli_base::output::errors::full_message;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{Format, Printout};

/// Writes the status and diagnostics of every node to the new directory `to`.
pub async fn run(connection: &Connection, to: &Path, format: Format) -> anyhow::Result<Exit> {
    let (_, checked) = check::check_endpoints(connection).await;
    let mut endpoints = connection.endpoints.clone();
    for endpoint in &connection.endpoints {
        let Ok(status) = connect::status(&connection.only(endpoint)).await else {
            continue;
        };
        let members = status.members.into_iter().map(|member| member.client_address);
        endpoints.extend(members.filter(|address| !address.is_empty()));
        break;
    }
    let mut seen = BTreeSet::new();
    endpoints.retain(|endpoint| seen.insert(endpoint.clone()));
    let nodes = join_all(endpoints.iter().map(|endpoint| diagnose(connection, endpoint))).await;

    directory(to)?;
    write(to, "check.json", &Format::Json.text(&checked)?)?;
    let mut answered = Vec::new();
    let mut silent = Vec::new();
    for (endpoint, (status, diagnostics)) in endpoints.iter().zip(nodes) {
        let mut errors = Vec::new();
        let folder = match &status {
            Ok(status) if status.node_id != 0 => to.join(format!("node-{}", status.node_id)),
            _ => to.join(endpoint.replace(['/', ':'], "_")),
        };
        // Two addresses may lead to one node.
        if folder.exists() {
            continue;
        }
        directory(&folder)?;
        match status {
            Ok(status) => {
                write(&folder, "status.json", &Format::Json.text(&status::printout(status))?)?;
                answered.push(endpoint.clone());
            }
            Err(error) => {
                errors.push(full_message(&error));
                silent.push(endpoint.clone());
            }
        }
        match diagnostics {
            Ok(Diagnostics { settings, metrics, log, machine, .. }) => {
                write(&folder, "settings.toml", &settings)?;
                write(&folder, "metrics.txt", &metrics)?;
                write(&folder, "log.txt", &log)?;
                write(&folder, "machine.txt", &machine)?;
            }
            Err(error) => errors.push(full_message(&error)),
        }
        if !errors.is_empty() {
            write(&folder, "missing.txt", &format!("{endpoint}: {}\n", errors.join("\n")))?;
        }
    }
    let note = format!("To send it as one file: tar czf {0}.tar.gz {0}", to.display());
    let printout = Printout::result("COLLECTED")
        .fact("directory", to.display().to_string())
        .fact("nodes", answered)
        .fact("unreachable", silent)
        .note(note);
    format.print(&printout)?;
    Ok(Exit::Ok)
}

/// Fetches the status and diagnostics of one node.
async fn diagnose(
    connection: &Connection,
    endpoint: &str,
) -> (anyhow::Result<ClusterStatus>, anyhow::Result<Diagnostics>) {
    let alone = connection.only(endpoint);
    let diagnostics = async {
        let admin = connect::client(&alone).await?.admin();
        anyhow::Ok(admin.diagnostics(alone.timeout).await?)
    };
    join(connect::status(&alone), diagnostics).await
}

/// Creates a directory that other users can't read.
fn directory(path: &Path) -> anyhow::Result<()> {
    let made = DirBuilder::new().mode(0o700).create(path);
    made.with_context(|| format!("can't create the directory {}", path.display()))
}

fn write(folder: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let path: PathBuf = folder.join(name);
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let written = opened.and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| format!("can't write {}", path.display()))
}
