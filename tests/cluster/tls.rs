//! Sets up TLS and access control, both with the manual's commands and on a running cluster.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::admin::Identity;
use jeton_client::{ApiKey, Client, Config, NewFamily, OsEntropy, Role, Rotation, Tls};
use jeton_nodes::cluster::ClusterSpec;
use jeton_nodes::node::NodePlace;
use jeton_nodes::ports::free_address;
use jeton_pki::{Authority, CertificatePurpose};
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::world::{
    CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld, binary, rotate_context,
};

const DAY: Duration = Duration::from_secs(86_400);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the code blocks of the manual's section "Three nodes with TLS", in order.
fn manual_code_blocks() -> Result<Vec<String>> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/tls.md");
    let page = std::fs::read_to_string(page)?;
    let section = page.split("\n## ").find(|section| section.starts_with("Three nodes with TLS"));
    let section = section.context("the page has no such section")?;
    let code_blocks = section.split("\n```").skip(1).step_by(2);
    Ok(code_blocks
        .map(|block| block.split_once('\n').map_or("", |(_, text)| text).to_owned())
        .collect())
}

/// Runs a Bash script in `dir`, and returns its stdout.
pub async fn shell(dir: &Path, lines: &str) -> Result<String> {
    let binary = binary()?;
    let script = format!("set -euo pipefail\njeton() {{ {} \"$@\"; }}\n{lines}", binary.display());
    let mut bash = Command::new("bash");
    let output = bash.arg("-c").arg(script).current_dir(dir).stdin(Stdio::null()).output().await?;

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let stdout = text(&output.stdout);
    let errors = text(&output.stderr);
    ensure!(output.status.success(), "{lines}\n{stdout}{errors}");
    Ok(stdout)
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_tls_setup_admits_only_authorized_callers() -> Result<()> {
    let blocks = manual_code_blocks()?;
    let [certificates, settings, operator, caller] = &blocks[..] else {
        bail!("the section has {} blocks", blocks.len());
    };

    let dir = tempfile::tempdir()?;
    let addresses: Vec<_> =
        (0..3).map(|_| Ok((free_address()?, free_address()?))).collect::<Result<_>>()?;
    // Replace the manual's example addresses with this test's loopback addresses.
    let localize = |text: &str| {
        (1..).zip(&addresses).fold(text.to_owned(), |text, (node, (client, _))| {
            let text = text.replace(&format!("10.0.0.{node}:7401"), &client.to_string());
            text.replace(&format!("10.0.0.{node}"), "127.0.0.1")
        })
    };
    shell(dir.path(), &localize(certificates)).await?;

    // Start three nodes with the manual's settings.
    let join: Vec<String> = addresses.iter().map(|(_, peer)| peer.to_string()).collect();
    let mut nodes = Vec::new();
    for (node, (client, peer)) in (1..).zip(&addresses) {
        let home = dir.path().join(format!("node{node}"));
        let config = home.join("jeton.toml");
        let node_settings = settings.replace("/etc/jeton/tls", &home.display().to_string());
        std::fs::write(&config, node_settings)?;
        let config = config.display().to_string();
        let join = join.join(",");
        // Log everything, so that any leaked secret shows up.
        let flags =
            ["--config", &config, "--bootstrap-expect=3", "--join", &join, "--log-filter=trace"];
        let place = NodePlace { data_dir: home.join("data"), client: *client, peer: *peer };
        nodes.push(place.start(&binary()?, &flags, &home.join("log"))?);
    }

    // Wait until the operator can reach the cluster, then run the manual's remaining commands.
    let exports: String = operator
        .lines()
        .filter(|line| line.starts_with("export"))
        .fold(String::new(), |all, line| format!("{all}{line}\n"));
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let status_script = localize(&format!("{exports}jeton access who\njeton cluster status"));
    while let Err(error) = shell(dir.path(), &status_script).await {
        ensure!(Instant::now() < deadline, "{error:#}\n{}", nodes[0].log_tail(20));
        sleep(POLL_INTERVAL).await;
    }

    let shell_output = shell(dir.path(), &localize(&format!("{operator}\n{caller}"))).await?;
    let token = shell_output.split_whitespace().find(|word| word.starts_with("jrt_"));
    let token = token.with_context(|| format!("no token: {shell_output}"))?.to_owned();

    let key = std::fs::read_to_string(dir.path().join("web.key"))?;
    // The cluster must refuse a caller that has no credentials, presents an unknown API key,
    // doesn't use TLS, or lacks the required role.
    for (env_setup, message) in [
        ("unset JETON_TLS_CERT JETON_TLS_KEY", "has access control"),
        (
            "unset JETON_TLS_CERT JETON_TLS_KEY; export JETON_API_KEY=jkey_other",
            "no identity has this",
        ),
        ("unset JETON_TLS_CERT JETON_TLS_KEY JETON_TLS_CA", "speaks TLS only"),
        ("true", "that needs the role auth-server"),
    ] {
        let lines = format!("{exports}{env_setup}\njeton token count --tenant acme --client web");
        let access_error = shell(dir.path(), &localize(&lines)).await.expect_err(env_setup);
        assert!(format!("{access_error:#}").contains(message), "{env_setup}: {access_error:#}");
    }

    // A restart with the certificate of another CA would lock the node out.
    let other_ca =
        "mkdir other; cd other; jeton pki authority; jeton pki node node1.example.com --to node";
    shell(dir.path(), other_ca).await?;
    for node in 1..=3 {
        let home = dir.path().join(format!("node{node}"));
        let other_home = dir.path().join("other/node");
        let mut next_settings = String::new();
        for line in settings.lines() {
            let files = if line.starts_with("peer_tls") { &other_home } else { &home };
            next_settings += &line.replace("/etc/jeton/tls", &files.display().to_string());
            next_settings.push('\n');
        }
        std::fs::write(home.join("jeton.toml"), next_settings)?;
    }
    let can_stop = localize(&format!("{exports}jeton cluster check --can-stop 1 || true"));
    let wait_for_result = async |expected: &str| {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            let result = shell(dir.path(), &can_stop).await?;
            if result.contains(expected) {
                return anyhow::Ok(());
            }
            ensure!(Instant::now() < deadline, "{result}");
            sleep(POLL_INTERVAL).await;
        }
    };
    wait_for_result("with its new peer_tls settings").await?;

    // No secret may appear in the metrics, the logs or the nodes' command lines.
    let scrape = "curl -sS --cacert $JETON_TLS_CA --cert $JETON_TLS_CERT --key $JETON_TLS_KEY \
                   https://10.0.0.1:7401/metrics";
    let metrics = shell(dir.path(), &localize(&format!("{exports}{scrape}"))).await?;
    assert!(metrics.contains("jeton_ready 1"), "{metrics}");

    // Something listens at this peer address, but it is the client port.
    let write_settings = |advertises_client_port: bool| {
        for (node, (client, peer)) in (1..).zip(&addresses) {
            let home = dir.path().join(format!("node{node}"));
            let settings = settings.replace("/etc/jeton/tls", &home.display().to_string());
            let address = if advertises_client_port { client } else { peer };
            let text = format!("peer_advertise = \"{address}\"\n{settings}");
            std::fs::write(home.join("jeton.toml"), text)?;
        }
        anyhow::Ok(())
    };
    write_settings(true)?;
    wait_for_result("changes its peer address").await?;

    // The check also tests new files under the old names, which the nodes haven't read yet.
    write_settings(false)?;
    wait_for_result("OK: node 1 can be stopped").await?;
    shell(dir.path(), "for home in node[123]; do cp -bS .old other/node/*.pem $home; done").await?;
    let result = shell(dir.path(), &can_stop).await?;
    assert!(!result.contains("can be stopped"), "{result}");

    for (node, number) in nodes.iter_mut().zip(1..) {
        let arguments =
            node.pid().map(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")));
        let arguments = arguments.context("the node has exited")??;
        node.stop(CALL_TIMEOUT).await?;
        let log = std::fs::read_to_string(node.log())?;
        assert!(log.contains("TRACE"), "trace logging was not enabled");

        let pem = std::fs::read_to_string(dir.path().join(format!("node{number}/key.pem.old")))?;
        let private_key_line = pem.lines().nth(1).context("a private key")?;
        for secret in [key.trim(), &token, private_key_line] {
            for (location, text) in [("log", &log), ("metrics", &metrics), ("ps", &arguments)] {
                assert!(!text.contains(secret), "a secret is in {location} of node {number}");
            }
        }
    }
    Ok(())
}

/// Background callers that rotate tokens continuously.
struct TlsRotationLoad {
    stop: Arc<AtomicBool>,
    rotation_count: Arc<AtomicU64>,
    callers: Vec<JoinHandle<Result<()>>>,
}

impl TlsRotationLoad {
    async fn start(config: Config, callers: usize) -> Result<Self> {
        let stop = Arc::<AtomicBool>::default();
        let rotation_count = Arc::<AtomicU64>::default();
        let client = Client::connect(config).await?;

        let callers = (0..callers).map(|caller| {
            let stop = Arc::clone(&stop);
            let rotation_count = Arc::clone(&rotation_count);
            let tenant = client.tenant(TENANT);
            tokio::spawn(async move {
                let tenant = tenant?;
                let family = NewFamily::new(format!("user {caller}").as_str(), CLIENT);
                let mut token = tenant.create_family(family, CALL_TIMEOUT).await?.token;
                while !stop.load(Ordering::Relaxed) {
                    match tenant.rotate(&token, rotate_context(), CALL_TIMEOUT).await? {
                        Rotation::Rotated(issued) => token = issued.token,
                        other => bail!("{other:?}"),
                    }
                    rotation_count.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        });
        Ok(Self { callers: callers.collect(), stop, rotation_count })
    }

    /// Waits for 20 more rotations, and stops the callers. Fails if any call failed.
    async fn finish(self) -> Result<()> {
        let rotations_before = self.rotation_count.load(Ordering::Relaxed);
        let deadline = Instant::now() + CALL_TIMEOUT;
        while self.rotation_count.load(Ordering::Relaxed) < rotations_before + 20 {
            ensure!(Instant::now() < deadline, "the callers make no progress");
            sleep(POLL_INTERVAL).await;
        }

        self.stop.store(true, Ordering::Relaxed);
        for caller in self.callers {
            caller.await??;
        }
        Ok(())
    }
}

/// The directory with the certificate, key, CA and settings file that all nodes share.
struct TlsFiles(PathBuf);

impl TlsFiles {
    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(jeton_pki::write(&self.0.join(name), text, true, "")?)
    }

    /// Issues the certificate and key that all nodes share, with one name per node.
    fn issue_certificate(&self, authority: &Authority) -> Result<()> {
        let names = ["one.test", "two.test", "three.test", "localhost", "127.0.0.1"];
        let issued = authority.issue(CertificatePurpose::Node, &names.map(str::to_owned), DAY)?;
        self.write("key.pem", &issued.key)?;
        self.write("cert.pem", &issued.certificate)
    }

    fn write_settings(&self, mode: &str, extra: &str) -> Result<()> {
        let file = |name: &str| self.0.join(name).display().to_string();
        let certificate = file("cert.pem");
        let key = file("key.pem");
        let ca = file("ca.pem");
        let port = |port: &str| {
            format!(
                "{port}_tls = \"{mode}\"\n{port}_tls_certificate = \"{certificate}\"\n\
                 {port}_tls_key = \"{key}\"\n{port}_tls_authorities = \"{ca}\"\n"
            )
        };
        self.write("jeton.toml", &format!("{}{}{extra}", port("client"), port("peer")))
    }
}

async fn restart_all(world: &mut TestWorld) -> Result<()> {
    for node in 0..3 {
        world.cluster.stop(node, CALL_TIMEOUT).await?;
        world.cluster.restart(node)?;
        world.cluster.wait_node_ready(node, Instant::now() + STARTUP_TIMEOUT).await?;
    }
    Ok(())
}

/// Sends SIGHUP, which makes all nodes reload their TLS files.
fn reload_all(world: &mut TestWorld) -> Result<()> {
    for node in 0..3 {
        world.cluster.process(node).send_sighup()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_while_tls_and_access_control_are_enabled_and_the_ca_is_replaced()
-> Result<()> {
    let dir = tempfile::tempdir()?;
    let files = TlsFiles(dir.path().to_owned());
    files.write("jeton.toml", "")?;
    let mut spec = ClusterSpec::small(binary()?, 3);
    spec.flags = ["--config".into(), files.0.join("jeton.toml").into()].to_vec();
    let mut world = TestWorld::start(spec).await?;
    let endpoints = world.cluster.endpoints();
    let plaintext_load = TlsRotationLoad::start(Config::new(endpoints.clone()), 4).await?;

    // Step 1: accept TLS as well as plaintext, and move the callers to TLS.
    let (old_ca, _) = Authority::new("first", DAY)?;
    files.write("ca.pem", old_ca.certificate())?;
    files.issue_certificate(&old_ca)?;
    files.write_settings("prefer", "")?;
    restart_all(&mut world).await?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    while world.cluster.status(0).await?.members.iter().any(|member| member.name.is_none()) {
        ensure!(Instant::now() < deadline, "members have no names");
        sleep(POLL_INTERVAL).await;
    }

    let authorities = files.0.join("ca.pem");
    let with_tls = {
        let tls = Tls::new().authorities(&authorities);
        move |config: Config| config.tls(tls.clone())
    };
    let load = TlsRotationLoad::start(with_tls(Config::new(endpoints.clone())), 4).await?;
    plaintext_load.finish().await?;

    // Step 2: require TLS.
    world.cluster.set_client_configurator(with_tls.clone());
    files.write_settings("require", "")?;
    restart_all(&mut world).await?;

    // Step 3: give the callers an API key, and then enable access control.
    let admin = Client::connect(with_tls(Config::new(endpoints.clone()))).await?.admin();
    let key = ApiKey::random(&OsEntropy)?;
    let mut web = Identity::new("web");
    web.grant(Role::AuthServer, None);
    admin.set_identity(&web, Some((&key, None)), CALL_TIMEOUT).await?;
    let with_api_key = move |config: Config| with_tls(config).api_key(key.clone());
    let authenticated_load =
        TlsRotationLoad::start(with_api_key(Config::new(endpoints.clone())), 4).await?;
    load.finish().await?;

    world.cluster.set_client_configurator(with_api_key.clone());
    files.write_settings("require", "access_control = true\n")?;
    restart_all(&mut world).await?;

    // Step 4: renew the certificate. Then rotate the CA: trust both CAs, switch to a certificate
    // from the new CA, and stop trusting the old one.
    let (new_ca, _) = Authority::new("second", DAY)?;
    let ca_bundle = format!("{}{}", old_ca.certificate(), new_ca.certificate());
    files.issue_certificate(&old_ca)?;
    reload_all(&mut world)?;

    files.write("ca.pem", &ca_bundle)?;
    reload_all(&mut world)?;
    sleep(Duration::from_secs(1)).await;

    files.issue_certificate(&new_ca)?;
    reload_all(&mut world)?;
    sleep(Duration::from_secs(1)).await;

    files.write("ca.pem", new_ca.certificate())?;
    reload_all(&mut world)?;
    sleep(Duration::from_secs(1)).await;

    let new_client = Client::connect(with_api_key(Config::new(endpoints))).await?;
    new_client.admin().status(CALL_TIMEOUT).await?;

    // The nodes must also reconnect to each other with the new certificates.
    restart_all(&mut world).await?;
    authenticated_load.finish().await?;
    Ok(())
}
