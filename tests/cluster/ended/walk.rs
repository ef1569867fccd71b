//! Checks the test matrix for one event, and reports every mismatch.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use jeton_client::admin::{IssuerChange, SettingsChange};
use jeton_client::{ClientId, SubjectId, Suspendable};
use jeton_core::clock::DOUBTED;
use jeton_core::limits::KEY_ENDED_REUSED;
use serde_json::Value;
use tokio::time::Instant;

use super::node::{Node, until};
use super::table::{Event, Thing, Way};
use super::user::{DAY, LIFETIME, User, is_active, opaque_token, unless_refused};
use crate::alone::{WORDS, text};
use crate::world::PATIENCE;

/// The size of an injected clock jump.
const JUMP: Duration = Duration::from_secs(2 * 3_600);

/// A tenant with two users, in which one method ends the victim's access.
struct Pair {
    way: Way,
    victim: User,
    bystander: User,
    /// A time just before the victim's access was ended.
    ending: Instant,
}

/// Ends access by every method on a node that runs `initial_binary`, triggers `event`, and checks
/// the result.
pub async fn walk(event: Event, first: PathBuf) -> Result<()> {
    let mut node = Node::new(first).await?;
    let wrong = wrong_cells(&mut node, event).await.with_context(|| node.log_tail())?;
    ensure!(wrong.is_empty(), "after {event:?}:\n{}", wrong.join("\n"));
    Ok(())
}

/// Checks the matrix with local checks enabled. One member is unreachable, so every method must
/// wait until that member can no longer serve local checks. Redis is exempt, because it is never
/// served locally.
pub async fn walk_with_local_checks(binary: PathBuf) -> Result<()> {
    let node = Node::new(binary).await?;
    node.client().admin().enable_local_checks(&["token".into()], &[], PATIENCE).await?;
    let mut pairs =
        try_join_all(Way::ALL.iter().map(|way| Pair::log_in(&node, *way, LIFETIME))).await?;
    node.add_silent_learner().await?;
    let cells = pairs.iter_mut().map(async |pair| {
        let way = pair.way;
        let begun = Instant::now();
        pair.victim.end(&node, way).await?;
        let has_waited = begun.elapsed() >= Duration::from_millis(1_100);
        ensure!(has_waited || matches!(way, Way::DeleteKey | Way::Flush), "{way:?} doesn't wait");
        pair.replace_bystander(&node).await?;
        pair.wrong_cells(&node, Event::LateWrite).await
    });
    let wrong = try_join_all(cells).await?.concat();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

async fn wrong_cells(node: &mut Node, event: Event) -> Result<Vec<String>> {
    // With a lifetime of one day, access tokens outlive their logins and the logins' rows.
    let lifetime = if event == Event::DaysPass { DAY } else { LIFETIME };
    // Releases before 0.4.0 can't log all users out.
    let ways =
        Way::ALL.iter().filter(|way| (event, **way) != (Event::Upgrade, Way::LogOutAllUsers));
    let pairs = ways.map(|way| Pair::log_in(node, *way, lifetime));
    let mut pairs = try_join_all(pairs).await?;
    match event {
        Event::Restore | Event::RestoreWithoutCredentials | Event::RestoreTenant => {
            node.back_up("backup").await?;
        }
        Event::ClockWasWrong => jump(node, JUMP).await?,
        _ => {}
    }
    try_join_all(pairs.iter_mut().map(|pair| pair.end(node))).await?;
    follow(node, &pairs, event).await.with_context(|| format!("{event:?}"))?;
    let wrong = try_join_all(pairs.iter().map(|pair| pair.wrong_cells(node, event))).await?;
    Ok(wrong.concat())
}

impl Pair {
    async fn log_in(node: &Node, way: Way, lifetime: Duration) -> Result<Self> {
        let tenant = &*format!("{way:?}").to_lowercase();
        let admin = node.client().admin();
        let settings = SettingsChange::new().access_ttl_max(LIFETIME + DAY);
        admin.create_tenant(tenant, settings, PATIENCE).await?;
        let issuer = IssuerChange::new().url(&format!("https://id.example/{tenant}"));
        admin.set_issuer(tenant, &issuer.algorithm("ES256"), PATIENCE).await?;
        let mut victim = User::log_in(node, tenant, "victim", "10.0.0.1", lifetime).await?;
        let bystander = User::log_in(node, tenant, "bystander", "10.0.0.2", LIFETIME).await?;
        if way == Way::Expire {
            victim.expire_from_the_start(node).await?;
        }
        Ok(Self { way, victim, bystander, ending: Instant::now() })
    }

    async fn end(&mut self, node: &Node) -> Result<()> {
        self.ending = Instant::now();
        self.victim.end(node, self.way).await.with_context(|| format!("{:?}", self.way))?;
        self.replace_bystander(node).await
    }

    /// Logs in a new bystander if the method has logged out the first one, too.
    async fn replace_bystander(&mut self, node: &Node) -> Result<()> {
        if self.way.hits_everybody() {
            let tenant = &self.victim.tenant;
            self.bystander = User::log_in(node, tenant, "later", "10.0.0.3", LIFETIME).await?;
        }
        Ok(())
    }

    async fn wrong_cells(&self, node: &Node, event: Event) -> Result<Vec<String>> {
        let way = self.way;
        let mut wrong = Vec::new();
        let is_restored = matches!(event, Event::Restore | Event::RestoreWithoutCredentials);
        let mut compare = |what: &str, thing: Thing, works: bool, wanted: bool| {
            if works != wanted {
                let is = if works { "works" } else { "has ended" };
                wrong.push(format!("{way:?}: {what} {thing:?} {is}"));
            }
        };
        let mut ended = Vec::new();
        for thing in Thing::ALL.iter().copied() {
            let is_login =
                [Thing::RefreshToken, Thing::OpaqueToken, Thing::Session].contains(&thing);
            let is_bound = [Thing::Code, Thing::ReferenceToken].contains(&thing);
            let has_ended = way.ends(thing) && !event.returns(thing, way)
                || event.ends(thing)
                || event == Event::Erasure && Way::Erase.ends(thing)
                || event == Event::DaysPass && (is_login || is_bound);
            compare("the victim's", thing, self.victim.tries(node, thing).await?, !has_ended);
            ended.extend(has_ended.then_some(thing));
        }
        for thing in ended.into_iter().filter(|_| event.has_late_writes()) {
            let works = self.victim.writes_late(node, thing).await?;
            // Released binaries block writes to an ended Redis session only briefly.
            let is_open = (event, thing) == (Event::Upgrade, Thing::RedisSession)
                && self.ending.elapsed() >= Duration::from_millis(KEY_ENDED_REUSED.0);
            let may_return =
                is_open || way.ends(thing) && thing.returns_by_a_late_write(way, event);
            compare("after a late write, the victim's", thing, works && !may_return, false);
        }
        // A bystander who has logged in after the backup is not in it.
        for thing in Thing::ALL.iter().copied().filter(|_| !is_restored || !way.hits_everybody()) {
            let works = self.bystander.tries(node, thing).await?;
            compare("the bystander's", thing, works, !event.ends(thing));
        }
        Ok(wrong)
    }

    /// Suspends and resumes the victim's family, subject, client and tenant.
    async fn resume(&self, node: &Node) -> Result<()> {
        let store = self.victim.store(node)?;
        let name = &self.victim.name;
        for what in [
            Suspendable::Family(self.victim.family),
            Suspendable::Subject(SubjectId::new(name)?),
            Suspendable::Client(ClientId::new(name)?),
            Suspendable::Tenant,
        ] {
            unless_refused(store.suspend(what.clone(), None, PATIENCE).await)?;
            unless_refused(store.resume(what, PATIENCE).await)?;
        }
        Ok(())
    }

    /// Imports each user's opaque token again, and one that only the old store has known.
    async fn import(&self, node: &Node) -> Result<()> {
        let way = self.way;
        let store = self.victim.store(node)?;
        let victims = opaque_token()?;
        let bystanders = opaque_token()?;
        let now = node.time_in(Duration::ZERO).0;
        let before = now - 600_000;
        let after = now + 60_000;
        // If the method affects all users, the bystander has logged in afterwards.
        let issued_at = if way.hits_everybody() { after } else { before };
        self.bystander.import(node, &bystanders, issued_at).await?;
        if way == Way::RevokeToken {
            store.revoke_token(&victims, &*self.victim.name, PATIENCE).await?;
        }
        let imported = self.victim.import(node, &victims, before).await;
        let is_suspended = matches!(way, Way::SuspendSubject | Way::SuspendClient);
        ensure!(imported.is_err() == is_suspended, "{way:?}: {imported:?}");
        let works = [is_active(&store, &victims).await?, is_active(&store, &bystanders).await?];
        ensure!(works == [!way.ends_unknown_tokens(), true], "{way:?}: {works:?}");
        Ok(())
    }

    async fn restore_tenant(&self, node: &Node) -> Result<()> {
        let backup = node.file("backup");
        let tenant = &self.victim.tenant;
        let words = ["backup", "restore-tenant", text(&backup), tenant, "--replace"];
        let report = node.command(&words).await?;
        let thing = Thing::LastingRecord;
        let returns = self.way.ends(thing) && Event::RestoreTenant.returns(thing, self.way);
        ensure!(lists(&report["lasting_records"], "kind", "client") == returns, "{report}");
        Ok(())
    }
}

async fn follow(node: &mut Node, pairs: &[Pair], event: Event) -> Result<()> {
    let backup = node.file("backup");
    let old = node.data.clone();
    match event {
        Event::LateWrite => {}
        Event::Restart => node.start().await?,
        Event::Restore => {
            let report = node.replace_directory(&["backup", "restore"], &backup).await?;
            names_what_returns(&report, pairs)?;
            node.start().await?;
        }
        Event::RestoreWithoutCredentials => {
            node.replace_directory(&["backup", "restore", "--end-credentials"], &backup).await?;
            node.start_with_a_new_key().await?;
        }
        Event::RestoreAndKeep => {
            node.back_up("backup").await?;
            let keep = pairs.iter().map(|pair| format!("--keep={}={WORDS}", pair.victim.tenant));
            let keep: Vec<String> = keep.collect();
            let words = ["backup", "restore"].into_iter().chain(keep.iter().map(String::as_str));
            node.replace_directory(&words.collect::<Vec<_>>(), &backup).await?;
            node.start().await?;
        }
        Event::RestoreTenant => {
            try_join_all(pairs.iter().map(|pair| pair.restore_tenant(node))).await?;
        }
        Event::Recover => {
            node.replace_directory(&["recover"], &old).await?;
            node.start().await?;
        }
        Event::Erasure => {
            let admin = node.client().admin();
            for Pair { victim, .. } in pairs {
                admin.erase_subject(&victim.tenant, &victim.name, PATIENCE).await?;
            }
        }
        Event::Resume => drop(try_join_all(pairs.iter().map(|pair| pair.resume(node))).await?),
        Event::ClockSetBack | Event::ClockWasWrong => {
            if event == Event::ClockSetBack {
                jump(node, JUMP).await?;
            }
            node.client().admin().set_clock_back(PATIENCE).await?;
            node.ahead = Duration::ZERO;
            jump(node, Duration::ZERO).await?;

            let again = node.client().admin().status(PATIENCE).await?.clock_jump;
            ensure!(again.0 == 0, "the restart has repeated the jump: {again:?}");
        }
        Event::Import => drop(try_join_all(pairs.iter().map(|pair| pair.import(node))).await?),
        Event::Upgrade => node.upgrade().await?,
        Event::DaysPass => forget(node, DAY * 5, "family", 4 * pairs.len() as u64).await?,
        // The two cutoffs without criteria stay for ever.
        Event::YearsPass => forget(node, DAY * 900, "cutoff", 3).await?,
    }
    Ok(())
}

/// Starts the node with a clock that is further ahead, and lets the store notice that.
async fn jump(node: &mut Node, by: Duration) -> Result<()> {
    node.ahead += by;
    node.start().await?;
    node.client().tenant("expire")?.resume(Suspendable::Tenant, PATIENCE).await?;
    Ok(())
}

/// Advances the clock, and waits until the sweep has left fewer than `rows` rows of `kind`.
async fn forget(node: &mut Node, time: Duration, kind: &str, rows: u64) -> Result<()> {
    jump(node, time).await?;
    // The sweep is suspended for a while after a clock jump. A step doesn't count as a jump if it
    // stays below a minute, including its restart. A slow restart suspends the sweep again.
    let step = Duration::from_secs(45);
    for _ in 0..3 * DOUBTED.0 / step.as_millis() as u64 {
        jump(node, step).await?;
        if node.client().admin().status(PATIENCE).await?.clock_jump.0 == 0 {
            break;
        }
    }
    let is_swept = async || {
        let kinds = node.back_up("count").await?["kinds"].take();
        std::fs::remove_file(node.file("count"))?;
        Ok(kinds[kind].as_u64().unwrap_or(0) < rows)
    };
    until("the sweep has removed the rows", is_swept).await
}

/// Returns whether the JSON array contains an object whose `member` equals `value`.
fn lists(list: &Value, member: &str, value: &str) -> bool {
    list.as_array().is_some_and(|list| list.iter().any(|item| item[member] == value))
}

/// Checks that a restore's report lists everything that becomes valid again.
fn names_what_returns(report: &Value, pairs: &[Pair]) -> Result<()> {
    let credentials = report["credentials"].as_array().context("a list of credentials")?;
    for Pair { way, victim, .. } in pairs {
        let identity = victim.identity();
        let tenant = &*victim.tenant;
        let of =
            |kind: &str| credentials.iter().filter(|it| it["kind"] == kind).collect::<Vec<_>>();
        let has_key = of("api_key").iter().any(|it| it["name"] == *identity);
        let is_own = |it: &&Value| it["name"] == *victim.name && it["tenant"] == tenant;
        let has_secret = of("client_secret").iter().any(is_own);
        ensure!([has_key, has_secret] == [*way != Way::Expire; 2], "{way:?}: {report}");
        ensure!(of("stream").iter().filter(|it| it["tenant"] == tenant).count() == 2, "{report}");
        ensure!(lists(&report["lasting_records"], "tenant", tenant), "{report}");
    }
    Ok(())
}
