//! Moves nodes from an older release to the binary under test, and back.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use jeton_nodes::cluster::Cluster;
use tokio::time::Instant;

use super::{InjectedFault, Injector, RECOVERY_TIMEOUT, kill};

const LEVEL_MAX_FLAG: &str = "--level-max";

impl Injector<'_> {
    pub(super) async fn upgrade(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let node = self.outdated_nodes.pop_first().context("all nodes are upgraded")?;
        if self.plan.rolls_back() {
            let status = cluster.client(node)?.admin().status(RECOVERY_TIMEOUT).await?;
            cluster.process(node).set_flag(LEVEL_MAX_FLAG, Some(&status.level.to_string()));
        }
        cluster.stop(node, RECOVERY_TIMEOUT).await?;
        self.start_release(cluster, node, &self.plan.binary).await
    }

    /// Makes the older release open a base file, a redo file and a log that the newer release wrote
    /// before it was killed.
    pub(super) async fn roll_back(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let older_binary = self.plan.from.as_ref().context("there is no older release")?;
        let node = (0..cluster.len())
            .find(|node| !self.outdated_nodes.contains(node))
            .context("all nodes run the older release")?;
        for writes_base in [true, false] {
            cluster.client(node)?.admin().checkpoint(writes_base, RECOVERY_TIMEOUT).await?;
            self.wait_for_write().await?;
        }

        kill(cluster, &[node]).await?;
        cluster.process(node).set_flag(LEVEL_MAX_FLAG, None);
        self.outdated_nodes.insert(node);
        self.start_release(cluster, node, older_binary).await
    }

    async fn start_release(
        &self,
        cluster: &mut Cluster,
        node: usize,
        binary: &Path,
    ) -> Result<InjectedFault> {
        self.recorder.start_gap_measurement();
        cluster.upgrade(node, binary)?;
        cluster.wait_node_ready(node, Instant::now() + RECOVERY_TIMEOUT).await?;

        let program = cluster.process(node).program()?;
        ensure!(program == binary, "the node still runs {}", program.display());
        Ok(InjectedFault::new(vec![node], format!("runs {}", program.display())))
    }
}
