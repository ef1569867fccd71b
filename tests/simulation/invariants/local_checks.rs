//! Tests local checks, which a node serves from its own state. A check that starts after a
//! revocation has returned must never report the login as active.
//!
//! The first phase revokes logins under random faults, while an operator toggles local checks and
//! changes the membership. The second phase revokes them in the worst case: just after a follower
//! has lost contact with the cluster.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{try_join, try_join_all};
use jeton_client::Client;
use jeton_harness::checked_login::{CheckedLogin, LogoutMethod};
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers, TENANT, connect};
use crate::control::FaultRequest;
use crate::world::{chance, choose, now};

/// The minimum duration of the phase with random faults.
const RANDOM_PHASE_DURATION: Duration = Duration::from_secs(10);
/// The number of concurrent users.
const USERS: usize = 4;
/// The timeout of a check, long enough for a frozen node to resume and respond.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// A timeout that is long enough for a check that a node serves from its own state, without
/// contacting other nodes.
const LOCAL_RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);

/// The fault that hits a follower just before logins are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FollowerFault {
    Partitioned,
    Frozen,
    /// The follower is partitioned, and doesn't learn that local checks have been disabled.
    TurnedOff,
    /// The follower is partitioned, and doesn't learn that it has been removed from the cluster.
    Removed,
}

struct Users<'c> {
    callers: &'c Callers,
    /// One client for each node, including removed nodes. Each client sends its calls only to its
    /// own node.
    nodes: Vec<Client>,
    login_count: Cell<u64>,
}

pub async fn verify(callers: &Callers) -> Result<()> {
    let mut users = Users { callers, nodes: callers.clients.clone(), login_count: Cell::new(0) };
    users.enable().await?;

    let user_tasks = try_join_all((0..USERS).map(|_| users.log_in_and_out()));
    tokio::select! {
        biased;
        done = try_join(user_tasks, callers.change_members()) => drop(done?),
        () = users.change_setting() => {}
    }

    callers.control.request(FaultRequest::HealAll).await;
    if callers.cluster.changes_members {
        users.nodes.push(connect([callers.cluster.voters + 1]).await?);
    }

    for fault in [
        FollowerFault::Frozen,
        FollowerFault::Partitioned,
        FollowerFault::TurnedOff,
        FollowerFault::Removed,
    ] {
        users.revoke_during(fault).await.with_context(|| format!("{fault:?}"))?;
    }
    Ok(())
}

async fn sleep_random(ms: std::ops::Range<u64>) {
    sleep(Duration::from_millis(choose(|rng| rng.random_range(ms)))).await;
}

impl Users<'_> {
    async fn enable(&self) -> Result<()> {
        let admin = self.callers.cluster_client.admin();
        let deadline = now() + CALL_TIMEOUT * 2;
        while let Err(error) = admin.enable_local_checks(&[], &[], CALL_TIMEOUT / 10).await {
            ensure!(now() < deadline, "local checks can't be turned on: {error}");
            sleep_random(50..100).await;
        }
        Ok(())
    }

    /// Keeps disabling, reconfiguring and enabling local checks. Errors are ignored, because the
    /// invariant must hold whether or not a change takes effect.
    async fn change_setting(&self) {
        let admin = self.callers.cluster_client.admin();
        loop {
            sleep_random(1_000..5_000).await;
            if chance(50) {
                _ = admin.disable_local_checks(CALL_TIMEOUT / 10).await
            } else {
                _ = admin
                    .enable_local_checks(&[], &["web/session".into()], CALL_TIMEOUT / 10)
                    .await;
            }

            sleep_random(0..700).await;
            _ = self.enable().await;
        }
    }

    async fn log_in(&self) -> Result<CheckedLogin> {
        let number = self.login_count.replace(self.login_count.get() + 1);
        let method = choose(|rng| LogoutMethod::ALL[rng.random_range(0..LogoutMethod::ALL.len())]);
        CheckedLogin::new(&self.callers.cluster_client, TENANT, number, method).await
    }

    /// Returns the clients through which to send revocations: those of two random members other
    /// than `excluded`.
    fn revokers(&self, excluded: Option<usize>) -> Vec<Client> {
        let mut nodes = self.callers.initial_voters();
        nodes.retain(|node| Some(*node) != excluded);
        choose(|rng| {
            nodes.choose_multiple(rng, 2).map(|node| self.nodes[node - 1].clone()).collect()
        })
    }

    async fn log_in_and_out(&self) -> Result<()> {
        let Callers { control, cluster, .. } = self.callers;
        while now() < RANDOM_PHASE_DURATION
            || cluster.changes_members && control.member_changes.get() < 2
        {
            let login = self.log_in().await?;
            sleep_random(100..1_500).await;
            match login.end_and_check(&self.revokers(None), &self.nodes, CHECK_TIMEOUT).await {
                // A failed call doesn't violate the invariant. Failures are expected under faults,
                // because the client doesn't retry an erasure whose outcome is unknown.
                Err(error) if error.is::<jeton_client::Error>() => {}
                responses => control.add_operations(responses?),
            }
        }
        Ok(())
    }

    /// Revokes logins right after `fault` has hit a follower, and checks them on every node.
    async fn revoke_during(&self, fault: FollowerFault) -> Result<()> {
        let control = &self.callers.control;
        self.enable().await?;
        let logins = try_join_all((0..USERS).map(|_| self.log_in())).await?;

        let (leader, status) = self.callers.leader_status().await?;
        let mut followers = self.callers.initial_voters();
        followers.retain(|node| *node != leader);
        let node = *choose(|rng| followers.choose(rng)).context("there is no follower")?;

        // Wait until the follower has caught up and its client has reconnected.
        self.callers.tenant_on(node)?.position(CALL_TIMEOUT).await?;
        sleep_random(300..500).await;

        let is_frozen = fault == FollowerFault::Frozen;
        control
            .request(if is_frozen {
                FaultRequest::Freeze(node)
            } else {
                FaultRequest::Isolate(node)
            })
            .await;

        // Ignore errors of these admin calls. The call that disables local checks always times out
        // here, because it waits for the unreachable follower.
        let admin = self.nodes[leader - 1].admin();
        let short_timeout = LOCAL_RESPONSE_TIMEOUT;
        if fault == FollowerFault::TurnedOff {
            _ = admin.disable_local_checks(short_timeout).await;
        } else if fault == FollowerFault::Removed {
            let address = self.callers.cluster.advertised_address(node);
            let member = status.members.iter().find(|member| member.peer_address == address);
            control.drain(node).await;
            _ = admin
                .remove_member(member.context("the node is not a member")?.node_id, short_timeout)
                .await;
        }

        // End the follower's fault while the token checks are still in flight. A frozen follower
        // then finds those checks waiting when it resumes.
        let revokers = self.revokers(Some(node));
        let timeout = if is_frozen { CHECK_TIMEOUT } else { short_timeout };
        let revocations =
            logins.iter().map(|login| login.end_and_check(&revokers, &self.nodes, timeout));
        let healing = async {
            sleep_random(1_400..1_800).await;
            control.request(FaultRequest::HealAll).await;
            Ok(())
        };
        let (responses, ()) = try_join(try_join_all(revocations), healing).await?;
        control.add_operations(responses.iter().sum());
        Ok(())
    }
}
