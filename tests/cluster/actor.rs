//! Starts and pauses child processes of a test. Each child runs the test binary, reads its task
//! from an environment variable, and prints its results to stdout.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

/// Returns the wall-clock time in nanoseconds, which is comparable between processes.
#[allow(clippy::disallowed_types)] // only used to compare times between processes
pub fn clock_ns() -> u128 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since_epoch.map_or(0, |since_epoch| since_epoch.as_nanos())
}

/// A handle to a child process. Dropping the handle kills the process.
pub struct ChildProcess {
    child: Child,
}

impl ChildProcess {
    /// Runs the ignored test `test_name` in a child process, with the environment variable `name`
    /// set to `value`. Sends each stdout line that `parse` accepts to `line_sender`.
    pub fn start<T: Send + 'static>(
        test_name: &str,
        (name, value): (&str, &str),
        parse: fn(&str) -> Option<T>,
        line_sender: mpsc::UnboundedSender<T>,
    ) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args([test_name, "--exact", "--ignored", "--nocapture", "--test-threads=1"])
            .env(name, value)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;

        let stdout = child.stdout.take().context("the child's stdout is not piped")?;
        tokio::spawn(async move {
            let mut lines = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if let Some(line) = parse(&line) {
                    // Sending fails only if the test has ended and dropped the receiver.
                    let _ = line_sender.send(line);
                }
            }
        });

        Ok(Self { child })
    }

    /// Pauses the process with SIGSTOP.
    pub async fn freeze(&self) -> Result<()> {
        self.signal("-STOP").await
    }

    /// Resumes the process with SIGCONT.
    pub async fn thaw(&self) -> Result<()> {
        self.signal("-CONT").await
    }

    /// Sends `signal` to the child process, but not to its process group.
    async fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.child.id().context("the process has exited")?.to_string();
        let status = Command::new("kill").args([signal, &pid]).status().await?;
        ensure!(status.success(), "can't signal a process");
        Ok(())
    }
}
