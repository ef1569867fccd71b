//! Transactions: several operations that take effect together, or not at all.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use jeton_client::{Consumption, Error, NewFamily, NewRecord, Step, Tenant, digest};
//! # async fn run(tenant: &Tenant, code: &str) -> Result<(), Error> {
//! let consent = NewRecord::new("consent", digest("alice/web")).value("openid email");
//! let code = Consumption::new("code", digest(code)).precondition("client", "web");
//! let done = tenant
//!     .transact()
//!     .then(Step::create_family(NewFamily::new("alice", "web").code(code.revoke_on_replay())))
//!     .then(Step::put_record(consent))
//!     .send(Duration::from_secs(5))
//!     .await?;
//! match done.outcome {
//!     Ok(performed) => println!("{} operations at {}", performed.len(), done.position),
//!     Err(stopped) => println!("operation {} was refused: {:?}", stopped.operation, stopped.why),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The client mints and seals the tokens, as for single calls. Seal the values of records with
//! [`Tenant::seal_value`] before you give them to a [`NewRecord`].

mod results;
mod step;

use jeton_types::command::{Comparison, Transact};
use jeton_types::ids::{
    FamilyId, Fence, Generation, KeyDigest, LockName, Position, RecordKind, RequestId,
};
use jeton_types::reply::Refusal;
use jeton_wire::encode::WriteHeader;
use jeton_wire::transaction::transact::BranchResult;

pub use results::Performed;
pub use step::Step;

use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_result};
use crate::error::Error;
use crate::id::{IntoId, validate_id};
use crate::operations::lease::Lease;
use step::PreparedStep;

/// A condition of a transaction. If all conditions hold, the `then` steps run. If any condition
/// fails, the `otherwise` steps run. See `docs/reference/transactions.md`. An invalid argument is
/// reported by [`Transaction::send`].
#[derive(Debug, Clone)]
pub struct When(Result<Comparison, Error>);

impl When {
    /// Requires that the record exists and is at `version`.
    pub fn record_version(kind: impl IntoId<RecordKind>, key: KeyDigest, version: u64) -> Self {
        Self::record(kind, |kind| Comparison::RecordVersion { kind, key, version, created: None })
    }

    /// Extends a [`Self::record_version`] condition: the record must have been created at
    /// `position`. This excludes a later record with the same key.
    #[must_use]
    pub fn created_at(mut self, position: Position) -> Self {
        match &mut self.0 {
            Ok(Comparison::RecordVersion { created, .. }) => *created = Some(position),
            Ok(_) => {
                let problem = "is only for record_version: remove it";
                self.0 = Err(Error::violation("created_position", problem));
            }
            Err(_) => {}
        }
        self
    }

    /// Requires that the record exists, whether or not it is consumed.
    pub fn record_exists(kind: impl IntoId<RecordKind>, key: KeyDigest) -> Self {
        Self::record(kind, |kind| Comparison::RecordExists { kind, key })
    }

    /// Requires that the record doesn't exist.
    pub fn record_absent(kind: impl IntoId<RecordKind>, key: KeyDigest) -> Self {
        Self::record(kind, |kind| Comparison::RecordAbsent { kind, key })
    }

    fn record(kind: impl IntoId<RecordKind>, build: impl FnOnce(RecordKind) -> Comparison) -> Self {
        Self(validate_id("kind", kind).map(build))
    }

    /// Requires that the family is not revoked, suspended or expired.
    #[must_use]
    pub fn family_alive(family: FamilyId) -> Self {
        Self(Ok(Comparison::FamilyAlive { family }))
    }

    /// Requires that the lock is still held with the fencing token `fence` when the cluster applies
    /// the transaction.
    pub fn lock_held(lock: impl IntoId<LockName>, fence: Fence) -> Self {
        Self(validate_id("lock", lock).map(|lock| Comparison::LockHeld { lock, fence }))
    }

    /// Requires that `lease` is still held when the cluster applies the transaction. A late write
    /// then has no effect, even if its sender believes that it holds the lease.
    #[must_use]
    pub fn held(lease: &Lease) -> Self {
        let name = lease.name();
        Self(Ok(Comparison::LockHeld { lock: name.lock.clone(), fence: name.fence }))
    }
}

/// A transaction that is being built. See [`Tenant::transact`].
#[derive(Debug, Clone)]
pub struct Transaction {
    tenant: Tenant,
    compare: Vec<When>,
    then: Vec<Step>,
    otherwise: Vec<Step>,
    request_id: Option<RequestId>,
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Transacted {
    /// The log position at which the transaction and all of its steps took effect.
    pub position: Position,
    /// The index of the first condition that failed, in which case the `otherwise` steps ran.
    /// `None` if all conditions held and the `then` steps ran.
    pub unmet: Option<usize>,
    /// The results of the steps, in order. If a step was refused, this is an error that identifies
    /// the step, and no step took effect.
    pub outcome: Result<Vec<Performed>, Stopped>,
}

/// The refused step that aborted a transaction. A refusal is final, so don't retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    /// Index of the refused step in its branch.
    pub operation: usize,
    /// Why the step was refused.
    pub why: StoppedBy,
}

/// The reason why a step aborted its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoppedBy {
    /// The step was refused. Side effects of the refusal are not rolled back. For example, reuse of
    /// a spent token still revokes its family.
    Refused(Refusal),
    /// The step presented a spent token whose successor a concurrent caller has already rotated.
    Superseded {
        /// Generation of the newest token.
        head: Generation,
    },
}

impl Tenant {
    /// Starts a transaction: several operations that take effect atomically, or not at all. Add
    /// conditions and steps, then call [`Transaction::send`].
    #[must_use = "nothing happens before it is sent"]
    pub fn transact(&self) -> Transaction {
        let compare = Vec::new();
        let then = Vec::new();
        let otherwise = Vec::new();
        Transaction { tenant: self.non_repeatable(), compare, then, otherwise, request_id: None }
    }
}

impl Transaction {
    /// Adds a condition. A transaction can have up to 32 conditions, which the cluster checks in
    /// order before it changes anything.
    #[must_use]
    pub fn when(mut self, condition: When) -> Self {
        self.compare.push(condition);
        self
    }

    /// Adds a step that runs if all conditions hold. This branch can have up to 32 steps.
    #[must_use]
    pub fn then(mut self, step: Step) -> Self {
        self.then.push(step);
        self
    }

    /// Adds a step that runs if any condition fails. This branch can have up to 32 steps.
    #[must_use]
    pub fn otherwise(mut self, step: Step) -> Self {
        self.otherwise.push(step);
        self
    }

    /// Sets the request id of the transaction. By default, the client generates an id and reuses it
    /// for retries.
    ///
    /// Each call of [`Self::send`] generates new tokens. So if the transaction issues a token, a
    /// second call is a different transaction rather than a retry, even with the same id.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request_id = Some(id);
        self
    }

    /// Sends the transaction and returns its result.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] contains the path of the field (`then[1].kind`).
    /// [`Error::Refused`] if the transaction as a whole was refused: `NotFound` (it contains a
    /// forged token), `Revoked`, `NameReused` (its request id was used for a different request),
    /// `LimitReached` or `TenantUnknown`. [`Error::RateLimited`] if a family rotates too fast. Also
    /// fails with the [common errors](Error#common-errors). A refused step is not an error: see
    /// [`Transacted`].
    pub async fn send(self, deadline: impl Into<Deadline>) -> Result<Transacted, Error> {
        let Self { tenant, compare, then, otherwise, request_id } = self;
        let request_name = tenant.request_name(request_id)?;

        let compare = validate_conditions(compare)?;
        let then = prepare_branch(&tenant, "then", then)?;
        let otherwise = prepare_branch(&tenant, "otherwise", otherwise)?;

        let collect_step_commands =
            |steps: &[PreparedStep]| steps.iter().map(|step| step.part.clone()).collect();
        let command = Transact {
            compare,
            then: collect_step_commands(&then),
            otherwise: collect_step_commands(&otherwise),
        };
        if let Err(violation) = command.check() {
            return Err(Error::InvalidArgument { violations: vec![violation] });
        }

        // The MACs of the presented tokens travel in the header: one optional MAC for each step.
        let macs: Vec<_> = then.iter().chain(&otherwise).map(|step| step.mac).collect();
        let header = WriteHeader::new(tenant.id(), request_name).part_macs(&macs);
        let (result, position) = into_result(tenant.mutate(header, &command, deadline).await?)?;

        // Select the branch that ran, `then` or `otherwise`. Decoding its responses needs the token
        // secrets that were generated for its steps.
        let unmet_condition_index = result.unmet.map(|index| index as usize);
        let steps = if unmet_condition_index.is_none() { then } else { otherwise };
        let outcome = match result.ran {
            BranchResult::Committed(responses) => {
                Ok(results::decode_steps(&tenant, steps, responses)?)
            }
            BranchResult::Aborted { operation, answer } => Err(Stopped {
                operation: operation as usize,
                why: results::decode_stop_reason(*answer)?,
            }),
        };
        Ok(Transacted { position, unmet: unmet_condition_index, outcome })
    }
}

/// Fails at the first invalid condition, and reports its path, such as `compare[0].kind`.
fn validate_conditions(conditions: Vec<When>) -> Result<Vec<Comparison>, Error> {
    let mut comparisons = Vec::new();
    for (index, When(comparison)) in conditions.into_iter().enumerate() {
        let add_path = |error: Error| error.with_field_prefix(&format!("compare[{index}]"));
        comparisons.push(comparison.map_err(add_path)?);
    }
    Ok(comparisons)
}

/// Prepares the steps of one branch for sending. Fails at the first invalid step, and reports its
/// path, such as `then[1].kind`.
fn prepare_branch(
    tenant: &Tenant,
    branch: &str,
    steps: Vec<Step>,
) -> Result<Vec<PreparedStep>, Error> {
    let mut prepared_steps = Vec::new();
    for (index, step) in steps.into_iter().enumerate() {
        let add_path = |error: Error| error.with_field_prefix(&format!("{branch}[{index}]"));
        prepared_steps.push(step.prepare(tenant).map_err(add_path)?);
    }
    Ok(prepared_steps)
}
