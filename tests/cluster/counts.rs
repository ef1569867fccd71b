//! Live counts of logins: each node agrees with a full count after kills, a restore and expiry.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use jeton_client::{Client, Cut, Families, NewFamily, NewSession};
use tokio::time::{Instant, sleep};

use crate::alone::{WORDS, back_up, restore};
use crate::world::{CLIENT, COME_UP, PATIENCE, TENANT, World};

/// The subject, count and idle lifetime of the logins that expire, are revoked, and stay active.
const KINDS: [(&str, usize, Duration); 3] = [
    ("brief", 40, Duration::from_secs(5)),
    ("revoked", 30, Duration::from_secs(3_600)),
    ("alive", 20, Duration::from_secs(3_600)),
];

/// Waits until the node reports the expected live counts, and checks them against a full count.
async fn agree(node: &Client, families: usize, sessions: usize) -> Result<()> {
    let until = Instant::now() + COME_UP;
    loop {
        let counted = node.admin().get_tenant(TENANT, PATIENCE).await?.logins;
        let counted = counted.map(|it| (it.families as usize, it.sessions as usize));
        if counted == Some((families, sessions)) {
            break;
        }
        ensure!(Instant::now() < until, "{counted:?}, not {families} and {sessions}");
        sleep(Duration::from_millis(50)).await;
    }
    let all = node.tenant(TENANT)?.count_families(&Families::of_client(CLIENT), PATIENCE).await?;
    ensure!(all.value.families as usize == families && !all.value.at_least, "{all:?}");
    Ok(())
}

#[tokio::test]
async fn live_counts_agree_with_a_full_count_after_kills_a_restore_and_expiry() -> Result<()> {
    let mut world = World::new(&[]).await?;
    let tenant = world.tenant()?;
    for (subject, count, idle) in KINDS {
        tenant.create_session(NewSession::new(subject, subject), PATIENCE).await?;
        let login = || NewFamily::new(subject, CLIENT).idle(idle);
        let made = join_all((0..count).map(|_| tenant.create_family(login(), PATIENCE))).await;
        made.into_iter().collect::<Result<Vec<_>, _>>()?;
    }
    for node in 0..world.cluster.len() {
        world.cluster.kill(node).await?;
        world.cluster.restart(node)?;
        world.cluster.wait_ready(COME_UP).await?;
    }
    tenant.revoke_matching(Cut::of_subject("revoked"), PATIENCE).await?;
    for node in world.cluster.pinned()? {
        agree(&node, 20, 2).await?;
    }
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("b");
    back_up(&world.cluster.endpoints()[0], &backup).await?;
    world.cluster.stop_all(PATIENCE).await?;
    let keep = format!("{TENANT}={WORDS}");
    let mut alone = restore(&backup, &folder.path().join("new"), &["--keep", &keep]).await?;
    agree(&alone.client, 20, 2).await?;
    alone.process.stop(PATIENCE).await?;
    Ok(())
}
