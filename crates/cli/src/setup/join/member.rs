//! `jeton join` on a host that is a member already. It starts the node, and uses no invitation.
//!
//! Scripts and containers repeat the command with an old invitation, or with none. So only an
//! invitation that provably comes from another cluster is an error.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, Result};
use jeton_core::ids::ClusterId;
use jeton_server::keys::NodeKeys;
use jeton_server::waiting::run_detached;
use tokio::time::timeout;

use super::{JoinArgs, read_invitation};
use crate::admin::invite::InvitationText;
use crate::admin::local_node::split_address;
use crate::setup::backups;
use crate::setup::host::Host;
use crate::setup::wait::CALL_TIMEOUT;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, escape, print_stderr};

/// Starts the member of `cluster`, and prints the result once it serves.
pub async fn run(
    args: &JoinArgs,
    host: &Host,
    mut keys: NodeKeys,
    cluster: ClusterId,
    format: OutputFormat,
) -> Result<Exit> {
    if let Some(invitation) = read_if_given(args, host).await {
        check_invitation(host, &keys, cluster, &invitation).await?;
    }

    // The environment may have credentials for another purpose, so it takes a flag to store them.
    if args.host.has_flag("backup_to") || backups::has_new_place(host) {
        backups::update(host, &mut keys).await?;
    } else if keys
        .shared
        .as_ref()
        .is_some_and(|shared| backups::with_new_credentials(host, shared).is_some())
    {
        print_stderr(
            "warning: the environment has other credentials for the bucket than the node has \
             stored. To store them, stop the node, and repeat the command with --backup-to.",
        );
    }
    host.save_settings()?;

    let confirm = async {
        host.wait_until_serving(&keys).await.context("this node has joined earlier")?;
        // After a recovery, the node stores another cluster than the one that it has started with.
        let cluster = host.wait_for_membership().await?;
        let result = CliOutput::result("JOINED").field("cluster", cluster.to_string());
        format.print(&result.note("This node was already a member, so no invitation was used."))
    };
    host.start(&keys, confirm).await
}

/// Returns the invitation if there is a valid one. Never asks for it, and never delays a container.
async fn read_if_given(args: &JoinArgs, host: &Host) -> Option<InvitationText> {
    let source = args.invitation.clone().map(|source| source.0);
    let is_from_stdin = matches!(source.as_deref(), None | Some("-"));
    if is_from_stdin && (host.is_foreground || io::stdin().is_terminal()) {
        return None;
    }
    // Standard input may be a pipe that nobody writes or closes.
    let read = run_detached("the invitation", move || read_invitation(source.as_deref()));
    let result = timeout(CALL_TIMEOUT, read).await.ok()?.ok()?;
    if let (Err(error), Some(_)) = (&result, &args.invitation) {
        let reason = escape::line(&format!("{error:#}")).to_string();
        print_stderr(&format!(
            "warning: a member needs no invitation, but this one is unusable: {reason}"
        ));
    }
    result.ok()
}

/// Fails if `invitation` is another cluster's, unless the node must start anyway.
async fn check_invitation(
    host: &Host,
    keys: &NodeKeys,
    cluster: ClusterId,
    invitation: &InvitationText,
) -> Result<()> {
    let Some(other) = invitation.cluster else {
        // All members may have been replaced since, so unknown keys prove nothing.
        if !invitation.keys.iter().any(|key| keys.trusted.contains(key)) {
            print_stderr("warning: the invitation names none of this cluster's members.");
        }
        return Ok(());
    };
    // A node that was recovered keeps the command with which it first joined.
    let mut former_clusters = keys.shared.iter().flat_map(|shared| &shared.former_clusters);
    if other == cluster || former_clusters.any(|former| former.id == other) {
        return Ok(());
    }

    let advice = match find_lost_member(host, keys, invitation).await {
        Some((node, address)) => format!(
            "Node {node} had that address, so its host was rebuilt, and has formed a second, empty \
             cluster. Stop the node there, and remove its data and keys. Then run jeton profile \
             login here, with this cluster's recovery secret, and: jeton invite --replace {node} | \
             ssh {} sudo jeton join -",
            split_address(&address).0
        ),
        None => format!(
            "If that cluster was formed by mistake, stop it. To move this host there instead, \
             remove it from its cluster, stop it, and move {} and {} aside",
            host.config.data_dir.display(),
            host.config.keys_dir.display()
        ),
    };
    let message = format!(
        "this node is a member of cluster {cluster}, but the invitation is from another cluster, \
         {other} at {}. {advice}",
        invitation.addresses.join(", ")
    );
    if !host.is_foreground {
        return Err(UsageError::error(message));
    }
    print_stderr(&format!("warning: {}", escape::line(&message)));
    Ok(())
}

/// Returns the id and the address of a member whose address the inviting cluster now has.
async fn find_lost_member(
    host: &Host,
    keys: &NodeKeys,
    invitation: &InvitationText,
) -> Option<(u64, String)> {
    // A cluster that was recovered from this one has the key of one of its members.
    if !host.is_running || invitation.keys.iter().any(|key| keys.trusted.contains(key)) {
        return None;
    }
    let status = host.connect_for_status(keys).await.ok()?.status(CALL_TIMEOUT).await.ok()?;
    let mut members = status.members.into_iter();
    let member = members.find(|member| invitation.addresses.contains(&member.client_address))?;
    Some((member.node_id, member.client_address))
}
