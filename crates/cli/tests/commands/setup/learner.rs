//! Tests the failover to a learner. The cluster has one voter, so that no election can interfere.

#![allow(clippy::disallowed_methods, reason = "the test moves a data directory")]

use jeton_nodes::setup::SETUP_TIMEOUT;

use super::site::Site;
use super::{LOG_IN, NEW_URL};

const RECOVER: &str =
    "recover far/old --data-dir far/data --encryption-keys file:far/keys/disk.key";

#[tokio::test]
async fn invited_learner_never_votes_and_its_recovery_keeps_logins_and_logouts() {
    let site = Site::new();
    let [mut voter, mut second, mut far] = ["voter", "second", "far"].map(|name| site.host(name));
    voter.set_up("init --recovery-file secret", "INITIALIZED").await.unwrap();
    far.set_up(&site.invite("--learner").await, "is a learner").await.unwrap();
    // If the learner counted, this third member would make voters of all.
    second.set_up(&site.invite("").await, "votes once").await.unwrap();

    let url = site.run_until_success(NEW_URL).await;
    let ended = site.json(&format!("{LOG_IN} --url {url}")).await;
    site.run(&format!("revoke --subject alice --url {url}")).await;
    let active = site.json(&format!("{LOG_IN} --url {url}")).await;
    site.run_until_success(&format!("revoke --subject bob --wait-all --url {url}")).await;
    super::wait_for_voters(&site, 1).await;
    let learner = super::node_id(&site, &far).await;
    site.assert_fails(&format!("invite --replace {learner}"), "add --learner").await;

    far.process().unwrap().stop(SETUP_TIMEOUT).await.unwrap();
    voter.process().unwrap().kill().await.unwrap();
    second.process().unwrap().kill().await.unwrap();
    std::fs::rename(far.dir.join("data"), far.dir.join("old")).unwrap();
    let addresses = format!("--peer-address {} --client-address {}", far.peer_address, far.address);
    site.run(&format!("{RECOVER} {addresses}")).await;
    far.process().unwrap().restart().unwrap();

    let [validate_active, validate_ended] = [active, ended].map(|login| {
        format!("token validate {} -o json --url {url}", login["token"].as_str().unwrap())
    });
    site.run_until_success(&validate_active).await;
    let refusal = site.output(&validate_ended).await;
    assert!(String::from_utf8_lossy(&refusal.stdout).contains("REVOKED"), "{refusal:?}");
}
