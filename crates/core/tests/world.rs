//! The model for property tests. A `World` applies random steps to a state machine with two tenants
//! and a few families, and checks each reply against a simple model of the expected state.

mod access;
mod invariants;
mod listing;
mod locks;
mod records;
mod sessions;
mod steps;
mod transact;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use access::StatusListChecker;
use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::*;
use jeton_core::error::Error;
use jeton_core::ids::*;
use jeton_core::level::{self, Level};
use jeton_core::limits;
use jeton_core::machine::Machine;
use jeton_core::read::{self, DecodedTenants, FamilyView, RotationDryRun};
use jeton_core::reply::*;
use jeton_core::tables::MemTables;
use jeton_core::tables::digest::row_digest;
use sessions::{SessionAction, SessionModel};
pub use steps::Action;
pub use steps::{Step, lock_steps, part_steps, record_steps, steps};

/// The initial time of every `World`.
pub const T0: UnixMs = UnixMs(1_800_000_000_000);

/// Collects the replies, events and lease notices of applied entries.
#[derive(Default)]
pub struct ReplyCollector {
    pub replies: Vec<Reply>,
    pub events: Vec<Event>,
    pub notices: Vec<LeaseNotice>,
}

impl ApplyObserver for ReplyCollector {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.replies.push(reply);
    }
    fn event(&mut self, event: Event) {
        self.events.push(event);
    }
    fn lease(&mut self, notice: LeaseNotice) {
        self.notices.push(notice);
    }
}

/// Returns the variant of a reply's outcome, such as `Ok Rotated`.
pub fn outcome_name(reply: &Reply) -> String {
    let text = format!("{:?}", reply.outcome);
    let mut words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.by_ref().take(2).collect::<Vec<_>>().join(" ")
}

/// Removes the key id from a reply, because only native tokens have one.
pub fn without_key_id(mut reply: Reply) -> Reply {
    match &mut reply.outcome {
        Ok(Success::FamilyCreated(created)) => created.first.kid = None,
        Ok(Success::Rotated(rotated)) => rotated.kid = None,
        Ok(Success::Replayed(replayed)) => replayed.rotated.kid = None,
        _ => {}
    }
    reply
}

/// Recomputes the digest of all rows.
pub fn digest(tables: &MemTables) -> u128 {
    tables.rows().map(|(key, value)| row_digest(key, value)).fold(0, u128::wrapping_add)
}

/// The model of a current or former family.
#[derive(Default, Clone)]
struct ModelFamily {
    origin: Position,
    /// The family's subject, client and device.
    roots: (String, String, Option<String>),
    /// The token digest of each issued generation.
    tokens: Vec<SecretDigest>,
    /// The position at which the family's newest refresh token was issued. An access token from the
    /// same response would carry this position in its claims.
    issued_position: Position,
    opaque: bool,
    /// The generation and digest of each additional successor that the family accepts because
    /// several callers rotated the same token concurrently. The newest successor is last.
    aliases: Vec<(u64, SecretDigest)>,
    /// The position of the family's first revocation.
    revoked_position: Option<Position>,
    /// The session that the family is bound to.
    session: Option<SessionId>,
    authenticated_at: Option<Position>,
}

/// A state machine under test, and the model that its replies are checked against.
pub struct World {
    pub machine: Machine,
    pub tables: MemTables,
    /// The index and encoded bytes of every applied entry.
    pub log: Vec<(u64, Bytes)>,
    /// All replies, events and notices so far.
    pub output: ReplyCollector,
    pub now: UnixMs,
    families: BTreeMap<(u8, FamilyId), ModelFamily>,
    /// If set, all families are opaque (`true`) or native (`false`), and no tokens are forged.
    all_opaque: Option<bool>,
    request_count: u64,
    /// When each request id was first used.
    request_first_used: BTreeMap<[u8; 16], UnixMs>,
    /// The time by which the next entry advances the lease clock, which measures the leases of
    /// locks.
    pending_lease_time: DurationMs,
    locks: locks::LockModel,
    records: records::RecordModel,
    /// How often each family of the test was recreated under a new id, keyed by tenant number and
    /// family number.
    incarnations: BTreeMap<(u8, u8), u8>,
    sessions: SessionModel,
}

impl Default for World {
    fn default() -> Self {
        let mut world = Self {
            machine: Machine::new(),
            tables: MemTables::new(),
            log: Vec::new(),
            output: ReplyCollector::default(),
            now: T0,
            families: BTreeMap::new(),
            all_opaque: None,
            request_count: 0,
            request_first_used: BTreeMap::new(),
            pending_lease_time: DurationMs(0),
            locks: locks::LockModel::default(),
            records: records::RecordModel::default(),
            incarnations: BTreeMap::new(),
            sessions: SessionModel::default(),
        };

        for tenant in 0..2 {
            let settings = TenantSettings { rotations_per_s: 0, ..settings() };
            let key = KeyMaterial([tenant; 32]);
            let operation =
                Operation::CreateTenant(CreateTenant { settings, key, reuse_name: false });
            let command = world.command(&Step { tenant, ..Step::baseline() }, operation);
            world.apply_entry(vec![Arc::new(command)]);
        }
        world
    }
}

/// Returns tenant settings in which `ancestors_max` has its lowest allowed value, so that families
/// of opaque tokens reach that limit within a test.
fn settings() -> TenantSettings {
    TenantSettings { ancestors_max: limits::ANCESTORS_MIN, ..TenantSettings::default() }
}

fn tenant_id(tenant: u8) -> TenantId {
    TenantId::new(["acme", "other"][usize::from(tenant % 2)]).unwrap()
}

/// Returns `prefix` followed by bit number `shift` of `bits`, such as `client0` or `client1`.
fn name_from_bit(prefix: &str, bits: u8, shift: u32) -> String {
    format!("{prefix}{}", (bits >> shift) % 2)
}

fn set_generation(token: &mut PresentedRefreshToken, generation: u64) {
    let PresentedRefreshToken::Native(token) = token else { return };
    token.generation = Generation(generation);
}

/// Returns the refusal of a failed read. Panics on a storage error, which can't occur in memory.
fn unwrap_refusal(error: Error) -> Refusal {
    error.refusal().unwrap()
}

impl World {
    /// Creates a `World` in which all tokens are opaque if `opaque` is true, and native otherwise.
    /// Its steps never present forged tokens.
    pub fn with_token_kind(opaque: bool) -> Self {
        Self { all_opaque: Some(opaque), ..Self::default() }
    }

    fn command(&mut self, step: &Step, operation: Operation) -> Command {
        self.request_count += 1;
        let mut id = [0; 16];
        match step.shared_request_id {
            Some(shared_id) => id[0] = shared_id + 1,
            None => id[8..].copy_from_slice(&self.request_count.to_be_bytes()),
        }

        let request = Some(RequestName { id: RequestId(id), age: DurationMs(step.age) });
        Command { tenant: Some(tenant_id(step.tenant)), request, operation, caller: None }
    }

    /// Returns the current id of the step's family.
    fn family_id(&self, step: &Step) -> FamilyId {
        let mut id = [step.family; 16];
        id[0] = self.incarnations.get(&(step.tenant, step.family)).copied().unwrap_or_default();
        FamilyId(id)
    }

    /// Adjusts a random step's action, so that most steps act on an active family. Rotating a
    /// family that was never created becomes a creation, and creating an active family usually
    /// becomes a rotation. An ended family is usually recreated under a new id, and sometimes under
    /// its old id.
    fn choose_action(&mut self, step: &Step) -> Action {
        let family = self.family_id(step);
        let view = read::family(&self.tables, self.now, &tenant_id(step.tenant), family);
        let is_active = view.is_ok_and(|view| view.dead.is_none());

        match step.action {
            Action::Create if !is_active && step.name_bits & 1 == 0 => {
                let incarnation = self.incarnations.entry((step.tenant, step.family)).or_default();
                *incarnation = incarnation.wrapping_add(1);
                Action::Create
            }
            Action::Rotate if !self.families.contains_key(&(step.tenant, family)) => Action::Create,
            Action::Create if is_active && step.name_bits & 1 == 0 => Action::Rotate,
            action => action,
        }
    }

    /// Chooses the session to bind a new family to. Returns the step's session if that session is
    /// active. For an inactive session, usually returns `None`, but occasionally returns the
    /// session to provoke a refusal.
    fn choose_session(&self, step: &Step) -> Option<SessionId> {
        let session = sessions::session_id(step);
        let view = read::session(&self.tables, self.now, &tenant_id(step.tenant), &session);
        let is_active = view.is_ok_and(|view| view.dead.is_none());
        (is_active || step.selector % 16 == 15).then_some(session)
    }

    /// Chooses the token that a random step presents. It may be the newest token, a spent token, an
    /// additional successor from a concurrent rotation, a token that was never issued, or a forged
    /// token.
    fn token(&self, step: &Step) -> PresentedRefreshToken {
        let family = self.family_id(step);
        let model = self.families.get(&(step.tenant, family));
        let tokens = model.map_or(&[][..], |model| &model.tokens);

        // Map `step.selector` to a generation: 0 is the newest token, 1 its predecessor, and so on.
        // The value after that of the oldest token selects a generation that was never issued.
        let len = tokens.len() as u64;
        let mut generation = (2 * len - u64::from(step.selector) % (len + 1)) % (len + 1);
        if self.all_opaque.is_some() {
            generation = generation.min(len.saturating_sub(1));
        }
        let index = generation as usize;
        let mut digest = tokens.get(index).copied().unwrap_or(SecretDigest([0xee; 16]));

        // If concurrent rotations have given the family additional successors, sometimes present
        // the newest of those successors.
        let alias = model.and_then(|model| model.aliases.last());
        if let (0, Some((alias_generation, alias)), None) =
            (step.selector % 3, alias, self.all_opaque)
        {
            (generation, digest) = (*alias_generation, *alias);
        }

        // Rarely, forge the token by flipping a bit.
        if step.name_bits == 0xff && self.all_opaque.is_none() {
            digest.0[0] ^= 1;
        }

        if model.map_or(self.all_opaque == Some(true), |model| model.opaque) {
            return PresentedRefreshToken::Opaque(digest);
        }
        let generation = Generation(generation);
        PresentedRefreshToken::Native(PresentedNativeToken {
            kid: Kid(1),
            family,
            generation,
            digest,
        })
    }

    /// Builds the step's operation. The bits of `name_bits` and `selector` choose its options.
    fn operation(&mut self, step: &Step) -> Operation {
        let action = match self.choose_action(step) {
            // Some steps revoke an access token instead of the family.
            Action::Revoke if step.selector & 1 == 1 => Action::RevokeAccessToken,
            action => action,
        };

        let family = self.family_id(step);
        let client = ClientId::new(&name_from_bit("client", step.name_bits, 0)).unwrap();
        let subject = SubjectId::new(&name_from_bit("subject", step.name_bits, 1)).unwrap();
        let device = DeviceId::new(&name_from_bit("device", step.name_bits, 2)).unwrap();
        let binding =
            Binding { jkt: (step.name_bits & 8 != 0).then(|| Arc::from("jkt")), x5t_s256: None };
        let ip = (step.name_bits & 16 != 0).then(|| Arc::from("10.0.0.1"));

        // Derive a unique digest for a new token from the request counter.
        let mut digest_bytes = [0; 16];
        digest_bytes[..8].copy_from_slice(&(self.request_count + 1).to_be_bytes());
        let digest = SecretDigest(digest_bytes);

        match action {
            Action::CreateTenant | Action::SetTenant => {
                let key = KeyMaterial([step.name_bits; 32]);
                let changes = SettingsChange {
                    rotations_per_s: Some(u32::from(step.selector & 1)),
                    rotation_burst: Some(1),
                    shadow: (step.selector & 2 == 0).then_some(step.name_bits & 2 != 0),
                    ..SettingsChange::default()
                };

                let settings = changes.applied_to(&settings());
                let tenant_view =
                    read::tenant(&self.tables, &tenant_id(step.tenant)).unwrap().unwrap();
                let version = (step.selector & 4 == 0).then_some(tenant_view.version);
                match step.action {
                    Action::CreateTenant => {
                        Operation::CreateTenant(CreateTenant { settings, key, reuse_name: false })
                    }
                    _ => Operation::SetTenant(SetTenant { changes, version }),
                }
            }
            Action::RotateTenantKey => Operation::RotateTenantKey(RotateTenantKey {
                key: KeyMaterial([step.name_bits; 32]),
            }),
            Action::MarkKeyCompromised => Operation::MarkKeyCompromised(MarkKeyCompromised {
                kid: Kid(1 + u16::from(step.name_bits & 1)),
            }),
            Action::Create => Operation::CreateFamily(Box::new(CreateFamily {
                opaque: self.all_opaque.unwrap_or(step.selector & 8 != 0),
                device: (step.name_bits & 32 != 0).then_some(device),
                binding,
                ip,
                attributes: vec![(Arc::from("region"), Arc::from("eu"))],
                payload: Bytes::from_static(b"payload"),
                lifetime: Some(DurationMs::from_secs(7_200 * (1 + u64::from(step.selector)))),
                idle: Some(DurationMs::from_secs(600 * (1 + u64::from(step.selector)))),
                grace: Grace::from_fields(
                    Some(DurationMs::from_secs(u64::from(step.selector % 60) + 5)),
                    step.selector % 4 == 3,
                ),
                authenticated_at: (step.name_bits & 64 != 0)
                    .then(|| Position::new(0, LogIndex(u64::from(step.name_bits)), 0)),
                cap: listing::cap(step),
                session: self.choose_session(step),
                code: (step.name_bits & 160 == 32).then(|| Box::new(records::consume(step, None))),
                ..CreateFamily::new(family, digest, subject, client)
            })),
            Action::Rotate => Operation::Rotate(Box::new(Rotate {
                token: self.token(step),
                successor: digest,
                seal: Bytes::from(digest_bytes.to_vec()),
                losers: match self.token(step) {
                    PresentedRefreshToken::Opaque(_)
                        if step.delay_ms % 2 == 1 && self.all_opaque.is_none() =>
                    {
                        Losers::Adopt
                    }
                    _ => Losers::Replay,
                },
                client,
                binding,
                origin: Origin { device: Some(device), ip },
            })),
            Action::Touch => Operation::Touch(Touch::new(self.token(step), false)),
            Action::Update => Operation::UpdateFamily(Box::new(UpdateFamily {
                family,
                version: 1 + u64::from(step.selector % 4),
                attributes: None,
                payload: Some(Bytes::from_static(b"changed")),
                grace: Some(DurationMs::from_secs(u64::from(step.name_bits)).into()),
            })),
            Action::Revoke => {
                Operation::RevokeFamily(RevokeFamily { family, reason: None, reused_from: None })
            }
            Action::RevokeToken => {
                Operation::RevokeToken(RevokeToken { token: self.token(step), client })
            }
            Action::RevokeAccessToken => Operation::RevokeAccessToken(RevokeAccessToken {
                jti: Jti::new(&name_from_bit("jti", step.name_bits, 3)).unwrap(),
                client,
                expires_at: (step.selector & 1 == 0).then(|| {
                    self.now.plus(DurationMs::from_secs(u64::from(step.selector) * 400)).into()
                }),
            }),
            Action::RevokeWhere => Operation::RevokeWhere(Box::new(RevokeWhere {
                matching: Criteria {
                    subject: (step.selector & 1 == 0).then_some(subject),
                    client: (step.selector & 2 != 0).then_some(client),
                    device: (step.selector & 4 != 0).then_some(device),
                    session: (step.selector & 24 == 24).then(|| sessions::session_id(step)),
                    ..Criteria::default()
                },
                ..RevokeWhere::default()
            })),
            Action::Record(record_action) => self.record_operation(step, record_action),
            Action::Acquire
            | Action::Renew
            | Action::Release
            | Action::Publish
            | Action::Withdraw
            | Action::ExpireLeases => self.lock_operation(step, action),
            Action::Session(session_action) => sessions::operation(session_action, step, family),
        }
    }

    /// Executes a step and its optional retry, and returns their replies.
    pub fn step(&mut self, step: &Step) -> Vec<Reply> {
        self.advance_clock(step.delay_ms);
        let operation = self.operation(step);
        let command = Arc::new(self.command(step, operation));

        // Compute when the cached reply to this request expires. Its lifetime starts at the first
        // use of the request id, and an earlier step may have used the same id.
        let cache_ttl = DurationMs(2 * limits::REQUEST_TTL.0);
        let request_id = command.request.as_ref().unwrap().id;
        let first_used = self.request_first_used.entry(request_id.0).or_insert(self.now);
        if self.now >= first_used.plus(cache_ttl) {
            *first_used = self.now;
        }
        let cache_expiry = first_used.plus(cache_ttl);

        let mut replies = vec![self.apply_and_check(step, &command)];

        // While the reply is cached, a retry must neither change rows nor count as token reuse.
        if let Some(retry_delay) = step.retry_after_ms {
            let tables_before = self.tables.clone();
            self.advance_clock(retry_delay);
            let mut command = Command::clone(&command);
            command.request.as_mut().unwrap().age.0 += retry_delay;
            let retry_may_write = locks::retry_may_write(&command.operation)
                || records::retry_may_write(&command.operation);
            let retry_reply = self.apply_and_check(step, &Arc::new(command));

            let is_cached = self.now < cache_expiry;
            if (retry_delay == 0 || replies[0].outcome.is_ok()) && !retry_may_write && is_cached {
                assert_eq!(self.tables, tables_before, "a retry changes nothing: {step:?}");
                assert!(
                    !matches!(retry_reply.outcome, Err(Refusal::Reused(ref reuse)) if reuse.revoked)
                );
            }
            replies.push(retry_reply);
        }
        replies
    }

    fn advance_clock(&mut self, ms: u64) {
        self.now = self.now.plus(DurationMs(ms));
        self.pending_lease_time.0 += ms;
    }

    /// Applies a maintenance operation in its own entry.
    pub fn maintain(&mut self, operation: Operation) {
        self.apply_entry(vec![Arc::new(Command {
            tenant: None,
            request: None,
            operation,
            caller: None,
        })]);
    }

    /// Advances the clock by a millisecond, and rotates the family's newest token.
    pub fn rotate_head(&mut self, family: u8) {
        let step = Step { action: Action::Rotate, family, delay_ms: 1, ..Step::baseline() };
        let reply = self.step(&step).remove(0);
        assert!(matches!(reply.outcome, Ok(Success::Rotated(_))), "{reply:?}");
    }

    fn apply_and_check(&mut self, step: &Step, command: &Arc<Command>) -> Reply {
        // The state machine treats a long time between log entries as an outage, and the next entry
        // writes a row about it. Apply a no-op entry first, so that the checks below don't
        // attribute that write to the rotation.
        if matches!(command.operation, Operation::Rotate(_))
            && level::in_force(&self.tables).unwrap() >= Level::OF_INTERRUPTED_GRACE
        {
            self.maintain(Operation::DigestAt);
        }

        let read_path_result = self.try_read_path(command);
        let tables_before = self.tables.clone();
        let event_count = self.output.events.len();
        self.apply_entry(vec![Arc::clone(command)]);
        let reply = self.output.replies.last().unwrap().clone();

        // `try_read_path` has evaluated the rotation without a log entry. It must have reported
        // that an entry is needed if and only if applying the rotation had an effect.
        match read_path_result {
            Some(RotationDryRun::Settled(settled)) => {
                assert_eq!(settled.outcome, reply.outcome, "the read path disagrees with the log");
                assert_eq!(self.tables, tables_before);
                assert_eq!(self.output.events.len(), event_count);
            }
            Some(RotationDryRun::NeedsEntry | RotationDryRun::Reuse) => {
                let had_no_effect =
                    self.tables == tables_before && self.output.events.len() == event_count;
                assert!(!had_no_effect, "the requested entry had no effect: {reply:?}");
            }
            None => {}
        }

        self.check_reply(step, command, &reply);
        self.check_record(command, &reply);
        reply
    }

    /// Evaluates a `Rotate` command by only reading the state, as a node does before it writes a
    /// log entry. Returns `None` for other commands.
    fn try_read_path(&self, command: &Command) -> Option<RotationDryRun> {
        let Operation::Rotate(operation) = &command.operation else { return None };
        let tenant = command.tenant.as_ref().unwrap();
        let name = command.request.as_ref().unwrap();
        let meta = self.machine.meta();
        let decoded_tenant = DecodedTenants::default().get(&self.tables, tenant).unwrap();
        let dry_run = read::try_rotation(
            &self.tables,
            meta,
            self.now,
            decoded_tenant.as_ref(),
            name,
            operation,
        )
        .unwrap();

        // A node skips the dry run of a likely rotation, so that must be neither a replay nor
        // above the rate limit.
        if let (Some(tenant), RotationDryRun::Settled(reply)) = (&decoded_tenant, &dry_run)
            && matches!(reply.outcome, Ok(_) | Err(Refusal::RateLimited { .. }))
        {
            let now = self.now.max(meta.clock);
            assert!(!read::is_rotation_likely(&self.tables, now, tenant, operation).unwrap());
        }
        Some(dry_run)
    }

    fn apply_entry(&mut self, commands: Vec<Arc<Command>>) {
        let index = self.log.last().map_or(1, |(index, _)| index + 1);
        let lease_advance = std::mem::take(&mut self.pending_lease_time);
        let first_reply = self.output.replies.len();
        let first_notice = self.output.notices.len();

        let entry = Entry::new(self.now, lease_advance, commands);
        self.log.push((index, codec::encode_entry(&entry)));
        self.machine.apply(&mut self.tables, LogIndex(index), &entry, &mut self.output).unwrap();

        assert_eq!(self.machine.meta().rows, digest(&self.tables), "digest mismatch");
        let output = (&self.output.replies[first_reply..], &self.output.notices[first_notice..]);
        let meta = self.machine.meta();
        self.locks.has_roll_calls = self.machine.level() >= Some(Level::OF_ROLL_CALLS);
        self.locks.check_entry(&entry, output, meta);
    }

    /// Reads every family of the model.
    pub fn family_views(&self) -> Vec<Result<FamilyView, Refusal>> {
        let family_keys = self.families.keys();
        let view = |(tenant, family): &(u8, FamilyId)| {
            read::family(&self.tables, self.now, &tenant_id(*tenant), *family)
                .map_err(unwrap_refusal)
        };
        family_keys.map(view).collect()
    }

    /// Returns one command of each type, with `generation` as the value of its numeric fields.
    pub fn all_commands(&mut self, generation: u64) -> Vec<Arc<Command>> {
        let actions = [
            Action::CreateTenant,
            Action::SetTenant,
            Action::RotateTenantKey,
            Action::MarkKeyCompromised,
            Action::Create,
            Action::Rotate,
            Action::Touch,
            Action::Update,
            Action::Revoke,
            Action::RevokeToken,
            Action::RevokeWhere,
            Action::Acquire,
            Action::Renew,
            Action::Release,
            Action::Publish,
            Action::Withdraw,
            Action::ExpireLeases,
            Action::RevokeAccessToken,
            Action::Session(SessionAction::Create),
            Action::Session(SessionAction::Touch),
            Action::Session(SessionAction::End),
            Action::Session(SessionAction::Suspend),
            Action::Session(SessionAction::Resume),
            Action::Session(SessionAction::Reauthenticate),
            Action::Record(records::PUT),
        ];

        let mut commands = Vec::new();
        for action in actions {
            let step = Step { action, selector: generation as u8, ..Step::baseline() };
            let mut operation = self.operation(&step);
            match &mut operation {
                Operation::Rotate(operation) => set_generation(&mut operation.token, generation),
                Operation::Touch(operation) => set_generation(&mut operation.token, generation),
                Operation::CreateFamily(operation) => {
                    operation.lifetime = Some(DurationMs(generation));
                    operation.idle = Some(DurationMs(generation));
                    operation.authenticated_at = Some(Position(generation));
                }
                Operation::Acquire(operation) => {
                    operation.wait.0 = generation.min(limits::LOCK_WAIT_MAX.0)
                }
                Operation::Release(operation) => operation.lease.fence = Fence(generation),
                Operation::CreateSession(operation) => {
                    operation.lifetime = Some(DurationMs(generation));
                    operation.idle = Some(DurationMs(generation));
                    operation.authenticated_at = Some(Position(generation));
                }
                Operation::RevokeAccessToken(operation) => {
                    operation.expires_at = Some(UnixMs(generation).into())
                }
                Operation::SetTenant(operation) => {
                    operation.changes.family_lifetime_max = Some(limits::FAMILY_LIFETIME_MAX);
                    operation.changes.rotation_burst = Some(generation as u32);
                    operation.changes.rotations_per_s = Some(1);
                }
                _ => {}
            }
            commands.push(Arc::new(self.command(&step, operation)));
        }

        let operation = Operation::Sweep(Sweep { rows_max: generation as u32 });
        commands.push(Arc::new(Command { tenant: None, request: None, operation, caller: None }));
        commands
    }
}
