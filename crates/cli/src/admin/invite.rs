//! `jeton invite`: creates, lists and cancels invitations. The cluster receives only the digest of
//! a new invitation's secret.

mod text;

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use jeton_client::admin::{Admin, Member};
use jeton_wire::pb::admin_v1 as pb;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, print_stderr, progress};
pub use text::InvitationText;

/// Timeout for asking the member that is to be replaced whether it still runs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The arguments of `jeton invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    /// First remove this member, whose host is lost. That also cancels all other invitations. Fails
    /// if the member responds.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["list", "cancel"])]
    replace: Option<u64>,
    /// Invite a node that receives all data but doesn't vote, such as one in a second data centre.
    #[arg(long, conflicts_with_all = ["list", "cancel"])]
    learner: bool,
    /// List the open invitations.
    #[arg(long, conflicts_with = "cancel")]
    list: bool,
    /// Cancel all open invitations.
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    connection: ConnectionFlags,
}

/// Runs `jeton invite`. A new invitation is the only output, so that it can be piped to a host.
pub async fn run(args: InviteArgs, format: OutputFormat) -> Result<Exit> {
    let admin = connect::client(&args.connection).await?.admin();
    let timeout = args.connection.timeout;
    if args.list {
        let trust = admin.get_trust(pb::GetTrustRequest {}, timeout).await?;
        format.print(&list(trust.invitations))?;
    } else if args.cancel {
        admin.cancel_invitations(pb::CancelInvitationsRequest {}, timeout).await?;
        format.print(&CliOutput::result("CANCELLED"))?;
    } else {
        if let Some(node) = args.replace {
            remove_lost_member(&admin, &args, node).await?;
        }
        let invitation = create_with_role(&admin, args.learner, timeout).await?;
        format.print_value("invitation", &invitation.to_text())?;
        progress("The invitation admits one host within an hour: give it to jeton join there.");
    }
    Ok(Exit::Ok)
}

/// Creates an invitation, which admits one voter within an hour.
pub async fn create(admin: &Admin, timeout: Duration) -> Result<InvitationText> {
    let stays_learner = false;
    create_with_role(admin, stays_learner, timeout).await
}

async fn create_with_role(
    admin: &Admin,
    stays_learner: bool,
    timeout: Duration,
) -> Result<InvitationText> {
    let cluster = admin.status(timeout).await?.cluster;
    let secret = jeton_pki::random_secret()?;
    let request =
        pb::InviteRequest { digest: Sha256::digest(secret).to_vec().into(), stays_learner };
    let response = admin.invite(request, timeout).await?;

    let keys = response.node_keys.iter().map(|key| <[u8; 32]>::try_from(&key[..]));
    let keys = keys.collect::<Result<Vec<_>, _>>().context("the node has sent an invalid key")?;
    Ok(InvitationText { secret, keys, addresses: response.client_addresses, cluster })
}

fn list(invitations: Vec<pb::OpenInvitation>) -> CliOutput {
    let items = invitations.into_iter().map(|invitation| {
        CliOutput::default()
            .time("expires_at_unix_ms", "expires at", invitation.expires_at_unix_ms)
            .field("claimed_by", Some(invitation.claimed_by).filter(|host| !host.is_empty()))
    });
    CliOutput::listing("invitations", ["EXPIRES", "CLAIMED BY"], items)
}

/// Removes `node` once the cluster reports it as unreachable, which takes a moment after a failure.
async fn remove_lost_member(admin: &Admin, args: &InviteArgs, node: u64) -> Result<()> {
    let connection = &args.connection;
    let timeout = connection.timeout;
    let deadline = Instant::now() + timeout;
    loop {
        let members = admin.status(timeout).await?.members;
        let Some(member) = members.iter().find(|member| member.node_id == node) else {
            print_stderr(&format!("Node {node} is not a member, so nothing was removed."));
            return Ok(());
        };
        if !member.voter && !args.learner {
            return Err(UsageError::error(format!(
                "node {node} is a learner: add --learner. If the new node should vote, run jeton \
                 cluster remove {node} first"
            )));
        }
        let is_unreachable = member.reachable == Some(false);
        if responds(connection, member).await || (!is_unreachable && Instant::now() >= deadline) {
            return Err(UsageError::error(format!(
                "node {node} still responds: check its id, or run jeton cluster remove {node} first"
            )));
        }
        if is_unreachable {
            break;
        }
        sleep(STATUS_POLL_INTERVAL).await;
    }

    // A cluster that can't invite a replacement fails here, before it has lost the member.
    admin.cancel_invitations(pb::CancelInvitationsRequest {}, timeout).await?;
    admin.remove_member(node, timeout).await?;
    print_stderr(&format!("Node {node} was removed. If it was stolen, run: jeton cluster rekey"));
    Ok(())
}

async fn responds(connection: &ConnectionFlags, member: &Member) -> bool {
    let connection = connection.with_endpoint(&member.client_address);
    let status = tokio::time::timeout(PROBE_TIMEOUT, connect::status(&connection)).await;
    matches!(status, Ok(Ok(status)) if status.node_id == member.node_id)
}
