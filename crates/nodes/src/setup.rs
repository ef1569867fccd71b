//! A host on which `jeton init` or `jeton join` sets up a node of a protected cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::ports::free_address;
use crate::process::{Process, ProcessSpec};

/// The folder of the operator's profiles, below the folder in which all commands run.
pub const PROFILES_DIR: &str = "config";
/// Time limit for `init` and `join`.
pub const SETUP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The exit code of a command that has stopped at the step in `SETUP_CRASH_AFTER`.
const CRASH_EXIT_CODE: i32 = 137;
const LOG_TAIL_LINES: usize = 30;

/// The place of one node. The node runs with `--run`, so that it ends when this is dropped.
pub struct SetupHost {
    /// The folder of the node's settings, keys and data.
    pub dir: PathBuf,
    /// The client address.
    pub address: String,
    /// The peer address.
    pub peer_address: String,
    binary: PathBuf,
    /// The operator's folder, in which all commands run.
    site: PathBuf,
    node: Option<Process>,
    logs: Vec<PathBuf>,
}

impl SetupHost {
    /// Returns an empty host, whose node will be in the folder `name` of the operator's `site`.
    pub fn new(binary: &Path, site: &Path, name: &str) -> Result<Self> {
        Ok(Self {
            dir: site.join(name),
            address: free_address()?.to_string(),
            peer_address: free_address()?.to_string(),
            binary: binary.to_owned(),
            site: site.to_owned(),
            node: None,
            logs: Vec::new(),
        })
    }

    /// Runs `init` or `join` until it prints `result`, and leaves the node running.
    pub async fn set_up(&mut self, args: &str, result: &str) -> Result<()> {
        let mut node = self.start(args, "")?;
        let deadline = Instant::now() + SETUP_TIMEOUT;
        while !std::fs::read_to_string(node.log())?.contains(result) {
            let may_succeed = node.is_running() && Instant::now() < deadline;
            ensure!(may_succeed, "{}", node.log_tail(LOG_TAIL_LINES));
            sleep(POLL_INTERVAL).await;
        }
        self.node = Some(node);
        Ok(())
    }

    /// Runs `init` or `join` up to `step`. Does nothing in a release build, which can't stop there.
    pub async fn crash_after(&mut self, step: &str, args: &str) -> Result<()> {
        if cfg!(debug_assertions) {
            let (status, log) = self.run_to_end(args, step).await?;
            ensure!(status.code() == Some(CRASH_EXIT_CODE), "{log}");
        }
        Ok(())
    }

    /// Runs `init` or `join`, which must fail for this `reason`.
    pub async fn ensure_refused(&mut self, args: &str, reason: &str) -> Result<()> {
        let (status, log) = self.run_to_end(args, "").await?;
        ensure!(!status.success() && log.contains(reason), "{log}");
        Ok(())
    }

    /// Returns the process of the node. Restarting it repeats its command, as a container does.
    pub fn process(&mut self) -> Result<&mut Process> {
        self.node.as_mut().context("the host has no node")
    }

    /// Removes the node's settings, keys and data.
    pub fn erase(&self) -> Result<()> {
        Ok(std::fs::remove_dir_all(&self.dir)?)
    }

    /// Returns everything that the host's commands and nodes have printed.
    pub fn output(&self) -> Result<String> {
        self.logs.iter().map(|log| Ok(std::fs::read_to_string(log)?)).collect()
    }

    async fn run_to_end(&mut self, args: &str, crash_step: &str) -> Result<(ExitStatus, String)> {
        let mut process = self.start(args, crash_step)?;
        let status = process.wait_for_exit(SETUP_TIMEOUT).await?;
        Ok((status, process.log_tail(LOG_TAIL_LINES)))
    }

    fn start(&mut self, args: &str, crash_step: &str) -> Result<Process> {
        let mut words = vec![
            format!("--chdir={}", self.site.display()),
            format!("XDG_CONFIG_HOME={}", self.site.join(PROFILES_DIR).display()),
            format!("SETUP_CRASH_AFTER={crash_step}"),
            self.binary.display().to_string(),
        ];
        words.extend(args.split_whitespace().map(str::to_owned));
        words.extend([
            "--run".to_owned(),
            format!("--dir={}", self.dir.display()),
            format!("--address={}", self.address),
            format!("--peer-listen={}", self.peer_address),
            format!("--peer-advertise={}", self.peer_address),
            format!("--log-segment-bytes={}", 4 << 20),
            // A busy machine must cause no election, because commands are not repeated.
            "--election-min-ms=1200".to_owned(),
            "--election-max-ms=1500".to_owned(),
        ]);

        let log = self.dir.with_extension(format!("{}.log", self.logs.len()));
        self.logs.push(log.clone());
        let args = words.into_iter().map(OsString::from).collect();
        Process::start(ProcessSpec { binary: "env".into(), args, log, network: None })
    }
}
