//! Tests every limit: a value at the limit is accepted, and a value over it is refused with an
//! error that names the limit.
//!
//! The last test reads the constants from the source. Each new limit needs a test here, or an entry
//! in one of the lists at the end of this file.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::*;
use jeton_core::feed::Change;
use jeton_core::identity::{ApiKey, Grant, Identity, KeyHash, Role};
use jeton_core::ids::*;
use jeton_core::issuer::{Hidden, Issuer, SigningKey};
use jeton_core::level::Level;
use jeton_core::limits::*;
use jeton_core::oauth_client::{OauthClient, Reach};
use jeton_core::reply::*;
use jeton_core::stream::{Acknowledged, Delivery, EventPosition, Status, Stream};

use crate::fixture::{self, State, T0, acme, family, tenant};
use crate::story::redis::parse;

fn text(len: usize) -> Arc<str> {
    Arc::from("x".repeat(len))
}

fn bytes(len: usize) -> Bytes {
    Bytes::from(vec![0; len])
}

fn longer(span: DurationMs) -> DurationMs {
    DurationMs(span.0 + 1)
}

fn rotate(change: impl FnOnce(&mut Rotate)) -> Operation {
    let token = PresentedToken {
        kid: Kid(1),
        family: FamilyId([0xfa; 16]),
        generation: Generation(0),
        digest: SecretDigest([0; 16]),
    };
    let mut rotate = Rotate {
        token: token.into(),
        successor: SecretDigest([1; 16]),
        seal: bytes(1),
        losers: Losers::Replay,
        client: ClientId::new("web").unwrap(),
        binding: Binding::default(),
        origin: Origin::default(),
    };
    change(&mut rotate);
    Operation::Rotate(Box::new(rotate))
}

fn attributes(len: usize) -> Vec<(Arc<str>, Arc<str>)> {
    (0..len).map(|n| (Arc::from(format!("name {n:03}")), Arc::from("value"))).collect()
}

fn settings(changes: SettingsChange) -> Operation {
    Operation::SetTenant(SetTenant { changes, version: None })
}

fn record(change: impl FnOnce(&mut PutRecord)) -> Operation {
    let mut put = PutRecord {
        kind: RecordKind::new("code").unwrap(),
        key: KeyDigest([0xc0; 16]),
        when: PutWhen::Always,
        value: Bytes::new(),
        lifetime: Some(DurationMs(60_000)),
        index: Vec::new(),
        roots: RecordRoots::default(),
        family: None,
        preconditions: Vec::new(),
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
    };
    change(&mut put);
    put.into()
}

fn preconditions(count: usize, name: usize) -> Vec<Precondition> {
    let names = (0..count).map(|n| Arc::from(format!("{n:0name$}")));
    names.map(|name| Precondition { name, digest: KeyDigest([1; 16]) }).collect()
}

fn kind(name: &str, attempts: Option<AttemptLimits>) -> Operation {
    let settings = RecordKindSettings { attempts, ..RecordKindSettings::default() };
    let kind = RecordKind::new(name).unwrap();
    Operation::SetRecordKind(SetRecordKind { kind, settings, logins: None })
}

fn signed_in(methods: usize) -> Operation {
    let methods = vec![text(3); methods];
    signed_in_as("s", methods)
}

fn signed_in_as(session: &str, methods: Vec<Arc<str>>) -> Operation {
    let create = CreateSession {
        session: SessionId::new(session).unwrap(),
        subject: SubjectId::new("alice").unwrap(),
        device: None,
        attributes: Vec::new(),
        payload: Bytes::new(),
        lifetime: None,
        idle: None,
        authenticated_at: None,
        proof: Some(Proof { methods, ..Proof::default() }),
    };
    create.into()
}

fn attempts(misses: u32, window: DurationMs) -> Operation {
    let limits = AttemptLimits { misses_per_guesser: 1, misses_per_tenant: misses, window };
    kind("user_code", Some(limits))
}

fn seen(until: DurationMs) -> Operation {
    Operation::SeenOnce(SeenOnce {
        kind: RecordKind::new("jti").unwrap(),
        issuer: IssuerId::new("rp").unwrap(),
        key: KeyDigest([9; 16]),
        expires_at: T0.plus(until),
        issued_at: None,
    })
}

fn acquire(lock: &str, holder: &str, ttl: DurationMs, wait: DurationMs) -> Operation {
    let lock = LockName::new(lock).unwrap();
    let holder = HolderId::new(holder).unwrap();
    Operation::Acquire(Acquire { lock, holder, ttl, wait })
}

fn lease() -> LeaseName {
    let lock = LockName::new("l").unwrap();
    LeaseName { lock, holder: HolderId::new("a").unwrap(), fence: Position(1).into() }
}

fn publish(len: usize, ttl: DurationMs) -> Operation {
    Operation::Publish(Publish { lease: lease(), sealed: bytes(len), ttl, release: false })
}

/// A field name, an operation at the field's limit, and an operation just beyond the limit.
type Case = (&'static str, Operation, Operation);

/// Returns the cases for limits on request fields. The refusal names the field.
fn cases() -> Vec<Case> {
    let minute = DurationMs(60_000);
    let none = SettingsChange::default();
    let life = |n| settings(SettingsChange { family_lifetime_max: Some(n), ..none.clone() });
    let access = |n| settings(SettingsChange { access_ttl_max: Some(n), ..none.clone() });
    let burst = |n| settings(SettingsChange { rotation_burst: Some(n), ..none.clone() });
    let rate = |n| settings(SettingsChange { rotations_per_s: Some(n), ..none.clone() });
    let kept = |n| settings(SettingsChange { ancestors_max: Some(n), ..none.clone() });
    let payload = |n| family(|f| f.payload = bytes(n));
    let ip = |n| family(|f| f.ip = Some(text(n)));
    let thumb = |n| family(|f| f.binding.jkt = Some(text(n)));
    let many = |n| family(|f| f.attributes = attributes(n));
    let name = |n| family(|f| f.attributes = vec![(text(n), text(1))]);
    let value = |n| family(|f| f.attributes = vec![(text(1), text(n))]);
    let grace = |n: DurationMs| family(|f| f.grace = Some(n.into()));
    let scope = CapScope::Subject;
    let policy = CapPolicy::EvictOldest;
    let cap = |max| family(|f| f.cap = Some(FamilyCap { max, scope, policy }));
    let seal = |n| rotate(|r| r.seal = bytes(n));
    let reason = |n| {
        let reason = Some(text(n));
        Operation::RevokeFamily(RevokeFamily { family: FamilyId([0xfa; 16]), reason })
    };
    let except = |n| {
        let except = Except { families: vec![FamilyId([7; 16]); n], sessions: Vec::new() };
        Operation::RevokeWhere(Box::new(RevokeWhere { except, ..RevokeWhere::default() }))
    };
    let stored = |n| record(|r| r.value = bytes(n));
    let index = |n: usize| record(|r| r.index = (0..n).map(|n| KeyDigest([n as u8; 16])).collect());
    let asked = |n| record(|r| r.preconditions = preconditions(n, 4));
    let named = |n| record(|r| r.preconditions = preconditions(1, n));
    let lasting = |n| record(|r| r.lifetime = Some(n));
    let ttl = |n| acquire("l", "a", n, DurationMs(0));
    let wait = |n| acquire("l", "a", minute, n);
    let renew = |n| Operation::Renew(Renew { leases: vec![lease(); n] });
    vec![
        (
            "settings.family_lifetime_max_ms",
            life(FAMILY_LIFETIME_MAX),
            life(longer(FAMILY_LIFETIME_MAX)),
        ),
        ("settings.access_ttl_max_ms", access(ACCESS_TTL_MAX), access(longer(ACCESS_TTL_MAX))),
        ("settings.rotation_burst", burst(ROTATION_BURST_MAX), burst(ROTATION_BURST_MAX + 1)),
        ("settings.rotations_per_s", rate(ROTATIONS_PER_S_MAX), rate(ROTATIONS_PER_S_MAX + 1)),
        ("settings.ancestors_max", kept(ANCESTORS_MAX), kept(ANCESTORS_MAX + 1)),
        ("settings.ancestors_max", kept(ANCESTORS_MIN), kept(ANCESTORS_MIN - 1)),
        ("payload", payload(PAYLOAD_BYTES_MAX), payload(PAYLOAD_BYTES_MAX + 1)),
        ("ip", ip(IP_BYTES_MAX), ip(IP_BYTES_MAX + 1)),
        ("binding.jkt", thumb(THUMBPRINT_BYTES_MAX), thumb(THUMBPRINT_BYTES_MAX + 1)),
        ("attributes", many(ATTRIBUTES_MAX), many(ATTRIBUTES_MAX + 1)),
        ("attributes[0]", name(ATTRIBUTE_NAME_BYTES_MAX), name(ATTRIBUTE_NAME_BYTES_MAX + 1)),
        ("attributes[0]", value(ATTRIBUTE_VALUE_BYTES_MAX), value(ATTRIBUTE_VALUE_BYTES_MAX + 1)),
        ("grace_ms", grace(GRACE_MAX), grace(longer(GRACE_MAX))),
        ("cap.max", cap(CAP_FAMILIES_MAX), cap(CAP_FAMILIES_MAX + 1)),
        ("successor.seal", seal(SEAL_BYTES_MAX), seal(SEAL_BYTES_MAX + 1)),
        ("reason", reason(REASON_BYTES_MAX), reason(REASON_BYTES_MAX + 1)),
        ("except_family_ids", except(EXCEPTIONS_MAX), except(EXCEPTIONS_MAX + 1)),
        ("value", stored(RECORD_VALUE_BYTES_MAX), stored(RECORD_VALUE_BYTES_MAX + 1)),
        ("index_keys", index(INDEX_KEYS_MAX), index(INDEX_KEYS_MAX + 1)),
        ("preconditions", asked(PRECONDITIONS_MAX), asked(PRECONDITIONS_MAX + 1)),
        ("preconditions[0].name", named(PRECONDITION_NAME_BYTES_MAX), named(65)),
        ("lifetime_ms", lasting(RECORD_LIFETIME_MAX), lasting(longer(RECORD_LIFETIME_MAX))),
        (
            "misses_per_guesser",
            attempts(ATTEMPTS_MISSES_MAX, minute),
            attempts(ATTEMPTS_MISSES_MAX + 1, minute),
        ),
        ("window", attempts(1, ATTEMPTS_WINDOW_MAX), attempts(1, longer(ATTEMPTS_WINDOW_MAX))),
        ("proof.methods", signed_in(PROOF_METHODS_MAX), signed_in(PROOF_METHODS_MAX + 1)),
        ("expires_at", seen(SEEN_LIFETIME_MAX), seen(longer(SEEN_LIFETIME_MAX))),
        ("ttl_ms", ttl(LEASE_TTL_MAX), ttl(longer(LEASE_TTL_MAX))),
        ("ttl_ms", ttl(LEASE_TTL_MIN), ttl(DurationMs(LEASE_TTL_MIN.0 - 1))),
        ("wait_ms", wait(LOCK_WAIT_MAX), wait(longer(LOCK_WAIT_MAX))),
        ("leases", renew(RENEW_LEASES_MAX), renew(RENEW_LEASES_MAX + 1)),
        ("sealed_result", publish(RESULT_BYTES_MAX, minute), publish(65_537, minute)),
        ("ttl_ms", publish(1, RESULT_TTL_MAX), publish(1, longer(RESULT_TTL_MAX))),
    ]
}

/// Returns the limit or field that the request violated, if any.
fn blamed(outcome: &Result<Done, Refusal>) -> Option<&str> {
    match outcome {
        Err(Refusal::LimitReached { limit, .. }) => Some(limit),
        Err(Refusal::Invalid { field, .. }) => Some(field),
        _ => None,
    }
}

#[test]
fn what_is_at_a_limit_is_taken_and_one_more_is_refused_by_its_name() {
    for (limit, within, beyond) in cases() {
        assert_eq!(blamed(&State::new().ask(within)), None, "{limit}: at the limit");
        assert_eq!(blamed(&State::new().ask(beyond)), Some(limit), "{limit}: beyond it");
    }
}

#[test]
fn a_name_has_at_most_256_bytes() {
    assert!(SubjectId::new(&text(ID_BYTES_MAX)).is_ok());
    let error = SubjectId::new(&text(ID_BYTES_MAX + 1)).unwrap_err();
    assert!(error.to_string().contains("257 bytes: the limit is 256"), "{error}");
}

#[test]
fn a_request_is_known_for_ten_minutes() {
    let ask = |age| State::new().ask_as("acme", family(|_| {}), age);
    assert!(ask(REQUEST_TTL).is_ok());
    assert!(matches!(ask(longer(REQUEST_TTL)), Err(Refusal::StaleRequest)));
}

#[test]
fn a_cluster_has_4096_tenants() {
    let mut state = State::new();
    for n in 1..TENANTS_MAX {
        state.ask_as(&format!("tenant {n}"), tenant(), DurationMs(0)).unwrap();
    }
    let refused = state.ask_as("one more", tenant(), DurationMs(0));
    assert_eq!(blamed(&refused), Some("TENANTS_MAX"));
}

#[test]
fn a_tenant_has_64_keys() {
    let mut state = State::new();
    let key = || Operation::RotateTenantKey(RotateTenantKey { key: KeyMaterial([8; 32]) });
    for _ in 1..TENANT_KEYS_MAX {
        state.ask(key()).unwrap();
    }
    assert_eq!(blamed(&state.ask(key())), Some("TENANT_KEYS_MAX"));
}

/// Returns an operation that creates family `n` with an optional grant and parent.
fn linked(n: usize, grant: Option<&str>, parent: Option<usize>) -> Operation {
    let id = |n: usize| FamilyId(fixture::number(n as u64));
    family(|f| {
        f.family = id(n);
        f.grant = grant.map(|name| GrantId::new(name).unwrap());
        f.parent = parent.map(id);
    })
}

#[test]
fn a_thousand_families_hang_on_one_grant() {
    let mut state = State::new();
    for n in 0..GRANT_FAMILIES_MAX {
        state.ask(linked(n, Some("g"), None)).unwrap();
    }
    let one_more = |grant| linked(GRANT_FAMILIES_MAX, Some(grant), None);
    assert_eq!(blamed(&state.ask(one_more("g"))), Some("GRANT_FAMILIES_MAX"));
    assert_eq!(blamed(&state.ask(one_more("h"))), None);
    let revoke = RevokeGrant { grant: GrantId::new("g").unwrap(), reason: None };
    state.ask(Operation::RevokeGrant(revoke)).unwrap();
    let alive = |state: &State, n| {
        let id = FamilyId(fixture::number(n));
        jeton_core::read::family(&state.tables, state.now, &fixture::acme(), id).unwrap().dead
    };
    assert!((0..GRANT_FAMILIES_MAX as u64).all(|n| alive(&state, n).is_some()));
    assert_eq!(alive(&state, GRANT_FAMILIES_MAX as u64), None);
}

#[test]
fn sixty_four_families_come_of_each_other() {
    let mut state = State::new();
    state.ask(linked(0, None, None)).unwrap();
    for n in 1..=PARENTS_MAX {
        state.ask(linked(n, None, Some(n - 1))).unwrap();
    }
    let refused = state.ask(linked(PARENTS_MAX + 1, None, Some(PARENTS_MAX)));
    assert_eq!(blamed(&refused), Some("PARENTS_MAX"));
}

#[test]
fn the_newest_is_found_among_a_thousand() {
    let mut state = State::new();
    let index = KeyDigest([1; 16]);
    let put = |n: usize| {
        record(|r| (r.key, r.index) = (KeyDigest(fixture::number(n as u64)), vec![index]))
    };
    let newest = |state: &State| {
        let kind = RecordKind::new("code").unwrap();
        let acme = fixture::acme();
        jeton_core::read::newest_record(&state.tables, state.now, &acme, &kind, &index)
    };
    for n in (0..NEWEST_RECORDS_MAX).rev() {
        state.ask(put(n)).unwrap();
    }
    assert_eq!(newest(&state).unwrap().key, KeyDigest([0; 16]));
    state.ask(put(NEWEST_RECORDS_MAX)).unwrap();
    let refused = newest(&state).unwrap_err().refusal().unwrap();
    assert_eq!(blamed(&Err(refused)), Some("NEWEST_RECORDS_MAX"));
}

#[test]
fn local_checks_cover_at_most_64_kinds() {
    let mut state = State::new();
    let kind = |n: usize| RecordKind::new(&n.to_string()).unwrap();
    let mut set = |set| state.ask(Operation::SetLocalChecks(set));
    let on = |count| SetLocalChecks::On((0..count).map(kind).collect());
    assert_eq!(blamed(&set(on(LOCAL_KINDS_MAX + 1))), Some("LOCAL_KINDS_MAX"));
    set(on(LOCAL_KINDS_MAX)).unwrap();
    let one_more = set(SetLocalChecks::AddKind(kind(LOCAL_KINDS_MAX)));
    assert_eq!(one_more, Ok(Done::LocalChecksSet { already: true }));
}

#[test]
fn a_tenant_has_256_kinds_with_settings_which_can_still_be_changed() {
    let mut state = State::new();
    for n in 0..RECORD_KINDS_MAX {
        state.ask(kind(&format!("kind {n}"), None)).unwrap();
    }
    assert_eq!(blamed(&state.ask(kind("one more", None))), Some("RECORD_KINDS_MAX"));
    state.ask(kind("kind 7", None)).unwrap();
}

#[test]
fn ten_thousand_wait_for_a_lock() {
    let hour = LEASE_TTL_MAX;
    let minute = DurationMs(60_000);
    let mut state = State::new();
    state.ask(acquire("l", "holder", hour, DurationMs(0))).unwrap();
    for n in 0..LOCK_WAITERS_MAX {
        let queued = state.ask(acquire("l", &n.to_string(), hour, minute));
        assert!(matches!(queued, Ok(Done::Queued { .. })), "{n}: {queued:?}");
    }
    let refused = state.ask(acquire("l", "one more", hour, minute));
    assert_eq!(blamed(&refused), Some("LOCK_WAITERS_MAX"));
}

#[test]
fn an_entry_holds_1024_commands() {
    let mut state = State::new();
    let mut commands: Vec<_> = (0..BATCH_COMMANDS_MAX)
        .map(|_| state.command("acme", Operation::DigestAt, DurationMs(0)))
        .collect();
    assert_eq!(commands.len(), BATCH_COMMANDS_MAX);
    let entry = |commands: &[Arc<Command>]| {
        let commands = commands.to_vec();
        codec::encode_entry(&Entry { stamp: T0, lease_advance: DurationMs(0), commands })
    };
    assert!(codec::decode_entry(&entry(&commands)).is_ok());
    commands.push(state.command("acme", Operation::DigestAt, DurationMs(0)));
    let error = codec::decode_entry(&entry(&commands)).unwrap_err();
    let why = std::error::Error::source(&error).expect("a reason").to_string();
    assert!(why.contains("length 1025, expected at most 1024"), "{why}");
    let replies = state.enter(commands);
    assert!(blamed(&replies[BATCH_COMMANDS_MAX].outcome).is_some(), "the last one is refused");
    assert!(blamed(&replies[BATCH_COMMANDS_MAX - 1].outcome).is_none());
}

#[test]
fn identities_have_no_more_of_anything_than_they_may() {
    let key =
        |n: u32| ApiKey { number: n, hash: KeyHash([n as u8; 32]), made_at: T0, ends_at: None };
    let grant = |n: usize| Grant { role: Role::ALL[n % 3], tenant: None };
    let set = |certificates: usize, keys: usize, grants: usize| {
        let identity = Identity {
            certificates: (0..certificates).map(|n| Arc::from(format!("n{n}"))).collect(),
            keys: (0..keys as u32).map(key).collect(),
            grants: (0..grants).map(grant).collect(),
        };
        let name = IdentityName::new("web").unwrap();
        Operation::SetIdentity(Box::new(SetIdentity { name, identity: Some(identity), version: 0 }))
    };
    let max = [IDENTITY_CERTIFICATES_MAX, IDENTITY_KEYS_MAX, IDENTITY_GRANTS_MAX];
    assert_eq!(set(max[0], max[1], max[2]).check(), Ok(()));
    for (nth, field) in ["certificates", "keys", "grants"].into_iter().enumerate() {
        let more = |at: usize| max[at] + usize::from(at == nth);
        assert_eq!(set(more(0), more(1), more(2)).check().unwrap_err().field, field);
    }
}

#[test]
fn a_client_of_oauth_has_no_more_secrets_than_it_may() {
    let set = |secrets: u32| {
        let secret =
            |n: u32| ApiKey { number: n, hash: KeyHash([n as u8; 32]), made_at: T0, ends_at: None };
        let secrets = (0..secrets).map(secret).collect();
        Operation::SetOauthClient(Box::new(SetOauthClient {
            tenant: acme(),
            id: ClientId::new("web").unwrap(),
            client: Some(OauthClient { revoke: Reach::Own, secrets, ..OauthClient::default() }),
            version: 0,
        }))
    };
    assert_eq!(set(OAUTH_SECRETS_MAX as u32).check(), Ok(()));
    assert_eq!(set(OAUTH_SECRETS_MAX as u32 + 1).check().unwrap_err().field, "secrets");
}

#[test]
fn issuers_and_streams_have_limits() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(jeton_core::level::Level::KNOWN)).unwrap();
    let issuer = |url: &str, keys: usize| {
        let key = |n: usize| SigningKey {
            id: Arc::from(n.to_string()),
            private: Hidden(vec![n as u8]),
            signs_from: T0,
            ends_at: None,
        };
        let keys = (0..keys).map(key).collect();
        let issuer = Issuer { url: url.into(), endpoints: "https://j".into(), keys };
        let tenant = acme();
        let issuer = Some(issuer);
        Operation::SetIssuer(Box::new(SetIssuer { tenant, issuer, version: 0 }))
    };
    let long = |len: usize| format!("https://{}", "a".repeat(len - 8));
    assert_eq!(issuer(&long(URL_BYTES_MAX), SIGNING_KEYS_MAX).check(), Ok(()));
    assert_eq!(issuer(&long(URL_BYTES_MAX + 1), 1).check().unwrap_err().field, "url");
    assert_eq!(issuer("https://i", SIGNING_KEYS_MAX + 1).check().unwrap_err().field, "keys");

    let stream = |id: usize, bytes: usize| {
        let nothing = || Arc::<str>::from("");
        let stream = Stream {
            owner: nothing(),
            audience: nothing(),
            delivery: Delivery::Poll,
            events: Vec::new(),
            description: "d".repeat(bytes).into(),
            status: Status::Enabled,
            reason: nothing(),
            pairwise: false,
            opaque_subjects: false,
            redirected: false,
        };
        let tenant = acme();
        let id = StreamId::new(&id.to_string()).unwrap();
        Operation::SetStream(Box::new(SetStream { tenant, id, stream: Some(stream), version: 0 }))
    };
    assert_eq!(stream(0, STREAM_BYTES_MAX).check(), Ok(()));
    assert_eq!(stream(0, STREAM_BYTES_MAX + 1).check().unwrap_err().field, "stream");
    for id in 0..STREAMS_MAX {
        state.ask(stream(id, 0)).unwrap();
    }
    let refused = |limit: &str, max: usize| {
        Err(Refusal::LimitReached { limit: Arc::from(limit), max: max as u64 })
    };
    assert_eq!(state.ask(stream(STREAMS_MAX, 0)), refused("STREAMS_MAX", STREAMS_MAX));
    state.now = state.now.plus(DurationMs(STREAM_ABANDONED_AFTER.0 - 1));
    assert_eq!(state.ask(stream(STREAMS_MAX, 0)), refused("STREAMS_MAX", STREAMS_MAX));
    state.now = state.now.plus(DurationMs(1));
    assert_eq!(state.ask(stream(STREAMS_MAX, 0)), Ok(Done::StreamSet { version: 1 }));

    let acknowledge = |ahead: usize| {
        let event = |n| EventPosition { position: Position(u64::MAX), part: n };
        let ahead = (0..ahead as u64).map(event).collect();
        let tenant = acme();
        let id = StreamId::new("1").unwrap();
        let acknowledged = Acknowledged { ahead, ..Acknowledged::default() };
        Operation::AcknowledgeEvents(Box::new(AcknowledgeEvents { tenant, id, acknowledged }))
    };
    assert_eq!(state.ask(acknowledge(ACKNOWLEDGED_AHEAD_MAX)), Ok(Done::Acknowledged));
    // Acknowledgements over the limit are dropped, so those events are resent.
    assert_eq!(state.ask(acknowledge(ACKNOWLEDGED_AHEAD_MAX + 1)), Ok(Done::Acknowledged));
    let kept =
        jeton_core::stream::of(&state.tables, &acme(), &StreamId::new("1").unwrap()).unwrap();
    assert_eq!(kept.unwrap().1.ahead.len(), ACKNOWLEDGED_AHEAD_MAX);

    let signal = |bytes: usize| {
        let event = "e".into();
        let details = format!("{}{{}}", " ".repeat(bytes - 2)).into();
        Operation::SendSignal(Box::new(Signal { subject: None, stream: None, event, details }))
    };
    assert_eq!(signal(SIGNAL_BYTES_MAX).check(), Ok(()));
    assert_eq!(signal(SIGNAL_BYTES_MAX + 1).check().unwrap_err().field, "details");

    for session in 0..=ENDED_MAX {
        state.ask(signed_in_as(&session.to_string(), Vec::new())).unwrap();
    }
    let before = state.machine.meta().position;
    let subject = Some(SubjectId::new("alice").unwrap());
    let matching = Criteria { subject, ..Criteria::default() };
    let cut = RevokeWhere { matching, ..RevokeWhere::default() };
    state.ask(Operation::RevokeWhere(Box::new(cut))).unwrap();
    let entries = jeton_core::feed::entries(&state.tables, &acme(), before, 2).unwrap();
    let [_, Change::Ended(first), Change::Ended(rest)] = &entries[0].changes[..] else {
        panic!("{entries:?}")
    };
    assert_eq!((first.sessions.len(), rest.sessions.len(), rest.more), (ENDED_MAX, 1, false));
}

#[test]
fn identities_and_members_are_bounded() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(jeton_core::level::Level::KNOWN)).unwrap();
    let identity = |n: usize| {
        let name = IdentityName::new(&n.to_string()).unwrap();
        let identity = Identity::default();
        Operation::SetIdentity(Box::new(SetIdentity { name, identity: Some(identity), version: 0 }))
    };
    let client = |n: usize| {
        let client = OauthClient { revoke: Reach::Own, ..OauthClient::default() };
        Operation::SetOauthClient(Box::new(SetOauthClient {
            tenant: acme(),
            id: ClientId::new(&n.to_string()).unwrap(),
            client: Some(client),
            version: 0,
        }))
    };
    let member = |n: usize| {
        let name = Some(Arc::from(n.to_string()));
        Operation::NameMember(NameMember { member: n as u64, name })
    };
    let audited = |n: usize| {
        let key = KeyMaterial(std::array::from_fn(|at| (n >> (at % 8 * 8)) as u8));
        Operation::NoteAudit(NoteAudit { node: 1, key, sequence: 1, code: Mac([0; 16]) })
    };
    type Make = fn(usize) -> Operation;
    let all = [
        (identity as Make, IDENTITIES_MAX, "IDENTITIES_MAX"),
        (client, OAUTH_CLIENTS_MAX, "OAUTH_CLIENTS_MAX"),
        (member, MEMBERS_MAX, "MEMBERS_MAX"),
        (audited, AUDIT_CHAINS_MAX, "AUDIT_CHAINS_MAX"),
    ];
    for (make, max, limit) in all {
        for n in 0..max {
            state.ask(make(n)).unwrap();
        }
        let refused = state.ask(make(max)).unwrap_err();
        assert_eq!(refused, Refusal::LimitReached { limit: Arc::from(limit), max: max as u64 });
    }
}

#[test]
fn keys_of_the_redis_protocol_have_limits() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    let mut run = |db, age, line: &str| {
        let steps = vec![parse(line, 0).0.unwrap()];
        let run = RunKeys { db, steps, ..RunKeys::default() };
        match state.ask_as("acme", Operation::RunKeys(Box::new(run)), age) {
            Ok(Done::KeysRan(ran)) => format!("{:?}", ran.answers.unwrap()[0]),
            other => format!("{other:?}"),
        }
    };
    let now = DurationMs(0);
    let x = |count: usize| "x".repeat(count);
    assert!(!run(KEY_DATABASES - 1, KEYS_TTL, "GET a").contains("Err"));
    assert!(run(KEY_DATABASES, now, "GET a").contains("is out of range"));
    assert!(run(0, DurationMs(KEYS_TTL.0 + 1), "GET a").contains("StaleRequest"));
    for (size, is_refused) in [(KEY_NAME_BYTES_MAX, false), (KEY_NAME_BYTES_MAX + 1, true)] {
        assert_eq!(run(0, now, &format!("SET {} v", x(size))).contains("NameToo"), is_refused);
    }
    for (size, is_refused) in [(KEY_VALUE_BYTES_MAX + 1, true), (KEY_VALUE_BYTES_MAX, false)] {
        assert_eq!(run(0, now, &format!("SET a {}", x(size))).contains("ValueToo"), is_refused);
    }
    let reads = KEY_READ_BYTES_MAX / KEY_VALUE_BYTES_MAX + 1;
    assert!(run(0, now, &format!("MGET{}", " a".repeat(reads))).contains("TooMuch"));
    assert!(parse(&format!("SRANDMEMBER s -{KEY_CHOICES_MAX}"), 0).0.is_ok());
    assert!(parse(&format!("SRANDMEMBER s -{}", KEY_CHOICES_MAX + 1), 0).0.is_err());
}

#[test]
fn a_command_whose_answer_does_not_fit_changes_nothing() {
    let mut state = State::new();
    state.ask(Operation::RaiseLevel(Level::OF_KEYS)).unwrap();
    let mut run = |lines: &[&str]| {
        let steps = lines.iter().map(|line| parse(line, 0).0.unwrap()).collect();
        let run = RunKeys { steps, ..RunKeys::default() };
        match state.ask_as("acme", Operation::RunKeys(Box::new(run)), DurationMs(0)) {
            Ok(Done::KeysRan(ran)) => ran.answers.unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let large = format!("SET large {}", "x".repeat(KEY_ANSWER_BYTES_MAX / 2));
    assert_eq!(run(&[&large, "SET small 1", "GET large", "GETDEL large", "SET small 2"]).len(), 3);
    let found = format!("{:?}", run(&["STRLEN large", "GET small"]));
    assert_eq!(found, format!("[Int({}), Text(b\"1\")]", KEY_ANSWER_BYTES_MAX / 2));
}

/// Limits that are tested in `budgets.rs`, `predicates.rs`, `properties.rs`, `roster_limits.rs`,
/// `session_pages.rs`, the transcripts, or the tests of the public API.
const ELSEWHERE: &[&str] = &[
    "KEY_ENDED_REUSED",
    "KEY_ENDED_UNIQUE",
    "KEY_LOGGED_OUT",
    "UNKNOWN_TOKEN_TTL",
    "WORK_MAX",
    "STEP_WORK_MAX",
    "ENTRY_WORK_MAX",
    "ORDINARY_WORK_MAX",
    "ALIASES_MAX",
    "ROSTER_MEMBERS_MAX",
    "ROSTER_SEARCH_MAX",
    "SESSION_CLIENTS_MAX",
    "NOTIFIED_CLIENTS_MAX",
    "COUNT_EXACT_MAX",
    "COUNTED_CLIENTS_MAX",
    "PREDICATES_MAX",
    "BOUNDED_AGE_MAX",
    "PAGE_ROWS_MAX",
    "STATUS_LIST_LEN",
    "ACCESS_CHECKS_MAX",
    "BATCH_BYTES_MAX",
    "ENTRY_BYTES_MAX",
    "TRANSACTION_COMPARISONS_MAX",
    "TRANSACTION_OPERATIONS_MAX",
    "TRANSACTION_REPLY_BYTES_MAX",
];

/// Limits on internal work, time or space, which never cause a refusal.
const INSIDE: &[&str] = &[
    "RING_LEN",
    "SWEEP_ROWS_MAX",
    "ROW_BYTES_MAX",
    "ANCESTORS_RECLAIMED",
    "PAGE_BYTES_MAX",
    "SETTLE",
    "RETENTION",
    "ROSTER_VISIT_EVERY",
    "ACCESS_SKEW",
    "FEED_KEPT",
    "SEAL_VISIT_EVERY",
    "RECORD_KEPT_MAX",
    "COLLECT_ROWS_MAX",
    "CUT_ROWS_MAX",
    "FIND_ROWS_MAX",
    "PREDICATES_CROWD",
    "PREDICATE_PAUSE",
    "KEY_ELEMENT_BYTES",
    "KEY_ANSWER_BYTES_MAX",
    "FLUSH_ROWS_MAX",
    "SUBJECT_STEP_BYTES",
    "LOGIN_PAUSE",
];

#[test]
fn no_limit_is_forgotten() {
    let here = include_str!("limits.rs");
    let tested = here.split("const TESTED_ELSEWHERE").next().unwrap();
    let source = include_str!("../../types/src/limits.rs");
    let constants = source.lines().filter_map(|line| line.strip_prefix("pub const "));
    let names: Vec<&str> = constants.filter_map(|line| line.split(':').next()).collect();
    assert!(names.len() > 50, "{names:?}");
    for name in &names {
        let places = [tested.contains(name), ELSEWHERE.contains(name), INSIDE.contains(name)];
        let count = places.into_iter().filter(|there| *there).count();
        assert!(count > 0, "{name} is a limit without a test: put it into a table here");
    }
    for listed in ELSEWHERE.iter().chain(INSIDE) {
        assert!(names.contains(listed), "{listed} is no longer a limit");
    }
}
