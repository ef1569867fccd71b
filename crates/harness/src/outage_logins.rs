//! Logins that are being refreshed when an outage begins that outlasts their grace. Their apps keep
//! the old token, and retry as a new request. None of them may be logged out, and every thief must
//! still be caught.
//!
//! The caller makes the outage, and calls the steps in the order in which they stand here.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::{join, join_all, try_join_all};
use jeton_client::{NewFamily, RefreshToken, Refusal, RotateContext, Rotation, Tenant};
use tokio::time::sleep;

/// By how much the outage outlasts the grace, at least.
const BEYOND_GRACE: Duration = Duration::from_secs(3);
/// Number of logins in each group of honest apps.
const APPS: usize = 6;
/// When an app gives up during the outage.
const APP_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit of all other calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const CLIENT: &str = "outage-app";

/// The tokens that apps and thieves hold.
pub struct OutageLogins {
    tenant: Tenant,
    grace: Duration,
    /// Of apps whose response was lost just before the outage.
    unanswered: Vec<RefreshToken>,
    /// Of apps that refresh as the outage begins. The leader may commit that afterwards.
    under_way: Vec<RefreshToken>,
    /// Spent tokens that gain nothing from an outage, each with the reason.
    stolen: [(RefreshToken, &'static str); 2],
    /// A spent token whose thief comes after the new grace.
    stolen_late: RefreshToken,
}

impl OutageLogins {
    /// Creates the logins, and spends tokens. The outage must begin right afterwards.
    pub async fn new(tenant: Tenant, grace: Duration) -> Result<Self> {
        let unanswered = try_join_all((0..APPS).map(|_| log_in(&tenant, grace))).await?;
        let under_way = try_join_all((0..APPS).map(|_| log_in(&tenant, grace))).await?;
        let strict = log_in(&tenant, Duration::ZERO).await?;
        let stolen_late = log_in(&tenant, grace).await?;
        let overtaken = log_in(&tenant, grace).await?;
        let successor = refresh(&tenant, &overtaken).await?;
        let spent = unanswered.iter().chain([&strict, &stolen_late, &successor]);
        try_join_all(spent.map(|token| refresh(&tenant, token))).await?;
        let stolen = [(strict, "without a grace"), (overtaken, "after its successor's use")];
        Ok(Self { tenant, grace, unanswered, under_way, stolen, stolen_late })
    }

    /// Lets refreshes fail, and returns when the outage has lasted long enough.
    pub async fn fail(&self) -> Result<()> {
        let attempts = self
            .under_way
            .iter()
            .map(|token| self.tenant.rotate(token, RotateContext::new(CLIENT), APP_TIMEOUT));
        let (answers, ()) = join(join_all(attempts), sleep(self.grace + BEYOND_GRACE)).await;
        ensure!(answers.iter().all(Result::is_err), "a refresh was answered without a majority");
        Ok(())
    }

    /// Lets the apps retry: one group while the cluster returns, and the other one afterwards.
    pub async fn retry(&mut self) -> Result<()> {
        let tenant = &self.tenant;
        for tokens in [&mut self.under_way, &mut self.unanswered] {
            let successors = try_join_all(tokens.iter().map(|token| refresh(tenant, token))).await;
            *tokens = successors.context("a retry after an outage has failed")?;
        }
        for (token, when) in &self.stolen {
            catch_thief(tenant, token, when).await?;
        }
        Ok(())
    }

    /// After serving for this long, the cluster accepts no token that was spent before.
    pub fn graces_end(&self) -> Duration {
        self.grace * 2 + Duration::from_secs(1)
    }

    /// Checks all logins, once the cluster has served for [`Self::graces_end`]. Returns how many
    /// honest apps are still logged in.
    pub async fn check(&self) -> Result<usize> {
        catch_thief(&self.tenant, &self.stolen_late, "after two graces").await?;
        let honest = self.under_way.iter().chain(&self.unanswered);
        Ok(try_join_all(honest.map(|token| refresh(&self.tenant, token))).await?.len())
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
        other => bail!("an honest app has lost its login: {other:?}"),
    }
}

async fn catch_thief(tenant: &Tenant, token: &RefreshToken, when: &str) -> Result<()> {
    let answer = tenant.rotate(token, RotateContext::new(CLIENT), CALL_TIMEOUT).await?;
    // If the client library has repeated the call, the first attempt has revoked the family.
    let is_caught = matches!(answer, Rotation::Refused(Refusal::Reused(_) | Refusal::Revoked(_)));
    ensure!(is_caught, "after an outage, a stolen token is excused {when}: {answer:?}");
    Ok(())
}
