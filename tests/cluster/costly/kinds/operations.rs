//! Expensive operations of the API. Each is sent over gRPC and as JSON, both singly and in batches.
//!
//! A node always reads or writes a whole row. So most of these requests are short, but refer to
//! many large rows.

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jeton_core::limits::*;
use serde_json::{Map, Value, json};

use crate::costly::COSTLY;
use crate::costly::api::{self, Call, MESSAGE_BYTES_MAX, PIPELINE_OPERATIONS_MAX as FULL};
use crate::costly::phase::{RepeatedRequests, Setup};
use crate::costly::request::{Protocol, Request, RequestTemplate, UNIQUE_ID, UNIQUE_TEXT};

/// A subject with two OAuth clients, each of which has about a thousand maximum-size families. That
/// is nearly the maximum length of the list of families that a node keeps for checking a cap.
const LARGE_SUBJECT: &str = "crowd";
/// Lifetime of records, in milliseconds.
const HOUR_MS: u64 = 3_600_000;

/// Encodes `number` as a 16-byte id in base64.
fn id(number: usize) -> String {
    STANDARD.encode((number as u128 + 1).to_be_bytes())
}

/// Merges the fields of two JSON objects.
fn merge(mut fields: Value, extra: Value) -> Value {
    for (name, value) in extra.as_object().into_iter().flatten() {
        fields[name] = value.clone();
    }
    fields
}

fn attributes(setup: &Setup<'_>) -> Map<String, Value> {
    let text = |bytes| setup.rng.text(bytes).to_owned();
    let attribute = |_| (text(ATTRIBUTE_NAME_BYTES_MAX), text(ATTRIBUTE_VALUE_BYTES_MAX).into());
    (0..ATTRIBUTES_MAX).map(attribute).collect()
}

/// Returns the request fields that families and sessions share.
fn login_fields(setup: &Setup<'_>, subject: &str, payload_bytes: usize) -> Value {
    let device = setup.rng.text(ID_BYTES_MAX);
    let payload = setup.rng.base64(payload_bytes);
    let attributes = attributes(setup);
    json!({"subject": subject, "device": device, "attributes": attributes, "payload": payload})
}

pub fn family(setup: &Setup<'_>, subject: &str, payload_bytes: usize) -> Value {
    let extra = json!({"client": "web", "mint": true, "ip": "192.0.2.1"});
    merge(login_fields(setup, subject, payload_bytes), extra)
}

fn session(setup: &Setup<'_>, name: &str, payload_bytes: usize) -> Value {
    merge(login_fields(setup, setup.subject(), payload_bytes), json!({"session": name}))
}

/// Returns the JSON fields of a record that has the maximum number of index keys. The subject of
/// `setup` is both the record's subject and the name of its kind.
fn record(setup: &Setup<'_>, key: &str, bytes: usize) -> Value {
    let index: Vec<_> = (0..INDEX_KEYS_MAX).map(id).collect();
    json!({"kind": setup.subject(), "key": key, "value": setup.rng.base64(bytes),
        "lifetimeMs": HOUR_MS, "indexKeys": index, "roots": {"subject": setup.subject()}})
}

/// Stores `count` records of about the maximum size, under the keys `id(0)`, `id(1)` and so on.
async fn store_records(setup: &Setup<'_>, count: usize) -> Result<()> {
    let large_record = record(setup, "", setup.rng.near(RECORD_VALUE_BYTES_MAX));
    let calls = (0..count).map(|index| {
        Call::new("PutRecord", merge(large_record.clone(), json!({"key": id(index)})))
    });
    setup.store(calls.map(|call| Ok(call?.grpc())).collect::<Result<Vec<_>>>()?).await.map(drop)
}

/// Stores the families of [`LARGE_SUBJECT`], once for all phases.
async fn store_large_subject(setup: &Setup<'_>) -> Result<()> {
    if setup.claim_fixture(LARGE_SUBJECT) {
        for client in ["web", "app"] {
            let large_family =
                merge(family(setup, LARGE_SUBJECT, PAYLOAD_BYTES_MAX), json!({"client": client}));
            setup
                .repeat(setup.rng.scaled(ROSTER_MEMBERS_MAX - 24), "CreateFamily", large_family)
                .await?;
        }
    }
    Ok(())
}

/// Stores families and sessions of the maximum size for the subject of `setup`.
pub async fn store_logins(setup: &Setup<'_>, count: usize) -> Result<()> {
    let count = setup.rng.scaled(count);
    setup.repeat(count, "CreateFamily", family(setup, setup.subject(), PAYLOAD_BYTES_MAX)).await?;
    setup.repeat(count, "CreateSession", session(setup, UNIQUE_TEXT, PAYLOAD_BYTES_MAX)).await
}

/// Builds requests that create families and sessions with maximum-size payloads, and with payloads
/// that are one byte too large.
pub async fn create(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let sizes = [setup.rng.near(PAYLOAD_BYTES_MAX), PAYLOAD_BYTES_MAX + 1];
    let calls = sizes.into_iter().flat_map(|bytes| {
        let family = family(setup, setup.subject(), bytes);
        [("CreateFamily", family), ("CreateSession", session(setup, UNIQUE_TEXT, bytes))]
    });
    Ok(RepeatedRequests { requests: setup.calls(FULL, calls)?, operations_max: 4_000 })
}

/// Builds short requests that read or rewrite a maximum-size family or session.
pub async fn touch(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let large_family = family(setup, setup.subject(), PAYLOAD_BYTES_MAX);
    let token = json!({"text": setup.call("CreateFamily", large_family.clone()).await?["token"]});
    let token_to_rotate = json!({"text": setup.call("CreateFamily", large_family).await?["token"]});
    let name = setup.subject();
    setup.call("CreateSession", session(setup, name, PAYLOAD_BYTES_MAX)).await?;

    let calls = [
        ("Validate", json!({"token": token})),
        ("GetFamily", json!({"token": token})),
        ("Touch", json!({"token": token})),
        ("Rotate", json!({"token": token_to_rotate, "client": "web"})),
        ("GetSession", json!({"session": name})),
        ("TouchSession", json!({"session": name, "proof": {"methods": [UNIQUE_TEXT]}})),
    ];
    Ok(RepeatedRequests { requests: setup.calls(FULL, calls)?, operations_max: 100_000 })
}

/// Builds requests that write and read maximum-size records, or rewrite them by changing their
/// lifetime.
pub async fn records(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_records(setup, 1).await?;

    let record_id = json!({"kind": setup.subject(), "key": id(0)});
    let calls = [
        ("PutRecord", record(setup, &id(1), RECORD_VALUE_BYTES_MAX)),
        ("PutRecord", record(setup, &id(1), RECORD_VALUE_BYTES_MAX + 1)),
        ("UpdateRecord", merge(record_id.clone(), json!({"lifetimeMs": HOUR_MS}))),
        ("GetRecord", record_id),
    ];
    Ok(RepeatedRequests { requests: setup.calls(FULL, calls)?, operations_max: 100_000 })
}

/// Builds writes that return a maximum-size record. Nodes cache their replies for 20 minutes.
pub async fn replies(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_records(setup, 1).await?;
    let record_id = json!({"kind": setup.subject(), "key": id(0), "guesser": id(0)});
    let put = record(setup, &id(1), RECORD_VALUE_BYTES_MAX);
    let code = json!({"kind": setup.subject(), "key": id(1)});
    let then = json!([{"deleteRecord": code}, {"putRecord": put}, {"consume": {"record": code}}]);
    let requests =
        setup.calls(128, [("LookUpRecord", record_id), ("Transact", json!({"then": then}))])?;
    Ok(RepeatedRequests { requests, operations_max: 500 })
}

/// Builds transactions in which every comparison and operation refers to a maximum-size record.
pub async fn transactions(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let kind = setup.subject();
    store_records(setup, TRANSACTION_OPERATIONS_MAX).await?;

    let mut calls = Vec::new();
    for count in setup.rng.sizes_up_to(TRANSACTION_OPERATIONS_MAX) {
        let for_each_record = |build: &dyn Fn(Value) -> Value| -> Vec<Value> {
            (0..count).map(|index| build(json!({"kind": kind, "key": id(index)}))).collect()
        };
        let compare = for_each_record(&|record_id| json!({"recordExists": record_id}));
        let updates = for_each_record(
            &|record_id| json!({"updateRecord": merge(record_id, json!({"lifetimeMs": HOUR_MS}))}),
        );
        calls.push(("Transact", json!({"compare": compare, "then": updates})));
    }

    // Add a transaction whose new records together almost reach the size limit.
    let bytes = ROW_BYTES_MAX / TRANSACTION_OPERATIONS_MAX - 2_000;
    let puts = (0..TRANSACTION_OPERATIONS_MAX).map(|index| record(setup, &id(100 + index), bytes));
    let puts: Vec<_> = puts.map(|put| json!({"putRecord": put})).collect();
    calls.push(("Transact", json!({"then": puts})));
    Ok(RepeatedRequests { requests: setup.calls(128, calls)?, operations_max: 50_000 })
}

/// Builds requests that create a family with a cap, for a subject that has many families.
///
/// To check the cap, the first such request reads all of the subject's families. If that request is
/// refused, or its transaction aborts after evicting families, the next request has to read all
/// families again. One further request succeeds, because it uses a subject with few families.
pub async fn caps(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_large_subject(setup).await?;

    let family_with_cap = |scope: &str, policy: &str| {
        let cap = json!({"max": 1, "scope": scope, "policy": policy});
        let fields = json!({"familyId": UNIQUE_ID, "secretDigest": UNIQUE_ID, "cap": cap});
        merge(fields, json!({"subject": LARGE_SUBJECT, "client": "web"}))
    };
    let evict =
        json!({"createFamily": family_with_cap("SCOPE_SUBJECT_CLIENT", "POLICY_EVICT_OLDEST")});
    // Consuming a missing record aborts the transaction.
    let consume_missing_record = json!({"consume": {"record": {"kind": "none", "key": id(0)}}});
    let small_subject = json!({"subject": setup.subject()});

    let calls = [
        ("CreateFamily", family_with_cap("SCOPE_SUBJECT", "POLICY_DENY")),
        ("CreateFamily", family_with_cap("SCOPE_SUBJECT_CLIENT", "POLICY_DENY")),
        ("Transact", json!({"then": [evict, consume_missing_record]})),
        (
            "CreateFamily",
            merge(family_with_cap("SCOPE_SUBJECT", "POLICY_EVICT_OLDEST"), small_subject),
        ),
    ];
    Ok(RepeatedRequests { requests: setup.calls(64, calls)?, operations_max: 20_000 })
}

/// Builds requests that create a family with a cap. The first request revokes most of the subject's
/// thousand maximum-size families to meet the cap. Each later request finds the subject at its cap,
/// and has to check the list of the subject's families.
pub async fn evictions(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let large_family = family(setup, setup.subject(), PAYLOAD_BYTES_MAX);
    setup
        .repeat(setup.rng.scaled(ROSTER_MEMBERS_MAX), "CreateFamily", large_family.clone())
        .await?;

    let max = setup.rng.near(CAP_FAMILIES_MAX as usize);
    let cap =
        json!({"cap": {"max": max, "scope": "SCOPE_SUBJECT", "policy": "POLICY_EVICT_OLDEST"}});
    let requests = setup.calls(FULL, [("CreateFamily", merge(large_family, cap))])?;
    Ok(RepeatedRequests { requests, operations_max: 1_500 })
}

/// Builds listings that return maximum-size pages, or whose filters read many large rows and match
/// none.
pub async fn listings(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_large_subject(setup).await?;
    store_logins(setup, 200).await?;

    let list = |filter| ("ListFamilies", json!({"filter": filter, "pageSize": PAGE_ROWS_MAX}));
    let calls = [
        list(json!({"subject": LARGE_SUBJECT, "includeDead": true})),
        list(json!({"subject": LARGE_SUBJECT, "attributes": {"no": "such"}})),
        list(json!({"client": "web", "device": "none"})),
        ("ListSessions", json!({"subject": setup.subject(), "pageSize": PAGE_ROWS_MAX})),
        ("GetLoginHistory", json!({"subject": LARGE_SUBJECT})),
    ];
    Ok(setup.calls(64, calls)?.into())
}

/// Builds requests that count families, and dry runs of revocations. Each has to read thousands of
/// maximum-size families.
pub async fn counts(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_large_subject(setup).await?;
    let calls = [
        ("CountFamilies", json!({"filter": {"subject": LARGE_SUBJECT}})),
        ("CountFamilies", json!({"filter": {"client": "web", "attributes": {"no": "such"}}})),
        ("RevokeWhere", json!({"subject": LARGE_SUBJECT, "dryRun": true})),
        ("RevokeWhere", json!({"ip": "192.0.2.0/24", "dryRun": true})),
    ];
    Ok(setup.calls(64, calls)?.into())
}

/// Builds lookups by an index key that many maximum-size records share.
pub async fn find(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let large_record = record(setup, UNIQUE_ID, setup.rng.near(RECORD_VALUE_BYTES_MAX));
    setup.repeat(setup.rng.scaled(NEWEST_RECORDS_MAX / 2), "PutRecord", large_record).await?;

    let index_query = json!({"kind": setup.subject(), "indexKey": id(0)});
    let page = merge(index_query.clone(), json!({"pageSize": PAGE_ROWS_MAX}));
    let mut requests =
        setup.calls(32, [("FindRecords", page), ("GetRecord", index_query.clone())])?;
    // Send `LookUpRecord` singly rather than in batches, because the nodes cache each of its large
    // replies for retries.
    requests.push(Call::new("LookUpRecord", merge(index_query, json!({"guesser": id(0)})))?.grpc());
    Ok(RepeatedRequests { requests, operations_max: 4_000 })
}

/// Builds requests that each delete many maximum-size records, selected by expiry or by index key.
pub async fn collect(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let kind = setup.subject();
    setup.call("SetRecordKind", json!({"kind": {"kind": kind, "keepExpired": true}})).await?;
    let long_lived_record = record(setup, UNIQUE_ID, RECORD_VALUE_BYTES_MAX);
    let expired_record =
        merge(long_lived_record.clone(), json!({"lifetimeMs": 1, "indexKeys": []}));
    setup.repeat(setup.rng.scaled(400), "PutRecord", expired_record).await?;
    setup.repeat(setup.rng.scaled(CUT_ROWS_MAX as usize), "PutRecord", long_lived_record).await?;

    let deletions =
        (0..TRANSACTION_OPERATIONS_MAX).map(|index| json!({"kind": kind, "indexKey": id(index)}));
    let deletions: Vec<_> = deletions.map(|deletion| json!({"deleteRecords": deletion})).collect();
    let calls = [
        ("CollectExpired", json!({"kind": kind, "beforeUnixMs": 1_u64 << 42})),
        ("DeleteRecords", json!({"kind": kind, "indexKey": id(0)})),
        ("FindRecords", json!({"kind": kind, "indexKey": id(1)})),
        ("Transact", json!({"then": deletions})),
    ];
    Ok(RepeatedRequests { requests: setup.calls(64, calls)?, operations_max: 20_000 })
}

/// Builds revocations by predicate. For each predicate, the sweep must scan all families of the
/// tenant, and every read must evaluate the predicate meanwhile.
pub async fn predicates(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_large_subject(setup).await?;
    let exceptions: Vec<_> = (0..EXCEPTIONS_MAX).map(id).collect();
    let calls = [
        ("RevokeWhere", json!({"attributes": attributes(setup), "exceptFamilyIds": exceptions})),
        ("RevokeWhere", json!({"ip": "198.51.100.0/24"})),
        ("RevokeWhere", json!({"subject": LARGE_SUBJECT, "region": UNIQUE_TEXT})),
        ("CountFamilies", json!({"filter": {"subject": LARGE_SUBJECT}})),
    ];
    Ok(RepeatedRequests { requests: setup.calls(PREDICATES_MAX, calls)?, operations_max: 20_000 })
}

/// Returns an id of the maximum length that is unique to each request.
fn unique_name(setup: &Setup<'_>) -> String {
    [UNIQUE_TEXT, setup.rng.text(ID_BYTES_MAX - UNIQUE_TEXT.len())].concat()
}

/// Builds revocations with maximum-length names. Nodes give priority to the revocations of all
/// tenants, so these requests compete directly with the other tenant's revocations, whose latency
/// the test measures.
pub async fn revocations(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let name = unique_name(setup);
    let reason = setup.rng.text(REASON_BYTES_MAX);
    let calls = [
        ("RevokeWhere", json!({"subject": name, "client": name, "reason": reason})),
        ("RevokeFamily", json!({"familyId": UNIQUE_ID, "reason": reason})),
        ("RevokeAccessToken", json!({"jti": name, "client": name})),
        ("RequireReauthentication", json!({"subject": name, "reason": reason})),
    ];
    Ok(RepeatedRequests { requests: setup.calls(FULL, calls)?, operations_max: 30_000 })
}

/// Builds requests that end a session with the maximum number of OAuth clients, or list those
/// clients. Other requests revoke a subject's many large logins with `exceptSessions` set, or
/// require that subject to authenticate again.
pub async fn sessions(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_logins(setup, 2 * ENDED_MAX).await?;

    let mut calls = Vec::new();
    for _ in 0..setup.rng.scaled(4) {
        let name = setup.rng.text(ID_BYTES_MAX);
        setup.call("CreateSession", session(setup, name, 0)).await?;
        let touch = json!({"session": name, "client": unique_name(setup)});
        setup.repeat(setup.rng.scaled(SESSION_CLIENTS_MAX), "TouchSession", touch).await?;
        calls.push(("EndSession", json!({"session": name})));
        calls.push(("ListSessionClients", json!({"session": name, "pageSize": PAGE_ROWS_MAX})));
    }

    calls.push(("RevokeWhere", json!({"subject": setup.subject(), "exceptSessions": ["one"]})));
    calls.push(("RequireReauthentication", json!({"subject": setup.subject()})));
    Ok(RepeatedRequests { requests: setup.calls(64, calls)?, operations_max: 5_000 })
}

/// Builds requests that check access tokens. Each token's family has the maximum number of ancestor
/// families, all of which are large.
pub async fn access(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let large_family = family(setup, setup.subject(), PAYLOAD_BYTES_MAX);
    let mut last_family = json!("");
    for _ in 0..setup.rng.scaled(PARENTS_MAX) {
        let child = merge(large_family.clone(), json!({"parentFamilyId": last_family}));
        last_family = setup.call("CreateFamily", child).await?["created"]["familyId"].take();
    }

    let claims = json!({"jti": "j", "client": "web", "subject": "s", "familyId": last_family});
    let counts = setup.rng.sizes_up_to(ACCESS_CHECKS_MAX).into_iter();
    let calls = counts.map(|count| ("CheckAccess", json!({"tokens": vec![&claims; count]})));
    Ok(setup.calls(256, calls)?.into())
}

/// Builds thousands of requests that wait for the same lock until they time out. Also builds
/// requests that acquire many other locks, whose leases all expire at the same time.
pub async fn waiters(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let lock = setup.rng.text(ID_BYTES_MAX);
    let name = unique_name(setup);
    let ttl = LEASE_TTL_MIN.0;
    let wait = setup.rng.scaled(2_000);
    let leases = vec![json!({"lock": lock, "holder": lock, "fence": 1}); RENEW_LEASES_MAX];

    let calls = [
        ("Acquire", json!({"lock": lock, "holder": name, "ttlMs": ttl, "waitMs": wait})),
        ("Acquire", json!({"lock": name, "holder": name, "ttlMs": ttl})),
        ("GetLock", json!({"lock": lock})),
        ("Renew", json!({"leases": leases})),
    ];
    Ok(RepeatedRequests { requests: setup.calls(FULL, calls)?, operations_max: 40_000 })
}

/// Publishes a maximum-size result of a single flight, in which a lock's holder shares its result
/// with waiting callers. Builds requests that fetch that result or publish it again.
pub async fn flights(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let lock = setup.rng.text(ID_BYTES_MAX);
    let lock_fields = json!({"lock": lock, "holder": "first"});
    let acquire_response =
        setup.call("Acquire", merge(lock_fields.clone(), json!({"ttlMs": HOUR_MS}))).await?;
    let lease = merge(lock_fields, json!({"fence": acquire_response["granted"]["fence"]}));

    let result = setup.rng.base64(setup.rng.near(RESULT_BYTES_MAX));
    let publish = json!({"lease": lease, "sealedResult": result, "ttlMs": 60_000});
    setup.call("Publish", publish.clone()).await?;

    let calls = [("Publish", publish), ("Await", json!({"lock": lock, "waitMs": 100}))];
    Ok(RepeatedRequests { requests: setup.calls(FULL, calls)?, operations_max: 100_000 })
}

/// Builds watch requests, each of which fetches a snapshot of all of the tenant's revocations.
pub async fn watches(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    if setup.claim_fixture("revocations") {
        let denial = json!({"jti": unique_name(setup), "client": unique_name(setup)});
        setup.repeat(setup.rng.scaled(20_000), "RevokeAccessToken", denial).await?;
    }

    let events = format!("GET /v1/WatchService/Watch?tenant={COSTLY}&snapshot=true");
    let requests = vec![
        Call::new("SnapshotRevocations", json!({}))?.grpc(),
        Call::new("Watch", json!({"start": {"tenant": COSTLY}}))?.grpc(),
        Request::http(&events, "", &RequestTemplate::default()),
    ];
    Ok(requests.into())
}

/// Builds exports of a subject's data, which read and serialize many maximum-size rows.
pub async fn export(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_large_subject(setup).await?;
    let calls =
        [LARGE_SUBJECT, UNIQUE_TEXT].map(|subject| ("ExportSubject", json!({"subject": subject})));
    Ok(setup.calls(1, calls)?.into())
}

/// Builds erasures of a subject with many large rows, and of subjects without any rows.
pub async fn erase(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_logins(setup, 500).await?;
    let calls =
        [setup.subject(), UNIQUE_TEXT].map(|subject| ("EraseSubject", json!({"subject": subject})));
    Ok(RepeatedRequests { requests: setup.calls(1, calls)?, operations_max: 5_000 })
}

/// Builds maximum-size gRPC messages that take much more memory after decoding.
pub async fn messages(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let check =
        Call::new("CheckAccess", json!({"tokens": [{"subject": "s", "client": "c"}]}))?.grpc();
    let with_suffix = |extra: Vec<u8>| {
        let template = RequestTemplate::join([&check.template, &RequestTemplate::fixed(extra)]);
        Request { template, ..check.clone() }
    };

    let mut requests = vec![check.clone()];
    for count in setup.rng.sizes_up_to(MESSAGE_BYTES_MAX / 2 - 100) {
        // Fill the messages with empty tokens (field 2), an unknown field (99), or empty operations
        // of a transaction (field 4).
        requests.push(with_suffix(api::field_header(2, 0).repeat(count)));
        requests.push(with_suffix([api::field_header(99, 2 * count), vec![0; 2 * count]].concat()));
        let template = RequestTemplate::fixed(api::field_header(4, 0).repeat(count));
        let protocol = Protocol::Grpc(api::method("Transact")?);
        requests.push(Request { protocol, template, operations: 1 });
    }

    // This message exceeds the size limit.
    requests.push(with_suffix(vec![0; MESSAGE_BYTES_MAX]));
    Ok(requests.into())
}
