//! Revocations, suspensions and session bindings survive a backup and restore, and watchers detect
//! the new cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::admin::SettingsChange;
use jeton_client::{
    Begin, Check, Claims, Consistency, Cut, Error, Issued, NewFamily, NewSession, Notice, Position,
    Rotation, SubjectId, Suspendable, Tenant, Validation, Verdict, ViewOptions,
};
use jeton_core::reply::{Refusal, RevocationCause};
use tokio::time::{Instant, timeout};

use crate::restored_node::{KEEP_CONFIRMATION, RestoredNode, back_up, restore, restore_at};
use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld, rotate_context};

/// The tenant that is restored with `--keep`.
const KEPT_TENANT: &str = "kept";
/// The number of families per region. It is large enough that a sweep needs several steps.
const FAMILIES_PER_REGION: usize = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The logins that a tenant has at the time of the backup.
struct LoginFixture {
    eu_families: Vec<Issued>,
    us_families: Vec<Issued>,
    family_with_session: Issued,
    family_without_session: Issued,
    suspended_family: Issued,
    revocation: Position,
}

async fn create_family(tenant: &Tenant, new: NewFamily) -> Result<Issued> {
    Ok(tenant.create_family(new, CALL_TIMEOUT).await?)
}

fn in_region(subject: &str, region: &str) -> NewFamily {
    NewFamily::new(subject, CLIENT).attribute("region", region)
}

fn suspended_subject() -> Suspendable {
    Suspendable::Subject(SubjectId::new("mallory").expect("a subject"))
}

/// Creates families in two regions and revokes one region. Also creates a session with a bound
/// family, and a suspended user.
async fn create_logins(tenant: &Tenant) -> Result<LoginFixture> {
    let create_in_region = async |region: &'static str| {
        let calls =
            (0..FAMILIES_PER_REGION).map(|_| create_family(tenant, in_region("alice", region)));
        futures::future::join_all(calls).await.into_iter().collect::<Result<Vec<_>>>()
    };
    let eu_families = create_in_region("eu").await?;
    let us_families = create_in_region("us").await?;

    tenant.create_session(NewSession::new("sid", "bob"), CALL_TIMEOUT).await?;
    let family_with_session =
        create_family(tenant, NewFamily::new("bob", CLIENT).session("sid")).await?;
    let family_without_session = create_family(tenant, NewFamily::new("bob", CLIENT)).await?;
    let suspended_family = create_family(tenant, NewFamily::new("mallory", CLIENT)).await?;
    tenant.suspend(suspended_subject(), Some("fraud"), CALL_TIMEOUT).await?;

    let eu_criteria = Cut::of_whole_tenant().region("eu").reason("breach");
    let revocation = tenant.revoke_matching(eu_criteria, CALL_TIMEOUT).await?.revocation;
    Ok(LoginFixture {
        eu_families,
        us_families,
        family_with_session,
        family_without_session,
        suspended_family,
        revocation,
    })
}

async fn validate(tenant: &Tenant, issued: &Issued) -> Result<Validation> {
    Ok(tenant.validate(&issued.token, Check::new(), CALL_TIMEOUT).await?)
}

async fn expect_active(tenant: &Tenant, issued: &Issued) -> Result<()> {
    match validate(tenant, issued).await? {
        Validation::Active(_) => Ok(()),
        other => bail!("expected an active token, but got {other:?}"),
    }
}

/// Checks that both validation and rotation refuse the token because of `cause`.
async fn expect_refused(tenant: &Tenant, issued: &Issued, cause: RevocationCause) -> Result<()> {
    match validate(tenant, issued).await? {
        Validation::Refused(Refusal::Revoked(by)) if by.cause == cause => {}
        other => bail!("expected a revocation by {cause:?}, but validation returned {other:?}"),
    }
    match tenant.rotate(&issued.token, rotate_context(), CALL_TIMEOUT).await? {
        Rotation::Refused(Refusal::Revoked(by)) if by.cause == cause => Ok(()),
        other => bail!("expected a revocation by {cause:?}, but rotation returned {other:?}"),
    }
}

/// Waits until the revocation's sweep has finished. Returns the number of families that it revoked.
async fn wait_for_sweep(tenant: &Tenant, revocation: Position) -> Result<u64> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let status =
            tenant.revocation(revocation, Consistency::Linearizable, CALL_TIMEOUT).await?.value;
        match status.sweep {
            Some(sweep) if sweep.done_at.is_some() => return Ok(sweep.families),
            sweep => ensure!(Instant::now() < deadline, "the sweep does not end: {sweep:?}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Starts a cluster with the default tenant and [`KEPT_TENANT`].
async fn start_world(flags: &[&str]) -> Result<TestWorld> {
    let world = TestWorld::new(flags).await?;
    let no_limit = SettingsChange::new().rotations_per_s(0);
    world.clients[0].admin().create_tenant(KEPT_TENANT, no_limit, CALL_TIMEOUT).await?;
    Ok(world)
}

async fn stop_and_restore(
    world: &mut TestWorld,
    backup: &Path,
    home: &Path,
) -> Result<RestoredNode> {
    let keep_argument = format!("{KEPT_TENANT}={KEEP_CONFIRMATION}");
    world.cluster.stop_all(CALL_TIMEOUT).await?;
    restore(backup, home, &["--keep", &keep_argument]).await
}

#[tokio::test]
async fn revocations_suspensions_and_bindings_survive_a_restore() -> Result<()> {
    // Sweep one row per step, so that the sweeps are likely still running during the backup.
    let mut world = start_world(&["--revocation-step-rows", "1"]).await?;
    let default_logins = create_logins(&world.tenant()?).await?;
    let kept_tenant = world.clients[0].tenant(KEPT_TENANT)?;
    let kept_logins = create_logins(&kept_tenant).await?;

    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("b");
    let backup_report = back_up(&world.cluster.endpoints()[0], &backup).await?;
    println!("predicates under way: {}", backup_report["kinds"]["predicate"]);
    let mut node = stop_and_restore(&mut world, &backup, &folder.path().join("new")).await?;

    // In the tenant that was restored with `--keep`, every login is in the same state as at the
    // time of the backup.
    let tenant = node.client.tenant(KEPT_TENANT)?;
    let logins = &kept_logins;
    for family in [&logins.eu_families[0], &logins.eu_families[FAMILIES_PER_REGION - 1]] {
        expect_refused(&tenant, family, RevocationCause::Predicate).await?;
    }
    for family in [
        &logins.us_families[0],
        &logins.us_families[FAMILIES_PER_REGION - 1],
        &logins.family_with_session,
        &logins.family_without_session,
    ] {
        expect_active(&tenant, family).await?;
    }
    expect_refused(&tenant, &logins.suspended_family, RevocationCause::Suspension).await?;

    // The restored node resumes the revocation's sweep from the point that it had reached in the
    // backup. The sweep must not revoke families that are created after the revocation.
    let family_after_revocation = create_family(&tenant, in_region("alice", "eu")).await?;
    ensure!(wait_for_sweep(&tenant, logins.revocation).await? == FAMILIES_PER_REGION as u64);
    expect_active(&tenant, &family_after_revocation).await?;
    expect_refused(&tenant, &logins.eu_families[1], RevocationCause::Predicate).await?;
    expect_active(&tenant, &logins.us_families[1]).await?;

    // After the restore, the suspended user can be resumed, and ending the session still revokes
    // the family that is bound to it.
    tenant.resume(suspended_subject(), CALL_TIMEOUT).await?;
    expect_active(&tenant, &logins.suspended_family).await?;
    let session = tenant.get_session("sid", Consistency::Linearizable, CALL_TIMEOUT).await?;
    ensure!(session.value.clients == 1, "{:?}", session.value);
    tenant.end_session("sid", None, CALL_TIMEOUT).await?;
    expect_refused(&tenant, &logins.family_with_session, RevocationCause::Session).await?;
    expect_active(&tenant, &logins.family_without_session).await?;

    // In the tenant that was restored without `--keep`, the restore has revoked every login,
    // whatever its state in the backup.
    let tenant = node.client.tenant(TENANT)?;
    let logins = &default_logins;
    for issued in [
        &logins.eu_families[0],
        &logins.us_families[0],
        &logins.family_with_session,
        &logins.family_without_session,
    ] {
        match validate(&tenant, issued).await? {
            Validation::Refused(Refusal::Revoked(by)) => {
                ensure!(by.cause != RevocationCause::Suspension, "{by:?}");
            }
            other => bail!("a restored family was not revoked: {other:?}"),
        }
    }

    let session = tenant.get_session("sid", Consistency::Linearizable, CALL_TIMEOUT).await;
    let has_ended = session.as_ref().is_ok_and(|session| session.value.dead.is_some());
    ensure!(has_ended, "the restored session has not ended: {session:?}");
    let session_bound_family = NewFamily::new("bob", CLIENT).session("sid");
    let error = tenant.create_family(session_bound_family, CALL_TIMEOUT).await.err();
    ensure!(matches!(error, Some(Error::Refused(Refusal::SessionDead { .. }))), "{error:?}");

    // The user is still suspended after the restore. Resuming the user permits new logins, but the
    // logins that the restore has revoked stay revoked.
    let suspended_login = NewFamily::new("mallory", CLIENT);
    let login_error = tenant.create_family(suspended_login, CALL_TIMEOUT).await.err();
    ensure!(
        matches!(login_error, Some(Error::Refused(Refusal::Suspended { .. }))),
        "{login_error:?}"
    );
    tenant.resume(suspended_subject(), CALL_TIMEOUT).await?;
    let validation = validate(&tenant, &logins.suspended_family).await?;
    ensure!(matches!(validation, Validation::Refused(Refusal::Revoked(_))), "{validation:?}");
    for subject in ["mallory", "alice"] {
        expect_active(&tenant, &create_family(&tenant, in_region(subject, "eu")).await?).await?;
    }

    wait_for_sweep(&tenant, logins.revocation).await?;
    node.process.stop(CALL_TIMEOUT).await?;
    Ok(())
}

/// Returns the claims of an access token that was issued at `position`.
fn token_claims(subject: &str, position: Position) -> Claims<'_> {
    let subject = Some(subject);
    let client = Some(CLIENT);
    let position = Some(position);
    Claims { subject, client, position, ..Claims::default() }
}

#[tokio::test]
async fn watcher_and_view_reload_from_a_snapshot_after_a_restore() -> Result<()> {
    let mut world = start_world(&[]).await?;
    let tenant = world.tenant()?;
    let kept_tenant = world.clients[0].tenant(KEPT_TENANT)?;
    let view = tenant.view(ViewOptions::default())?;
    let kept_view = kept_tenant.view(ViewOptions::default())?;
    let heartbeat_interval = Duration::from_millis(100);
    let mut watcher = tenant.watch(Begin::Now, heartbeat_interval, Duration::from_secs(1));

    let old_login = create_family(&tenant, NewFamily::new("alice", CLIENT)).await?;
    let kept_login = create_family(&kept_tenant, NewFamily::new("alice", CLIENT)).await?;
    let revoked_family = create_family(&kept_tenant, NewFamily::new("dora", CLIENT)).await?;
    let cutoff_position = kept_tenant.revoke_where(Cut::of_subject("dora"), CALL_TIMEOUT).await?;
    view.fresh(old_login.position, CALL_TIMEOUT).await?;
    kept_view.fresh(cutoff_position, CALL_TIMEOUT).await?;
    let claims = token_claims("alice", old_login.position);
    ensure!(view.check(&claims).allows());

    // Remember the watcher's cursor in the old cluster.
    let old_cursor = loop {
        if let Notice::Fresh { place, .. } = timeout(CALL_TIMEOUT, watcher.next()).await? {
            break place;
        }
    };

    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("b");
    let endpoint = world.cluster.endpoints().first().context("an endpoint")?.clone();
    back_up(&endpoint, &backup).await?;
    world.cluster.stop_all(CALL_TIMEOUT).await?;

    let keep_argument = format!("{KEPT_TENANT}={KEEP_CONFIRMATION}");
    let home = folder.path().join("new");
    // Reuse an endpoint of the old cluster, so that the existing clients reconnect.
    let mut node = restore_at(&endpoint, &backup, &home, &["--keep", &keep_argument]).await?;

    // The watcher's cursor is invalid in the new cluster, so the node sends a snapshot.
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let (entries, new_cursor) = loop {
        ensure!(Instant::now() < deadline, "no snapshot: {:?}", watcher.why_left());
        if let Notice::Snapshot { entries, place } =
            timeout(STARTUP_TIMEOUT, watcher.next()).await?
        {
            break (entries, place);
        }
    };
    ensure!(
        new_cursor.cluster != old_cursor.cluster && new_cursor.position > old_cursor.position,
        "{new_cursor:?}"
    );

    let has_tenant_cutoff = entries.iter().flat_map(|entry| &entry.changes).any(|change| {
        use jeton_client::Change::Cutoff;
        matches!(change, Cutoff { subject: None, client: None, device: None, session: None, .. })
    });
    ensure!(has_tenant_cutoff, "the snapshot lacks the restore's cutoff: {entries:?}");

    // The view, which has been stale since the old cluster stopped, reloads as well.
    let restored_tenant = node.client.tenant(TENANT)?;
    let new_login = create_family(&restored_tenant, NewFamily::new("alice", CLIENT)).await?;
    view.fresh(new_login.position, STARTUP_TIMEOUT).await?;
    for old_claims in [claims, Claims { family: Some(old_login.family), ..claims }] {
        let verdict = view.check(&old_claims);
        ensure!(matches!(verdict, Verdict::Denied(_)), "{old_claims:?} is {verdict:?}");
    }
    let verdict = view.check(&token_claims("alice", new_login.position));
    ensure!(verdict.allows(), "{verdict:?}");

    // In the tenant that was restored with `--keep`, the revocations from before the backup still
    // apply, and all other logins stay active.
    let restored_tenant = node.client.tenant(KEPT_TENANT)?;
    let new_login = create_family(&restored_tenant, NewFamily::new("erin", CLIENT)).await?;
    kept_view.fresh(new_login.position, STARTUP_TIMEOUT).await?;
    let verdict = kept_view.check(&token_claims("dora", revoked_family.position));
    ensure!(matches!(verdict, Verdict::Denied(_)), "{verdict:?}");
    ensure!(kept_view.check(&token_claims("alice", kept_login.position)).allows());
    node.process.stop(CALL_TIMEOUT).await?;
    Ok(())
}
