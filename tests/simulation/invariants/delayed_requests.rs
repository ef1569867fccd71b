//! Checks requests that arrive late. A delayed duplicate of a completed refresh must get no token
//! and must not count as reuse, while a real reuse still revokes the family. A logout must have no
//! effect if its deadline passed while the node was frozen.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jeton_client::{
    Error, NewFamily, NewRecord, RefreshToken, Refusal, RequestId, RotateContext, Rotation, Tenant,
    digest,
};
use jeton_core::level::Level;
use jeton_harness::{uphold, violate};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::callers::{CALL_TIMEOUT, Callers, TENANT};
use crate::control::FaultRequest;
use crate::node::client_address;

const GRACE: Duration = Duration::from_secs(2);
/// The number of further rotations between a refresh and the arrival of its delayed duplicate. A
/// family keeps fewer rotations than this in its list of recent rotations, so the original refresh
/// is no longer in that list.
const ROTATIONS_BETWEEN: usize = 5;
/// The request id that the delayed request and its retry share.
const REQUEST_ID: RequestId = RequestId([7; 16]);

pub async fn verify(callers: &Callers) -> Result<()> {
    let (leader, status) = callers.leader_status().await?;
    // Sort the leader to the front, so that it serves the requests that are not delayed.
    let mut voters = callers.voters();
    voters.sort_by_key(|node| *node != leader);
    let [serving, node, ..] = voters[..] else { bail!("no node follows") };
    let tenant = callers.tenant_on(serving)?;

    if status.level >= Level::OF_ROTATION_TRAILS.0 {
        // A node can't detect that a request was delayed in the network. It must recognise the
        // delayed duplicate by the request id that the family has stored with the rotation.
        check_delayed_refresh(callers, &tenant, node, FaultRequest::Delay(node), false).await?;
    }

    // With `true`, another caller rotates the token first. The retry is then a replay, and the
    // family doesn't store the request id of a replay. So the node can't recognise the delayed
    // request by its id, and must instead detect that it was frozen itself.
    check_delayed_refresh(callers, &tenant, node, FaultRequest::Freeze(node), true).await
}

/// Checks that the retry of a completed write gets the first response, from any node.
pub async fn check_retry(callers: &Callers) -> Result<()> {
    for node in callers.voters() {
        let new = NewRecord::new("retried", digest("retried")).create_only().request_id(REQUEST_ID);
        match callers.tenant_on(node)?.put_record(new, CALL_TIMEOUT).await {
            Err(Error::Refused(refusal)) => violate!(Records, "a retry is refused: {refusal:?}"),
            response => drop(response?),
        }
    }
    Ok(())
}

/// Sends a refresh request to `node`, and uses the fault `delay` to keep the node from processing
/// it. Meanwhile retries the refresh through `tenant`. Checks that the original request does no
/// harm when the node finally processes it.
async fn check_delayed_refresh(
    callers: &Callers,
    tenant: &Tenant,
    node: usize,
    delay: FaultRequest,
    other_caller_rotates_first: bool,
) -> Result<()> {
    let context = || RotateContext::new("web");
    let new = NewFamily::new("dave", "web").grace(GRACE);
    let first = tenant.create_family(new, CALL_TIMEOUT).await?.token;
    let mut connection = connect(node).await?;
    let mut logout_connection = connect(node).await?;

    callers.control.request(delay).await;
    let is_frozen = matches!(delay, FaultRequest::Freeze(_));
    if is_frozen {
        let body = json!({ "tenant": TENANT, "subject": "dave" });
        logout_connection
            .write_all(post("RevocationService/RevokeWhere", GRACE, &body).as_bytes())
            .await?;
    }
    connection.write_all(raw_refresh_request(&first).as_bytes()).await?;

    if other_caller_rotates_first {
        rotate(tenant, &first, context()).await?;
    }
    let mut token = rotate(tenant, &first, context().request_id(REQUEST_ID)).await?;
    for _ in 0..ROTATIONS_BETWEEN {
        token = rotate(tenant, &token, context()).await?;
    }

    // Release the delayed requests only after the grace has passed.
    sleep(GRACE * 2).await;
    callers.control.request(FaultRequest::HealAll).await;
    let mut response = String::new();
    timeout(CALL_TIMEOUT, connection.read_to_string(&mut response)).await??;
    ensure!(response.contains("HTTP/1.1"), "after {delay:?}, the duplicate got no response");
    uphold!(LateRequests, !response.contains("jrt_"), "after {delay:?}, the duplicate got a token");
    if is_frozen {
        timeout(CALL_TIMEOUT, logout_connection.read_to_end(&mut Vec::new())).await??;
    }

    let last_rotation = tenant.rotate(&token, context(), CALL_TIMEOUT).await?;
    let is_active = matches!(last_rotation, Rotation::Rotated(_) | Rotation::Replayed(_));
    uphold!(
        LateRequests,
        is_active,
        "after {delay:?}, a delayed request revoked the family: {last_rotation:?}"
    );

    // With a new request id, presenting the same spent token is a real reuse.
    let reuse_response = callers.tenant_on(node)?.rotate(&first, context(), CALL_TIMEOUT).await?;
    let is_reuse_detected =
        matches!(reuse_response, Rotation::Refused(Refusal::Reused(_) | Refusal::Revoked(_)));
    uphold!(
        ReuseDetection,
        is_reuse_detected,
        "after {delay:?}, token reuse was not detected: {reuse_response:?}"
    );
    Ok(())
}

/// Opens a connection and keeps it open, as a proxy does.
async fn connect(node: usize) -> Result<TcpStream> {
    let mut connection = TcpStream::connect(client_address(node)).await?;
    connection.write_all(b"GET /readyz HTTP/1.1\r\nHost: jeton\r\n\r\n").await?;
    ensure!(connection.read(&mut [0; 4_096]).await? > 0, "node {node} closes a new connection");
    Ok(connection)
}

async fn rotate(
    tenant: &Tenant,
    token: &RefreshToken,
    context: RotateContext,
) -> Result<RefreshToken> {
    match tenant.rotate(token, context, CALL_TIMEOUT).await? {
        Rotation::Rotated(issued) | Rotation::Replayed(issued) => Ok(issued.token),
        other => bail!("the newest token is refused: {other:?}"),
    }
}

/// Builds a raw HTTP refresh request, as a caller without a client library would.
fn raw_refresh_request(token: &RefreshToken) -> String {
    let body = json!({
        "tenant": TENANT,
        "request": { "id": STANDARD.encode(REQUEST_ID.0) },
        "token": { "text": token.expose().expose() },
        "client": "web",
    });
    // The request's deadline is longer than the delay, so the node can't simply discard the request
    // as timed out.
    post("TokenService/Rotate", GRACE * 10, &body)
}

fn post(method: &str, deadline: Duration, body: &serde_json::Value) -> String {
    let body = body.to_string();
    format!(
        "POST /v1/{method} HTTP/1.1\r\nHost: jeton\r\nConnection: close\r\n\
         Jeton-Deadline-Ms: {}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        deadline.as_millis(),
        body.len()
    )
}
