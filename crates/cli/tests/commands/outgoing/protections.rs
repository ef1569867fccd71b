//! Tests that a node reports insecure configurations, and explains why it rejects a certificate.

use tempfile::TempDir;
use tokio::process::Command;

use super::{Node, read_log};
use crate::{jeton, stderr_text};

/// Creates a directory with a CA, the certificate `node`, and the revoked certificate `stolen`.
pub async fn certificates() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let steps = [
        "authority",
        "client web --to stolen",
        "revoke stolen/cert.pem",
        "node 127.0.0.1 --to node",
    ];
    for step in steps {
        let mut pki = Command::new(env!("CARGO_BIN_EXE_jeton"));
        let output = pki.arg("pki").args(step.split(' ')).current_dir(&dir).output().await.unwrap();
        assert!(output.status.success(), "{step}: {}", stderr_text(&output));
    }
    dir
}

#[tokio::test]
async fn caller_with_a_revoked_certificate_gets_an_error_that_names_the_cause() {
    let dir = certificates().await;
    let flags = "--client-tls require --client-tls-certificate node/cert.pem \
                 --client-tls-key node/key.pem --client-tls-authorities node/ca.pem";
    let node = Node::start(dir.path(), flags, "").await;

    let root = dir.path().display();
    let tls = format!(
        "--tls-ca {root}/stolen/ca.pem --tls-cert {root}/stolen/cert.pem --tls-key \
         {root}/stolen/key.pem"
    );
    for command in ["cluster status", "token count --subject alice"] {
        let refused =
            stderr_text(&jeton(&format!("{command} {tls} --timeout 3s"), &node.address).await);
        assert!(refused.contains("certificate, which was revoked"), "{command}: {refused}");
    }
}

#[tokio::test]
async fn redis_authentication_mistakes_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), "", "").await;
    assert_eq!(node.wait_for_problems(&[]).await["unprotected"], serde_json::json!([]));

    // Without access control, the node accepts any Redis password, and warns about that.
    let responses = node.send("*2\r\n$4\r\nAUTH\r\n$4\r\nhush\r\n*1\r\n$4\r\nQUIT\r\n").await;
    assert_eq!(responses, "+OK\r\n+OK\r\n");
    let report = node.wait_for_problems(&[]).await;
    assert!(report["unprotected"][0].as_str().unwrap().contains("any password"), "{report}");
    node.wait_for_metric("jeton_unprotected{what=\"redis_password\"} 1").await;
    assert!(
        read_log(dir.path()).contains("any password") && !read_log(dir.path()).contains("hush")
    );

    // `AUTH` with a misspelt Redis user name adds a second warning to the warning about the
    // unchecked password.
    for (user, findings) in [("default", 1), ("defualt", 2)] {
        let auth = format!("*3\r\n$4\r\nAUTH\r\n$7\r\n{user}\r\n$1\r\nx\r\n*1\r\n$4\r\nQUIT\r\n");
        assert_eq!(node.send(&auth).await, "+OK\r\n+OK\r\n");
        assert_eq!(
            node.wait_for_problems(&[]).await["unprotected"].as_array().unwrap().len(),
            findings
        );
    }
    node.wait_for_metric("jeton_unprotected{what=\"redis_user\"} 1").await;
}
