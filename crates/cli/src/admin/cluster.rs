//! `jeton cluster`: shows the cluster and changes its members.

mod bundle;
mod can_stop;
pub(super) mod check;
mod local_checks;
mod manual;
mod rekey;
pub mod status;
pub(super) mod statuses;

use std::path::PathBuf;

use clap::Subcommand;

use crate::admin::status_access;
pub use check::is_check_command;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ClusterScoped;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat};

const NOTES: &str = "\
The endpoint can be any node: the command finds the leader, which changes the members.

To form a new cluster, start every node with the same --bootstrap-expect and --join. Or start them
with --bootstrap-expect 0, and send jeton cluster init to exactly one of them.";

/// Works with the cluster.
#[derive(Debug, Subcommand)]
#[command(after_help = NOTES)]
pub enum ClusterCommand {
    /// Form a new cluster from running, empty nodes with --bootstrap-expect 0. Send this to one
    /// node; it returns when the cluster runs. Can be repeated: with the same members it continues,
    /// and an existing cluster stays as it is.
    Init {
        /// Peer addresses of all first members, including the node's own. Default: those of its
        /// --join, or the node alone.
        #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
        members: Vec<String>,
    },
    /// Show the cluster's status as the node at the endpoint sees it.
    Status,
    /// Print in one line what is wrong and what to do, for monitoring. Exit code 0 for OK, 1 for a
    /// warning, 2 if the cluster doesn't serve, rejects writes, or has lost its automatic backups,
    /// 3 if that can't be found out. Asks all endpoints, each for at most 5 s.
    Check {
        /// Check only whether this node can be stopped or restarted now. Exit code 0 if it can, 1
        /// if it would not come back, 2 if the other nodes could not serve without it.
        /// Without NODE: the node on this host.
        #[arg(long, value_name = "NODE")]
        can_stop: Option<Option<u64>>,
    },
    /// Collect troubleshooting data from all nodes: status, settings, metrics and recent warnings.
    /// The bundle contains host names, but no secrets or user names. Needs the role operator.
    Bundle {
        /// The directory to create.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
    /// Add a running, empty node as a learner.
    Add {
        /// The node's peer address, as the other nodes reach it.
        #[arg(value_name = "HOST:PORT")]
        peer_address: String,
        /// Promote it to a voter when it has caught up.
        #[arg(long)]
        voter: bool,
    },
    /// Promote a learner to a voter.
    Promote {
        /// The node's id, as `cluster status` shows it.
        #[arg(value_name = "NODE")]
        node: u64,
    },
    /// Remove a member permanently: its id is never used again.
    Remove {
        /// The node's id, as `cluster status` shows it.
        #[arg(value_name = "NODE")]
        node: u64,
    },
    /// Replace the recovery secret and the keys that all nodes share, for example after a theft.
    /// Run this on a member's host, in a cluster that `jeton init` has formed.
    Rekey(rekey::RekeyArgs),
    /// Transfer leadership to another voter.
    TransferLeader {
        /// The voter's node id. Default: the most advanced voter.
        #[arg(value_name = "NODE")]
        node: Option<u64>,
    },
    /// Enable or disable checking tokens and sessions on each node without asking a quorum.
    #[command(subcommand)]
    LocalChecks(local_checks::LocalChecksCommand),
    /// Write a checkpoint on the node at the endpoint now.
    Checkpoint {
        /// Also write a full snapshot (base) file, and remove older files that still contain data
        /// of erased subjects.
        #[arg(long)]
        base: bool,
    },
    /// Revert the last jump of the cluster's clock. Use this if the hosts' clocks were wrong when
    /// the cluster restarted. Logins that expired because of the jump become valid again: all of
    /// them, if you do this within ten minutes. If the hosts' clocks are corrected within that
    /// time, the jump is reverted automatically.
    SetClockBack,
}

/// Runs a `jeton cluster` subcommand and prints its result.
pub async fn run(
    args: ClusterScoped<ClusterCommand>,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    if matches!(args.command, ClusterCommand::Init { .. }) && args.connection.endpoints.len() > 1 {
        return Err(UsageError::error(
            "cluster init takes one endpoint, that of the first node: with another one, a repeated \
             call could form a second cluster",
        ));
    }

    let connect_admin =
        async || connect::client(&args.connection).await.map(|client| client.admin());
    let timeout = args.connection.timeout;
    let output = match args.command {
        ClusterCommand::Status => {
            status::output(connect::status(&status_access::choose(&args.connection).await?).await?)
        }
        // These commands query each node separately.
        ClusterCommand::Check { can_stop } => {
            return match (status_access::choose(&args.connection).await, can_stop) {
                (Ok(connection), None) => check::run(&connection, format).await,
                (Ok(connection), Some(node)) => can_stop::run(&connection, node, format).await,
                (Err(error), _) => check::print_unknown(&error, format),
            };
        }
        ClusterCommand::Bundle { to } => return bundle::run(&args.connection, &to, format).await,
        ClusterCommand::Init { members } => {
            let response = connect_admin().await?.init(&members, timeout).await?;
            let result = if response.created { "CREATED" } else { "EXISTS" };
            CliOutput::result(result).field("cluster", response.cluster.to_string())
        }
        ClusterCommand::Add { peer_address, voter } => {
            let node = connect_admin().await?.add_member(&peer_address, voter, timeout).await?;
            CliOutput::result("ADDED").labelled("node_id", "node", node)
        }
        ClusterCommand::Promote { node } => {
            connect_admin().await?.promote_member(node, timeout).await?;
            CliOutput::result("PROMOTED").labelled("node_id", "node", node)
        }
        ClusterCommand::Remove { node } => {
            connect_admin().await?.remove_member(node, timeout).await?;
            CliOutput::result("REMOVED").labelled("node_id", "node", node)
        }
        ClusterCommand::Rekey(rekey_args) => rekey::run(&args.connection, &rekey_args).await?,
        ClusterCommand::TransferLeader { node } => {
            let leader = connect_admin().await?.transfer_leader(node, timeout).await?;
            CliOutput::result("TRANSFERRED").labelled("leader_id", "leader", leader)
        }
        ClusterCommand::LocalChecks(subcommand) => {
            local_checks::set(&connect_admin().await?, subcommand, timeout).await?
        }
        ClusterCommand::Checkpoint { base } => {
            let checkpoint = connect_admin().await?.checkpoint(base, timeout).await?;
            CliOutput::result("WRITTEN")
                .labelled("checkpoint_index", "checkpoint at index", checkpoint.index)
                .json_if("base_index", checkpoint.base_index)
                .rows(checkpoint.base_index.map(|index| ("base at index", index.to_string())))
        }
        ClusterCommand::SetClockBack => {
            let by_ms = connect_admin().await?.set_clock_back(timeout).await?.0;
            CliOutput::result("SET_BACK")
                .json("by_ms", by_ms)
                .row("by", format!("{} s", by_ms / 1_000))
        }
    };

    format.print(&output)?;
    Ok(Exit::Ok)
}
