//! A cluster that has formed beside an older one.

use crate::harness::{Cluster, create_tenant, deadline, done, pause, single};

#[tokio::test(flavor = "multi_thread")]
async fn every_member_remembers_an_older_cluster_that_one_of_them_has_met() {
    let (place, older) = single().await;
    done(&older, create_tenant(0)).await;
    let mut double = Cluster::start(3).await;
    double.try_restart_adjusted(0, |config, _| config.join.push(place.addr.clone())).await.unwrap();
    for place in &double.places {
        let (file, until) = (place.config().data_dir.join("YIELDED"), deadline());
        while !file.exists() {
            pause(until).await;
        }
    }

    older.shutdown().await;
    double.nodes[0].shutdown().await;
    for at in [1, 2] {
        double.restart(at).await;
        let why = double.nodes[at].why_it_is_a_double().unwrap();
        assert!(why.contains(&older.cluster().to_string()), "{why}");
    }

    for at in 0..3 {
        let accepted = double.try_restart_adjusted(at, |config, _| {
            config.other_clusters = vec![older.cluster()];
        });
        accepted.await.unwrap();
    }
    for node in &double.nodes {
        node.wait_ready(deadline()).await.unwrap();
        assert_eq!(node.why_it_is_a_double(), None);
    }
    double.stop().await;
}
