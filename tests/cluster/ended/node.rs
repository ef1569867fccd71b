//! A real node with access control that can be restarted with another data directory, clock or
//! binary.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jeton_client::admin::Identity;
use jeton_client::{ApiKey, Client, Config, OsEntropy, Reach, Role, UnixMs};
use jeton_core::level::Level;
use jeton_nodes::node::NodePlace;
use jeton_nodes::process::Process;
use jeton_nodes::scratch::ScratchDir;
use jeton_raft::{Clock as _, SystemClock};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::restored_node::path_str;
use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, binary};

pub struct Node {
    process: Option<Process>,
    client: Option<Client>,
    binary: PathBuf,
    pub data: PathBuf,
    pub endpoint: String,
    pub peer: String,
    /// The clock offset that the node gets at its next start.
    pub clock_offset: Duration,
    /// The API key of the root identity.
    pub key: ApiKey,
    home: ScratchDir,
}

/// Waits until `done` returns true.
pub async fn wait_until(description: &str, done: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while !done().await? {
        ensure!(Instant::now() < deadline, "timed out waiting until {description}");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

impl Node {
    pub async fn new(binary: PathBuf) -> Result<Self> {
        let home = ScratchDir::new()?;
        let place = NodePlace::new(home.path().join("data"))?;
        let mut node = Self {
            process: None,
            client: None,
            binary,
            endpoint: place.endpoint(),
            peer: place.peer.to_string(),
            data: place.data_dir,
            clock_offset: Duration::ZERO,
            key: ApiKey::random(&OsEntropy)?,
            home,
        };
        node.start_with_a_new_key().await?;
        Ok(node)
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Starts the node with a new root API key. To install the key, the node first runs without
    /// access control, which is also how an operator recovers from a lost key.
    pub async fn start_with_a_new_key(&mut self) -> Result<()> {
        self.key = ApiKey::random(&OsEntropy)?;
        std::fs::write(self.file("key"), self.key.reveal())?;

        // Start without access control.
        self.launch(false).await?;
        let admin = self.client().admin();
        wait_until("identities can be stored", async || {
            Ok(admin.status(CALL_TIMEOUT).await?.level > 0)
        })
        .await?;

        let existing_identity = admin
            .identities(CALL_TIMEOUT)
            .await?
            .into_iter()
            .find(|identity| identity.name == "root");
        let mut root = existing_identity.unwrap_or(Identity::new("root"));
        for role in [Role::AuthServer, Role::ResourceServer, Role::Backup, Role::Operator] {
            root.grant(role, None);
        }
        admin.set_identity(&root, Some((&self.key, None)), CALL_TIMEOUT).await?;

        self.start().await
    }

    /// Starts the node with access control, killing it first if it is running.
    pub async fn start(&mut self) -> Result<()> {
        self.launch(true).await
    }

    pub async fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill().await?;
        }
        Ok(())
    }

    async fn launch(&mut self, has_access_control: bool) -> Result<()> {
        self.kill().await?;

        let clock = self.file("clock");
        std::fs::write(&clock, self.clock_offset.as_millis().to_string())?;
        // The binaries of earlier releases don't support `prefix=` in `--redis-subjects`.
        let redis_subjects =
            if self.binary == binary()? { "prefix=sess: userId" } else { "userId" };
        let flags = [
            ["--log-segment-bytes", "4194304"],
            ["--chaos-clock-offset-file", path_str(&clock)],
            ["--redis-subjects", redis_subjects],
            ["--access-control", if has_access_control { "true" } else { "false" }],
        ];

        let data_dir = self.data.clone();
        let place =
            NodePlace { data_dir, client: self.endpoint.parse()?, peer: self.peer.parse()? };
        let process = place.start(&self.binary, flags.as_flattened(), &self.file("log"))?;

        let is_ready = async || Ok(matches!(self.http("GET /readyz", "", "").await, Ok(200)));
        wait_until("the node is ready", is_ready).await.with_context(|| process.log_tail(20))?;
        self.process = Some(process);

        let config = Config::new([&self.endpoint]).reach(Reach::Configured);
        self.client =
            Some(Client::connect(if has_access_control { self.config() } else { config }).await?);
        Ok(())
    }

    /// Adds a learner, and kills it.
    pub async fn add_unreachable_learner(&self) -> Result<()> {
        let place = NodePlace::new(self.file("learner"))?;
        let peer = place.peer.to_string();
        let flags = ["--log-segment-bytes", "4194304", "--bootstrap-expect", "0"];
        let mut learner = place.start(&self.binary, &flags, &self.file("learner.log"))?;

        let admin = self.client().admin();
        let is_added = async || Ok(admin.add_member(&peer, false, CALL_TIMEOUT).await.is_ok());
        wait_until("the learner is added", is_added).await?;
        learner.kill().await.map(drop)
    }

    pub fn log_tail(&self) -> String {
        self.process.as_ref().map(|process| process.log_tail(20)).unwrap_or_default()
    }

    pub fn config(&self) -> Config {
        Config::new([&self.endpoint]).reach(Reach::Configured).api_key(self.key.clone())
    }

    pub fn client(&self) -> &Client {
        self.client.as_ref().expect("the node was started")
    }

    /// Returns the node's current time plus `delay`.
    pub fn time_in(&self, delay: Duration) -> UnixMs {
        UnixMs(SystemClock.wall().0 + (self.clock_offset + delay).as_millis() as u64)
    }

    /// Runs a `jeton` command against the node with the root key, and returns its JSON output.
    pub async fn command(&self, args: &[&str]) -> Result<Value> {
        let key = self.file("key");
        self.run(
            &[args, &["--endpoint", &self.endpoint, "--api-key-file", path_str(&key)]].concat(),
        )
        .await
    }

    /// Runs a command that creates a new data directory, which the node uses at its next start.
    pub async fn replace_directory(&mut self, args: &[&str], from: &Path) -> Result<Value> {
        self.kill().await?;
        self.data = self.file("new");
        let path_args = ["--data-dir", path_str(&self.data), path_str(from)];
        let addresses = ["--peer-address", &self.peer, "--client-address", &self.endpoint];
        self.run(&[args, &path_args, &addresses].concat()).await
    }

    /// Runs the node's binary and parses its JSON output.
    async fn run(&self, args: &[&str]) -> Result<Value> {
        let output = Command::new(&self.binary).args(args).args(["-o", "json"]).output().await?;
        ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Writes a backup to the [file](Self::file) `name`, and returns the command's report.
    pub async fn back_up(&self, name: &str) -> Result<Value> {
        self.command(&["backup", "create", "--to", path_str(&self.file(name))]).await
    }

    /// Replaces the released binary with the current build, and waits until the level has risen.
    pub async fn upgrade(&mut self) -> Result<()> {
        self.binary = binary()?;
        self.start().await?;
        let admin = self.client().admin();
        let is_at_current_level =
            async || Ok(admin.status(CALL_TIMEOUT).await?.level == Level::KNOWN.0);
        wait_until("the level rises", is_at_current_level).await
    }

    /// Sends an HTTP request with a JSON or form body, and returns the status code.
    pub async fn http(&self, request: &str, bearer: &str, body: &str) -> Result<u16> {
        let mut stream = TcpStream::connect(&self.endpoint).await?;
        let media_subtype = if body.starts_with('{') { "json" } else { "x-www-form-urlencoded" };
        let bearer = match bearer {
            "" => String::new(),
            key => format!("Authorization: Bearer {key}\r\n"),
        };
        let request = format!(
            "{request} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n{bearer}\
             Content-Type: application/{media_subtype}\r\nContent-Length: {}\r\n\r\n{body}",
            self.endpoint,
            body.len()
        );

        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        timeout(CALL_TIMEOUT, stream.read_to_string(&mut response)).await??;
        Ok(response.split(' ').nth(1).context("the response has no status")?.parse()?)
    }
}
