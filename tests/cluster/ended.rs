//! Checks that revoked or expired access never becomes valid again, and that other users stay
//! logged in.
//!
//! Each test applies every method of ending access, such as a logout or an expiry. It then triggers
//! one event, such as a restore, and tries every kind of access. `docs/reference/ended.md` has the
//! table of expected results, and lists the exceptions in which access becomes valid again.

mod matrix;
mod methods;
mod node;
mod records;
mod table;
mod user;

use std::time::Duration;

use anyhow::Result;
use jeton_client::admin::{OauthClient, SettingsChange};
use jeton_client::{
    Begin, Claims, Consistency, Cut, NewFamily, NewRecord, Notice, OauthReach, OauthSecret,
    OsEntropy, Verdict, ViewOptions, digest,
};
use tokio::time::timeout;

use crate::released;
use crate::world::{CALL_TIMEOUT, TENANT, binary};
use matrix::check_matrix;
use node::Node;
use table::Event;

macro_rules! event_tests {
    ($($test:ident: $event:ident,)*) => {$(
        #[tokio::test]
        async fn $test() -> Result<()> {
            check_matrix(Event::$event, binary()?).await
        }
    )*};
}

event_tests! {
    access_stays_ended_after_a_late_write: LateWrite,
    access_stays_ended_after_a_restart: Restart,
    access_stays_ended_after_a_restore: Restore,
    access_stays_ended_after_a_restore_that_ends_credentials: RestoreWithoutCredentials,
    access_stays_ended_after_a_restore_that_keeps_logins: RestoreAndKeep,
    access_stays_ended_after_a_restore_of_one_tenant: RestoreTenant,
    access_stays_ended_after_a_recovery: Recover,
    access_stays_ended_after_an_erasure: Erasure,
    access_stays_ended_after_a_resume: Resume,
    access_stays_ended_after_an_import: Import,
    access_stays_ended_after_a_clock_jump_is_undone: ClockSetBack,
    access_stays_ended_after_a_skewed_clock_is_corrected: ClockWasWrong,
    access_stays_ended_after_its_login_is_purged: DaysPass,
    access_stays_ended_after_its_revocation_is_purged: YearsPass,
}

#[tokio::test]
async fn with_local_checks_every_revocation_waits_for_an_unreachable_member() -> Result<()> {
    matrix::check_matrix_with_local_checks(binary()?).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn access_stays_ended_after_an_upgrade() -> Result<()> {
    check_matrix(Event::Upgrade, released::binary(released::LATEST)?).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn access_stays_ended_after_an_upgrade_from_release_0_3() -> Result<()> {
    check_matrix(Event::OldUpgrade, released::binary("0.3.0")?).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn access_stays_ended_after_an_upgrade_from_release_0_2() -> Result<()> {
    check_matrix(Event::OldUpgrade, released::binary("0.2.0")?).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn upgrade_keeps_records_that_an_older_release_restored() -> Result<()> {
    let mut node = Node::new(released::binary("0.2.0")?).await?;
    node.client().admin().create_tenant(TENANT, SettingsChange::new(), CALL_TIMEOUT).await?;
    let session = NewRecord::new("session", digest("cookie")).lifetime(user::DAY);
    node.client().tenant(TENANT)?.put_record(session, CALL_TIMEOUT).await?;

    node.back_up("backup").await?;
    node.replace_directory(&["backup", "restore"], &node.file("backup")).await?;
    node.upgrade().await?;

    let tenant = node.client().tenant(TENANT)?;
    tenant.get_record("session", digest("cookie"), Consistency::Linearizable, CALL_TIMEOUT).await?;
    Ok(())
}

#[tokio::test]
async fn undoing_a_clock_jump_keeps_revocations_and_their_exceptions() -> Result<()> {
    let mut node = Node::new(binary()?).await?;
    let admin = node.client().admin();
    let secret = OauthSecret::random(&OsEntropy)?;
    admin.create_tenant(TENANT, SettingsChange::new(), CALL_TIMEOUT).await?;
    let mut support_client = OauthClient::new(TENANT, "support");
    support_client.revoke = OauthReach::Any;
    admin.set_oauth_client(&support_client, Some((secret.hash(), None)), CALL_TIMEOUT).await?;

    let tenant = node.client().tenant(TENANT)?;
    let new_family = |subject| NewFamily::new(subject, "web").lifetime(user::DAY);
    let revoked_login = tenant.create_family(new_family("alice"), CALL_TIMEOUT).await?;
    let exempt_login = tenant.create_family(new_family("bob"), CALL_TIMEOUT).await?;

    // After this clock jump, both families appear to have expired.
    node.clock_offset = user::DAY * 5;
    node.start().await?;
    let tenant = node.client().tenant(TENANT)?;

    // Revoke Bob's logins, but list his family as an exception. Revoke Alice's token through the
    // OAuth revocation endpoint.
    tenant
        .revoke_where(Cut::of_subject("bob").except_family(exempt_login.family), CALL_TIMEOUT)
        .await?;
    let text = revoked_login.token.expose();
    let token = text.expose();
    let secret = secret.reveal();
    let form = format!("token={token}&client_id=support&client_secret={secret}");
    assert_eq!(node.http("POST /oauth2/revoke", "", &form).await?, 200);

    // Undoing the clock jump makes the family that had only expired active again. The revoked
    // family stays revoked.
    node.client().admin().set_clock_back(CALL_TIMEOUT).await?;
    assert!(!user::is_active(&tenant, &revoked_login.token).await?);
    assert!(user::is_active(&tenant, &exempt_login.token).await?);
    Ok(())
}

#[tokio::test]
async fn views_keep_revocations_during_a_clock_jump_and_reload_when_it_is_undone() -> Result<()> {
    let access_ttl = Duration::from_secs(5 * 60);
    for jump in [Duration::from_secs(8 * 60), user::DAY * 5] {
        let mut node = Node::new(binary()?).await?;
        let settings = SettingsChange::new().access_ttl_max(access_ttl);
        node.client().admin().create_tenant(TENANT, settings, CALL_TIMEOUT).await?;
        let tenant = node.client().tenant(TENANT)?;
        let login = tenant.create_family(NewFamily::new("alice", "web"), CALL_TIMEOUT).await?;
        let subject = Some("alice");
        let position = Some(login.position);
        let claims = Claims { subject, position, ..Claims::default() };

        let mut watcher = tenant.watch(Begin::Snapshot, Duration::from_millis(100), CALL_TIMEOUT);
        let mut next_notice = async || timeout(CALL_TIMEOUT, watcher.next()).await;
        tenant.revoke_where(Cut::of_subject("alice"), CALL_TIMEOUT).await?;
        let Notice::Snapshot { entries, .. } = next_notice().await? else { panic!("no snapshot") };

        // The clock jump is longer than the lifetime of access tokens. So all of Alice's revoked
        // tokens seem to have expired, and her revocation seems to be no longer needed.
        node.clock_offset = jump;
        node.start().await?;
        let tenant = node.client().tenant(TENANT)?;
        let revoked_at = tenant.revoke_where(Cut::of_subject("bob"), CALL_TIMEOUT).await?;
        let view = tenant.view(ViewOptions::default())?;
        view.fresh(revoked_at, CALL_TIMEOUT).await?;
        assert!(matches!(view.check(&claims), Verdict::Denied(_)), "a new view after {jump:?}");

        // The node regularly sends watchers a notice with its time, and a view drops each
        // revocation that has expired by that time. So the time in the notice must not include the
        // clock jump, or the view would drop Alice's revocation too early.
        let notice_time = loop {
            match next_notice().await? {
                Notice::Fresh { place, .. } if place.position >= revoked_at => break place.at,
                Notice::Snapshot { .. } => panic!("the watcher received an unexpected snapshot"),
                _ => {}
            }
        };
        assert!(notice_time < entries[0].until, "a running view, {jump:?}");

        // Undoing the jump makes the node send a new snapshot with corrected times.
        node.client().admin().set_clock_back(CALL_TIMEOUT).await?;
        let new_snapshot = async {
            loop {
                if let Notice::Snapshot { entries, .. } = watcher.next().await {
                    break entries;
                }
            }
        };
        let [alice, bob] = &timeout(CALL_TIMEOUT, new_snapshot).await?[..] else {
            panic!("the snapshot must contain exactly two revocations")
        };
        assert!(bob.at < alice.until, "the time of a revocation was not corrected, {jump:?}");
    }
    Ok(())
}
