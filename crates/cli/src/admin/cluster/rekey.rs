//! `jeton cluster rekey`: replaces the keys that all nodes share.
//!
//! A thief of the old keys can impersonate any node to a caller that trusts the CA. So the new keys
//! go only to the node on this host, whose own key is pinned.
//!
//! The operator has the new secret before any node uses it. After a crash, the node's keys file
//! shows which secret applies, and the command can be repeated with the same recovery file.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use jeton_client::admin::Admin;
use jeton_client::{Client, Error, Reach, Tls};
use jeton_core::identity::Role;
use jeton_core::text::hex;
use jeton_pki::RecoverySecret;
use jeton_server::config::encryption_keys;
use jeton_server::keys::{NodeKeys, SharedKeys};
use jeton_server::offline::OperatorKeys;
use jeton_server::setup::{bucket_options, bucket_variables};
use jeton_wire::pb::admin_v1 as pb;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use crate::admin::local_node::LocalNode;
use crate::admin::{crash_point, earlier_profile, operator_profile, recovery};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::input::profiles::Profiles;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{CliOutput, file, print_stderr};

/// The file in `keys_dir` that identifies this host's latest attempt.
const MARKER_FILE: &str = "rekeying";
/// The profile is short-lived, because it lies on a member's disk.
const PROFILE_LIFETIME: Duration = Duration::from_secs(86_400);
/// How long the node may take to switch to the new keys after the call has ended.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The arguments of `jeton cluster rekey`.
#[derive(Debug, Args)]
pub struct RekeyArgs {
    /// Write the new recovery secret to this new file. Default: show it at the terminal.
    #[arg(long, value_name = "FILE", conflicts_with = "finish")]
    recovery_file: Option<PathBuf>,
    /// Switch the nodes to the new CA. Connection strings and copies of ca.pem from before the
    /// rekey stop working.
    #[arg(long)]
    pub finish: bool,
    /// The folder of the node on this host, as for `jeton init`.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Begins or finishes the replacement of the shared keys.
pub async fn run(connection: &ConnectionFlags, args: &RekeyArgs) -> Result<CliOutput> {
    let node = LocalNode::find(args.dir.as_deref())?;
    let disk_keys = encryption_keys::read(&node.config.encryption_keys).await?;
    let connection = connection.with_endpoint(&node.listen_address());
    let rekey = Rekey { node, disk_keys, connection };
    if args.finish {
        rekey.finish().await
    } else {
        rekey.begin(args.recovery_file.as_deref()).await
    }
}

struct Rekey {
    node: LocalNode,
    disk_keys: OperatorKeys,
    connection: ConnectionFlags,
}

impl Rekey {
    async fn begin(&self, recovery_file: Option<&Path>) -> Result<CliOutput> {
        let mut shared = self.read_shared_keys()?;
        let secret = self.choose_secret(recovery_file, &shared).await?;
        crash_point::after("secret");

        let mut new = SharedKeys::derive(&secret)?;
        new.bucket_variables = bucket_variables(&self.node.config.backup_to);
        let request = pb::RekeyRequest { shared_keys: new.encode().into(), finish: false };
        let mut members = BTreeSet::new();
        if shared.is_from(&secret) {
            print_stderr("The keys were replaced earlier, with the secret in this file.");
        } else {
            // A thief's node could take the new keys, and leave before the report.
            let admin = self.connect(self.given_credentials()).await?;
            self.cancel_invitations(&admin).await?;
            members = self.describe_members(&admin).await?;

            let result = self.switch(request.clone(), &secret).await;
            shared = result.context("keep both recovery secrets until a rekey succeeds")?;
        }
        crash_point::after("rekeyed");

        let endpoints = operator_profile::endpoints_with(self.node.advertised_address())?;
        earlier_profile::keep_if_for_other_nodes(&endpoints)?;
        operator_profile::save(&secret, &endpoints, &shared.authorities(), PROFILE_LIFETIME)?;
        crash_point::after("profile");
        self.wait_for_profile().await?;

        // A repeated request replaces nothing, and succeeds only once all members have switched.
        let admin = self.connect(operator_profile::tls_settings(&Profiles::directory()?)).await?;
        admin.rekey(request, self.connection.timeout).await.map_err(advise_repeat).context(
            "the new recovery secret applies, but a member may still accept the old one",
        )?;
        self.cancel_late_invitations(&admin).await?;
        members.extend(self.describe_members(&admin).await?);
        self.report(&admin, &shared, members).await
    }

    async fn describe_members(&self, admin: &Admin) -> Result<BTreeSet<String>> {
        let members = admin.status(self.connection.timeout).await?.members.into_iter();
        Ok(members.map(|member| format!("{} at {}", member.node_id, member.peer_address)).collect())
    }

    async fn cancel_invitations(&self, admin: &Admin) -> Result<()> {
        let request = pb::CancelInvitationsRequest {};
        admin.cancel_invitations(request, self.connection.timeout).await.map_err(advise_repeat)?;
        Ok(())
    }

    /// Cancels the invitations that the old operator could create until the last member switched.
    /// They would yield the new keys.
    async fn cancel_late_invitations(&self, admin: &Admin) -> Result<()> {
        self.cancel_invitations(admin).await?;
        if admin.get_trust(pb::GetTrustRequest {}, self.connection.timeout).await?.abandoned_join {
            bail!(
                "the new recovery secret applies, but a host that began to join may have the new \
                 keys: rekey again, with another secret"
            );
        }
        Ok(())
    }

    /// Returns a new secret, or that of an interrupted attempt. Any other existing file is refused,
    /// because it could bring a stolen secret back.
    async fn choose_secret(
        &self,
        recovery_file: Option<&Path>,
        current: &SharedKeys,
    ) -> Result<RecoverySecret> {
        let marker = self.node.config.keys_dir.join(MARKER_FILE);
        if !recovery_file.is_some_and(Path::exists) {
            // Don't hand out a new secret to a caller who can't put it to use.
            self.connect(self.given_credentials()).await?;
            let secret = recovery::new_recovery_secret(recovery_file)?;
            file::replace(&marker, &attempt_digest(current, &secret))?;
            return Ok(secret);
        }

        let secret = recovery::new_recovery_secret(recovery_file)?;
        let is_resumed = if current.is_from(&secret) {
            current.next_issuing.is_some()
        } else {
            fs::read_to_string(marker).is_ok_and(|text| text == attempt_digest(current, &secret))
        };
        if !is_resumed {
            return Err(UsageError::error(
                "that file has the current secret or an earlier one: give --recovery-file a new \
                 name",
            ));
        }
        Ok(secret)
    }

    /// Sends `request`, and returns the node's keys once they are from `secret`. The keys file
    /// decides, because the switch closes the connection, and so the response may be lost.
    async fn switch(
        &self,
        request: pb::RekeyRequest,
        secret: &RecoverySecret,
    ) -> Result<SharedKeys> {
        let admin = self.connect(self.given_credentials()).await?;
        let response = admin.rekey(request, self.connection.timeout).await;
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        loop {
            let shared = self.read_shared_keys()?;
            if shared.is_from(secret) {
                return Ok(shared);
            }
            if Instant::now() >= deadline {
                response.map_err(advise_repeat)?;
                bail!("the node has not stored the new keys: see its log, and repeat the command");
            }
            sleep(SWITCH_POLL_INTERVAL).await;
        }
    }

    /// Lists what a thief could have added before the switch, and what outlasts it.
    async fn report(
        &self,
        admin: &Admin,
        shared: &SharedKeys,
        members: BTreeSet<String>,
    ) -> Result<CliOutput> {
        let mut operators = admin.identities(self.connection.timeout).await?;
        operators
            .retain(|identity| identity.grants.iter().any(|grant| grant.role == Role::Operator));

        Ok(CliOutput::result("REKEYED")
            .field("members", Vec::from_iter(members))
            .field("operators", Vec::from_iter(operators.into_iter().map(|identity| identity.name)))
            .field("bucket_options", bucket_options(&shared.bucket_variables))
            .notes([
                "If a member, operator or option isn't yours, correct that, and rekey again.",
                "Give each application a new string:   jeton access url NAME ROLE --tenant TENANT",
                &format!(
                    "Replace every copy of the CA with {}, which now has both CAs. Copies are used \
                     by gateways such as nginx, by Redis libraries, Prometheus, Keycloak, \
                     oauth2-proxy and browsers.",
                    self.node.authorities_file().display()
                ),
                "Then switch to the new CA:   jeton cluster rekey --finish",
                "Your profile lasts one day. Older backups need the older recovery secret.",
            ]))
    }

    async fn finish(&self) -> Result<CliOutput> {
        let request = pb::RekeyRequest { finish: true, ..Default::default() };
        let admin = self.connect(self.given_credentials()).await?;
        let earlier_keys = self.read_shared_keys()?;
        admin.rekey(request, self.connection.timeout).await.map_err(advise_repeat)?;
        crash_point::after("rekeyed");

        if self.connection.tls_cert.as_deref().is_some_and(operator_profile::owns) {
            operator_profile::set_authorities(&self.read_shared_keys()?.authorities())?;
            crash_point::after("profile");
        }
        if self.read_shared_keys()? == earlier_keys {
            return Ok(CliOutput::result("UNCHANGED").note(
                "No rekey is in progress: it has finished earlier, or none has begun. To begin \
                 one, run jeton cluster rekey.",
            ));
        }
        Ok(CliOutput::result("FINISHED").note(
            "Strings and copies of ca.pem from before the rekey now fail at their next connection.",
        ).note(
            "Those from during the rekey, and other hosts' profiles, still trust the old CA, too. \
             After a theft, replace them: run jeton profile login on your own machine, and then \
             jeton access url. A new string survives a restore once it is backed up, which jeton \
             status shows.",
        ))
    }

    /// Returns the TLS settings with the certificate that the command was started with.
    fn given_credentials(&self) -> Tls {
        match (&self.connection.tls_cert, &self.connection.tls_key) {
            (Some(certificate), Some(key)) => Tls::new().certificate(certificate, key),
            _ => Tls::new(),
        }
    }

    /// Connects to the node by its pinned key, and checks that the caller is an operator.
    async fn connect(&self, credentials: Tls) -> Result<Admin> {
        let timeout = self.connection.timeout;
        let tls = credentials.pinned(vec![self.read_keys()?.key_hash()?]);
        let config = connect::config(&self.connection)?.tls(tls).reach(Reach::Configured);

        let advice = "the local node must have a majority, and accept you as an operator (run \
                      jeton profile login with the newest recovery secret)";
        let admin = Client::connect(config.attempt_timeout(timeout)).await.context(advice)?.admin();
        admin.get_trust(pb::GetTrustRequest {}, timeout).await.context(advice)?;
        Ok(admin)
    }

    /// Waits until the saved profile works. The node stores new keys just before it uses them.
    async fn wait_for_profile(&self) -> Result<()> {
        let config = operator_profile::client_config(&self.node.advertised_address())?;
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        while let Err(error) =
            Client::connect_lazy(config.clone())?.admin().who_am_i(deadline).await
        {
            if Instant::now() >= deadline {
                print_stderr(&format!("warning: the new profile doesn't work yet: {error}"));
                break;
            }
            sleep(SWITCH_POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn read_keys(&self) -> Result<NodeKeys> {
        let keys = NodeKeys::read(&self.node.config.keys_dir, &self.disk_keys)?;
        keys.context("this node has no keys: run the command on another member's host")
    }

    fn read_shared_keys(&self) -> Result<SharedKeys> {
        self.read_keys()?.shared.context("this node is not a member yet: repeat jeton join")
    }
}

/// Replaces the client's advice about request ids, which a rekey doesn't have.
fn advise_repeat(error: Error) -> Error {
    if !matches!(error, Error::DeadlineExceeded { outcome_unknown: true, .. }) {
        return error;
    }
    Error::Failed {
        code: "DEADLINE_EXCEEDED",
        reason: String::new(),
        message: "the cluster has not confirmed this step: repeat the same command".to_owned(),
        outcome_unknown: true,
    }
}

/// Identifies a rekey from the `current` keys to `secret`, and reveals neither.
fn attempt_digest(current: &SharedKeys, secret: &RecoverySecret) -> String {
    let hasher = Sha256::new_with_prefix(current.backup_passphrase.as_bytes());
    hex::encode(&hasher.chain_update(secret.to_text().as_bytes()).finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_advises_to_repeat_the_command() {
        let timeout = Error::DeadlineExceeded { outcome_unknown: true, attempts: 1, last: None };
        let error = advise_repeat(timeout);
        assert!(error.outcome_unknown() && error.to_string().contains("same command"), "{error}");
    }
}
