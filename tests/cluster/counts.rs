//! Tests the login counters that each node maintains. They must agree with a full count of the
//! families after kills, a restore and expiry.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use jeton_client::{Client, Cut, Families, NewFamily, NewSession};
use tokio::time::{Instant, sleep};

use crate::restored_node::{KEEP_CONFIRMATION, back_up, restore};
use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld};

/// Three groups of logins, as (subject, count, idle lifetime). The first group expires, the second
/// is revoked, and the third stays active.
const LOGIN_GROUPS: [(&str, usize, Duration); 3] = [
    ("brief", 40, Duration::from_secs(5)),
    ("revoked", 30, Duration::from_secs(3_600)),
    ("alive", 20, Duration::from_secs(3_600)),
];

/// Waits until the node's counters of active families and sessions have the expected values, and
/// checks them against a count of the stored families.
async fn expect_counts(node: &Client, families: usize, sessions: usize) -> Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let login_counts = node.admin().get_tenant(TENANT, CALL_TIMEOUT).await?.logins;
        let login_counts =
            login_counts.map(|logins| (logins.families as usize, logins.sessions as usize));
        if login_counts == Some((families, sessions)) {
            break;
        }
        ensure!(Instant::now() < deadline, "{login_counts:?}, not {families} and {sessions}");
        sleep(Duration::from_millis(50)).await;
    }

    let full_count =
        node.tenant(TENANT)?.count_families(&Families::of_client(CLIENT), CALL_TIMEOUT).await?;
    ensure!(
        full_count.value.families as usize == families && !full_count.value.at_least,
        "{full_count:?}"
    );
    Ok(())
}

#[tokio::test]
async fn active_login_counters_stay_correct_after_node_kills_a_restore_and_expiry() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let tenant = world.tenant()?;

    for (subject, count, idle) in LOGIN_GROUPS {
        tenant.create_session(NewSession::new(subject, subject), CALL_TIMEOUT).await?;
        let login = || NewFamily::new(subject, CLIENT).idle(idle);
        let creation_results =
            join_all((0..count).map(|_| tenant.create_family(login(), CALL_TIMEOUT))).await;
        creation_results.into_iter().collect::<Result<Vec<_>, _>>()?;
    }

    for node in 0..world.cluster.len() {
        world.cluster.kill(node).await?;
        world.cluster.restart(node)?;
        world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    }

    tenant.revoke_matching(Cut::of_subject("revoked"), CALL_TIMEOUT).await?;
    // Only the 20 families of the third entry of `LOGIN_GROUPS` are still active. Two of the three
    // sessions remain, because only one was revoked.
    for node in world.cluster.pinned_clients()? {
        expect_counts(&node, 20, 2).await?;
    }

    // A node that is restored from a backup reports the same counts.
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("b");
    back_up(&world.cluster.endpoints()[0], &backup).await?;
    world.cluster.stop_all(CALL_TIMEOUT).await?;
    let keep_argument = format!("{TENANT}={KEEP_CONFIRMATION}");
    let mut restored =
        restore(&backup, &folder.path().join("new"), &["--keep", &keep_argument]).await?;
    expect_counts(&restored.client, 20, 2).await?;
    restored.process.stop(CALL_TIMEOUT).await?;
    Ok(())
}
