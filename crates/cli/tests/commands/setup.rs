//! Tests the life of a cluster from `jeton init` and `jeton join`. It is one story, because each
//! backup costs a key derivation. `tests/interop/setup` has the long tests, on separate hosts.

#![allow(clippy::unwrap_used, reason = "a test that can't go on has failed")]

mod leaks;
mod learner;
mod site;

use jeton_cli_base::output::time;
use jeton_nodes::setup::{SETUP_TIMEOUT, SetupHost};
use tokio::time::{Instant, sleep};

use super::TEST_TIMEOUT;
use site::{POLL_INTERVAL, Site};

const INIT: &str = "init --recovery-file first.secret --backup-to backups \
    --redis-subjects userId --backup-keep 100";
/// The flag must win over the stored setting, although it has the default value.
const RESTORE: &str = "init --restore backups --recovery-file second.secret --backup-keep 168";
const FINISH: &str = "cluster rekey --dir first --finish";
const LOG_IN: &str = "token create --subject alice --client web";
const NEW_URL: &str = "access url web auth-server --tenant acme";

#[tokio::test]
async fn cluster_is_set_up_repaired_rekeyed_and_restored() {
    let site = Site::new();
    let mut hosts = ["first", "second", "third"].map(|name| site.host(name));
    form_despite_crashes(&site, &mut hosts).await;

    let first_url = site.run(NEW_URL).await;
    let login = site.json(&format!("{LOG_IN} --url {first_url}")).await;
    assert_anonymous_caller_is_refused(&site, &hosts[0]).await;

    replace(&site, &mut hosts[2]).await;
    let verdict = site.wait_on_host(&hosts[2], "cluster check --can-stop", 0).await;
    assert!(
        verdict.contains(&format!("node {} can", node_id(&site, &hosts[2]).await)),
        "{verdict}"
    );
    let token = login["token"].as_str().unwrap();
    site.run(&format!("token validate {token} --url {first_url}")).await;

    let new_urls = rekey(&site, &first_url).await;
    let rekeyed_at_ms = time::now().0;
    let backup = leaks::wait_for_backup(&site, "second.secret").await;
    let verify = format!("backup verify {} --passphrase-file first.secret", backup.path.display());
    site.assert_fails(&verify, "passphrase").await;

    wait_until_backed_up(&site, rekeyed_at_ms).await;
    for host in &mut hosts[1..] {
        host.process().unwrap().kill().await.unwrap();
    }
    // The node itself reports the outage, so it needs no majority to accept the status key.
    let report = site.wait_on_host(&hosts[0], "cluster check -o json", 2).await;
    assert!(report.contains("CRITICAL") && !report.contains("no_answer"), "{report}");
    site.host("spare").ensure_refused(RESTORE, "--drill").await.unwrap();
    hosts[0].process().unwrap().kill().await.unwrap();
    leaks::assert_no_key_is_stored(&site, &hosts, &backup).await;

    for host in &hosts {
        host.erase().unwrap();
    }
    site.erase_profiles();
    hosts[0].set_up(RESTORE, "RESTORED").await.unwrap();
    let settings = std::fs::read_to_string(hosts[0].dir.join("jeton.toml")).unwrap();
    assert!(settings.contains(r#"redis_subjects = ["userId"]"#), "{settings}");
    assert!(!settings.contains("backup_keep"), "{settings}");
    for url in new_urls {
        site.run(&format!("{LOG_IN} --url {url}")).await;
    }

    hosts[0].process().unwrap().kill().await.unwrap();
    hosts[0]
        .ensure_refused(&format!("{RESTORE} --end-credentials"), "with other flags")
        .await
        .unwrap();
}

async fn form_despite_crashes(site: &Site, [first, second, third]: &mut [SetupHost; 3]) {
    first.crash_after("keys", INIT).await.unwrap();
    first.set_up(INIT, "INITIALIZED").await.unwrap();

    let join = site.invite("").await;
    // The first attempt has a wrong address, and the same invitation works with the right one.
    let address = std::mem::replace(&mut second.peer_address, third.peer_address.clone());
    second.crash_after("enrolled", &join).await.unwrap();
    second.peer_address = address;
    second.set_up(&join, "JOINED").await.unwrap();
    third.ensure_refused(&join, &format!("was used by {}", second.peer_address)).await.unwrap();
    // Two voters would be less available than one.
    wait_for_voters(site, 1).await;

    let cancelled_join = site.invite("").await;
    site.run("invite --cancel").await;
    third.ensure_refused(&cancelled_join, "unknown, expired or cancelled").await.unwrap();

    third.set_up(&site.invite("").await, "JOINED").await.unwrap();
    wait_for_voters(site, 3).await;
}

async fn assert_anonymous_caller_is_refused(site: &Site, host: &SetupHost) {
    let connection = format!("--endpoint {} --tls-ca first/keys/ca.pem", host.address);
    site.run(&format!("profile set anonymous {connection}")).await;
    site.assert_fails(&format!("{LOG_IN} --tenant acme --profile anonymous"), "API key").await;
}

/// Replaces the node on `host` with a new one at the same address.
async fn replace(site: &Site, host: &mut SetupHost) {
    let old_node = node_id(site, host).await;
    host.process().unwrap().kill().await.unwrap();
    host.erase().unwrap();

    host.set_up(&site.invite(&format!("--replace {old_node}")).await, "JOINED").await.unwrap();
    assert_ne!(node_id(site, host).await, old_node);
    wait_for_voters(site, 3).await;
}

/// Replaces the shared keys. Returns strings for the new CA: with the old API key, and a new one.
async fn rekey(site: &Site, old_url: &str) -> [String; 2] {
    assert!(site.run(FINISH).await.contains("UNCHANGED"));
    site.run("cluster rekey --dir first --recovery-file second.secret").await;
    site.run(&format!("{LOG_IN} --url {old_url}")).await;
    site.assert_fails("cluster rekey --dir first --recovery-file first.secret", "earlier").await;

    let new_url = site.run(NEW_URL).await;
    let (address, _) = old_url.split_once('?').unwrap();
    let (_, authorities) = new_url.split_once('?').unwrap();

    assert!(site.run(FINISH).await.contains("FINISHED"));
    site.run(&format!("{LOG_IN} --url {new_url}")).await;
    [format!("{address}?{authorities}"), new_url]
}

async fn wait_until_backed_up(site: &Site, unix_ms: u64) {
    let deadline = Instant::now() + SETUP_TIMEOUT;
    loop {
        let status = site.json("cluster status").await;
        let members = status["members"].as_array().unwrap();
        if members.iter().any(|member| member["backup_at_unix_ms"].as_u64() > Some(unix_ms)) {
            return;
        }
        assert!(Instant::now() < deadline, "{status}");
        sleep(POLL_INTERVAL).await;
    }
}

async fn node_id(site: &Site, host: &SetupHost) -> u64 {
    let status = format!("cluster status --profile operator --endpoint {}", host.address);
    site.json(&status).await["node_id"].as_u64().unwrap()
}

async fn wait_for_voters(site: &Site, count: usize) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let status = site.json("cluster status").await;
        let members = status["members"].as_array().unwrap();
        if members.iter().filter(|member| member["role"] != "learner").count() == count {
            return;
        }
        assert!(Instant::now() < deadline, "{status}");
    }
}
