//! Whichever way the hosts' clocks step, a revocation ends the tokens that were issued before it,
//! at every node and in a view. A caller on the hosts' time is still served.

use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_client::{
    Access, Begin, Claims, Consistency, Cut, Notice, Seen, UnixMs, Verdict, ViewOptions,
};
use jeton_harness::uphold;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::world::pick;

/// The errors of the hosts' clocks, one after the other.
const HOSTS_AHEAD_MS: [&[i64]; 3] = [&[9_000, 700_000], &[0], &[-9_000, -70_000]];
/// The time in which all nodes report their clocks, and serve again.
const REPORTING_TIME: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROOF_LIFETIME_MS: u64 = 65_000;

pub async fn verify(callers: &Callers) -> Result<()> {
    for (round, steps) in HOSTS_AHEAD_MS.into_iter().enumerate() {
        let ahead_ms = pick(steps);
        callers.machines.iter().for_each(|machine| machine.set_clock(ahead_ms));
        sleep(REPORTING_TIME).await;

        let name = format!("stepped-{round}");
        let hosts_time = callers.machine(1).wall_time();
        let true_time = UnixMs(hosts_time.0.saturating_add_signed(-ahead_ms));
        check_logout(callers, &name, [hosts_time, true_time]).await?;
        check_proof_and_denial(callers, &name, hosts_time).await?;
        check_resumption(callers, &name, hosts_time.min(true_time)).await?;
    }
    Ok(())
}

/// Logs a user out, and checks tokens that have only a subject and one of the `issue_times`.
async fn check_logout(callers: &Callers, subject: &str, issue_times: [UnixMs; 2]) -> Result<()> {
    let tenant = callers.tenant()?;
    let live_view = tenant.view(ViewOptions::default())?;
    live_view.fresh(tenant.position(CALL_TIMEOUT).await?, CALL_TIMEOUT).await?;
    let position = tenant.revoke_where(Cut::of_subject(subject), CALL_TIMEOUT).await?;
    let new_view = tenant.view(ViewOptions::default())?;

    for issued_at in issue_times.map(Some) {
        let claims = Claims { subject: Some(subject), issued_at, ..Claims::default() };
        for node in callers.voters() {
            let is_active = is_active_at(callers, node, claims).await?;
            uphold!(ClockSteps, !is_active, "node {node} accepts {claims:?} after its logout");
        }
        for view in [&live_view, &new_view] {
            view.fresh(position, CALL_TIMEOUT).await?;
            let verdict = view.check(&claims);
            let is_denied = matches!(verdict, Verdict::Denied(_));
            uphold!(ClockSteps, is_denied, "after its logout, {claims:?} is {verdict:?} in a view");

            let verdict = view.check(&Claims { subject: Some("bystander"), ..claims });
            uphold!(ClockSteps, verdict.allows(), "a fresh token is {verdict:?} in a view");
        }
    }
    Ok(())
}

/// Checks that a proof with the hosts' time is accepted exactly once, and a denial applies.
async fn check_proof_and_denial(callers: &Callers, id: &str, hosts_time: UnixMs) -> Result<()> {
    let tenant = callers.tenant()?;
    let expires_at = UnixMs(hosts_time.0 + PROOF_LIFETIME_MS);
    for expected in [Seen::Fresh, Seen::Replay] {
        let seen = tenant.seen_once("dpop", "web", id, expires_at, CALL_TIMEOUT).await?;
        uphold!(ClockSteps, seen == expected, "a proof is {seen:?} instead of {expected:?}");
    }

    tenant.revoke_access_token(id, "web", Some(hosts_time), CALL_TIMEOUT).await?;
    let claims = Claims { client: Some("web"), jti: Some(id), ..Claims::default() };
    let is_active = is_active_at(callers, pick(&callers.voters()), claims).await?;
    uphold!(ClockSteps, !is_active, "a token that expires on the hosts' time is not denied");
    Ok(())
}

/// Resumes a watch from an event. The time by which the watcher then drops events must not be that
/// of the later clock.
async fn check_resumption(callers: &Callers, subject: &str, earlier_time: UnixMs) -> Result<()> {
    let tenant = callers.tenant()?;
    let watch = |begin| tenant.watch(begin, PROBE_INTERVAL, CALL_TIMEOUT);
    let mut watcher = watch(Begin::Now);
    watcher.try_next().await?;
    tenant.revoke_where(Cut::of_subject(subject), CALL_TIMEOUT).await?;
    while !matches!(watcher.try_next().await?, Notice::Changed(_)) {}

    let event_place = watcher.place().context("the watcher has no place")?;
    let notice = watch(Begin::At(event_place)).try_next().await?;
    let is_early = |at: UnixMs| at.0 <= earlier_time.0 + PROOF_LIFETIME_MS;
    let has_resumed = matches!(notice, Notice::Fresh { place, .. } if is_early(place.at));
    uphold!(ClockSteps, has_resumed, "a watch that resumes at {event_place:?} gets {notice:?}");
    Ok(())
}

async fn is_active_at(callers: &Callers, node: usize, claims: Claims<'_>) -> Result<bool> {
    let tenant = callers.tenant_on(node)?;
    let verdicts = tenant.check_access(&[claims], Consistency::default(), CALL_TIMEOUT).await?;
    Ok(verdicts.value.contains(&Access::Active))
}
