//! `jeton join`: adds this host to a cluster. The invitation's secret goes only to a node whose key
//! the invitation pins.
//!
//! The node's key and retry secret are on disk before the first call. So after a crash, this host
//! and no other can continue with the same invitation.

mod member;

use std::fmt;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Args;
use jeton_client::{Client, Config, Error, Tls};
use jeton_core::ids::ClusterId;
use jeton_server::keys::{NodeKeys, SetupKind, SharedKeys};
use jeton_server::setup::apply_join_settings;
use jeton_wire::pb::admin_v1 as pb;
use zeroize::Zeroizing;

use super::host::{Host, HostArgs};
use super::wait::{CALL_TIMEOUT, Wait};
use super::{backups, settings};
use crate::admin::invite::InvitationText;
use crate::admin::{crash_point, recovery};
use jeton_cli_base::input::secret_args::read_file;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, escape, print_stderr};

/// With fewer members, only the first one votes: two voters would stop if either failed.
const VOTING_MEMBERS_MIN: u32 = 3;
/// What a connection error says for each address at which another key has responded.
const WRONG_PIN_MESSAGE: &str = "its key is not pinned";

const NOTES: &str = "\
The node receives the cluster's keys and its settings for backups. All settings of jeton server
work as flags, and are saved. After a failure, repeat the command.";

/// The arguments of `jeton join`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct JoinArgs {
    /// The invitation, a file that contains it, or - for standard input. Default: ask for it, which
    /// hides it from the host's other users.
    #[arg(value_name = "INVITATION")]
    invitation: Option<InvitationSource>,
    #[command(flatten)]
    host: HostArgs,
}

/// An argument that may be the invitation itself, and so is never printed.
#[derive(Clone)]
struct InvitationSource(String);

impl From<String> for InvitationSource {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for InvitationSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("InvitationSource(…)")
    }
}

/// Runs `jeton join`, or continues an earlier attempt.
pub async fn run(args: JoinArgs, format: OutputFormat) -> Result<Exit> {
    let (mut host, earlier_keys) = Host::open(&args.host, SetupKind::Join, |_| {}).await?;
    if let Some(keys) = &earlier_keys
        && let Some(cluster) = keys.cluster
    {
        return member::run(&args, &host, keys.clone(), cluster, format).await;
    }

    host.check_address()?;
    let invitation = read_invitation(args.invitation.as_ref().map(|source| source.0.as_str()))?;
    let mut keys = match earlier_keys {
        Some(keys) => keys,
        None => {
            let keys = NodeKeys::generate(SetupKind::Join)?;
            host.save_keys(&keys)?;
            keys
        }
    };
    crash_point::after("keys");

    let request = pb::EnrolRequest {
        secret: invitation.secret.to_vec().into(),
        retry_secret: keys.retry_secret.to_vec().into(),
        node_key: keys.key_hash()?.to_vec().into(),
        peer_address: host.config.peer_advertise.clone(),
        started: false,
    };
    let response = enrol(&invitation, &request, &mut Wait::new(host.timeout)).await?;
    crash_point::after("enrolled");
    // A node that an earlier attempt has added receives only its id.
    if response.node_id == 0 {
        keys = store_enrolment(&mut host, &keys, &response, invitation.cluster).await?;
    } else {
        print_stderr(
            "An earlier attempt has added this node. If this invitation is a new one, it is still \
             unused: run jeton invite --cancel.",
        );
    }
    host.save_settings()?;

    let request = pb::EnrolRequest { started: true, ..request };
    host.start(&keys, finish(&host, &keys, &invitation, &request, format)).await
}

fn read_invitation(source: Option<&str>) -> Result<InvitationText> {
    match source {
        None | Some("-") => InvitationText::parse(&recovery::read_hidden("Invitation: ")?),
        Some(file) if Path::new(file).exists() => {
            InvitationText::parse(&Zeroizing::new(read_file(file)?))
        }
        Some(text) => InvitationText::parse(text).context("the argument names no file"),
    }
}

/// Saves the cluster's keys, and adds its settings to those of the host. Returns all saved keys.
async fn store_enrolment(
    host: &mut Host,
    keys: &NodeKeys,
    response: &pb::EnrolResponse,
    cluster: Option<ClusterId>,
) -> Result<NodeKeys> {
    let shared = SharedKeys::decode(&response.shared_keys)?;
    let trusted = response.node_keys.iter().map(|key| <[u8; 32]>::try_from(&key[..]));
    let enrolled = NodeKeys {
        shared: Some(shared.clone()),
        trusted: trusted
            .collect::<Result<_, _>>()
            .context("the cluster has sent an invalid key")?,
        trust_version: response.trust_version,
        staged: None,
        ..keys.clone()
    };
    if !host.is_running || enrolled.shared != keys.shared || enrolled.trusted != keys.trusted {
        host.save_keys(&enrolled)?;
    }
    crash_point::after("shared");

    apply_join_settings(&mut host.config, &response.settings).map_err(anyhow::Error::msg)?;
    settings::check(&host.config)?;
    backups::prepare_for_join(host, &shared, cluster).await?;
    Ok(enrolled)
}

/// Has the leader add the running node, waits for its promotion, and prints the result.
async fn finish(
    host: &Host,
    keys: &NodeKeys,
    invitation: &InvitationText,
    request: &pb::EnrolRequest,
    format: OutputFormat,
) -> Result<()> {
    let mut wait = Wait::new(host.timeout);
    let mut response = enrol(invitation, request, &mut wait).await?;
    let promotion = async {
        while awaits_promotion(&response) {
            wait.pause("the node was added, but not all members vote yet").await?;
            response = enrol(invitation, request, &mut wait).await?;
        }
        anyhow::Ok(())
    };
    // The node is a member by now, and the leader promotes it without this command.
    if let Err(error) = promotion.await {
        print_stderr(&format!("warning: {}", escape::line(&format!("{error:#}"))));
    }
    crash_point::after("added");
    host.wait_for_membership().await?;
    host.wait_until_serving(keys).await?;

    let note = if response.lasting_learners.contains(&response.node_id) {
        "This node is a learner: it receives all data, and doesn't vote.".to_owned()
    } else if planned_voters(&response) < VOTING_MEMBERS_MIN {
        "This node votes once a third node has joined.".to_owned()
    } else if awaits_promotion(&response) {
        "Not all members vote yet: see jeton cluster status.".to_owned()
    } else {
        format!("The cluster has {} voters.", response.voters)
    };
    let result = CliOutput::result("JOINED")
        .field("node", response.node_id)
        .field("members", response.members)
        .field("voters", response.voters);
    format.print(&result.note(note))
}

/// Returns the number of members that vote, or that were invited to.
fn planned_voters(response: &pb::EnrolResponse) -> u32 {
    response.members.saturating_sub(response.lasting_learners.len() as u32)
}

/// Returns whether the leader is about to promote a learner.
fn awaits_promotion(response: &pb::EnrolResponse) -> bool {
    let planned = planned_voters(response);
    planned >= VOTING_MEMBERS_MIN && response.voters < planned
}

/// Repeats `request` until the cluster has carried it out, or has refused it for good.
async fn enrol(
    invitation: &InvitationText,
    request: &pb::EnrolRequest,
    wait: &mut Wait,
) -> Result<pb::EnrolResponse> {
    loop {
        let reason = match call_leader(invitation, request.clone()).await {
            Ok(response) if response.waiting_for.is_empty() => return Ok(response),
            Ok(response) => response.waiting_for,
            Err(error) if is_final(&error, invitation.addresses.len()) => return Err(error.into()),
            Err(error) => error.to_string(),
        };
        wait.pause(&reason).await?;
    }
}

/// Sends `request` over a new connection, because nodes close anonymous ones after a while.
async fn call_leader(
    invitation: &InvitationText,
    request: pb::EnrolRequest,
) -> Result<pb::EnrolResponse, Error> {
    let tls = Tls::new().pinned(invitation.keys.clone());
    let config = Config::new(&invitation.addresses).tls(tls).attempt_timeout(CALL_TIMEOUT);
    Client::connect(config).await?.admin().enrol(request, CALL_TIMEOUT).await
}

/// Returns whether repeating the call at the invitation's `address_count` addresses is useless.
fn is_final(error: &Error, address_count: usize) -> bool {
    match error {
        Error::Denied { .. } | Error::InvalidArgument { .. } => true,
        Error::Failed { code, reason, .. } => {
            matches!(*code, "FAILED_PRECONDITION" | "INVALID_ARGUMENT") && reason != "NOT_LEADER"
        }
        Error::Unavailable { why } => why.matches(WRONG_PIN_MESSAGE).count() >= address_count,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use jeton_cli_base::output::file;

    use super::*;

    #[test]
    fn invitation_comes_from_an_argument_or_a_file_and_is_never_quoted() {
        let addresses = vec!["a:1".to_owned()];
        let text =
            InvitationText { secret: [7; 32], keys: vec![[8; 32]], addresses, cluster: None }
                .to_text();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("invitation");
        file::create(&path, &format!("{text}\n")).unwrap();
        for source in [text.as_str(), path.to_str().unwrap()] {
            assert_eq!(read_invitation(Some(source)).unwrap().secret, [7; 32]);
        }

        let error = read_invitation(Some(&text[1..])).err().unwrap();
        assert!(!format!("{error:#}").contains(&text[5..20]));
    }

    #[test]
    fn refusal_is_final_and_a_wrong_pin_only_at_all_addresses() {
        assert!(is_final(&Error::Denied { message: String::new() }, 1));
        let wrong_pin = Error::Unavailable { why: format!("a:1: {WRONG_PIN_MESSAGE}") };
        assert!(is_final(&wrong_pin, 1));
        assert!(!is_final(&wrong_pin, 2));
    }
}
