//! Tests the field path and message that each invalid request is rejected with.

use std::collections::BTreeMap;

use bytes::Bytes;
use jeton_wire::check::Violation;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::{admin, decode, operation};

use crate::samples;

/// Applies `mutate` to a request. Passing the closure to a function lets Rust infer its argument
/// type.
fn change<R>(request: &mut R, mutate: impl FnOnce(&mut R)) {
    mutate(request);
}

/// Mutates a valid request, and returns the resulting violation.
macro_rules! case {
    ($kind:ident, $good:expr, $mutate:expr) => {{
        let request = samples::request(&$good);
        let Request::$kind(mut r) = request else { panic!("the sample is of another kind") };
        change(&mut r, $mutate);
        operation::decode(Some(Request::$kind(r))).expect_err("the request is invalid")
    }};
}

#[track_caller]
fn expect_violation(violation: &Violation, field: &str, message: &str) {
    assert_eq!(violation.field, field, "{violation}");
    assert!(violation.description.contains(message), "{violation} does not contain: {message}");
}

/// Defines a test that starts from a valid sample request. Each row has a closure that makes the
/// request invalid, the expected field path, and a fragment of the expected message.
macro_rules! table {
    (
        $name:ident: $kind:ident of $good:expr;
        $($mutate:expr => $field:literal, $message:literal;)+
    ) => {
        #[test]
        fn $name() {
            $( expect_violation(&case!($kind, $good, $mutate), $field, $message); )+
        }
    };
}

fn long(len: usize) -> String {
    "x".repeat(len)
}

fn zeros(len: usize) -> Bytes {
    Bytes::from(vec![0; len])
}

fn token(r: &mut v1::RotateRequest) -> &mut v1::PresentedToken {
    r.token.as_mut().expect("the sample has a token")
}

fn successor(r: &mut v1::RotateRequest) -> &mut v1::Successor {
    r.successor.as_mut().expect("the sample has a successor")
}

table! { bad_rotation_names_the_field: Rotate of samples::rotate();
    |r| r.tenant.clear() => "tenant", "is empty: give 1 to 256 bytes";
    |r| r.tenant = long(257) => "tenant", "257 bytes: the limit is 256";
    |r| r.tenant = "a\nb".into() => "tenant", "control character at byte 1";
    |r| r.request = None => "request", "missing";
    |r| r.request = Some(v1::RequestName::default())
        => "request.id", "0 bytes: it must have exactly 16";
    |r| r.token = None => "token", "missing";
    |r| token(r).kid = 65_536 => "token.kid", "up to 65535";
    |r| token(r).family_id = zeros(15)
        => "token.family_id", "15 bytes: it must have exactly 16";
    |r| token(r).secret_digest = zeros(32)
        => "token.secret_digest", "32 bytes: it must have exactly 16";
    |r| token(r).mac = zeros(0)
        => "token.mac", "0 bytes: it must have exactly 16";
    |r| r.successor = None => "successor", "missing";
    |r| successor(r).secret_digest = zeros(17)
        => "successor.secret_digest", "17 bytes";
    |r| successor(r).seal = zeros(0) => "successor.seal", "is empty";
    |r| successor(r).seal = zeros(16 * 1024 + 1)
        => "successor.seal", "16385 bytes: the limit is 16384";
    |r| r.client.clear() => "client", "is empty";
    |r| r.binding = Some(v1::Binding { jkt: long(65), ..v1::Binding::default() })
        => "binding.jkt", "65 bytes: the limit is 64";
    |r| r.binding = Some(v1::Binding { x5t_s256: "a=b".into(), ..v1::Binding::default() })
        => "binding.x5t_s256", "not base64url";
    |r| r.origin = Some(v1::Origin { device: long(257), ..v1::Origin::default() })
        => "origin.device", "257 bytes";
    |r| r.origin = Some(v1::Origin { ip: long(65), ..v1::Origin::default() })
        => "origin.ip", "65 bytes: the limit is 64";
}

table! { bad_revoke_access_token_names_the_field:
    RevokeAccessToken of samples::revoke_access_token();
    |r| r.tenant.clear() => "tenant", "is empty";
    |r| r.request = None => "request", "missing";
    |r| r.jti.clear() => "jti", "is empty";
    |r| r.jti = long(257) => "jti", "257 bytes: the limit is 256";
    |r| r.client.clear() => "client", "is empty";
}

table! { bad_track_access_token_names_the_field:
    TrackAccessToken of samples::track_access_token();
    |r| r.tenant.clear() => "tenant", "is empty";
    |r| r.request = None => "request", "missing";
    |r| r.claims = None => "claims", "missing";
    |r| r.claims = Some(v1::AccessClaims { jti: "a".into(), ..v1::AccessClaims::default() })
        => "claims.client", "send the client that the jti was issued to";
}

table! { bad_signal_names_the_field: SendSignal of samples::send_signal();
    |r| r.tenant.clear() => "tenant", "is empty";
    |r| r.request = None => "request", "missing";
    |r| r.subject.clear() => "subject", "is empty";
    |r| r.event = "session-revoked".into() => "event", "write one of credential-change";
    |r| r.details.clear() => "details", "must contain credential_type";
    |r| r.details = "[]".into() => "details", "must be a JSON object";
    |r| r.details = long(16 * 1024 + 1) => "details", "has 16385 bytes: the limit is 16384";
}

table! { bad_check_access_names_the_field: CheckAccess of samples::check_access();
    |r| r.tenant = long(257) => "tenant", "257 bytes";
    |r| r.tokens.clear() => "tokens", "has 0 entries: send 1 to 256";
    |r| r.tokens = vec![v1::AccessClaims::default(); 257] => "tokens", "has 257 entries";
    |r| r.tokens[0].client.clear()
        => "tokens[0].client", "send the client that the jti was issued to";
    |r| r.tokens[0].jti = "a\nb".into() => "tokens[0].jti", "control character at byte 1";
    |r| r.tokens[0].family_id = zeros(15) => "tokens[0].family_id", "15 bytes";
    |r| r.tokens[1].subject = long(257) => "tokens[1].subject", "257 bytes";
    |r| r.tokens[1].session = long(257) => "tokens[1].session", "257 bytes";
    |r| r.tokens[1].device = long(257) => "tokens[1].device", "257 bytes";
    |r| r.consistency = Some(v1::Consistency {
        level: Some(v1::consistency::Level::Linearizable(false)),
    }) => "consistency.linearizable", "is false";
}

#[test]
fn check_access_request_with_the_maximum_number_of_tokens_is_accepted() {
    let request = samples::request(&samples::check_access());
    let Request::CheckAccess(mut r) = request else { panic!("the sample is of another kind") };
    r.tokens = vec![v1::AccessClaims::default(); 256];
    assert!(operation::decode(Some(Request::CheckAccess(r))).is_ok());
}

fn attributes(entries: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, String> {
    entries.into_iter().collect()
}

table! { bad_create_family_names_the_field: CreateFamily of samples::create_family();
    |r| r.family_id = zeros(8) => "family_id", "8 bytes";
    |r| r.family_id = zeros(16) => "family_id", "only zeros";
    |r| r.secret_digest = zeros(15) => "secret_digest", "15 bytes";
    |r| r.subject.clear() => "subject", "is empty";
    |r| r.client = long(1_000) => "client", "1000 bytes";
    |r| r.device = "\u{7f}".into() => "device", "control character";
    |r| r.session = long(257) => "session", "257 bytes: the limit is 256";
    |r| r.ip = "10.0.0.1\0".into() => "ip", "control character";
    |r| r.payload = zeros(64 * 1024 + 1)
        => "payload", "65537 bytes: the limit is 65536";
    |r| r.lifetime_ms = Some(0) => "lifetime_ms", "is 0";
    |r| r.lifetime_ms = Some(u64::MAX) => "lifetime_ms", "the limit is";
    |r| r.idle_ms = Some(0) => "idle_ms", "is 0";
    |r| r.grace_ms = Some(3_600_001) => "grace_ms", "the limit is 3600000 ms";
    |r| {
        r.attributes = attributes((0..17).map(|i| (i.to_string(), String::new())));
    } => "attributes", "17 entries: the limit is 16";
    |r| {
        r.attributes = attributes([(String::new(), "v".into())]);
    } => "attributes[0]", "empty name";
    |r| {
        r.attributes = attributes([("a".into(), String::new()), (long(65), "v".into())]);
    } => "attributes[1]", "65 bytes: the limit is 64";
    |r| {
        r.attributes = attributes([("a".into(), long(257))]);
    } => "attributes[0]", "257 bytes: the limit is 256";
}

table! { bad_update_names_the_field: UpdateFamily of samples::update_family();
    |r| r.family_id.clear() => "family_id", "0 bytes";
    |r| r.payload = Some(zeros(65_537)) => "payload", "65537 bytes";
    |r| r.grace_ms = Some(u64::MAX) => "grace_ms", "the limit is";
    |r| { r.attributes = None; r.grace_ms = None; }
        => "attributes", "changes nothing";
}

table! { bad_validation_names_the_field: Validate of samples::validate();
    |r| r.token = None => "token", "missing";
    |r| r.client = long(257) => "client", "257 bytes";
    |r| {
        let level = Some(v1::consistency::Level::Linearizable(false));
        r.consistency = Some(v1::Consistency { level });
    } => "consistency.linearizable", "set it to true";
    |r| {
        let level = Some(v1::consistency::Level::BoundedMaxAgeMs(60_001));
        r.consistency = Some(v1::Consistency { level });
    } => "consistency.bounded_max_age_ms", "is 60001: the limit is 60000";
}

table! { bad_get_family_names_the_field: GetFamily of samples::get_family();
    |r| r.family_id = zeros(17) => "family_id", "17 bytes";
    |r| r.tenant.clear() => "tenant", "is empty";
}

table! { bad_revocation_names_the_field: RevokeWhere of samples::revoke_where(false);
    |r| { r.subject.clear(); r.device.clear(); r.session.clear(); }
        => "whole_tenant", "nothing is named";
    |r| r.whole_tenant = true => "whole_tenant", "leave one of them out";
    |r| r.all_users = true => "all_users", "can't be combined";
    |r| r.reason = long(257) => "reason", "257 bytes: the limit is 256";
    |r| r.reason = "a\tb".into() => "reason", "control character";
}

table! { bad_predicate_names_the_field: RevokeWhere of samples::revoke_by_predicate();
    |r| r.ip = "10.0.0.1/8".into() => "ip", "write 10.0.0.0/8 if you mean the whole range";
    |r| r.ip = "office".into() => "ip", "not an address";
    |r| r.region = long(257) => "region", "257 bytes: the limit is 256";
    |r| {
        r.attributes = attributes((0..17).map(|i| (i.to_string(), String::new())));
    } => "attributes", "17 entries: the limit is 16";
    |r| r.except_family_ids = vec![zeros(15)] => "except_family_ids", "15 bytes";
    |r| r.except_family_ids = vec![zeros(16); 16]
        => "except_family_ids", "17 entries with the sessions: the limit is 16";
    |r| r.request = None => "request", "missing";
}

table! { bad_session_names_the_field: CreateSession of samples::create_session();
    |r| r.session.clear() => "session", "is empty: give 1 to 256 bytes";
    |r| r.session = long(257) => "session", "257 bytes: the limit is 256";
    |r| r.subject.clear() => "subject", "is empty";
    |r| r.device = long(257) => "device", "257 bytes";
    |r| r.payload = zeros(65_537) => "payload", "65537 bytes: the limit is 65536";
    |r| r.lifetime_ms = Some(0) => "lifetime_ms", "is 0";
    |r| r.idle_ms = Some(u64::MAX) => "idle_ms", "the limit is";
    |r| r.request = None => "request", "missing";
    |r| {
        r.attributes = attributes((0..17).map(|i| (i.to_string(), String::new())));
    } => "attributes", "17 entries: the limit is 16";
}

table! { bad_touch_names_the_field: TouchSession of samples::touch_session();
    |r| r.session.clear() => "session", "is empty";
    |r| r.version = None => "version", "is missing: send the version";
    |r| r.payload = Some(zeros(65_537)) => "payload", "65537 bytes";
    |r| {
        let values = attributes([("a".into(), long(257))]);
        r.attributes = Some(v1::Attributes { values });
    } => "attributes.values[0]", "257 bytes: the limit is 256";
}

table! { bad_end_session_names_the_field: EndSession of samples::end_session();
    |r| r.session = "a\0".into() => "session", "control character";
    |r| r.reason = long(257) => "reason", "257 bytes: the limit is 256";
}

table! { bad_session_listing_names_the_field: ListSessions of samples::list_sessions();
    |r| r.subject.clear() => "subject", "is empty";
    |r| r.page_size = 1_001 => "page_size", "is 1001: the limit is 1000";
    |r| r.page_token = "xyz".into() => "page_token", "is invalid";
    |r| r.page_token = "abc".into() => "page_token", "is invalid";
    |r| r.page_token = "ff".into() => "page_token", "is invalid";
    |r| r.page_token = "00".into() => "page_token", "is invalid";
    |r| r.page_token = long(513) => "page_token", "is invalid";
}

table! { bad_client_listing_names_the_field:
    ListSessionClients of samples::list_session_clients();
    |r| r.session.clear() => "session", "is empty";
    |r| r.page_size = u32::MAX => "page_size", "the limit is 1000";
}

table! { bad_suspension_names_the_field:
    Suspend of samples::suspend(jeton_types::command::Suspendable::Tenant);
    |r| r.what = None => "what", "missing";
    |r| r.what = Some(v1::Suspendable::default()) => "what.root", "missing";
    |r| r.what = root(v1::suspendable::Root::Subject(String::new()))
        => "what.subject", "is empty";
    |r| r.what = root(v1::suspendable::Root::Client(long(257))) => "what.client", "257 bytes";
    |r| r.what = root(v1::suspendable::Root::FamilyId(zeros(15)))
        => "what.family_id", "15 bytes: it must have exactly 16";
    |r| r.what = root(v1::suspendable::Root::WholeTenant(false))
        => "what.whole_tenant", "set it to true";
    |r| r.reason = long(257) => "reason", "257 bytes";
}

table! { bad_reauthentication_names_the_field:
    RequireReauthentication of samples::reauthenticate();
    |r| r.subject.clear() => "subject", "is empty";
    |r| r.reason = long(257) => "reason", "257 bytes";
}

fn root(root: v1::suspendable::Root) -> Option<v1::Suspendable> {
    Some(v1::Suspendable { root: Some(root) })
}

#[test]
fn values_at_their_limits_are_accepted() {
    let Request::CreateSession(mut r) = samples::request(&samples::create_session()) else {
        panic!("the sample is of another kind")
    };
    r.session = long(256);
    r.payload = zeros(65_536);
    r.attributes = attributes((0..16).map(|i| (format!("{i:064}"), long(256))));
    r.lifetime_ms = Some(jeton_types::limits::FAMILY_LIFETIME_MAX.0);
    operation::decode(Some(Request::CreateSession(r))).expect("limits should be inclusive");

    let Request::ListSessions(mut r) = samples::request(&samples::list_sessions()) else {
        panic!("the sample is of another kind")
    };
    // The page token is the hex encoding of a session id of the maximum length.
    (r.page_size, r.page_token) = (1_000, "61".repeat(256));
    operation::decode(Some(Request::ListSessions(r))).expect("limits should be inclusive");
}

#[test]
fn operation_requires_a_request_and_a_deadline() {
    expect_violation(
        &operation::decode(None).expect_err("a request is required"),
        "request",
        "missing",
    );
    expect_violation(
        &decode::deadline(0).expect_err("a zero deadline is invalid"),
        "deadline_ms",
        "is 0",
    );
    assert_eq!(
        decode::deadline(u64::MAX).expect("a long deadline should be clamped").as_millis(),
        u128::from(decode::DEADLINE_MS_MAX)
    );
}

#[test]
fn invalid_tenant_settings_are_rejected() {
    use jeton_types::command::KeyMaterial;
    use jeton_wire::pb::admin_v1::{CreateTenantRequest, TenantSettings};
    let violation_for =
        |changes: TenantSettings| admin::settings_change(&changes).expect_err("out of range");
    let default_settings = TenantSettings::default();

    let excessive_grace = TenantSettings { grace_default_ms: Some(3_600_001), ..default_settings };
    expect_violation(
        &violation_for(excessive_grace),
        "settings.grace_default_ms",
        "the limit is 3600000 ms",
    );

    let zero_lifetime = TenantSettings { family_lifetime_max_ms: Some(0), ..default_settings };
    expect_violation(&violation_for(zero_lifetime), "settings.family_lifetime_max_ms", "is 0");

    let excessive_idle_lifetime =
        TenantSettings { idle_default_ms: Some(u64::MAX), ..default_settings };
    expect_violation(
        &violation_for(excessive_idle_lifetime),
        "settings.idle_default_ms",
        "the limit is",
    );

    let zero_ttl = TenantSettings { access_ttl_max_ms: Some(0), ..default_settings };
    expect_violation(&violation_for(zero_ttl), "settings.access_ttl_max_ms", "is 0");

    let zero_burst = TenantSettings { rotation_burst: Some(0), ..default_settings };
    expect_violation(&violation_for(zero_burst), "settings.rotation_burst", "allow at least one");

    let excessive_rate = TenantSettings { rotations_per_s: Some(1_001), ..default_settings };
    expect_violation(
        &violation_for(excessive_rate),
        "settings.rotations_per_s",
        "the limit is 1000",
    );

    let request = CreateTenantRequest { tenant: "acme".into(), ..CreateTenantRequest::default() };
    let violation =
        admin::create_tenant(&request, KeyMaterial([0; 32])).expect_err("no request id");
    expect_violation(&violation, "request_id", "0 bytes: it must have exactly 16");
}

#[test]
fn validation_error_message_does_not_contain_the_invalid_value() {
    let violation = case!(Rotate, samples::rotate(), |r| {
        token(r).secret_digest = Bytes::from_static(b"planted-secret");
    });
    assert!(!violation.to_string().contains("planted"));
}
