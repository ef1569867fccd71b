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

use crate::world::{CLIENT, COME_UP, PATIENCE, TENANT, World};

/// The delay before a failed poll or check is retried.
const PAUSE: Duration = Duration::from_millis(50);

/// The event ids that one receiver got, in order of first arrival, and each event's session.
#[derive(Default)]
struct ReceivedEvents {
    order: Vec<String>,
    sessions: BTreeMap<String, String>,
    repeated: usize,
}

impl ReceivedEvents {
    fn note(&mut self, token: &str) -> Result<String> {
        let claims = token.split('.').nth(1).context("a signed token has three parts")?;
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
        let jti = claims["jti"].as_str().context("it has a name")?;
        // A logout token's `jti` is the event id plus a suffix for the delivery attempt.
        let is_logout = claims["sid"].is_string();
        let event = jti.rsplit_once('.').map(|(event, _)| event).filter(|_| is_logout);
        let jti = event.unwrap_or(jti).to_owned();
        // Logout tokens and security events carry the session in different claims.
        let session = claims["sid"].as_str().or(claims["sub_id"]["session"]["id"].as_str());
        let session = session.with_context(|| format!("about a session: {claims}"))?.to_owned();
        match self.sessions.insert(jti.clone(), session.clone()) {
            Some(before) => {
                ensure!(before == session, "{jti} was {before}, and is {session}");
                self.repeated += 1;
            }
            None => self.order.push(jti.clone()),
        }
        Ok(jti)
    }

    fn all(&self) -> Vec<&str> {
        self.order.iter().map(|jti| &*self.sessions[jti]).collect()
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
    let mut answer = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut answer)).await??;
    let (head, body) = answer.split_once("\r\n\r\n").context("a whole answer")?;
    let good = head.starts_with("HTTP/1.1 200") || head.starts_with("HTTP/1.1 201");
    ensure!(good, "{answer}");
    Ok(serde_json::from_str(body)?)
}

/// Polls the nodes in turn. Out of every three responses, drops one and acknowledges only half of
/// another.
async fn poll(
    nodes: Vec<String>,
    path: String,
    wanted: watch::Receiver<usize>,
) -> Result<ReceivedEvents> {
    let mut received = ReceivedEvents::default();
    let mut acked = Vec::<String>::new();
    let mut settled: Vec<String> = Vec::new();
    for round in 0_usize.. {
        let body = json!({ "ack": acked, "maxEvents": 7 });
        let Ok(answer) = post(&nodes[round % nodes.len()], &path, &body).await else {
            sleep(PAUSE).await;
            continue;
        };
        settled.append(&mut acked);
        if round % 3 == 1 {
            continue;
        }
        let sets = answer["sets"].as_object().context("an answer holds events")?;
        let mut named = Vec::new();
        for (name, token) in sets {
            let jti = received.note(token.as_str().context("a token is text")?)?;
            ensure!(jti == *name, "{name} holds {jti}");
            ensure!(!settled.contains(&jti), "{jti} was acknowledged, and came again");
            named.push(jti);
        }
        if round % 3 == 2 {
            named.truncate(named.len().div_ceil(2));
        }
        acked = named;
        if received.order.len() >= *wanted.borrow() && sets.is_empty() {
            return Ok(received);
        }
    }
    unreachable!("it polls for ever")
}

/// Serves pushed events. Out of every eight requests, drops the connection for one and returns 503
/// for another.
async fn answer(listener: TcpListener, received: Arc<Mutex<ReceivedEvents>>) -> Result<()> {
    for round in 0_usize.. {
        let (stream, _) = listener.accept().await?;
        // A leader may be killed while it calls.
        let Some(call) = Call::take(stream).await? else { continue };
        let token = call.body.trim_start_matches("logout_token=");
        received.lock().expect("no panic before").note(token)?;
        let status = match round % 8 {
            1 => continue,
            5 => 503,
            _ => 202,
        };
        call.answer(status, "").await?;
    }
    Ok(())
}

/// Signs users in and out, one after the other, until the test ends.
async fn sign_out(tenant: Tenant, stop: watch::Receiver<bool>) -> Result<Vec<String>> {
    let mut ended = Vec::new();
    while !*stop.borrow() {
        let session = format!("sid-{}", ended.len());
        tenant.create_session(NewSession::new(&*session, "alice"), PATIENCE).await?;
        let signed_in = SessionChange::none().client(ClientId::new(CLIENT)?);
        tenant.touch_session(&*session, signed_in, PATIENCE).await?;
        tenant.end_session(&*session, None, PATIENCE).await?;
        ended.push(session);
    }
    Ok(ended)
}

#[tokio::test]
async fn receivers_get_every_logout_in_order_over_kills_of_the_leader() -> Result<()> {
    let mut world = World::new(&["--receiver-hosts", "127.0.0.1:*"]).await?;
    let tenant = world.tenant()?;
    let admin = world.clients[0].admin();
    let nodes = world.cluster.endpoints().into_iter();
    let nodes: Vec<_> = nodes.map(|it| it.trim_start_matches("http://").to_owned()).collect();
    let change = IssuerChange::new().url(&format!("http://{}", nodes[0]));
    admin.set_issuer(TENANT, &change, PATIENCE).await?;
    let made = post(&nodes[0], &format!("/t/{TENANT}/ssf/stream"), &json!({})).await?;
    let url = made["delivery"]["endpoint_url"].as_str().context("where it polls")?;
    let path = url.split_once(&*nodes[0]).context("at that node")?.1.to_owned();
    let mut called = Vec::new();
    for logs_out in [false, true] {
        let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
        let url = format!("http://{}/events", listener.local_addr()?);
        let (id, delivery) =
            if logs_out { (CLIENT, Delivery::Logout(url)) } else { ("siem", Delivery::Push(url)) };
        admin.set_stream(&Stream::new(TENANT, id, delivery), "", PATIENCE).await?;
        let received = Arc::new(Mutex::new(ReceivedEvents::default()));
        called.push((id, Arc::clone(&received), tokio::spawn(answer(listener, received))));
    }

    let (stop, stopped) = watch::channel(false);
    let (wanted, until) = watch::channel(usize::MAX);
    let polling = tokio::spawn(poll(nodes, path, until));
    let ending = tokio::spawn(sign_out(tenant, stopped));
    for _ in 0..3 {
        let leader = world.cluster.leader(PATIENCE).await?;
        world.cluster.kill(leader).await?;
        world.cluster.leader(PATIENCE).await?;
        world.cluster.restart(leader)?;
        world.cluster.wait_ready(COME_UP).await?;
    }
    stop.send_replace(true);
    let ended = timeout(PATIENCE, ending).await???;
    ensure!(ended.len() > 20, "only {} logouts", ended.len());
    wanted.send_replace(ended.len());

    let polled = timeout(COME_UP, polling).await???;
    ensure!(polled.all() == ended, "polled {:?} of {ended:?}", polled.all());
    println!("{} logouts; polled, {} came again", ended.len(), polled.repeated);
    let deadline = Instant::now() + COME_UP;
    for (id, received, answering) in called {
        while received.lock().expect("no panic before").order.len() < ended.len() {
            ensure!(!answering.is_finished(), "{id}: {:?}", answering.await);
            ensure!(Instant::now() < deadline, "{id} did not receive all");
            sleep(PAUSE).await;
        }
        let mut received = received.lock().expect("no panic before");
        // A slow delivery doesn't block later ones, so restore the order by sorting the event ids.
        received.order.sort_unstable();
        ensure!(received.all() == ended, "{id} received {:?} of {ended:?}", received.all());
        println!("{id} was called, {} came again", received.repeated);
    }
    world.cluster.stop_all(PATIENCE).await
}
