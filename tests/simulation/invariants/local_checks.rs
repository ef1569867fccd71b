//! Tests local checks, which a node serves from its own state. A check that starts after a
//! revocation has returned must never report the login as active.
//!
//! Users log in and out beside the other steps of a simulation, while an operator toggles local
//! checks. A last step revokes logins in the worst case: just after a follower has lost contact
//! with the cluster.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{try_join, try_join_all};
use jeton_client::Client;
use jeton_harness::checked_login::{CheckedLogin, LogoutMethod};
use rand::Rng;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers, TENANT};
use crate::control::FaultRequest;
use crate::plan::Feature;
use crate::world::{chance, choose, now, pick};

/// The number of concurrent users.
const USERS: usize = 2;
/// The timeout of a check, long enough for a frozen node to resume and respond.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// A timeout that is long enough for a check that a node serves from its own state, without
/// contacting other nodes.
const LOCAL_RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);

/// The fault that hits a follower just before logins are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerFault {
    Partitioned,
    Frozen,
    /// The follower is partitioned, and doesn't learn that local checks have been disabled.
    TurnedOff,
    /// The follower is partitioned, and doesn't learn that it has been removed from the cluster.
    Removed,
}

impl FollowerFault {
    /// All faults. The last one leaves the cluster with fewer voters.
    pub const ALL: &[Self] = &[Self::Frozen, Self::Partitioned, Self::TurnedOff, Self::Removed];
}

struct Users<'c> {
    callers: &'c Callers,
}

/// Runs `step` while users log in and out, if the cluster uses local checks.
pub async fn beside(callers: &Callers, step: impl Future<Output = Result<()>>) -> Result<()> {
    if !callers.cluster.local_checks {
        return step.await;
    }

    let users = Users { callers };
    users.enable().await?;
    let user_tasks = try_join_all((0..USERS).map(|_| users.log_in_and_out()));
    let result = tokio::select! {
        biased;
        result = step => result,
        Err(error) = user_tasks => Err(error),
        never = users.change_setting() => match never {},
    };
    callers.control.features.set(Feature::LocalChecks, false);
    result
}

/// Revokes logins just after each of `faults` has hit a follower, whose clock runs slow.
pub async fn verify(callers: &Callers, faults: &[FollowerFault]) -> Result<()> {
    let users = Users { callers };
    for &fault in faults {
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
        self.callers.control.features.set(Feature::LocalChecks, true);
        Ok(())
    }

    /// Keeps disabling, reconfiguring and enabling local checks. Errors are ignored, because the
    /// invariant must hold whether or not a change takes effect.
    async fn change_setting(&self) -> Infallible {
        let admin = self.callers.cluster_client.admin();
        loop {
            sleep_random(1_000..5_000).await;
            if chance(50) {
                self.callers.control.features.set(Feature::LocalChecks, false);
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

    async fn log_in(&self, method: LogoutMethod) -> Result<CheckedLogin> {
        CheckedLogin::new(&self.callers.cluster_client, TENANT, choose(Rng::random), method).await
    }

    /// Returns the clients through which to send revocations: those of two random members other
    /// than `excluded`.
    fn revokers(&self, excluded: Option<usize>) -> Vec<Client> {
        let mut nodes = self.callers.voters();
        nodes.retain(|node| Some(*node) != excluded);
        choose(|rng| {
            nodes.choose_multiple(rng, 2).map(|node| self.callers.client(*node).clone()).collect()
        })
    }

    async fn log_in_and_out(&self) -> Result<Infallible> {
        loop {
            sleep_random(100..1_000).await;
            let method = pick(&LogoutMethod::ALL);
            let responses = async {
                let login = self.log_in(method).await?;
                sleep_random(100..1_500).await;
                let nodes = self.callers.all_clients();
                login.end_and_check(&self.revokers(None), &nodes, CHECK_TIMEOUT).await
            };
            match responses.await {
                // A failed call doesn't violate the invariant. Failures are expected under faults,
                // because the client doesn't retry an erasure whose outcome is unknown.
                Err(error) if error.is::<jeton_client::Error>() => {}
                responses => self.callers.control.add_local_checks(responses?),
            }
        }
    }

    /// Revokes logins right after `fault` has hit a follower, and checks them on every node.
    async fn revoke_during(&self, fault: FollowerFault) -> Result<()> {
        let control = &self.callers.control;
        self.enable().await?;
        let logins = try_join_all(LogoutMethod::ALL.map(|method| self.log_in(method))).await?;

        let (leader, followers) = self.callers.leader_and_followers().await?;
        let node = *choose(|rng| followers.choose(rng)).context("there is no follower")?;
        let node_id = self.callers.client(node).admin().status(CALL_TIMEOUT).await?.node_id;
        self.callers.machine(node).set_drifting(true);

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
        let admin = self.callers.client(leader).admin();
        let short_timeout = LOCAL_RESPONSE_TIMEOUT;
        if fault == FollowerFault::TurnedOff {
            _ = admin.disable_local_checks(short_timeout).await;
        } else if fault == FollowerFault::Removed {
            control.drain(node).await;
            _ = admin.remove_member(node_id, short_timeout).await;
        }

        // End the follower's fault while the token checks are still in flight. A frozen follower
        // then finds those checks waiting when it resumes.
        let revokers = self.revokers(Some(node));
        let nodes = self.callers.all_clients();
        let timeout = if is_frozen { CHECK_TIMEOUT } else { short_timeout };
        let revocations =
            logins.iter().map(|login| login.end_and_check(&revokers, &nodes, timeout));
        let healing = async {
            sleep_random(1_400..1_800).await;
            control.request(FaultRequest::HealAll).await;
            Ok(())
        };
        let (responses, ()) = try_join(try_join_all(revocations), healing).await?;
        control.add_local_checks(responses.iter().sum());
        self.callers.machine(node).set_drifting(false);
        Ok(())
    }
}
