//! `jeton init`: sets up the first node of a cluster, empty or from a backup.
//!
//! The operator has the recovery secret and the profile before the keys file is written. A crash
//! before that write leaves no cluster. After it, a repeated command needs no secret.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use jeton_client::admin::Admin;
use jeton_pki::RecoverySecret;
use jeton_server::Config;
use jeton_server::keys::{NodeKeys, SetupKind, SharedKeys};
use jeton_server::setup::bucket_variables;

use super::host::{Host, HostArgs};
use super::restore::{self, FetchedBackup, RestoreArgs};
use super::wait::{CALL_TIMEOUT, Wait};
use super::{backups, process, settings};
use crate::admin::{crash_point, earlier_profile, invite, operator_profile, recovery};
use jeton_cli_base::input::profiles::Profiles;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{self, CliOutput, OutputFormat, print_stderr};

/// The profile is short-lived, because it lies on a member's disk.
const PROFILE_LIFETIME: Duration = Duration::from_secs(86_400);
/// The smallest cluster that survives the loss of a node.
const RECOMMENDED_MEMBERS: usize = 3;

const NOTES: &str = "\
The node gets TLS, access control and an encrypted disk. Keep the recovery secret outside the
cluster: it makes you an operator, and opens the backups. The command saves the profile operator,
and keeps an earlier one under another name.

All settings of jeton server work as flags, and are saved. After a failure, repeat the command.";

/// The arguments of `jeton init`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct InitArgs {
    /// Another name under which clients reach the nodes, such as a load balancer's; may be
    /// repeated.
    #[arg(long, value_name = "NAME", conflicts_with = "client_tls_names")]
    name: Vec<String>,
    /// Write the recovery secret to this file, or read it from there for --restore. Default: use
    /// the terminal.
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
    /// Restore this file, or the newest backup in this bucket or folder. That logs all users out
    /// unless --keep-logins-as-of is given. New backups go to the same bucket or folder, unless
    /// --backup-to or --drill is given.
    #[arg(long, value_name = "PLACE", value_parser = NonEmptyStringValueParser::new())]
    restore: Option<String>,
    #[command(flatten)]
    restore_options: RestoreArgs,
    #[command(flatten)]
    host: HostArgs,
}

/// Runs `jeton init`, or continues an earlier attempt.
pub async fn run(args: InitArgs, format: OutputFormat) -> Result<Exit> {
    let place = args.restore.as_deref().map(settings::absolute_place).transpose()?;
    let kind = if place.is_some() { SetupKind::Restore } else { SetupKind::Init };
    let adjust = |config: &mut Config| {
        if !args.name.is_empty() {
            config.client_tls_names.clone_from(&args.name);
        }
        let is_place = |source: &&String| source.contains("://") || Path::new(source).is_dir();
        if config.backup_to.is_empty() && !args.restore_options.drill {
            config.backup_to = place.as_ref().filter(is_place).cloned().unwrap_or_default();
        }
    };
    let (mut host, earlier_keys) = Host::open(&args.host, kind, adjust).await?;
    let is_repeated = earlier_keys.is_some();

    let (mut keys, result) = match (&place, earlier_keys) {
        (Some(place), earlier_keys) => {
            let (keys, report) = restore_data(&mut host, &args, place, earlier_keys).await?;
            (keys, CliOutput::result("RESTORED").part("restored", report))
        }
        (None, Some(keys)) => {
            print_stderr("This node was set up earlier, and keeps its recovery secret.");
            (keys, CliOutput::result("INITIALIZED"))
        }
        (None, None) => {
            let secret = create_secret(&host, args.recovery_file.as_deref()).await?;
            earlier_profile::keep()?;
            (save_profile_and_keys(&host, &secret, kind)?, CliOutput::result("INITIALIZED"))
        }
    };
    let has_new_backups = is_repeated && backups::update(&host, &mut keys).await?;
    host.save_settings()?;

    let last_steps = async {
        let admin = form_cluster(&host, &keys, args.recovery_file.as_deref()).await?;
        let backup = backups::verify(&host, &admin, has_new_backups).await?;
        crash_point::after("backup");
        print_result(&host, &admin, result, backup, format).await?;
        if format == OutputFormat::Table {
            // Notes would be wrapped, and these commands must stay whole for copying.
            let is_drill = restore::was_drill(&host.config);
            output::write(&if is_drill {
                drill_advice(&host)
            } else {
                next_steps(&host, &admin).await?
            })?;
        }
        Ok(())
    };
    host.start(&keys, last_steps).await
}

/// Tests the place for backups, and only then hands a recovery secret to the operator.
async fn create_secret(host: &Host, file: Option<&Path>) -> Result<RecoverySecret> {
    let trial_keys = derive_keys(host, &RecoverySecret::generate()?)?;
    backups::claim(host, &trial_keys, None).await?;
    let existing_file = file.filter(|file| file.exists());
    let secret = recovery::new_recovery_secret(file)?;
    if let Some(file) = existing_file {
        print_stderr(&format!(
            "warning: {} exists, so its secret is used. If another cluster has that secret too, \
             run jeton cluster rekey here.",
            file.display()
        ));
    }
    crash_point::after("secret");
    Ok(secret)
}

fn derive_keys(host: &Host, secret: &RecoverySecret) -> Result<SharedKeys> {
    let mut shared = SharedKeys::derive(secret)?;
    shared.bucket_variables = bucket_variables(&host.config.backup_to);
    Ok(shared)
}

fn shared_keys(keys: &NodeKeys) -> Result<&SharedKeys> {
    keys.shared.as_ref().context("the keys file lacks the cluster's keys: replace this node")
}

fn save_profile_and_keys(
    host: &Host,
    secret: &RecoverySecret,
    kind: SetupKind,
) -> Result<NodeKeys> {
    let shared = derive_keys(host, secret)?;
    let endpoints = std::slice::from_ref(&host.config.client_advertise);
    operator_profile::save(secret, endpoints, &shared.authorities(), PROFILE_LIFETIME)?;
    crash_point::after("profile");

    let keys = NodeKeys { shared: Some(shared), ..NodeKeys::generate(kind)? };
    host.save_keys(&keys)?;
    crash_point::after("keys");
    Ok(keys)
}

/// Returns the keys of the restored node, and a report unless an earlier attempt has restored it.
/// A secret that opens no backup leaves neither a profile nor a keys file.
async fn restore_data(
    host: &mut Host,
    args: &InitArgs,
    place: &str,
    earlier_keys: Option<NodeKeys>,
) -> Result<(NodeKeys, Option<CliOutput>)> {
    let options = &args.restore_options;
    if options.drill {
        restore::isolate_drill(host)?;
    }
    let fetch = async |host: &mut Host, shared: &SharedKeys| {
        let backup = FetchedBackup::open(host, shared, place, options).await?;
        backup.accepted_time(options)?;
        backup.adopt_settings(host, options)?;
        anyhow::Ok(backup)
    };
    let (backup, keys) = match earlier_keys {
        Some(keys) if restore::is_done(&host.config, &keys) => {
            let notice = restore::check_repeat(&host.config, place, options)?;
            print_stderr(&notice);
            return Ok((keys, None));
        }
        Some(keys) => {
            let backup = fetch(host, shared_keys(&keys)?).await?;
            backups::claim(host, shared_keys(&keys)?, Some(backup.header.cluster)).await?;
            (backup, keys)
        }
        None => {
            let recovery_file = args.recovery_file.as_deref();
            let known_secret = if Path::new(place).is_file() {
                recovery::read_recovery_secret_if_any(recovery_file)?
            } else {
                Some(recovery::read_recovery_secret(recovery_file)?)
            };
            // Without a secret, these keys open nothing, and only test the place for backups.
            let trial_secret = RecoverySecret::generate()?;
            let shared = derive_keys(host, known_secret.as_ref().unwrap_or(&trial_secret))?;
            let backup = fetch(host, &shared).await?;
            backups::claim(host, &shared, Some(backup.header.cluster)).await?;

            let secret = match known_secret {
                Some(secret) => secret,
                None => {
                    let secret = recovery::new_recovery_secret(recovery_file)?;
                    print_stderr(
                        "The cluster gets a new recovery secret, so all applications need new \
                         strings.",
                    );
                    secret
                }
            };
            if options.drill {
                earlier_profile::keep_as_default(&host.config.client_advertise)?;
            } else {
                earlier_profile::keep()?;
            }
            (backup, save_profile_and_keys(host, &secret, SetupKind::Restore)?)
        }
    };
    Ok((keys, Some(backup.restore(host, place, options)?)))
}

/// Forms the cluster on the running node, unless it has one. Returns a connection that reads the
/// status, and is the operator's if the profile works.
async fn form_cluster(host: &Host, keys: &NodeKeys, recovery_file: Option<&Path>) -> Result<Admin> {
    let admin = match connect_as_operator(host, keys, recovery_file).await {
        Ok(admin) => admin,
        // The profile ends after a day, and a member needs none.
        Err(_) if keys.cluster.is_some() => host.connect_for_status(keys).await?,
        Err(error) => bail!(
            "the node has started, but the profile operator doesn't work there: {error}. If it has \
             expired, or is for another cluster, run jeton profile login"
        ),
    };
    if keys.kind == SetupKind::Init && keys.cluster.is_none() {
        let members = std::slice::from_ref(&host.config.peer_advertise);
        let mut wait = Wait::new(host.timeout);
        while let Err(error) = admin.init(members, CALL_TIMEOUT).await {
            wait.pause(&format!("the cluster hasn't formed ({error})")).await?;
        }
    }
    host.wait_until_serving(keys).await?;
    // The command that lists the first member's key also stores the access policy.
    host.wait_for_membership().await?;
    crash_point::after("formed");
    Ok(admin)
}

/// Connects with the profile. Renews it if it fails, and `recovery_file` has the cluster's secret.
async fn connect_as_operator(
    host: &Host,
    keys: &NodeKeys,
    recovery_file: Option<&Path>,
) -> Result<Admin> {
    let connect = async || {
        let tls = operator_profile::tls_settings(&Profiles::directory()?);
        let admin = host.connect(keys, tls).await?;
        admin.status(CALL_TIMEOUT).await?;
        anyhow::Ok(admin)
    };
    let result = connect().await;
    let Some(file) = recovery_file.filter(|file| result.is_err() && file.is_file()) else {
        return result;
    };
    let secret = recovery::read_recovery_secret(Some(file))?;
    let shared = shared_keys(keys)?;
    if !shared.is_from(&secret) {
        return result;
    }

    let endpoints = operator_profile::endpoints_with(host.config.client_advertise.clone())?;
    earlier_profile::keep_if_for_other_nodes(&endpoints)?;
    operator_profile::save(&secret, &endpoints, &shared.authorities(), PROFILE_LIFETIME)?;
    connect().await
}

/// Prints `result` with the details.
async fn print_result(
    host: &Host,
    admin: &Admin,
    result: CliOutput,
    backup: &str,
    format: OutputFormat,
) -> Result<()> {
    let status = admin.status(CALL_TIMEOUT).await?;
    let cluster = status.cluster.context("the node has no cluster: see its log")?;
    let result = result
        .field("cluster", cluster.to_string())
        .field("node", status.node_id)
        .field("address", host.config.client_advertise.as_str())
        .field("settings", host.layout.settings.display().to_string())
        .field("backup", backup);
    format.print(&result)?;
    Ok(())
}

fn drill_advice(host: &Host) -> String {
    format!(
        "\nThis copy is a drill, and receives none of the real cluster's logouts. Keep \
         applications away.\nAfterwards, stop it, and remove {} and {}:   {}\n",
        host.config.data_dir.display(),
        host.config.keys_dir.display(),
        process::stop_command(&host.layout)
    )
}

/// Returns the operator's next commands. They contain invitations only at a terminal.
async fn next_steps(host: &Host, admin: &Admin) -> Result<String> {
    let mut text = "\n".to_owned();
    if admin.who_am_i(CALL_TIMEOUT).await.is_err() {
        return Ok(text + "To add hosts or applications, first run:   jeton profile login\n");
    }
    let members = admin.status(CALL_TIMEOUT).await?.members.len();
    if members < RECOMMENDED_MEMBERS && io::stdout().is_terminal() {
        text.push_str(
            "Within an hour, run jeton join on each other host, and paste one of these:\n",
        );
        for _ in members..RECOMMENDED_MEMBERS {
            let invitation = invite::create(admin, CALL_TIMEOUT).await?;
            text.push_str(&format!("  {}\n", invitation.to_text()));
        }
    } else if members < RECOMMENDED_MEMBERS {
        text.push_str("Add each other host:   jeton invite | ssh HOST sudo jeton join -\n");
    }
    text.push_str(
        "Then connect an application:   jeton access url web auth-server --tenant acme\n",
    );
    Ok(text + &operator_profile::renewal_advice(&host.config.client_advertise) + "\n")
}
