//! Runs three nodes under a memory cap, and monitors them.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use jeton_client::Cut;
use jeton_client::admin::{ClusterStatus, SettingsChange};
use jeton_core::ids::Position;
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use jeton_nodes::scratch::ScratchDir;
use tokio::time::{Instant, sleep};

use super::kinds::web;
use super::{BYSTANDER, COSTLY, Options};
use crate::world::STARTUP_TIMEOUT;

pub const NODES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Nodes {
    pub cluster: Cluster,
    /// Holds the nodes' launch script and the keys of their OAuth clients.
    _files: ScratchDir,
}

impl Nodes {
    /// Starts the nodes, creates both tenants, and waits until the cluster is at its highest level.
    pub async fn start(options: &Options) -> Result<Self> {
        let files = ScratchDir::new()?;
        let memory_limit = options.memory_bytes;
        let binary = options.binary.canonicalize();
        let binary = binary.with_context(|| format!("can't find {}", options.binary.display()))?;
        std::os::unix::fs::symlink(binary, files.path().join("jeton"))?;

        // Limit each node's memory with RLIMIT_DATA, which needs no privileges. The limit must be
        // set before the node's allocator reserves memory, so a wrapper script sets it and then
        // starts the node. The script finds the node's binary by removing `-capped` from its own
        // path.
        let wrapper_script = files.path().join("jeton-capped");
        let limits = format!("ulimit -c 0 && ulimit -d {}", memory_limit / 1_024);
        std::fs::write(
            &wrapper_script,
            format!("#!/bin/sh\n{limits} && exec \"${{0%-*}}\" \"$@\"\n"),
        )?;
        std::fs::set_permissions(&wrapper_script, std::fs::Permissions::from_mode(0o755))?;

        let flags = [web::flags(files.path())?, options.flags.clone()].concat();
        let spec = if options.is_short_run() { ClusterSpec::small } else { ClusterSpec::new };
        let flags = flags.into_iter().map(Into::into).collect();
        let mut cluster = Cluster::start(ClusterSpec { flags, ..spec(wrapper_script, NODES) })?;
        cluster.wait_ready(STARTUP_TIMEOUT).await?;

        for tenant in [COSTLY, BYSTANDER] {
            cluster
                .client(0)?
                .admin()
                .create_tenant(tenant, SettingsChange::new(), STARTUP_TIMEOUT)
                .await?;
        }

        let nodes = Self { cluster, _files: files };
        let is_at_highest_level = |all: &[ClusterStatus]| {
            let members = all.iter().flat_map(|status| &status.members);
            let highest_level = members.filter_map(|member| member.level).max();
            all.iter().all(|status| Some(status.level) == highest_level)
        };
        nodes
            .wait_for_statuses(STARTUP_TIMEOUT, is_at_highest_level)
            .await
            .context("the level doesn't rise")?;
        Ok(nodes)
    }

    /// Waits until the statuses of all nodes fulfil a condition.
    async fn wait_for_statuses(
        &self,
        timeout: Duration,
        condition: impl Fn(&[ClusterStatus]) -> bool,
    ) -> Result<Vec<ClusterStatus>> {
        let deadline = Instant::now() + timeout;
        loop {
            let statuses = (0..NODES).map(|node| self.cluster.status(node));
            match futures::future::try_join_all(statuses).await {
                Ok(statuses) if condition(&statuses) => return Ok(statuses),
                Ok(_) if Instant::now() > deadline => bail!("timed out after {timeout:?}"),
                Err(error) if Instant::now() > deadline => return Err(error),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until all nodes have applied every committed write. Returns the position and the term.
    pub async fn wait_for_catch_up(&self, timeout: Duration) -> Result<(Position, u64)> {
        let tenant = self.cluster.client(0)?.tenant(BYSTANDER)?;
        // Commit a harmless write to learn a position that follows all earlier writes.
        let position = tenant.revoke_where(Cut::of_subject("nobody"), timeout).await?;
        let statuses = self
            .wait_for_statuses(timeout, |all| all.iter().all(|status| status.position >= position))
            .await;
        Ok((position, statuses.context("a node doesn't catch up")?[0].term))
    }

    /// Checks that all nodes have the same state digest once they have applied all committed
    /// writes.
    pub async fn compare_digests(&self, timeout: Duration) -> Result<()> {
        let (position_min, _) = self.wait_for_catch_up(timeout).await?;

        // Find a recent position for which every node has reported a digest.
        let find_common_position = |all: &[ClusterStatus]| {
            let mut digests: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (position, digest) in all.iter().flat_map(|status| &status.digests) {
                digests.entry(*position).or_default().push(digest.clone());
            }
            digests
                .into_iter()
                .find(|(position, all)| *position >= position_min && all.len() == NODES)
        };

        let statuses =
            self.wait_for_statuses(timeout, |all| find_common_position(all).is_some()).await;
        let (position, digests) =
            find_common_position(&statuses.context("no common digest")?).context("none")?;
        ensure!(
            digests.iter().all(|digest| *digest == digests[0]),
            "digests differ at {position:?}"
        );
        Ok(())
    }

    /// Kills all nodes, and restarts them with the same memory cap.
    pub async fn restart(&mut self, timeout: Duration) -> Result<()> {
        for node in 0..NODES {
            if self.cluster.process(node).is_running() {
                self.cluster.kill(node).await?;
            }
        }

        (0..NODES).try_for_each(|node| self.cluster.restart(node))?;
        self.cluster.wait_ready(timeout).await
    }

    /// Describes each node that has exited, with the log line that gives the cause.
    pub fn describe_exits(&mut self) -> Vec<String> {
        let mut exited_nodes = Vec::new();
        for node in 0..NODES {
            let process = self.cluster.process(node);
            if !process.is_running() {
                let log = process.log_tail(20);
                let is_cause =
                    |line: &&str| ["alloc", "panic"].iter().any(|keyword| line.contains(keyword));
                let cause = log.lines().find(is_cause).or(log.lines().last()).unwrap_or_default();
                exited_nodes.push(format!("{} exited: {cause}", self.cluster.name(node)));
            }
        }
        exited_nodes
    }

    /// Updates `peaks`, the peak memory of each node in bytes, and resets the kernel's measurement
    /// for the next call.
    pub fn update_memory_peaks(&mut self, peaks: &mut [u64]) {
        for (peak, memory) in peaks.iter_mut().zip(self.cluster.memory()) {
            *peak = memory.map_or(0, |memory| memory.peak_bytes).max(*peak);
        }

        for pid in (0..NODES).filter_map(|node| self.cluster.process(node).pid()) {
            // Writing 5 resets the peak resident set size: see proc_pid_clear_refs(5). If the write
            // fails, later phases report the earlier peak.
            let _ = std::fs::write(format!("/proc/{pid}/clear_refs"), "5");
        }
    }

    /// Kills the nodes, keeps their logs, and deletes their data, which is too large to keep.
    pub fn keep_logs(mut self) -> Result<String> {
        self.cluster.keep()?;
        let dir = self.cluster.dir().display().to_string();
        let data: Vec<_> = (0..NODES).map(|node| self.cluster.data_dir(node)).collect();
        drop(self);
        data.iter().try_for_each(std::fs::remove_dir_all)?;
        Ok(dir)
    }
}
