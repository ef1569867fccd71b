//! With local checks, a check that starts after a revocation has returned never reports "active".
//!
//! First, logins are revoked under random faults, while an operator changes the setting and the
//! membership. Then they are revoked in the worst case: just after a member has lost contact.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{try_join, try_join_all};
use jeton_client::Client;
use jeton_harness::checked_login::{CheckedLogin, Way};
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use crate::callers::{Callers, PATIENCE, TENANT, connect};
use crate::node::peer_address;
use crate::stage::Order;
use crate::world::{chance, choose, now};

/// The minimum duration of the phase with random faults.
const FAULTS_UNTIL: Duration = Duration::from_secs(10);
/// The number of concurrent users.
const USERS: usize = 4;
/// The timeout of a check, long enough for a frozen node to resume and respond.
const CHECKED_WITHIN: Duration = Duration::from_secs(3);
/// A timeout that is long enough for a locally served response.
const ANSWERED_WITHIN: Duration = Duration::from_millis(400);

/// The fault that hits a follower just before logins are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    CutOff,
    Frozen,
    /// The follower is partitioned, and misses that local checks are disabled.
    TurnedOff,
    /// The follower is partitioned, and misses its own removal.
    Removed,
}

struct Users<'c> {
    callers: &'c Callers,
    /// One pinned client per node, including removed nodes.
    nodes: Vec<Client>,
    logins: Cell<u64>,
}

pub async fn holds(callers: &Callers) -> Result<()> {
    let mut users = Users { callers, nodes: callers.clients.clone(), logins: Cell::new(0) };
    users.turn_on().await?;
    let ending = try_join_all((0..USERS).map(|_| users.log_in_and_out()));
    tokio::select! {
        biased;
        done = try_join(ending, callers.change_members()) => drop(done?),
        () = users.change_setting() => {}
    }
    callers.stage.order(Order::Calm).await;
    if callers.cluster.changes {
        users.nodes.push(connect([callers.cluster.voters + 1]).await?);
    }
    for moment in [Moment::Frozen, Moment::CutOff, Moment::TurnedOff, Moment::Removed] {
        users.end_at(moment).await.with_context(|| format!("{moment:?}"))?;
    }
    Ok(())
}

async fn pause(ms: std::ops::Range<u64>) {
    sleep(Duration::from_millis(choose(|rng| rng.random_range(ms)))).await;
}

impl Users<'_> {
    async fn turn_on(&self) -> Result<()> {
        let admin = self.callers.any.admin();
        let until = now() + PATIENCE * 2;
        while let Err(error) = admin.enable_local_checks(&[], &[], PATIENCE / 10).await {
            ensure!(now() < until, "local checks can't be turned on: {error}");
            pause(50..100).await;
        }
        Ok(())
    }

    /// Changes the setting in an endless loop. The invariant must hold whether or not a change
    /// succeeds.
    async fn change_setting(&self) {
        let admin = self.callers.any.admin();
        loop {
            pause(1_000..5_000).await;
            if chance(50) {
                _ = admin.disable_local_checks(PATIENCE / 10).await
            } else {
                _ = admin.enable_local_checks(&[], &["web/session".into()], PATIENCE / 10).await;
            }
            pause(0..700).await;
            _ = self.turn_on().await;
        }
    }

    async fn log_in(&self) -> Result<CheckedLogin> {
        let number = self.logins.replace(self.logins.get() + 1);
        let way = choose(|rng| Way::ALL[rng.random_range(0..Way::ALL.len())]);
        CheckedLogin::new(&self.callers.any, TENANT, number, way).await
    }

    /// Returns the clients of two random members other than `excluded`.
    fn enders(&self, but: Option<usize>) -> Vec<Client> {
        let mut nodes = self.callers.founders();
        nodes.retain(|node| Some(*node) != but);
        choose(|rng| nodes.choose_multiple(rng, 2).map(|it| self.nodes[it - 1].clone()).collect())
    }

    async fn log_in_and_out(&self) -> Result<()> {
        let Callers { stage, cluster, .. } = self.callers;
        while now() < FAULTS_UNTIL || cluster.changes && stage.changes.get() < 2 {
            let login = self.log_in().await?;
            pause(100..1_500).await;
            match login.end_and_check(&self.enders(None), &self.nodes, CHECKED_WITHIN).await {
                // An erasure is not repeated if its outcome is unknown.
                Err(error) if error.is::<jeton_client::Error>() => {}
                answers => stage.count(answers?),
            }
        }
        Ok(())
    }

    async fn end_at(&self, moment: Moment) -> Result<()> {
        let stage = &self.callers.stage;
        self.turn_on().await?;
        let logins = try_join_all((0..USERS).map(|_| self.log_in())).await?;
        let (leader, status) = self.callers.of_leader().await?;
        let mut followers = self.callers.founders();
        followers.retain(|node| *node != leader);
        let node = *choose(|rng| followers.choose(rng)).context("no node follows")?;
        // Wait until the follower has caught up and its client has reconnected.
        self.callers.tenant_on(node)?.position(PATIENCE).await?;
        pause(300..500).await;

        let is_frozen = moment == Moment::Frozen;
        stage.order(if is_frozen { Order::StandStill(node) } else { Order::CutOff(node) }).await;
        // These calls may fail. The first always times out while it waits for the follower.
        let admin = self.nodes[leader - 1].admin();
        let soon = ANSWERED_WITHIN;
        if moment == Moment::TurnedOff {
            _ = admin.disable_local_checks(soon).await;
        } else if moment == Moment::Removed {
            let address = peer_address(node).to_string();
            let member = status.members.iter().find(|member| member.peer_address == address);
            stage.release(node).await;
            _ = admin.remove_member(member.context("it is not a member")?.node_id, soon).await;
        }
        let enders = self.enders(Some(node));
        let within = if is_frozen { CHECKED_WITHIN } else { soon };
        let ends = logins.iter().map(|login| login.end_and_check(&enders, &self.nodes, within));
        let healing = async {
            pause(1_400..1_800).await;
            stage.order(Order::Calm).await;
            Ok(())
        };
        let (answers, ()) = try_join(try_join_all(ends), healing).await?;
        stage.count(answers.iter().sum());
        Ok(())
    }
}
