//! Tests that a running node reports what would fail its next start, or new connections.

#![allow(clippy::unwrap_used, reason = "a test that can't go on should say where")]
#![allow(clippy::disallowed_methods, reason = "a test writes and removes an operator's files")]

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_server::{App, Config};
use jeton_tls::TlsMode;
use jeton_wire::pb::admin_v1::browse_service_client::BrowseServiceClient;
use jeton_wire::pb::admin_v1::cluster_service_client::ClusterServiceClient;
use jeton_wire::pb::admin_v1::{CheckpointRequest, GetOverviewRequest};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::test_server::{TestServer, config, with_grpc_timeout};

type Authority = CertifiedIssuer<'static, KeyPair>;

/// Creates a CA. All CAs have the same name.
fn authority(expiry_year: i32) -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(expiry_year, 1, 1);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn issue(dir: &Path, authority: &Authority, usages: &[ExtendedKeyUsagePurpose]) {
    let mut params = CertificateParams::new(["node.example".to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, "node.example");
    params.use_authority_key_identifier_extension = true;
    params.extended_key_usages = usages.to_vec();
    let key = KeyPair::generate().unwrap();
    fs::write(dir.join("cert.pem"), params.signed_by(&key, authority).unwrap().pem()).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
}

/// Starts a node. Also returns a function that acts like SIGHUP.
async fn start(dir: TempDir, config: Config) -> (TestServer, impl Fn()) {
    let mut app = App::build(config.clone()).await.unwrap();
    app.enable_restart_check(Arc::new(move || Ok(config.clone())));
    let reload = app.reloader();
    (TestServer::run(app, dir, None).await, move || reload(None))
}

/// Waits until the text of the node's problems meets `condition`.
async fn wait_for_problems(server: &TestServer, condition: impl Fn(&str) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(25);
    loop {
        let problems = format!("{:?}", server.status().await.problems);
        if condition(&problems) {
            return;
        }
        assert!(Instant::now() < deadline, "{problems}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reports_an_expired_ca_and_a_new_certificate_that_members_would_refuse() {
    let dir = tempfile::tempdir().unwrap();
    let expired_ca = authority(2001);
    let valid_ca = authority(2999);
    fs::write(dir.path().join("ca.pem"), expired_ca.pem() + &valid_ca.pem()).unwrap();
    issue(dir.path(), &expired_ca, &[ServerAuth, ClientAuth]);

    let mut config = config(&dir.path().join("data"));
    config.peer_tls = TlsMode::Require;
    config.peer_tls_certificate = dir.path().join("cert.pem");
    config.peer_tls_key = dir.path().join("key.pem");
    config.peer_tls_authorities = dir.path().join("ca.pem");
    let (server, reload) = start(dir, config).await;
    wait_for_problems(&server, |problems| problems.contains("certificate_ended")).await;

    for usage in [ServerAuth, ClientAuth] {
        // The expired CA is still trusted, but the node no longer depends on it.
        issue(server.dir.path(), &valid_ca, &[ServerAuth, ClientAuth]);
        reload();
        wait_for_problems(&server, |problems| !problems.contains("certificate")).await;

        issue(server.dir.path(), &valid_ca, &[usage]);
        reload();
        wait_for_problems(&server, |problems| problems.contains("refused by other members")).await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overwritten_encryption_key_or_metadata_file_is_reported_until_it_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let key_file = dir.path().join("disk.key");
    fs::write(&key_file, "a".repeat(40)).unwrap();
    let mut config = config(&dir.path().join("data"));
    // The checks don't run the command, but they still cover the other key.
    let command = format!("command:echo {}", "c".repeat(40));
    config.encryption_keys = vec![format!("file:{}", key_file.display()), command];
    config.audit_log = dir.path().join("audit.jsonl");
    let (server, reload) = start(dir, config).await;

    for name in ["disk.key", "data/STAMP", "data/KEYS", "data/state/OWNER"] {
        let path = server.dir.path().join(name);
        let content = fs::read(&path).unwrap();
        fs::write(&path, "b".repeat(40)).unwrap();
        reload();
        wait_for_problems(&server, |problems| problems.contains("restart_fails")).await;

        fs::write(&path, content).unwrap();
        reload();
        wait_for_problems(&server, |problems| !problems.contains("restart_fails")).await;
    }

    let audit_key = server.dir.path().join("data/AUDIT");
    damage(&audit_key, fs::metadata(&audit_key).unwrap().len() - 16);
    reload();
    wait_for_problems(&server, |problems| problems.contains("data/AUDIT")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_file_that_would_fail_the_start_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("data"));
    let (server, reload) = start(dir, config).await;

    for (name, message) in [
        ("SKIPPED", "SKIPPED is damaged"),
        ("DOUBLES", "DOUBLES is damaged"),
        ("log/log-0000000000000009", "the next segment is missing"),
    ] {
        let path = server.dir.path().join("data").join(name);
        fs::write(&path, "nonsense").unwrap();
        reload();
        wait_for_problems(&server, |problems| problems.contains(message)).await;
        fs::remove_file(&path).unwrap();
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn required_audit_log_on_a_full_disk_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&dir.path().join("data"));
    config.audit_log = "/dev/full".into();
    config.audit_log_required = true;
    let (server, _reload) = start(dir, config).await;

    wait_for_problems(&server, |problems| problems.contains("audit_fails")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misspelled_data_dir_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut app = App::build(config(&dir.path().join("data"))).await.unwrap();
    let next_config = config(&dir.path().join("dtaa"));
    app.enable_restart_check(Arc::new(move || Ok(next_config.clone())));
    let reload = app.reloader();
    let server = TestServer::run(app, dir, None).await;

    reload(None);
    wait_for_problems(&server, |problems| problems.contains("dtaa, but its data is in")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_the_listen_address_to_a_port_in_use_is_reported_as_a_problem() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&dir.path().join("data"));
    let mut app = App::build(config.clone()).await.unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    config.client_listen = listener.local_addr().unwrap();
    app.enable_restart_check(Arc::new(move || Ok(config.clone())));
    let reload = app.reloader();
    let server = TestServer::run(app, dir, None).await;

    reload(None);
    wait_for_problems(&server, |problems| problems.contains("client_listen is now")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn advertised_address_where_nothing_listens_is_reported_as_a_problem() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&dir.path().join("data"));
    let mut app = App::build(config.clone()).await.unwrap();
    config.peer_advertise = "127.0.0.1:1".to_owned();
    app.enable_restart_check(Arc::new(move || Ok(config.clone())));
    let server = TestServer::run(app, dir, None).await;

    get_overview(&server, true).await;
    wait_for_problems(&server, |problems| problems.contains("nothing listens there")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_or_damaged_boot_history_is_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("data"));
    let (server, _reload) = start(dir, config).await;
    let file = server.dir.path().join("data/LIVES");
    let content = fs::read(&file).unwrap();

    fs::remove_file(&file).unwrap();
    get_overview(&server, true).await;
    assert_eq!(fs::read(&file).unwrap(), content);

    damage(&file, 12);
    get_overview(&server, true).await;
    assert_eq!(fs::read(&file).unwrap(), content);
    server.stop().await;
}

async fn get_overview(server: &TestServer, check_restart: bool) {
    let request = with_grpc_timeout(GetOverviewRequest { check_restart }, "60S");
    BrowseServiceClient::new(server.channel.clone()).get_overview(request).await.unwrap();
}

/// Fails unless the node starts again on its files.
async fn restart(server: TestServer) {
    let dir = server.stop().await;
    let config = config(&dir.path().join("data"));
    TestServer::start_with(dir, config).await.stop().await;
}

fn damage(path: &Path, offset: u64) {
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[0xa5; 16], offset).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn requested_file_check_finds_and_purges_a_damaged_log_segment() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("data"));
    let (server, _reload) = start(dir, config).await;
    server.create_tenant().await;
    let segment = server.dir.path().join("data/log/log-0000000000000001");
    damage(&segment, 300);

    get_overview(&server, false).await;
    assert!(!format!("{:?}", server.status().await.problems).contains("restart_fails"));

    get_overview(&server, true).await;
    let is_reported = format!("{:?}", server.status().await.problems).contains("restart_fails");
    assert!(is_reported || !segment.exists());

    wait_for_problems(&server, |problems| !problems.contains("restart_fails")).await;
    restart(server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requested_file_check_reports_a_damaged_base_file_that_has_no_other_copy() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("data"));
    let (server, _reload) = start(dir, config).await;
    server.create_tenant().await;
    let request = with_grpc_timeout(CheckpointRequest { base: true }, "60S");
    ClusterServiceClient::new(server.channel.clone()).checkpoint(request).await.unwrap();

    let files = fs::read_dir(server.dir.path().join("data/state")).unwrap();
    let mut paths = files.map(|file| file.unwrap().path());
    let base = paths.find(|path| path.to_string_lossy().contains("/base-0")).unwrap();
    damage(&base, fs::metadata(&base).unwrap().len() / 2);

    get_overview(&server, true).await;
    let problems = format!("{:?}", server.status().await.problems);
    assert!(problems.contains("restart_fails") && problems.contains("base-0"), "{problems}");
    server.stop().await;
}
