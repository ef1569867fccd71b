//! Golden tests for the persistent encodings of entries, rows and tokens in all releases so far.
//!
//! Each line of a golden file holds a name and its bytes in hexadecimal. The bytes of a released
//! format version must never change. For an unreleased or new version, regenerate the files:
//!
//! ```text
//! JETON_GOLDEN=write cargo test --test rules golden
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::access::AccessClaims;
use jeton_core::audit::{ChainId, chain};
use jeton_core::clock::ClockJump;
use jeton_core::codec::{self, DecodeError};
use jeton_core::command::*;
use jeton_core::identity::{ApiKey, Grant, Identity, KeyHash, Role, change_count, identities};
use jeton_core::ids::*;
use jeton_core::issuer::{Issuer, SecretBytes, SigningKey};
use jeton_core::level::{self, Level};
use jeton_core::machine::{Machine, StateMeta};
use jeton_core::member_name::member_names;
use jeton_core::oauth_client::{self, OauthClient, OauthKind, Reach};
use jeton_core::reply::*;
use jeton_core::stream::{AcknowledgedEvents, Delivery, EventPosition, Status, Stream};
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{MemTables, Tables as _};
use jeton_core::text::hex;
use jeton_core::token::{NativeToken, Secret, TokenError, mac, tenant_tag};
use jeton_core::{inspect, read};

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name)
}

/// Asserts that `lines` match the golden file, and returns the file's lines. With
/// `JETON_GOLDEN=write`, writes the file first.
pub fn golden(name: &str, lines: &[(String, String)]) -> Vec<(String, String)> {
    if std::env::var("JETON_GOLDEN").is_ok_and(|mode| mode == "write") {
        let text: String = lines.iter().map(|(name, text)| format!("{name} {text}\n")).collect();
        std::fs::write(path(name), text).unwrap();
    }

    let text = std::fs::read_to_string(path(name)).unwrap();
    let golden_lines = text.lines().map(|line| line.rsplit_once(' ').unwrap());
    let golden_lines: Vec<_> =
        golden_lines.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
    assert_eq!(golden_lines, lines, "{name} changed: this breaks existing data on disk");
    golden_lines
}

struct ReplyCollector(Vec<Reply>);

impl ApplyObserver for ReplyCollector {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.0.push(reply);
    }
    fn event(&mut self, _: Event) {}
}

const TIMESTAMP: UnixMs = UnixMs(1_800_000_000_000);

fn acme() -> TenantId {
    TenantId::new("acme").unwrap()
}

fn token(generation: u64) -> PresentedNativeToken {
    PresentedNativeToken {
        kid: Kid(1),
        family: FamilyId([0xfa; 16]),
        generation: Generation(generation),
        digest: SecretDigest([generation as u8; 16]),
    }
}

fn sample_create_family() -> CreateFamily {
    CreateFamily {
        device: Some(DeviceId::new("phone").unwrap()),
        binding: Binding { jkt: Some(Arc::from("thumbprint")), x5t_s256: None },
        ip: Some(Arc::from("10.0.0.1")),
        attributes: vec![(Arc::from("region"), Arc::from("eu"))],
        payload: Bytes::from_static(b"payload"),
        lifetime: Some(DurationMs::from_secs(86_400)),
        authenticated_at: Some(Position(2_048)),
        cap: Some(FamilyCap {
            max: 3,
            scope: CapScope::SubjectClient,
            policy: CapPolicy::EvictOldest,
        }),
        ..CreateFamily::new(
            FamilyId([0xfa; 16]),
            SecretDigest([0; 16]),
            SubjectId::new("alice").unwrap(),
            ClientId::new("web").unwrap(),
        )
    }
}

fn sample_rotate(generation: u64) -> Rotate {
    Rotate {
        token: token(generation).into(),
        successor: token(generation + 1).digest,
        seal: Bytes::from_static(b"sealed successor"),
        losers: Losers::Replay,
        client: ClientId::new("web").unwrap(),
        binding: Binding { jkt: Some(Arc::from("thumbprint")), x5t_s256: None },
        origin: Origin { device: None, ip: Some(Arc::from("10.0.0.2")) },
    }
}

fn sample_acquire(holder: &str, wait: u64) -> Acquire {
    Acquire {
        lock: LockName::new("refresh").unwrap(),
        holder: HolderId::new(holder).unwrap(),
        ttl: DurationMs(10_000),
        wait: DurationMs(wait),
    }
}

/// Returns the lease that the holder `a` gets if its `Acquire` is the log entry `index`.
fn lease(index: u64) -> LeaseName {
    let Acquire { lock, holder, .. } = sample_acquire("a", 0);
    LeaseName { lock, holder, fence: Position::new(0, LogIndex(index), 0).into() }
}

fn sample_publish(index: u64) -> Publish {
    let sealed = Bytes::from_static(b"sealed result");
    Publish { lease: lease(index), sealed, ttl: DurationMs(30_000), release: false }
}

fn sample_withdraw() -> Withdraw {
    let lock = sample_acquire("a", 0).lock;
    Withdraw { lock, acquire: RequestId([9; 16]), asked: Some(Position(4_096)) }
}

fn put_record(lifetime: Option<DurationMs>) -> PutRecord {
    PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([0xc0; 16]),
        when: PutCondition::Absent,
        value: Bytes::from_static(b"sealed grant"),
        lifetime,
        index: vec![KeyDigest([0xc1; 16])],
        roots: RecordRoots {
            subject: lifetime.and(SubjectId::new("alice").ok()),
            ..RecordRoots::default()
        },
        family: None,
        preconditions: sample_consume().preconditions,
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
        login: None,
    }
}

fn sample_consume() -> Consume {
    let digest = KeyDigest([0xc2; 16]);
    Consume {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([0xc0; 16]),
        preconditions: vec![Precondition { name: Arc::from("client"), digest }],
        guesser: Some(KeyDigest([0xc3; 16])),
        family: Some(FamilyId([0xfa; 16])),
        revoke_on_replay: true,
        keep_value: false,
    }
}

/// Returns the record operations, ordered by their encoding tags.
fn record_operations() -> Vec<(&'static str, Operation)> {
    let Consume { kind, key, .. } = sample_consume();
    let guesser = KeyDigest([0xc3; 16]);
    let attempts =
        AttemptLimits { misses_per_guesser: 3, misses_per_tenant: 100, window: DurationMs(60_000) };
    let settings = RecordKindSettings { on_expiry: OnExpiry::Keep, attempts: Some(attempts) };
    let by = RecordName::Index(KeyDigest([0xc1; 16]));
    let issuer = IssuerId::new("https://client.example").unwrap();
    let expires_at = TIMESTAMP.plus(DurationMs(60_000));
    let set_record_kind = SetRecordKind { kind: kind.clone(), settings, logins: None };
    let look_up = LookUpRecord { kind: kind.clone(), by, guesser };
    let delete = DeleteRecord {
        kind: kind.clone(),
        key,
        version: Some(1),
        created: None,
        reused_from: None,
    };
    let delete_by_index = DeleteRecords { kind: kind.clone(), index: KeyDigest([0xc1; 16]) };
    let collect = CollectExpired { kind: kind.clone(), before: TIMESTAMP, rows_max: 10 };

    vec![
        ("set record kind", Operation::SetRecordKind(set_record_kind)),
        ("put record", Operation::PutRecord(Box::new(put_record(Some(DurationMs::from_secs(60)))))),
        ("look up record", Operation::LookUpRecord(look_up)),
        ("delete record", Operation::DeleteRecord(delete)),
        ("delete records", Operation::DeleteRecords(delete_by_index)),
        ("collect expired", Operation::CollectExpired(collect)),
        ("consume", Operation::Consume(Box::new(sample_consume()))),
        (
            "seen once",
            Operation::SeenOnce(SeenOnce {
                kind,
                issuer,
                key,
                expires_at: expires_at.into(),
                issued_at: None,
            }),
        ),
    ]
}

fn revoke_access_token() -> RevokeAccessToken {
    let jti = Jti::new("jti-1").unwrap();
    let client = ClientId::new("web").unwrap();
    RevokeAccessToken {
        jti,
        client,
        expires_at: Some(TIMESTAMP.plus(DurationMs::from_secs(60)).into()),
    }
}

/// The roles of release 0.2.0.
const ROLES: &[Role] =
    &[Role::AuthServer, Role::ResourceServer, Role::Auditor, Role::Backup, Role::Operator];

fn set_identity(roles: &[Role]) -> SetIdentity {
    let key =
        ApiKey { number: 1, hash: KeyHash([7; 32]), made_at: TIMESTAMP, ends_at: Some(TIMESTAMP) };
    let grant_for_role = |role: Role| Grant { role, tenant: role.is_of_tenants().then(acme) };
    SetIdentity {
        name: IdentityName::new("web").unwrap(),
        identity: Some(Identity {
            certificates: vec![Arc::from("web.example")],
            keys: vec![key],
            grants: roles.iter().copied().map(grant_for_role).collect(),
        }),
        version: 0,
    }
}

/// Returns an example of every operation, ordered by their encoding tags.
fn operations() -> Vec<(&'static str, Operation)> {
    let settings = TenantSettings::default();
    let key = KeyMaterial([7; 32]);
    let update = UpdateFamily {
        family: FamilyId([0xfa; 16]),
        version: 1,
        attributes: Some(Vec::new()),
        payload: None,
        grace: Some(DurationMs::from_secs(60).into()),
    };
    let revoke = RevokeFamily {
        family: FamilyId([0xfb; 16]),
        reason: Some(Arc::from("why")),
        reused_from: None,
    };
    let matching =
        Criteria { subject: Some(SubjectId::new("bob").unwrap()), ..Criteria::default() };
    let revoke_where = Box::new(RevokeWhere { matching, ..RevokeWhere::default() });
    let client = ClientId::new("web").unwrap();
    let subject = SubjectId::new("carol").unwrap();
    let reauthenticate = RequireReauthentication { subject, reason: Some(Arc::from("risk")) };
    let tenant = CreateTenant { settings, key, reuse_name: false };
    let changes = SettingsChange {
        grace_default: Some(DurationMs::from_secs(20)),
        family_lifetime_max: Some(DurationMs::from_secs(10 * 24 * 60 * 60)),
        idle_default: None,
        access_ttl_max: Some(DurationMs::from_secs(60)),
        rotation_burst: Some(4),
        rotations_per_s: Some(0),
        shadow: Some(true),
        families_max_soft: Some(1_000),
        ancestors_max: Some(100),
        grace_until_used: None,
    };
    let session = SessionId::new("sid-1").unwrap();
    let touch_session = TouchSession {
        session: session.clone(),
        version: Some(1),
        attributes: Some(Vec::new()),
        payload: Some(Bytes::from_static(b"more")),
        client: None,
        proof: None,
    };
    let what = Suspendable::Client(ClientId::new("tv").unwrap());
    let suspend = Suspend { what, reason: Some(Arc::from("abuse")) };
    let family = FamilyId([0xfc; 16]);
    let bound_family =
        CreateFamily { family, session: Some(session.clone()), ..sample_create_family() };

    let mut operations = vec![
        ("create tenant", Operation::CreateTenant(tenant)),
        ("set tenant", Operation::SetTenant(SetTenant { changes, version: Some(1) })),
        (
            "rotate tenant key",
            Operation::RotateTenantKey(RotateTenantKey { key: KeyMaterial([8; 32]) }),
        ),
        ("mark key compromised", Operation::MarkKeyCompromised(MarkKeyCompromised { kid: Kid(1) })),
        ("create family", Operation::CreateFamily(Box::new(sample_create_family()))),
        ("rotate", Operation::Rotate(Box::new(sample_rotate(0)))),
        ("touch", Operation::Touch(Touch::new(token(1).into(), false))),
        ("update family", Operation::UpdateFamily(Box::new(update))),
        ("revoke family", Operation::RevokeFamily(revoke)),
        ("revoke token", Operation::RevokeToken(RevokeToken { token: token(9).into(), client })),
        ("revoke where", Operation::RevokeWhere(revoke_where)),
        ("sweep", Operation::Sweep(Sweep { rows_max: 10 })),
        ("digest", Operation::DigestAt),
        ("require reauthentication", Operation::RequireReauthentication(reauthenticate)),
        ("acquire", Operation::Acquire(sample_acquire("a", 0))),
        ("renew", Operation::Renew(Renew { leases: vec![lease(1)] })),
        ("release", Operation::Release(Release { lease: lease(1) })),
        ("publish", Operation::Publish(sample_publish(1))),
        ("withdraw", Operation::Withdraw(sample_withdraw())),
        ("expire leases", Operation::ExpireLeases(Sweep { rows_max: 10 })),
        ("create session", Operation::CreateSession(Box::new(create_session()))),
        ("touch session", Operation::TouchSession(Box::new(touch_session))),
        ("end session", Operation::EndSession(EndSession { session, reason: None })),
        ("suspend", Operation::Suspend(suspend)),
        ("resume", Operation::Resume(Resume { what: Suspendable::Tenant })),
        ("create bound family", Operation::CreateFamily(Box::new(bound_family))),
    ];
    operations.extend(record_operations());
    operations.push(("revoke access token", Operation::RevokeAccessToken(revoke_access_token())));
    operations.push(("transact", Operation::Transact(Box::new(sample_transaction()))));
    operations.push(("set clock back", Operation::SetClockBack(SetClockBack { to: TIMESTAMP })));
    operations.push(("set identity", Operation::SetIdentity(Box::new(set_identity(ROLES)))));
    let name_member = NameMember { member: 1, name: Some(Arc::from("node1.example")) };
    operations.push(("name member", Operation::NameMember(name_member)));
    operations
}

/// Returns examples of two groups of operations, ordered by encoding tag. The first group gained
/// fields after its first release, and the examples set those fields. The second group was added at
/// the same time as those fields.
fn extended_operations() -> Vec<(&'static str, Operation)> {
    let grant = || Some(GrantId::new("consent-1").unwrap());
    let RecordKey { kind, key } = example_record_key();
    let family = FamilyId([0xfd; 16]);
    let create = CreateFamily {
        family,
        grant: grant(),
        parent: Some(FamilyId([0xfa; 16])),
        cap: None,
        code: Some(Box::new(Consume { keep_value: true, guesser: None, ..sample_consume() })),
        ..sample_create_family()
    };
    let proof = Proof {
        methods: vec![Arc::from("pwd"), Arc::from("otp")],
        context: Some(Arc::from("gold")),
        at: Some(TIMESTAMP),
    };
    let session = SessionId::new("sid-2").unwrap();
    let new_session =
        CreateSession { session: session.clone(), proof: Some(proof.clone()), ..create_session() };
    let touch = TouchSession {
        session,
        version: None,
        attributes: None,
        payload: None,
        client: ClientId::new("wiki").ok(),
        proof: Some(proof),
    };
    let mut put = put_record(None);
    put.roots.grant = grant();
    put.ends_at = Some(TIMESTAMP.plus(DurationMs::from_secs(3_600)));
    put.idle = Some(DurationMs::from_secs(60));
    let put_derived_record = PutRecord {
        key: KeyDigest([0xc4; 16]),
        made_from: Some(example_record_key()),
        preconditions: Vec::new(),
        ..put.clone()
    };
    let update = UpdateRecord {
        kind,
        key,
        version: Some(1),
        value: Some(Bytes::from_static(b"new")),
        lifetime: None,
        ends_at: Some(TIMESTAMP.plus(DurationMs::from_secs(1_800))),
        index: Some(vec![KeyDigest([0xc1; 16])]),
        created: None,
    };
    let consume = Consume { guesser: None, family: None, keep_value: true, ..sample_consume() };
    let revoke = RevokeGrant { grant: grant().unwrap(), reason: Some(Arc::from("why")) };

    vec![
        ("put record whole", put.into()),
        ("put record from another", put_derived_record.into()),
        ("update record", Operation::UpdateRecord(Box::new(update))),
        ("create family whole", create.into()),
        ("consume whole", consume.into()),
        ("create session whole", new_session.into()),
        ("touch session whole", touch.into()),
        ("revoke grant", Operation::RevokeGrant(revoke)),
    ]
}

/// Returns the kind and key of the record that `put_record` stores.
fn example_record_key() -> RecordKey {
    let Consume { kind, key, .. } = sample_consume();
    RecordKey { kind, key }
}

#[test]
fn encodings_of_operations_with_fields_added_after_release_are_stable() {
    // First check the log entries: each operation alone, and then inside a transaction.
    let operations = extended_operations();
    let parts = operations
        .iter()
        .filter_map(|(_, operation)| Part::try_from(operation.clone()).ok())
        .collect();
    let transaction = Transact { compare: Vec::new(), then: parts, otherwise: Vec::new() };
    let named_transaction = ("transact", Operation::Transact(Box::new(transaction)));
    let set_support_role = Operation::SetIdentity(Box::new(set_identity(&[Role::Support])));
    let extra_operations = [named_transaction, ("set identity", set_support_role)];
    let entries: Vec<_> = operations.iter().cloned().chain(extra_operations).enumerate().collect();
    let entries =
        entries.into_iter().map(|(index, (name, operation))| (name, entry(index, operation)));
    let entries: Vec<_> = entries.collect();

    let lines: Vec<_> = entries
        .iter()
        .map(|(name, entry)| ((*name).to_owned(), hex::encode(&codec::encode_entry(entry))))
        .collect();

    for ((_, entry), (name, bytes)) in entries.iter().zip(golden("entries-2.txt", &lines)) {
        assert_eq!(codec::decode_entry(&hex::decode(&bytes).unwrap()).unwrap(), *entry, "{name}");
    }

    // Then apply the operations, and check the rows that they write.
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let setup = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_GRANTS),
        Operation::CreateFamily(Box::new(CreateFamily { cap: None, ..sample_create_family() })),
    ];
    let mut replies = ReplyCollector(Vec::new());
    let steps = setup.into_iter().chain(operations.into_iter().map(|(_, operation)| operation));
    for (index, operation) in steps.enumerate() {
        let entry = entry(60 + index, operation);
        machine.apply(&mut tables, LogIndex(index as u64 + 1), &entry, &mut replies).unwrap();
    }

    // Creating the family already consumed the code, so the second use is refused.
    let refused_replies: Vec<_> = replies.0.iter().filter(|reply| reply.outcome.is_err()).collect();
    assert!(matches!(refused_replies[..], [Reply { outcome: Err(Refusal::Already { .. }), .. }]));

    let is_relevant = |key: &[u8]| {
        matches!(inspect::kind_name(key), "record" | "family" | "session" | "grant_cut" | "denied")
    };
    let lines: Vec<_> = tables
        .rows()
        .filter(|(key, _)| is_relevant(key))
        .map(|(key, value)| (hex::encode(key), hex::encode(value)))
        .collect();

    let golden_lines = golden("rows-2.txt", &lines);
    for (key, value) in golden_lines {
        let key = hex::decode(&key).unwrap();
        let value = hex::decode(&value).unwrap();
        inspect::check(&key, &value.clone().into()).unwrap();
        let json = inspect::json(&key, &value.into());
        assert!(!json.contains("damaged"), "{json}");
    }
}

/// Returns a transaction with every comparison and every operation that it may contain.
fn sample_transaction() -> Transact {
    let Consume { kind, key, .. } = sample_consume();
    let record_commands = record_operations().into_iter().map(|(_, operation)| operation);
    let session = create_session();
    let mut then: Vec<_> = record_commands.filter_map(|other| Part::try_from(other).ok()).collect();

    let touch = TouchSession {
        session: session.session.clone(),
        version: None,
        attributes: None,
        payload: None,
        client: None,
        proof: None,
    };
    let update = UpdateFamily {
        family: FamilyId([0xfa; 16]),
        version: 1,
        attributes: None,
        payload: Some(Bytes::new()),
        grace: None,
    };
    let end = EndSession { session: session.session.clone(), reason: None };

    then.extend([
        Part::CreateFamily(Box::new(sample_create_family())),
        Part::Rotate(Box::new(sample_rotate(0))),
        Part::Touch(Touch::new(token(1).into(), false)),
        Part::UpdateFamily(Box::new(update)),
        Part::RevokeFamily(RevokeFamily {
            family: FamilyId([0xfa; 16]),
            reason: None,
            reused_from: None,
        }),
        Part::CreateSession(Box::new(session)),
        Part::TouchSession(Box::new(touch)),
        Part::EndSession(end),
    ]);

    let LeaseName { lock, fence, .. } = lease(1);
    let compare = vec![
        Comparison::RecordVersion { kind: kind.clone(), key, version: 1, created: None },
        Comparison::RecordExists { kind: kind.clone(), key },
        Comparison::RecordAbsent { kind, key },
        Comparison::FamilyAlive { family: FamilyId([0xfa; 16]) },
        Comparison::LockHeld { lock, fence },
    ];

    let otherwise = vec![Part::Touch(Touch::new(token(1).into(), false))];
    Transact { compare, then, otherwise }
}

fn create_session() -> CreateSession {
    CreateSession {
        session: SessionId::new("sid-1").unwrap(),
        subject: SubjectId::new("alice").unwrap(),
        device: Some(DeviceId::new("laptop").unwrap()),
        attributes: vec![(Arc::from("acr"), Arc::from("2"))],
        payload: Bytes::from_static(b"payload"),
        lifetime: Some(DurationMs::from_secs(86_400)),
        idle: Some(DurationMs::from_secs(3_600)),
        authenticated_at: None,
        proof: None,
    }
}

/// Wraps `operation` in a log entry for the tenant `acme`, with a fixed timestamp.
pub fn entry(request_number: usize, operation: Operation) -> Entry {
    let request_name =
        RequestName { id: RequestId([request_number as u8; 16]), age: DurationMs(5) };
    let command =
        Command { tenant: Some(acme()), request: Some(request_name), operation, caller: None };
    Entry::new(TIMESTAMP, DurationMs(2), vec![Arc::new(command)])
}

#[test]
fn entry_encodings_are_stable() {
    let entries = operations().into_iter().enumerate();
    let entries: Vec<_> =
        entries.map(|(index, (name, operation))| (name, entry(index, operation))).collect();

    let lines: Vec<_> = entries
        .iter()
        .map(|(name, entry)| ((*name).to_owned(), hex::encode(&codec::encode_entry(entry))))
        .collect();

    let golden_lines = golden("entries-1.txt", &lines);
    for ((_, entry), (name, bytes)) in entries.iter().zip(golden_lines) {
        assert_eq!(codec::decode_entry(&hex::decode(&bytes).unwrap()).unwrap(), *entry, "{name}");
    }
}

/// Builds a state with many kinds of rows: a tenant, its keys, cutoffs, a suspension, a session,
/// families, cached replies, a lock with a waiter and a result, and all indexes. One family has
/// been rotated often enough to fill its ring buffer of recent tokens.
fn populated_state() -> (Machine, MemTables) {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();

    // These are indexes into `operations()`. Index 5 is `Rotate`, which must present the next
    // generation each time.
    let order = [0, 2, 3, 4, 5, 5, 5, 5, 5, 5, 7, 10, 13, 20, 21, 25, 22, 23];
    let mut replies = ReplyCollector(Vec::new());
    for (step, operation_index) in order.into_iter().enumerate() {
        let next_operation = match operation_index {
            5 => Operation::Rotate(Box::new(sample_rotate(step as u64 - 4))),
            other => operations().swap_remove(other).1,
        };
        let index = LogIndex(step as u64 + 1);
        machine.apply(&mut tables, index, &entry(step, next_operation), &mut replies).unwrap();
    }

    // Add a held lock with a waiter and a result, and a revoked access token.
    let next_index = order.len() as u64 + 1;
    let extra_operations = [
        Operation::Acquire(sample_acquire("a", 0)),
        Operation::Acquire(sample_acquire("b", 60_000)),
        Operation::Publish(sample_publish(next_index)),
        Operation::RevokeAccessToken(revoke_access_token()),
    ];
    for (offset, operation) in (0..).zip(extra_operations) {
        let entry = entry(40 + offset, operation);
        let index = LogIndex(next_index + offset as u64);
        machine.apply(&mut tables, index, &entry, &mut replies).unwrap();
    }
    assert!(replies.0.iter().all(|reply| reply.outcome.is_ok()), "{:?}", replies.0);

    // Add a record kind, a record, a failed lookup, a one-time proof and a bulk deletion.
    let records = record_operations();
    let records = [0, 1, 2, 7, 4].map(|at| records[at].1.clone());
    for (offset, what) in (0..).zip(records) {
        let index = LogIndex(next_index + 10 + offset as u64);
        let mut record_operation = what;
        if let Operation::LookUpRecord(operation) = &mut record_operation {
            operation.by = RecordName::Key(KeyDigest([0; 16]));
        }
        machine
            .apply(&mut tables, index, &entry(50 + offset, record_operation), &mut replies)
            .unwrap();
    }

    (machine, tables)
}

#[test]
fn command_reports_its_encoded_size() {
    for (name, operation) in operations() {
        let with_command = entry(0, operation);
        let empty_entry = Entry { commands: Vec::new(), ..with_command.clone() };
        let command_bytes =
            codec::encode_entry(&with_command).len() - codec::encode_entry(&empty_entry).len();
        assert_eq!(
            codec::CommandRequirements::new(&with_command.commands[0]).bytes,
            command_bytes,
            "{name}"
        );
    }
}

#[test]
fn row_encodings_are_stable_and_decode() {
    let (machine, tables) = populated_state();
    let mut lines: Vec<_> =
        tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    lines.push(("meta".to_owned(), hex::encode(&codec::encode(machine.meta()))));

    let mut golden_lines = golden("rows-1.txt", &lines);
    let (_, meta) = golden_lines.pop().unwrap();
    let meta: StateMeta = codec::decode(&hex::decode(&meta).unwrap(), 1_024).unwrap();

    // The golden rows form a state that accepts further commands.
    let mut tables = MemTables::new();
    golden_lines.iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let rows = tables.rows().map(|(key, value)| row_digest(key, value));
    assert_eq!(rows.fold(0, u128::wrapping_add), meta.rows);
    assert_eq!(meta.digest().to_string(), machine.meta().digest().to_string());

    let family = FamilyId([0xfa; 16]);
    let view = read::family(&tables, TIMESTAMP, &acme(), family).unwrap();
    assert_eq!((view.generation, view.version), (Generation(6), 2));

    let mut replies = ReplyCollector(Vec::new());
    let next_entry = entry(99, Operation::Rotate(Box::new(sample_rotate(6))));
    Machine::restore(&meta).apply(&mut tables, LogIndex(100), &next_entry, &mut replies).unwrap();
    assert!(matches!(&replies.0[0].outcome, Ok(Success::Rotated(_))));
}

/// An older release detects an unsupported level from this entry and this row, so their encodings
/// must never change.
#[test]
fn level_encoding_is_stable() {
    let command = Command {
        tenant: None,
        request: None,
        operation: Operation::RaiseLevel(Level(1)),
        caller: None,
    };
    let entry = Entry { commands: vec![Arc::new(command)], ..entry(0, Operation::DigestAt) };
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    machine.apply(&mut tables, LogIndex(1), &entry, &mut ReplyCollector(Vec::new())).unwrap();

    let mut lines = vec![("raise level".to_owned(), hex::encode(&codec::encode_entry(&entry)))];
    lines.extend(tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let golden_lines = golden("levels-1.txt", &lines);

    // The golden bytes must decode to the same entry and level.
    assert_eq!(codec::decode_entry(&hex::decode(&golden_lines[0].1).unwrap()).unwrap(), entry);
    let mut tables = MemTables::new();
    tables.put(hex::decode(&golden_lines[1].0).unwrap(), hex::decode(&golden_lines[1].1).unwrap());
    assert_eq!(level::in_force(&tables).unwrap(), Level(1));
}

#[test]
fn identity_and_member_name_encodings_are_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let name_member = NameMember { member: 1, name: Some(Arc::from("node1.example")) };
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let steps = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_IDENTITIES),
        Operation::SetIdentity(Box::new(set_identity(ROLES))),
        Operation::NameMember(name_member),
    ];

    for (index, operation) in (1..).zip(steps) {
        machine
            .apply(
                &mut tables,
                LogIndex(index),
                &entry(0, operation),
                &mut ReplyCollector(Vec::new()),
            )
            .unwrap();
    }

    let is_relevant = |key: &[u8]| matches!(inspect::kind_name(key), "identity" | "member_name");
    let lines: Vec<_> = tables
        .rows()
        .filter(|(key, _)| is_relevant(key))
        .map(|(key, value)| (hex::encode(key), hex::encode(value)))
        .collect();
    let golden_lines = golden("identities-1.txt", &lines);

    // Read the identity and the member name back from the golden rows.
    let mut tables = MemTables::new();
    golden_lines.iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let stored_identities = identities(&tables).unwrap();
    assert_eq!(Some(&stored_identities[0].1.identity), set_identity(ROLES).identity.as_ref());
    assert_eq!(change_count(&tables).unwrap(), 1);
    assert_eq!(member_names(&tables).unwrap()[&1], Arc::from("node1.example"));
}

#[test]
fn audit_log_progress_encoding_is_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let key = KeyMaterial([0xa5; 32]);
    let code = Mac([0xc0; 16]);
    let audit_progress = NoteAudit { node: 2, key: key.clone(), sequence: 300, code };
    let steps =
        [Operation::RaiseLevel(Level::OF_AUDIT), Operation::NoteAudit(audit_progress.clone())];
    let entries = steps.map(|operation| entry(0, operation));

    for (index, entry) in (1..).zip(&entries) {
        machine
            .apply(&mut tables, LogIndex(index), entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let bytes = hex::encode(&codec::encode_entry(&entries[1]));
    let mut lines = vec![("note audit".to_owned(), bytes)];
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "audit");
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let golden_lines = golden("audit-1.txt", &lines);

    // Read the entry and the head of the audit chain back from the golden bytes.
    assert_eq!(codec::decode_entry(&hex::decode(&golden_lines[0].1).unwrap()).unwrap(), entries[1]);
    let mut tables = MemTables::new();
    tables.put(hex::decode(&golden_lines[1].0).unwrap(), hex::decode(&golden_lines[1].1).unwrap());
    let id = ChainId::from_key(&key);
    assert_eq!(chain(&tables, id).unwrap().map(|head| (head.node, head.sequence)), Some((2, 300)));

    // The JSON shows the chain's id, but not its secret key, whose bytes are 165 (0xa5).
    let json = inspect::json(
        &hex::decode(&golden_lines[1].0).unwrap(),
        &hex::decode(&golden_lines[1].1).unwrap().into(),
    );
    assert!(json.contains(&id.to_string()) && !json.contains("165"), "{json}");
}

#[test]
fn oauth_client_encoding_is_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let secret =
        ApiKey { number: 1, hash: KeyHash([7; 32]), made_at: TIMESTAMP, ends_at: Some(TIMESTAMP) };
    let set_client = SetOauthClient {
        tenant: acme(),
        id: ClientId::new("api").unwrap(),
        client: Some(OauthClient {
            kind: OauthKind::ResourceServer { audience: Arc::from("https://api") },
            revoke: Reach::Own,
            introspect: Reach::Any,
            access_token_kind: Some(RecordKind::new("at").unwrap()),
            secrets: vec![secret],
        }),
        version: 0,
    };

    let steps = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_OAUTH_CLIENTS),
        Operation::SetOauthClient(Box::new(set_client.clone())),
    ];
    let entries = steps.map(|operation| entry(0, operation));
    for (index, entry) in (1..).zip(&entries) {
        machine
            .apply(&mut tables, LogIndex(index), entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let bytes = hex::encode(&codec::encode_entry(&entries[2]));
    let mut lines = vec![("set oauth client".to_owned(), bytes)];
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "oauth_client");
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let golden_lines = golden("oauth-1.txt", &lines);

    // Read the entry and the client back from the golden bytes.
    assert_eq!(codec::decode_entry(&hex::decode(&golden_lines[0].1).unwrap()).unwrap(), entries[2]);
    let mut tables = MemTables::new();
    golden_lines[1..].iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let stored_client =
        oauth_client::get(&tables, &set_client.tenant, &set_client.id).unwrap().unwrap();
    assert_eq!((Some(stored_client.client), stored_client.version), (set_client.client, 1));
    assert_eq!(oauth_client::page(&tables, None, None).unwrap().len(), 1);
}

#[test]
fn issuer_and_stream_encodings_are_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let key = SigningKey {
        id: "k1".into(),
        private: SecretBytes(vec![165; 3]),
        signs_from: TIMESTAMP,
        ends_at: Some(TIMESTAMP),
    };
    let url = "https://id.example".into();
    let endpoints = "https://jeton.example".into();
    let issuer = Some(Issuer { url, endpoints, keys: vec![key] });

    let authorization = Some(SecretBytes(b"Bearer secret".to_vec()));
    let stream = Stream {
        owner: "rp".into(),
        audience: "https://rp.example".into(),
        delivery: Delivery::Push { url: "https://rp.example/events".into(), authorization },
        events: vec!["https://event".into()],
        description: "told".into(),
        status: Status::Enabled,
        reason: "none".into(),
        pairwise: false,
        opaque_subjects: false,
        redirected: false,
    };

    let id = StreamId::new("s").unwrap();
    let acknowledged = AcknowledgedEvents {
        through: EventPosition { position: Position(9_000), part: 7 },
        at: TIMESTAMP,
        ahead: vec![EventPosition { position: Position(9_001), part: 2 }],
    };

    let claims = AccessClaims {
        jti: Some(Jti::new("t").unwrap()),
        subject: Some(SubjectId::new("alice").unwrap()),
        client: Some(ClientId::new("web").unwrap()),
        issued_at: Some(TIMESTAMP.into()),
        ..AccessClaims::default()
    };
    let signal = Signal {
        subject: claims.subject.clone(),
        stream: Some(id.clone()),
        event: "https://event".into(),
        details: "{}".into(),
    };
    let tenant_id = acme;
    let set_stream =
        SetStream { tenant: tenant_id(), id: id.clone(), stream: Some(stream), version: 0 };

    let steps = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_SIGNALS),
        Operation::SetIssuer(Box::new(SetIssuer { tenant: tenant_id(), issuer, version: 0 })),
        Operation::SetStream(Box::new(set_stream)),
        Operation::AcknowledgeEvents(Box::new(AcknowledgeEvents {
            tenant: tenant_id(),
            id,
            acknowledged,
        })),
        Operation::TrackAccessToken(Box::new(TrackAccessToken { claims, expires_at: None })),
        Operation::SendSignal(Box::new(signal)),
    ];
    let entries = steps.into_iter().enumerate().map(|(index, operation)| entry(index, operation));
    let entries: Vec<_> = entries.collect();

    for (index, entry) in (1..).zip(&entries) {
        machine
            .apply(&mut tables, LogIndex(index), entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let operation_name = |entry: &Entry| entry.commands[0].operation.name().to_owned();
    let bytes = |entry: &Entry| hex::encode(&codec::encode_entry(entry));
    let mut lines: Vec<_> =
        entries[2..].iter().map(|entry| (operation_name(entry), bytes(entry))).collect();
    let kinds = ["issuer", "stream", "heard", "tracked", "feed"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let golden_lines = golden("signals-1.txt", &lines);

    // The golden file holds five log entries, followed by the rows that they wrote.
    let (commands, rows) = golden_lines.split_at(5);
    for ((_, bytes), entry) in commands.iter().zip(&entries[2..]) {
        assert_eq!(codec::decode_entry(&hex::decode(bytes).unwrap()).unwrap(), *entry);
    }
    assert_eq!(rows.len(), 6, "expected two `tracked` rows, and one row of each other kind");

    // The JSON must hide the bearer token and the private key, whose bytes are 165.
    for (key, value) in rows {
        let key = hex::decode(key).unwrap();
        let value = hex::decode(value).unwrap().into();
        let json = inspect::json(&key, &value);
        let hides_secrets = !json.contains("secret") && !json.contains("165");
        assert!(hides_secrets && !json.contains("damaged"), "{json}");
    }
}

/// Covers the kinds of rows that the golden files of the tests above don't contain. To cover a new
/// kind, add operations that write such a row to `steps`, and its name to `kinds`.
#[test]
fn miscellaneous_row_encodings_are_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let revoke = |ip: &str| {
        let matching = Criteria { ip: Some(ip.parse().unwrap()), ..Criteria::default() };
        Operation::RevokeWhere(Box::new(RevokeWhere { matching, ..RevokeWhere::default() }))
    };

    // The first of the two revocations in `steps` becomes log entry 4. The test runs the sweep of
    // that revocation, and leaves the sweep of the second revocation pending.
    let revocation = Position::new(0, LogIndex(4), 0);
    let sweep = SweepRevocation { tenant: acme(), revocation, rows_max: 10 };
    let subject = SubjectId::new("bob").unwrap();
    let erase = EraseSubject { tenant: acme(), subject, place: None, rows_max: 10 };

    let steps = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_OAUTH_CLIENTS),
        CreateFamily { opaque: true, ..sample_create_family() }.into(),
        revoke("10.0.0.0/8"),
        Operation::SweepRevocation(sweep.clone()),
        Operation::SweepRevocation(sweep),
        revoke("192.0.2.0/24"),
        Operation::EraseSubject(Box::new(erase)),
    ];

    let mut replies = ReplyCollector(Vec::new());
    for (step, operation) in steps.into_iter().enumerate() {
        let index = LogIndex(step as u64 + 1);
        machine.apply(&mut tables, index, &entry(step, operation), &mut replies).unwrap();
    }
    assert!(replies.0.iter().all(|reply| reply.outcome.is_ok()), "{:?}", replies.0);

    let kinds = ["predicate", "ancestor", "revocation", "erased"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    golden("rows-3.txt", &lines);
}

#[test]
fn tenant_tombstone_encoding_is_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let delete = Operation::DeleteTenant(DeleteTenant { tenant: acme(), rows_max: 1 });
    let steps = [Operation::CreateTenant(tenant), Operation::RaiseLevel(Level::OF_BUDGETS), delete];

    for (step, operation) in steps.into_iter().enumerate() {
        let index = LogIndex(step as u64 + 1);
        let entry = entry(step, operation);
        machine.apply(&mut tables, index, &entry, &mut ReplyCollector(Vec::new())).unwrap();
    }

    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "deleted_tenant");
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    golden("rows-deleted-tenant.txt", &lines);
}

#[test]
fn local_checks_setting_encoding_is_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut lines = Vec::new();
    let [first, second] = ["session", "at"].map(|kind| RecordKind::new(kind).unwrap());
    let changes =
        [SetLocalChecks::Off, SetLocalChecks::On(vec![first]), SetLocalChecks::AddKind(second)];

    for (step, set) in changes.into_iter().enumerate() {
        let index = LogIndex(step as u64 + 1);
        let entry = entry(step, Operation::SetLocalChecks(set));
        machine.apply(&mut tables, index, &entry, &mut ReplyCollector(Vec::new())).unwrap();
        lines.push((format!("entry {step}"), hex::encode(&codec::encode_entry(&entry))));
    }

    lines.extend(tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("local-checks.txt", &lines);
}

#[test]
fn trust_encodings_are_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut lines = Vec::new();
    let peer_address = "node2.example:7402".to_owned();
    let claim = InvitationClaim { key: [2; 32], retry_digest: [3; 32], peer_address };
    let changes = [
        ChangeTrust::RequireAccessControl(true),
        ChangeTrust::Found { node: 1, key: [1; 32] },
        ChangeTrust::CancelInvitations,
        ChangeTrust::Rekey { version: 3 },
        ChangeTrust::Invite { digest: [4; 32], stays_learner: true },
        ChangeTrust::Claim { digest: [4; 32], claim: Box::new(claim) },
        ChangeTrust::Bind { node: 2, key: [2; 32] },
        ChangeTrust::Remove { node: 3 },
        ChangeTrust::ExpireInvitations,
    ];

    for (step, change) in changes.into_iter().enumerate() {
        let index = LogIndex(step as u64 + 1);
        let entry = entry(step, Operation::ChangeTrust(change));
        machine.apply(&mut tables, index, &entry, &mut ReplyCollector(Vec::new())).unwrap();
        lines.push((format!("entry {step}"), hex::encode(&codec::encode_entry(&entry))));
    }

    lines.extend(tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("trust-1.txt", &lines);
}

#[test]
fn encodings_of_revocation_feed_rows_and_related_indexes_are_stable() {
    let state = crate::feed::state_with_all_feed_rows();
    let first_row = |kind: &str| {
        let mut rows = state.tables.rows();
        let (key, value) = rows.find(|(key, _)| inspect::kind_name(key) == kind).expect(kind);
        (hex::encode(key), hex::encode(value))
    };
    let kinds = ["report", "feed_start", "exchange", "exchange_index", "device_session"];
    assert_eq!(golden("reports-1.txt", &kinds.map(first_row)).len(), kinds.len());
}

#[test]
fn stored_requests_of_old_rotations_have_a_stable_encoding_and_expire() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut index = 0;
    let mut apply = |tables: &mut MemTables, after_s, operation| {
        index += 1;
        let mut entry = entry(index, operation);
        entry.stamp = TIMESTAMP.plus(DurationMs::from_secs(after_s));
        let mut replies = ReplyCollector(Vec::new());
        machine.apply(tables, LogIndex(index as u64), &entry, &mut replies).unwrap();
        assert!(replies.0[0].outcome.is_ok(), "{:?}", replies.0);
    };

    let rows = |tables: &MemTables| -> Vec<_> {
        let kinds = ["family", "trail_page"];
        let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
        rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect()
    };

    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    apply(&mut tables, 0, Operation::CreateTenant(tenant));
    apply(&mut tables, 0, Operation::RaiseLevel(Level::OF_BUDGETS));
    apply(&mut tables, 0, CreateFamily { lifetime: None, ..sample_create_family() }.into());

    // A family's trail stores the requests of old rotations, to recognize their retries. Rotate
    // often enough that the trail overflows from the family's row into a separate row.
    for generation in 0..22 {
        apply(&mut tables, generation, Operation::Rotate(Box::new(sample_rotate(generation))));
    }

    let golden_lines = golden("trails-1.txt", &rows(&tables));
    assert_eq!(golden_lines.len(), 2);

    // Advance in small steps, because a clock jump delays the sweep.
    for minutes in 1..=25 * 60 {
        apply(&mut tables, minutes * 60, Operation::Sweep(Sweep { rows_max: 100 }));
    }

    let remaining_rows = rows(&tables);
    assert_eq!(remaining_rows.len(), 1, "the page has expired");
    let payload = hex::encode(&sample_create_family().payload);
    assert!(
        remaining_rows[0].1.ends_with(&payload) && !golden_lines[0].1.ends_with(&payload),
        "the sweep should remove the trail that follows the payload in the family's row"
    );
}

#[test]
fn encodings_for_logging_out_all_users_and_declaring_record_kinds_are_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let revoke = |all_users| RevokeWhere { all_users, ..RevokeWhere::default() };
    let kind = RecordKind::new("lockout").unwrap();
    let settings = RecordKindSettings::default();
    let operations = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_LOGIN_KINDS),
        Operation::RevokeWhere(Box::new(revoke(false))),
        Operation::RevokeWhere(Box::new(revoke(true))),
        Operation::SetRecordKind(SetRecordKind { kind, settings, logins: Some(false) }),
    ];

    let mut lines = Vec::new();
    for (step, operation) in operations.into_iter().enumerate() {
        lines.push((format!("operation {step}"), hex::encode(&codec::encode(&operation))));
        let index = LogIndex(step as u64 + 1);
        machine
            .apply(&mut tables, index, &entry(step, operation), &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let kinds = ["tenant", "record_kind"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("all-users-1.txt", &lines);
}

#[test]
fn encoding_of_a_tenant_created_with_the_reuse_name_option_is_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let settings = TenantSettings::default();
    let create = CreateTenant { settings, key: KeyMaterial([7; 32]), reuse_name: true };
    let mut lines = vec![("create".to_owned(), hex::encode(&codec::encode(&create)))];
    let operations = [
        Operation::RaiseLevel(Level::OF_REUSED_TENANT_NAMES),
        Operation::CreateTenant(create),
        Operation::DeleteTenant(DeleteTenant { tenant: acme(), rows_max: 100 }),
    ];

    for (step, operation) in operations.into_iter().enumerate() {
        let index = LogIndex(step as u64 + 1);
        machine
            .apply(&mut tables, index, &entry(step, operation), &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "deleted_tenant");
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("reused-tenant-name-1.txt", &lines);
}

#[test]
fn cutoff_of_a_subject_revoked_more_than_once_has_a_stable_encoding() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };

    let revoke = |reason: &str| {
        let subject = Some(SubjectId::new("bob").unwrap());
        let matching = Criteria { subject, ..Criteria::default() };
        let revoke = RevokeWhere { matching, reason: Some(reason.into()), ..Default::default() };
        Operation::RevokeWhere(Box::new(revoke))
    };

    let raise_level = Operation::RaiseLevel(Level::OF_BUDGETS);
    let steps = [Operation::CreateTenant(tenant), raise_level, revoke("first"), revoke("second")];
    let mut replies = ReplyCollector(Vec::new());
    for (step, operation) in steps.into_iter().enumerate() {
        let index = LogIndex(step as u64 + 1);
        machine.apply(&mut tables, index, &entry(step, operation), &mut replies).unwrap();
    }

    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key).ends_with("cutoff"));
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    assert_eq!(lines.len(), 2);
    golden("repeated-cutoff-1.txt", &lines);
}

#[test]
fn revoking_unknown_tokens_writes_one_row_of_bounded_size_and_stable_encoding() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };

    let revoke = |last_byte: u8| {
        let token =
            PresentedRefreshToken::Opaque(SecretDigest(u128::from(last_byte).to_be_bytes()));
        Operation::RevokeToken(RevokeToken { token, client: ClientId::new("web").unwrap() })
    };

    let setup = [Operation::CreateTenant(tenant), Operation::RaiseLevel(Level::OF_BUDGETS)];
    let mut replies = ReplyCollector(Vec::new());
    for (step, operation) in setup.into_iter().chain((0..20).map(revoke)).enumerate() {
        let index = LogIndex(step as u64 + 1);
        machine.apply(&mut tables, index, &entry(step, operation), &mut replies).unwrap();
    }

    // Twenty tokens were revoked, but the row must be smaller than ten of their 16-byte digests.
    // The factor 2 is there because `row` is hexadecimal text.
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "unknown_tokens");
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    assert!(matches!(&lines[..], [(_, row)] if row.len() < 2 * 10 * 16), "{lines:?}");
    golden("unknown-tokens-1.txt", &lines);
}

/// An issued access token contains its index in the status list, so the order in which indices are
/// assigned must never change.
#[test]
fn status_list_indices_are_evenly_spread_and_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };

    let private = SecretBytes(vec![165; 3]);
    let signs_from = TIMESTAMP;
    let key = SigningKey { id: "k1".into(), private, signs_from, ends_at: None };
    let url = "https://id.example".into();
    let endpoints = "https://jeton.example".into();
    let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
    let token = || TrackAccessToken { claims: AccessClaims::default(), expires_at: None };

    let steps = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_SHUFFLED_LISTS),
        Operation::SetIssuer(Box::new(SetIssuer { tenant: acme(), issuer, version: 0 })),
    ];
    let tokens = (0..1_000).map(|_| Operation::TrackAccessToken(Box::new(token())));

    let mut replies = ReplyCollector(Vec::new());
    for (index, operation) in (1..).zip(steps.into_iter().chain(tokens)) {
        let id = RequestId(u128::from(index).to_be_bytes());
        let request = Some(RequestName { id, age: DurationMs(1) });
        let commands =
            vec![Arc::new(Command { tenant: Some(acme()), request, operation, caller: None })];
        let entry = Entry::new(TIMESTAMP, DurationMs(1), commands);
        machine.apply(&mut tables, LogIndex(index), &entry, &mut replies).unwrap();
    }

    // Divide the list into 16 equal ranges. Each should get about 62 of the 1,000 tokens.
    let index = |reply: &Reply| match &reply.outcome {
        Ok(Success::AccessTokenTracked(reference)) => reference.index,
        other => panic!("{other:?}"),
    };
    let indices: Vec<u32> = replies.0[3..].iter().map(index).collect();
    let mut tokens_per_range = [0; 16];
    indices.iter().for_each(|index| tokens_per_range[*index as usize >> 16] += 1);
    assert!(
        tokens_per_range.iter().all(|tokens| (30..100).contains(tokens)),
        "{tokens_per_range:?}"
    );

    let first_indices = indices.iter().take(20).enumerate();
    let mut lines: Vec<_> = first_indices
        .map(|(number, value)| (format!("index {number}"), value.to_string()))
        .collect();
    let allocation_row =
        tables.rows().find(|(key, _)| inspect::kind_name(key) == "tracked").unwrap();
    lines.push((hex::encode(allocation_row.0), hex::encode(allocation_row.1)));
    golden("status-lists-1.txt", &lines);
}

#[test]
fn every_row_kind_has_a_golden_example_that_decodes() {
    let mut missing_kinds: Vec<&str> = inspect::kinds().collect();
    for file in std::fs::read_dir(path("")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for (key, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            // Only lines that hold a row have a hexadecimal key instead of a name.
            let (Some(key), Some(value)) = (hex::decode(key), hex::decode(value)) else { continue };
            let json = inspect::json(&key, &value.into());
            assert!(!json.contains("damaged"), "{json}");
            missing_kinds.retain(|kind| *kind != inspect::kind_name(&key));
        }
    }

    assert!(missing_kinds.is_empty(), "no golden file has a row of these kinds: {missing_kinds:?}");
}

#[test]
fn encodings_of_service_interruptions_and_the_grace_setting_are_stable() {
    let settings = TenantSettings { grace_until_used: true, ..TenantSettings::default() };
    let operations = [
        Operation::RaiseLevel(Level::OF_INTERRUPTED_GRACE),
        Operation::CreateTenant(CreateTenant {
            settings,
            key: KeyMaterial([7; 32]),
            reuse_name: false,
        }),
        Operation::Suspend(Suspend { what: Suspendable::Tenant, reason: None }),
        Operation::Resume(Resume { what: Suspendable::Tenant }),
    ];

    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    for (index, operation) in (1..).zip(operations) {
        let mut entry = entry(index as usize, operation);
        entry.stamp = entry.stamp.plus(DurationMs::from_secs(10 * index));
        machine
            .apply(&mut tables, LogIndex(index), &entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let lines: Vec<_> = tables
        .rows()
        .filter(|(key, _)| ["tenant", "outages", "resumed"].contains(&inspect::kind_name(key)))
        .map(|(key, value)| (hex::encode(key), hex::encode(value)))
        .collect();
    assert_eq!(golden("interruptions-1.txt", &lines).len(), 3);
}

#[test]
fn encodings_of_login_records_thefts_and_revokers_are_stable() {
    let login = PutRecord {
        when: PutCondition::Always,
        roots: RecordRoots { subject: SubjectId::new("alice").ok(), ..RecordRoots::default() },
        login: Some(RecordLogin { ip: Some("192.0.2.1".into()), anonymous: false }),
        ..put_record(Some(DurationMs::from_secs(60)))
    };
    let reused_from = Some(Box::new(Origin { device: None, ip: Some("203.0.113.7".into()) }));
    let theft = DeleteRecord {
        kind: login.kind.clone(),
        key: login.key,
        version: None,
        created: None,
        reused_from: reused_from.clone(),
    };
    let operations = [
        Operation::RaiseLevel(Level::OF_LOGIN_RECORDS),
        crate::fixture::tenant(),
        login.clone().into(),
        theft.into(),
        login.into(),
        Operation::Touch(Touch::new(token(1).into(), true)),
        RevokeFamily { family: FamilyId([1; 16]), reason: None, reused_from }.into(),
        Suspend { what: Suspendable::Tenant, reason: None }.into(),
    ];

    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut lines = Vec::new();
    for (index, operation) in (1..).zip(operations) {
        let mut entry = entry(index as usize, operation);
        Arc::make_mut(&mut entry.commands[0]).caller = Some("helpdesk".into());
        let bytes = jeton_core::codec::encode_entry(&entry);
        assert_eq!(jeton_core::codec::decode_entry(&bytes).unwrap(), entry);
        lines.push((format!("entry-{index}"), hex::encode(&bytes)));
        machine
            .apply(&mut tables, LogIndex(index), &entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let rows =
        tables.rows().filter(|(key, _)| ["record", "revoker"].contains(&inspect::kind_name(key)));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    assert_eq!(golden("login-records-1.txt", &lines).len(), 11);
}

#[test]
fn encodings_of_clock_offsets_and_failure_reports_are_stable() {
    let cut = |matching| RevokeWhere { matching, ..RevokeWhere::default() };
    let subject = Criteria { subject: SubjectId::new("alice").ok(), ..Criteria::default() };
    let older = Criteria { created_before: Some(TIMESTAMP), ..Criteria::default() };
    let report = Touch { token: token(1).into(), undelivered: true, only_own_rotation: true };
    let operations = [
        Operation::RaiseLevel(Level::OF_CLOCK_OFFSETS),
        crate::fixture::tenant(),
        Operation::RevokeWhere(Box::new(cut(subject))),
        Operation::RevokeWhere(Box::new(cut(older))),
        Operation::Touch(report),
    ];

    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut lines = Vec::new();
    for (index, operation) in (1..).zip(operations) {
        let mut entry = entry(index as usize, operation);
        entry.hosts_ahead_ms = if index > 1 { 9_000 } else { 0 };
        entry.refuses_rotations = index > 2;
        let bytes = codec::encode_entry(&entry);
        assert_eq!(codec::decode_entry(&bytes).unwrap(), entry);
        lines.push((format!("entry-{index}"), hex::encode(&bytes)));
        machine
            .apply(&mut tables, LogIndex(index), &entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let kinds = ["clock_offset", "cutoff", "predicate", "feed"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    assert_eq!(golden("clock-offsets-1.txt", &lines).len(), 9);
}

#[test]
fn clock_jump_encoding_is_stable() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let raise_level_entry = entry(0, Operation::RaiseLevel(Level::OF_CLOCK));
    let mut entry_after_jump = entry(1, Operation::DigestAt);
    entry_after_jump.stamp = entry_after_jump.stamp.plus(DurationMs::from_secs(3_600));
    for (index, entry) in (1..).zip([raise_level_entry, entry_after_jump]) {
        machine
            .apply(&mut tables, LogIndex(index), &entry, &mut ReplyCollector(Vec::new()))
            .unwrap();
    }

    let lines: Vec<_> =
        tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    let golden_lines = golden("clock-1.txt", &lines);

    // Check that the recorded one-hour clock jump can be decoded from the rows in the golden file.
    let mut tables = MemTables::new();
    golden_lines.iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let jump = ClockJump::last(&tables).unwrap().unwrap();
    assert_eq!(jump.to.since(jump.from), DurationMs::from_secs(3_600));
}

#[test]
fn token_text_format_is_stable() {
    let key = KeyMaterial(std::array::from_fn(|index| index as u8));
    let secret = Secret::new([0x5e; 32]);
    let family = FamilyId([0xfa; 16]);
    let generation = Generation(258);
    let tenant_tag = tenant_tag(&acme());
    let mac = mac::compute(&key, &acme(), family, generation, secret.digest());
    let token = NativeToken { kid: Kid(3), tenant_tag, family, generation, secret, mac };
    let text = token.format();

    let lines = [
        ("tenant tag".to_owned(), hex::encode(&tenant_tag)),
        ("digest".to_owned(), hex::encode(&token.secret.digest().0)),
        ("mac".to_owned(), hex::encode(&mac.0)),
        ("token".to_owned(), text.expose().to_owned()),
    ];
    let golden_lines = golden("token-1.txt", &lines);
    assert_eq!(NativeToken::parse(&golden_lines[3].1).unwrap(), token);
}

#[test]
fn only_canonical_token_text_is_accepted() {
    let golden_lines = std::fs::read_to_string(path("token-1.txt")).unwrap();
    let text = golden_lines.lines().last().unwrap().rsplit_once(' ').unwrap().1;
    assert!(NativeToken::parse(text).is_ok());
    assert_eq!(NativeToken::parse(&text[4..]), Err(TokenError::Prefix));
    assert_eq!(NativeToken::parse(""), Err(TokenError::Prefix));
    assert!(matches!(NativeToken::parse(&text[..90]), Err(TokenError::Length { .. })));
    assert!(matches!(NativeToken::parse(&format!("{text}=")), Err(TokenError::Length { .. })));

    // The first character after the prefix encodes part of the format version.
    let newer_version_text = text.replacen("jrt_A", "jrt_B", 1);
    assert!(matches!(NativeToken::parse(&newer_version_text), Err(TokenError::Version { .. })));

    // A token has 79 bytes, so its last base64 character carries two data bits and four padding
    // bits. The padding must be zero, which leaves four valid characters, including the original
    // one.
    let last_offset = text.len() - 1;
    let candidate_characters =
        ('A'..='Z').chain('a'..='z').chain('0'..='9').chain(['-', '_', '+', '/', '.', 'é']);
    let other_characters = candidate_characters.filter(|other| !text.ends_with(*other));
    let accepted_characters = other_characters
        .filter(|other| NativeToken::parse(&format!("{}{other}", &text[..last_offset])).is_ok());
    assert_eq!(
        accepted_characters.count(),
        3,
        "only three other characters have zero padding bits"
    );
}

#[test]
fn debug_output_hides_secrets() {
    let golden_lines = std::fs::read_to_string(path("token-1.txt")).unwrap();
    let text = golden_lines.lines().last().unwrap().rsplit_once(' ').unwrap().1;
    let token = NativeToken::parse(text).unwrap();
    let (presented, mac) = token.presented();
    let debug_output =
        format!("{token:?} {:?} {presented:?} {mac:?} {:?}", token.format(), KeyMaterial([7; 32]));

    // Search for the token's text, its secret in decimal and hexadecimal, and the key.
    for secret in [&text[4..20], "94, 94", "5e5e", "7, 7"] {
        assert!(!debug_output.contains(secret), "{debug_output}");
    }
}

#[test]
fn token_mac_changes_with_key_tenant_family_generation_and_digest() {
    let key = |byte| KeyMaterial([byte; 32]);
    let other_tenant = TenantId::new("acm").unwrap();
    let macs = [
        mac::compute(&key(1), &acme(), FamilyId([1; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(&key(2), &acme(), FamilyId([1; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(
            &key(1),
            &other_tenant,
            FamilyId([1; 16]),
            Generation(1),
            SecretDigest([1; 16]),
        ),
        mac::compute(&key(1), &acme(), FamilyId([2; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(&key(1), &acme(), FamilyId([1; 16]), Generation(2), SecretDigest([1; 16])),
        mac::compute(&key(1), &acme(), FamilyId([1; 16]), Generation(1), SecretDigest([2; 16])),
    ];

    for (index, mac) in macs.iter().enumerate() {
        assert!(macs[..index].iter().all(|earlier| earlier != mac));
    }
}

#[test]
fn stored_tenant_keys_verify_token_macs() {
    let (_, tables) = populated_state();
    let keys = read::tenant_keys(&tables, &acme()).unwrap().unwrap();
    let token = token(4);
    let mac = keys.mac(Kid(1), token.family, token.generation, token.digest).unwrap();

    assert_eq!(keys.current(), Kid(2));
    assert!(keys.verify(&token, &mac));
    assert!(!keys.verify(&PresentedNativeToken { kid: Kid(2), ..token }, &mac));
    assert!(!keys.verify(&PresentedNativeToken { kid: Kid(9), ..token }, &mac));
    assert!(!keys.verify(&PresentedNativeToken { generation: Generation(5), ..token }, &mac));

    assert!(read::tenant_keys(&tables, &TenantId::new("nobody").unwrap()).unwrap().is_none());
    let page = read::tenants(&tables, None, 10).unwrap();
    assert_eq!(page.len(), 1);
    assert_eq!(page[0].compromised, vec![Kid(1)]);
    assert!(read::tenants(&tables, Some(&acme()), 10).unwrap().is_empty());
}

#[test]
fn malformed_bytes_fail_to_decode_with_a_specific_error() {
    let valid_bytes = codec::encode_entry(&entry(1, Operation::DigestAt));
    assert!(matches!(codec::decode_entry(&[]), Err(DecodeError::Empty)));
    assert!(matches!(codec::decode_entry(&[4, 0]), Err(DecodeError::Format { found: 4 })));
    let with_trailing_byte = [&valid_bytes[..], &[0]].concat();
    assert!(matches!(
        codec::decode_entry(&with_trailing_byte),
        Err(DecodeError::Trailing { excess: 1 })
    ));
    let truncated_bytes = &valid_bytes[..valid_bytes.len() - 1];
    assert!(matches!(codec::decode_entry(truncated_bytes), Err(DecodeError::Malformed(_))));
    let max = valid_bytes.len() - 1;
    assert!(matches!(codec::decode::<Entry>(&valid_bytes, max), Err(DecodeError::TooLarge { .. })));

    // The decoder must not trust a huge length prefix. The marker 253 introduces a 64-bit length.
    let huge_length = [&[1][..], &[253], &[0xff; 8]].concat();
    assert!(codec::decode::<Bytes>(&huge_length, 100).is_err());
    assert!(codec::decode::<String>(&huge_length, 100).is_err());
    assert!(codec::decode::<Vec<u64>>(&huge_length, 100).is_err());

    // Decoding validates identifiers, too.
    for bad in ["", "a\nb", &"x".repeat(257)] {
        assert!(codec::decode::<TenantId>(&codec::encode(&bad), 1_000).is_err());
    }
}
