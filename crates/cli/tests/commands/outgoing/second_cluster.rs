//! Tests that a cluster rejects requests that are meant for another cluster.

use super::{Node, wait_until};
use crate::{jeton, json, stderr_text};

const REDIS_GET_REQUEST: &str = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nQUIT\r\n";

#[tokio::test]
async fn newer_cluster_stops_serving_after_discovering_older_cluster() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let older = Node::start(dirs[0].path(), "", "").await;
    let younger = Node::start(dirs[1].path(), "", "").await;
    for node in [&older, &younger] {
        json("tenant create default", &node.address).await;
    }

    // A request whose header names another cluster is rejected.
    let request = "POST /v1/none HTTP/1.1\r\nHost: node\r\nJeton-Cluster: 00\r\n\
                   Connection: close\r\n\r\n";
    assert!(younger.send(request).await.contains("OTHER_CLUSTER"));

    // Restart the newer cluster's node with `--join`, so that it discovers the older cluster.
    younger.kill().await;
    let flags = format!("--bootstrap-expect 0 --join {}", older.peer);
    let younger = Node::start(dirs[1].path(), &flags, "").await;
    wait_until("the newer cluster stops serving", async || {
        younger.send(REDIS_GET_REQUEST).await.starts_with("-CLUSTERDOWN")
    })
    .await;

    let refused = stderr_text(&jeton("revoke --subject ann --timeout 3s", &younger.address).await);
    assert!(refused.contains("an older cluster"), "{refused}");
    let (status, _) = json("cluster status", &younger.address).await;
    assert!(status.to_string().contains(&younger.peer), "{status}");

    // A client that knows both addresses must always write to the older cluster.
    for _ in 0..4 {
        let both = format!("{},{}", younger.address, older.address);
        json("token create --subject ann --client web", &both).await;
    }
    assert_eq!(json("token count --subject ann", &older.address).await.0["families"], 4);
}

#[tokio::test]
async fn newer_cluster_with_logins_serves_reads_until_older_cluster_has_logins() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // Start two separate clusters of one node each. `stray_node` is the older cluster and stays
    // without logins for now. `production_node` is the newer cluster and gets logins.
    let stray = Node::start(dirs[0].path(), "", "").await;
    let real = Node::start(dirs[1].path(), "", "").await;
    for node in [&stray, &real] {
        json("tenant create default", &node.address).await;
    }
    json("token create --subject ann --client web", &real.address).await;
    json("oauth-client set web --tenant default --public", &real.address).await;
    json("tenant rotate-key default", &real.address).await;
    let token = json("token create --subject eve --client web", &real.address).await.0;

    // After it discovers the empty older cluster, the newer cluster still serves reads.
    real.kill().await;
    let flags = format!("--bootstrap-expect 0 --join {}", stray.peer);
    let real = Node::start(dirs[1].path(), &flags, "").await;
    real.wait_for_problems(&["older_cluster"]).await;
    assert_eq!(json("token count --subject ann", &real.address).await.0["families"], 1);

    // While the newer cluster knows of the older cluster, it must reject every write that could be
    // a logout. Such a logout would take effect in only one of the two clusters.
    for command in ["DEL a", "GETDEL a", "EXPIRE a 0", "FLUSHDB", "SET a out"] {
        let args: Vec<_> =
            command.split(' ').map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
        let request = format!("*{}\r\n{}*1\r\n$4\r\nQUIT\r\n", args.len(), args.concat());
        let reply = real.send(&request).await;
        assert!(reply.starts_with('-') && reply.contains("an older cluster"), "{command}: {reply}");
    }

    let form = format!("client_id=web&token={}", token["token"].as_str().unwrap());
    let request = format!(
        "POST /oauth2/revoke HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Length: {}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\n\r\n{form}",
        form.len()
    );
    let response = real.send(&request).await;
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");

    for command in [
        "access grant web operator",
        "oauth-client set web --tenant default --public",
        "tenant compromise-key default 1",
    ] {
        let refused = stderr_text(&jeton(command, &real.address).await);
        assert!(refused.contains("only one of two clusters"), "{command}: {refused}");
    }

    // Once both clusters contain logins, the newer cluster stops serving even reads.
    json("token create --subject bob --client web", &stray.address).await;
    wait_until("the newer cluster stops serving", async || {
        real.send(REDIS_GET_REQUEST).await.starts_with("-CLUSTERDOWN")
    })
    .await;
    let file = dirs[1].path().join("data/YIELDED");
    wait_until("the marker file is written", async || file.exists()).await;

    // The node has recorded the older cluster in a file. Because of that file, the node still
    // refuses requests after a restart, even though the older cluster is down.
    stray.kill().await;
    real.kill().await;
    let real = Node::start(dirs[1].path(), "", "").await;
    let report = real.wait_for_problems(&["older_cluster"]).await;
    assert!(real.send(REDIS_GET_REQUEST).await.starts_with("-CLUSTERDOWN"));
    let older = std::fs::read_to_string(&file).unwrap();
    assert!(report.to_string().contains(older.trim()), "{report}");

    // The node serves requests again once the operator marks the older cluster as unrelated, by
    // listing it in `JETON_OTHER_CLUSTERS`.
    real.kill().await;
    let real = Node::start(dirs[1].path(), "", &format!("JETON_OTHER_CLUSTERS={older}")).await;
    assert_eq!(json("token count --subject ann", &real.address).await.0["families"], 1);
}
