//! Starts a node that outlives the command: with systemd, or as a background process.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use jeton_nodes::process::ENDS_WITH_STDIN;
use jeton_server::Config;
use jeton_server::config::KEYS;
use jeton_server::keys::NodeKeys;

use crate::admin::layout::Layout;
use jeton_cli_base::output::file;

const LOG_FILE: &str = "jeton.log";
const PID_FILE: &str = "jeton.pid";

/// A node that this command has started in the background.
pub struct NodeProcess {
    child: Child,
    log: PathBuf,
}

impl NodeProcess {
    /// Fails with the last line of the node's log if the node has exited.
    pub fn check_running(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let last_line = log.lines().next_back().unwrap_or_default();
        anyhow::bail!(
            "the node has stopped ({status}). {} ends with: {last_line}",
            self.log.display()
        )
    }
}

/// Starts the node. Returns its process, unless systemd or an earlier command has started it.
pub fn start(layout: &Layout, config: &Config, keys: &NodeKeys) -> Result<Option<NodeProcess>> {
    if let Some(dir) = &layout.dir {
        return spawn(dir, &layout.settings, keys).context("the node can't be started");
    }
    fs::create_dir_all(&config.data_dir).context("data_dir can't be created")?;
    give_to_service(&config.data_dir)?;
    give_to_service(&config.keys_dir)?;
    // Don't wait for the unit: it is ready only after the steps that follow.
    run(Command::new("systemctl").args(["enable", "--now", "--no-block", "jeton"]))
        .context("the service hasn't started (see journalctl -u jeton)")?;
    Ok(None)
}

/// Makes the package's user the owner of `dir` and its contents.
pub fn give_to_service(dir: &Path) -> Result<()> {
    run(Command::new("chown").args(["-R", "jeton:"]).arg(fs::canonicalize(dir)?))
}

/// Returns the shell command that stops the node.
pub fn stop_command(layout: &Layout) -> String {
    match &layout.dir {
        Some(dir) => format!("kill $(cat '{}')", dir.join(PID_FILE).display()),
        None => "systemctl stop jeton".to_owned(),
    }
}

fn spawn(dir: &Path, settings: &Path, keys: &NodeKeys) -> Result<Option<NodeProcess>> {
    let log = dir.join(LOG_FILE);
    let output = File::options().create(true).append(true).mode(0o600).open(&log)?;
    // The node inherits this lock, which so reveals a node that hasn't opened its port yet.
    if matches!(output.try_lock(), Err(TryLockError::WouldBlock)) {
        return Ok(None);
    }

    let mut command = Command::new(std::env::current_exe()?);
    command.args(["server", "--config"]).arg(settings).process_group(0);
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    command.env_remove(ENDS_WITH_STDIN);
    for key in KEYS {
        command.env_remove(Config::env_name(key.name));
    }
    // Inherited credentials would override the stored ones, even after a rekey has replaced those.
    for name in keys.shared.iter().flat_map(|shared| shared.bucket_variables.keys()) {
        command.env_remove(name);
    }
    let child = command.spawn()?;
    file::replace(&dir.join(PID_FILE), &format!("{}\n", child.id()))?;
    Ok(Some(NodeProcess { child, log }))
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("{program} can't be run"))?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} has failed: {}", message.trim());
    Ok(())
}
