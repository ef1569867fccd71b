//! Tests that a cluster rejects requests that are meant for another cluster.

use super::{Node, wait_until};
use crate::{jeton, json, stderr_text};

const REDIS_GET_REQUEST: &str = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nQUIT\r\n";

#[tokio::test]
async fn newer_of_two_clusters_stops_serving_when_they_meet() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let older_cluster_node = Node::start(dirs[0].path(), "", "").await;
    let newer_cluster_node = Node::start(dirs[1].path(), "", "").await;
    for node in [&older_cluster_node, &newer_cluster_node] {
        json("tenant create default", &node.address).await;
    }

    // A request whose header names another cluster is rejected.
    let request = "POST /v1/none HTTP/1.1\r\nHost: node\r\nJeton-Cluster: 00\r\n\
                   Connection: close\r\n\r\n";
    assert!(newer_cluster_node.send(request).await.contains("OTHER_CLUSTER"));

    // Restart the newer cluster's node with `--join`, so that it discovers the older cluster.
    newer_cluster_node.kill().await;
    let flags = format!("--bootstrap-expect 0 --join {}", older_cluster_node.peer);
    let newer_cluster_node = Node::start(dirs[1].path(), &flags, "").await;
    wait_until("the newer cluster stops serving", async || {
        newer_cluster_node.send(REDIS_GET_REQUEST).await.starts_with("-CLUSTERDOWN")
    })
    .await;

    let error_text =
        stderr_text(&jeton("revoke --subject ann --timeout 3s", &newer_cluster_node.address).await);
    assert!(error_text.contains("an older cluster"), "{error_text}");
    let (status, _) = json("cluster status", &newer_cluster_node.address).await;
    assert!(status.to_string().contains(&newer_cluster_node.peer), "{status}");

    // A client that knows both addresses must always write to the older cluster.
    for _ in 0..4 {
        let both_endpoints =
            format!("{},{}", newer_cluster_node.address, older_cluster_node.address);
        json("token create --subject ann --client web", &both_endpoints).await;
    }
    assert_eq!(
        json("token count --subject ann", &older_cluster_node.address).await.0["families"],
        4
    );
}

#[tokio::test]
async fn newer_of_two_clusters_serves_reads_while_only_it_has_logins() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // Start two separate clusters of one node each. `stray_node` is the older cluster and stays
    // without logins for now. `production_node` is the newer cluster and gets logins.
    let stray_node = Node::start(dirs[0].path(), "", "").await;
    let production_node = Node::start(dirs[1].path(), "", "").await;
    for node in [&stray_node, &production_node] {
        json("tenant create default", &node.address).await;
    }
    json("token create --subject ann --client web", &production_node.address).await;
    json("oauth-client set web --tenant default --public", &production_node.address).await;
    json("tenant rotate-key default", &production_node.address).await;
    let token = json("token create --subject eve --client web", &production_node.address).await.0;

    // After it discovers the empty older cluster, the newer cluster still serves reads.
    production_node.kill().await;
    let flags = format!("--bootstrap-expect 0 --join {}", stray_node.peer);
    let production_node = Node::start(dirs[1].path(), &flags, "").await;
    production_node.wait_for_problems(&["older_cluster"]).await;
    assert_eq!(json("token count --subject ann", &production_node.address).await.0["families"], 1);

    // While the newer cluster knows of the older cluster, it must reject every write that could be
    // a logout. Such a logout would take effect in only one of the two clusters.
    for command in ["DEL a", "GETDEL a", "EXPIRE a 0", "FLUSHDB", "SET a out"] {
        let args: Vec<_> =
            command.split(' ').map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
        let request = format!("*{}\r\n{}*1\r\n$4\r\nQUIT\r\n", args.len(), args.concat());
        let reply = production_node.send(&request).await;
        assert!(reply.starts_with('-') && reply.contains("an older cluster"), "{command}: {reply}");
    }

    let form = format!("client_id=web&token={}", token["token"].as_str().unwrap());
    let request = format!(
        "POST /oauth2/revoke HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Length: {}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\n\r\n{form}",
        form.len()
    );
    let response = production_node.send(&request).await;
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");

    for command in [
        "access grant web operator",
        "oauth-client set web --tenant default --public",
        "tenant compromise-key default 1",
    ] {
        let error_text = stderr_text(&jeton(command, &production_node.address).await);
        assert!(error_text.contains("only one of two clusters"), "{command}: {error_text}");
    }

    let lock = jeton("lock run job --timeout 3s -- true", &production_node.address).await;
    assert!(stderr_text(&lock).contains("an older cluster"), "{lock:?}");

    // Once both clusters contain logins, the newer cluster stops serving even reads.
    json("token create --subject bob --client web", &stray_node.address).await;
    wait_until("the newer cluster stops serving", async || {
        production_node.send(REDIS_GET_REQUEST).await.starts_with("-CLUSTERDOWN")
    })
    .await;
    let file = dirs[1].path().join("data/YIELDED");
    wait_until("the marker file is written", async || file.exists()).await;

    // The node has recorded the older cluster in a file. Because of that file, the node still
    // refuses requests after a restart, even though the older cluster is down.
    stray_node.kill().await;
    production_node.kill().await;
    let production_node = Node::start(dirs[1].path(), "", "").await;
    let report = production_node.wait_for_problems(&["older_cluster"]).await;
    assert!(production_node.send(REDIS_GET_REQUEST).await.starts_with("-CLUSTERDOWN"));
    let other_clusters_value = std::fs::read_to_string(&file).unwrap();
    assert!(report.to_string().contains(other_clusters_value.trim()), "{report}");

    // The node serves requests again once the operator marks the older cluster as unrelated, by
    // listing it in `JETON_OTHER_CLUSTERS`.
    production_node.kill().await;
    let production_node =
        Node::start(dirs[1].path(), "", &format!("JETON_OTHER_CLUSTERS={other_clusters_value}"))
            .await;
    assert_eq!(json("token count --subject ann", &production_node.address).await.0["families"], 1);
}
