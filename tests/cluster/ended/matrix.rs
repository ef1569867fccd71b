//! After an event such as a restore, checks each kind of token, session and credential against each
//! method of ending it. Reports every result that differs from the manual.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use jeton_client::admin::{IssuerChange, SettingsChange};
use jeton_client::{ClientId, SubjectId, Suspendable};
use jeton_core::clock::JUMP_DOUBT_PERIOD;
use jeton_core::limits::KEY_ENDED_REUSED;
use serde_json::Value;
use tokio::time::Instant;

use super::node::{Node, wait_until};
use super::table::{AccessKind, EndMethod, Event};
use super::user::{DAY, LIFETIME, User, is_active, opaque_token, unless_refused};
use crate::restored_node::{KEEP_CONFIRMATION, path_str};
use crate::world::CALL_TIMEOUT;

/// The size of an injected clock jump.
const CLOCK_JUMP: Duration = Duration::from_secs(2 * 3_600);

/// Two users of one tenant: a victim whose access is ended by `method`, and a bystander who must
/// keep their access.
struct UserPair {
    method: EndMethod,
    victim: User,
    bystander: User,
    /// A time just before the test revoked or expired the access of `victim`.
    ended_at: Instant,
}

/// Starts a node from `initial_binary`, and ends one user's access by each method, such as a logout
/// or an expiry. Then triggers `event`, and checks that the users' tokens, sessions and credentials
/// are accepted or refused as the manual states.
pub async fn check_matrix(event: Event, initial_binary: PathBuf) -> Result<()> {
    let mut node = Node::new(initial_binary).await?;
    let mismatches = find_mismatches(&mut node, event).await.with_context(|| node.log_tail())?;
    ensure!(mismatches.is_empty(), "after {event:?}:\n{}", mismatches.join("\n"));
    Ok(())
}

/// Tests every method of ending access while nodes may serve token checks from their own state
/// (local checks), and one member is unreachable. Each method must block until the unreachable
/// member has stopped serving checks from its outdated state. Redis commands need not block,
/// because Redis reads are never served as local checks.
pub async fn check_matrix_with_local_checks(binary: PathBuf) -> Result<()> {
    let node = Node::new(binary).await?;
    node.client().admin().enable_local_checks(&["token".into()], &[], CALL_TIMEOUT).await?;
    let mut pairs = try_join_all(
        EndMethod::ALL.iter().map(|method| UserPair::log_in(&node, *method, LIFETIME)),
    )
    .await?;
    node.add_unreachable_learner().await?;

    let checks = pairs.iter_mut().map(async |pair| {
        let method = pair.method;
        let started_at = Instant::now();
        pair.victim.end_access(&node, method).await?;
        let has_waited = started_at.elapsed() >= Duration::from_millis(1_100);
        ensure!(
            has_waited || matches!(method, EndMethod::DeleteKey | EndMethod::Flush),
            "{method:?} doesn't wait"
        );

        pair.replace_bystander(&node).await?;
        pair.find_mismatches(&node, Event::LateWrite).await
    });

    let mismatches = try_join_all(checks).await?.concat();
    ensure!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    Ok(())
}

async fn find_mismatches(node: &mut Node, event: Event) -> Result<Vec<String>> {
    // If the test lets days pass, give the logins a lifetime of only one day. Their access tokens
    // are then still unexpired after the logins have expired and their rows have been removed.
    let lifetime = if event == Event::DaysPass { DAY } else { LIFETIME };
    // Releases before 0.4.0 can't log all users out.
    let methods = EndMethod::ALL
        .iter()
        .filter(|method| (event, **method) != (Event::OldUpgrade, EndMethod::LogOutAllUsers));
    let pairs = methods.map(|method| UserPair::log_in(node, *method, lifetime));
    let mut pairs = try_join_all(pairs).await?;

    // Some events must be prepared before the users' access is ended. A restore, for example, needs
    // an earlier backup.
    match event {
        Event::Restore | Event::RestoreWithoutCredentials | Event::RestoreTenant => {
            node.back_up("backup").await?;
        }
        Event::ClockWasWrong => advance_clock(node, CLOCK_JUMP).await?,
        _ => {}
    }

    try_join_all(pairs.iter_mut().map(|pair| pair.end_access(node))).await?;
    trigger_event(node, &pairs, event).await.with_context(|| format!("{event:?}"))?;

    let mismatches =
        try_join_all(pairs.iter().map(|pair| pair.find_mismatches(node, event))).await?;
    Ok(mismatches.concat())
}

impl UserPair {
    async fn log_in(node: &Node, method: EndMethod, lifetime: Duration) -> Result<Self> {
        let tenant = &*format!("{method:?}").to_lowercase();
        let admin = node.client().admin();
        let settings = SettingsChange::new().access_ttl_max(LIFETIME + DAY);
        admin.create_tenant(tenant, settings, CALL_TIMEOUT).await?;
        let issuer = IssuerChange::new().url(&format!("https://id.example/{tenant}"));
        admin.set_issuer(tenant, &issuer.algorithm("ES256"), CALL_TIMEOUT).await?;

        let mut victim = User::log_in(node, tenant, "victim", "10.0.0.1", lifetime).await?;
        let bystander = User::log_in(node, tenant, "bystander", "10.0.0.2", LIFETIME).await?;
        if method == EndMethod::Expire {
            victim.replace_with_expired(node).await?;
        }
        Ok(Self { method, victim, bystander, ended_at: Instant::now() })
    }

    async fn end_access(&mut self, node: &Node) -> Result<()> {
        self.ended_at = Instant::now();
        self.victim
            .end_access(node, self.method)
            .await
            .with_context(|| format!("{:?}", self.method))?;
        self.replace_bystander(node).await
    }

    /// The test needs a second user (the bystander) who stays logged in. If `self.method` has
    /// logged out all users of the tenant, logs in a new user for that role.
    async fn replace_bystander(&mut self, node: &Node) -> Result<()> {
        if self.method.affects_all_users() {
            let tenant = &self.victim.tenant;
            self.bystander = User::log_in(node, tenant, "later", "10.0.0.3", LIFETIME).await?;
        }
        Ok(())
    }

    async fn find_mismatches(&self, node: &Node, event: Event) -> Result<Vec<String>> {
        let method = self.method;
        let mut mismatches = Vec::new();
        let is_restored = matches!(event, Event::Restore | Event::RestoreWithoutCredentials);
        let mut compare = |label: &str, access_kind: AccessKind, works: bool, expected: bool| {
            if works != expected {
                let state = if works { "works" } else { "has ended" };
                mismatches.push(format!("{method:?}: {label} {access_kind:?} {state}"));
            }
        };

        // Check each kind of access of the user whose access was ended.
        let mut ended_access_kinds = Vec::new();
        for access_kind in AccessKind::ALL.iter().copied() {
            let is_login = [AccessKind::RefreshToken, AccessKind::OpaqueToken, AccessKind::Session]
                .contains(&access_kind);
            let is_bound = [AccessKind::Code, AccessKind::ReferenceToken].contains(&access_kind);
            // Releases before 0.4.0 store no address with a record.
            let lacks_address = event == Event::OldUpgrade
                && method == EndMethod::RevokeAddress
                && matches!(access_kind, AccessKind::PythonSession | AccessKind::AuthJsSession);
            let has_ended =
                method.ends(access_kind) && !lacks_address && !event.revives(access_kind, method)
                    || event.ends(access_kind)
                    || event == Event::Erasure && EndMethod::Erase.ends(access_kind)
                    || event == Event::DaysPass && (is_login || is_bound);
            compare(
                "the victim's",
                access_kind,
                self.victim.has_access(node, access_kind).await?,
                !has_ended,
            );
            ended_access_kinds.extend(has_ended.then_some(access_kind));
        }

        // A request that began before the access ended, and writes its data only now, must not make
        // the access valid again.
        for access_kind in ended_access_kinds.into_iter().filter(|_| event.has_late_writes()) {
            let is_write_accepted = self.victim.write_late(node, access_kind).await?;
            // After a logout, older releases block writes to the Redis session's key only for
            // `KEY_ENDED_REUSED`. Once that time has passed, a late write may recreate the session.
            let has_block_expired = (event, access_kind)
                == (Event::OldUpgrade, AccessKind::RedisSession)
                && self.ended_at.elapsed() >= Duration::from_millis(KEY_ENDED_REUSED.0);
            let may_be_revived = has_block_expired
                || method.ends(access_kind) && access_kind.is_revived_by_late_write(method, event);
            compare(
                "after a late write, the victim's",
                access_kind,
                is_write_accepted && !may_be_revived,
                false,
            );
        }

        // Check the access of the user who was not meant to be logged out. Skip the check if that
        // user logged in only after the backup was taken, and the backup has been restored.
        for access_kind in
            AccessKind::ALL.iter().copied().filter(|_| !is_restored || !method.affects_all_users())
        {
            let has_access = self.bystander.has_access(node, access_kind).await?;
            compare("the bystander's", access_kind, has_access, !event.ends(access_kind));
        }
        Ok(mismatches)
    }

    /// Suspends and resumes the victim's family, subject, client and tenant.
    async fn suspend_and_resume(&self, node: &Node) -> Result<()> {
        let store = self.victim.store(node)?;
        let name = &self.victim.name;
        for target in [
            Suspendable::Family(self.victim.family),
            Suspendable::Subject(SubjectId::new(name)?),
            Suspendable::Client(ClientId::new(name)?),
            Suspendable::Tenant,
        ] {
            unless_refused(store.suspend(target.clone(), None, CALL_TIMEOUT).await)?;
            unless_refused(store.resume(target, CALL_TIMEOUT).await)?;
        }
        Ok(())
    }

    /// Imports two opaque tokens per user: the user's existing token, and a token that Jeton has
    /// never seen. Checks which of the unseen tokens become active.
    async fn import(&self, node: &Node) -> Result<()> {
        let method = self.method;
        let store = self.victim.store(node)?;
        let victim_token = opaque_token()?;
        let bystander_token = opaque_token()?;
        let now = node.time_in(Duration::ZERO).0;
        let before_revocation = now - 600_000;
        let after_revocation = now + 60_000;

        // If all users of the tenant were logged out, the other user's imported token can be active
        // only if it was issued after that logout.
        let issued_at =
            if method.affects_all_users() { after_revocation } else { before_revocation };
        self.bystander.import(node, &bystander_token, issued_at).await?;

        if method == EndMethod::RevokeToken {
            store.revoke_token(&victim_token, &*self.victim.name, CALL_TIMEOUT).await?;
        }
        let import_result = self.victim.import(node, &victim_token, before_revocation).await;
        let is_suspended = matches!(method, EndMethod::SuspendSubject | EndMethod::SuspendClient);
        ensure!(import_result.is_err() == is_suspended, "{method:?}: {import_result:?}");

        let are_tokens_active =
            [is_active(&store, &victim_token).await?, is_active(&store, &bystander_token).await?];
        ensure!(
            are_tokens_active == [!method.ends_unknown_tokens(), true],
            "{method:?}: {are_tokens_active:?}"
        );
        Ok(())
    }

    async fn restore_tenant(&self, node: &Node) -> Result<()> {
        let backup = node.file("backup");
        let tenant = &self.victim.tenant;
        let args = ["backup", "restore-tenant", path_str(&backup), tenant, "--replace"];
        let report = node.command(&args).await?;

        let access_kind = AccessKind::LastingRecord;
        let is_revived =
            self.method.ends(access_kind) && Event::RestoreTenant.revives(access_kind, self.method);
        ensure!(
            contains_entry(&report["lasting_records"], "kind", "client") == is_revived,
            "{report}"
        );
        Ok(())
    }
}

async fn trigger_event(node: &mut Node, pairs: &[UserPair], event: Event) -> Result<()> {
    let backup = node.file("backup");
    let old_data_dir = node.data.clone();
    match event {
        Event::LateWrite => {}
        Event::Restart => node.start().await?,
        Event::Restore => {
            let report = node.replace_directory(&["backup", "restore"], &backup).await?;
            check_restore_report(&report, pairs)?;
            node.start().await?;
        }
        Event::RestoreWithoutCredentials => {
            node.replace_directory(&["backup", "restore", "--end-credentials"], &backup).await?;
            node.start_with_a_new_key().await?;
        }
        Event::RestoreAndKeep => {
            node.back_up("backup").await?;
            let keep_flags = pairs
                .iter()
                .map(|pair| format!("--keep={}={KEEP_CONFIRMATION}", pair.victim.tenant));
            let keep_flags: Vec<String> = keep_flags.collect();
            let args =
                ["backup", "restore"].into_iter().chain(keep_flags.iter().map(String::as_str));
            node.replace_directory(&args.collect::<Vec<_>>(), &backup).await?;
            node.start().await?;
        }
        Event::RestoreTenant => {
            try_join_all(pairs.iter().map(|pair| pair.restore_tenant(node))).await?;
        }
        Event::Recover => {
            node.replace_directory(&["recover"], &old_data_dir).await?;
            node.start().await?;
        }
        Event::Erasure => {
            let admin = node.client().admin();
            for UserPair { victim, .. } in pairs {
                admin.erase_subject(&victim.tenant, &victim.name, CALL_TIMEOUT).await?;
            }
        }
        Event::Resume => {
            drop(try_join_all(pairs.iter().map(|pair| pair.suspend_and_resume(node))).await?)
        }
        Event::ClockSetBack | Event::ClockWasWrong => {
            if event == Event::ClockSetBack {
                advance_clock(node, CLOCK_JUMP).await?;
            }
            node.client().admin().set_clock_back(CALL_TIMEOUT).await?;
            node.clock_offset = Duration::ZERO;
            advance_clock(node, Duration::ZERO).await?;

            let clock_jump = node.client().admin().status(CALL_TIMEOUT).await?.clock_jump;
            ensure!(clock_jump.0 == 0, "the restart has repeated the jump: {clock_jump:?}");
        }
        Event::Import => drop(try_join_all(pairs.iter().map(|pair| pair.import(node))).await?),
        Event::Upgrade | Event::OldUpgrade => node.upgrade().await?,
        Event::DaysPass => {
            advance_until_swept(node, DAY * 5, "family", 4 * pairs.len() as u64).await?
        }
        // Wait until fewer than three cutoff rows remain. The sweep never removes the two cutoffs
        // that revoke a whole tenant.
        Event::YearsPass => advance_until_swept(node, DAY * 900, "cutoff", 3).await?,
    }
    Ok(())
}

/// Restarts the node with its clock advanced by `offset`. Then commits a harmless write, which
/// passes the new time to the state machine.
async fn advance_clock(node: &mut Node, offset: Duration) -> Result<()> {
    node.clock_offset += offset;
    node.start().await?;
    node.client().tenant("expire")?.resume(Suspendable::Tenant, CALL_TIMEOUT).await?;
    Ok(())
}

/// Advances the clock, and waits until the sweep has left fewer than `rows` rows of `kind`.
async fn advance_until_swept(node: &mut Node, time: Duration, kind: &str, rows: u64) -> Result<()> {
    advance_clock(node, time).await?;

    // After a clock jump, the node suspends the sweep for `JUMP_DOUBT_PERIOD`. Advance the clock
    // past that period in small steps, each with a restart. A step doesn't count as another jump if
    // it takes less than a minute, including the restart. A slow restart can exceed that and
    // suspend the sweep again, so allow three times as many steps as are normally needed.
    let step = Duration::from_secs(45);
    for _ in 0..3 * JUMP_DOUBT_PERIOD.0 / step.as_millis() as u64 {
        advance_clock(node, step).await?;
        if node.client().admin().status(CALL_TIMEOUT).await?.clock_jump.0 == 0 {
            break;
        }
    }

    // The report of a backup contains the number of rows of each kind.
    let is_swept = async || {
        let kinds = node.back_up("count").await?["kinds"].take();
        std::fs::remove_file(node.file("count"))?;
        Ok(kinds[kind].as_u64().unwrap_or(0) < rows)
    };
    wait_until("the sweep has removed the rows", is_swept).await
}

/// Returns whether the JSON array contains an object whose `member` equals `value`.
fn contains_entry(list: &Value, member: &str, value: &str) -> bool {
    list.as_array().is_some_and(|list| list.iter().any(|item| item[member] == value))
}

/// Checks that the report of a restore lists every credential and record that the restore makes
/// valid again.
fn check_restore_report(report: &Value, pairs: &[UserPair]) -> Result<()> {
    let credentials = report["credentials"].as_array().context("no credentials are listed")?;
    for UserPair { method, victim, .. } in pairs {
        let identity = victim.identity();
        let tenant = &*victim.tenant;
        let with_kind = |kind: &str| {
            credentials.iter().filter(|credential| credential["kind"] == kind).collect::<Vec<_>>()
        };

        let has_key = with_kind("api_key").iter().any(|credential| credential["name"] == *identity);
        let belongs_to_victim = |credential: &&Value| {
            credential["name"] == *victim.name && credential["tenant"] == tenant
        };
        let has_secret = with_kind("client_secret").iter().any(belongs_to_victim);
        // The restore's report must list the user's API key and OAuth client secret, unless they
        // had expired before the backup.
        ensure!([has_key, has_secret] == [*method != EndMethod::Expire; 2], "{method:?}: {report}");

        ensure!(
            with_kind("stream").iter().filter(|credential| credential["tenant"] == tenant).count()
                == 2,
            "{report}"
        );
        ensure!(contains_entry(&report["lasting_records"], "tenant", tenant), "{report}");
    }
    Ok(())
}
