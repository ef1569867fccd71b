//! `jeton lock`: distributed locks for scripts and operators. A lock is a lease, which expires
//! unless it is renewed. Each lease has a fencing token (fence) that is larger than all before it.

mod channel;
pub mod guard;
mod holder;
mod list;
mod process_tree;
mod terminal;

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use jeton_client::{
    Acquisition, Client, Consistency, Error, Fence, HolderId, LeaseName, LockName, LockView,
    NewLease, Tenant,
};
use jeton_core::limits::LOCK_WAIT_MAX;
use jeton_core::reply::Refusal;

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::TenantScoped;
use jeton_cli_base::output::errors::warn;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::refusal::refused;
use jeton_cli_base::output::{CliOutput, OutputFormat, duration, or_dash, print_stderr};
use jeton_cli_base::runtime::unix_signals::UnixSignals;

const NOTES: &str = "\
A lock is a lease: it ends when it is not renewed for its ttl. Every grant has a larger fence than
all before it: the resource that the lock protects should refuse smaller ones.";

/// The value of `--wait forever`, which makes the caller a standby.
const FOREVER: Duration = Duration::MAX;
const STANDBY_CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Works with locks.
#[derive(Debug, Subcommand)]
#[command(after_help = NOTES)]
pub enum LockCommand {
    /// Acquire a lock for the duration of its ttl. It is not renewed automatically.
    Acquire(AcquireArgs),
    /// Renew a lease for another ttl, counted from now.
    Renew(LeaseArgs),
    /// Release a lock.
    Release(LeaseArgs),
    /// Show a lock's holder, and how many callers wait for it.
    #[command(alias = "status")]
    Show {
        /// The lock.
        #[arg(value_name = "LOCK")]
        lock: String,
    },
    /// List the locks that are held or waited for.
    List,
    /// Run a command while holding a lock. The command gets the fence in JETON_FENCE, and its exit
    /// code is returned. The lock is held until the command and all processes that it has started
    /// have ended. If the lease is lost, they get SIGTERM, and later SIGKILL.
    Run(RunArgs),
}

/// The options for acquiring a lock.
#[derive(Debug, Args)]
pub struct AcquireArgs {
    /// The lock's name: 1 to 256 bytes.
    #[arg(value_name = "LOCK")]
    pub lock: String,
    /// The holder's name, which `lock show` shows. Default: random.
    #[arg(long, value_name = "NAME")]
    pub holder: Option<String>,
    /// How long the lease lasts if it isn't renewed: 100ms to 1h.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "15s")]
    pub ttl: Duration,
    /// How long to wait while another holder has the lock: at most 10m, or `forever`, which also
    /// waits through outages of the cluster.
    #[arg(long, value_name = "DURATION", value_parser = parse_wait, default_value = "0s")]
    pub wait: Duration,
}

/// A lease, named by its lock, holder and fence.
#[derive(Debug, Args)]
pub struct LeaseArgs {
    /// The lock.
    #[arg(value_name = "LOCK")]
    pub lock: String,
    /// The holder's name, as `lock acquire` printed it.
    #[arg(long, value_name = "NAME")]
    pub holder: String,
    /// The fencing token, as `lock acquire` printed it.
    #[arg(long, value_name = "NUMBER")]
    pub fence: u64,
}

/// The arguments of `jeton lock run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The options for acquiring the lock.
    #[command(flatten)]
    pub acquire: AcquireArgs,
    /// The delay between SIGTERM and SIGKILL. If the lease can't be renewed, the delay is capped at
    /// a third of the ttl, so that the command is gone before the lease expires.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "5s")]
    pub kill_after: Duration,
    /// Hold the lock for at least this long, even if the command ends sooner. A host that starts
    /// the same job a little later then doesn't run it again.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "0s")]
    pub hold_at_least: Duration,
    /// Release the lock when the command exits, even if processes that it has started, such as a
    /// daemon, still run. Default: hold the lock until they have all ended.
    #[arg(long)]
    pub release_on_exit: bool,
    /// Exit with this code, 1 to 255, if the lease was lost before the command had ended. Default:
    /// the command's own exit code.
    #[arg(long, value_name = "CODE", value_parser = clap::value_parser!(u8).range(1..))]
    pub lost_exit_code: Option<u8>,
    /// The command and its arguments, after `--`.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Runs a `jeton lock` subcommand. Returns `Exit::Refused` if another holder has the lock, or if
/// the lease to renew or release is already lost.
pub async fn run(args: TenantScoped<LockCommand>, format: OutputFormat) -> Result<Exit> {
    let timeout = args.connection.timeout;
    let connect_tenant = async || connect::tenant(&args.connection, &args.tenant).await;

    match &args.command {
        LockCommand::List => {
            format.print(&list::list(&args.connection, &args.tenant).await?).map(|()| Exit::Ok)
        }
        LockCommand::Acquire(options) => {
            let tenant = connect_for_wait(&args, options.wait, format).await?;
            match acquire(&tenant, options, timeout).await? {
                Acquisition::Granted(lease) => {
                    let LeaseName { lock, holder, fence } = lease.into_name();
                    let ttl_ms = jeton_core::ids::millis(options.ttl);
                    let grant_output = CliOutput::result("GRANTED")
                        .field("lock", lock.as_str())
                        .field("holder", holder.as_str())
                        .field("fence", fence.to_string())
                        .duration("ttl_ms", "ttl", ttl_ms);
                    format.print(&grant_output)?;
                    Ok(Exit::Ok)
                }
                Acquisition::Held { holder, remaining } => {
                    print_refusal(held_refusal(holder, remaining), format)
                }
            }
        }
        LockCommand::Renew(lease_args) => {
            let name = lease_args.lease_name()?;
            // `renew_leases` lists the leases that it could not renew, so an empty list means
            // success.
            if connect_tenant().await?.renew_leases(&[name], timeout).await?.is_empty() {
                format.print(&CliOutput::result("RENEWED")).map(|()| Exit::Ok)
            } else {
                print_refusal(Refusal::Lost, format)
            }
        }
        LockCommand::Release(lease_args) => {
            let name = lease_args.lease_name()?;
            if connect_tenant().await?.release_lease(name, timeout).await? {
                format.print(&CliOutput::result("RELEASED")).map(|()| Exit::Ok)
            } else {
                print_refusal(Refusal::Lost, format)
            }
        }
        LockCommand::Show { lock } => {
            let consistency = Consistency::Linearizable;
            let response = connect_tenant().await?.get_lock(lock, consistency, timeout).await?;
            format.print(&status_output(response.value))?;
            Ok(Exit::Ok)
        }
        LockCommand::Run(run) => {
            let tenant = connect_for_wait(&args, run.acquire.wait, format).await?;
            match acquire(&tenant, &run.acquire, timeout).await? {
                Acquisition::Granted(lease) => {
                    let code = holder::run_job(run, &tenant, lease, timeout, format).await?;
                    // Exit directly, to pass on the command's own exit code.
                    std::process::exit(code)
                }
                Acquisition::Held { holder, remaining } => {
                    let reason = jeton_wire::refusal::message(&held_refusal(holder, remaining));
                    print_stderr(&format!("error: the command was not run: {reason}"));
                    Ok(Exit::Refused)
                }
            }
        }
    }
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(FOREVER);
    }
    let problem = match duration::parse(text) {
        Ok(wait) if wait <= Duration::from_millis(LOCK_WAIT_MAX.0) => return Ok(wait),
        Ok(_) => format!("give at most {}", duration::format_rounded(LOCK_WAIT_MAX.0)),
        Err(problem) => problem,
    };
    Err(format!("{problem}; `forever` waits without limit"))
}

/// Connects to the cluster. For a standby, a cluster that is down is no error.
async fn connect_for_wait(
    args: &TenantScoped<LockCommand>,
    wait: Duration,
    format: OutputFormat,
) -> Result<Tenant> {
    if wait != FOREVER {
        return connect::tenant(&args.connection, &args.tenant).await;
    }

    // A node that doesn't respond must not keep a standby from the other nodes for long.
    let connect_timeout = STANDBY_CONNECT_TIMEOUT_MIN.max(args.connection.timeout / 10);
    let config = connect::config(&args.connection)?.connect_timeout(connect_timeout);
    let client = match Client::connect(config.clone()).await {
        Err(error @ Error::Unavailable { .. }) => {
            warn(&format!("waiting for the cluster: {error}"), format);
            Client::connect_lazy(config)?
        }
        connected => connected?,
    };
    Ok(client.tenant(&args.tenant.tenant)?)
}

async fn acquire(tenant: &Tenant, options: &AcquireArgs, timeout: Duration) -> Result<Acquisition> {
    let mut request = NewLease::new(&options.lock).ttl(options.ttl).wait(options.wait);
    if let Some(holder) = &options.holder {
        request = request.holder(holder);
    }

    // The first process of a container gets only the signals that it handles.
    let mut signals = if std::process::id() == 1 {
        UnixSignals::termination_unless_ignored()?
    } else {
        UnixSignals::blocked_termination()?
    };
    tokio::select! {
        biased;
        signal = signals.next() => bail!("{signal} ended the wait for the lock"),
        acquisition = tenant.acquire(request, timeout) => Ok(acquisition?),
    }
}

fn held_refusal(holder: HolderId, remaining: Duration) -> Refusal {
    let remaining_ms = jeton_core::ids::millis(remaining);
    Refusal::Held { holder, remaining: jeton_core::ids::DurationMs(remaining_ms) }
}

fn print_refusal(refusal: Refusal, format: OutputFormat) -> Result<Exit> {
    format.print(&refused(refusal))?;
    Ok(Exit::Refused)
}

impl LeaseArgs {
    fn lease_name(&self) -> Result<LeaseName> {
        let lock =
            LockName::new(&self.lock).map_err(|error| UsageError::error(error.to_string()))?;
        let holder =
            HolderId::new(&self.holder).map_err(|error| UsageError::error(error.to_string()))?;
        Ok(LeaseName { lock, holder, fence: Fence(self.fence) })
    }
}

fn status_output(LockView { held, waiters }: LockView) -> CliOutput {
    let held = held.as_ref();
    CliOutput::default()
        .field("state", if held.is_some() { "HELD" } else { "FREE" })
        .field("holder", held.map(|held| held.holder.to_string()))
        // The fence is printed as a string, because some JSON parsers lose precision on 64-bit
        // integers.
        .field("fence", held.map(|held| held.fence.to_string()))
        .duration("ttl_ms", "ttl", held.map(|held| held.ttl.0))
        .json("remaining_ms", held.map(|held| held.remaining.0))
        .row("left", or_dash(held.map(|held| duration::format_rounded(held.remaining.0))))
        .labelled("waiters", "waiting", waiters)
}
