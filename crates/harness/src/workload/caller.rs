//! A caller owns some families, and runs random scenarios on them until the workload stops.
//!
//! A *scenario* is one use of a family: a plain rotation, a lost response, a theft, a logout, or a
//! *stampede* (many concurrent refreshes with one token). The workload runs each caller as a task.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_client::{Client, RefreshToken, RequestId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::family::OwnedFamily;
use super::plan::{SHORT_GRACE, TENANTS, THEFT_DELAY};
use super::{Workload, calls};
use crate::history::{self, ObservedRotation, Target};
use crate::outage_logins::SLOW_ROTATION_TIME;

/// These four constants give how many of every 1,000 actions of a caller simulate each special
/// case. All remaining actions are plain rotations.
const LOST_REPLIES_PER_MILLE: u32 = 60;
const STAMPEDES_PER_MILLE: u32 = 3;
const THEFTS_PER_MILLE: u32 = 12;
const LOGOUTS_PER_MILLE: u32 = 2;

/// The longest time that a caller waits before it abandons a call to simulate a lost response.
const LOST_REPLY_TIMEOUT_MS_MAX: u64 = 12;

/// If two successful rotations fit within this time, there was no outage between them. In a longer
/// gap, the cluster may have detected an outage and restarted the grace period of used tokens.
const OUTAGE_THRESHOLD: Duration = Duration::from_secs(2);
/// The longest time that the grace of a spent token can last, even if an outage has restarted the
/// grace. Only time in which the cluster is available counts.
const RESTARTED_GRACE_MAX: Duration = SHORT_GRACE.saturating_mul(4);

// Offsets for `Caller::client`.
const USUAL_CLIENT: usize = 0;
const ALTERNATE_CLIENT: usize = 1;

pub(crate) struct Caller {
    workload: Arc<Workload>,
    caller_index: usize,
    rng: StdRng,
    families: Vec<OwnedFamily>,
    /// Families that stay idle until a thief presents one of their tokens, ordered by the time of
    /// the theft.
    planned_thefts: VecDeque<PlannedTheft>,
    /// The latest period in which the cluster certainly had no outage, because this caller's
    /// successful rotations were at most `OUTAGE_THRESHOLD` apart.
    outage_free: Range<Instant>,
}

/// What a caller does next with a family.
enum Scenario {
    Rotation,
    LostReply,
    Stampede,
    Theft,
    Logout,
}

/// A family that stays unused until a thief presents one of its spent tokens.
struct PlannedTheft {
    due_at: Instant,
    family: OwnedFamily,
}

/// The state of a family after a scenario.
enum FamilyStatus {
    Active,
    Ended,
}

impl Caller {
    pub(crate) fn new(
        workload: Arc<Workload>,
        caller_index: usize,
        families: Vec<OwnedFamily>,
    ) -> Self {
        // Derive a different seed for each caller; the constant only spreads the bits.
        let seed =
            workload.plan.seed ^ (caller_index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let rng = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        Self {
            workload,
            caller_index,
            rng,
            families,
            planned_thefts: VecDeque::new(),
            outage_free: now..now,
        }
    }

    /// Runs until the workload stops. Returns the families that are considered active.
    pub(crate) async fn run(mut self) -> Vec<OwnedFamily> {
        while !self.workload.is_stopped() {
            if let Some(theft) = self.take_due_theft() {
                let unused_since = theft.due_at - THEFT_DELAY;
                self.simulate_theft(theft.family, unused_since).await;
                continue;
            }

            if self.families.is_empty() {
                sleep(Duration::from_millis(50)).await;
                continue;
            }

            let index = self.rng.random_range(0..self.families.len());
            let family = self.families.swap_remove(index);
            self.run_scenario(family).await;
            sleep(self.workload.plan.think_time).await;
        }

        self.families
            .into_iter()
            .chain(self.planned_thefts.into_iter().map(|theft| theft.family))
            .collect()
    }

    fn take_due_theft(&mut self) -> Option<PlannedTheft> {
        if self.planned_thefts.front()?.due_at > Instant::now() {
            return None;
        }
        self.planned_thefts.pop_front()
    }

    fn choose_scenario(&mut self, family: &OwnedFamily) -> Scenario {
        let roll: u32 = self.rng.random_range(0..1_000);
        let has_thieves = TENANTS[family.tenant].has_thieves;
        let can_be_stolen = has_thieves && !family.spent_tokens.is_empty();

        // Each scenario has a range of the random number. The ranges of stampedes and thefts
        // overlap, because a tenant has only one of these two scenarios.
        if roll < LOST_REPLIES_PER_MILLE {
            Scenario::LostReply
        } else if !has_thieves && roll < LOST_REPLIES_PER_MILLE + STAMPEDES_PER_MILLE {
            Scenario::Stampede
        } else if can_be_stolen && roll < LOST_REPLIES_PER_MILLE + THEFTS_PER_MILLE {
            Scenario::Theft
        } else if roll >= 1_000 - LOGOUTS_PER_MILLE {
            Scenario::Logout
        } else {
            Scenario::Rotation
        }
    }

    async fn run_scenario(&mut self, mut family: OwnedFamily) {
        let started_at = Instant::now();
        let scenario = self.choose_scenario(&family);
        let status = match scenario {
            Scenario::Rotation => self.rotate(&mut family).await,
            Scenario::LostReply => self.lose_reply(&mut family).await,
            Scenario::Stampede => self.rotate_concurrently(&mut family).await,
            Scenario::Logout => self.log_out(&family).await,
            Scenario::Theft => {
                // Leave the family unused until the grace of its spent tokens has expired. `run`
                // then presents one of those tokens as a thief.
                let due_at = Instant::now() + THEFT_DELAY;
                self.planned_thefts.push_back(PlannedTheft { due_at, family });
                return;
            }
        };

        family.may_be_undelivered =
            matches!(scenario, Scenario::LostReply) || started_at.elapsed() >= SLOW_ROTATION_TIME;
        self.keep_or_replace(family, status).await;
    }

    /// Puts `family` back into the caller's pool if it is active. If it has ended, creates a new
    /// family for the same user instead, unless the workload has stopped.
    async fn keep_or_replace(&mut self, family: OwnedFamily, status: FamilyStatus) {
        match status {
            FamilyStatus::Active => self.families.push(family),
            FamilyStatus::Ended if self.workload.is_stopped() => {}
            FamilyStatus::Ended => {
                let new = self
                    .workload
                    .create_family(self.client(USUAL_CLIENT), family.tenant, family.roots)
                    .await;
                if let Ok(family) = new {
                    self.families.push(family);
                }
            }
        }
    }

    async fn rotate(&mut self, family: &mut OwnedFamily) -> FamilyStatus {
        let invoked = Instant::now();
        let (outcome, token) = self.present_newest_token(family).await;
        // A successful rotation extends the period `outage_free`. If the previous success is more
        // than `OUTAGE_THRESHOLD` ago, there may have been an outage, so start a new period.
        if token.is_some() {
            if self.outage_free.end.elapsed() > OUTAGE_THRESHOLD {
                self.outage_free.start = Instant::now();
            }
            self.outage_free.end = invoked;
        }

        apply_response(family, outcome, token)
    }

    /// Simulates a lost response: abandons a rotation after a very short timeout, and retries it
    /// through another client with the same request id.
    async fn lose_reply(&mut self, family: &mut OwnedFamily) -> FamilyStatus {
        let request_id = RequestId(self.rng.random());
        let reply_timeout =
            Duration::from_millis(self.rng.random_range(0..LOST_REPLY_TIMEOUT_MS_MAX));
        let Workload { tenants, recorder, .. } = &*self.workload;
        let tenant = &tenants[family.tenant];
        let token = &family.token;
        let rotate = |client| calls::rotate(client, tenant, token, &family.roots, request_id);

        let invoked_at = recorder.invoke();
        let owner = history::Caller::Owner;
        if let Ok((outcome, _)) = timeout(reply_timeout, rotate(self.client(USUAL_CLIENT))).await {
            // The response did arrive, so the retry must return the same result.
            recorder.record_rotation(invoked_at, &family.key, token.generation(), owner, outcome);
        }

        let (outcome, successor) = rotate(self.client(ALTERNATE_CLIENT)).await;
        recorder.record_rotation(
            invoked_at,
            &family.key,
            token.generation(),
            owner,
            outcome.clone(),
        );
        apply_response(family, outcome, successor)
    }

    /// Presents one token many times at once, through all nodes.
    async fn rotate_concurrently(&mut self, family: &mut OwnedFamily) -> FamilyStatus {
        let workload = Arc::clone(&self.workload);
        let Ok(_permit) = workload.stampede_permits.try_acquire() else {
            return self.rotate(family).await;
        };

        let callers = (0..workload.plan.stampede).map(|n| {
            let client = &workload.pinned_clients[n % workload.pinned_clients.len()];
            let request_id = RequestId(self.rng.random());
            rotate_and_record(
                &workload,
                client,
                family,
                &family.token,
                request_id,
                history::Caller::Owner,
            )
        });
        let responses = join_all(callers).await;

        let mut has_ended = false;
        for (outcome, token) in responses {
            has_ended |= matches!(apply_response(family, outcome, token), FamilyStatus::Ended);
        }
        if has_ended { FamilyStatus::Ended } else { FamilyStatus::Active }
    }

    /// Presents a spent token of an idle family, as a thief would. In half of the cases, the owner
    /// rotates the newest token concurrently.
    async fn simulate_theft(&mut self, mut family: OwnedFamily, unused_since: Instant) {
        // An outage restarts the grace of the most recently spent token. Don't steal that token
        // unless the cluster has since been available long enough for the grace to expire.
        let latest_grace_start = self.outage_free.start.max(unused_since);
        let may_have_grace = family.may_be_undelivered
            || self.outage_free.end < latest_grace_start + RESTARTED_GRACE_MAX;
        // `spent_tokens` is ordered oldest first, and `choose_scenario` ensures that it isn't
        // empty.
        let stealable_count = family.spent_tokens.len() - usize::from(may_have_grace);
        if stealable_count == 0 {
            self.families.push(family);
            return;
        }

        let stolen_index = self.rng.random_range(0..stealable_count);
        let Some(stolen_token) = family.spent_tokens.get(stolen_index).cloned() else { return };
        let owner_rotates = self.rng.random_bool(0.5);
        let thief_request_id = RequestId(self.rng.random());
        let owner_request_id = RequestId(self.rng.random());

        let workload = &self.workload;
        let theft = rotate_and_record(
            workload,
            self.client(ALTERNATE_CLIENT),
            &family,
            &stolen_token,
            thief_request_id,
            history::Caller::Thief,
        );
        let (theft, rotation) = if owner_rotates {
            let rotation = rotate_and_record(
                workload,
                self.client(USUAL_CLIENT),
                &family,
                &family.token,
                owner_request_id,
                history::Caller::Owner,
            );
            let (theft, rotation) = tokio::join!(theft, rotation);
            (theft, Some(rotation))
        } else {
            (theft.await, None)
        };

        // The family stays in use only after a failure, which may also have hit the owner.
        family.may_be_undelivered = true;
        let owner_status =
            rotation.map(|(outcome, token)| apply_response(&mut family, outcome, token));
        let (theft_response, _) = theft;
        let status = match theft_response {
            // The thief's call has an unknown outcome, so it may have revoked the family. The
            // legitimate client's next rotation will show whether the family is still active.
            ObservedRotation::Unknown => owner_status.unwrap_or(FamilyStatus::Active),
            // The thief got a response, so the family should be revoked now. Refresh once more as
            // the legitimate client, so that the checker can verify the revocation. Then replace
            // the family.
            _ => {
                self.present_newest_token(&family).await;
                FamilyStatus::Ended
            }
        };
        self.keep_or_replace(family, status).await;
    }

    /// Revokes `family`, choosing at random whether to identify it by its token or by its id.
    async fn log_out(&mut self, family: &OwnedFamily) -> FamilyStatus {
        let by_token = self.rng.random_bool(0.5);
        let key = family.key.clone();
        let target = if by_token { Target::Token(key) } else { Target::Family(key) };

        let invoked_at = self.workload.recorder.invoke();
        let token = by_token.then_some(&family.token);
        let position =
            calls::revoke_family(self.client(USUAL_CLIENT), &family.key, token, &family.roots)
                .await;
        self.workload.recorder.record_revocation(invoked_at, target, position);
        if position.is_some() { FamilyStatus::Ended } else { FamilyStatus::Active }
    }

    /// Refreshes with the family's newest token under a new request id, and records the response.
    async fn present_newest_token(
        &mut self,
        family: &OwnedFamily,
    ) -> (ObservedRotation, Option<RefreshToken>) {
        let request_id = RequestId(self.rng.random());
        rotate_and_record(
            &self.workload,
            self.client(USUAL_CLIENT),
            family,
            &family.token,
            request_id,
            history::Caller::Owner,
        )
        .await
    }

    /// Returns one of the workload's shared clients. An `offset` of 0 selects this caller's usual
    /// client, and higher offsets select the following clients.
    fn client(&self, offset: usize) -> &Client {
        let clients = &self.workload.clients;
        &clients[(self.caller_index + offset) % clients.len()]
    }
}

/// Presents a token and records the response.
async fn rotate_and_record(
    workload: &Workload,
    client: &Client,
    family: &OwnedFamily,
    token: &RefreshToken,
    request_id: RequestId,
    caller: history::Caller,
) -> (ObservedRotation, Option<RefreshToken>) {
    let invoked_at = workload.recorder.invoke();
    let tenant = &workload.tenants[family.tenant];
    let (outcome, successor) =
        calls::rotate(client, tenant, token, &family.roots, request_id).await;
    workload.recorder.record_rotation(
        invoked_at,
        &family.key,
        token.generation(),
        caller,
        outcome.clone(),
    );
    (outcome, successor)
}

/// Stores the successor, if the response contained one. Returns whether the owner can keep using
/// the family.
fn apply_response(
    family: &mut OwnedFamily,
    outcome: ObservedRotation,
    token: Option<RefreshToken>,
) -> FamilyStatus {
    match outcome {
        ObservedRotation::Reused { .. }
        | ObservedRotation::Revoked { .. }
        | ObservedRotation::Refused(_) => {
            return FamilyStatus::Ended;
        }
        // The rotation may have spent the token. Presenting the token again under a new request id
        // could then count as theft, so stop using the family.
        ObservedRotation::Unknown => return FamilyStatus::Ended,
        _ => {}
    }

    if let Some(token) = token {
        family.store_successor(token);
    }
    FamilyStatus::Active
}
