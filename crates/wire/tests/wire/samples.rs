//! Valid sample values and requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_types::access::AccessClaims;
use jeton_types::command::{
    Binding, CapPolicy, CapScope, Command, Consume, CreateFamily, CreateSession, Criteria,
    EndSession, Except, FamilyCap, Grace, Losers, Operation, Origin, PresentedNativeToken,
    PresentedRefreshToken, Proof, RequestName, RequireReauthentication, Resume, RevokeAccessToken,
    RevokeFamily, RevokeGrant, RevokeToken, RevokeWhere, Rotate, Signal, Suspend, Suspendable,
    Touch, TouchSession, TrackAccessToken, UpdateFamily,
};
use jeton_types::ids::{
    ClientId, DeviceId, DurationMs, FamilyId, Generation, GrantId, Jti, KeyDigest, Kid, Mac,
    Position, RecordKind, RequestId, SecretDigest, SessionId, SubjectId, TenantId, UnixMs,
};
use jeton_types::read::{FamilyCursor, FamilyQuery};
use jeton_types::reply::Refusal;
use jeton_types::signal;
use jeton_wire::check::Violation;
use jeton_wire::decode::{CheckedRequest, Consistency, ReadRequest, WriteRequest};
use jeton_wire::encode::{self, WriteHeader};
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::query::{
    ClientPageQuery, FamilyPageQuery, Query, RecordPageQuery, SessionPageQuery,
};
use jeton_wire::{lock, record, revocation, session as sessions, token as tokens};

pub fn tenant() -> TenantId {
    TenantId::new("acme").expect("the id should be valid")
}

pub fn client() -> ClientId {
    ClientId::new("web-app").expect("the id should be valid")
}

pub fn device() -> DeviceId {
    DeviceId::new("téléphone").expect("the id should be valid")
}

pub fn subject() -> SubjectId {
    SubjectId::new("alice").expect("the id should be valid")
}

pub fn session() -> SessionId {
    SessionId::new("08a5019c-17e1-4977-8f42-65a12843ea02").expect("the id should be valid")
}

pub fn token() -> PresentedNativeToken {
    PresentedNativeToken {
        kid: Kid(3),
        family: FamilyId([7; 16]),
        generation: Generation(41),
        digest: SecretDigest([9; 16]),
    }
}

pub fn binding() -> Binding {
    Binding { jkt: Some("0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I".into()), x5t_s256: None }
}

fn write_request(operation: Operation, mac: Option<Mac>) -> CheckedRequest {
    let request = RequestName { id: RequestId([1; 16]), age: DurationMs(250) };
    let command =
        Command { tenant: Some(tenant()), request: Some(request), operation, caller: None };
    CheckedRequest::Write(WriteRequest { command, mac, part_macs: Vec::new() })
}

pub fn rotate() -> CheckedRequest {
    let rotate = Rotate {
        token: token().into(),
        successor: SecretDigest([11; 16]),
        seal: Bytes::from_static(b"sealed"),
        losers: Losers::Replay,
        client: client(),
        binding: binding(),
        origin: Origin { device: Some(device()), ip: Some("2001:db8::1".into()) },
    };
    write_request(Operation::Rotate(Box::new(rotate)), Some(Mac([13; 16])))
}

pub fn create_family() -> CheckedRequest {
    let create = CreateFamily {
        opaque: true,
        device: Some(device()),
        binding: binding(),
        ip: Some("192.0.2.1".into()),
        attributes: vec![("region".into(), "eu".into()), ("ua".into(), "".into())],
        payload: Bytes::from_static(b"\0payload"),
        lifetime: Some(DurationMs(1_000)),
        grace: Some(Grace::until_used(DurationMs(0))),
        authenticated_at: Some(Position(77)),
        cap: Some(FamilyCap {
            max: 3,
            scope: CapScope::SubjectClient,
            policy: CapPolicy::EvictOldest,
        }),
        session: Some(session()),
        code: Some(Box::new(Consume {
            kind: RecordKind::new("code").expect("a good name"),
            key: KeyDigest([5; 16]),
            preconditions: Vec::new(),
            guesser: None,
            family: None,
            revoke_on_replay: true,
            keep_value: false,
        })),
        grant: GrantId::new("grant-1").ok(),
        parent: Some(FamilyId([6; 16])),
        issued_at: Some(UnixMs(0).into()),
        ..CreateFamily::new(FamilyId([7; 16]), SecretDigest([9; 16]), subject(), client())
    };
    write_request(create.into(), None)
}

pub fn update_family() -> CheckedRequest {
    let update = UpdateFamily {
        family: FamilyId([7; 16]),
        version: 5,
        attributes: Some(Vec::new()),
        payload: None,
        grace: Some(DurationMs(10).into()),
    };
    write_request(Operation::UpdateFamily(Box::new(update)), None)
}

pub fn validate() -> CheckedRequest {
    let query = Query::Validate {
        token: token().into(),
        mac: Some(Mac([13; 16])),
        client: Some(client()),
        binding: binding(),
    };
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::AtLeast(Position(8)),
    })
}

pub fn get_family() -> CheckedRequest {
    let query = Query::Family(FamilyId([7; 16]));
    let consistency = Consistency::Bounded(Duration::from_millis(500));
    CheckedRequest::Read(ReadRequest { tenant: tenant(), query, consistency })
}

pub fn revoke_where(whole_tenant: bool) -> CheckedRequest {
    let matching = Criteria {
        subject: (!whole_tenant).then(subject),
        device: (!whole_tenant).then(device),
        session: (!whole_tenant).then(session),
        ..Criteria::default()
    };
    let reason = Some("stolen".into());
    let revoke = RevokeWhere { matching, except: Except::default(), reason, all_users: false };
    write_request(Operation::RevokeWhere(Box::new(revoke)), None)
}

fn sample_criteria() -> Criteria {
    Criteria {
        region: Some("eu".into()),
        ip: Some("10.0.0.0/8".parse().expect("a range")),
        attributes: vec![("os".into(), "linux".into()), ("ua".into(), "curl".into())],
        created_before: Some(UnixMs(1_800_000_000_000)),
        ..Criteria::default()
    }
}

fn sample_exceptions() -> Except {
    Except { families: vec![FamilyId([7; 16]), FamilyId([8; 16])], sessions: vec![session()] }
}

pub fn revoke_by_predicate() -> CheckedRequest {
    let revoke = RevokeWhere {
        matching: sample_criteria(),
        except: sample_exceptions(),
        ..RevokeWhere::default()
    };
    write_request(Operation::RevokeWhere(Box::new(revoke)), None)
}

pub fn revoke_grant() -> CheckedRequest {
    let grant = GrantId::new("grant-1").expect("a good id");
    let revoke = RevokeGrant { grant, reason: Some("withdrawn".into()) };
    write_request(Operation::RevokeGrant(revoke), None)
}

pub fn dry_run() -> CheckedRequest {
    let revoke = RevokeWhere {
        matching: sample_criteria(),
        except: sample_exceptions(),
        ..RevokeWhere::default()
    };
    let query = Query::Matching(Box::new(revoke));
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

pub fn get_revocation() -> CheckedRequest {
    let query = Query::Revocation(Position(77));
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

pub fn opaque_token() -> PresentedRefreshToken {
    PresentedRefreshToken::Opaque(SecretDigest([21; 16]))
}

/// Returns a request that rotates an opaque token without a sealed successor. With `Losers::Adopt`,
/// its successor becomes valid even if another request rotates the token first.
pub fn adopt() -> CheckedRequest {
    let rotate = Rotate {
        token: opaque_token(),
        successor: SecretDigest([22; 16]),
        seal: Bytes::new(),
        losers: Losers::Adopt,
        client: client(),
        binding: Binding::default(),
        origin: Origin::default(),
    };
    write_request(Operation::Rotate(Box::new(rotate)), None)
}

fn get_family_by_token(token: PresentedRefreshToken, mac: Option<Mac>) -> CheckedRequest {
    let query = Query::FamilyByToken { token, mac };
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

pub fn family_query() -> FamilyQuery {
    FamilyQuery {
        subject: Some(subject()),
        client: Some(client()),
        device: None,
        session: Some(SessionId::new("sid-1").expect("a good id")),
        attributes: vec![("region".into(), "eu".into())],
        include_dead: true,
        grant: GrantId::new("grant-1").ok(),
    }
}

pub fn list_families() -> CheckedRequest {
    let after = FamilyCursor { created: Position(u64::MAX - 1), family: FamilyId([7; 16]) };
    let page = FamilyPageQuery { query: family_query(), after: Some(after), families_max: 1_000 };
    let query = Query::Families(page);
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::AtLeast(Position(8)),
    })
}

pub fn count_families() -> CheckedRequest {
    let query = Query::FamilyCount(family_query());
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

pub fn revoke_access_token() -> CheckedRequest {
    let revoke = RevokeAccessToken {
        jti: Jti::new("jti-1").expect("a good id"),
        client: client(),
        expires_at: Some(UnixMs(60_000).into()),
    };
    write_request(Operation::RevokeAccessToken(revoke), None)
}

pub fn track_access_token() -> CheckedRequest {
    let claims = AccessClaims {
        jti: Some(Jti::new("jti-1").expect("a good id")),
        client: Some(client()),
        position: Some(Position(9)),
        ..AccessClaims::default()
    };
    let track = TrackAccessToken { claims, expires_at: Some(UnixMs(60_000).into()) };
    write_request(Operation::TrackAccessToken(Box::new(track)), None)
}

pub fn send_signal() -> CheckedRequest {
    let signal = Signal {
        subject: Some(subject()),
        stream: None,
        event: signal::event_type("credential-change").expect("a known event"),
        details: r#"{"credential_type":"password","change_type":"update"}"#.into(),
    };
    write_request(Operation::SendSignal(Box::new(signal)), None)
}

pub fn check_access() -> CheckedRequest {
    let all_claims = AccessClaims {
        jti: Some(Jti::new("jti-1").expect("a good id")),
        subject: Some(subject()),
        client: Some(client()),
        device: Some(device()),
        session: Some(SessionId::new("sid-1").expect("a good id")),
        family: Some(FamilyId([7; 16])),
        position: Some(Position(0)),
        issued_at: Some(UnixMs(5).into()),
    };
    let query = Query::Access(vec![all_claims, AccessClaims::default()]);
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

pub fn create_session() -> CheckedRequest {
    let create = CreateSession {
        session: session(),
        subject: subject(),
        device: Some(device()),
        attributes: vec![("acr".into(), "2".into())],
        payload: Bytes::from_static(b"payload"),
        lifetime: Some(DurationMs(1_000)),
        idle: None,
        authenticated_at: Some(Position(77)),
        proof: Some(proof()),
    };
    write_request(create.into(), None)
}

fn proof() -> Proof {
    let methods = vec!["otp".into(), "pwd".into()];
    Proof { methods, context: Some("gold".into()), at: None }
}

pub fn touch_session() -> CheckedRequest {
    let touch = TouchSession {
        session: session(),
        version: Some(3),
        attributes: Some(Vec::new()),
        payload: None,
        client: Some(client()),
        proof: Some(Proof { at: None, context: None, ..proof() }),
    };
    write_request(touch.into(), None)
}

pub fn end_session() -> CheckedRequest {
    let reason = Some("by the user".into());
    write_request(Operation::EndSession(EndSession { session: session(), reason }), None)
}

pub fn suspend(what: Suspendable) -> CheckedRequest {
    write_request(Operation::Suspend(Suspend { what, reason: Some("fraud".into()) }), None)
}

pub fn reauthenticate() -> CheckedRequest {
    let require = RequireReauthentication { subject: subject(), reason: None };
    write_request(Operation::RequireReauthentication(require), None)
}

fn linearizable_read(query: Query) -> CheckedRequest {
    CheckedRequest::Read(ReadRequest {
        tenant: tenant(),
        query,
        consistency: Consistency::Linearizable,
    })
}

pub fn get_session() -> CheckedRequest {
    linearizable_read(Query::Session(session()))
}

pub fn list_sessions() -> CheckedRequest {
    let subject = subject();
    let ended = true;
    let after = Some(session());
    linearizable_read(Query::Sessions(SessionPageQuery { subject, ended, after, rows_max: 7 }))
}

pub fn list_session_clients() -> CheckedRequest {
    let session = session();
    let after = Some(client());
    linearizable_read(Query::SessionClients(ClientPageQuery { session, after, rows_max: 1_000 }))
}

/// Returns sample requests for the token, revocation, session and lock operations.
pub fn all() -> Vec<CheckedRequest> {
    let reason: Option<Arc<str>> = Some("by the user".into());
    let mac = Some(Mac([13; 16]));
    vec![
        rotate(),
        create_family(),
        update_family(),
        validate(),
        get_family(),
        list_families(),
        adopt(),
        get_family_by_token(opaque_token(), None),
        get_family_by_token(token().into(), mac),
        write_request(Operation::Touch(Touch::new(opaque_token(), false)), None),
        write_request(
            Operation::RevokeToken(RevokeToken { token: opaque_token(), client: client() }),
            None,
        ),
        count_families(),
        revoke_where(false),
        revoke_where(true),
        revoke_by_predicate(),
        revoke_grant(),
        dry_run(),
        get_revocation(),
        revoke_access_token(),
        track_access_token(),
        send_signal(),
        check_access(),
        create_session(),
        touch_session(),
        end_session(),
        get_session(),
        list_sessions(),
        list_session_clients(),
        suspend(Suspendable::Subject(subject())),
        suspend(Suspendable::Client(client())),
        suspend(Suspendable::Family(FamilyId([7; 16]))),
        write_request(Operation::Resume(Resume { what: Suspendable::Tenant }), None),
        reauthenticate(),
        write_request(Operation::Touch(Touch::new(token().into(), false)), mac),
        write_request(
            Operation::RevokeToken(RevokeToken { token: token().into(), client: client() }),
            mac,
        ),
        write_request(
            Operation::RevokeFamily(RevokeFamily {
                family: FamilyId([7; 16]),
                reason,
                reused_from: None,
            }),
            None,
        ),
    ]
    .into_iter()
    .chain(crate::locks::all())
    .collect()
}

/// Applies `mutation` to a request. Passing the closure to a function lets Rust infer its argument
/// type.
pub fn mutate<R>(request: &mut R, mutation: impl FnOnce(&mut R)) {
    mutation(request);
}

macro_rules! table {
    (
        parts { $($part:ident $part_of:ident::$part_label:ident $part_place:ident;)* }
        writes { $($write:ident $write_of:ident::$write_label:ident $write_place:ident;)* }
        reads { $($read:ident $read_of:ident::$read_label:ident $read_place:ident;)* }
    ) => {
        fn mutation(header: WriteHeader<'_>, operation: &Operation) -> Request {
            match operation {
                $(Operation::$part(op) => {
                    Request::$part(jeton_wire::$part_of::$part_label::encode_request(header, op))
                })*
                $(Operation::$write(op) => {
                    Request::$write(jeton_wire::$write_of::$write_label::encode_request(header, op))
                })*
                Operation::RevokeGrant(op) => {
                    Request::RevokeWhere(revocation::revoke_where::encode_grant(header, op))
                }
                other => panic!("the operation has no request message: {other:?}"),
            }
        }

        /// Decodes the response of any operation, and returns its refusal, if any.
        pub fn refusal(response: Response) -> Result<Option<Refusal>, Violation> {
            Ok(match response {
                Response::Failure(_) => None,
                $(Response::$part(r) => {
                    jeton_wire::$part_of::$part_label::decode_response(r)?.outcome.err()
                })*
                $(Response::$write(r) => {
                    jeton_wire::$write_of::$write_label::decode_response(r)?.outcome.err()
                })*
                $(Response::$read(r) => {
                    jeton_wire::$read_of::$read_label::decode_response(r)?.outcome.err()
                })*
            })
        }
    };
}
jeton_wire::operations!(table);

/// Encodes a sample request as a client does.
pub fn request(sample: &CheckedRequest) -> Request {
    match sample {
        CheckedRequest::Write(WriteRequest { command, mac, part_macs }) => {
            let tenant = command.tenant.as_ref().expect("the sample has a tenant");
            let name = command.request;
            let header = WriteHeader::new(tenant, name.expect("the sample has a request id"));
            mutation(header.mac(mac.as_ref()).part_macs(part_macs), &command.operation)
        }
        CheckedRequest::Read(read) => encode_read(read),
    }
}

fn encode_read(ReadRequest { tenant, query, consistency }: &ReadRequest) -> Request {
    let level = *consistency;
    let encode_token = |token, mac: &Option<Mac>| encode::presented(token, mac.as_ref());

    match query {
        Query::Validate { token, mac, client, binding } => {
            let token = encode_token(token, mac);
            let client = client.as_ref();
            Request::Validate(tokens::validate::encode_request(
                tenant, token, client, binding, level,
            ))
        }
        Query::Family(family) => {
            Request::GetFamily(tokens::get_family::encode_request(tenant, *family, level))
        }
        Query::FamilyByToken { token, mac } => Request::GetFamily(
            tokens::get_family::encode_request_by_token(tenant, encode_token(token, mac), level),
        ),
        Query::Families(FamilyPageQuery { query, after, families_max }) => {
            let after =
                after.map(|after| tokens::list_families::encode_page_token(tenant, query, after));
            let max = *families_max;
            let after = after.unwrap_or_default();
            let request = tokens::list_families::encode_request(tenant, query, max, &after, level);
            Request::ListFamilies(request)
        }
        Query::FamilyCount(query) => {
            Request::CountFamilies(tokens::count_families::encode_request(tenant, query, level))
        }
        Query::Access(tokens) => {
            Request::CheckAccess(revocation::check_access::encode_request(tenant, tokens, level))
        }
        Query::Session(session) => {
            Request::GetSession(sessions::get_session::encode_request(tenant, session, level))
        }
        Query::Sessions(SessionPageQuery { subject, ended, after, rows_max }) => {
            let after = after.as_ref().map(|after| sessions::encode_page_token(after.as_str()));
            let max = *rows_max;
            let after = after.unwrap_or_default();
            let request = sessions::list_sessions::encode_request(
                tenant, subject, *ended, max, &after, level,
            );
            Request::ListSessions(request)
        }
        Query::SessionClients(ClientPageQuery { session, after, rows_max }) => {
            let after = after.as_ref().map(|after| sessions::encode_page_token(after.as_str()));
            let max = *rows_max;
            let after = after.unwrap_or_default();
            let request =
                sessions::list_session_clients::encode_request(tenant, session, max, &after, level);
            Request::ListSessionClients(request)
        }
        Query::Flight(flight) => {
            Request::Await(lock::r#await::encode_request(tenant, flight, level))
        }
        Query::Lock(name) => Request::GetLock(lock::get_lock::encode_request(tenant, name, level)),
        Query::Matching(revoke) => {
            Request::RevokeWhere(revocation::revoke_where::encode_dry_run(tenant, revoke))
        }
        Query::Revocation(position) => Request::GetRevocation(
            revocation::get_revocation::encode_request(tenant, *position, level),
        ),
        Query::Record { kind, by, include_suspended } => {
            let request =
                record::get_record::encode_request(tenant, kind, by, *include_suspended, level);
            Request::GetRecord(request)
        }
        Query::Records(RecordPageQuery { kind, index, after, records_max, include_suspended }) => {
            let suspended = *include_suspended;
            let after =
                after.as_ref().map(record::find_records::encode_page_token).unwrap_or_default();
            let max = *records_max;
            let request = record::find_records::encode_request(
                tenant, kind, index, max, &after, suspended, level,
            );
            Request::FindRecords(request)
        }
    }
}
