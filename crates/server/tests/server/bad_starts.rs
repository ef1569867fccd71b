//! Tests that startup errors report the cause, the fix and an exit code.

use jeton_server::config::ConfigError;
use jeton_server::{App, StartError};
use tokio::net::TcpListener;

use crate::test_server::{TestServer, config};

fn error_chain(error: &StartError) -> String {
    let mut message = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        message.push_str(": ");
        message.push_str(&cause.to_string());
        source = cause.source();
    }
    message
}

async fn expect_start_error(config: jeton_server::Config) -> StartError {
    match App::build(config).await {
        Err(error) => error,
        Ok(_) => panic!("the server started unexpectedly"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn error_for_a_port_in_use_contains_the_name_of_its_setting() {
    let occupying_listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = occupying_listener.local_addr().expect("its address");

    for key in ["client_listen", "peer_listen"] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = config(dir.path());
        match key {
            "client_listen" => config.client_listen = addr,
            _ => config.peer_listen = addr,
        }

        let error = expect_start_error(config).await;
        let message = error_chain(&error);
        assert!(matches!(error, StartError::PortInUse { .. }), "{message}");
        assert!(message.contains(&addr.to_string()) && message.contains(key), "{message}");
        assert!(message.contains("choose another port"), "{message}");
        assert_eq!(error.exit_code(), 75);

        let is_dir_empty = dir.path().read_dir().expect("the directory").next().is_none();
        assert!(is_dir_empty, "the data directory must be untouched");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn error_for_a_data_directory_in_use_contains_its_path() {
    let server = TestServer::start().await;
    let error = expect_start_error(config(server.dir.path())).await;
    let message = error_chain(&error);
    assert!(matches!(error, StartError::Node(jeton_raft::StartError::InUse(_))), "{message}");
    assert!(message.contains("in use"), "{message}");
    assert!(message.contains(&server.dir.path().display().to_string()), "{message}");
    assert_eq!(error.exit_code(), 75);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uncreatable_data_directory_is_a_start_error() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let error = expect_start_error(config(&file.path().join("below"))).await;
    let message = error_chain(&error);
    assert!(matches!(error, StartError::Node(_)), "{message}");
    assert_ne!(error.exit_code(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_setting_is_reported_before_anything_is_opened() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.heartbeat_ms = Some(1);

    let error = expect_start_error(config).await;
    assert!(matches!(error, StartError::Config(ConfigError::Invalid { .. })));
    assert!(error_chain(&error).contains("heartbeat_ms is 1"), "{}", error_chain(&error));
    assert_eq!(error.exit_code(), 78);
    assert!(dir.path().read_dir().expect("the directory").next().is_none());
}
