//! What a node's own files must remember across crashes: its starts, and how far it has applied.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_client::{Access, Claims, Consistency};
use jeton_harness::uphold;
use jeton_storage::data_dir::boot_history::BootHistory;
use jeton_storage::data_dir::{DataDir, ExpectedOwner};
use rand::RngCore as _;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::node::DATA_DIR;
use crate::world::{choose, pick};

/// The number of starts that end before the node reaches any member.
const INTERRUPTED_STARTS: usize = 1_100;
/// The time in which members introduce themselves, or elect a leader if they can.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Crashes a node again and again just after its start, and checks that it then serves.
pub async fn check_crash_loop(callers: &Callers) -> Result<()> {
    sleep(SETTLING_TIME).await;
    let node = pick(&callers.voters());
    callers.control.request(FaultRequest::Stop(node)).await;

    let disk = Arc::new(callers.machine(node).disk());
    let dir = DataDir::open(disk, Path::new(DATA_DIR), ExpectedOwner::default())?;
    for _ in 0..INTERRUPTED_STARTS {
        BootHistory::record_boot(&dir, choose(|rng| rng.next_u64()))?;
    }
    drop(dir);

    callers.control.request(FaultRequest::Start(node)).await;
    sleep(SETTLING_TIME).await;
    let not_ready = callers.client(node).admin().status(CALL_TIMEOUT).await?.not_ready;
    uphold!(IntactNodes, not_ready.is_none(), "node {node} doesn't serve: {not_ready:?}");
    Ok(())
}

/// Leaves the election to a follower whose log has lost a revocation, and to one that never had it.
/// Checks that the revocation holds once the leader is back.
pub async fn check_lost_tail(callers: &Callers) -> Result<()> {
    let request = async |request| callers.control.request(request).await;
    sleep(SETTLING_TIME).await;
    let (leader, followers) = callers.leader_and_followers().await?;
    let [lossy, absent] = followers[..].try_into().context("this needs three voters")?;
    request(FaultRequest::Stop(absent)).await;

    let machine = callers.machine(lossy);
    let shortened_disk = machine.disk().fork();
    callers.tenant_on(leader)?.revoke_access_token("stolen", "web", None, CALL_TIMEOUT).await?;
    sleep(SETTLING_TIME).await;

    let applied_path = Path::new(DATA_DIR).join("APPLIED");
    let applied = machine.disk().content(&applied_path).context("the file APPLIED is missing")?;
    shortened_disk.damage(&applied_path, |content| content.clone_from(&applied));
    request(FaultRequest::Stop(leader)).await;
    request(FaultRequest::Stop(lossy)).await;
    machine.replace_disk(shortened_disk);

    request(FaultRequest::Start(lossy)).await;
    request(FaultRequest::Start(absent)).await;
    sleep(SETTLING_TIME).await;
    // The former leader stops if it sees that the cluster lacks one of its entries.
    callers.machine(leader).may_stop.set(true);
    request(FaultRequest::Start(leader)).await;

    let claims = [Claims { client: Some("web"), jti: Some("stolen"), ..Claims::default() }];
    let tenant = callers.tenant_on(absent)?;
    let verdicts = tenant.check_access(&claims, Consistency::default(), CALL_TIMEOUT).await?;
    uphold!(
        LostTails,
        !verdicts.value.contains(&Access::Active),
        "one shortened log has undone a revocation"
    );
    Ok(())
}
