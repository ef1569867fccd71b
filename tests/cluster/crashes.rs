//! Kills and restarts each node in turn, and checks that no data is lost.

use anyhow::Result;
use jeton_client::{Check, Rotation, Validation};

use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, TestWorld, rotate_context};

#[tokio::test]
async fn restarted_node_catches_up_and_serves_current_data() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let tenant = world.tenant()?;
    let mut tokens: Vec<_> =
        world.create_families("carol", 50).await?.into_iter().map(|family| family.token).collect();
    for node in 0..world.cluster.len() {
        world.cluster.kill(node).await?;
        let mut newest = None;
        for token in &mut tokens {
            let Rotation::Rotated(next) =
                tenant.rotate(token, rotate_context(), CALL_TIMEOUT).await?
            else {
                anyhow::bail!("a head did not rotate while node {node} was down");
            };
            *token = next.token;
            newest = newest.max(Some(next.position));
        }
        world.cluster.restart(node)?;
        world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
        let restarted = world.tenant_on(node)?;
        for token in &tokens {
            let response = restarted.validate(token, Check::new(), CALL_TIMEOUT).await?;
            let Validation::Active(read) = response else {
                anyhow::bail!("node {node} answers {response:?} for a living head");
            };
            assert!(Some(read.position) >= newest, "an answer from before it was down");
        }
    }
    Ok(())
}
