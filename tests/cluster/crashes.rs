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
        // Rotate every token while the node is down.
        world.cluster.kill(node).await?;
        let mut last_position = None;
        for token in &mut tokens {
            let Rotation::Rotated(next) =
                tenant.rotate(token, rotate_context(), CALL_TIMEOUT).await?
            else {
                anyhow::bail!("a token did not rotate while node {node} was down");
            };
            *token = next.token;
            last_position = last_position.max(Some(next.position));
        }

        // After its restart, the node must know the new tokens.
        world.cluster.restart(node)?;
        world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
        let tenant_on_restarted_node = world.tenant_on(node)?;
        for token in &tokens {
            let response =
                tenant_on_restarted_node.validate(token, Check::new(), CALL_TIMEOUT).await?;
            let Validation::Active(read) = response else {
                anyhow::bail!("node {node} returned {response:?} for an active token");
            };
            assert!(Some(read.position) >= last_position, "the response is stale");
        }
    }
    Ok(())
}
