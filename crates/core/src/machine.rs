//! Applies the entries of the log in order. All writes go through here.
//!
//! A machine consists of a few counters ([`StateMeta`]) and a cache of decoded tenants; everything
//! else is in rows. The store saves the rows and counters of an entry together. So after a crash,
//! both match the same entry. Applying the later entries again gives the same rows, replies and
//! digest.

use crate::admin::{audit, identity, local_checks, member_name, oauth_client, trust};
use crate::budget::{Budget, Work};
use crate::command::{Command, Entry, Operation, RequestName};
use crate::context::caller_clock::OffsetCache;
use crate::context::clock::ClockJumpCache;
use crate::context::level::{self, Level, UnsupportedLevel};
use crate::context::{Context, TenantCache, clock, outages};
use crate::error::ApplyResult;
use crate::family::{create, revoke, rotate, touch, update};
use crate::ids::{LogIndex, Position, TenantId, UnixMs};
use crate::lock::{acquire, expire, hold, roll_call};
use crate::maintenance::{clock_correction, personal_data, sweep, tenant_deletion};
use crate::reply::{ApplyObserver, Refusal, Reply, Success};
use crate::request::{self, ReplyLookup, admission};
use crate::revocation::{self, denial, feed, grant, revoker, suspension};
use crate::signals::{issuer, signal, stream, tracked};
use crate::tables::{MeteredTables, RowsResult, Tables, TablesError};
use crate::tenant::{self, Tenant};
use crate::{limits, record, redis, session, transact};

pub use crate::rows::meta::StateMeta;

/// The upper bound of the clock (the end of year 9999). It prevents an invalid timestamp from
/// causing overflows in time arithmetic.
const CLOCK_MAX: UnixMs = UnixMs(253_402_300_799_999);

/// Why an entry was not applied. The node must stop applying.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// The row store failed, or contains a corrupt row.
    #[error(transparent)]
    Tables(#[from] TablesError),
    /// The cluster now uses features that this release doesn't support.
    #[error(transparent)]
    UnsupportedLevel(#[from] UnsupportedLevel),
}

/// The replicated state machine, which applies log entries. Its rows are stored separately, and
/// passed in with each entry.
#[derive(Debug)]
pub struct Machine {
    meta: StateMeta,
    tenants: TenantCache,
    /// The highest feature level that this release can apply.
    supported_level: Level,
    /// The cluster's feature level; `None` until the first entry is applied.
    level: Option<Level>,
    clock_offset: OffsetCache,
}

impl Default for Machine {
    fn default() -> Self {
        Self::restore(&StateMeta::default())
    }
}

impl Machine {
    /// Creates a machine with an empty state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a machine from saved counters. `meta` must have been saved together with the rows.
    #[must_use]
    pub fn restore(meta: &StateMeta) -> Self {
        Self {
            meta: meta.clone(),
            tenants: TenantCache::new(),
            supported_level: Level::KNOWN,
            level: None,
            clock_offset: OffsetCache::default(),
        }
    }

    /// Makes the machine act as a release that supports feature levels up to `supported_level`.
    #[must_use]
    pub fn with_supported_level(self, supported_level: Level) -> Self {
        Self { supported_level, ..self }
    }

    /// Returns the machine's counters.
    #[must_use]
    pub fn meta(&self) -> &StateMeta {
        &self.meta
    }

    /// Returns the cluster's feature level, or `None` until the first entry is applied.
    #[must_use]
    pub fn level(&self) -> Option<Level> {
        self.level
    }

    /// Applies the entry at `index`, and passes the reply to each of its commands to `replies`.
    ///
    /// Stops early once the entry's commands have exceeded the work limit [`Work::ENTRY`]. The
    /// remaining commands have no effect and get no reply, and the leader proposes them again.
    ///
    /// # Errors
    /// [`ApplyError`]. The entry may then be partly applied: use neither the rows nor this machine
    /// any more.
    ///
    /// # Panics
    /// If `index` is not larger than every index applied before: a bug in the caller.
    pub fn apply(
        &mut self,
        tables: &mut dyn Tables,
        index: LogIndex,
        entry: &Entry,
        replies: &mut dyn ApplyObserver,
    ) -> Result<(), ApplyError> {
        let level = match self.level {
            Some(level) => level,
            None => level::in_force(tables)?,
        };
        level.check_supported(self.supported_level)?;
        self.level = Some(level);

        // Each command has a log position, made of its entry's index and its offset in the entry.
        // `meta.base` keeps positions increasing after a restore from a backup.
        let first_position = Position::new(self.meta.base, index, 0);
        let is_initial = self.meta.position == Position::default();
        assert!(
            is_initial || first_position > self.meta.position,
            "entry {} was applied before",
            index.0
        );

        // Before the first command, advance the lease clock and the main clock. If there was a long
        // gap since the previous log entry, record it as a clock jump or an outage.
        self.meta.lease_clock = self.meta.lease_clock.plus(entry.lease_advance);
        self.meta.position = first_position;
        let mut clock_offset = self.clock_offset;
        let mut ctx = self.ctx(tables, replies);
        let previous_time = ctx.now;
        clock::advance(&mut ctx, entry.stamp.min(CLOCK_MAX))?;
        outages::record_gap(&mut ctx, previous_time, entry.refuses_rotations)?;
        clock_offset.record(&mut ctx, entry.hosts_ahead_ms)?;
        self.meta.clock = ctx.now;
        self.clock_offset = clock_offset;

        let enforces_work_limits = level >= Level::OF_BUDGETS;
        let mut work_spent = Work::NONE;
        let mut last_jump = ClockJumpCache::default();
        for (offset, command) in entry.commands.iter().enumerate() {
            if enforces_work_limits && work_spent > Work::ENTRY {
                break;
            }

            // Only consecutive rotations share the last jump, because they never change the clock.
            if !matches!(command.operation, Operation::Rotate(_)) {
                last_jump = ClockJumpCache::default();
            }

            let work_max =
                if enforces_work_limits { command.operation.budget() } else { Work::UNLIMITED };
            let budget = Budget::new(work_max);
            let reply = if offset < limits::BATCH_COMMANDS_MAX {
                self.meta.position = Position::new(self.meta.base, index, offset);
                replies.begin_command(offset);
                let mut tables = MeteredTables::new(&mut *tables, &budget);
                self.run_command(&mut tables, command, &mut last_jump, replies)?
            } else {
                // The log entry has too many commands to give this command a position. This is only
                // a safeguard, because such an entry can't be proposed or decoded.
                let max = limits::BATCH_COMMANDS_MAX;
                let refusal = Refusal::limit("BATCH_COMMANDS_MAX", max);
                let position = self.meta.position;
                let at = self.meta.clock;
                Reply { position, at, outcome: Err(refusal) }
            };

            work_spent += budget.spent();
            if replies.wants_replies() {
                replies.reply(offset, reply);
                if budget.spent() > Work::ORDINARY {
                    replies.report_work(offset, budget.spent());
                }
            }
        }
        Ok(())
    }

    /// Runs one command at the current log position, and updates the machine's own state.
    fn run_command(
        &mut self,
        tables: &mut dyn Tables,
        command: &Command,
        last_jump: &mut ClockJumpCache,
        replies: &mut dyn ApplyObserver,
    ) -> Result<Reply, ApplyError> {
        if let Operation::RaiseLevel(level) = command.operation {
            level.check_supported(self.supported_level)?;
        }

        if let Operation::DigestAt = command.operation {
            let position = self.meta.position;
            let at = self.meta.clock;
            let digest = self.meta.digest();
            replies.digest(position, digest);
            return Ok(Reply { position, at, outcome: Ok(Success::Digest(digest)) });
        }

        let mut ctx = self.ctx(tables, replies);
        let reply = apply_command(&mut ctx, command, last_jump)?;
        // Store who made a revocation, and write the changes that the command has queued for the
        // revocation feed.
        revoker::record(&mut ctx, command, &reply)?;
        feed::record(&mut ctx)?;

        // The command may have raised the level, or set the clock back.
        let Context { level, now, .. } = ctx;
        self.level = Some(level);
        self.meta.clock = now;
        if let Operation::SetClockBack(_) = command.operation {
            self.clock_offset = OffsetCache::default();
        }
        Ok(reply)
    }

    fn ctx<'a>(
        &'a mut self,
        tables: &'a mut dyn Tables,
        replies: &'a mut dyn ApplyObserver,
    ) -> Context<'a> {
        Context {
            tables,
            replies,
            tenants: &mut self.tenants,
            rows_digest: &mut self.meta.rows,
            now: self.meta.clock,
            lease_now: self.meta.lease_clock,
            level: self.level.unwrap_or_default(),
            position: self.meta.position,
            is_erasure: false,
            changes: Vec::new(),
        }
    }
}

/// Applies one command. Dispatches maintenance and administrative commands directly, and passes all
/// other commands to [`apply_tenant_command`].
fn apply_command(
    ctx: &mut Context<'_>,
    command: &Command,
    last_jump: &mut ClockJumpCache,
) -> RowsResult<Reply> {
    if ctx.level < Level::OF_SIGNALS && command.operation.level() == Level::OF_SIGNALS {
        let problem = "is new, and not every member knows it yet: upgrade all of them first";
        return Ok(ctx.reply(Err(Refusal::invalid("operation", problem))));
    }

    let outcome = match &command.operation {
        Operation::Sweep(command) => sweep::sweep(ctx, *command),
        Operation::SweepRevocation(command) => revocation::sweep::sweep(ctx, command),
        Operation::ExpireLeases(command) => expire::expire(ctx, *command),
        Operation::Withdraw(withdraw) => acquire::withdraw(ctx, command, withdraw),
        Operation::ConfirmWaiters(confirm) => roll_call::confirm(ctx, command, confirm),
        Operation::RaiseLevel(level) => raise_level(ctx, *level),
        Operation::SetClockBack(command) => clock_correction::set_clock_back(ctx, *command),
        Operation::SetIdentity(command) => identity::set(ctx, command),
        Operation::SetLocalChecks(command) => local_checks::set(ctx, command),
        Operation::NameMember(command) => member_name::set(ctx, command),
        Operation::ChangeTrust(command) => trust::change(ctx, command),
        Operation::NoteAudit(command) => audit::record_progress(ctx, command),
        Operation::SetOauthClient(command) => oauth_client::set(ctx, command),
        Operation::EraseSubject(command) => personal_data::erase(ctx, command),
        Operation::DeleteTenant(command) => tenant_deletion::delete(ctx, command),
        Operation::SetIssuer(command) => issuer::set(ctx, command),
        Operation::SetStream(command) => stream::set(ctx, command),
        Operation::AcknowledgeEvents(command) => stream::acknowledge(ctx, command),
        _ => return apply_tenant_command(ctx, command, last_jump),
    };
    ctx.reply_from_outcome(outcome)
}

/// Raises the cluster's feature level. Starts to build the index by subject if the new level
/// introduces it.
fn raise_level(ctx: &mut Context<'_>, level: Level) -> ApplyResult {
    let old_level = ctx.level;
    let success = level::raise(ctx, level)?;
    personal_data::backfill::begin(ctx, old_level)?;
    Ok(success)
}

/// Applies a tenant's write command, after validating its request id and tenant. A few operations
/// handle retries themselves. All others go through [`apply_with_reply_cache`].
fn apply_tenant_command(
    ctx: &mut Context<'_>,
    command: &Command,
    last_jump: &mut ClockJumpCache,
) -> RowsResult<Reply> {
    let (request_name, tenant_id) = match admission::check_mutation(command) {
        Ok(admitted) => admitted,
        Err(refusal) => return Ok(ctx.reply(Err(refusal))),
    };
    let tenant = ctx.tenant(tenant_id)?;

    // A restore loses the reply cache. A request that was first sent before the restore may already
    // have been applied, so applying it now could repeat its effect.
    let last_restore = tenant.as_ref().and_then(|tenant| tenant.restored.as_ref());
    if last_restore.is_some_and(|restored| ctx.now.minus(request_name.age) < restored.at) {
        return Ok(ctx.reply(Err(Refusal::StaleRequest)));
    }

    let operation = &command.operation;
    if let Some(tenant) = &tenant {
        match operation {
            // `Rotate` and `Touch` don't use the reply cache, because the family's row contains
            // enough information to recognize a retry.
            Operation::Rotate(command) => {
                if request::is_rotation_before_jump(ctx, tenant, request_name, command, last_jump)?
                {
                    return Ok(ctx.reply(Err(Refusal::StaleRequest)));
                }
                return rotate::rotate(ctx, tenant, request_name, command);
            }
            Operation::Touch(command) => {
                let outcome = touch::touch(ctx, tenant, request_name, command);
                return ctx.reply_from_outcome(outcome);
            }
            // An acquire manages its cached reply itself, because the reply changes when the wait
            // ends.
            Operation::Acquire(command) => {
                return acquire::acquire(ctx, tenant_id, request_name, operation, command);
            }
            // Every renewal is evaluated again, because a cached reply wouldn't reflect the lease's
            // current state.
            Operation::Renew(command) => {
                let outcome = hold::renew(ctx, tenant_id, command);
                return ctx.reply_from_outcome(outcome);
            }
            _ => {}
        }
    } else if !matches!(operation, Operation::CreateTenant(_)) {
        return Ok(ctx.reply(Err(Refusal::TenantUnknown)));
    }

    apply_with_reply_cache(ctx, tenant_id, tenant.as_deref(), request_name, operation)
}

/// Returns the cached reply if the request is a retry. Otherwise runs the operation's handler, and
/// caches its reply. `tenant` is `None` if the tenant doesn't exist yet.
fn apply_with_reply_cache(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    tenant: Option<&Tenant>,
    request_name: RequestName,
    operation: &Operation,
) -> RowsResult<Reply> {
    let request_digest = request::digest(operation);
    let old_cache_row = match request::find_reply(ctx, tenant_id, request_name, request_digest)? {
        ReplyLookup::Reply(reply) => return Ok(reply),
        ReplyLookup::Missing(old) => old,
    };

    let outcome = match (operation, tenant) {
        (Operation::CreateTenant(command), None) if command.reuse_name => {
            tenant_deletion::reuse_name(ctx, tenant_id, command)
        }
        (Operation::CreateTenant(command), _) => tenant::create(ctx, tenant_id, command),
        (_, Some(tenant)) => apply_rule(ctx, tenant, request_name, operation),
        (_, None) => Err(Refusal::TenantUnknown.into()),
    };
    let reply = ctx.reply_from_outcome(outcome)?;

    if is_cacheable(&reply) {
        request::store_reply(
            ctx,
            tenant_id,
            request_name,
            request_digest,
            operation,
            &reply,
            old_cache_row.as_ref(),
        )?;
    }
    Ok(reply)
}

/// Returns whether a retry must get this same reply. The following commands changed nothing, so
/// their retries are evaluated again:
///
/// - Redis commands whose precondition failed,
/// - a lookup that found its record,
/// - a command that was refused because of a rate limit or pending sweeps.
fn is_cacheable(reply: &Reply) -> bool {
    match &reply.outcome {
        Ok(Success::KeysRan(ran)) => ran.answers.is_some(),
        Ok(Success::RecordFound(_))
        | Err(Refusal::RateLimited { .. } | Refusal::SweepsPending { .. }) => false,
        _ => true,
    }
}

/// Dispatches an operation that uses the reply cache to its handler.
fn apply_rule(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request_name: RequestName,
    operation: &Operation,
) -> ApplyResult {
    let tenant_id = &tenant.id;
    match operation {
        Operation::SetTenant(command) => tenant::set(ctx, tenant, command),
        Operation::RotateTenantKey(command) => tenant::rotate_key(ctx, tenant, command),
        Operation::MarkKeyCompromised(command) => tenant::mark_compromised(ctx, tenant, command),
        Operation::CreateFamily(command) => create::create(ctx, tenant, command),
        Operation::UpdateFamily(command) => update::update(ctx, tenant, request_name, command),
        Operation::RevokeFamily(command) => revoke::revoke_family(ctx, tenant, command),
        Operation::RevokeToken(command) => revoke::revoke_token(ctx, tenant, command),
        Operation::RevokeWhere(command) => revocation::revoke_where(ctx, tenant, command),
        Operation::RevokeGrant(command) => grant::revoke(ctx, tenant, command),
        Operation::RequireReauthentication(command) => {
            revocation::require_reauthentication(ctx, tenant, command)
        }
        Operation::RevokeAccessToken(command) => denial::revoke_access_token(ctx, tenant, command),
        Operation::TrackAccessToken(command) => tracked::track(ctx, tenant, command),
        Operation::SendSignal(signal) => signal::send(ctx, tenant_id, signal),
        Operation::CreateSession(command) => session::create::create(ctx, tenant, command),
        Operation::TouchSession(command) => session::touch::touch(ctx, tenant, command),
        Operation::EndSession(command) => session::end::end(ctx, tenant, command),
        Operation::Suspend(command) => suspension::suspend(ctx, tenant, command),
        Operation::Resume(command) => suspension::resume(ctx, tenant, command),
        Operation::Release(command) => hold::release(ctx, tenant_id, command),
        Operation::Publish(command) => hold::publish(ctx, tenant_id, command),
        Operation::SetRecordKind(command) => record::kind::set(ctx, tenant, command),
        Operation::PutRecord(command) => record::put::put(ctx, tenant, command),
        Operation::UpdateRecord(command) => record::update::update(ctx, tenant, command),
        Operation::LookUpRecord(command) => record::attempts::look_up(ctx, tenant, command),
        Operation::DeleteRecord(command) => record::delete::delete(ctx, tenant, command),
        Operation::DeleteRecords(command) => {
            record::delete::delete_by_index(ctx, tenant_id, command)
        }
        Operation::CollectExpired(command) => record::collect::collect(ctx, tenant, command),
        Operation::Consume(command) => record::consume::consume(ctx, tenant, command),
        Operation::SeenOnce(command) => record::seen::seen_once(ctx, tenant, command),
        Operation::Transact(command) => transact::transact(ctx, tenant, request_name, command),
        Operation::RunKeys(command) => redis::run(ctx, tenant, request_name, command),
        Operation::CreateTenant(_)
        | Operation::Rotate(_)
        | Operation::Touch(_)
        | Operation::Sweep(_)
        | Operation::SweepRevocation(_)
        | Operation::RaiseLevel(_)
        | Operation::SetClockBack(_)
        | Operation::SetIdentity(_)
        | Operation::SetLocalChecks(_)
        | Operation::NameMember(_)
        | Operation::ChangeTrust(_)
        | Operation::NoteAudit(_)
        | Operation::SetOauthClient(_)
        | Operation::EraseSubject(_)
        | Operation::DeleteTenant(_)
        | Operation::SetIssuer(_)
        | Operation::SetStream(_)
        | Operation::AcknowledgeEvents(_)
        | Operation::DigestAt
        | Operation::Acquire(_)
        | Operation::Renew(_)
        | Operation::Withdraw(_)
        | Operation::ConfirmWaiters(_)
        | Operation::ExpireLeases(_) => unreachable!("handled before `apply_rule`"),
    }
}
