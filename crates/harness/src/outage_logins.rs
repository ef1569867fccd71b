//! Tests token refreshes across an outage that outlasts the *grace*: the period in which an already
//! used (*spent*) refresh token may be presented again without counting as stolen. The apps keep
//! their old tokens, and retry with new request ids after the outage. No legitimate app may be
//! logged out, and the reuse of stolen tokens must still be detected.
//!
//! The caller causes the outage, and calls the methods in the order of their declaration.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::{join, join_all, try_join_all};
use jeton_client::{NewFamily, RefreshToken, Refusal, RotateContext, Rotation, Tenant};
use tokio::time::{Instant, sleep};

use crate::{uphold, violate};

/// Minimum time by which the outage exceeds the grace.
const OUTAGE_MARGIN: Duration = Duration::from_secs(3);
/// The size of each of the two groups of legitimate apps. One group loses the response to a refresh
/// just before the outage. The other group has a refresh in flight during the outage.
const APPS_PER_GROUP: usize = 6;
/// Timeout for an app's refresh during the outage.
const APP_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for all calls except the refreshes that are sent during the outage.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const CLIENT: &str = "outage-app";
/// A rotation that takes this long may include an attempt that a node has failed. That node then
/// extends the spent token's grace until the successor is used.
pub(crate) const SLOW_ROTATION_TIME: Duration = Duration::from_secs(1);

/// The refresh tokens that legitimate apps and simulated thieves hold during a cluster outage.
pub struct OutageLogins {
    tenant: Tenant,
    grace: Duration,
    /// Tokens of apps whose response was lost just before the outage.
    response_lost: Vec<RefreshToken>,
    /// Tokens of apps that refresh as the outage begins. The leader may commit these rotations
    /// after the outage.
    in_flight: Vec<RefreshToken>,
    /// Spent tokens that the cluster must treat as stolen despite the outage. Each token comes with
    /// a text that explains why, for error messages.
    stolen: [(RefreshToken, &'static str); 2],
    /// A spent token that a thief presents long after the outage. The token's grace restarts when
    /// the cluster recovers, but has expired again by the time of the theft. `None` if its rotation
    /// was slow.
    stolen_late: Option<RefreshToken>,
}

impl OutageLogins {
    /// Creates the families, and rotates the tokens that must be spent before the outage. The
    /// caller must start the outage immediately afterwards.
    pub async fn new(tenant: Tenant, grace: Duration) -> Result<Self> {
        let response_lost =
            try_join_all((0..APPS_PER_GROUP).map(|_| log_in(&tenant, grace))).await?;
        let in_flight = try_join_all((0..APPS_PER_GROUP).map(|_| log_in(&tenant, grace))).await?;
        let no_grace_token = log_in(&tenant, Duration::ZERO).await?;
        let stolen_late = log_in(&tenant, grace).await?;
        let superseded_token = log_in(&tenant, grace).await?;
        let successor = refresh(&tenant, &superseded_token).await?;

        // Discard the successors, as if the responses had been lost.
        let tokens_to_spend =
            response_lost.iter().chain([&no_grace_token, &stolen_late, &successor]);
        let started_at = Instant::now();
        try_join_all(tokens_to_spend.map(|token| refresh(&tenant, token))).await?;
        let stolen_late = (started_at.elapsed() < SLOW_ROTATION_TIME).then_some(stolen_late);

        let stolen =
            [(no_grace_token, "without a grace"), (superseded_token, "after its successor's use")];
        Ok(Self { tenant, grace, response_lost, in_flight, stolen, stolen_late })
    }

    /// Refreshes the `in_flight` tokens while the cluster has no majority, and checks that every
    /// call fails. Returns once the outage has lasted for the grace plus `OUTAGE_MARGIN`.
    pub async fn refresh_during_outage(&self) -> Result<()> {
        let attempts = self
            .in_flight
            .iter()
            .map(|token| self.tenant.rotate(token, RotateContext::new(CLIENT), APP_TIMEOUT));
        let (responses, ()) = join(join_all(attempts), sleep(self.grace + OUTAGE_MARGIN)).await;
        uphold!(
            Durability,
            responses.iter().all(Result::is_err),
            "a refresh was answered without a majority"
        );
        Ok(())
    }

    /// Refreshes the `in_flight` tokens again while the cluster recovers, and then the
    /// `response_lost` tokens. Fails if one of these refreshes is refused, or a stolen token is
    /// accepted.
    pub async fn retry(&mut self) -> Result<()> {
        let tenant = &self.tenant;
        for tokens in [&mut self.in_flight, &mut self.response_lost] {
            let successors = try_join_all(tokens.iter().map(|token| refresh(tenant, token))).await;
            *tokens = successors.context("a retry after an outage has failed")?;
        }

        for (token, circumstance) in &self.stolen {
            ensure_theft_is_detected(tenant, token, circumstance).await?;
        }
        Ok(())
    }

    /// Returns the longest grace that a token spent before the outage can have left after the
    /// outage. Only time in which the cluster is available counts towards that grace.
    pub fn max_grace(&self) -> Duration {
        self.grace * 2 + Duration::from_secs(1)
    }

    /// Checks that a late theft is detected, and that every legitimate app can still refresh.
    /// Returns the number of those apps. Call this after the cluster has been available for
    /// [`Self::max_grace`].
    pub async fn check(&self) -> Result<usize> {
        if let Some(token) = &self.stolen_late {
            ensure_theft_is_detected(&self.tenant, token, "after two graces").await?;
        }
        let app_tokens = self.in_flight.iter().chain(&self.response_lost);
        Ok(try_join_all(app_tokens.map(|token| refresh(&self.tenant, token))).await?.len())
    }
}

async fn log_in(tenant: &Tenant, grace: Duration) -> Result<RefreshToken> {
    let new = NewFamily::new("outage-user", CLIENT).grace(grace);
    Ok(tenant.create_family(new, CALL_TIMEOUT).await?.token)
}

/// Presents a token under a new request id, and returns its successor.
async fn refresh(tenant: &Tenant, token: &RefreshToken) -> Result<RefreshToken> {
    match tenant.rotate(token, RotateContext::new(CLIENT), CALL_TIMEOUT).await? {
        Rotation::Rotated(issued) | Rotation::Replayed(issued) => Ok(issued.token),
        other => violate!(HonestRetries, "an honest app has lost its login: {other:?}"),
    }
}

async fn ensure_theft_is_detected(
    tenant: &Tenant,
    token: &RefreshToken,
    circumstance: &str,
) -> Result<()> {
    let response = tenant.rotate(token, RotateContext::new(CLIENT), CALL_TIMEOUT).await?;
    // `Revoked` also counts: if the client library retried the call, its first attempt may have
    // detected the reuse and revoked the family.
    let is_theft_detected =
        matches!(response, Rotation::Refused(Refusal::Reused(_) | Refusal::Revoked(_)));
    uphold!(
        ReuseDetection,
        is_theft_detected,
        "after an outage, a token's reuse is not detected {circumstance}: {response:?}"
    );
    Ok(())
}
