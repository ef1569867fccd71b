//! `jeton server`: runs one node until it is stopped.

mod service_manager;

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use clap::Args;
use jeton_nodes::process::ENDS_WITH_STDIN;
use jeton_server::config::{ConfigError, ConfigLayers, KEYS};
use jeton_server::logging::FilterHandle;
use jeton_server::waiting::run_detached;
use jeton_server::{App, Config, ConfigLoader, RELOADABLE_SETTINGS, StartError};
use tokio::net::unix::pipe;
use tracing::{error, info, warn};

use crate::node::setting_flags::SettingFlags;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::runtime::unix_signals::UnixSignals;
use service_manager::ServiceManager;

const NOTES: &str = "\
Three nodes: start each with its own addresses, and the same --bootstrap-expect and --join.
They form one cluster when all three have met. Use the same flags for restarts.

On SIGTERM and SIGINT, a node takes no new requests, answers outstanding ones, hands over
leadership, and exits. On SIGHUP, it rereads configuration and certificates, and applies log_filter,
limits, access_operators, level_max and new certificates. Its log names changes that need a restart.

Exit codes of a server:
  0   stopped on request
  2   the command line is wrong
  3   consensus or storage failed; see the last lines of its log
  74  input or output failed, or the data directory's content is damaged, lost or another node's
  75  the port or the data directory is in use
  78  the configuration is wrong";

/// The arguments of `jeton server`.
#[derive(Debug, Clone, Args)]
#[command(after_help = NOTES)]
pub struct ServerArgs {
    /// The configuration file (TOML); `jeton config default` prints one. Environment variables
    /// (`JETON_<KEY>`) override it, and flags override both.
    #[arg(long, env = "JETON_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The settings that were given as flags.
    #[command(flatten)]
    pub settings: SettingFlags,
    /// Whether environment variables are left out of the configuration.
    #[arg(skip)]
    pub ignores_environment: bool,
}

/// Loads the configuration, logs the `warnings` about environment variables, and runs the node
/// until it stops.
pub async fn run(args: ServerArgs, warnings: Vec<String>) -> anyhow::Result<Exit> {
    let config = args.layers().and_then(|layers| layers.load()).map_err(StartError::from)?;
    let logging = jeton_server::logging::init(&config.log_filter, config.log_format)
        .map_err(StartError::from)?;
    for warning in warnings {
        warn!("{warning}");
    }

    let reloader = Arc::new(ConfigReloader { args, logging, startup_config: config.clone() });
    let shared_reloader = Arc::clone(&reloader);
    let reload = move || shared_reloader.reload();
    let loader = Arc::clone(&reloader).into_loader();
    serve(config, Some(loader), UnixSignals::shutdown()?, &reloader.logging, reload).await
}

/// Runs a node with only the settings in `file`, until it stops.
pub async fn run_with_file(file: &Path) -> anyhow::Result<Exit> {
    let config = Some(file.to_owned());
    let args = ServerArgs { config, settings: SettingFlags::default(), ignores_environment: true };
    run(args, Vec::new()).await
}

impl ServerArgs {
    /// Collects the configuration's sources in increasing precedence: the file, environment
    /// variables, and flags.
    pub fn layers(&self) -> Result<ConfigLayers, ConfigError> {
        let mut layers = ConfigLayers::default();
        if let Some(path) = &self.config {
            layers = layers.with_file(path)?;
        }
        if !self.ignores_environment {
            layers = layers.with_environment();
        }
        layers.flags = self.settings.0.clone();
        Ok(layers)
    }
}

/// Reloads the configuration of a running node.
struct ConfigReloader {
    args: ServerArgs,
    logging: FilterHandle,
    startup_config: Config,
}

impl ConfigReloader {
    /// Returns a function that loads the configuration of the next start, without applying it.
    fn into_loader(self: Arc<Self>) -> ConfigLoader {
        let is_pipe = self.args.config.as_ref().is_some_and(|path| !path.is_file());
        if is_pipe {
            // A pipe can be read only once.
            return Arc::new(move || Ok(self.startup_config.clone()));
        }
        Arc::new(move || self.args.layers()?.load())
    }

    /// Reloads and returns the configuration. Applies the log filter, and logs the changes that
    /// need a restart. Returns `None` and changes nothing if the configuration is invalid.
    fn reload(&self) -> Option<Config> {
        let load_result =
            self.args.layers().and_then(|layers| layers.load()).map_err(StartError::from);
        let result = load_result.and_then(|config| {
            self.logging.set_filter(&config.log_filter)?;
            Ok(config)
        });

        match result {
            Ok(config) => {
                info!(log_filter = %config.log_filter, "the configuration was reloaded");
                for key in KEYS.iter().map(|key| key.name) {
                    let is_reloadable = key == "log_filter" || RELOADABLE_SETTINGS.contains(&key);
                    // `shown` formats a setting as TOML, which makes values of any type comparable.
                    if !is_reloadable && config.shown(key) != self.startup_config.shown(key) {
                        warn!("{key} has changed: it takes effect at the next start");
                    }
                }
                Some(config)
            }
            Err(error) => {
                let error = anyhow::Error::new(error);
                error!(
                    "the reloaded configuration is invalid, so the old one stays in force: \
                     {error:#}"
                );
                None
            }
        }
    }
}

/// Runs a node until a signal stops it, even while it is still waiting for its cluster to form. On
/// SIGHUP, calls `reload` and applies the configuration that it returns. With
/// `restart_config_loader`, the node also reports problems that would make a restart fail.
pub async fn serve(
    config: Config,
    restart_config_loader: Option<ConfigLoader>,
    mut stop_signals: UnixSignals,
    logging: &FilterHandle,
    reload: impl Fn() -> Option<Config> + Send + Sync + 'static,
) -> anyhow::Result<Exit> {
    let mut reload_signals = UnixSignals::reload()?;
    tokio::spawn(exit_on_stdin_close());
    let manager = Arc::new(ServiceManager::from_env());

    // The callback that applies a reloaded configuration to the node. It is unset until the node
    // has been built, because SIGHUP must already be handled during startup.
    let apply_config = Arc::new(OnceLock::<Box<dyn Fn(Option<&Config>) + Send + Sync>>::new());
    let reload = Arc::new(reload);
    let reload_loop = async {
        loop {
            reload_signals.next().await;
            let manager = Arc::clone(&manager);
            let apply_config = Arc::clone(&apply_config);
            let reload = Arc::clone(&reload);
            // Reload on another thread, so that a blocked file read can't stall requests or
            // shutdown.
            let reload_task = run_detached("reloading", move || {
                manager.notify_reload(|| {
                    let config = reload();
                    if let Some(apply) = apply_config.get() {
                        apply(config.as_ref());
                    }
                });
            });
            if let Err(error) = reload_task.await {
                error!(%error, "the configuration could not be reloaded: send SIGHUP again");
            }
        }
    };

    let serve_future = async {
        let mut app = tokio::select! {
            biased;
            _ = stop_signals.next() => return Ok(Exit::Ok),
            app = App::build(config) => app?,
        };
        if let Some(load) = restart_config_loader {
            app.enable_restart_check(load);
        }

        // No other code sets `apply_config`, so `set` can't fail.
        let _ = apply_config.set(Box::new(app.reloader()));

        let not_ready_reason = app.not_ready_reason();
        let shutdown = async {
            tokio::select! {
                biased;
                _ = stop_signals.next() => {}
                // Report readiness until a signal arrives. This future never completes.
                never = manager.report_readiness(not_ready_reason) => match never {},
            }
            manager.notify_stopping();
            logging.silence_for_shutdown();
        };
        app.run(shutdown).await?;
        anyhow::Ok(Exit::Ok)
    };

    tokio::select! {
        served = serve_future => served,
        () = reload_loop => Ok(Exit::Ok),
    }
}

/// Exits the process when standard input closes, if the parent process has set the environment
/// variable in `ENDS_WITH_STDIN`. Standard input is then a pipe that closes when the parent exits,
/// so the nodes of a test, benchmark or demo never outlive their parent.
async fn exit_on_stdin_close() {
    if std::env::var_os(ENDS_WITH_STDIN).is_none() {
        return;
    }

    let stdin = std::io::stdin().as_fd().try_clone_to_owned();
    let Ok(stdin) = stdin.and_then(pipe::Receiver::from_owned_fd_unchecked) else { return };
    // The parent never writes to the pipe, so the pipe becomes readable only when it is closed.
    if stdin.readable().await.is_ok() {
        std::process::exit(i32::from(Exit::Failed.code()));
    }
}
