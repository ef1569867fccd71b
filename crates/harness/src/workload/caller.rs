//! A caller owns some families, and runs random scenarios on them until the workload stops.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_client::{Client, RefreshToken, RequestId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::family::Held;
use super::plan::{REST, SHORT_GRACE, TENANTS};
use super::{Workload, present};
use crate::history::{self, RotationSeen, Target};

/// Frequency of each scenario, per thousand. The remainder are plain rotations.
const LOST_REPLIES: u32 = 60;
const STAMPEDES: u32 = 3;
const ROBBERIES: u32 = 12;
const LOGOUTS: u32 = 2;

/// Longest time after which a reply is treated as lost.
const LOST_AFTER_MS_MAX: u64 = 12;

/// If two rotations take longer than this together, the cluster may have recorded an outage.
const UNINTERRUPTED_MAX: Duration = Duration::from_secs(2);
/// After the cluster has served for this long, every grace has ended, even if an outage restarted
/// it.
const GRACES_END: Duration = SHORT_GRACE.saturating_mul(4);

pub(crate) struct Caller {
    workload: Arc<Workload>,
    number: usize,
    rng: StdRng,
    families: Vec<Held>,
    /// Families that stay idle until a thief presents one of their tokens, ordered by the time of
    /// the theft.
    victims: VecDeque<(Instant, Held)>,
    /// The latest interval in which this caller's rotations prove that there was no outage.
    served: Range<Instant>,
}

/// The state of a family after a scenario.
enum Fate {
    Lives,
    Dead,
}

impl Caller {
    pub(crate) fn new(workload: Arc<Workload>, number: usize, families: Vec<Held>) -> Self {
        let seed = workload.plan.seed ^ (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let rng = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        Self { workload, number, rng, families, victims: VecDeque::new(), served: now..now }
    }

    /// Runs until the workload stops. Returns the families that are considered active.
    pub(crate) async fn run(mut self) -> Vec<Held> {
        while !self.workload.stopped() {
            if self.victims.front().is_some_and(|(due, _)| *due <= Instant::now()) {
                if let Some((due, victim)) = self.victims.pop_front() {
                    self.rob(victim, due - REST).await;
                }
                continue;
            }
            if self.families.is_empty() {
                sleep(Duration::from_millis(50)).await;
                continue;
            }
            let place = self.rng.random_range(0..self.families.len());
            let held = self.families.swap_remove(place);
            self.scene(held).await;
            sleep(self.workload.plan.pause).await;
        }
        self.families.into_iter().chain(self.victims.into_iter().map(|(_, held)| held)).collect()
    }

    async fn scene(&mut self, mut held: Held) {
        let dice = self.rng.random_range(0..1_000);
        let thieves = TENANTS[held.tenant].thieves;
        let fate = if dice < LOST_REPLIES {
            self.lose_reply(&mut held).await
        } else if dice < LOST_REPLIES + STAMPEDES && !thieves {
            self.stampede(&mut held).await
        } else if dice < LOST_REPLIES + ROBBERIES && thieves && !held.spent.is_empty() {
            return self.victims.push_back((Instant::now() + REST, held));
        } else if dice >= 1_000 - LOGOUTS {
            self.log_out(&held).await
        } else {
            self.rotate(&mut held).await
        };
        self.settle(held, fate).await;
    }

    /// Keeps an active family. If it was revoked, the user logs in again.
    async fn settle(&mut self, held: Held, fate: Fate) {
        match fate {
            Fate::Lives => self.families.push(held),
            Fate::Dead if self.workload.stopped() => {}
            Fate::Dead => {
                let new = self.workload.create(self.client(0), held.tenant, held.roots).await;
                self.families.extend(new.ok());
            }
        }
    }

    async fn rotate(&mut self, held: &mut Held) -> Fate {
        let invoked = Instant::now();
        let (seen, token) = self.present(held).await;
        if token.is_some() {
            if self.served.end.elapsed() > UNINTERRUPTED_MAX {
                self.served.start = Instant::now();
            }
            self.served.end = invoked;
        }
        after(held, seen, token)
    }

    /// Loses a reply on purpose, then retries with the same request id.
    async fn lose_reply(&mut self, held: &mut Held) -> Fate {
        let request = RequestId(self.rng.random());
        let patience = Duration::from_millis(self.rng.random_range(0..LOST_AFTER_MS_MAX));
        let Workload { tenants, recorder, .. } = &*self.workload;
        let tenant = &tenants[held.tenant];
        let token = &held.token;
        let rotate = |client| present::rotate(client, tenant, token, &held.roots, request);
        let invoked = recorder.invoke();
        let owner = history::Caller::Owner;
        if let Ok((seen, _)) = timeout(patience, rotate(self.client(0))).await {
            // The response did arrive, so the retry must return the same result.
            recorder.rotation(invoked, &held.key, token.generation(), owner, seen);
        }
        let (seen, successor) = rotate(self.client(1)).await;
        recorder.rotation(invoked, &held.key, token.generation(), owner, seen.clone());
        after(held, seen, successor)
    }

    /// Presents one token many times at once, through all nodes.
    async fn stampede(&mut self, held: &mut Held) -> Fate {
        let workload = Arc::clone(&self.workload);
        let Ok(_turn) = workload.stampedes.try_acquire() else {
            return self.rotate(held).await;
        };
        let callers = (0..workload.plan.stampede).map(|n| {
            let client = &workload.pinned[n % workload.pinned.len()];
            let request = RequestId(self.rng.random());
            play(&workload, client, held, &held.token, request, history::Caller::Owner)
        });
        let answers = join_all(callers).await;
        let mut dead = false;
        for (seen, token) in answers {
            dead |= matches!(after(held, seen, token), Fate::Dead);
        }
        if dead { Fate::Dead } else { Fate::Lives }
    }

    /// A thief presents a spent token of an unused family. In half of the cases, its owner rotates
    /// at the same time.
    async fn rob(&mut self, mut held: Held, unused_since: Instant) {
        // After an outage, the token that was spent last may be within its grace again.
        let may_have_grace = self.served.end < self.served.start.max(unused_since) + GRACES_END;
        let beyond_grace = held.spent.len() - usize::from(may_have_grace);
        if beyond_grace == 0 {
            return self.families.push(held);
        }
        let stolen = self.rng.random_range(0..beyond_grace);
        let Some(stolen) = held.spent.get(stolen).cloned() else { return };
        let owner_too = self.rng.random_bool(0.5);
        let thief = RequestId(self.rng.random());
        let owner = RequestId(self.rng.random());
        let workload = &self.workload;
        let theft = play(workload, self.client(1), &held, &stolen, thief, history::Caller::Thief);
        let (theft, rotation) = if owner_too {
            let rotation =
                play(workload, self.client(0), &held, &held.token, owner, history::Caller::Owner);
            let (theft, rotation) = tokio::join!(theft, rotation);
            (theft, Some(rotation))
        } else {
            (theft.await, None)
        };
        let served = rotation.map(|(seen, token)| after(&mut held, seen, token));
        let fate = match theft.0 {
            // The outcome is unknown; the next rotation will show it.
            RotationSeen::Unknown => served.unwrap_or(Fate::Lives),
            // The owner notices, and logs in again.
            _ => {
                self.present(&held).await;
                Fate::Dead
            }
        };
        self.settle(held, fate).await;
    }

    /// The user logs out of one family, identified by its token or its id.
    async fn log_out(&mut self, held: &Held) -> Fate {
        let by_token = self.rng.random_bool(0.5);
        let key = held.key.clone();
        let target = if by_token { Target::Token(key) } else { Target::Family(key) };
        let invoked = self.workload.recorder.invoke();
        let token = by_token.then_some(&held.token);
        let at = present::revoke_family(self.client(0), &held.key, token, &held.roots).await;
        self.workload.recorder.revocation(invoked, target, at);
        if at.is_some() { Fate::Dead } else { Fate::Lives }
    }

    /// The owner presents the newest token.
    async fn present(&mut self, held: &Held) -> (RotationSeen, Option<RefreshToken>) {
        let request = RequestId(self.rng.random());
        play(&self.workload, self.client(0), held, &held.token, request, history::Caller::Owner)
            .await
    }

    /// Returns this caller's client for `offset` 0, and another caller's client otherwise.
    fn client(&self, offset: usize) -> &Client {
        let clients = &self.workload.clients;
        &clients[(self.number + offset) % clients.len()]
    }
}

/// Presents a token and records the response.
async fn play(
    workload: &Workload,
    client: &Client,
    held: &Held,
    token: &RefreshToken,
    request: RequestId,
    who: history::Caller,
) -> (RotationSeen, Option<RefreshToken>) {
    let invoked = workload.recorder.invoke();
    let tenant = &workload.tenants[held.tenant];
    let answer = present::rotate(client, tenant, token, &held.roots, request).await;
    workload.recorder.rotation(invoked, &held.key, token.generation(), who, answer.0.clone());
    answer
}

/// Updates the owner's family after a response.
fn after(held: &mut Held, seen: RotationSeen, token: Option<RefreshToken>) -> Fate {
    match seen {
        RotationSeen::Reused { .. } | RotationSeen::Revoked { .. } | RotationSeen::Refused(_) => {
            return Fate::Dead;
        }
        // The token may be spent, so presenting it under a new request id could count as theft.
        RotationSeen::Unknown => return Fate::Dead,
        _ => {}
    }
    if let Some(token) = token {
        held.renewed(token);
    }
    Fate::Lives
}
