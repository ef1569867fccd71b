//! The interface of `jeton dev` for test programs: a description of the nodes as JSON, and the
//! commands of `--control`.

use std::path::Path;

use anyhow::{Context as _, Result};
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, Json, OutputFormat};
use jeton_nodes::cluster::Cluster;
use jeton_nodes::pki::Pki;
use jeton_server::waiting::run_detached;

use super::NODE_READY_TIMEOUT;

/// Describes one node as JSON. `pid` is `None` if the node is stopped, and `log` is `None` if the
/// node logs to standard error.
pub(super) fn describe_node(address: &str, pid: Option<u32>, log: Option<&Path>) -> CliOutput {
    let log = log.map(|path| path.display().to_string());
    CliOutput::default().json("address", address).json("pid", pid).json("log", log)
}

/// Describes the nodes, and the credentials that a client needs.
pub(super) fn describe(nodes: Vec<CliOutput>, oauth_secret: &str, pki: Option<&Pki>) -> CliOutput {
    let operator = pki.and_then(Pki::operator);
    CliOutput::default()
        .json("nodes", Json::Array(nodes))
        .json("oauth_client_secret", oauth_secret)
        .json("tls_ca", pki.map(|pki| pki.authorities().display().to_string()))
        .json_if("tls_cert", operator.map(|files| files.certificate.display().to_string()))
        .json_if("tls_key", operator.map(|files| files.key.display().to_string()))
}

/// Describes nodes that run as child processes.
pub(super) fn describe_cluster(cluster: &mut Cluster, oauth_secret: &str) -> CliOutput {
    let mut nodes = Vec::new();
    for (index, address) in cluster.endpoints().iter().enumerate() {
        let process = cluster.process(index);
        let pid = if process.is_running() { process.pid() } else { None };
        nodes.push(describe_node(address, pid, Some(process.log())));
    }
    describe(nodes, oauth_secret, cluster.pki())
}

/// Runs the commands on standard input until it is closed, and describes the cluster at the start
/// and after each command. Returns the error of the first command that fails.
pub(super) async fn run_commands(cluster: &mut Cluster, oauth_secret: &str) -> Result<Exit> {
    OutputFormat::Json.print(&describe_cluster(cluster, oauth_secret))?;

    while let Some(line) = read_line().await? {
        let words: Vec<&str> = line.split_whitespace().collect();
        let mut leader: Option<String> = None;
        match words.as_slice() {
            ["leader"] => {
                let index = cluster.leader(NODE_READY_TIMEOUT).await?;
                leader = Some(cluster.endpoints().swap_remove(index));
            }
            ["kill", address] => kill(cluster, address).await?,
            ["restart"] => restart_stopped_nodes(cluster).await?,
            _ => {
                return Err(UsageError::error(format!(
                    "unknown command {line:?}: use leader, kill ADDRESS or restart"
                )));
            }
        }

        OutputFormat::Json
            .print(&describe_cluster(cluster, oauth_secret).json_if("leader", leader))?;
    }
    Ok(Exit::Ok)
}

/// Reads a line from standard input on another thread, so that this process can still handle a
/// signal and stop the nodes while the read blocks.
async fn read_line() -> Result<Option<String>> {
    let line = run_detached("control", || std::io::stdin().lines().next()).await?;
    line.transpose().context("can't read a command from standard input")
}

async fn kill(cluster: &mut Cluster, address: &str) -> Result<()> {
    let endpoints = cluster.endpoints();
    let Some(index) = endpoints.iter().position(|endpoint| endpoint == address) else {
        let known_endpoints = endpoints.join(", ");
        return Err(UsageError::error(format!(
            "no node has the address {address}: use one of {known_endpoints}"
        )));
    };

    if cluster.process(index).is_running() {
        cluster.kill(index).await?;
    }
    Ok(())
}

async fn restart_stopped_nodes(cluster: &mut Cluster) -> Result<()> {
    for index in 0..cluster.len() {
        let process = cluster.process(index);
        if !process.is_running() {
            process.restart()?;
        }
    }
    cluster.wait_ready(NODE_READY_TIMEOUT).await
}
