//! Creates backups with the command line, and restores single nodes from them.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_client::{Client, Config, Reach};
use jeton_nodes::node::NodePlace;
use jeton_nodes::ports::free_address;
use jeton_nodes::process::Process;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::Instant;

use crate::world::{STARTUP_TIMEOUT, binary};

/// The confirmation that an operator must give to keep the logins that a restore would revoke.
pub const KEEP_CONFIRMATION: &str =
    "I accept that what was revoked or used after this backup may come alive";
const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub async fn jeton(args: &[&str]) -> Result<Output> {
    Ok(Command::new(binary()?).args(args).output().await?)
}

/// Runs `jeton` and parses its JSON output.
pub async fn json(args: &[&str]) -> Result<Value> {
    let output = jeton(&[args, &["-o", "json"]].concat()).await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{args:?}: {errors}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

pub fn path_str(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

/// Backs up the cluster at `endpoint` to a file.
pub async fn back_up(endpoint: &str, to: &Path) -> Result<Value> {
    json(&["backup", "create", "--to", path_str(to), "--endpoint", endpoint]).await
}

/// A single node that was restored from a backup.
pub struct RestoredNode {
    pub process: Process,
    pub endpoint: String,
    pub client: Client,
}

/// Starts a node that forms no cluster by itself.
pub fn start_node(place: &NodePlace, log: &Path) -> Result<Process> {
    place.start(&binary()?, &["--bootstrap-expect", "0"], log)
}

/// Waits until the node at `endpoint` is ready and has a leader. Returns a client that calls only
/// that node.
pub async fn connect_when_ready(endpoint: &str) -> Result<Client> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let config = Config::new([endpoint]).reach(Reach::Configured);
        let reason = match Client::connect(config).await {
            Ok(client) => match client.admin().status(Duration::from_secs(2)).await {
                Ok(status) if status.not_ready.is_none() && status.leader_id.is_some() => {
                    return Ok(client);
                }
                other => format!("{other:?}"),
            },
            Err(error) => error.to_string(),
        };

        ensure!(Instant::now() < deadline, "{endpoint} does not serve: {reason}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Restores a backup and starts the node on a free port.
pub async fn restore(backup: &Path, home: &Path, extra_flags: &[&str]) -> Result<RestoredNode> {
    restore_at(&free_address()?.to_string(), backup, home, extra_flags).await
}

/// Restores a backup and starts the node at this endpoint.
pub async fn restore_at(
    endpoint: &str,
    backup: &Path,
    home: &Path,
    extra_flags: &[&str],
) -> Result<RestoredNode> {
    std::fs::create_dir_all(home)?;
    let endpoint = endpoint.to_owned();
    let data = home.join("data");
    let place = NodePlace { client: endpoint.parse()?, ..NodePlace::new(&data)? };
    let peer = place.peer.to_string();

    let args = [
        "backup",
        "restore",
        path_str(backup),
        "--data-dir",
        path_str(&data),
        "--peer-address",
        &peer,
        "--client-address",
        &endpoint,
    ];
    let restore_report = json(&[&args, extra_flags].concat()).await?;
    ensure!(restore_report["result"] == "RESTORED", "{restore_report}");
    ensure!(restore_report["new_cluster"] != restore_report["cluster"], "{restore_report}");

    let process = start_node(&place, &home.join("log"))?;
    let client = connect_when_ready(&endpoint).await?;
    Ok(RestoredNode { process, endpoint, client })
}
