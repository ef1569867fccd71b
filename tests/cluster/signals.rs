//! Receivers get every logout in order, even if leaders are killed and connections break. Event ids
//! are never reused.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jeton_client::admin::{Delivery, IssuerChange, Stream};
use jeton_client::{ClientId, NewSession, SessionChange, Tenant};
use jeton_harness::caller::Call;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld};

/// The delay before a failed poll or check is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The event ids that one receiver got, in order of first arrival, and each event's session.
#[derive(Default)]
struct ReceivedEvents {
    arrival_order: Vec<String>,
    sessions: BTreeMap<String, String>,
    duplicates: usize,
}

impl ReceivedEvents {
    /// Records a signed event and returns its id. Fails if the id was used for another session.
    fn record(&mut self, token: &str) -> Result<String> {
        let claims = token.split('.').nth(1).context("a signed token has three parts")?;
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
        let jti = claims["jti"].as_str().context("the event has no jti")?;
        // A logout token's `jti` is the event id plus a suffix for the delivery attempt.
        let is_logout = claims["sid"].is_string();
        let event = jti.rsplit_once('.').map(|(event, _)| event).filter(|_| is_logout);
        let jti = event.unwrap_or(jti).to_owned();

        // Logout tokens and security events carry the session in different claims.
        let session = claims["sid"].as_str().or(claims["sub_id"]["session"]["id"].as_str());
        let session = session.with_context(|| format!("no session id: {claims}"))?.to_owned();

        match self.sessions.insert(jti.clone(), session.clone()) {
            Some(before) => {
                ensure!(before == session, "{jti} names both {before} and {session}");
                self.duplicates += 1;
            }
            None => self.arrival_order.push(jti.clone()),
        }
        Ok(jti)
    }

    fn session_ids(&self) -> Vec<&str> {
        self.arrival_order.iter().map(|jti| &*self.sessions[jti]).collect()
    }
}

/// Sends a JSON POST request, and returns the response body.
async fn post(address: &str, path: &str, body: &Value) -> Result<Value> {
    let mut stream = TcpStream::connect(address).await?;
    let body = body.to_string();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nJeton-Deadline-Ms: 2000\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );

    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    timeout(CALL_TIMEOUT, stream.read_to_string(&mut response)).await??;

    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    let is_success = head.starts_with("HTTP/1.1 200") || head.starts_with("HTTP/1.1 201");
    ensure!(is_success, "{response}");
    Ok(serde_json::from_str(body)?)
}

/// Polls the nodes in turn until `expected_count` events have arrived. Imitates an unreliable
/// receiver: of every three responses, one is ignored, and one has only half of its events
/// acknowledged.
async fn poll(
    nodes: Vec<String>,
    path: String,
    expected_count: watch::Receiver<usize>,
) -> Result<ReceivedEvents> {
    let mut received = ReceivedEvents::default();
    let mut pending_acks = Vec::<String>::new();
    let mut confirmed_acks: Vec<String> = Vec::new();
    for round in 0_usize.. {
        let body = json!({ "ack": pending_acks, "maxEvents": 7 });
        let Ok(response) = post(&nodes[round % nodes.len()], &path, &body).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        confirmed_acks.append(&mut pending_acks);

        if round % 3 == 1 {
            continue;
        }

        let sets = response["sets"].as_object().context("the response has no `sets`")?;
        let mut event_ids = Vec::new();
        for (name, token) in sets {
            let jti = received.record(token.as_str().context("a token is text")?)?;
            ensure!(jti == *name, "event {jti} is listed as {name}");
            ensure!(!confirmed_acks.contains(&jti), "{jti} was resent after its acknowledgement");
            event_ids.push(jti);
        }

        if round % 3 == 2 {
            event_ids.truncate(event_ids.len().div_ceil(2));
        }
        pending_acks = event_ids;
        if received.arrival_order.len() >= *expected_count.borrow() && sets.is_empty() {
            return Ok(received);
        }
    }
    unreachable!("the range is endless")
}

/// Acts as a receiver of pushed events. To force the cluster to retry, two of every eight requests
/// fail: one by a dropped connection, and one with the status 503.
async fn serve_pushes(listener: TcpListener, received: Arc<Mutex<ReceivedEvents>>) -> Result<()> {
    for round in 0_usize.. {
        let (stream, _) = listener.accept().await?;
        // The request is incomplete if the leader was killed while sending it.
        let Some(call) = Call::receive(stream).await? else { continue };
        let token = call.body.trim_start_matches("logout_token=");
        received.lock().expect("the lock is not poisoned").record(token)?;

        let status = match round % 8 {
            1 => continue,
            5 => 503,
            _ => 202,
        };
        call.respond(status, "").await?;
    }
    Ok(())
}

/// Creates and ends sessions one at a time until `stop` is set. Returns their ids in order.
async fn sign_out(tenant: Tenant, stop: watch::Receiver<bool>) -> Result<Vec<String>> {
    let mut ended_sessions = Vec::new();
    // A busy machine ends few sessions between the kills, too few to test their order.
    while !*stop.borrow() || ended_sessions.len() <= 20 {
        let session = format!("sid-{}", ended_sessions.len());
        tenant.create_session(NewSession::new(&*session, "alice"), CALL_TIMEOUT).await?;
        let signed_in = SessionChange::none().client(ClientId::new(CLIENT)?);
        tenant.touch_session(&*session, signed_in, CALL_TIMEOUT).await?;
        tenant.end_session(&*session, None, CALL_TIMEOUT).await?;
        ended_sessions.push(session);
    }
    Ok(ended_sessions)
}

#[tokio::test]
async fn receivers_get_every_logout_in_order_despite_leader_kills() -> Result<()> {
    let mut world = TestWorld::new(&["--receiver-hosts", "127.0.0.1:*"]).await?;
    let tenant = world.tenant()?;
    let admin = world.clients[0].admin();
    let nodes = world.cluster.endpoints().into_iter();
    let nodes: Vec<_> =
        nodes.map(|endpoint| endpoint.trim_start_matches("http://").to_owned()).collect();

    let change = IssuerChange::new().url(&format!("http://{}", nodes[0]));
    admin.set_issuer(TENANT, &change, CALL_TIMEOUT).await?;

    // Create three streams: one that is polled, one for pushed events and one for logout tokens.
    let created_stream = post(&nodes[0], &format!("/t/{TENANT}/ssf/stream"), &json!({})).await?;
    let url = created_stream["delivery"]["endpoint_url"].as_str().context("no poll URL")?;
    let path = url.split_once(&*nodes[0]).context("the URL names another host")?.1.to_owned();

    let mut push_receivers = Vec::new();
    for is_logout_stream in [false, true] {
        let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
        let url = format!("http://{}/events", listener.local_addr()?);
        let (id, delivery) = if is_logout_stream {
            (CLIENT, Delivery::Logout(url))
        } else {
            ("siem", Delivery::Push(url))
        };
        admin.set_stream(&Stream::new(TENANT, id, delivery), "", CALL_TIMEOUT).await?;
        let received = Arc::new(Mutex::new(ReceivedEvents::default()));
        push_receivers.push((
            id,
            Arc::clone(&received),
            tokio::spawn(serve_pushes(listener, received)),
        ));
    }

    let (stop, stopped) = watch::channel(false);
    let (expected_count, count_receiver) = watch::channel(usize::MAX);
    let poll_task = tokio::spawn(poll(nodes, path, count_receiver));
    let logout_task = tokio::spawn(sign_out(tenant, stopped));

    // Kill the leader three times while sessions end.
    for _ in 0..3 {
        let leader = world.cluster.leader(CALL_TIMEOUT).await?;
        world.cluster.kill(leader).await?;
        world.cluster.leader(CALL_TIMEOUT).await?;
        world.cluster.restart(leader)?;
        world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    }

    stop.send_replace(true);
    let ended_sessions = timeout(CALL_TIMEOUT, logout_task).await???;
    expected_count.send_replace(ended_sessions.len());

    let polled_events = timeout(STARTUP_TIMEOUT, poll_task).await???;
    ensure!(
        polled_events.session_ids() == ended_sessions,
        "polled {:?} of {ended_sessions:?}",
        polled_events.session_ids()
    );
    println!("{} logouts; polled, {} duplicates", ended_sessions.len(), polled_events.duplicates);

    let deadline = Instant::now() + STARTUP_TIMEOUT;
    for (id, received, server) in push_receivers {
        while received.lock().expect("the lock is not poisoned").arrival_order.len()
            < ended_sessions.len()
        {
            ensure!(!server.is_finished(), "{id}: {:?}", server.await);
            ensure!(Instant::now() < deadline, "{id} did not receive all");
            sleep(RETRY_DELAY).await;
        }

        let mut received = received.lock().expect("the lock is not poisoned");
        // These events may arrive out of order, because a slow delivery doesn't block later
        // deliveries. Sorting the event ids gives the order in which the events occurred.
        received.arrival_order.sort_unstable();
        ensure!(
            received.session_ids() == ended_sessions,
            "{id} received {:?} of {ended_sessions:?}",
            received.session_ids()
        );
        println!("{id} was called, {} duplicates", received.duplicates);
    }
    world.cluster.stop_all(CALL_TIMEOUT).await
}
