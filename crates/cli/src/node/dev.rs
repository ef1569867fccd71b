//! `jeton dev`: runs one node, or a cluster, without any configuration.

mod control;
mod example_data;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use jeton_client::admin::{IssuerChange, SettingsChange};
use jeton_client::{Client, Config as ClientConfig, Error, Tls};
use jeton_core::text::hex;
use jeton_harness::cluster::{Cluster, ClusterSpec};
use jeton_harness::pki::Pki;
use jeton_harness::scratch::Scratch;
use jeton_server::StartError;
use jeton_server::config::{Layers, Setting, TokenKeys};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::node::server::serve;
use jeton_cli_base::input::flags::default_endpoint;
use jeton_cli_base::input::parse::setting;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{Format, or_dash, print_stderr};
use jeton_cli_base::runtime::unix_signals::UnixSignals;

/// The tenant that `jeton dev` creates. The other commands use it by default.
const TENANT: &str = "default";
/// The id of the preconfigured client of the OAuth endpoints. The client gets a new secret at each
/// start.
const OAUTH_CLIENT: &str = "dev";
/// The audience (`aud`) of the preconfigured resource server, `dev-api`.
const AUDIENCE: &str = "https://api";
/// Timeout for a node to become ready, and for the election of a leader.
const NODE_READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The arguments of `jeton dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// The number of nodes. The first one listens at --listen, and the others at free ports.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=7))]
    pub nodes: u8,
    /// Create some logins to look at: active, stolen, revoked and suspended ones.
    #[arg(long)]
    pub example_data: bool,
    /// Keep the data in this directory, instead of a temporary one that is deleted with the node.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The address for clients. Port 0: any free port.
    #[arg(long, value_name = "HOST:PORT", default_value_t = default_endpoint())]
    pub listen: String,
    /// Use TLS, with certificates that are created for this run alone.
    #[arg(long)]
    pub tls: bool,
    /// The public keys of an authorization server, as a JWK set. Its signed access tokens can then
    /// be introspected and revoked, too.
    #[arg(long, value_name = "FILE")]
    pub access_token_keys: Option<PathBuf>,
    /// Any other setting, by its name in the configuration; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
    /// Which events are logged, for example info or debug.
    #[arg(long, value_name = "FILTER", default_value = "warn")]
    pub log_filter: String,
    /// Let a test program control the nodes. Reads the commands "leader", "kill ADDRESS" and
    /// "restart" from standard input, responds in JSON, and stops when the input is closed.
    #[arg(long, conflicts_with = "data_dir")]
    pub control: bool,
}

/// Starts a development node or cluster, and runs until it is stopped.
pub async fn run(args: DevArgs, format: Format) -> anyhow::Result<Exit> {
    // Install the signal handlers before creating anything that needs cleanup.
    let stop_signals = UnixSignals::termination_except_sighup()?;

    // Reject `--set` for the settings that have a flag of their own.
    for (key, _) in &args.settings {
        let flag = match key.replace('-', "_").as_str() {
            "client_listen" => "--listen",
            "data_dir" => "--data-dir",
            _ => continue,
        };
        return Err(UsageError::error(format!("--set {key}: use {flag}")));
    }

    let listen_address = if args.listen.ends_with(":0") {
        jeton_harness::ports::free_address()?.to_string()
    } else {
        args.listen.clone()
    };

    let secret = random_secret()?;
    let clients = gateway_clients(&secret);
    let keys = args.access_token_keys.iter();
    let keys =
        keys.map(|file| TokenKeys { tenant: TENANT.to_owned(), file: file.clone(), issuer: None });
    let keys = Setting::to_toml(&keys.collect::<Vec<_>>());
    let flags = [
        ("access-token-keys", keys.as_str()),
        ("gateway-clients", clients.as_str()),
        ("reflection", "true"),
        ("console", "true"),
        ("receiver-hosts", "127.0.0.1:*,localhost:*"),
        ("log-filter", &args.log_filter),
    ];
    let flags = flags.map(|(key, value)| (key.to_owned(), value.to_owned())).into();

    let setup = DevSetup { args, format, listen_address, secret, flags };
    if setup.args.nodes == 1 && !setup.args.control {
        run_node(setup, stop_signals).await
    } else {
        run_cluster(setup, stop_signals).await
    }
}

/// The configuration of `jeton dev`, whether it runs a single node or a cluster.
struct DevSetup {
    args: DevArgs,
    format: Format,
    listen_address: String,
    secret: String,
    /// The default settings of all nodes, which `--set` overrides.
    flags: Vec<(String, String)>,
}

/// Runs each node as a process of its own, so that the user can kill one.
async fn run_cluster(setup: DevSetup, mut stop_signals: UnixSignals) -> anyhow::Result<Exit> {
    let DevSetup { args, format, listen_address, secret, flags } = setup;
    if args.data_dir.is_some() {
        return Err(UsageError::error(
            "--data-dir needs --nodes 1: for a persistent cluster, use jeton server",
        ));
    }

    let first_address = listen_address
        .parse()
        .map_err(|_| UsageError::error("--listen needs an IP address and a port"))?;
    // Check that the port is free. If an unrelated node were listening there, `jeton dev` would
    // mistake it for the node that it is about to start.
    let bind_result = tokio::net::TcpListener::bind(first_address).await.map(drop);
    bind_result.map_err(|error| {
        UsageError::error(format!("{listen_address}: {error}: choose another --listen"))
    })?;

    // The map keeps the last value of each key, so `--set` overrides the defaults.
    let mut settings = BTreeMap::new();
    for (key, value) in flags.into_iter().chain(args.settings) {
        settings.insert(key.replace('_', "-"), value);
    }
    let mut cluster = Cluster::start(ClusterSpec {
        flags: settings.iter().map(|(key, value)| format!("--{key}={value}").into()).collect(),
        tls: args.tls,
        first_client_address: Some(first_address),
        ..ClusterSpec::small(std::env::current_exe()?, args.nodes.into())
    })?;

    let serve = async {
        cluster.wait_ready(NODE_READY_TIMEOUT).await?;
        prepare_tenant(&listen_address, cluster.authorities(), args.example_data).await?;
        if args.control {
            return control::run_commands(&mut cluster, &secret).await;
        }

        print_stderr(&format!(
            "{} nodes serve. Kill one, and see jeton status. It stays down, since only jeton dev \
             --control restarts nodes. Ctrl-C stops all.",
            args.nodes
        ));
        for (index, address) in cluster.endpoints().into_iter().enumerate() {
            let id = cluster.status(index).await?.node_id;
            let pid = cluster.process(index).pid();
            print_stderr(&format!("  node {id}  {address}  process {}", or_dash(pid)));
        }
        print_stderr(&format!(
            "Their data and logs are in {} until then.",
            cluster.dir().display()
        ));
        print_getting_started(&cluster.endpoints(), &secret, cluster.authorities());
        if format == Format::Json {
            format.print(&control::describe_cluster(&mut cluster, &secret))?;
        }
        // Keep the nodes running until a signal arrives.
        std::future::pending().await
    };

    tokio::select! {
        biased;
        _ = stop_signals.next() => Ok(Exit::Ok),
        result = serve => result,
    }
}

/// Runs a single node inside this process.
async fn run_node(setup: DevSetup, stop_signals: UnixSignals) -> anyhow::Result<Exit> {
    let DevSetup { args, format, listen_address, secret, mut flags } = setup;
    // `_temporary` deletes the temporary directory when this function returns.
    let (data_dir, _temporary) = match &args.data_dir {
        Some(dir) => (dir.clone(), None),
        None => Scratch::new().map(|scratch| (scratch.path().join("data"), Some(scratch)))?,
    };
    let data_dir = data_dir.display().to_string();

    let node_flags = [
        ("data-dir", data_dir.clone()),
        ("client-listen", listen_address.clone()),
        ("peer-listen", jeton_harness::ports::free_address()?.to_string()),
        ("bootstrap-expect", "1".to_owned()),
    ];
    flags.extend(node_flags.map(|(key, value)| (key.to_owned(), value)));
    let tls_setup = if args.tls { Some(TlsSetup::new()?) } else { None };
    if let Some(tls_setup) = &tls_setup {
        flags.extend_from_slice(&tls_setup.flags);
    }
    flags.extend(args.settings);

    let config = Layers { flags, ..Layers::default() }.load().map_err(StartError::from)?;
    let logging = jeton_server::logging::init(&config.log_filter, config.log_format)
        .map_err(StartError::from)?;

    let authorities = tls_setup.as_ref().map(|tls_setup| tls_setup.ca_file.clone());
    // In a background task, wait until the node is ready, then create the tenant and print usage
    // hints.
    let setup_task = tokio::spawn(async move {
        let authorities = authorities.as_deref();
        if let Err(error) = prepare_tenant(&listen_address, authorities, args.example_data).await {
            return print_stderr(&format!(
                "the tenant {TENANT:?} could not be prepared: {error:#}"
            ));
        }
        let retention = if args.data_dir.is_none() { "gone when it stops" } else { "kept" };
        print_stderr(&format!(
            "One node serves at {listen_address}; its data is in {data_dir}, {retention}. Ctrl-C \
             stops it."
        ));
        print_getting_started(std::slice::from_ref(&listen_address), &secret, authorities);
        if format == Format::Json {
            let node = control::describe_node(&listen_address, Some(std::process::id()), None);
            if let Err(error) = format.print(&control::describe(vec![node], &secret, authorities)) {
                print_stderr(&format!("the node's address could not be printed: {error:#}"));
            }
        }
    });

    // A configuration reload changes nothing, because all settings come from the command line.
    let reload = || {
        info!("nothing to reload: this node has no configuration file");
        None
    };
    let result = serve(config, None, stop_signals, &logging, reload).await;
    setup_task.abort();
    result
}

/// Certificates for one run of the node.
struct TlsSetup {
    /// The TLS settings that make the node use the generated certificates.
    flags: Vec<(String, String)>,
    /// The file with the certificate authority that clients must trust.
    ca_file: PathBuf,
    _scratch: Scratch,
}

impl TlsSetup {
    fn new() -> anyhow::Result<Self> {
        let scratch = Scratch::new()?;
        let pki = Pki::new(scratch.path())?;
        let args = pki.issue_for_node("localhost", scratch.path())?;

        // Convert the `--name value` arguments to pairs of setting and value.
        let text = |arg: &OsString| arg.to_string_lossy().into_owned();
        let pairs = args
            .chunks(2)
            .map(|pair| (text(&pair[0]).trim_start_matches('-').to_owned(), text(&pair[1])));
        let flags = pairs.collect();
        Ok(Self { flags, ca_file: pki.authorities().to_owned(), _scratch: scratch })
    }
}

/// Waits until the node is ready, creates the default tenant if it doesn't exist, and sets the
/// tenant's issuer. Adds the example data if requested.
async fn prepare_tenant(
    endpoint: &str,
    ca_file: Option<&Path>,
    with_examples: bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + NODE_READY_TIMEOUT;
    let mut config = ClientConfig::new([endpoint]);
    if let Some(authorities) = ca_file {
        config = config.tls(Tls::new().authorities(authorities));
    }

    let client = loop {
        match Client::connect(config.clone()).await {
            Ok(client) => break client,
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => sleep(READY_POLL_INTERVAL).await,
        }
    };

    match client.admin().create_tenant(TENANT, SettingsChange::new(), deadline).await {
        Ok(_) | Err(Error::Failed { code: "ALREADY_EXISTS", .. }) => {}
        Err(error) => return Err(error.into()),
    }

    let scheme = if ca_file.is_some() { "https" } else { "http" };
    let change = IssuerChange::new().url(&format!("{scheme}://{endpoint}"));
    // Retry until the deadline, because a new node briefly rejects `set_issuer` even after it has
    // become ready.
    while let Err(error) = client.admin().set_issuer(TENANT, &change, deadline).await {
        if Instant::now() > deadline {
            return Err(error.into());
        }
        sleep(READY_POLL_INTERVAL).await;
    }

    if with_examples {
        example_data::create(&client.tenant(TENANT)?).await?;
    }
    Ok(())
}

/// Returns 256 random bits in hexadecimal digits.
fn random_secret() -> anyhow::Result<String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|_| anyhow::anyhow!("the operating system returned no random bytes"))?;
    Ok(hex::encode(&bytes))
}

/// Returns a value for the setting `gateway_clients` that defines three OAuth clients:
///
/// - [`OAUTH_CLIENT`], which authenticates with `secret`, and may revoke and introspect any token
/// - a resource server, which also authenticates with `secret`
/// - a public client, which has no secret
fn gateway_clients(secret: &str) -> String {
    let hash = hex::encode(&Sha256::digest(secret));
    format!(
        "[{{ id = \"{OAUTH_CLIENT}\", tenant = \"{TENANT}\", secret_sha256 = \"{hash}\", \
         revoke = \"any\", introspect = \"any\", access_token_kind = \"access_token\" }}, \
         {{ id = \"{OAUTH_CLIENT}-api\", tenant = \"{TENANT}\", secret_sha256 = \"{hash}\", \
         kind = \"resource_server\", audience = \"{AUDIENCE}\", \
         access_token_kind = \"access_token\" }}, \
         {{ id = \"{OAUTH_CLIENT}-app\", tenant = \"{TENANT}\", kind = \"public\" }}]"
    )
}

fn print_getting_started(endpoints: &[String], secret: &str, authorities: Option<&Path>) {
    let endpoint = &endpoints[0];
    // With several nodes or TLS, the connection flags are long. The examples then save them in a
    // profile first.
    let needs_profile = endpoints.len() > 1 || authorities.is_some();
    let mut endpoint_flag = if *endpoint == default_endpoint() && !needs_profile {
        String::new()
    } else {
        format!(" --endpoint {}", endpoints.join(","))
    };

    let mut scheme = "http";
    let mut curl_flag = String::new();
    if let Some(authorities) = authorities {
        let file = authorities.display();
        endpoint_flag.push_str(&format!(" --tls-ca {file}"));
        scheme = "https";
        curl_flag = format!(" --cacert {file}");
    }

    // Print the CA file beside the URL, because most Redis libraries take it as a separate option.
    let redis = match authorities {
        Some(authorities) => {
            format!("rediss://{endpoint}   trusting {}", authorities.display())
        }
        None => format!("redis://{endpoint}"),
    };

    let mut profile = String::new();
    if needs_profile {
        profile = format!("  jeton profile set dev{endpoint_flag}\n");
        endpoint_flag = " --profile dev".to_owned();
    }

    print_stderr(&format!(
        "\nTry it in another shell:\n{profile}\
         \x20 jeton status{endpoint_flag}\n\
         \x20 jeton token create{endpoint_flag} --subject alice --client web\n\
         \x20 jeton token rotate{endpoint_flag} --client web <TOKEN>   twice: one successor\n\
         \x20 jeton revoke{endpoint_flag} --subject alice\n\
         \x20 jeton why{endpoint_flag} alice\n\
         \n\
         See who is logged in, in a browser:\n\
         \x20 {scheme}://{endpoint}/console\n\
         \n\
         Sessions, locks and counters, for any Redis library:\n\
         \x20 REDIS_URL={redis}\n\
         \n\
         OAuth (RFC 7009, RFC 7662), as the client {OAUTH_CLIENT}, until it stops:\n\
         \x20 SECRET={secret}\n\
         \x20 curl{curl_flag} -u {OAUTH_CLIENT}:$SECRET -d token=<TOKEN> \
         {scheme}://{endpoint}/oauth2/introspect\n\
         \x20 curl{curl_flag} -u {OAUTH_CLIENT}:$SECRET -d token=<TOKEN> \
         {scheme}://{endpoint}/oauth2/revoke"
    ));
}
