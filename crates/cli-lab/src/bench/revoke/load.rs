//! The callers of `jeton bench revoke`, and the responses that they record for each family.
//!
//! The responses are verified after the run, because verifying them requires the revocation's
//! position in the Raft log: no rotation of a revoked family may have a later position.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jeton_client::{
    Consistency, FamilyView, Issued, Position, RefreshToken, RevocationCause, RevokedBy,
    RotateContext, Rotation, Tenant,
};
use jeton_core::reply::Refusal;
use tokio::time::{Instant, sleep};

use crate::bench::nodes::{CLIENT, STEP_TIMEOUT};

/// After the revocation, one in this many rotations of the families from outside the revoked IP
/// range uses an address inside that range.
const ROTATIONS_PER_MOVE: usize = 4;
/// Delay between two requests of a caller that rotates families inside the revoked range.
const INSIDE_ROTATION_DELAY: Duration = Duration::from_millis(10);

/// Returns an IP address inside the revoked range, derived from `number`.
pub fn inside_ip(number: u32) -> String {
    let [_, b, c, d] = number.to_be_bytes();
    format!("10.{b}.{c}.{d}")
}

/// Returns an IP address outside the revoked range, derived from `number`.
pub fn outside_ip(number: u32) -> String {
    let [.., c, d] = number.to_be_bytes();
    format!("192.168.{c}.{d}")
}

/// The state of the run, shared by all callers.
#[derive(Debug)]
pub struct RunState {
    started_at: Instant,
    /// The revocation's position, or 0 until it is acknowledged.
    revocation: AtomicU64,
    is_stopped: AtomicBool,
}

impl RunState {
    /// Creates the state, and starts the run's clock.
    pub fn new() -> Self {
        let revocation = AtomicU64::new(0);
        let is_stopped = AtomicBool::new(false);
        Self { started_at: Instant::now(), revocation, is_stopped }
    }

    /// Returns the time since the run began.
    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Informs the callers that the revocation was acknowledged at `position`.
    pub fn set_revoked(&self, position: Position) {
        self.revocation.store(position.0, Ordering::Release);
    }

    /// Makes the callers stop after their current operation.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    fn is_revoked(&self) -> bool {
        self.revocation.load(Ordering::Acquire) != 0
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }
}

/// The state of one family, as the benchmark's caller has observed it.
#[derive(Debug)]
pub struct Family {
    token: RefreshToken,
    rotations: u64,
    /// The position at which the family's newest token was issued.
    position: Position,
    /// The revocation's position, as reported when a rotation was refused. Every refusal must
    /// report the same position.
    revocation_position: Option<Position>,
    /// The number of refused rotations.
    pub refused: u64,
    /// Whether the family was rotated from an address inside the revoked range after the
    /// revocation.
    pub moved_in: bool,
}

impl Family {
    /// Starts tracking a family whose first token has just been issued.
    pub fn new(issued: Issued) -> Self {
        Self {
            token: issued.token,
            rotations: 0,
            position: issued.position,
            revocation_position: None,
            refused: 0,
            moved_in: false,
        }
    }

    /// Rotates the token once, and records the response. Returns whether the rotation succeeded.
    async fn rotate(&mut self, tenant: &Tenant, ip: &str) -> Result<bool> {
        let context = RotateContext::new(CLIENT).ip(ip);
        match tenant.rotate(&self.token, context, STEP_TIMEOUT).await? {
            Rotation::Rotated(issued) => {
                let previous_generation = self.token.generation();
                let current_generation = issued.generation;
                ensure!(
                    current_generation == previous_generation.next(),
                    "generation {} was rotated into {}",
                    previous_generation.0,
                    current_generation.0
                );

                self.position = issued.position;
                self.token = issued.token;
                self.rotations += 1;
                Ok(true)
            }
            Rotation::Refused(Refusal::Revoked(by)) => {
                let position = predicate_position(&by)?;
                let first_position = *self.revocation_position.get_or_insert(position);
                ensure!(
                    first_position == position,
                    "revoked at {first_position}, and again at {position}"
                );
                self.refused += 1;
                Ok(false)
            }
            other => bail!("a rotation returned {other:?}"),
        }
    }
}

/// Returns the revocation's log position. Fails unless it is a revocation by predicate, as the
/// benchmark's revocation of an IP range is.
fn predicate_position(by: &RevokedBy) -> Result<Position> {
    ensure!(by.cause == RevocationCause::Predicate, "revoked by something else: {by:?}");
    Ok(by.position)
}

/// A successful rotation.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// When the response arrived, relative to the start of the run.
    pub completed_at: Duration,
    /// Latency of the rotation.
    pub latency: Duration,
}

/// One caller's families and timed rotations at the end of the run.
#[derive(Debug)]
pub struct RotationResults {
    /// The caller's families.
    pub families: Vec<Family>,
    /// The caller's successful rotations.
    pub samples: Vec<Sample>,
}

/// Rotates the families outside the revoked range round-robin, until the run ends.
pub async fn rotate_outside_families(
    tenant: Tenant,
    mut families: Vec<Family>,
    state: Arc<RunState>,
) -> Result<RotationResults> {
    let mut samples = Vec::new();
    for (sequence, number) in (0..families.len()).cycle().enumerate() {
        if state.is_stopped() {
            break;
        }

        let family = &mut families[number];
        let enters_revoked_range =
            state.is_revoked() && sequence.is_multiple_of(ROTATIONS_PER_MOVE);
        let host_number = u32::try_from(number)?;
        let ip =
            if enters_revoked_range { inside_ip(host_number) } else { outside_ip(host_number) };

        let started_at = state.elapsed();
        if family.rotate(&tenant, &ip).await? {
            let completed_at = state.elapsed();
            samples.push(Sample { completed_at, latency: completed_at - started_at });
            family.moved_in |= enters_revoked_range;
        }
    }
    Ok(RotationResults { families, samples })
}

/// Slowly rotates the families inside the revoked range, until the run ends.
pub async fn rotate_inside_families(
    tenant: Tenant,
    mut families: Vec<Family>,
    state: Arc<RunState>,
) -> Result<Vec<Family>> {
    for number in (0..families.len()).cycle() {
        if state.is_stopped() {
            break;
        }

        let host_number = u32::try_from(number)?;
        let ip = if state.is_revoked() { outside_ip(host_number) } else { inside_ip(host_number) };
        families[number].rotate(&tenant, &ip).await?;
        sleep(INSIDE_ROTATION_DELAY).await;
    }
    Ok(families)
}

/// Verifies that a family from inside the revoked range is refused, even at another address.
/// Returns a description of the violation if the family was rotated after the revocation, or is not
/// refused because of it.
pub async fn verify_revoked(
    tenant: &Tenant,
    family: &Family,
    revocation: Position,
) -> Result<Option<String>> {
    let id = family.token.family();
    if family.position > revocation {
        return Ok(Some(format!("{id} was rotated at {}, after it was revoked", family.position)));
    }
    if family.revocation_position.is_some_and(|position| position != revocation) {
        return Ok(Some(format!("{id} was revoked at {:?}", family.revocation_position)));
    }

    let context = RotateContext::new(CLIENT).ip(&outside_ip(0));
    Ok(match tenant.rotate(&family.token, context, STEP_TIMEOUT).await? {
        Rotation::Refused(Refusal::Revoked(by)) if predicate_position(&by)? == revocation => None,
        other => Some(format!("rotating {id} returned {other:?}")),
    })
}

/// Verifies that a family from outside the revoked range is active. Returns a description of the
/// violation if the family was ever refused as revoked, or has lost a rotation.
pub async fn verify_active(tenant: &Tenant, family: &Family) -> Result<Option<String>> {
    let id = family.token.family();
    if let Some(position) = family.revocation_position {
        return Ok(Some(format!("{id} was refused as revoked at {position}")));
    }

    let read = tenant.get_family(id, Consistency::Linearizable, STEP_TIMEOUT).await?;
    let FamilyView { generation, dead, .. } = read.value;
    if let Some(dead) = dead {
        return Ok(Some(format!("{id} is not active: {dead:?}")));
    }

    let rotations = family.rotations;
    if generation.0 != rotations {
        return Ok(Some(format!("{id} is at {generation:?} after {rotations} rotations")));
    }
    Ok(None)
}
