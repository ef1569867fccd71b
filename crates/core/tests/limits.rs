//! Tests every limit: a value at the limit is accepted, and a value over it is refused with an
//! error that names the limit.
//!
//! The last test reads the names of all limits from `crates/types/src/limits.rs`. Each new limit
//! needs a test here, or an entry in one of the lists at the end of this file.

use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::*;
use jeton_core::feed::Change;
use jeton_core::identity::{ApiKey, Grant, Identity, KeyHash, Role};
use jeton_core::ids::*;
use jeton_core::issuer::{Issuer, SecretBytes, SigningKey};
use jeton_core::level::Level;
use jeton_core::limits::*;
use jeton_core::oauth_client::{OauthClient, Reach};
use jeton_core::reply::*;
use jeton_core::stream::{AcknowledgedEvents, Delivery, EventPosition, Status, Stream};

use crate::fixture::{self, State, T0, acme, family, tenant};
use crate::story::redis::parse;

fn text(len: usize) -> Arc<str> {
    Arc::from("x".repeat(len))
}

fn bytes(len: usize) -> Bytes {
    Bytes::from(vec![0; len])
}

fn plus_one_ms(span: DurationMs) -> DurationMs {
    DurationMs(span.0 + 1)
}

fn rotation_with(change: impl FnOnce(&mut Rotate)) -> Operation {
    let token = PresentedNativeToken {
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
        when: PutCondition::Always,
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
        login: None,
    };

    change(&mut put);
    put.into()
}

/// Returns `count` preconditions whose names are padded to `name` bytes.
fn preconditions(count: usize, name: usize) -> Vec<Precondition> {
    let names = (0..count).map(|n| Arc::from(format!("{n:0name$}")));
    names.map(|name| Precondition { name, digest: KeyDigest([1; 16]) }).collect()
}

/// Returns an operation that declares the record kind `name`.
fn set_record_kind(name: &str, attempts: Option<AttemptLimits>) -> Operation {
    let settings = RecordKindSettings { attempts, ..RecordKindSettings::default() };
    let kind = RecordKind::new(name).unwrap();
    Operation::SetRecordKind(SetRecordKind { kind, settings, logins: None })
}

fn session_with_method_count(methods: usize) -> Operation {
    let methods = vec![text(3); methods];
    session_with_methods("s", methods)
}

fn session_with_methods(session: &str, methods: Vec<Arc<str>>) -> Operation {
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

/// Returns an operation that declares the record kind `user_code`, and allows the whole tenant only
/// `misses` failed lookups of that kind per `window`.
fn set_attempt_limits(misses: u32, window: DurationMs) -> Operation {
    let limits = AttemptLimits { misses_per_guesser: 1, misses_per_tenant: misses, window };
    set_record_kind("user_code", Some(limits))
}

fn seen_once(lifetime: DurationMs) -> Operation {
    Operation::SeenOnce(SeenOnce {
        kind: RecordKind::new("jti").unwrap(),
        issuer: IssuerId::new("rp").unwrap(),
        key: KeyDigest([9; 16]),
        expires_at: T0.plus(lifetime).into(),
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
type FieldLimitCase = (&'static str, Operation, Operation);

/// Returns the cases for limits on request fields. The refusal names the field.
fn cases() -> Vec<FieldLimitCase> {
    let minute = DurationMs(60_000);
    let no_changes = SettingsChange::default();

    // Each closure builds an operation in which one field has the given size or value.
    let family_lifetime =
        |n| settings(SettingsChange { family_lifetime_max: Some(n), ..no_changes.clone() });
    let set_access_ttl =
        |n| settings(SettingsChange { access_ttl_max: Some(n), ..no_changes.clone() });
    let set_rotation_burst =
        |n| settings(SettingsChange { rotation_burst: Some(n), ..no_changes.clone() });
    let set_rotation_rate =
        |n| settings(SettingsChange { rotations_per_s: Some(n), ..no_changes.clone() });
    let set_ancestors_max =
        |n| settings(SettingsChange { ancestors_max: Some(n), ..no_changes.clone() });

    let family_with_payload = |n| family(|f| f.payload = bytes(n));
    let family_with_ip = |n| family(|f| f.ip = Some(text(n)));
    let family_with_thumbprint = |n| family(|f| f.binding.jkt = Some(text(n)));
    let attribute_count = |n| family(|f| f.attributes = attributes(n));
    let family_with_attribute_name = |n| family(|f| f.attributes = vec![(text(n), text(1))]);
    let value = |n| family(|f| f.attributes = vec![(text(1), text(n))]);
    let family_with_grace = |n: DurationMs| family(|f| f.grace = Some(n.into()));
    let scope = CapScope::Subject;
    let policy = CapPolicy::EvictOldest;
    let family_with_cap = |max| family(|f| f.cap = Some(FamilyCap { max, scope, policy }));

    let rotation_with_seal = |n| rotation_with(|r| r.seal = bytes(n));
    let reason = |n| {
        let reason = Some(text(n));
        Operation::RevokeFamily(RevokeFamily {
            family: FamilyId([0xfa; 16]),
            reason,
            reused_from: None,
        })
    };
    let revocation_with_exceptions = |n| {
        let except = Except { families: vec![FamilyId([7; 16]); n], sessions: Vec::new() };
        Operation::RevokeWhere(Box::new(RevokeWhere { except, ..RevokeWhere::default() }))
    };

    let record_value = |n| record(|r| r.value = bytes(n));
    let index = |n: usize| record(|r| r.index = (0..n).map(|n| KeyDigest([n as u8; 16])).collect());
    let precondition_count = |n| record(|r| r.preconditions = preconditions(n, 4));
    let precondition_name = |n| record(|r| r.preconditions = preconditions(1, n));
    let record_lifetime = |n| record(|r| r.lifetime = Some(n));

    let acquire_with_ttl = |n| acquire("l", "a", n, DurationMs(0));
    let acquire_with_wait = |n| acquire("l", "a", minute, n);
    let renew_leases = |n| Operation::Renew(Renew { leases: vec![lease(); n] });

    vec![
        (
            "settings.family_lifetime_max_ms",
            family_lifetime(FAMILY_LIFETIME_MAX),
            family_lifetime(plus_one_ms(FAMILY_LIFETIME_MAX)),
        ),
        (
            "settings.access_ttl_max_ms",
            set_access_ttl(ACCESS_TTL_MAX),
            set_access_ttl(plus_one_ms(ACCESS_TTL_MAX)),
        ),
        (
            "settings.rotation_burst",
            set_rotation_burst(ROTATION_BURST_MAX),
            set_rotation_burst(ROTATION_BURST_MAX + 1),
        ),
        (
            "settings.rotations_per_s",
            set_rotation_rate(ROTATIONS_PER_S_MAX),
            set_rotation_rate(ROTATIONS_PER_S_MAX + 1),
        ),
        (
            "settings.ancestors_max",
            set_ancestors_max(ANCESTORS_MAX),
            set_ancestors_max(ANCESTORS_MAX + 1),
        ),
        (
            "settings.ancestors_max",
            set_ancestors_max(ANCESTORS_MIN),
            set_ancestors_max(ANCESTORS_MIN - 1),
        ),
        (
            "payload",
            family_with_payload(PAYLOAD_BYTES_MAX),
            family_with_payload(PAYLOAD_BYTES_MAX + 1),
        ),
        ("ip", family_with_ip(IP_BYTES_MAX), family_with_ip(IP_BYTES_MAX + 1)),
        (
            "binding.jkt",
            family_with_thumbprint(THUMBPRINT_BYTES_MAX),
            family_with_thumbprint(THUMBPRINT_BYTES_MAX + 1),
        ),
        ("attributes", attribute_count(ATTRIBUTES_MAX), attribute_count(ATTRIBUTES_MAX + 1)),
        (
            "attributes[0]",
            family_with_attribute_name(ATTRIBUTE_NAME_BYTES_MAX),
            family_with_attribute_name(ATTRIBUTE_NAME_BYTES_MAX + 1),
        ),
        ("attributes[0]", value(ATTRIBUTE_VALUE_BYTES_MAX), value(ATTRIBUTE_VALUE_BYTES_MAX + 1)),
        ("grace_ms", family_with_grace(GRACE_MAX), family_with_grace(plus_one_ms(GRACE_MAX))),
        ("cap.max", family_with_cap(CAP_FAMILIES_MAX), family_with_cap(CAP_FAMILIES_MAX + 1)),
        (
            "successor.seal",
            rotation_with_seal(SEAL_BYTES_MAX),
            rotation_with_seal(SEAL_BYTES_MAX + 1),
        ),
        ("reason", reason(REASON_BYTES_MAX), reason(REASON_BYTES_MAX + 1)),
        (
            "except_family_ids",
            revocation_with_exceptions(EXCEPTIONS_MAX),
            revocation_with_exceptions(EXCEPTIONS_MAX + 1),
        ),
        ("value", record_value(RECORD_VALUE_BYTES_MAX), record_value(RECORD_VALUE_BYTES_MAX + 1)),
        ("index_keys", index(INDEX_KEYS_MAX), index(INDEX_KEYS_MAX + 1)),
        (
            "preconditions",
            precondition_count(PRECONDITIONS_MAX),
            precondition_count(PRECONDITIONS_MAX + 1),
        ),
        (
            "preconditions[0].name",
            precondition_name(PRECONDITION_NAME_BYTES_MAX),
            precondition_name(65),
        ),
        (
            "lifetime_ms",
            record_lifetime(RECORD_LIFETIME_MAX),
            record_lifetime(plus_one_ms(RECORD_LIFETIME_MAX)),
        ),
        (
            "misses_per_guesser",
            set_attempt_limits(ATTEMPTS_MISSES_MAX, minute),
            set_attempt_limits(ATTEMPTS_MISSES_MAX + 1, minute),
        ),
        (
            "window",
            set_attempt_limits(1, ATTEMPTS_WINDOW_MAX),
            set_attempt_limits(1, plus_one_ms(ATTEMPTS_WINDOW_MAX)),
        ),
        (
            "proof.methods",
            session_with_method_count(PROOF_METHODS_MAX),
            session_with_method_count(PROOF_METHODS_MAX + 1),
        ),
        ("expires_at", seen_once(SEEN_LIFETIME_MAX), seen_once(plus_one_ms(SEEN_LIFETIME_MAX))),
        ("ttl_ms", acquire_with_ttl(LEASE_TTL_MAX), acquire_with_ttl(plus_one_ms(LEASE_TTL_MAX))),
        (
            "ttl_ms",
            acquire_with_ttl(LEASE_TTL_MIN),
            acquire_with_ttl(DurationMs(LEASE_TTL_MIN.0 - 1)),
        ),
        (
            "wait_ms",
            acquire_with_wait(LOCK_WAIT_MAX),
            acquire_with_wait(plus_one_ms(LOCK_WAIT_MAX)),
        ),
        ("leases", renew_leases(RENEW_LEASES_MAX), renew_leases(RENEW_LEASES_MAX + 1)),
        ("sealed_result", publish(RESULT_BYTES_MAX, minute), publish(65_537, minute)),
        ("ttl_ms", publish(1, RESULT_TTL_MAX), publish(1, plus_one_ms(RESULT_TTL_MAX))),
    ]
}

/// Returns the limit or field that the request violated, if any.
fn violated_limit(outcome: &Result<Success, Refusal>) -> Option<&str> {
    match outcome {
        Err(Refusal::LimitReached { limit, .. }) => Some(limit),
        Err(Refusal::Invalid { field, .. }) => Some(field),
        _ => None,
    }
}

#[test]
fn value_at_limit_is_accepted_and_value_over_limit_is_refused() {
    for (limit, at_limit, over_limit) in cases() {
        assert_eq!(violated_limit(&State::new().execute(at_limit)), None, "{limit}: at the limit");
        assert_eq!(
            violated_limit(&State::new().execute(over_limit)),
            Some(limit),
            "{limit}: over the limit"
        );
    }
}

#[test]
fn a_name_has_at_most_256_bytes() {
    assert!(SubjectId::new(&text(ID_BYTES_MAX)).is_ok());
    let error = SubjectId::new(&text(ID_BYTES_MAX + 1)).unwrap_err();
    assert!(error.to_string().contains("257 bytes: the limit is 256"), "{error}");
}

#[test]
fn request_older_than_ten_minutes_is_stale() {
    let execute_with_age = |age| State::new().execute_as("acme", family(|_| {}), age);
    assert!(execute_with_age(REQUEST_TTL).is_ok());
    assert!(matches!(execute_with_age(plus_one_ms(REQUEST_TTL)), Err(Refusal::StaleRequest)));
}

#[test]
fn cluster_has_at_most_4096_tenants() {
    let mut state = State::new();

    // Start at 1, because the test's initial state already contains one tenant.
    for n in 1..TENANTS_MAX {
        state.execute_as(&format!("tenant {n}"), tenant(), DurationMs(0)).unwrap();
    }
    let over_limit_outcome = state.execute_as("one more", tenant(), DurationMs(0));
    assert_eq!(violated_limit(&over_limit_outcome), Some("TENANTS_MAX"));
}

#[test]
fn tenant_has_at_most_64_keys() {
    let mut state = State::new();
    let key = || Operation::RotateTenantKey(RotateTenantKey { key: KeyMaterial([8; 32]) });

    // Start at 1, because the tenant got its first MAC key when it was created.
    for _ in 1..TENANT_KEYS_MAX {
        state.execute(key()).unwrap();
    }
    assert_eq!(violated_limit(&state.execute(key())), Some("TENANT_KEYS_MAX"));
}

/// Returns an operation that creates family `n` with an optional grant and parent.
fn linked_family(n: usize, grant: Option<&str>, parent: Option<usize>) -> Operation {
    let id = |n: usize| FamilyId(fixture::number(n as u64));
    family(|f| {
        f.family = id(n);
        f.grant = grant.map(|name| GrantId::new(name).unwrap());
        f.parent = parent.map(id);
    })
}

#[test]
fn grant_has_at_most_1000_families() {
    let mut state = State::new();
    for n in 0..GRANT_FAMILIES_MAX {
        state.execute(linked_family(n, Some("g"), None)).unwrap();
    }

    let one_more = |grant| linked_family(GRANT_FAMILIES_MAX, Some(grant), None);
    assert_eq!(violated_limit(&state.execute(one_more("g"))), Some("GRANT_FAMILIES_MAX"));
    assert_eq!(violated_limit(&state.execute(one_more("h"))), None);

    // Grant `g` has the maximum number of families. Revoking `g` ends all of those families, but
    // not the family of grant `h`.
    let revoke = RevokeGrant { grant: GrantId::new("g").unwrap(), reason: None };
    state.execute(Operation::RevokeGrant(revoke)).unwrap();
    let end_reason = |state: &State, n| {
        let id = FamilyId(fixture::number(n));
        jeton_core::read::family(&state.tables, state.now, &fixture::acme(), id).unwrap().dead
    };
    assert!((0..GRANT_FAMILIES_MAX as u64).all(|n| end_reason(&state, n).is_some()));
    assert_eq!(end_reason(&state, GRANT_FAMILIES_MAX as u64), None);
}

#[test]
fn family_has_at_most_64_ancestors() {
    let mut state = State::new();
    state.execute(linked_family(0, None, None)).unwrap();
    for n in 1..=PARENTS_MAX {
        state.execute(linked_family(n, None, Some(n - 1))).unwrap();
    }

    let over_limit_outcome = state.execute(linked_family(PARENTS_MAX + 1, None, Some(PARENTS_MAX)));
    assert_eq!(violated_limit(&over_limit_outcome), Some("PARENTS_MAX"));
}

#[test]
fn newest_record_lookup_scans_at_most_1000_records() {
    let mut state = State::new();
    let index = KeyDigest([1; 16]);
    let put = |n: usize| {
        record(|r| (r.key, r.index) = (KeyDigest(fixture::number(n as u64)), vec![index]))
    };
    let read_newest_record = |state: &State| {
        let kind = RecordKind::new("code").unwrap();
        let acme = fixture::acme();
        jeton_core::read::newest_record(&state.tables, state.now, &acme, &kind, &index)
    };

    // Store the records in descending order of their keys, so that the most recently stored record
    // has the key 0.
    for n in (0..NEWEST_RECORDS_MAX).rev() {
        state.execute(put(n)).unwrap();
    }
    assert_eq!(read_newest_record(&state).unwrap().key, KeyDigest([0; 16]));

    state.execute(put(NEWEST_RECORDS_MAX)).unwrap();
    let refusal = read_newest_record(&state).unwrap_err().refusal().unwrap();
    assert_eq!(violated_limit(&Err(refusal)), Some("NEWEST_RECORDS_MAX"));
}

#[test]
fn local_checks_cover_at_most_64_kinds() {
    let mut state = State::new();
    let numbered_kind = |n: usize| RecordKind::new(&n.to_string()).unwrap();
    let mut set_local_checks =
        |set_local_checks| state.execute(Operation::SetLocalChecks(set_local_checks));
    let enable_for_kinds = |count| SetLocalChecks::On((0..count).map(numbered_kind).collect());
    assert_eq!(
        violated_limit(&set_local_checks(enable_for_kinds(LOCAL_KINDS_MAX + 1))),
        Some("LOCAL_KINDS_MAX")
    );
    set_local_checks(enable_for_kinds(LOCAL_KINDS_MAX)).unwrap();

    // The setting already lists the maximum number of record kinds. Adding another kind returns
    // success, but leaves the setting unchanged.
    let one_more = set_local_checks(SetLocalChecks::AddKind(numbered_kind(LOCAL_KINDS_MAX)));
    assert_eq!(one_more, Ok(Success::LocalChecksSet { already: true }));
}

#[test]
fn record_kind_limit_refuses_new_kinds_but_allows_updates() {
    let mut state = State::new();
    for n in 0..RECORD_KINDS_MAX {
        state.execute(set_record_kind(&format!("kind {n}"), None)).unwrap();
    }
    assert_eq!(
        violated_limit(&state.execute(set_record_kind("one more", None))),
        Some("RECORD_KINDS_MAX")
    );
    state.execute(set_record_kind("kind 7", None)).unwrap();
}

#[test]
fn lock_has_at_most_10000_waiters() {
    let hour = LEASE_TTL_MAX;
    let minute = DurationMs(60_000);
    let mut state = State::new();
    state.execute(acquire("l", "holder", hour, DurationMs(0))).unwrap();
    for n in 0..LOCK_WAITERS_MAX {
        let acquire_outcome = state.execute(acquire("l", &n.to_string(), hour, minute));
        assert!(matches!(acquire_outcome, Ok(Success::Queued { .. })), "{n}: {acquire_outcome:?}");
    }

    let over_limit_outcome = state.execute(acquire("l", "one more", hour, minute));
    assert_eq!(violated_limit(&over_limit_outcome), Some("LOCK_WAITERS_MAX"));
}

#[test]
fn entry_holds_at_most_1024_commands() {
    let mut state = State::new();
    let mut commands: Vec<_> = (0..BATCH_COMMANDS_MAX)
        .map(|_| state.command("acme", Operation::DigestAt, DurationMs(0)))
        .collect();
    assert_eq!(commands.len(), BATCH_COMMANDS_MAX);
    let entry = |commands: &[Arc<Command>]| {
        let commands = commands.to_vec();
        codec::encode_entry(&Entry::new(T0, DurationMs(0), commands))
    };

    assert!(codec::decode_entry(&entry(&commands)).is_ok());

    // With one more command, the entry no longer decodes.
    commands.push(state.command("acme", Operation::DigestAt, DurationMs(0)));
    let error = codec::decode_entry(&entry(&commands)).unwrap_err();
    let reason = std::error::Error::source(&error).expect("the error has a source").to_string();
    assert!(reason.contains("length 1025, expected at most 1024"), "{reason}");

    // If an entry with one command too many is applied without being decoded, only the excess
    // command is refused.
    let replies = state.apply_entry(commands);
    assert!(
        violated_limit(&replies[BATCH_COMMANDS_MAX].outcome).is_some(),
        "the command over the limit should be refused"
    );
    assert!(violated_limit(&replies[BATCH_COMMANDS_MAX - 1].outcome).is_none());
}

#[test]
fn identity_has_a_limited_number_of_certificates_api_keys_and_roles() {
    let key =
        |n: u32| ApiKey { number: n, hash: KeyHash([n as u8; 32]), made_at: T0, ends_at: None };
    let numbered_grant = |n: usize| Grant { role: Role::ALL[n % 3], tenant: None };
    let set_identity = |certificates: usize, keys: usize, grants: usize| {
        let identity = Identity {
            certificates: (0..certificates).map(|n| Arc::from(format!("n{n}"))).collect(),
            keys: (0..keys as u32).map(key).collect(),
            grants: (0..grants).map(numbered_grant).collect(),
        };
        let name = IdentityName::new("web").unwrap();
        Operation::SetIdentity(Box::new(SetIdentity { name, identity: Some(identity), version: 0 }))
    };

    let max = [IDENTITY_CERTIFICATES_MAX, IDENTITY_KEYS_MAX, IDENTITY_GRANTS_MAX];
    assert_eq!(set_identity(max[0], max[1], max[2]).check(), Ok(()));

    // Exceed the limits on certificates, API keys and granted roles, one limit at a time.
    for (exceeded_index, field) in ["certificates", "keys", "grants"].into_iter().enumerate() {
        let count_for = |index: usize| max[index] + usize::from(index == exceeded_index);
        assert_eq!(
            set_identity(count_for(0), count_for(1), count_for(2)).check().unwrap_err().field,
            field
        );
    }
}

#[test]
fn oauth_client_secret_count_is_limited() {
    let set_client_with_secrets = |secrets: u32| {
        let build_secret =
            |n: u32| ApiKey { number: n, hash: KeyHash([n as u8; 32]), made_at: T0, ends_at: None };
        let secrets = (0..secrets).map(build_secret).collect();
        Operation::SetOauthClient(Box::new(SetOauthClient {
            tenant: acme(),
            id: ClientId::new("web").unwrap(),
            client: Some(OauthClient { revoke: Reach::Own, secrets, ..OauthClient::default() }),
            version: 0,
        }))
    };

    assert_eq!(set_client_with_secrets(OAUTH_SECRETS_MAX as u32).check(), Ok(()));
    assert_eq!(
        set_client_with_secrets(OAUTH_SECRETS_MAX as u32 + 1).check().unwrap_err().field,
        "secrets"
    );
}

#[test]
fn issuers_and_event_streams_that_exceed_a_limit_are_refused() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(jeton_core::level::Level::KNOWN)).unwrap();

    let set_issuer = |url: &str, keys: usize| {
        let key = |n: usize| SigningKey {
            id: Arc::from(n.to_string()),
            private: SecretBytes(vec![n as u8]),
            signs_from: T0,
            ends_at: None,
        };
        let keys = (0..keys).map(key).collect();
        let issuer = Issuer { url: url.into(), endpoints: "https://j".into(), keys };
        let tenant = acme();
        let issuer = Some(issuer);
        Operation::SetIssuer(Box::new(SetIssuer { tenant, issuer, version: 0 }))
    };

    let url_with_len = |len: usize| format!("https://{}", "a".repeat(len - 8));
    assert_eq!(set_issuer(&url_with_len(URL_BYTES_MAX), SIGNING_KEYS_MAX).check(), Ok(()));
    assert_eq!(set_issuer(&url_with_len(URL_BYTES_MAX + 1), 1).check().unwrap_err().field, "url");
    assert_eq!(set_issuer("https://i", SIGNING_KEYS_MAX + 1).check().unwrap_err().field, "keys");

    let set_stream = |id: usize, bytes: usize| {
        let empty_text = || Arc::<str>::from("");
        let stream = Stream {
            owner: empty_text(),
            audience: empty_text(),
            delivery: Delivery::Poll,
            events: Vec::new(),
            description: "d".repeat(bytes).into(),
            status: Status::Enabled,
            reason: empty_text(),
            pairwise: false,
            opaque_subjects: false,
            redirected: false,
        };
        let tenant = acme();
        let id = StreamId::new(&id.to_string()).unwrap();
        Operation::SetStream(Box::new(SetStream { tenant, id, stream: Some(stream), version: 0 }))
    };

    assert_eq!(set_stream(0, STREAM_BYTES_MAX).check(), Ok(()));
    assert_eq!(set_stream(0, STREAM_BYTES_MAX + 1).check().unwrap_err().field, "stream");

    for id in 0..STREAMS_MAX {
        state.execute(set_stream(id, 0)).unwrap();
    }
    let limit_refusal = |limit: &str, max: usize| {
        Err(Refusal::LimitReached { limit: Arc::from(limit), max: max as u64 })
    };
    assert_eq!(
        state.execute(set_stream(STREAMS_MAX, 0)),
        limit_refusal("STREAMS_MAX", STREAMS_MAX)
    );

    // At the limit on streams, a new stream can replace an existing stream once that stream's
    // receiver has acknowledged nothing for `STREAM_ABANDONED_AFTER`.
    state.now = state.now.plus(DurationMs(STREAM_ABANDONED_AFTER.0 - 1));
    assert_eq!(
        state.execute(set_stream(STREAMS_MAX, 0)),
        limit_refusal("STREAMS_MAX", STREAMS_MAX)
    );
    state.now = state.now.plus(DurationMs(1));
    assert_eq!(state.execute(set_stream(STREAMS_MAX, 0)), Ok(Success::StreamSet { version: 1 }));

    // A receiver may acknowledge only a limited number of events out of order.
    let acknowledge = |ahead: usize| {
        let event = |n| EventPosition { position: Position(u64::MAX), part: n };
        let ahead = (0..ahead as u64).map(event).collect();
        let tenant = acme();
        let id = StreamId::new("1").unwrap();
        let acknowledged = AcknowledgedEvents { ahead, ..AcknowledgedEvents::default() };
        Operation::AcknowledgeEvents(Box::new(AcknowledgeEvents { tenant, id, acknowledged }))
    };

    assert_eq!(state.execute(acknowledge(ACKNOWLEDGED_AHEAD_MAX)), Ok(Success::Acknowledged));
    // A stream stores at most `ACKNOWLEDGED_AHEAD_MAX` out-of-order acknowledgements. Further
    // acknowledgements are dropped, so the receiver will get those events again.
    assert_eq!(state.execute(acknowledge(ACKNOWLEDGED_AHEAD_MAX + 1)), Ok(Success::Acknowledged));
    let stored_stream =
        jeton_core::stream::load(&state.tables, &acme(), &StreamId::new("1").unwrap()).unwrap();
    assert_eq!(stored_stream.unwrap().1.ahead.len(), ACKNOWLEDGED_AHEAD_MAX);

    let signal_with_size = |bytes: usize| {
        let event = "e".into();
        let details = format!("{}{{}}", " ".repeat(bytes - 2)).into();
        Operation::SendSignal(Box::new(Signal { subject: None, stream: None, event, details }))
    };

    assert_eq!(signal_with_size(SIGNAL_BYTES_MAX).check(), Ok(()));
    assert_eq!(signal_with_size(SIGNAL_BYTES_MAX + 1).check().unwrap_err().field, "details");

    // One item of the revocation feed lists at most `ENDED_MAX` sessions. A revocation that ends
    // one more session must therefore produce two items.
    for session in 0..=ENDED_MAX {
        state.execute(session_with_methods(&session.to_string(), Vec::new())).unwrap();
    }
    let position_before = state.machine.meta().position;
    let subject = Some(SubjectId::new("alice").unwrap());
    let matching = Criteria { subject, ..Criteria::default() };
    let revocation = RevokeWhere { matching, ..RevokeWhere::default() };
    state.execute(Operation::RevokeWhere(Box::new(revocation))).unwrap();
    let entries = jeton_core::feed::entries(&state.tables, &acme(), position_before, 2).unwrap();
    let [_, Change::Ended(first), Change::Ended(rest)] = &entries[0].changes[..] else {
        panic!("{entries:?}")
    };
    assert_eq!((first.sessions.len(), rest.sessions.len(), rest.more), (ENDED_MAX, 1, false));
}

#[test]
fn numbers_of_identities_oauth_clients_members_and_audit_logs_are_limited() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(jeton_core::level::Level::KNOWN)).unwrap();

    let set_identity = |n: usize| {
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
    let set_member_name = |n: usize| {
        let name = Some(Arc::from(n.to_string()));
        Operation::NameMember(NameMember { member: n as u64, name })
    };
    let audit_chain = |n: usize| {
        let key = KeyMaterial(std::array::from_fn(|index| (n >> (index % 8 * 8)) as u8));
        Operation::NoteAudit(NoteAudit { node: 1, key, sequence: 1, code: Mac([0; 16]) })
    };
    let invite = |n: usize| {
        Operation::ChangeTrust(ChangeTrust::Invite { digest: [n as u8; 32], stays_learner: false })
    };

    type OperationFactory = fn(usize) -> Operation;
    let limited_operations = [
        (set_identity as OperationFactory, IDENTITIES_MAX, "IDENTITIES_MAX"),
        (client, OAUTH_CLIENTS_MAX, "OAUTH_CLIENTS_MAX"),
        (set_member_name, MEMBERS_MAX, "MEMBERS_MAX"),
        (audit_chain, AUDIT_CHAINS_MAX, "AUDIT_CHAINS_MAX"),
        (invite, INVITATIONS_MAX, "INVITATIONS_MAX"),
    ];

    for (build_operation, max, limit) in limited_operations {
        for n in 0..max {
            state.execute(build_operation(n)).unwrap();
        }
        let refusal = state.execute(build_operation(max)).unwrap_err();
        assert_eq!(refusal, Refusal::LimitReached { limit: Arc::from(limit), max: max as u64 });
    }
}

#[test]
fn claim_with_an_overlong_peer_address_is_refused() {
    let mut state = State::new();
    let digest = [1; 32];
    let invite = ChangeTrust::Invite { digest, stays_learner: false };
    state.execute(Operation::ChangeTrust(invite)).unwrap();
    let mut claim_with_address = |bytes: usize| {
        let peer_address = "a".repeat(bytes);
        let claim = Box::new(InvitationClaim { key: [2; 32], retry_digest: [3; 32], peer_address });
        state.execute(Operation::ChangeTrust(ChangeTrust::Claim { digest, claim }))
    };

    let outcome = claim_with_address(PEER_ADDRESS_BYTES_MAX + 1);
    assert_eq!(violated_limit(&outcome), Some("PEER_ADDRESS_BYTES_MAX"));
    claim_with_address(PEER_ADDRESS_BYTES_MAX).unwrap();
}

#[test]
fn redis_commands_that_exceed_a_limit_are_refused() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
    let mut run = |db, age, line: &str| {
        let steps = vec![parse(line, 0).0.unwrap()];
        let run = RunKeys { db, steps, ..RunKeys::default() };
        match state.execute_as("acme", Operation::RunKeys(Box::new(run)), age) {
            Ok(Success::KeysRan(ran)) => format!("{:?}", ran.answers.unwrap()[0]),
            other => format!("{other:?}"),
        }
    };

    let zero_age = DurationMs(0);
    let filler = |count: usize| "x".repeat(count);
    assert!(!run(KEY_DATABASES - 1, KEYS_TTL, "GET a").contains("Err"));
    assert!(run(KEY_DATABASES, zero_age, "GET a").contains("is out of range"));
    assert!(run(0, DurationMs(KEYS_TTL.0 + 1), "GET a").contains("StaleRequest"));

    for (size, is_refused) in [(KEY_NAME_BYTES_MAX, false), (KEY_NAME_BYTES_MAX + 1, true)] {
        assert_eq!(
            run(0, zero_age, &format!("SET {} v", filler(size))).contains("NameToo"),
            is_refused
        );
    }
    for (size, is_refused) in [(KEY_VALUE_BYTES_MAX + 1, true), (KEY_VALUE_BYTES_MAX, false)] {
        assert_eq!(
            run(0, zero_age, &format!("SET a {}", filler(size))).contains("ValueToo"),
            is_refused
        );
    }

    let read_count = KEY_READ_BYTES_MAX / KEY_VALUE_BYTES_MAX + 1;
    assert!(
        run(0, zero_age, &format!("MGET{}", " a".repeat(read_count))).contains("ReadLimitExceeded")
    );

    assert!(parse(&format!("SRANDMEMBER s -{KEY_CHOICES_MAX}"), 0).0.is_ok());
    assert!(parse(&format!("SRANDMEMBER s -{}", KEY_CHOICES_MAX + 1), 0).0.is_err());
}

#[test]
fn command_with_oversized_reply_has_no_effect() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::OF_KEYS)).unwrap();
    let mut run = |lines: &[&str]| {
        let steps = lines.iter().map(|line| parse(line, 0).0.unwrap()).collect();
        let run = RunKeys { steps, ..RunKeys::default() };
        match state.execute_as("acme", Operation::RunKeys(Box::new(run)), DurationMs(0)) {
            Ok(Success::KeysRan(ran)) => ran.answers.unwrap(),
            other => panic!("{other:?}"),
        }
    };

    // A second copy of `large` doesn't fit in the reply, so the batch stops before `GETDEL`.
    let set_large_value = format!("SET large {}", "x".repeat(KEY_ANSWER_BYTES_MAX / 2));
    assert_eq!(
        run(&[&set_large_value, "SET small 1", "GET large", "GETDEL large", "SET small 2"]).len(),
        3
    );

    // Neither `GETDEL` nor the command after it has taken effect.
    let replies = format!("{:?}", run(&["STRLEN large", "GET small"]));
    assert_eq!(replies, format!("[Int({}), Text(b\"1\")]", KEY_ANSWER_BYTES_MAX / 2));
}

/// Limits that are tested in `budgets.rs`, `predicates.rs`, `properties.rs`, `roster_limits.rs`,
/// `session_pages.rs`, the transcripts, or the tests of the public API.
const TESTED_ELSEWHERE: &[&str] = &[
    "KEY_ENDED_REUSED",
    "KEY_ENDED_UNIQUE",
    "KEY_LOGGED_OUT",
    "UNKNOWN_TOKEN_TTL",
    "INVITATION_TTL",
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
const INTERNAL_LIMITS: &[&str] = &[
    "RING_LEN",
    "KEY_SHORT_NAME_BYTES",
    "SWEEP_ROWS_MAX",
    "ROW_BYTES_MAX",
    "ANCESTORS_RECLAIMED",
    "PAGE_BYTES_MAX",
    "SUCCESSOR_SETTLE_TIME",
    "RETENTION",
    "ROSTER_SWEEP_INTERVAL",
    "ACCESS_SKEW",
    "FEED_RETENTION",
    "SEAL_SWEEP_INTERVAL",
    "RECORD_KEPT_MAX",
    "COLLECT_ROWS_MAX",
    "CUT_ROWS_MAX",
    "FIND_ROWS_MAX",
    "PREDICATES_HIGH_WATERMARK",
    "PREDICATE_RETRY_DELAY",
    "KEY_ELEMENT_BYTES",
    "KEY_ANSWER_BYTES_MAX",
    "FLUSH_ROWS_MAX",
    "SUBJECT_STEP_BYTES",
    "LOGIN_IDLE_THRESHOLD",
    "ROLL_CALL_DELAY",
    "ROLL_CALL_DURATION",
    "WAITERS_PER_CONFIRMATION",
];

#[test]
fn every_limit_constant_is_tested_here_or_listed_as_exempt() {
    // A limit counts as tested if its name occurs in this file, above the two lists.
    let this_file = include_str!("limits.rs");
    let test_source = this_file.split("const TESTED_ELSEWHERE").next().unwrap();
    let source = include_str!("../../types/src/limits.rs");
    let constants = source.lines().filter_map(|line| line.strip_prefix("pub const "));
    let names: Vec<&str> = constants.filter_map(|line| line.split(':').next()).collect();
    assert!(names.len() > 50, "{names:?}");

    for name in &names {
        let coverage = [
            test_source.contains(name),
            TESTED_ELSEWHERE.contains(name),
            INTERNAL_LIMITS.contains(name),
        ];
        let count = coverage.into_iter().filter(|is_covered| *is_covered).count();
        assert!(count > 0, "{name} has no test: test it in this file, or add it to a list");
    }

    for listed in TESTED_ELSEWHERE.iter().chain(INTERNAL_LIMITS) {
        assert!(names.contains(listed), "{listed} is no longer a limit");
    }
}
