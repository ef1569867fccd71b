//! Tests the manual's procedure for skipping a command that crashes all nodes. An older release
//! commits a Redis transaction that exhausts every node's memory. The current build must then log
//! the command's id, and skip the command when it is configured to.
//!
//! Only release 0.2.0 accepts such a transaction.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jeton_client::{Check, Cut, RedisConnection, Validation};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisReply;
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use tokio::time::{Instant, sleep, timeout};

use crate::released;
use crate::tls::shell;
use crate::world::{
    CALL_TIMEOUT, STARTUP_TIMEOUT, TENANT, TestWorld, binary, wait_for_latest_level,
};

const MEMORY_LIMIT_BYTES: u64 = 500_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The command id in the manual's examples, which the test replaces with the real id.
const EXAMPLE_COMMAND_ID: &str = "4711-3-2-1-9f2c41d0";

/// Returns the manual's shell block that starts with `prefix`.
fn manual_shell_block(prefix: &str) -> Result<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/skip-a-command.md");
    let page = std::fs::read_to_string(page)?;
    let mut blocks = page.split("\n```sh\n").skip(1);
    let block = blocks.find(|block| block.starts_with(prefix)).context("no such block")?;
    Ok(block.split("\n```").next().unwrap_or_default().to_owned())
}

/// Writes a script that runs `binary` under a memory limit, and returns its path.
fn write_capped_launcher(binary: &Path, script: PathBuf) -> Result<PathBuf> {
    let run = format!("exec prlimit --data={MEMORY_LIMIT_BYTES} --core=0 {}", binary.display());
    std::fs::write(&script, format!("#!/bin/sh\n{run} \"$@\"\n"))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// Waits until the harmful command has crashed a majority of the nodes, and then kills the
/// remaining node. That node may never crash by itself, because it may never learn that the command
/// is committed.
async fn wait_for_majority_crash(cluster: &mut Cluster) -> Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while (0..3).filter(|node| cluster.process(*node).is_running()).count() > 1 {
        ensure!(Instant::now() < deadline, "nodes still run: {}", cluster.process(0).log_tail(9));
        sleep(POLL_INTERVAL).await;
    }

    let running: Vec<usize> = (0..3).filter(|node| cluster.process(*node).is_running()).collect();
    cluster.kill_together(&running).await.map(drop)
}

async fn connect_redis(cluster: &Cluster, node: usize) -> Result<RedisConnection> {
    let config = cluster.config(vec![cluster.endpoints()[node].clone()]);
    Ok(RedisConnection::log_in(&config, &TenantId::new(TENANT)?).await?)
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn documented_steps_skip_a_command_that_crashes_the_cluster() -> Result<()> {
    let released_binary = released::binary("0.2.0")?;
    let home = tempfile::tempdir()?;
    let dir = home.path();
    shell(dir, "command -v prlimit").await.context("this test needs prlimit of util-linux")?;
    let old_launcher = write_capped_launcher(&released_binary, dir.join("old"))?;
    let new_launcher = write_capped_launcher(&binary()?, dir.join("new"))?;

    let settings = dir.join("jeton.toml");
    let key = dir.join("disk.key");
    std::fs::write(&key, "aTLbQm0R1rV9wq3cJ8yXe5uKfNhZs7Pd2GvB4oWiE6M=")?;
    let keys = format!("file:{}", key.display());
    let text = format!("state_memory_bytes = 50000000\nencryption_keys = [\"{keys}\"]\n");
    std::fs::write(&settings, text)?;
    let flags = vec!["--config".into(), settings.clone().into()];
    let mut world =
        TestWorld::start(ClusterSpec { flags, ..ClusterSpec::small(old_launcher, 3) }).await?;

    let active_family = world.create_families("alice", 1).await?.remove(0);
    let revoked_family = world.create_families("mallory", 1).await?.remove(0);
    world.tenant()?.revoke_where(Cut::of_subject("mallory"), CALL_TIMEOUT).await?;

    let mut app = connect_redis(&world.cluster, world.cluster.leader(CALL_TIMEOUT).await?).await?;
    let args = |args: &[&str]| args.iter().map(ToString::to_string).collect::<Vec<_>>();
    // Retry, because the cluster may not yet be at the level that supports Redis keys.
    let set = [args(&["SET", "template", &"x".repeat(250_000)])];
    let store_template = async {
        while matches!(app.ask(&set).await?[..], [RedisReply::Error(_)]) {
            sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    timeout(CALL_TIMEOUT, store_template).await??;

    // 9,000 copies of 250 KB far exceed the memory limit.
    let mut transaction = vec![args(&["MULTI"])];
    transaction.extend((0..9_000).map(|n| args(&["COPY", "template", &n.to_string()])));
    transaction.push(args(&["EXEC"]));
    // The node crashes before it replies, or reports that the outcome is unknown.
    let reply = app.ask(&transaction).await.map(|mut replies| replies.pop());
    ensure!(matches!(reply, Err(_) | Ok(Some(RedisReply::Error(_)))), "EXEC succeeded");
    let cluster = &mut world.cluster;
    wait_for_majority_crash(cluster).await?;

    // The current build also crashes when it applies the harmful command, but it logs that
    // command's id.
    (0..3).try_for_each(|node| cluster.upgrade(node, &new_launcher))?;
    wait_for_majority_crash(cluster).await?;

    // A node may crash before its watchdog thread has logged which command exhausted the memory. In
    // that case the node logs the command at its next start, so start all nodes once more.
    (0..3).try_for_each(|node| cluster.restart(node))?;
    wait_for_majority_crash(cluster).await?;

    // Find the id of the harmful command with the manual's shell commands. `journalctl` is replaced
    // by a shell function that prints the nodes' logs.
    let journalctl_stub =
        format!("journalctl() {{ cat {}/node-*/log; }}\n", cluster.dir().display());
    let lines =
        shell(dir, &format!("{journalctl_stub}{}", manual_shell_block("journalctl")?)).await?;
    println!("{lines}");
    let line = lines.lines().last().unwrap_or_default();
    let id = line.split_whitespace().find_map(|word| word.strip_prefix("command="));
    let id = id.with_context(|| format!("no id in {line}"))?;

    let fields = ["index=", "term=", "place=", "operation=\"run_keys\"", "tenant=\"acme\""];
    ensure!(fields.iter().all(|field| line.contains(field)), "{line}");
    ensure!(!lines.contains("template"), "the log reveals a key name: {lines}");

    // Run the manual's commands once, because all nodes share one settings file. `systemctl` is a
    // stub, because the test restarts the nodes itself.
    let skip_script = manual_shell_block("sed")?.replace(EXAMPLE_COMMAND_ID, id);
    let skip_script = skip_script.replace("/etc/jeton.toml", &settings.display().to_string());
    shell(dir, &format!("systemctl() {{ :; }}\n{skip_script}")).await?;
    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_ready(STARTUP_TIMEOUT).await?;
    wait_for_latest_level(cluster).await?;

    let endpoints = format!("export JETON_ENDPOINTS={}\n", cluster.endpoints().join(","));
    let check = endpoints + &manual_shell_block("jeton cluster check")?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    while let Err(error) = shell(dir, &check).await {
        ensure!(Instant::now() < deadline, "{error:#}");
        sleep(POLL_INTERVAL).await;
    }

    let lines =
        shell(dir, &format!("{journalctl_stub}journalctl | grep 'skips a command'")).await?;
    ensure!(lines.contains(id) && lines.contains("repeat that"), "{lines}");

    // After being killed, the nodes apply the log entry with the harmful command again. They must
    // still skip that command, although the setting that named it has been removed.
    cluster.kill_together(&[0, 1, 2]).await?;
    shell(dir, "sed -i '/^skip_commands/d' jeton.toml").await?;

    let index = id.split('-').next().unwrap_or_default();
    let inspect = manual_shell_block("jeton inspect")?.replace("4711", index);
    let inspect = inspect.replace("/var/lib/jeton", &cluster.data_dir(0).display().to_string());
    let inspect_output = shell(dir, &format!("{inspect} --encryption-keys {keys}")).await?;
    ensure!(
        inspect_output.lines().any(|line| line.starts_with(id) && line.ends_with("skipped")),
        "{inspect_output}"
    );

    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_ready(STARTUP_TIMEOUT).await?;

    // Every node still has the data from before the skipped transaction, and has none of the keys
    // that the transaction would have created.
    for node in 0..3 {
        let tenant = world.tenant_on(node)?;
        for (family, is_active) in [(&active_family, true), (&revoked_family, false)] {
            let read = tenant.validate(&family.token, Check::new(), CALL_TIMEOUT).await?;
            ensure!(matches!(read, Validation::Active(_)) == is_active, "node {node}: {read:?}");
        }
        let exists = [args(&["EXISTS", "template"]), args(&["EXISTS", "0", "8999"])];
        let exists_replies = connect_redis(&world.cluster, node).await?.ask(&exists).await?;
        ensure!(exists_replies == [RedisReply::Int(1), RedisReply::Int(0)], "{exists_replies:?}");
    }

    // Wait until all nodes report the same digest for a position after a new write.
    let write_position = world.create_families("bob", 1).await?[0].position;
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let mut digests = Vec::new();
        for node in 0..3 {
            let status = world.cluster.status(node).await.ok();
            digests.extend(status.and_then(|status| status.digests.into_iter().max()));
        }
        if digests.len() == 3
            && digests.iter().all(|digest| digest.0 > write_position && *digest == digests[0])
        {
            return world.cluster.stop_all(CALL_TIMEOUT).await;
        }
        ensure!(Instant::now() < deadline, "the digests differ: {digests:?}");
        sleep(POLL_INTERVAL).await;
    }
}
