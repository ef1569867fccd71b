//! The steps that `jeton init` and `jeton join` share, from checking the host to running its node.

mod directories;

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Arg, Args};
use jeton_client::admin::{Admin, ClusterStatus};
use jeton_client::{Client, Reach, Tls};
use jeton_core::ids::ClusterId;
use jeton_server::Config;
use jeton_server::config::{KEYS, encryption_keys};
use jeton_server::keys::{NodeKeys, SetupKind};
use jeton_server::offline::OperatorKeys;

use super::address::HostAddress;
use super::process::{self, NodeProcess};
use super::settings;
use super::wait::{CALL_TIMEOUT, Wait};
use crate::admin::cluster::status::ProblemReport;
use crate::admin::crash_point;
use crate::admin::layout::Layout;
use crate::admin::local_node::local_address;
use crate::node::server;
use crate::node::setting_flags::SettingFlags;
pub use directories::{check_empty, data_entries};
use jeton_cli_base::input::flags::NodeCredentials;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{duration, progress};

/// The settings that the help lists. The help of `jeton server` has all others.
const LISTED_SETTINGS: [&str; 3] = ["backup_to", "data_dir", "encryption_keys"];

/// Where and how the node runs.
#[derive(Debug, Args)]
#[command(mut_args = hide_rare_setting)]
pub struct HostArgs {
    /// The address at which others reach this host. Clients use PORT (7401), and the other nodes
    /// the next port. Default: the host's only IPv4 address.
    #[arg(long, value_name = "HOST[:PORT]", value_parser = HostAddress::parse)]
    address: Option<HostAddress>,
    /// The folder for the node's settings, keys and data. Default: JETON_DIR, the package's paths
    /// for root, or ./jeton-node.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Run the node in the foreground, as a container needs. A node that is set up just starts.
    #[arg(long)]
    run: bool,
    /// How long each step may wait.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "5m")]
    timeout: Duration,
    #[command(flatten)]
    settings: SettingFlags,
}

impl HostArgs {
    /// Returns whether the command line has a flag for this setting.
    pub fn has_flag(&self, setting: &str) -> bool {
        self.settings.0.iter().any(|(name, _)| name == setting)
    }
}

/// This host, locked against other setups.
pub struct Host {
    pub layout: Layout,
    pub config: Config,
    /// The names of the settings that a restore must leave as they are.
    pub own_settings: Vec<&'static str>,
    pub disk_keys: OperatorKeys,
    pub timeout: Duration,
    /// Whether the node of an earlier setup is running.
    pub is_running: bool,
    /// The settings of an earlier setup.
    pub saved_config: Option<Config>,
    /// Whether this command runs the node itself, as in a container.
    pub is_foreground: bool,
    lock: File,
}

impl Host {
    /// Locks and checks the host, and returns it with the keys of an earlier attempt. Writes only
    /// the disk key. `adjust` adds the command's own settings.
    pub async fn open(
        args: &HostArgs,
        kind: SetupKind,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<(Self, Option<NodeKeys>)> {
        let layout = Layout::find(args.dir.as_deref())?;
        if args.run && layout.dir.is_none() {
            return Err(UsageError::error("systemd runs this node: remove --run, or add --dir"));
        }
        if let Some(dir) = &layout.dir {
            // Once the folder exists, no other user can put one in its place.
            drop(directories::lock(dir)?);
            layout.check_owners()?;
        }
        let mut layers = settings::read(&layout.settings)?.with_environment();
        layers.flags.clone_from(&args.settings.0);
        let saved_config = settings::saved(&layers);
        let mut config = settings::build(layers.clone(), &layout, args.address.as_ref())?;
        adjust(&mut config);
        let own_settings = settings::own(&config, &layers);
        // A joining node gets the interval from its cluster.
        if kind != SetupKind::Join || saved_config.is_some() {
            settings::enable_continuous_backups(&mut config, &layers);
        }
        settings::check(&config)?;

        let lock = directories::lock(&config.keys_dir)?;
        Layout { keys_dir: config.keys_dir.clone(), ..layout.clone() }.check_owners()?;
        if !directories::has_keys_file(&config) {
            check_empty(&config.data_dir)?;
            directories::check_no_foreign_files(&config)?;
            check_ports(&config)?;
            directories::create_disk_key(&config)?;
        }
        let disk_keys = encryption_keys::read(&config.encryption_keys).await?;
        let keys = NodeKeys::read(&config.keys_dir, &disk_keys)?;
        if let Some(keys) = &keys {
            directories::check_data_stays(&config, saved_config.as_ref())?;
            directories::check_can_continue(&config, keys, kind)?;
        }

        let host = Self {
            is_running: keys.is_some() && saved_config.as_ref().is_some_and(is_listening),
            is_foreground: args.run,
            timeout: args.timeout,
            layout,
            config,
            own_settings,
            disk_keys,
            saved_config,
            lock,
        };
        Ok((host, keys))
    }

    /// Fails if the node is running. `change` names what the command would have changed.
    pub fn check_stopped(&self, change: &str) -> Result<()> {
        if !self.is_running {
            return Ok(());
        }
        Err(UsageError::error(format!(
            "{change} can't change while the node runs: stop it ({}), and repeat the command",
            process::stop_command(&self.layout)
        )))
    }

    /// Fails if the node is running with another address than this command has.
    pub fn check_address(&self) -> Result<()> {
        match &self.saved_config {
            Some(saved) if saved.peer_advertise == self.config.peer_advertise => Ok(()),
            _ => self.check_stopped("the address"),
        }
    }

    /// Replaces the keys file. Fails if the node is running, and so owns that file.
    pub fn save_keys(&self, keys: &NodeKeys) -> Result<()> {
        self.check_stopped("the keys")?;
        Ok(keys.write(&self.config.keys_dir, &self.disk_keys)?)
    }

    /// Saves the settings, unless the file already has them.
    pub fn save_settings(&self) -> Result<()> {
        if self.saved_config.as_ref() != Some(&self.config) {
            self.check_stopped("the settings")?;
            settings::save(&self.layout.settings, &self.config)?;
        }
        crash_point::after("settings");
        Ok(())
    }

    /// Starts the node, and runs `last_steps` once it responds. With `--run`, serves until the
    /// node stops, and skips these steps on a member, which must start even without a majority.
    pub async fn start(
        &self,
        keys: &NodeKeys,
        last_steps: impl Future<Output = Result<()>>,
    ) -> Result<Exit> {
        let needs_process = !self.is_foreground && !self.is_running;
        let process =
            if needs_process { process::start(&self.layout, &self.config, keys)? } else { None };
        let setup = Box::pin(async {
            self.wait_for_port(keys, process)
                .await
                .map_err(|error| self.undo_settings(keys, error))?;
            crash_point::after("start");
            last_steps.await
        });
        if !self.is_foreground {
            setup.await?;
            if let Some(dir) = &self.layout.dir {
                progress(&format!(
                    "The node runs in the background. After a reboot, repeat this command with \
                     --dir {}",
                    dir.display()
                ));
            }
            return Ok(Exit::Ok);
        }

        let mut node = Box::pin(server::run_with_file(&self.layout.settings));
        if keys.cluster.is_none() {
            tokio::select! {
                biased;
                exit = &mut node => return exit,
                result = setup => result?,
            }
        }
        self.lock.unlock()?;
        node.await
    }

    /// Gives a member whose start has failed with `error` its earlier settings back.
    fn undo_settings(&self, keys: &NodeKeys, error: anyhow::Error) -> anyhow::Error {
        let earlier = self.saved_config.as_ref().filter(|saved| **saved != self.config);
        let Some(earlier) = earlier.filter(|_| keys.cluster.is_some()) else { return error };
        match settings::save(&self.layout.settings, earlier) {
            Ok(()) => error.context(
                "the node doesn't start with the new settings, so it has its earlier ones again",
            ),
            Err(failure) => {
                error.context(format!("the earlier settings can't be restored ({failure:#})"))
            }
        }
    }

    /// Connects to this host's node, and to no other program that has its port.
    pub async fn connect(&self, keys: &NodeKeys, tls: Tls) -> Result<Admin> {
        let config = self.client_config().tls(tls.pinned(vec![keys.key_hash()?]));
        Ok(Client::connect(config).await?.admin())
    }

    /// Connects with the key that reads the node's status.
    pub async fn connect_for_status(&self, keys: &NodeKeys) -> Result<Admin> {
        let config = NodeCredentials::from_keys(keys)?.apply_to(self.client_config());
        Ok(Client::connect(config).await?.admin())
    }

    fn client_config(&self) -> jeton_client::Config {
        jeton_client::Config::new([local_address(self.config.client_listen).to_string()])
            .reach(Reach::Configured)
            .connect_timeout(CALL_TIMEOUT)
            .attempt_timeout(CALL_TIMEOUT)
    }

    /// Waits until the keys file names the node's cluster. From then on, a repeated command
    /// needs no invitation, and never forms a second cluster.
    pub async fn wait_for_membership(&self) -> Result<ClusterId> {
        let mut wait = Wait::new(self.timeout);
        loop {
            let keys = NodeKeys::read(&self.config.keys_dir, &self.disk_keys)?;
            if let Some(cluster) = keys.and_then(|keys| keys.cluster) {
                return Ok(cluster);
            }
            wait.pause("the node hasn't stored its membership yet").await?;
        }
    }

    /// Waits until the node accepts requests, for which it needs a leader.
    pub async fn wait_until_serving(&self, keys: &NodeKeys) -> Result<()> {
        let mut wait = Wait::new(self.timeout);
        loop {
            let reason = match self.connect_for_status(keys).await {
                Ok(admin) if admin.serves(CALL_TIMEOUT).await == Ok(true) => return Ok(()),
                Ok(admin) => match admin.status(CALL_TIMEOUT).await {
                    Ok(status) => describe_unready(status),
                    Err(error) => format!("its log shows why ({error})"),
                },
                Err(error) => format!("its log shows why ({error})"),
            };
            wait.pause(&format!("the node doesn't serve yet: {reason}")).await?;
        }
    }

    async fn wait_for_port(&self, keys: &NodeKeys, mut process: Option<NodeProcess>) -> Result<()> {
        let mut wait = Wait::new(self.timeout);
        while let Err(error) = self.connect(keys, Tls::new()).await {
            if let Some(process) = &mut process {
                process.check_running()?;
            }
            wait.pause(&format!("the node hasn't started ({error}); its log shows why")).await?;
        }
        Ok(())
    }
}

/// Returns the node's own account of why it doesn't serve, with the remedies.
fn describe_unready(status: ClusterStatus) -> String {
    let sentences: Vec<_> = status
        .problems
        .into_iter()
        .map(|problem| ProblemReport::from(problem).sentence())
        .collect();
    // A node that is still starting has a reason, but no problems.
    if sentences.is_empty() { status.not_ready.unwrap_or_default() } else { sentences.join("; ") }
}

fn hide_rare_setting(arg: Arg) -> Arg {
    let name = arg.get_id().as_str();
    let is_rare = KEYS.iter().any(|key| key.name == name) && !LISTED_SETTINGS.contains(&name);
    arg.hide(is_rare)
}

fn is_listening(config: &Config) -> bool {
    let address = local_address(config.client_listen);
    // After a move, the saved address may belong to another host.
    let is_own_address = TcpListener::bind((address.ip(), 0)).is_ok();
    is_own_address && TcpStream::connect_timeout(&address, CALL_TIMEOUT).is_ok()
}

/// Finds a port conflict before the command hands out a secret, or uses up an invitation.
fn check_ports(config: &Config) -> Result<()> {
    for address in [config.client_listen, config.peer_listen] {
        if let Err(error) = TcpListener::bind(address) {
            return Err(UsageError::error(format!(
                "the node can't listen on {address}: {error}. Free that port, or choose another \
                 with --address HOST:PORT"
            )));
        }
    }
    Ok(())
}
