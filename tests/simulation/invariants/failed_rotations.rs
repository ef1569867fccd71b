//! A rotation that a running node has failed to answer is no theft, also while the other nodes go
//! on writing. A thief gains nothing from such a failure.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{join, try_join, try_join_all};
use jeton_client::{NewFamily, RefreshToken, Refusal, RotateContext, Rotation, Tenant};
use jeton_harness::{uphold, violate};
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::world::{now, pick};

const CLIENT: &str = "web";
const GRACE: Duration = Duration::from_secs(4);
const APP_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of apps, and of thieves. They begin one after the other, so that some of their
/// rotations are under way when the node is cut off.
const APPS: u32 = 40;
const APP_INTERVAL: Duration = Duration::from_millis(3);

/// Cuts a follower off for longer than the grace, while apps and thieves present tokens to it.
pub async fn verify(callers: &Callers) -> Result<()> {
    let node = pick(&callers.leader_and_followers().await?.1);
    let tenant = &callers.tenant_on(node)?;
    let app_tokens = try_join_all((0..APPS).map(|_| log_in(tenant))).await?;
    let stolen_tokens = try_join_all((0..APPS).map(|_| log_in(tenant))).await?;
    try_join_all(stolen_tokens.iter().map(|token| present(tenant, token, 0))).await?;
    sleep(GRACE * 2).await;

    let present_all = async |tokens: &[RefreshToken]| {
        try_join_all(tokens.iter().zip(0..).map(|(token, turn)| present(tenant, token, turn))).await
    };
    let cut_off = async {
        sleep(APP_INTERVAL * APPS * 3 / 4).await;
        callers.control.request(FaultRequest::Isolate(node)).await;
        sleep(GRACE * 4).await;
        callers.control.request(FaultRequest::HealAll).await;
    };
    let (responses, ()) =
        join(try_join(present_all(&app_tokens), present_all(&stolen_tokens)), cut_off).await;
    let (app_responses, thief_responses) = responses?;

    for response in app_responses {
        if !matches!(response, Rotation::Rotated(_) | Rotation::Replayed(_)) {
            violate!(HonestRetries, "an app at node {node} has lost its login: {response:?}");
        }
    }
    for response in thief_responses {
        let is_caught =
            matches!(response, Rotation::Refused(Refusal::Reused(_) | Refusal::Revoked(_)));
        uphold!(ReuseDetection, is_caught, "after a failure, a thief gets {response:?}");
    }
    Ok(())
}

async fn log_in(tenant: &Tenant) -> Result<RefreshToken> {
    let new = NewFamily::new("frank", CLIENT).grace(GRACE);
    Ok(tenant.create_family(new, CALL_TIMEOUT).await?.token)
}

/// Waits for its `turn`, and then presents a token under new request ids until it gets a response.
async fn present(tenant: &Tenant, token: &RefreshToken, turn: u32) -> Result<Rotation> {
    sleep(APP_INTERVAL * turn).await;
    let deadline = now() + CALL_TIMEOUT * 2;
    loop {
        match tenant.rotate(token, RotateContext::new(CLIENT), APP_TIMEOUT).await {
            Ok(response) => return Ok(response),
            Err(error) => ensure!(now() < deadline, "a rotation keeps failing: {error}"),
        }
        sleep(APP_TIMEOUT / 10).await;
    }
}
