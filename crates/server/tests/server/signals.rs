//! Standard ways to publish revocations: Shared Signals streams and status lists.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::read::ZlibDecoder;
use jeton_harness::caller::Call;
use jeton_server::config::Config;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::rig::{PATIENCE, Rig, config};
use crate::web::{self, Answer, call, get};

pub const ISSUER: &str = "https://id.example/acme";
pub const STREAM: &str = "/t/acme/ssf/stream";

/// Starts a node whose tenant has an issuer.
pub async fn start() -> Rig {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.receiver_hosts = vec!["rp.example".to_owned(), "127.0.0.1:*".to_owned()];
    start_in(dir, config).await
}

pub async fn start_in(dir: TempDir, config: Config) -> Rig {
    let rig = Rig::start_with(dir, config).await;
    rig.create_tenant().await;
    let asked = json!({ "tenant": "acme", "url": ISSUER, "endpoints": "https://jeton.example" });
    let deadline = Instant::now() + PATIENCE;
    // The cluster reaches the level that issuers require shortly after the node starts serving.
    while call(rig.addr, "/admin/v1/SignalService/SetIssuer", &asked).await.status != 200 {
        assert!(Instant::now() < deadline, "issuers are known in time");
        sleep(Duration::from_millis(20)).await;
    }
    rig
}

pub async fn ask(rig: &Rig, method: &str, path: &str, body: &Value) -> Answer {
    let headers = [("Content-Type", "application/json")];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    web::request(rig.addr, method, path, &headers, body.as_bytes()).await
}

pub async fn done(rig: &Rig, path: &str, body: Value) -> Value {
    let answer = call(rig.addr, path, &body).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

async fn sign_in_and_out(rig: &Rig, session: &str) {
    let session = json!({ "tenant": "acme", "session": session, "subject": "alice" });
    done(rig, "/v1/SessionService/CreateSession", session.clone()).await;
    let ended = json!({ "tenant": "acme", "session": session["session"] });
    done(rig, "/v1/SessionService/EndSession", ended).await;
}

pub fn part(token: &str, nth: usize) -> Value {
    let part = token.split('.').nth(nth).expect("a signed token has three parts");
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).expect("base64")).expect("JSON")
}

fn claims(token: &str) -> Value {
    part(token, 1)
}

/// Returns the key ids in the published JWKS.
async fn published(rig: &Rig) -> Vec<String> {
    let keys = get(rig.addr, "/t/acme/jwks.json").await.json();
    let keys = keys["keys"].as_array().expect("keys").iter();
    keys.map(|key| key["kid"].as_str().expect("a name").to_owned()).collect()
}

/// Starts a receiver whose response is `respond(call_index)`. Returns its URL and a log with the
/// response status, `Authorization` header and body of each call.
async fn receive(
    answer: impl Fn(usize) -> (u16, &'static str) + Send + 'static,
) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/events", listener.local_addr().expect("an address"));
    let received = Arc::new(Mutex::new(Vec::new()));
    let own = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(Some(call)) = Call::take(stream).await else { continue };
            let mut shown =
                call.head.lines().filter_map(|line| line.strip_prefix("authorization: "));
            let before = own.lock().expect("nobody panics").len();
            let (status, said) = answer(before);
            let line = format!("{status} {} {}", shown.next().unwrap_or_default(), call.body);
            call.answer(status, said).await.expect("the node waits for it");
            own.lock().expect("nobody panics").push(line);
        }
    });
    (url, received)
}

/// A call to a receiver.
#[derive(Debug, Clone)]
pub struct Got {
    /// The response status, or 0 if the receiver has not responded.
    pub status: u16,
    pub claims: Value,
    /// The request line and headers, in lower case.
    pub head: String,
    pub at: Instant,
}

impl Got {
    fn is_accepted(&self) -> bool {
        self.status == 202
    }

    fn session(&self) -> &str {
        self.claims["sub_id"]["session"]["id"].as_str().unwrap_or_default()
    }
}

pub type Calls = Arc<Mutex<Vec<Got>>>;

/// Starts a receiver that serves calls concurrently. `respond` returns the status for each event,
/// or `None` to leave the call hanging.
pub async fn receive_all(
    answer: impl Fn(&Value) -> Option<u16> + Send + Sync + 'static,
) -> (String, Calls) {
    receive_slowly(Duration::ZERO, answer).await
}

/// Starts a receiver like [`spawn_receiver`] that waits for `delay` before each response.
async fn receive_slowly(
    pause: Duration,
    answer: impl Fn(&Value) -> Option<u16> + Send + Sync + 'static,
) -> (String, Calls) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/events", listener.local_addr().expect("an address"));
    let calls = Calls::default();
    let answer = Arc::new(answer);
    let own = Arc::clone(&calls);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let own = Arc::clone(&own);
            let answer = Arc::clone(&answer);
            tokio::spawn(async move {
                let Ok(Some(call)) = Call::take(stream).await else { return };
                let claims = claims(call.body.trim_start_matches("logout_token="));
                let answer = answer(&claims);
                let at = Instant::now();
                let head = call.head.clone();
                let status = answer.unwrap_or_default();
                own.lock().expect("nobody panics").push(Got { status, claims, head, at });
                sleep(pause).await;
                match answer {
                    Some(status) => drop(call.answer(status, "so it is").await),
                    None => std::future::pending().await,
                }
            });
        }
    });
    (url, calls)
}

/// Waits until the received calls satisfy `condition`.
pub async fn until(calls: &Calls, are_good: impl Fn(&[Got]) -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !are_good(&calls.lock().expect("nobody panics")) {
        assert!(Instant::now() < deadline, "{:?}", calls.lock());
        sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the sessions whose revocation event the receiver accepted.
fn accepted(calls: &[Got]) -> BTreeSet<String> {
    calls.iter().filter(|got| got.is_accepted()).map(|got| got.session().to_owned()).collect()
}

/// Creates a stream that pushes events to `url`, and returns its id.
async fn push_to(rig: &Rig, url: &str) -> String {
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    stream(rig, json!({ "delivery": delivery })).await
}

pub async fn end(rig: &Rig, user: &str, session: &str) {
    let new = json!({ "tenant": "acme", "session": session, "subject": user });
    done(rig, "/v1/SessionService/CreateSession", new).await;
    let ended = json!({ "tenant": "acme", "session": session });
    done(rig, "/v1/SessionService/EndSession", ended).await;
}

/// Polls `ListStreams` until the only stream's `problem` satisfies `condition`, and returns it.
async fn listed(rig: &Rig, is_good: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let tenant = json!({ "tenant": "acme" });
        let all = done(rig, "/admin/v1/SignalService/ListStreams", tenant).await;
        if is_good(&all["streams"][0]["problem"]) {
            return all["streams"][0]["problem"].clone();
        }
        assert!(Instant::now() < deadline, "{all}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_hangs_for_one_user_gets_the_events_of_all_others() {
    let rig = start().await;
    let (url, calls) =
        receive_all(|claims| (!claims.to_string().contains("alice")).then_some(202)).await;
    push_to(&rig, &url).await;
    end(&rig, "alice", "a1").await;
    until(&calls, |calls| calls.len() == 1).await;
    for session in ["b1", "b2"] {
        end(&rig, "alice", &format!("a{session}")).await;
        end(&rig, "bob", session).await;
        until(&calls, |calls| calls.iter().any(|got| got.session() == session)).await;
    }
    // Bob's events arrived while the first call was still waiting for its response.
    let calls = calls.lock().expect("nobody panics").clone();
    let sessions: Vec<_> = calls.iter().map(Got::session).collect();
    assert_eq!(sessions, ["a1", "b1", "b2"]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_is_unavailable_for_one_user_is_shown_and_gets_the_event_later() {
    let rig = start().await;
    let is_mended = Arc::new(AtomicBool::new(false));
    let mended = Arc::clone(&is_mended);
    let (url, calls) = receive_all(move |claims| {
        let fails = claims.to_string().contains("alice") && !mended.load(Ordering::Acquire);
        Some(if fails { 503 } else { 202 })
    })
    .await;
    let id = push_to(&rig, &url).await;
    end(&rig, "alice", "a1").await;
    until(&calls, |calls| calls.len() > 2).await;
    end(&rig, "bob", "b1").await;
    until(&calls, |calls| calls.iter().any(Got::is_accepted)).await;
    let problem = listed(&rig, |problem| problem["refused"] == 1).await;
    assert_eq!(
        (&problem["event"], &problem["allWait"]),
        (&json!("session-revoked"), &json!(false))
    );
    let reason = problem["reason"].as_str().expect("a reason");
    assert!(reason.starts_with("503") && reason.ends_with("so it is"), "{reason}");
    let metrics = get(rig.addr, "/metrics").await.body;
    assert!(metrics.contains("jeton_signals_refused_total{reason=\"503\"}"), "{metrics}");
    is_mended.store(true, Ordering::Release);
    let again = json!({ "stream": { "tenant": "acme", "id": id } });
    done(&rig, "/admin/v1/SignalService/SetStream", again).await;
    until(&calls, |calls| calls.iter().any(|got| got.is_accepted() && got.session() == "a1")).await;
    listed(&rig, Value::is_null).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_refused_event_of_a_hundred_holds_back_no_other() {
    let rig = start().await;
    let refuses = |claims: &Value| claims["sub_id"]["session"]["id"] == "s7";
    let (url, calls) =
        receive_all(move |claims| Some(if refuses(claims) { 500 } else { 202 })).await;
    push_to(&rig, &url).await;
    let sessions: Vec<_> = (0..100).map(|number| format!("s{number}")).collect();
    let new = sessions.iter().map(|session| {
        let new = json!({ "tenant": "acme", "session": session, "subject": "alice" });
        done(&rig, "/v1/SessionService/CreateSession", new)
    });
    futures::future::join_all(new).await;
    let cut = json!({ "tenant": "acme", "subject": "alice", "exceptSessions": ["s99"] });
    done(&rig, "/v1/RevocationService/RevokeWhere", cut).await;
    end(&rig, "bob", "b1").await;
    until(&calls, |calls| accepted(calls).len() == 99).await;
    let problem = listed(&rig, |problem| problem["refused"] == 1).await;
    assert!(problem["reason"].as_str().expect("a reason").starts_with("500"), "{problem}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_a_receiver_does_all_others_get_each_event_within_a_second() {
    type Refuses = fn(&str) -> bool;
    let rig = start().await;
    let is_mended = Arc::new(AtomicBool::new(false));
    // For each receiver: its name, response delay, refusal status, and which events it refuses.
    let kinds: [(&str, u64, u16, Refuses); 5] = [
        ("good", 0, 202, |_| false),
        ("fails for one user", 0, 500, |claims| claims.contains("\"user7\"")),
        ("refuses one of a hundred", 0, 400, |claims| claims.contains("\"s50\"")),
        ("slow", 700, 202, |_| false),
        ("down", 0, 503, |_| true),
    ];
    let mut receivers = Vec::new();
    for (name, pause_ms, status, refuses) in kinds {
        let mended = Arc::clone(&is_mended);
        let answer = move |claims: &Value| {
            let is_refused = !mended.load(Ordering::Acquire) && refuses(&claims.to_string());
            Some(if is_refused { status } else { 202 })
        };
        let (url, calls) = receive_slowly(Duration::from_millis(pause_ms), answer).await;
        receivers.push((name, push_to(&rig, &url).await, calls));
    }
    let mut ended = Vec::new();
    for number in 0..100 {
        let user = format!("user{}", number % 20);
        let session = format!("s{number}");
        end(&rig, &user, &session).await;
        ended.push((session, Instant::now()));
        sleep(Duration::from_millis(20)).await;
    }
    sleep(Duration::from_secs(1)).await;
    for ((name, _, calls), missing) in receivers.iter().zip([0, 5, 1]) {
        let calls = calls.lock().expect("nobody panics").clone();
        let mut late = Vec::new();
        for (session, at) in &ended {
            let first = calls.iter().find(|got| got.is_accepted() && got.session() == session);
            if first.is_none_or(|got| got.at > *at + Duration::from_secs(1)) {
                late.push(session);
            }
        }
        assert_eq!(late.len(), missing, "{name}: {late:?}");
    }
    is_mended.store(true, Ordering::Release);
    for (name, id, calls) in &receivers {
        let again = json!({ "stream": { "tenant": "acme", "id": id } });
        done(&rig, "/admin/v1/SignalService/SetStream", again).await;
        let deadline = Instant::now() + 2 * PATIENCE;
        while accepted(&calls.lock().expect("nobody panics")).len() < ended.len() {
            assert!(Instant::now() < deadline, "{name} lacks some");
            sleep(Duration::from_millis(50)).await;
        }
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_was_down_for_an_hour_gets_what_happened_meanwhile() {
    let dir = tempfile::tempdir().expect("a directory");
    let beside = tempfile::tempdir().expect("a directory");
    let offset = beside.path().join("offset");
    let with_clock = |dir: &TempDir| {
        let mut config = config(dir.path());
        config.receiver_hosts = vec!["127.0.0.1:*".to_owned()];
        config.chaos_clock_offset_file = offset.clone();
        config
    };
    let is_up = Arc::new(AtomicBool::new(false));
    let up = Arc::clone(&is_up);
    let (url, calls) =
        receive_all(move |_| Some(if up.load(Ordering::Acquire) { 202 } else { 503 })).await;
    let config = with_clock(&dir);
    let rig = start_in(dir, config).await;
    push_to(&rig, &url).await;
    for user in ["alice", "bob", "carol", "dave"] {
        end(&rig, user, user).await;
    }
    let problem = listed(&rig, |problem| problem["allWait"] == true).await;
    assert!(problem["reason"].as_str().expect("a reason").starts_with("503"), "{problem}");
    let dir = rig.stop().await;
    #[allow(clippy::disallowed_methods, reason = "it is the clock of the test")]
    std::fs::write(&offset, "3600000").expect("the clock goes ahead");
    is_up.store(true, Ordering::Release);
    let config = with_clock(&dir);
    let rig = Rig::start_with(dir, config).await;
    until(&calls, |calls| accepted(calls).len() == 4).await;
    let calls = calls.lock().expect("nobody panics").clone();
    let accepted: Vec<_> = calls.iter().filter(|got| got.is_accepted()).collect();
    let users: Vec<_> = accepted.iter().map(|got| got.session()).collect();
    assert_eq!(users, ["alice", "bob", "carol", "dave"], "all of them, in order");
    let late = |claims: &Value| claims["iat"].as_u64() > claims["toe"].as_u64().map(|s| s + 3_500);
    assert!(accepted.iter().all(|got| late(&got.claims)), "{accepted:?}");
    rig.stop().await;
}

/// Waits until the receiver has logged `times` calls, and returns them.
async fn called(received: &Mutex<Vec<String>>, times: usize) -> Vec<String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let so_far = received.lock().expect("nobody panics").clone();
        if so_far.len() >= times {
            return so_far;
        }
        assert!(Instant::now() < deadline, "{so_far:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Polls a stream. Returns the events' claims by `jti`, and whether more events are available.
async fn poll(rig: &Rig, stream: &str, mut body: Value) -> (BTreeMap<String, Value>, bool) {
    if body.get("returnImmediately").is_none() {
        body["returnImmediately"] = true.into();
    }
    let answer = ask(rig, "POST", &format!("/t/acme/ssf/poll/{stream}"), &body).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let answer = answer.json();
    let sets = answer["sets"].as_object().expect("events").iter();
    let sets = sets.map(|(jti, token)| (jti.clone(), claims(token.as_str().expect("text"))));
    (sets.collect(), answer["moreAvailable"] == true)
}

async fn stream(rig: &Rig, asked: Value) -> String {
    let made = ask(rig, "POST", STREAM, &asked).await;
    assert_eq!(made.status, 201, "{made:?}");
    made.json()["stream_id"].as_str().expect("a name").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_finds_the_transmitter_by_its_issuer() {
    let rig = start().await;
    let found = get(rig.addr, "/.well-known/ssf-configuration/acme").await.json();
    assert_eq!((&found["issuer"], &found["spec_version"]), (&json!(ISSUER), &json!("1_0")));
    assert_eq!(found["configuration_endpoint"], "https://jeton.example/t/acme/ssf/stream");
    assert_eq!(get(rig.addr, "/.well-known/ssf-configuration").await.status, 404);
    let keys = get(rig.addr, "/t/acme/jwks.json").await;
    assert_eq!(keys.header("access-control-allow-origin"), Some("*"));
    let first = keys.json()["keys"][0]["kid"].clone();

    let next = json!({ "tenant": "acme", "newKey": true });
    done(&rig, "/admin/v1/SignalService/SetIssuer", next).await;
    let keys = get(rig.addr, "/t/acme/jwks.json").await.json();
    let kids: Vec<_> = keys["keys"].as_array().expect("keys").iter().map(|it| &it["kid"]).collect();
    assert_eq!((kids.len(), kids[0]), (2, &first), "the next one is published before it signs");
    assert!(!keys.to_string().contains("\"d\""), "a private key is shown to nobody");
    assert_eq!(get(rig.addr, "/t/other/jwks.json").await.status, 404);

    // An issuer URL may end with a slash, and clients compare it verbatim.
    let slash = format!("{ISSUER}/");
    let renamed = json!({ "tenant": "acme", "url": slash });
    done(&rig, "/admin/v1/SignalService/SetIssuer", renamed).await;
    let found = get(rig.addr, "/.well-known/ssf-configuration/acme").await.json();
    assert_eq!(found["issuer"], slash);
    assert_eq!(found["configuration_endpoint"], "https://jeton.example/t/acme/ssf/stream");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_is_signed_with_the_key_whose_turn_it_is() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    let track = json!({ "tenant": "acme", "claims": { "subject": "alice" } });
    done(&rig, "/v1/RevocationService/TrackAccessToken", track).await;
    let signed_by = async || {
        let verify = json!({ "stream_id": id });
        assert_eq!(ask(&rig, "POST", "/t/acme/ssf/verify", &verify).await.status, 204);
        let poll = ask(&rig, "POST", &format!("/t/acme/ssf/poll/{id}"), &json!({})).await.json();
        let sets = poll["sets"].as_object().expect("events");
        let event = sets.values().next_back().and_then(Value::as_str).expect("an event");
        // Wait out the minimum interval between rebuilds of the status list.
        sleep(Duration::from_millis(100)).await;
        let list = get(rig.addr, "/t/acme/status-lists/0").await.body;
        [event, &list].map(|token| part(token, 0)["kid"].as_str().expect("a name").to_owned())
    };
    let first = published(&rig).await;
    assert_eq!(signed_by().await, [&*first[0], &*first[0]]);
    let next = json!({ "tenant": "acme", "newKey": true, "publishAheadMs": "0" });
    done(&rig, "/admin/v1/SignalService/SetIssuer", next).await;
    let both = published(&rig).await;
    assert_eq!((both.len(), &both[0]), (2, &first[0]));
    assert_eq!(signed_by().await, [&*both[1], &*both[1]]);

    // After the issuer is replaced because its key was lost or stolen, the tenant serves nothing
    // signed with an old key.
    let gone = json!({ "tenant": "acme" });
    done(&rig, "/admin/v1/SignalService/RemoveIssuer", gone).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(get(rig.addr, "/t/acme/status-lists/0").await.status, 404);
    let anew = json!({ "tenant": "acme", "url": ISSUER, "endpoints": "https://jeton.example" });
    done(&rig, "/admin/v1/SignalService/SetIssuer", anew).await;
    let last = published(&rig).await;
    assert!(last.len() == 1 && !both.contains(&last[0]));
    assert_eq!(signed_by().await, [&*last[0], &*last[0]]);
    let named = json!({ "tenant": "acme", "keyId": "2027" });
    let answer = call(rig.addr, "/admin/v1/SignalService/SetIssuer", &named).await;
    assert!(answer.status == 400 && answer.body.contains("privateKey"), "{answer:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_refuses_the_caller_is_called_again_with_what_it_gave() {
    let rig = start().await;
    let (url, received) = receive(|before| match before {
        0 => (400, r#"{"err":"authentication_failed"}"#),
        _ => (202, ""),
    })
    .await;
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url,
                           "authorization_header": "Bearer one" });
    let id = stream(&rig, json!({ "delivery": delivery })).await;
    // The GET response omits the authorization header, so the PUT request omits it too.
    let path = format!("{STREAM}?stream_id={id}");
    let mut shown = ask(&rig, "GET", &path, &Value::Null).await.json();
    shown["description"] = "mail".into();
    assert_eq!(ask(&rig, "PUT", STREAM, &shown).await.status, 200);
    sign_in_and_out(&rig, "one").await;
    let calls = called(&received, 2).await;
    assert!(calls[0].starts_with("400 bearer one ") && calls[1].starts_with("202 bearer one "));
    let jti = |call: &str| claims(call.rsplit(' ').next().expect("a token"))["jti"].clone();
    assert_eq!(jti(&calls[0]), jti(&calls[1]), "the same event");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_refused_holds_back_no_other() {
    let rig = start().await;
    let (url, received) = receive(|before| (if before == 0 { 422 } else { 202 }, "")).await;
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    stream(&rig, json!({ "delivery": delivery })).await;
    for session in ["one", "two"] {
        sign_in_and_out(&rig, session).await;
    }
    let calls = called(&received, 3).await;
    let answers = calls.iter().map(|call| {
        let claims = claims(call.rsplit(' ').next().expect("a token"));
        let session = claims["sub_id"]["session"]["id"].as_str().expect("a session").to_owned();
        (call[..3].to_owned(), session)
    });
    let want = [("422", "one"), ("202", "two"), ("202", "one")];
    assert!(answers.eq(want.map(|(status, of)| (status.to_owned(), of.to_owned()))), "{calls:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_user_is_no_account_that_an_older_event_enables_again() {
    let rig = start().await;
    // The first call is refused, and would be repeated after the second one.
    let (url, received) = receive(|before| (if before == 0 { 403 } else { 202 }, "")).await;
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    stream(&rig, json!({ "delivery": delivery })).await;
    let alice = json!({ "tenant": "acme", "what": { "subject": "alice" } });
    done(&rig, "/v1/RevocationService/Suspend", alice.clone()).await;
    called(&received, 1).await;
    done(&rig, "/v1/RevocationService/Resume", alice).await;
    called(&received, 2).await;
    sign_in_and_out(&rig, "one").await;
    let calls = called(&received, 3).await;
    let events = calls.iter().map(|call| {
        let claims = claims(call.rsplit(' ').next().expect("a token"));
        let events = claims["events"].as_object().expect("events").clone();
        let event = events.keys().next().expect("one").rsplit('/').next().map(str::to_owned);
        event.expect("a name")
    });
    let events: Vec<_> = events.collect();
    assert_eq!(events, ["account-disabled", "account-enabled", "session-revoked"]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_suspended_login_is_no_disabled_account() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    rig.family(1).await;
    let login = json!({ "tenant": "acme", "what": { "familyId": "AQEBAQEBAQEBAQEBAQEBAQ==" } });
    for method in ["Suspend", "Resume"] {
        done(&rig, &format!("/v1/RevocationService/{method}"), login.clone()).await;
    }
    let (events, _) = poll(&rig, &id, json!({})).await;
    let events: Vec<_> = events.values().map(|claims| &claims["events"]).collect();
    assert!(events.len() == 1 && events[0].to_string().contains("session-revoked"), "{events:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocations_of_a_device_and_of_everybody_send_logouts() {
    let rig = start().await;
    let (url, received) = receive(|_| (200, "")).await;
    let stream = json!({ "tenant": "acme", "id": "web", "logoutUrl": url });
    done(&rig, "/admin/v1/SignalService/SetStream", json!({ "stream": stream })).await;
    let criteria =
        [("device", json!("phone")), ("wholeTenant", json!(true)), ("allUsers", json!(true))];
    for (number, (name, value)) in criteria.into_iter().enumerate() {
        let new = json!({ "tenant": "acme", "session": name, "subject": "bob", "device": "phone" });
        done(&rig, "/v1/SessionService/CreateSession", new).await;
        let noted = json!({ "tenant": "acme", "session": name, "client": "web" });
        done(&rig, "/v1/SessionService/TouchSession", noted).await;
        let cut = json!({ "tenant": "acme", name: value });
        done(&rig, "/v1/RevocationService/RevokeWhere", cut).await;
        let calls = called(&received, number + 1).await;
        let (_, token) = calls[number].rsplit_once('=').expect("a form");
        assert_eq!(claims(token)["sid"], name);
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_logout_that_failed_is_sent_again_after_the_others() {
    let rig = start().await;
    let sid = |body: &str| {
        claims(body.strip_prefix("logout_token=").expect("a form"))["sid"]
            .as_str()
            .map(str::to_owned)
    };
    let (url, received) = receive(|before| (if before == 0 { 400 } else { 200 }, "")).await;
    let stream = json!({ "tenant": "acme", "id": "web", "logoutUrl": url });
    done(&rig, "/admin/v1/SignalService/SetStream", json!({ "stream": stream })).await;
    for session in ["one", "two"] {
        let new = json!({ "tenant": "acme", "session": session, "subject": "alice" });
        done(&rig, "/v1/SessionService/CreateSession", new).await;
        let noted = json!({ "tenant": "acme", "session": session, "client": "web" });
        done(&rig, "/v1/SessionService/TouchSession", noted).await;
    }
    for session in ["one", "two"] {
        let ended = json!({ "tenant": "acme", "session": session });
        done(&rig, "/v1/SessionService/EndSession", ended).await;
    }
    let calls = called(&received, 3).await;
    let attempt = |call: &String| {
        let (status, body) = call.split_once(' ').expect("a status");
        (status.to_owned(), sid(body.trim()).expect("a session"))
    };
    let attempts: Vec<_> = calls.iter().map(attempt).collect();
    let want = [("400", "one"), ("200", "two"), ("200", "one")];
    assert_eq!(attempts, want.map(|(status, sid)| (status.to_owned(), sid.to_owned())));
    // Clients reject a `jti` that they have seen, so the retry needs a new one.
    let named = |nth: usize| {
        let (_, token) = calls[nth].rsplit_once('=').expect("a form");
        claims(token)
    };
    assert_ne!(named(0)["jti"], named(2)["jti"]);
    assert_eq!(named(0)["sub"], "alice");

    // With pairwise subjects, the client knows alice by another name.
    let pairwise = json!({ "tenant": "acme", "id": "web", "pairwise": true });
    let set = json!({ "stream": pairwise });
    done(&rig, "/admin/v1/SignalService/SetStream", set).await;
    let new = json!({ "tenant": "acme", "session": "three", "subject": "alice" });
    done(&rig, "/v1/SessionService/CreateSession", new).await;
    let noted = json!({ "tenant": "acme", "session": "three", "client": "web" });
    done(&rig, "/v1/SessionService/TouchSession", noted).await;
    let cut = json!({ "tenant": "acme", "subject": "alice" });
    done(&rig, "/v1/RevocationService/RevokeWhere", cut).await;
    let calls = called(&received, 4).await;
    let (_, token) = calls[3].rsplit_once('=').expect("a form");
    let logout = claims(token);
    assert_eq!((&logout["sid"], logout.get("sub")), (&json!("three"), None), "{logout}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_are_made_changed_and_ended() {
    let rig = start().await;
    let id = stream(&rig, json!({ "description": "mail" })).await;
    let path = format!("{STREAM}?stream_id={id}");
    let shown = ask(&rig, "GET", &path, &Value::Null).await.json();
    assert_eq!((&shown["iss"], &shown["description"]), (&json!(ISSUER), &json!("mail")));
    let poll_at = format!("https://jeton.example/t/acme/ssf/poll/{id}");
    assert_eq!(shown["delivery"]["endpoint_url"], poll_at);

    let wanted = "https://schemas.openid.net/secevent/caep/event-type/credential-change";
    let change = json!({ "stream_id": id, "events_requested": [wanted, "https://unknown"] });
    let changed = ask(&rig, "PATCH", STREAM, &change).await.json();
    assert_eq!(
        (&changed["events_delivered"], &changed["description"]),
        (&json!([wanted]), &json!("mail"))
    );
    let replaced = ask(&rig, "PUT", STREAM, &json!({ "stream_id": id })).await.json();
    let all = &replaced["events_supported"];
    assert_eq!((&replaced["events_requested"], &replaced["description"]), (all, &Value::Null));

    for (method, path, body, status) in [
        ("PATCH", STREAM, json!({ "stream_id": id, "aud": "another" }), 400),
        ("PATCH", STREAM, json!({ "stream_id": "none" }), 404),
        ("PATCH", STREAM, json!({}), 400),
        ("GET", "/t/acme/ssf/stream?stream_id=none", Value::Null, 404),
        ("GET", "/t/other/ssf/stream", Value::Null, 404),
        ("POST", STREAM, json!([]), 400),
        ("POST", STREAM, json!({ "delivery": { "method": "urn:smoke" } }), 400),
        ("POST", STREAM, json!({ "events_requested": ["session-revokd"] }), 400),
        ("POST", "/t/acme/ssf/status", json!({ "stream_id": id, "status": "off" }), 400),
    ] {
        let answer = ask(&rig, method, path, &body).await;
        assert_eq!(answer.status, status, "{method} {path} {body}: {answer:?}");
    }
    let elsewhere = json!({ "delivery": { "endpoint_url": "https://rp.example/" } });
    let status = "/t/acme/ssf/status";
    for (path, body, words) in [
        (STREAM, elsewhere, "delivery.method: is missing"),
        (STREAM, json!({ "events_requested": "all" }), "events_requested: is not a sequence"),
        (status, json!({ "stream_id": id }), "status: is missing"),
        (status, json!(7), "body: is not a JSON object"),
    ] {
        let answer = ask(&rig, "POST", path, &body).await;
        assert!(answer.status == 400 && answer.body.contains(words), "{body}: {answer:?}");
    }
    let push =
        |url: &str| json!({ "delivery": { "method": "urn:ietf:rfc:8935", "endpoint_url": url } });
    let refused = ask(&rig, "POST", STREAM, &push("http://127.0.0.2/")).await;
    assert!(refused.status == 400 && refused.body.contains("receiver_hosts"), "{refused:?}");
    for url in ["http://rp.example/events", "HTTP://rp.example/events"] {
        let bare = ask(&rig, "POST", STREAM, &push(url)).await;
        assert!(bare.status == 400 && bare.body.contains("without TLS"), "{bare:?}");
    }
    stream(&rig, push("https://rp.example/events")).await;
    assert_eq!(
        ask(&rig, "GET", STREAM, &Value::Null).await.json().as_array().expect("all").len(),
        2
    );

    assert_eq!(ask(&rig, "DELETE", &path, &Value::Null).await.status, 204);
    assert_eq!(ask(&rig, "GET", &path, &Value::Null).await.status, 404);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_changes_only_named_fields_and_what_can_not_work_is_refused() {
    let rig = start().await;
    let path = "/admin/v1/SignalService/SetStream";
    let set = |stream: Value| {
        let mut asked = json!({ "tenant": "acme", "id": "siem" });
        asked.as_object_mut().expect("an object").extend(stream.as_object().cloned().expect("one"));
        json!({ "stream": asked })
    };
    for (stream, field) in [
        (json!({ "status": "STREAM_STATUS_PAUSED" }), "stream.delivery"),
        (json!({ "pushUrl": "https://elsewhere.example/" }), "stream.delivery"),
        (json!({ "poll": true, "events": ["session-revokd"] }), "stream.events"),
        (json!({ "poll": true, "events": ["https://unknown.example/event"] }), "stream.events"),
        (json!({ "poll": true, "owner": "nobody" }), "stream.owner"),
    ] {
        let answer = call(rig.addr, path, &set(stream)).await;
        assert!(answer.status == 400 && answer.body.contains(field), "{field}: {answer:?}");
    }
    let made = json!({ "pushUrl": "https://rp.example/", "audience": "https://rp.example",
                       "events": ["session-revoked"] });
    let made = done(&rig, path, set(made)).await["stream"].clone();
    let event = "https://schemas.openid.net/secevent/caep/event-type/session-revoked";
    assert_eq!(
        (&made["events"], &made["status"]),
        (&json!([event]), &json!("STREAM_STATUS_ENABLED"))
    );
    let paused = done(&rig, path, set(json!({ "status": "STREAM_STATUS_PAUSED" }))).await;
    let paused = paused["stream"].clone();
    for kept in ["pushUrl", "audience", "events"] {
        assert_eq!(paused[kept], made[kept], "{kept} stays");
    }
    let mut shown = set(json!({}));
    shown["authorization"] = "QmVhcmVyIG9uZQ==".into();
    done(&rig, path, shown.clone()).await;
    let logout = json!({ "tenant": "acme", "id": "web", "logoutUrl": "https://rp.example/" });
    shown["stream"] = logout;
    let answer = call(rig.addr, path, &shown).await;
    assert!(answer.status == 400 && answer.body.contains("only for streams"), "{answer:?}");
    sign_in_and_out(&rig, "one").await;
    let all = done(&rig, path, set(json!({ "events": ["all"] }))).await["stream"].clone();
    assert_eq!((&all["events"], &all["status"]), (&json!([]), &paused["status"]));
    assert!(all["behindSinceUnixMs"].is_string(), "it has yet to receive a logout: {all}");
    let gone = json!({ "tenant": "acme", "id": "none" });
    let answer = call(rig.addr, "/admin/v1/SignalService/RemoveStream", &gone).await;
    assert!(answer.status == 404 && answer.body.contains("this name does not exist"), "{answer:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_in_order_until_they_are_acknowledged() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    for session in ["one", "two", "three"] {
        sign_in_and_out(&rig, session).await;
    }
    let (first, more) = poll(&rig, &id, json!({ "maxEvents": 2 })).await;
    let sessions: Vec<_> = first.values().map(|it| &it["sub_id"]["session"]["id"]).collect();
    assert!(sessions == ["one", "two"] && more, "{first:?}");
    // The second event was accepted, the first was not.
    let names: Vec<_> = first.keys().cloned().collect();
    let (again, more) = poll(&rig, &id, json!({ "ack": [names[1]] })).await;
    let sessions: Vec<_> = again.values().map(|it| &it["sub_id"]["session"]["id"]).collect();
    assert!(sessions == ["one", "three"] && !more, "{again:?}");
    // The resent event is signed again, so its `iat` may differ.
    let mut resent = again[&names[0]].clone();
    resent["iat"] = first[&names[0]]["iat"].clone();
    assert_eq!(resent, first[&names[0]], "one name, one event");
    let errors = json!({ &names[0]: { "err": "invalid_key", "description": "odd" } });
    let ack: Vec<_> = again.keys().skip(1).collect();
    let (rest, _) = poll(&rig, &id, json!({ "ack": ack, "setErrs": errors })).await;
    assert_eq!(rest.len(), 0, "not at once: {rest:?}");
    let problem = listed(&rig, |problem| problem["refused"] == 1).await;
    assert_eq!(
        (&problem["reason"], &problem["jti"]),
        (&json!("invalid_key odd"), &json!(names[0]))
    );
    let waits = json!({ "returnImmediately": false });
    let (again, _) = poll(&rig, &id, waits).await;
    assert_eq!(again.keys().collect::<Vec<_>>(), [&names[0]], "the receiver may have it now");
    poll(&rig, &id, json!({ "ack": [names[0]] })).await;
    listed(&rig, Value::is_null).await;

    let verify = json!({ "stream_id": id, "state": "so" });
    assert_eq!(ask(&rig, "POST", "/t/acme/ssf/verify", &verify).await.status, 204);
    let (events, _) = poll(&rig, &id, json!({})).await;
    let verified = events.values().next().expect("one event");
    assert_eq!(verified["sub_id"], json!({ "format": "opaque", "id": id }));
    let event = "https://schemas.openid.net/secevent/ssf/event-type/verification";
    assert_eq!(verified["events"][event]["state"], "so");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_acknowledged_in_any_order_and_without_a_request_for_more() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    for session in 0..12 {
        sign_in_and_out(&rig, &session.to_string()).await;
    }
    let (events, _) = poll(&rig, &id, json!({})).await;
    let names: Vec<_> = events.keys().cloned().collect();
    let (none, more) = poll(&rig, &id, json!({ "ack": names[8..], "maxEvents": 0 })).await;
    assert!(none.is_empty() && more);
    let (rest, _) = poll(&rig, &id, json!({ "ack": ["nonsense", "1.2.3", ""] })).await;
    assert_eq!(rest.into_keys().collect::<Vec<_>>(), names[..8]);
    poll(&rig, &id, json!({ "ack": names[..8], "maxEvents": 0 })).await;
    assert_eq!(poll(&rig, &id, json!({})).await.0.len(), 0);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutoff_with_exceptions_sends_one_event_for_each_session_that_it_ended() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    for session in ["desk", "phone"] {
        let new = json!({ "tenant": "acme", "session": session, "subject": "alice" });
        done(&rig, "/v1/SessionService/CreateSession", new).await;
    }
    let cut = json!({ "tenant": "acme", "subject": "alice", "exceptSessions": ["desk"] });
    for _ in 0..2 {
        done(&rig, "/v1/RevocationService/RevokeWhere", cut.clone()).await;
    }
    let (events, _) = poll(&rig, &id, json!({})).await;
    let ended: Vec<_> = events.values().map(|it| &it["sub_id"]["session"]["id"]).collect();
    assert_eq!(ended, ["phone"], "{events:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_waits_and_a_pause_holds_what_happens() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    let set = |status: &str| json!({ "stream_id": id, "status": status, "reason": "moving" });
    let waits = json!({ "returnImmediately": false });
    let (events, ()) = tokio::join!(poll(&rig, &id, waits), async {
        sign_in_and_out(&rig, "one").await;
    });
    assert_eq!(events.0.len(), 1, "a waiting poll gets the event: {events:?}");
    let ack: Vec<_> = events.0.keys().collect();
    poll(&rig, &id, json!({ "ack": ack })).await;

    let paused = ask(&rig, "POST", "/t/acme/ssf/status", &set("paused")).await.json();
    assert_eq!((&paused["status"], &paused["reason"]), (&json!("paused"), &json!("moving")));
    sign_in_and_out(&rig, "two").await;
    assert_eq!(poll(&rig, &id, json!({})).await.0.len(), 0);
    ask(&rig, "POST", "/t/acme/ssf/status", &set("enabled")).await;
    let (events, _) = poll(&rig, &id, json!({})).await;
    assert_eq!(events.len(), 1, "it was held: {events:?}");

    ask(&rig, "POST", "/t/acme/ssf/status", &set("disabled")).await;
    let verify = json!({ "stream_id": id });
    assert_eq!(ask(&rig, "POST", "/t/acme/ssf/verify", &verify).await.status, 204);
    sign_in_and_out(&rig, "three").await;
    ask(&rig, "POST", "/t/acme/ssf/status", &set("enabled")).await;
    assert_eq!(poll(&rig, &id, json!({})).await.0.len(), 0, "no receiver gets it");

    // The receiver gets an event about the operator's change.
    let stream =
        json!({ "tenant": "acme", "id": id, "poll": true, "status": "STREAM_STATUS_PAUSED" });
    done(&rig, "/admin/v1/SignalService/SetStream", json!({ "stream": stream })).await;
    let (events, _) = poll(&rig, &id, json!({})).await;
    let event = "https://schemas.openid.net/secevent/ssf/event-type/stream-updated";
    let updated = events.values().next().expect("one event");
    assert_eq!(updated["events"][event]["status"], "paused", "{events:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erased_subject_is_named_no_more_and_its_event_keeps_its_name() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    sign_in_and_out(&rig, "one").await;
    let (before, _) = poll(&rig, &id, json!({})).await;
    let erase = json!({ "tenant": "acme", "subject": "alice" });
    let mut erased = done(&rig, "/v1/SubjectService/EraseSubject", erase.clone()).await;
    while let Some(next) = erased["nextPageToken"].as_str().filter(|next| !next.is_empty()) {
        let again = json!({ "tenant": "acme", "subject": "alice", "pageToken": next });
        erased = done(&rig, "/v1/SubjectService/EraseSubject", again).await;
    }
    let (after, _) = poll(&rig, &id, json!({ "maxEvents": 1 })).await;
    assert_eq!(before.keys().next(), after.keys().next());
    let event = after.values().next().expect("the same event");
    assert_eq!(event["sub_id"]["session"]["id"], "one");
    assert!(
        !format!("{event}").contains("erased") && event["sub_id"].get("user").is_none(),
        "{event}"
    );
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_enables_no_account() {
    let rig = start().await;
    let id = stream(&rig, json!({})).await;
    let suspend = json!({ "tenant": "acme", "what": { "subject": "alice" } });
    done(&rig, "/v1/RevocationService/Suspend", suspend).await;
    for (subject, is_suspended) in [("alice", true), ("bob", false)] {
        let erase = json!({ "tenant": "acme", "subject": subject });
        let erased = done(&rig, "/v1/SubjectService/EraseSubject", erase).await;
        assert_eq!(erased["stillSuspended"] == true, is_suspended, "{erased}");
    }
    let events = format!("{:?}", poll(&rig, &id, json!({})).await.0);
    assert!(events.contains("account-disabled") && !events.contains("account-enabled"), "{events}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_list_contains_revocations_and_can_be_cached() {
    let rig = start().await;
    let track = |jti: &str| {
        let claims = json!({ "jti": jti, "client": "web", "subject": jti });
        json!({ "tenant": "acme", "claims": claims })
    };
    let path = "/v1/RevocationService/TrackAccessToken";
    let place = done(&rig, path, track("alice")).await["place"].clone();
    assert_eq!(place["uri"], "https://jeton.example/t/acme/status-lists/0");
    let places = [place.clone(), done(&rig, path, track("bob")).await["place"].clone()];

    let nobody = json!({ "tenant": "acme", "claims": {} });
    assert_eq!(call(rig.addr, path, &nobody).await.status, 400, "nothing could revoke it");

    let list = "/t/acme/status-lists/0";
    let first = get(rig.addr, list).await;
    assert_eq!(first.header("content-type"), Some("application/statuslist+jwt"));
    assert_eq!(first.header("cache-control"), Some("public, max-age=20"), "a minute in all");
    let before = claims(&first.body);
    assert_eq!((&before["sub"], &before["ttl"]), (&place["uri"], &json!(40)));
    let denied = |claims: &Value| {
        let packed = claims["status_list"]["lst"].as_str().expect("a list");
        let packed = URL_SAFE_NO_PAD.decode(packed).expect("base64");
        let mut bits = Vec::new();
        ZlibDecoder::new(&packed[..]).read_to_end(&mut bits).expect("compressed");
        places.each_ref().map(|place| {
            let index = place["idx"].as_u64().expect("an index") as usize;
            bits[index / 8] & (1 << (index % 8)) != 0
        })
    };
    assert_eq!(denied(&before), [false, false]);
    let tag = first.header("etag").expect("a tag").to_owned();
    let packed = [("Accept-Encoding", "br, gzip;q=0.5"), ("If-None-Match", tag.as_str())];
    let packed = web::head(rig.addr, "GET", list, &packed).await;
    assert!(packed.contains("content-encoding: gzip") && packed.contains("vary: accept-encoding"));
    let known = [("If-None-Match", tag.as_str())];
    sleep(Duration::from_millis(1_100)).await;
    assert_eq!(web::request(rig.addr, "GET", list, &known, b"").await.status, 304);

    let revoke = json!({ "tenant": "acme", "subject": "alice" });
    done(&rig, "/v1/RevocationService/RevokeWhere", revoke).await;
    let deadline = Instant::now() + PATIENCE;
    while web::request(rig.addr, "GET", list, &known, b"").await.status == 304 {
        assert!(Instant::now() < deadline, "it is made again");
        sleep(Duration::from_millis(50)).await;
    }
    let after = claims(&get(rig.addr, list).await.body);
    assert_eq!(denied(&after), [true, false], "of alice and bob");

    for (path, status) in [
        ("/t/acme/status-lists/1", 404),
        ("/t/acme/status-lists/281474976710656", 404),
        ("/t/acme/status-lists/x", 404),
        ("/t/other/status-lists/0", 404),
        ("/t/acme/status-lists/0?time=1686925000", 501),
    ] {
        let answer = get(rig.addr, path).await;
        assert_eq!(
            (answer.status, answer.json()["status"].as_u64()),
            (status, Some(status.into()))
        );
    }
    rig.stop().await;
}
