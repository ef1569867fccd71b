//! An operator's folder, with a folder and two loopback ports for each host.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use jeton_nodes::scratch::ScratchDir;
use jeton_nodes::setup::{PROFILES_DIR, SETUP_TIMEOUT, SetupHost};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::{TEST_TIMEOUT, exit_code, retry_until_connected, stderr_text};

pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

const JETON: &str = env!("CARGO_BIN_EXE_jeton");

/// The working directory of all commands. It also has the operator's profiles.
pub struct Site {
    dir: ScratchDir,
}

impl Site {
    pub fn new() -> Self {
        Self { dir: ScratchDir::new().unwrap() }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns an empty host, whose node will be in the folder `name`.
    pub fn host(&self, name: &str) -> SetupHost {
        SetupHost::new(Path::new(JETON), self.path(), name).unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    pub async fn run(&self, args: &str) -> String {
        let output = self.output(args).await;
        assert_eq!(exit_code(&output), 0, "{args}: {}", stderr_text(&output));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Repeats a command until it succeeds, and returns its output.
    pub async fn run_until_success(&self, args: &str) -> String {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        loop {
            let output = self.output(args).await;
            if output.status.success() {
                return String::from_utf8(output.stdout).unwrap().trim().to_owned();
            }
            assert!(Instant::now() < deadline, "{args}: {output:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn json(&self, args: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{args} -o json")).await).unwrap()
    }

    pub async fn assert_fails(&self, args: &str, reason: &str) {
        let output = self.output(args).await;
        let error = stderr_text(&output);
        assert!(!output.status.success() && error.contains(reason), "{args}: {error}");
    }

    /// Creates an invitation, and returns the command that uses it.
    pub async fn invite(&self, flags: &str) -> String {
        format!("join {}", self.run(&format!("invite {flags}")).await)
    }

    pub fn erase_profiles(&self) {
        std::fs::remove_dir_all(self.path().join(PROFILES_DIR)).unwrap();
    }

    pub async fn output(&self, args: &str) -> Output {
        let mut command = self.command(args);
        retry_until_connected(async || command.output().await.unwrap()).await
    }

    /// Repeats a command on `host`, which has no profile, until it exits with `code`.
    pub async fn wait_on_host(&self, host: &SetupHost, args: &str, code: i32) -> String {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        loop {
            let mut command = self.command(args);
            command.env_remove("XDG_CONFIG_HOME").env("JETON_DIR", &host.dir);
            let output = command.output().await.unwrap();
            if output.status.code() == Some(code) {
                return String::from_utf8(output.stdout).unwrap();
            }
            assert!(Instant::now() < deadline, "{args}: {output:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(JETON);
        command.args(args.split_whitespace()).current_dir(self.path()).kill_on_drop(true);
        command.env_clear().env("XDG_CONFIG_HOME", self.path().join(PROFILES_DIR));
        command.env("JETON_TIMEOUT", format!("{}s", TEST_TIMEOUT.as_secs()));
        command
    }
}
