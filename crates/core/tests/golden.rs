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
use jeton_core::clock::Jump;
use jeton_core::codec::{self, DecodeError};
use jeton_core::command::*;
use jeton_core::identity::{ApiKey, Grant, Identity, KeyHash, Role, changes, identities};
use jeton_core::ids::*;
use jeton_core::issuer::{Hidden, Issuer, SigningKey};
use jeton_core::level::{self, Level};
use jeton_core::machine::{Machine, Meta};
use jeton_core::member_name::member_names;
use jeton_core::oauth_client::{self, OauthClient, OauthKind, Reach};
use jeton_core::reply::*;
use jeton_core::stream::{Acknowledged, Delivery, EventPosition, Status, Stream};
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
    if std::env::var("JETON_GOLDEN").is_ok_and(|how| how == "write") {
        let text: String = lines.iter().map(|(name, text)| format!("{name} {text}\n")).collect();
        std::fs::write(path(name), text).unwrap();
    }
    let text = std::fs::read_to_string(path(name)).unwrap();
    let kept = text.lines().map(|line| line.rsplit_once(' ').unwrap());
    let kept: Vec<_> = kept.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
    assert_eq!(kept, lines, "{name} changed: that breaks what is on disks");
    kept
}

struct Ignored(Vec<Reply>);

impl Replies for Ignored {
    fn wanted(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.0.push(reply);
    }
    fn event(&mut self, _: Event) {}
}

const STAMP: UnixMs = UnixMs(1_800_000_000_000);

fn acme() -> TenantId {
    TenantId::new("acme").unwrap()
}

fn token(generation: u64) -> PresentedToken {
    PresentedToken {
        kid: Kid(1),
        family: FamilyId([0xfa; 16]),
        generation: Generation(generation),
        digest: SecretDigest([generation as u8; 16]),
    }
}

fn create() -> CreateFamily {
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

fn rotate(generation: u64) -> Rotate {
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

fn acquire(holder: &str, wait: u64) -> Acquire {
    Acquire {
        lock: LockName::new("refresh").unwrap(),
        holder: HolderId::new(holder).unwrap(),
        ttl: DurationMs(10_000),
        wait: DurationMs(wait),
    }
}

fn lease(index: u64) -> LeaseName {
    let Acquire { lock, holder, .. } = acquire("a", 0);
    LeaseName { lock, holder, fence: Position::new(0, LogIndex(index), 0).into() }
}

fn publish(index: u64) -> Publish {
    let sealed = Bytes::from_static(b"sealed result");
    Publish { lease: lease(index), sealed, ttl: DurationMs(30_000), release: false }
}

fn withdraw() -> Withdraw {
    let lock = acquire("a", 0).lock;
    Withdraw { lock, acquire: RequestId([9; 16]), asked: Some(Position(4_096)) }
}

fn put_record(lifetime: Option<DurationMs>) -> PutRecord {
    PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([0xc0; 16]),
        when: PutWhen::Absent,
        value: Bytes::from_static(b"sealed grant"),
        lifetime,
        index: vec![KeyDigest([0xc1; 16])],
        roots: RecordRoots {
            subject: lifetime.and(SubjectId::new("alice").ok()),
            ..RecordRoots::default()
        },
        family: None,
        preconditions: consume().preconditions,
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
    }
}

fn consume() -> Consume {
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
    let Consume { kind, key, .. } = consume();
    let guesser = KeyDigest([0xc3; 16]);
    let attempts =
        AttemptLimits { misses_per_guesser: 3, misses_per_tenant: 100, window: DurationMs(60_000) };
    let settings = RecordKindSettings { on_expiry: OnExpiry::Keep, attempts: Some(attempts) };
    let by = RecordName::Index(KeyDigest([0xc1; 16]));
    let issuer = IssuerId::new("https://client.example").unwrap();
    let expires_at = STAMP.plus(DurationMs(60_000));
    let set = SetRecordKind { kind: kind.clone(), settings, logins: None };
    let look_up = LookUpRecord { kind: kind.clone(), by, guesser };
    let delete = DeleteRecord { kind: kind.clone(), key, version: Some(1), created: None };
    let cut = DeleteRecords { kind: kind.clone(), index: KeyDigest([0xc1; 16]) };
    let collect = CollectExpired { kind: kind.clone(), before: STAMP, rows_max: 10 };
    vec![
        ("set record kind", Operation::SetRecordKind(set)),
        ("put record", Operation::PutRecord(Box::new(put_record(Some(DurationMs::from_secs(60)))))),
        ("look up record", Operation::LookUpRecord(look_up)),
        ("delete record", Operation::DeleteRecord(delete)),
        ("delete records", Operation::DeleteRecords(cut)),
        ("collect expired", Operation::CollectExpired(collect)),
        ("consume", Operation::Consume(Box::new(consume()))),
        (
            "seen once",
            Operation::SeenOnce(SeenOnce { kind, issuer, key, expires_at, issued_at: None }),
        ),
    ]
}

fn deny() -> RevokeAccessToken {
    let jti = Jti::new("jti-1").unwrap();
    let client = ClientId::new("web").unwrap();
    RevokeAccessToken { jti, client, expires_at: Some(STAMP.plus(DurationMs::from_secs(60))) }
}

/// The roles of release 0.2.0.
const ROLES: &[Role] =
    &[Role::AuthServer, Role::ResourceServer, Role::Auditor, Role::Backup, Role::Operator];

fn set_identity(roles: &[Role]) -> SetIdentity {
    let key = ApiKey { number: 1, hash: KeyHash([7; 32]), made_at: STAMP, ends_at: Some(STAMP) };
    let grant = |role: Role| Grant { role, tenant: role.is_of_tenants().then(acme) };
    SetIdentity {
        name: IdentityName::new("web").unwrap(),
        identity: Some(Identity {
            certificates: vec![Arc::from("web.example")],
            keys: vec![key],
            grants: roles.iter().copied().map(grant).collect(),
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
    let revoke = RevokeFamily { family: FamilyId([0xfb; 16]), reason: Some(Arc::from("why")) };
    let matching =
        Criteria { subject: Some(SubjectId::new("bob").unwrap()), ..Criteria::default() };
    let cut = Box::new(RevokeWhere { matching, ..RevokeWhere::default() });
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
    let bound = CreateFamily { family, session: Some(session.clone()), ..create() };
    let mut operations = vec![
        ("create tenant", Operation::CreateTenant(tenant)),
        ("set tenant", Operation::SetTenant(SetTenant { changes, version: Some(1) })),
        (
            "rotate tenant key",
            Operation::RotateTenantKey(RotateTenantKey { key: KeyMaterial([8; 32]) }),
        ),
        ("mark key compromised", Operation::MarkKeyCompromised(MarkKeyCompromised { kid: Kid(1) })),
        ("create family", Operation::CreateFamily(Box::new(create()))),
        ("rotate", Operation::Rotate(Box::new(rotate(0)))),
        ("touch", Operation::Touch(Touch { token: token(1).into() })),
        ("update family", Operation::UpdateFamily(Box::new(update))),
        ("revoke family", Operation::RevokeFamily(revoke)),
        ("revoke token", Operation::RevokeToken(RevokeToken { token: token(9).into(), client })),
        ("revoke where", Operation::RevokeWhere(cut)),
        ("sweep", Operation::Sweep(Sweep { rows_max: 10 })),
        ("digest", Operation::DigestAt),
        ("require reauthentication", Operation::RequireReauthentication(reauthenticate)),
        ("acquire", Operation::Acquire(acquire("a", 0))),
        ("renew", Operation::Renew(Renew { leases: vec![lease(1)] })),
        ("release", Operation::Release(Release { lease: lease(1) })),
        ("publish", Operation::Publish(publish(1))),
        ("withdraw", Operation::Withdraw(withdraw())),
        ("expire leases", Operation::ExpireLeases(Sweep { rows_max: 10 })),
        ("create session", Operation::CreateSession(Box::new(create_session()))),
        ("touch session", Operation::TouchSession(Box::new(touch_session))),
        ("end session", Operation::EndSession(EndSession { session, reason: None })),
        ("suspend", Operation::Suspend(suspend)),
        ("resume", Operation::Resume(Resume { what: Suspendable::Tenant })),
        ("create bound family", Operation::CreateFamily(Box::new(bound))),
    ];
    operations.extend(record_operations());
    operations.push(("revoke access token", Operation::RevokeAccessToken(deny())));
    operations.push(("transact", Operation::Transact(Box::new(transact()))));
    operations.push(("set clock back", Operation::SetClockBack(SetClockBack { to: STAMP })));
    operations.push(("set identity", Operation::SetIdentity(Box::new(set_identity(ROLES)))));
    let named = NameMember { member: 1, name: Some(Arc::from("node1.example")) };
    operations.push(("name member", Operation::NameMember(named)));
    operations
}

/// Returns the operations that gained fields later, and the operations added at the same time,
/// ordered by their encoding tags.
fn grown_operations() -> Vec<(&'static str, Operation)> {
    let grant = || Some(GrantId::new("consent-1").unwrap());
    let RecordKey { kind, key } = source();
    let family = FamilyId([0xfd; 16]);
    let create = CreateFamily {
        family,
        grant: grant(),
        parent: Some(FamilyId([0xfa; 16])),
        cap: None,
        code: Some(Box::new(Consume { keep_value: true, guesser: None, ..consume() })),
        ..create()
    };
    let proof = Proof {
        methods: vec![Arc::from("pwd"), Arc::from("otp")],
        context: Some(Arc::from("gold")),
        at: Some(STAMP),
    };
    let session = SessionId::new("sid-2").unwrap();
    let begin =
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
    put.ends_at = Some(STAMP.plus(DurationMs::from_secs(3_600)));
    put.idle = Some(DurationMs::from_secs(60));
    let from = PutRecord {
        key: KeyDigest([0xc4; 16]),
        made_from: Some(source()),
        preconditions: Vec::new(),
        ..put.clone()
    };
    let update = UpdateRecord {
        kind,
        key,
        version: Some(1),
        value: Some(Bytes::from_static(b"new")),
        lifetime: None,
        ends_at: Some(STAMP.plus(DurationMs::from_secs(1_800))),
        index: Some(vec![KeyDigest([0xc1; 16])]),
        created: None,
    };
    let consume = Consume { guesser: None, family: None, keep_value: true, ..consume() };
    let revoke = RevokeGrant { grant: grant().unwrap(), reason: Some(Arc::from("why")) };
    vec![
        ("put record whole", put.into()),
        ("put record from another", from.into()),
        ("update record", Operation::UpdateRecord(Box::new(update))),
        ("create family whole", create.into()),
        ("consume whole", consume.into()),
        ("create session whole", begin.into()),
        ("touch session whole", touch.into()),
        ("revoke grant", Operation::RevokeGrant(revoke)),
    ]
}

fn source() -> RecordKey {
    let Consume { kind, key, .. } = consume();
    RecordKey { kind, key }
}

#[test]
fn what_has_grown_keeps_its_bytes() {
    let operations = grown_operations();
    let parts = operations.iter().filter_map(|(_, it)| Part::try_from(it.clone()).ok()).collect();
    let all = Transact { compare: Vec::new(), then: parts, otherwise: Vec::new() };
    let all = ("transact", Operation::Transact(Box::new(all)));
    let support = Operation::SetIdentity(Box::new(set_identity(&[Role::Support])));
    let last = [all, ("set identity", support)];
    let entries: Vec<_> = operations.iter().cloned().chain(last).enumerate().collect();
    let entries = entries.into_iter().map(|(at, (name, what))| (name, entry(at, what)));
    let entries: Vec<_> = entries.collect();
    let lines: Vec<_> = entries
        .iter()
        .map(|(name, entry)| ((*name).to_owned(), hex::encode(&codec::encode_entry(entry))))
        .collect();
    for ((_, entry), (name, bytes)) in entries.iter().zip(golden("entries-2.txt", &lines)) {
        assert_eq!(codec::decode_entry(&hex::decode(&bytes).unwrap()).unwrap(), *entry, "{name}");
    }

    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let first = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_GRANTS),
        Operation::CreateFamily(Box::new(CreateFamily { cap: None, ..create() })),
    ];
    let mut replies = Ignored(Vec::new());
    let asked = first.into_iter().chain(operations.into_iter().map(|(_, operation)| operation));
    for (index, operation) in asked.enumerate() {
        let entry = entry(60 + index, operation);
        machine.apply(&mut tables, LogIndex(index as u64 + 1), &entry, &mut replies).unwrap();
    }
    // Creating the family already consumed the code, so the second use is refused.
    let refused: Vec<_> = replies.0.iter().filter(|reply| reply.outcome.is_err()).collect();
    assert!(matches!(refused[..], [Reply { outcome: Err(Refusal::Already { .. }), .. }]));
    let ours = |key: &[u8]| {
        matches!(inspect::kind_name(key), "record" | "family" | "session" | "grant_cut" | "denied")
    };
    let lines: Vec<_> = tables
        .rows()
        .filter(|(key, _)| ours(key))
        .map(|(key, value)| (hex::encode(key), hex::encode(value)))
        .collect();
    let kept = golden("rows-2.txt", &lines);
    for (key, value) in kept {
        let key = hex::decode(&key).unwrap();
        let value = hex::decode(&value).unwrap();
        inspect::check(&key, &value.clone().into()).unwrap();
        let shown = inspect::json(&key, &value.into());
        assert!(!shown.contains("damaged"), "{shown}");
    }
}

/// Returns a transaction with every comparison and every operation that it may contain.
fn transact() -> Transact {
    let Consume { kind, key, .. } = consume();
    let others = record_operations().into_iter().map(|(_, operation)| operation);
    let session = create_session();
    let mut then: Vec<_> = others.filter_map(|other| Part::try_from(other).ok()).collect();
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
        Part::CreateFamily(Box::new(create())),
        Part::Rotate(Box::new(rotate(0))),
        Part::Touch(Touch { token: token(1).into() }),
        Part::UpdateFamily(Box::new(update)),
        Part::RevokeFamily(RevokeFamily { family: FamilyId([0xfa; 16]), reason: None }),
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
    let otherwise = vec![Part::Touch(Touch { token: token(1).into() })];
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

pub fn entry(place: usize, operation: Operation) -> Entry {
    let name = RequestName { id: RequestId([place as u8; 16]), age: DurationMs(5) };
    let command = Command { tenant: Some(acme()), request: Some(name), operation };
    Entry { stamp: STAMP, lease_advance: DurationMs(2), commands: vec![Arc::new(command)] }
}

#[test]
fn entries_keep_their_bytes() {
    let entries = operations().into_iter().enumerate();
    let entries: Vec<_> = entries.map(|(at, (name, what))| (name, entry(at, what))).collect();
    let lines: Vec<_> = entries
        .iter()
        .map(|(name, entry)| ((*name).to_owned(), hex::encode(&codec::encode_entry(entry))))
        .collect();
    let kept = golden("entries-1.txt", &lines);
    for ((_, entry), (name, bytes)) in entries.iter().zip(kept) {
        assert_eq!(codec::decode_entry(&hex::decode(&bytes).unwrap()).unwrap(), *entry, "{name}");
    }
}

/// Builds a state with many kinds of rows: a tenant, its keys, cutoffs, a suspension, a session,
/// families (one with a full ring), replies, a lock with a waiter and a result, and all indexes.
fn history() -> (Machine, MemTables) {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let order = [0, 2, 3, 4, 5, 5, 5, 5, 5, 5, 7, 10, 13, 20, 21, 25, 22, 23];
    let mut replies = Ignored(Vec::new());
    for (at, operation) in order.into_iter().enumerate() {
        let what = match operation {
            5 => Operation::Rotate(Box::new(rotate(at as u64 - 4))),
            other => operations().swap_remove(other).1,
        };
        let index = LogIndex(at as u64 + 1);
        machine.apply(&mut tables, index, &entry(at, what), &mut replies).unwrap();
    }
    // Add a held lock with a waiter and a result, and a revoked access token.
    let at = order.len() as u64 + 1;
    let rest = [
        Operation::Acquire(acquire("a", 0)),
        Operation::Acquire(acquire("b", 60_000)),
        Operation::Publish(publish(at)),
        Operation::RevokeAccessToken(deny()),
    ];
    for (more, what) in (0..).zip(rest) {
        let entry = entry(40 + more, what);
        let index = LogIndex(at + more as u64);
        machine.apply(&mut tables, index, &entry, &mut replies).unwrap();
    }
    assert!(replies.0.iter().all(|reply| reply.outcome.is_ok()), "{:?}", replies.0);
    // Add a record kind, a record, a failed lookup, a one-time proof and a bulk deletion.
    let records = record_operations();
    let records = [0, 1, 2, 7, 4].map(|at| records[at].1.clone());
    for (more, what) in (0..).zip(records) {
        let index = LogIndex(at + 10 + more as u64);
        let mut what = what;
        if let Operation::LookUpRecord(operation) = &mut what {
            operation.by = RecordName::Key(KeyDigest([0; 16]));
        }
        machine.apply(&mut tables, index, &entry(50 + more, what), &mut replies).unwrap();
    }
    (machine, tables)
}

#[test]
fn a_command_says_how_many_bytes_it_takes_in_an_entry() {
    for (name, operation) in operations() {
        let one = entry(0, operation);
        let none = Entry { commands: Vec::new(), ..one.clone() };
        let taken = codec::encode_entry(&one).len() - codec::encode_entry(&none).len();
        assert_eq!(codec::Needs::of(&one.commands[0]).bytes, taken, "{name}");
    }
}

#[test]
fn rows_keep_their_bytes_and_still_decode() {
    let (machine, tables) = history();
    let mut lines: Vec<_> =
        tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    lines.push(("meta".to_owned(), hex::encode(&codec::encode(machine.meta()))));
    let mut kept = golden("rows-1.txt", &lines);
    let (_, meta) = kept.pop().unwrap();
    let meta: Meta = codec::decode(&hex::decode(&meta).unwrap(), 1_024).unwrap();

    // The golden rows form a state that accepts further commands.
    let mut tables = MemTables::new();
    kept.iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let rows = tables.rows().map(|(key, value)| row_digest(key, value));
    assert_eq!(rows.fold(0, u128::wrapping_add), meta.rows);
    assert_eq!(meta.digest().to_string(), machine.meta().digest().to_string());
    let family = FamilyId([0xfa; 16]);
    let view = read::family(&tables, STAMP, &acme(), family).unwrap();
    assert_eq!((view.generation, view.version), (Generation(6), 2));
    let mut replies = Ignored(Vec::new());
    let next = entry(99, Operation::Rotate(Box::new(rotate(6))));
    Machine::restore(&meta).apply(&mut tables, LogIndex(100), &next, &mut replies).unwrap();
    assert!(matches!(&replies.0[0].outcome, Ok(Done::Rotated(_))));
}

/// An older release detects an unsupported level from this entry and this row, so their encodings
/// must never change.
#[test]
fn the_level_keeps_its_bytes() {
    let command =
        Command { tenant: None, request: None, operation: Operation::RaiseLevel(Level(1)) };
    let entry = Entry { commands: vec![Arc::new(command)], ..entry(0, Operation::DigestAt) };
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    machine.apply(&mut tables, LogIndex(1), &entry, &mut Ignored(Vec::new())).unwrap();
    let mut lines = vec![("raise level".to_owned(), hex::encode(&codec::encode_entry(&entry)))];
    lines.extend(tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let kept = golden("levels-1.txt", &lines);
    assert_eq!(codec::decode_entry(&hex::decode(&kept[0].1).unwrap()).unwrap(), entry);
    let mut tables = MemTables::new();
    tables.put(hex::decode(&kept[1].0).unwrap(), hex::decode(&kept[1].1).unwrap());
    assert_eq!(level::in_force(&tables).unwrap(), Level(1));
}

#[test]
fn identities_and_names_of_members_keep_their_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let named = NameMember { member: 1, name: Some(Arc::from("node1.example")) };
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let asked = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_IDENTITIES),
        Operation::SetIdentity(Box::new(set_identity(ROLES))),
        Operation::NameMember(named),
    ];
    for (index, operation) in (1..).zip(asked) {
        machine
            .apply(&mut tables, LogIndex(index), &entry(0, operation), &mut Ignored(Vec::new()))
            .unwrap();
    }
    let ours = |key: &[u8]| matches!(inspect::kind_name(key), "identity" | "member_name");
    let lines: Vec<_> = tables
        .rows()
        .filter(|(key, _)| ours(key))
        .map(|(key, value)| (hex::encode(key), hex::encode(value)))
        .collect();
    let kept = golden("identities-1.txt", &lines);
    let mut tables = MemTables::new();
    kept.iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let known = identities(&tables).unwrap();
    assert_eq!(Some(&known[0].1.identity), set_identity(ROLES).identity.as_ref());
    assert_eq!(changes(&tables).unwrap(), 1);
    assert_eq!(member_names(&tables).unwrap()[&1], Arc::from("node1.example"));
}

#[test]
fn how_far_audit_logs_have_come_keeps_its_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let key = KeyMaterial([0xa5; 32]);
    let code = Mac([0xc0; 16]);
    let note = NoteAudit { node: 2, key: key.clone(), sequence: 300, code };
    let asked = [Operation::RaiseLevel(Level::OF_AUDIT), Operation::NoteAudit(note.clone())];
    let entries = asked.map(|operation| entry(0, operation));
    for (index, entry) in (1..).zip(&entries) {
        machine.apply(&mut tables, LogIndex(index), entry, &mut Ignored(Vec::new())).unwrap();
    }
    let bytes = hex::encode(&codec::encode_entry(&entries[1]));
    let mut lines = vec![("note audit".to_owned(), bytes)];
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "audit");
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let kept = golden("audit-1.txt", &lines);
    assert_eq!(codec::decode_entry(&hex::decode(&kept[0].1).unwrap()).unwrap(), entries[1]);
    let mut tables = MemTables::new();
    tables.put(hex::decode(&kept[1].0).unwrap(), hex::decode(&kept[1].1).unwrap());
    let id = ChainId::of(&key);
    assert_eq!(chain(&tables, id).unwrap().map(|it| (it.node, it.sequence)), Some((2, 300)));
    let shown =
        inspect::json(&hex::decode(&kept[1].0).unwrap(), &hex::decode(&kept[1].1).unwrap().into());
    assert!(shown.contains(&id.to_string()) && !shown.contains("165"), "{shown}");
}

#[test]
fn clients_of_oauth_keep_their_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let secret = ApiKey { number: 1, hash: KeyHash([7; 32]), made_at: STAMP, ends_at: Some(STAMP) };
    let set = SetOauthClient {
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
    let asked = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_OAUTH_CLIENTS),
        Operation::SetOauthClient(Box::new(set.clone())),
    ];
    let entries = asked.map(|operation| entry(0, operation));
    for (index, entry) in (1..).zip(&entries) {
        machine.apply(&mut tables, LogIndex(index), entry, &mut Ignored(Vec::new())).unwrap();
    }
    let bytes = hex::encode(&codec::encode_entry(&entries[2]));
    let mut lines = vec![("set oauth client".to_owned(), bytes)];
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "oauth_client");
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let kept = golden("oauth-1.txt", &lines);
    assert_eq!(codec::decode_entry(&hex::decode(&kept[0].1).unwrap()).unwrap(), entries[2]);
    let mut tables = MemTables::new();
    kept[1..].iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let known = oauth_client::of(&tables, &set.tenant, &set.id).unwrap().unwrap();
    assert_eq!((Some(known.client), known.version), (set.client, 1));
    assert_eq!(oauth_client::page(&tables, None, None).unwrap().len(), 1);
}

#[test]
fn rows_of_issuers_and_streams_keep_their_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let key = SigningKey {
        id: "k1".into(),
        private: Hidden(vec![165; 3]),
        signs_from: STAMP,
        ends_at: Some(STAMP),
    };
    let url = "https://id.example".into();
    let endpoints = "https://jeton.example".into();
    let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
    let authorization = Some(Hidden(b"Bearer secret".to_vec()));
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
    let acknowledged = Acknowledged {
        through: EventPosition { position: Position(9_000), part: 7 },
        at: STAMP,
        ahead: vec![EventPosition { position: Position(9_001), part: 2 }],
    };
    let claims = AccessClaims {
        jti: Some(Jti::new("t").unwrap()),
        subject: Some(SubjectId::new("alice").unwrap()),
        client: Some(ClientId::new("web").unwrap()),
        issued_at: Some(STAMP),
        ..AccessClaims::default()
    };
    let signal = Signal {
        subject: claims.subject.clone(),
        stream: Some(id.clone()),
        event: "https://event".into(),
        details: "{}".into(),
    };
    let of = acme;
    let set = SetStream { tenant: of(), id: id.clone(), stream: Some(stream), version: 0 };
    let asked = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_SIGNALS),
        Operation::SetIssuer(Box::new(SetIssuer { tenant: of(), issuer, version: 0 })),
        Operation::SetStream(Box::new(set)),
        Operation::AcknowledgeEvents(Box::new(AcknowledgeEvents {
            tenant: of(),
            id,
            acknowledged,
        })),
        Operation::TrackAccessToken(Box::new(TrackAccessToken { claims, expires_at: None })),
        Operation::SendSignal(Box::new(signal)),
    ];
    let entries = asked.into_iter().enumerate().map(|(place, it)| entry(place, it));
    let entries: Vec<_> = entries.collect();
    for (index, entry) in (1..).zip(&entries) {
        machine.apply(&mut tables, LogIndex(index), entry, &mut Ignored(Vec::new())).unwrap();
    }
    let name = |entry: &Entry| entry.commands[0].operation.name().to_owned();
    let bytes = |entry: &Entry| hex::encode(&codec::encode_entry(entry));
    let mut lines: Vec<_> = entries[2..].iter().map(|it| (name(it), bytes(it))).collect();
    let kinds = ["issuer", "stream", "heard", "tracked", "feed"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    let kept = golden("signals-1.txt", &lines);
    let (commands, rows) = kept.split_at(5);
    for ((_, bytes), entry) in commands.iter().zip(&entries[2..]) {
        assert_eq!(codec::decode_entry(&hex::decode(bytes).unwrap()).unwrap(), *entry);
    }
    assert_eq!(rows.len(), 6, "a list has a row for each token, and one for all");
    for (key, value) in rows {
        let key = hex::decode(key).unwrap();
        let value = hex::decode(value).unwrap().into();
        let shown = inspect::json(&key, &value);
        let hidden = !shown.contains("secret") && !shown.contains("165");
        assert!(hidden && !shown.contains("damaged"), "{shown}");
    }
}

/// Covers the kinds of rows that no golden file above contains. To add a kind, add operations that
/// write it.
#[test]
fn other_kinds_of_rows_keep_their_bytes() {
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
    let revocation = Position::new(0, LogIndex(4), 0);
    let sweep = SweepRevocation { tenant: acme(), revocation, rows_max: 10 };
    let subject = SubjectId::new("bob").unwrap();
    let erase = EraseSubject { tenant: acme(), subject, place: None, rows_max: 10 };
    let asked = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_OAUTH_CLIENTS),
        CreateFamily { opaque: true, ..create() }.into(),
        revoke("10.0.0.0/8"),
        Operation::SweepRevocation(sweep.clone()),
        Operation::SweepRevocation(sweep),
        revoke("192.0.2.0/24"),
        Operation::EraseSubject(Box::new(erase)),
    ];
    let mut replies = Ignored(Vec::new());
    for (at, operation) in asked.into_iter().enumerate() {
        let index = LogIndex(at as u64 + 1);
        machine.apply(&mut tables, index, &entry(at, operation), &mut replies).unwrap();
    }
    assert!(replies.0.iter().all(|reply| reply.outcome.is_ok()), "{:?}", replies.0);
    let kinds = ["predicate", "ancestor", "revocation", "erased"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    golden("rows-3.txt", &lines);
}

#[test]
fn the_mark_of_a_deleted_tenant_keeps_its_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let delete = Operation::DeleteTenant(DeleteTenant { tenant: acme(), rows_max: 1 });
    let asked = [Operation::CreateTenant(tenant), Operation::RaiseLevel(Level::OF_BUDGETS), delete];
    for (at, operation) in asked.into_iter().enumerate() {
        let index = LogIndex(at as u64 + 1);
        let entry = entry(at, operation);
        machine.apply(&mut tables, index, &entry, &mut Ignored(Vec::new())).unwrap();
    }
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "deleted_tenant");
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    golden("rows-deleted-tenant.txt", &lines);
}

#[test]
fn the_setting_for_local_checks_keeps_its_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut lines = Vec::new();
    let [first, second] = ["session", "at"].map(|kind| RecordKind::new(kind).unwrap());
    let all =
        [SetLocalChecks::Off, SetLocalChecks::On(vec![first]), SetLocalChecks::AddKind(second)];
    for (at, set) in all.into_iter().enumerate() {
        let index = LogIndex(at as u64 + 1);
        let entry = entry(at, Operation::SetLocalChecks(set));
        machine.apply(&mut tables, index, &entry, &mut Ignored(Vec::new())).unwrap();
        lines.push((format!("entry {at}"), hex::encode(&codec::encode_entry(&entry))));
    }
    lines.extend(tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("local-checks.txt", &lines);
}

#[test]
fn reports_and_their_indexes_keep_their_bytes() {
    let state = crate::feed::with_all_rows();
    let first_of = |kind: &str| {
        let mut rows = state.tables.rows();
        let (key, value) = rows.find(|(key, _)| inspect::kind_name(key) == kind).expect(kind);
        (hex::encode(key), hex::encode(value))
    };
    let kinds = ["report", "feed_start", "exchange", "exchange_index", "device_session"];
    assert_eq!(golden("reports-1.txt", &kinds.map(first_of)).len(), kinds.len());
}

#[test]
fn trails_keep_their_bytes_and_are_removed_when_they_are_old() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let mut index = 0;
    let mut apply = |tables: &mut MemTables, after_s, operation| {
        index += 1;
        let mut entry = entry(index, operation);
        entry.stamp = STAMP.plus(DurationMs::from_secs(after_s));
        let mut replies = Ignored(Vec::new());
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
    apply(&mut tables, 0, CreateFamily { lifetime: None, ..create() }.into());
    for generation in 0..22 {
        apply(&mut tables, generation, Operation::Rotate(Box::new(rotate(generation))));
    }
    let kept = golden("trails-1.txt", &rows(&tables));
    assert_eq!(kept.len(), 2);
    // Advance in small steps, because a clock jump delays the sweep.
    for minutes in 1..=25 * 60 {
        apply(&mut tables, minutes * 60, Operation::Sweep(Sweep { rows_max: 100 }));
    }
    let left = rows(&tables);
    assert_eq!(left.len(), 1, "the page has expired");
    let payload = hex::encode(&create().payload);
    assert!(left[0].1.ends_with(&payload) && !kept[0].1.ends_with(&payload), "no trail follows");
}

#[test]
fn a_logout_of_all_users_and_a_declared_kind_keep_their_bytes() {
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
    for (at, operation) in operations.into_iter().enumerate() {
        lines.push((format!("operation {at}"), hex::encode(&codec::encode(&operation))));
        let index = LogIndex(at as u64 + 1);
        machine.apply(&mut tables, index, &entry(at, operation), &mut Ignored(Vec::new())).unwrap();
    }
    let kinds = ["tenant", "record_kind"];
    let rows = tables.rows().filter(|(key, _)| kinds.contains(&inspect::kind_name(key)));
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("all-users-1.txt", &lines);
}

#[test]
fn a_reusable_name_of_a_tenant_keeps_its_bytes() {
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
    for (at, operation) in operations.into_iter().enumerate() {
        let index = LogIndex(at as u64 + 1);
        machine.apply(&mut tables, index, &entry(at, operation), &mut Ignored(Vec::new())).unwrap();
    }
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "deleted_tenant");
    lines.extend(rows.map(|(key, value)| (hex::encode(key), hex::encode(value))));
    golden("reused-tenant-name-1.txt", &lines);
}

#[test]
fn a_repeated_cutoff_keeps_its_bytes() {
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
    let raise = Operation::RaiseLevel(Level::OF_BUDGETS);
    let asked = [Operation::CreateTenant(tenant), raise, revoke("first"), revoke("second")];
    let mut replies = Ignored(Vec::new());
    for (at, operation) in asked.into_iter().enumerate() {
        let index = LogIndex(at as u64 + 1);
        machine.apply(&mut tables, index, &entry(at, operation), &mut replies).unwrap();
    }
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key).ends_with("cutoff"));
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    assert_eq!(lines.len(), 2);
    golden("repeated-cutoff-1.txt", &lines);
}

#[test]
fn revoked_unknown_tokens_keep_their_bytes_and_their_number_is_bounded() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let revoke = |last: u8| {
        let token = Presented::Opaque(SecretDigest(u128::from(last).to_be_bytes()));
        Operation::RevokeToken(RevokeToken { token, client: ClientId::new("web").unwrap() })
    };
    let first = [Operation::CreateTenant(tenant), Operation::RaiseLevel(Level::OF_BUDGETS)];
    let mut replies = Ignored(Vec::new());
    for (at, operation) in first.into_iter().chain((0..20).map(revoke)).enumerate() {
        let index = LogIndex(at as u64 + 1);
        machine.apply(&mut tables, index, &entry(at, operation), &mut replies).unwrap();
    }
    let rows = tables.rows().filter(|(key, _)| inspect::kind_name(key) == "unknown_tokens");
    let lines: Vec<_> = rows.map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    assert!(matches!(&lines[..], [(_, row)] if row.len() < 2 * 10 * 16), "{lines:?}");
    golden("unknown-tokens-1.txt", &lines);
}

/// Issued tokens contain their indices, so the assignment of indices must never change.
#[test]
fn indices_in_status_lists_are_spread_and_stay() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let tenant = CreateTenant {
        settings: TenantSettings::default(),
        key: KeyMaterial([7; 32]),
        reuse_name: false,
    };
    let private = Hidden(vec![165; 3]);
    let signs_from = STAMP;
    let key = SigningKey { id: "k1".into(), private, signs_from, ends_at: None };
    let url = "https://id.example".into();
    let endpoints = "https://jeton.example".into();
    let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
    let token = || TrackAccessToken { claims: AccessClaims::default(), expires_at: None };
    let asked = [
        Operation::CreateTenant(tenant),
        Operation::RaiseLevel(Level::OF_SHUFFLED_LISTS),
        Operation::SetIssuer(Box::new(SetIssuer { tenant: acme(), issuer, version: 0 })),
    ];
    let tokens = (0..1_000).map(|_| Operation::TrackAccessToken(Box::new(token())));
    let mut replies = Ignored(Vec::new());
    for (index, operation) in (1..).zip(asked.into_iter().chain(tokens)) {
        let id = RequestId(u128::from(index).to_be_bytes());
        let request = Some(RequestName { id, age: DurationMs(1) });
        let commands = vec![Arc::new(Command { tenant: Some(acme()), request, operation })];
        let entry = Entry { stamp: STAMP, lease_advance: DurationMs(1), commands };
        machine.apply(&mut tables, LogIndex(index), &entry, &mut replies).unwrap();
    }
    let index = |reply: &Reply| match &reply.outcome {
        Ok(Done::AccessTokenTracked(place)) => place.index,
        other => panic!("{other:?}"),
    };
    let indices: Vec<u32> = replies.0[3..].iter().map(index).collect();
    let mut parts = [0; 16];
    indices.iter().for_each(|index| parts[*index as usize >> 16] += 1);
    assert!(parts.iter().all(|tokens| (30..100).contains(tokens)), "{parts:?}");

    let first = indices.iter().take(20).enumerate();
    let mut lines: Vec<_> = first.map(|(at, it)| (format!("index {at}"), it.to_string())).collect();
    let places = tables.rows().find(|(key, _)| inspect::kind_name(key) == "tracked").unwrap();
    lines.push((hex::encode(places.0), hex::encode(places.1)));
    golden("status-lists-1.txt", &lines);
}

#[test]
fn every_kind_of_rows_has_an_example_that_still_decodes() {
    let mut missing: Vec<&str> = inspect::kinds().collect();
    for file in std::fs::read_dir(path("")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for (key, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            let (Some(key), Some(value)) = (hex::decode(key), hex::decode(value)) else { continue };
            let shown = inspect::json(&key, &value.into());
            assert!(!shown.contains("damaged"), "{shown}");
            missing.retain(|kind| *kind != inspect::kind_name(&key));
        }
    }
    assert!(missing.is_empty(), "no golden file has a row of these kinds: {missing:?}");
}

#[test]
fn interruptions_and_the_default_grace_keep_their_bytes() {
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
        machine.apply(&mut tables, LogIndex(index), &entry, &mut Ignored(Vec::new())).unwrap();
    }
    let lines: Vec<_> = tables
        .rows()
        .filter(|(key, _)| ["tenant", "outages", "resumed"].contains(&inspect::kind_name(key)))
        .map(|(key, value)| (hex::encode(key), hex::encode(value)))
        .collect();
    assert_eq!(golden("interruptions-1.txt", &lines).len(), 3);
}

#[test]
fn a_jump_of_the_clock_keeps_its_bytes() {
    let mut machine = Machine::new();
    let mut tables = MemTables::new();
    let raise = entry(0, Operation::RaiseLevel(Level::OF_CLOCK));
    let mut later = entry(1, Operation::DigestAt);
    later.stamp = later.stamp.plus(DurationMs::from_secs(3_600));
    for (index, entry) in (1..).zip([raise, later]) {
        machine.apply(&mut tables, LogIndex(index), &entry, &mut Ignored(Vec::new())).unwrap();
    }
    let lines: Vec<_> =
        tables.rows().map(|(key, value)| (hex::encode(key), hex::encode(value))).collect();
    let kept = golden("clock-1.txt", &lines);
    let mut tables = MemTables::new();
    kept.iter().for_each(|(key, value)| {
        tables.put(hex::decode(key).unwrap(), hex::decode(value).unwrap())
    });
    let jump = Jump::last(&tables).unwrap().unwrap();
    assert_eq!(jump.to.since(jump.from), DurationMs::from_secs(3_600));
}

#[test]
fn tokens_keep_their_text() {
    let key = KeyMaterial(std::array::from_fn(|at| at as u8));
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
    let kept = golden("token-1.txt", &lines);
    assert_eq!(NativeToken::parse(&kept[3].1).unwrap(), token);
}

#[test]
fn only_the_one_spelling_of_a_token_is_taken() {
    let kept = std::fs::read_to_string(path("token-1.txt")).unwrap();
    let text = kept.lines().last().unwrap().rsplit_once(' ').unwrap().1;
    assert!(NativeToken::parse(text).is_ok());
    assert_eq!(NativeToken::parse(&text[4..]), Err(TokenError::Prefix));
    assert_eq!(NativeToken::parse(""), Err(TokenError::Prefix));
    assert!(matches!(NativeToken::parse(&text[..90]), Err(TokenError::Length { .. })));
    assert!(matches!(NativeToken::parse(&format!("{text}=")), Err(TokenError::Length { .. })));
    let newer = text.replacen("jrt_A", "jrt_B", 1);
    assert!(matches!(NativeToken::parse(&newer), Err(TokenError::Version { .. })));
    // 79 bytes leave four bits over in the last character: only zeros are canonical.
    let last = text.len() - 1;
    let others =
        ('A'..='Z').chain('a'..='z').chain('0'..='9').chain(['-', '_', '+', '/', '.', 'é']);
    let others = others.filter(|other| !text.ends_with(*other));
    let taken =
        others.filter(|other| NativeToken::parse(&format!("{}{other}", &text[..last])).is_ok());
    assert_eq!(taken.count(), 3, "four of 64 characters carry two bits each");
}

#[test]
fn secrets_can_not_be_printed() {
    let kept = std::fs::read_to_string(path("token-1.txt")).unwrap();
    let text = kept.lines().last().unwrap().rsplit_once(' ').unwrap().1;
    let token = NativeToken::parse(text).unwrap();
    let (presented, mac) = token.presented();
    let printed =
        format!("{token:?} {:?} {presented:?} {mac:?} {:?}", token.format(), KeyMaterial([7; 32]));
    for secret in [&text[4..20], "94, 94", "5e5e", "7, 7"] {
        assert!(!printed.contains(secret), "{printed}");
    }
}

#[test]
fn a_mac_knows_every_part() {
    let key = |byte| KeyMaterial([byte; 32]);
    let other = TenantId::new("acm").unwrap();
    let macs = [
        mac::compute(&key(1), &acme(), FamilyId([1; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(&key(2), &acme(), FamilyId([1; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(&key(1), &other, FamilyId([1; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(&key(1), &acme(), FamilyId([2; 16]), Generation(1), SecretDigest([1; 16])),
        mac::compute(&key(1), &acme(), FamilyId([1; 16]), Generation(2), SecretDigest([1; 16])),
        mac::compute(&key(1), &acme(), FamilyId([1; 16]), Generation(1), SecretDigest([2; 16])),
    ];
    for (at, mac) in macs.iter().enumerate() {
        assert!(macs[..at].iter().all(|earlier| earlier != mac));
    }
}

#[test]
fn nodes_verify_with_the_keys_that_the_state_keeps() {
    let (_, tables) = history();
    let keys = read::tenant_keys(&tables, &acme()).unwrap().unwrap();
    let token = token(4);
    let mac = keys.mac(Kid(1), token.family, token.generation, token.digest).unwrap();
    assert_eq!(keys.current(), Kid(2));
    assert!(keys.verify(&token, &mac));
    assert!(!keys.verify(&PresentedToken { kid: Kid(2), ..token }, &mac));
    assert!(!keys.verify(&PresentedToken { kid: Kid(9), ..token }, &mac));
    assert!(!keys.verify(&PresentedToken { generation: Generation(5), ..token }, &mac));
    assert!(read::tenant_keys(&tables, &TenantId::new("nobody").unwrap()).unwrap().is_none());
    let page = read::tenants(&tables, None, 10).unwrap();
    assert_eq!(page.len(), 1);
    assert_eq!(page[0].compromised, vec![Kid(1)]);
    assert!(read::tenants(&tables, Some(&acme()), 10).unwrap().is_empty());
}

#[test]
fn bytes_that_are_no_value_are_refused_with_the_reason() {
    let good = codec::encode_entry(&entry(1, Operation::DigestAt));
    assert!(matches!(codec::decode_entry(&[]), Err(DecodeError::Empty)));
    assert!(matches!(codec::decode_entry(&[4, 0]), Err(DecodeError::Format { found: 4 })));
    let longer = [&good[..], &[0]].concat();
    assert!(matches!(codec::decode_entry(&longer), Err(DecodeError::Trailing { excess: 1 })));
    let shorter = &good[..good.len() - 1];
    assert!(matches!(codec::decode_entry(shorter), Err(DecodeError::Malformed(_))));
    let max = good.len() - 1;
    assert!(matches!(codec::decode::<Entry>(&good, max), Err(DecodeError::TooLarge { .. })));
    // The decoder must not trust a huge length prefix.
    let claims = [&[1][..], &[253], &[0xff; 8]].concat();
    assert!(codec::decode::<Bytes>(&claims, 100).is_err());
    assert!(codec::decode::<String>(&claims, 100).is_err());
    assert!(codec::decode::<Vec<u64>>(&claims, 100).is_err());
    // Decoding validates identifiers, too.
    for bad in ["", "a\nb", &"x".repeat(257)] {
        assert!(codec::decode::<TenantId>(&codec::encode(&bad), 1_000).is_err());
    }
}
