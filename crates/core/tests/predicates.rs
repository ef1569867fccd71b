//! Tests predicate revocations against a model that revokes all matches immediately. Also tests
//! that a sweep changes no reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::access::AccessClaims;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::limits;
use jeton_core::machine::Machine;
use jeton_core::read::{self, FamilyQuery};
use jeton_core::reply::*;
use jeton_core::tables::MemTables;
use jeton_core::tables::digest::row_digest;
use proptest::prelude::*;

use crate::login_counter::LoginCountChecker;

const T0: UnixMs = UnixMs(1_800_000_000_000);

#[derive(Default)]
struct ReplyCollector(Vec<Reply>, Vec<Event>);

impl ApplyObserver for ReplyCollector {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.0.push(reply);
    }
    fn event(&mut self, event: Event) {
        self.1.push(event);
    }
}

/// The model of a family or session: the fields that predicates match on.
#[derive(Debug, Clone, PartialEq)]
struct ModelLogin {
    subject: u8,
    device: u8,
    /// For a family, the session that it is bound to. For a session, its own id.
    session: Option<u8>,
    ip: Option<u8>,
    region: u8,
    created: Position,
    created_at: UnixMs,
    revoked_position: Option<Position>,
}

/// A step of a random history. Small numbers stand for ids, addresses and regions.
#[derive(Debug, Clone)]
enum Step {
    Session { name: u8, subject: u8, region: u8 },
    Create { name: u8, subject: u8, session: Option<u8>, ip: u8, region: u8 },
    Rotate { name: u8, ip: u8 },
    Touch { name: u8 },
    Update { name: u8, region: u8 },
    TouchSession { name: u8, region: Option<u8> },
    Suspend { name: u8, suspended: bool },
    Revoke { cut: RevocationSpec, again: bool },
    Sweep { rows: u32 },
    Pause { ms: u64 },
}

/// The criteria of a revocation, encoded as small numbers. 0 leaves a criterion unset.
#[derive(Debug, Clone)]
struct RevocationSpec {
    subject: u8,
    device: u8,
    session: u8,
    ip: u8,
    region: u8,
    /// Selects one of the `created_before` times in `World::build_revocation`.
    created_before_choice: u8,
    /// Whether the revocation is restricted to the client `web`.
    client: bool,
    /// The families that are exempt from the revocation.
    exempt_families: Vec<u8>,
    /// The sessions that are exempt from the revocation.
    exempt_sessions: Vec<u8>,
}

fn revocation_spec() -> impl Strategy<Value = RevocationSpec> {
    let exceptions = prop::collection::vec(0_u8..6, 0..3);
    let names = (0_u8..3, 0_u8..4, 0_u8..6, any::<bool>());
    (names, 0_u8..4, 0_u8..4, 0_u8..4, exceptions.clone(), exceptions).prop_map(
        |(
            (subject, device, session, client),
            ip,
            region,
            created_before_choice,
            exempt_families,
            exempt_sessions,
        )| {
            RevocationSpec {
                subject,

                // A value of 0 leaves a criterion unset. The saturating subtraction makes 0 more
                // likely than the other values.
                device: device.saturating_sub(1),
                session: session.saturating_sub(3),
                ip,
                region,
                created_before_choice,
                client,
                exempt_families,
                exempt_sessions,
            }
        },
    )
}

fn arbitrary_step() -> impl Strategy<Value = Step> {
    let name = 0_u8..6;
    prop_oneof![
        2 => (0_u8..3, 1_u8..3, 1_u8..4)
            .prop_map(|(name, subject, region)| Step::Session { name, subject, region }),
        6 => (name.clone(), 1_u8..3, prop::option::of(0_u8..3), 0_u8..4, 1_u8..4).prop_map(
            |(name, subject, session, ip, region)|
                Step::Create { name, subject, session, ip, region }),
        8 => (name.clone(), 0_u8..4).prop_map(|(name, ip)| Step::Rotate { name, ip }),
        1 => name.clone().prop_map(|name| Step::Touch { name }),
        5 => (name.clone(), 1_u8..4).prop_map(|(name, region)| Step::Update { name, region }),
        3 => (0_u8..3, prop::option::of(1_u8..4))
            .prop_map(|(name, region)| Step::TouchSession { name, region }),
        1 => (name, any::<bool>()).prop_map(|(name, suspended)| Step::Suspend { name, suspended }),
        5 => (revocation_spec(), any::<bool>())
            .prop_map(|(cut, again)| Step::Revoke { cut, again }),
        4 => (1_u32..5).prop_map(|rows| Step::Sweep { rows }),
        3 => (1_u64..3_000).prop_map(|ms| Step::Pause { ms }),
    ]
}

fn tenant() -> TenantId {
    TenantId::new("acme").unwrap()
}

fn session_id(name: u8) -> SessionId {
    SessionId::new(&format!("s{name}")).unwrap()
}

fn region_attributes(region: u8) -> Vec<(Arc<str>, Arc<str>)> {
    vec![(Arc::from("region"), Arc::from(format!("r{region}")))]
}

fn address(ip: u8) -> Option<Arc<str>> {
    (ip > 0).then(|| Arc::from(format!("10.{ip}.0.1")))
}

/// A state machine, and the model that it is compared with.
struct World {
    machine: Machine,
    tables: MemTables,
    index: u64,
    now: UnixMs,
    /// Whether this state machine runs the sweeps in the random test steps. If not, it applies a
    /// no-op in their place.
    sweeps_enabled: bool,
    families: BTreeMap<u8, ModelLogin>,
    sessions: BTreeMap<u8, ModelLogin>,
    /// How often each family was recreated under a new id after a revocation, keyed by the family's
    /// number in the test.
    incarnations: BTreeMap<u8, u8>,
    /// The generation and digest of each family's newest token, keyed by the family's number in the
    /// test.
    newest_tokens: BTreeMap<u8, (u64, SecretDigest)>,
}

impl World {
    fn new(sweeps_enabled: bool) -> Self {
        let mut world = Self {
            machine: Machine::new(),
            tables: MemTables::new(),
            index: 0,
            now: T0,
            sweeps_enabled,
            families: BTreeMap::new(),
            sessions: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            newest_tokens: BTreeMap::new(),
        };

        let settings = TenantSettings { rotations_per_s: 0, ..TenantSettings::default() };
        let key = KeyMaterial([7; 32]);
        world.apply(
            Operation::CreateTenant(CreateTenant { settings, key, reuse_name: false }),
            None,
        );
        world.apply(Operation::RaiseLevel(Level::KNOWN), None);
        world
    }

    /// Applies `operation` as the next log entry. The request id defaults to the log index.
    fn apply(&mut self, operation: Operation, id: Option<u64>) -> (Reply, Vec<Event>) {
        self.index += 1;
        let is_internal = matches!(
            operation,
            Operation::SweepRevocation(_) | Operation::DigestAt | Operation::RaiseLevel(_)
        );

        let mut id_bytes = [0; 16];
        id_bytes[..8].copy_from_slice(&id.unwrap_or(self.index).to_be_bytes());
        let request = RequestName { id: RequestId(id_bytes), age: DurationMs(0) };
        let command = Command {
            tenant: (!is_internal).then(tenant),
            request: (!is_internal).then_some(request),
            operation,
            caller: None,
        };

        let commands = vec![Arc::new(command)];
        let entry = Entry::new(self.now, DurationMs(0), commands);
        let mut collector = ReplyCollector::default();
        let index = LogIndex(self.index);
        self.machine.apply(&mut self.tables, index, &entry, &mut collector).unwrap();

        let rows = self.tables.rows().map(|(key, value)| row_digest(key, value));
        let digest = rows.fold(0_u128, u128::wrapping_add);
        assert_eq!(self.machine.meta().rows, digest, "the digest must match the rows");
        (collector.0.remove(0), collector.1)
    }

    fn family_id(&self, name: u8) -> FamilyId {
        let mut id = [0; 16];
        (id[0], id[1]) = (name + 1, self.incarnations.get(&name).copied().unwrap_or_default());
        FamilyId(id)
    }

    /// Returns a token digest that is unique to the current log index.
    fn digest(&self) -> SecretDigest {
        let mut digest = [1; 16];
        digest[..8].copy_from_slice(&self.index.to_be_bytes());
        SecretDigest(digest)
    }

    /// Returns the current token of a family, or an unknown token if the family doesn't exist.
    fn current_token(&self, name: u8) -> PresentedRefreshToken {
        let (generation, digest) =
            self.newest_tokens.get(&name).copied().unwrap_or((0, self.digest()));
        let kid = Kid(1);
        let family = self.family_id(name);
        let generation = Generation(generation);
        PresentedRefreshToken::Native(PresentedNativeToken { kid, family, generation, digest })
    }

    /// Executes a step and returns its reply. Clock and sweep steps return `None`.
    fn step(&mut self, step: &Step) -> Option<Reply> {
        let subject = |subject_number: u8| SubjectId::new(&format!("u{subject_number}")).unwrap();
        let digest = self.digest();

        let (operation, id) = match step {
            Step::Pause { ms } => {
                self.now = self.now.plus(DurationMs(*ms));
                return None;
            }
            Step::Sweep { rows } => {
                let next_sweep = read::next_revocation_sweep(&self.tables, None).unwrap();
                let sweep = next_sweep.filter(|_| self.sweeps_enabled).map(|due| SweepRevocation {
                    tenant: due.tenant,
                    revocation: due.revocation,
                    rows_max: *rows,
                });

                // If no sweep is to run, apply `DigestAt` as a no-op. Later writes then get the
                // same positions in the state machines with and without sweeps.
                self.apply(sweep.map_or(Operation::DigestAt, Operation::SweepRevocation), None);
                return None;
            }
            Step::Session { name, subject: subject_number, region: region_number } => (
                CreateSession {
                    session: session_id(*name),
                    subject: subject(*subject_number),
                    device: Some(DeviceId::new("d1").unwrap()),
                    attributes: region_attributes(*region_number),
                    payload: Bytes::new(),
                    lifetime: None,
                    idle: None,
                    authenticated_at: None,
                    // A session's row has a different format if it records how the user
                    // authenticated (`proof`). Create sessions with and without that field, to test
                    // both formats.
                    proof: (*region_number > 1)
                        .then(|| Proof { context: Some("gold".into()), ..Proof::default() }),
                }
                .into(),
                None,
            ),
            Step::Create { name, subject: subject_number, session, ip, region: region_number } => {
                if self.families.get(name).is_some_and(|object| object.revoked_position.is_some()) {
                    *self.incarnations.entry(*name).or_default() += 1;
                }
                (
                    Operation::CreateFamily(Box::new(CreateFamily {
                        device: Some(DeviceId::new("d2").unwrap()),
                        ip: address(*ip),
                        attributes: region_attributes(*region_number),
                        session: session.map(session_id),
                        ..CreateFamily::new(
                            self.family_id(*name),
                            digest,
                            subject(*subject_number),
                            ClientId::new("web").unwrap(),
                        )
                    })),
                    None,
                )
            }
            Step::Rotate { name, ip } => (
                Operation::Rotate(Box::new(Rotate {
                    token: self.current_token(*name),
                    successor: digest,
                    seal: Bytes::new(),
                    losers: Losers::Replay,
                    client: ClientId::new("web").unwrap(),
                    binding: Binding::default(),
                    origin: Origin { device: None, ip: address(*ip) },
                })),
                None,
            ),
            Step::Touch { name } => {
                (Operation::Touch(Touch::new(self.current_token(*name), false)), None)
            }
            Step::Update { name, region: region_number } => {
                let family = self.family_id(*name);
                let view = read::family(&self.tables, self.now, &tenant(), family);
                (
                    Operation::UpdateFamily(Box::new(UpdateFamily {
                        family,
                        version: view.map_or(1, |view| view.version),
                        attributes: Some(region_attributes(*region_number)),
                        payload: None,
                        grace: None,
                    })),
                    None,
                )
            }
            Step::TouchSession { name, region: region_number } => {
                let session = session_id(*name);
                let view = read::session(&self.tables, self.now, &tenant(), &session);
                (
                    Operation::TouchSession(Box::new(TouchSession {
                        session,
                        version: Some(view.map_or(1, |view| view.version)),
                        attributes: region_number.map(region_attributes),
                        payload: None,
                        client: None,
                        proof: None,
                    })),
                    None,
                )
            }
            Step::Suspend { name, suspended } => {
                let what = Suspendable::Family(self.family_id(*name));
                let operation = if *suspended {
                    Operation::Suspend(Suspend { what, reason: None })
                } else {
                    Operation::Resume(Resume { what })
                };
                (operation, None)
            }
            Step::Revoke { cut, again } => {
                // All revocation steps that have `again` set use the same request id, so that they
                // look like retries of one request.
                (
                    Operation::RevokeWhere(Box::new(self.build_revocation(cut))),
                    again.then_some(1 << 40),
                )
            }
        };

        let (reply, _) = self.apply(operation.clone(), id);

        // Update the model only if this log entry produced the reply. A retry gets the cached reply
        // of an earlier entry, whose effect is already in the model.
        if reply.position == Position::new(0, LogIndex(self.index), 0) {
            self.update_model(step, &operation, &reply);
        }
        Some(reply)
    }

    fn build_revocation(&self, build_revocation: &RevocationSpec) -> RevokeWhere {
        let optional_name =
            |number: u8, name: &str| (number > 0).then(|| format!("{name}{number}"));
        let created_before_choices =
            [None, Some(T0), Some(self.now), Some(self.now.minus(DurationMs(2_000)))];
        RevokeWhere {
            all_users: false,
            matching: Criteria {
                subject: optional_name(build_revocation.subject, "u")
                    .map(|name| SubjectId::new(&name).unwrap()),
                client: build_revocation.client.then(|| ClientId::new("web").unwrap()),
                device: optional_name(build_revocation.device, "d")
                    .map(|name| DeviceId::new(&name).unwrap()),
                session: (build_revocation.session > 0)
                    .then(|| session_id(build_revocation.session)),
                region: optional_name(build_revocation.region, "r").map(Arc::from),
                ip: (build_revocation.ip > 0)
                    .then(|| format!("10.{}.0.0/16", build_revocation.ip).parse().unwrap()),
                attributes: Vec::new(),
                created_before: created_before_choices
                    [usize::from(build_revocation.created_before_choice)],
            },
            except: Except {
                families: build_revocation
                    .exempt_families
                    .iter()
                    .map(|name| self.family_id(*name))
                    .collect(),
                sessions: build_revocation
                    .exempt_sessions
                    .iter()
                    .map(|name| session_id(*name))
                    .collect(),
            },
            reason: None,
        }
    }

    /// Applies the documented effect of a successful step to the model.
    fn update_model(&mut self, step: &Step, operation: &Operation, reply: &Reply) {
        let created = reply.position;
        let created_at = reply.at;
        let Ok(done) = &reply.outcome else { return };

        match (step, operation) {
            (Step::Session { name, subject, region }, _) => {
                let subject = *subject;
                let region = *region;
                let session = Some(*name);
                let model_login = ModelLogin {
                    subject,
                    device: 1,
                    session,
                    ip: None,
                    region,
                    created,
                    created_at,
                    revoked_position: None,
                };
                self.sessions.insert(*name, model_login);
            }
            (
                Step::Create { name, subject, session, ip, region },
                Operation::CreateFamily(create),
            ) => {
                let subject = *subject;
                let region = *region;
                let session = *session;
                let ip = (*ip > 0).then_some(*ip);
                let model_login = ModelLogin {
                    subject,
                    device: 2,
                    session,
                    ip,
                    region,
                    created,
                    created_at,
                    revoked_position: None,
                };
                self.families.insert(*name, model_login);
                self.newest_tokens.insert(*name, (0, create.digest));
            }
            (Step::Rotate { name, ip }, Operation::Rotate(rotate)) => {
                let Success::Rotated(rotated) = done else { return };
                let model_family = self.families.get_mut(name).unwrap();
                assert_eq!(model_family.revoked_position, None, "a revoked login accepted a write");
                model_family.ip = (*ip > 0).then_some(*ip).or(model_family.ip);
                self.newest_tokens.insert(*name, (rotated.generation.0, rotate.successor));
            }
            (Step::Update { name, region }, _) => {
                let model_family = self.families.get_mut(name).unwrap();
                assert_eq!(model_family.revoked_position, None, "a revoked login accepted a write");
                model_family.region = *region;
            }
            (Step::TouchSession { name, region }, _) => {
                let model_session = self.sessions.get_mut(name).unwrap();
                assert_eq!(
                    model_session.revoked_position, None,
                    "a revoked login accepted a write"
                );
                model_session.region = region.unwrap_or(model_session.region);
            }
            (Step::Revoke { cut, .. }, Operation::RevokeWhere(request)) => {
                self.revoke(cut, request, reply);
            }
            _ => {}
        }
    }

    /// Marks every currently matching family and session as revoked in the model.
    fn revoke(&mut self, cut: &RevocationSpec, request: &RevokeWhere, reply: &Reply) {
        let position = reply.position;
        let is_match = |object: &ModelLogin, is_session: bool| {
            (cut.subject == 0 || cut.subject == object.subject)
                && (cut.device == 0 || cut.device == object.device)
                && (cut.session == 0 || object.session == Some(cut.session))
                && (cut.ip == 0 || object.ip == Some(cut.ip))
                && (cut.region == 0 || cut.region == object.region)
                && !(cut.client && is_session)
                && request.matching.created_before.is_none_or(|before| object.created_at < before)
                && object.revoked_position.is_none()
        };

        let is_excepted_session =
            |name: Option<u8>| name.is_some_and(|name| cut.exempt_sessions.contains(&name));
        let mut revoked_sessions = Vec::new();
        for (name, object) in &mut self.sessions {
            if is_match(object, true) && !is_excepted_session(Some(*name)) {
                object.revoked_position = Some(position);
                revoked_sessions.push(*name);
            }
        }

        // A family ends with its session, even if the family itself is excepted.
        for (name, object) in &mut self.families {
            let is_excepted =
                cut.exempt_families.contains(name) || is_excepted_session(object.session);
            let is_session_revoked =
                object.session.is_some_and(|session| revoked_sessions.contains(&session));
            if (is_match(object, false) && !is_excepted)
                || (is_session_revoked && object.revoked_position.is_none())
            {
                object.revoked_position = Some(position);
            }
        }

        // The reply lists the excepted families that the revocation has kept.
        let Ok(Success::RevokedWhere(revoked)) = &reply.outcome else { panic!("{reply:?}") };
        for family in &revoked.kept.families {
            let view = read::family(&self.tables, self.now, &tenant(), *family).unwrap();
            let is_retained = matches!(view.dead, None | Some(Refusal::Revoked(_)));
            assert!(is_retained, "a kept family must be active or suspended: {view:?}");
        }
    }

    /// Asserts that reads agree with the model.
    fn check(&self) {
        let id = tenant();
        for (name, object) in &self.families {
            let family = self.family_id(*name);
            let Ok(view) = read::family(&self.tables, self.now, &id, family) else {
                continue;
            };
            if view.created != object.created {
                continue;
            }

            let revoked_at = match &view.dead {
                Some(Refusal::Revoked(by)) if by.cause != RevocationCause::Suspension => {
                    Some(by.position)
                }
                _ => None,
            };
            assert_eq!(
                revoked_at, object.revoked_position,
                "family {name} of {object:?}: {view:?}"
            );
        }

        for (name, object) in &self.sessions {
            let view = read::session(&self.tables, self.now, &id, &session_id(*name));
            let view = view.unwrap();
            let revoked_at = match &view.dead {
                Some(Refusal::Revoked(by)) => Some(by.position),
                _ => None,
            };
            assert_eq!(
                revoked_at, object.revoked_position,
                "session {name} of {object:?}: {view:?}"
            );
        }
    }

    /// Returns the formatted results of all reads, for comparing two states.
    fn read_all(&self) -> Vec<String> {
        let tables = &self.tables;
        let id = tenant();
        let now = self.now;
        let mut results = Vec::new();
        for name in 0..6 {
            let family = self.family_id(name);
            results.push(format!("{:?}", read::family(tables, now, &id, family)));
            let validation =
                read::validate(tables, now, &id, &self.current_token(name), None, None);
            results.push(format!("{validation:?}"));
            let claims = AccessClaims { family: Some(family), ..AccessClaims::default() };
            results.push(format!("{:?}", read::check_access(tables, now, &id, &[claims])));
            let session = session_id(name);
            results.push(format!("{:?}", read::session(tables, now, &id, &session)));
            let claims = AccessClaims { session: Some(session), ..AccessClaims::default() };
            let access = read::check_access(tables, now, &id, &[claims]).unwrap();
            results.push(format!("{access:?}"));
        }

        for subject in ["u1", "u2"] {
            let subject = Some(SubjectId::new(subject).unwrap());
            let query = FamilyQuery { subject, ..FamilyQuery::default() };
            let family_page = read::families(tables, now, &id, &query, None, 100).unwrap();
            results.push(format!("{:?}", family_page.families));
        }

        results
    }
}

fn config() -> ProptestConfig {
    let is_overridden = std::env::var("PROPTEST_CASES").is_ok();
    let default = ProptestConfig::default();
    let cases = if is_overridden { default.cases } else { 128 };
    ProptestConfig { cases, failure_persistence: None, ..default }
}

proptest! {
    #![proptest_config(config())]

    /// A revocation ends exactly the logins that matched at its position, regardless of later
    /// sweeps, updates and rotations.
    #[test]
    fn revocation_ends_exactly_the_logins_matching_at_its_position(
        steps in prop::collection::vec(arbitrary_step(), 1..90),
    ) {
        let mut world = World::new(true);
        let mut counter_checker = LoginCountChecker::default();
        for step in &steps {
            world.step(step);
            world.check();
            counter_checker.update_and_check(&world.tables, world.now);
        }
        counter_checker.check_against_rebuild(&world.tables, world.now);
    }

    /// The sweep records in each matching row that it is revoked. Callers must get the same replies
    /// whether or not the sweep has run.
    #[test]
    fn revocation_sweep_does_not_change_replies(
        steps in prop::collection::vec(arbitrary_step(), 1..90),
    ) {
        let mut swept_world = World::new(true);
        let mut unswept_world = World::new(false);
        for step in &steps {
            prop_assert_eq!(swept_world.step(step), unswept_world.step(step), "step {:?}", step);
            prop_assert_eq!(swept_world.read_all(), unswept_world.read_all(), "step {:?}", step);
        }
    }
}

/// At the limit of active predicates, a further revocation is refused until the oldest predicate is
/// swept. The caller retries with the same request id. A refused retry changes no row, and doesn't
/// advance the sweep.
#[test]
fn predicate_over_the_limit_is_refused_until_a_sweep_finishes() {
    let mut world = World::new(true);
    for name in 0..6 {
        world.step(&Step::Create { name, subject: 1, session: None, ip: name % 4, region: 1 });
    }

    let spec_for = |region: u8, ip: u8| RevocationSpec {
        subject: 0,
        device: 0,
        session: 0,
        ip,
        region,
        created_before_choice: 0,
        client: false,
        exempt_families: Vec::new(),
        exempt_sessions: Vec::new(),
    };

    // Create as many predicates as the limit allows.
    let mut positions = Vec::new();
    for index in 0..limits::PREDICATES_MAX {
        let due_sweep = read::next_revocation_sweep(&world.tables, None).unwrap();
        assert_eq!(
            due_sweep.is_some_and(|due| due.crowded),
            index >= limits::PREDICATES_HIGH_WATERMARK
        );
        // The first predicate matches some families. All later predicates name region 200, which no
        // family has.
        let cut = if index == 0 { spec_for(0, 1) } else { spec_for(200, 3) };
        let reply = world.step(&Step::Revoke { cut, again: false }).unwrap();
        assert!(reply.outcome.is_ok(), "{reply:?}");
        positions.push(reply.position);
    }

    // A predicate beyond the limit on active predicates is refused, however often the request is
    // retried.
    let one_more = Step::Revoke { cut: spec_for(0, 2), again: true };
    for _ in 0..3 {
        let tables_before = world.tables.clone();
        let over_limit_reply = world.step(&one_more).unwrap();
        let retry_after = limits::PREDICATE_RETRY_DELAY;
        assert_eq!(over_limit_reply.outcome, Err(Refusal::SweepsPending { retry_after }));
        assert_eq!(world.tables, tables_before, "a refused revocation must not change any row");
        world.check();
    }

    // A revocation that names only a subject is a cutoff, so the limit on active predicates doesn't
    // apply.
    let by_subject = RevocationSpec { subject: 2, ..spec_for(0, 0) };
    let cutoff_reply = world.step(&Step::Revoke { cut: by_subject, again: false }).unwrap();
    assert!(cutoff_reply.outcome.is_ok(), "a cutoff must not wait for a sweep: {cutoff_reply:?}");

    let sweep_progress = |world: &World, position: Position| {
        let view = read::revocation(&world.tables, T0, &tenant(), position).unwrap();
        view.sweep.unwrap()
    };
    while sweep_progress(&world, positions[0]).done_at.is_none() {
        let retry_reply = world.step(&one_more).unwrap();
        assert!(
            matches!(retry_reply.outcome, Err(Refusal::SweepsPending { .. })),
            "{retry_reply:?}"
        );
        world.step(&Step::Sweep { rows: 2 });
    }
    assert_eq!(sweep_progress(&world, positions[0]).families, 2);
    let all_swept =
        positions.iter().all(|position| sweep_progress(&world, *position).done_at.is_some());
    assert!(all_swept, "one sweep should cover all predicates that were active at its start");

    let accepted_reply = world.step(&one_more).unwrap();
    assert!(
        accepted_reply.outcome.is_ok() && accepted_reply.position > cutoff_reply.position,
        "{accepted_reply:?}"
    );
    world.check();
    assert_eq!(world.step(&one_more), Some(accepted_reply), "a retry should get the cached reply");
}
