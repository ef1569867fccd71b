//! Background load: callers that rotate tokens continuously during a test.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Result, bail, ensure};
use jeton_client::Rotation;
use tokio::task::JoinHandle;

use crate::world::{CALL_TIMEOUT, TestWorld, rotate_context};

/// A group of background tasks, each of which keeps rotating the token of its own family.
pub struct RotationLoad {
    stop: Arc<AtomicBool>,
    rotations: Arc<AtomicU64>,
    callers: Vec<JoinHandle<Result<()>>>,
}

impl RotationLoad {
    /// Starts `callers` callers. Their clients know all nodes, and fail over between them.
    pub async fn start(world: &TestWorld, callers: usize) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let rotations = Arc::new(AtomicU64::new(0));
        let mut handles = Vec::new();
        for (n, family) in world.create_families("busy", callers).await?.into_iter().enumerate() {
            let tenant = world.clients[n % world.clients.len()].tenant(crate::world::TENANT)?;
            let stop = Arc::clone(&stop);
            let rotations = Arc::clone(&rotations);
            handles.push(tokio::spawn(async move {
                let mut token = family.token;
                while !stop.load(Ordering::Relaxed) {
                    // Only this task uses the family, so every rotation must succeed. A retried
                    // call may be reported as a replay.
                    token = match tenant.rotate(&token, rotate_context(), CALL_TIMEOUT).await? {
                        Rotation::Rotated(issued) | Rotation::Replayed(issued) => issued.token,
                        other => bail!("the only holder of a family received {other:?}"),
                    };
                    rotations.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            }));
        }

        Ok(Self { stop, rotations, callers: handles })
    }

    /// Returns the number of successful rotations so far.
    pub fn rotations(&self) -> u64 {
        self.rotations.load(Ordering::Relaxed)
    }

    /// Waits until `count` more rotations have succeeded.
    pub async fn wait_for_rotations(&self, count: u64) -> Result<()> {
        let target = self.rotations() + count;
        let deadline = tokio::time::Instant::now() + CALL_TIMEOUT;
        while self.rotations() < target {
            ensure!(tokio::time::Instant::now() < deadline, "{} rotations", self.rotations());
            ensure!(!self.callers.iter().all(JoinHandle::is_finished), "all callers have failed");
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Stops the callers and returns the number of rotations. Fails if any call was refused or
    /// timed out.
    pub async fn stop(self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        for caller in self.callers {
            caller.await??;
        }
        Ok(self.rotations.load(Ordering::Relaxed))
    }
}
