//! Tests of a cluster that has formed while an older cluster still exists.

use std::time::Duration;

use jeton_raft::{NodeConfig, ProposeError};
use tokio::time::Instant;

use crate::harness::{Cluster, Family, create_tenant, deadline, done, family, pause, single};

#[tokio::test(flavor = "multi_thread")]
async fn every_member_remembers_an_older_cluster_that_one_of_them_has_met() {
    let (place, older) = single().await;
    done(&older, create_tenant(0)).await;
    let mut double = Cluster::start(3).await;
    double.try_restart_adjusted(0, |config, _| config.join.push(place.addr.clone())).await.unwrap();
    for place in &double.places {
        let file = place.config().data_dir.join("YIELDED");
        let until = deadline();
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

#[tokio::test(flavor = "multi_thread")]
async fn logins_stay_refused_while_the_only_member_that_sees_the_older_cluster_restarts() {
    let (place, older) = single().await;
    done(&older, create_tenant(0)).await;
    let mut younger = Cluster::start(3).await;
    family(&younger.nodes[0]).await;
    let looking = |config: &mut NodeConfig, _: &mut _| config.join.push(place.addr.clone());
    younger.try_restart_adjusted(0, looking).await.unwrap();
    let until = deadline();
    for node in &younger.nodes {
        let log_in = || node.propose(Family::new().create(), deadline());
        while !matches!(log_in().await, Err(ProposeError::OlderCluster { .. })) {
            pause(until).await;
        }
    }

    younger.try_restart_adjusted(0, looking).await.unwrap();
    let restarted = Instant::now();
    while restarted.elapsed() < Duration::from_millis(2_500) {
        for node in &younger.nodes[1..] {
            let login = node.propose(Family::new().create(), deadline()).await;
            assert!(matches!(login, Err(ProposeError::OlderCluster { .. })), "{login:?}");
        }
        pause(deadline()).await;
    }
    older.shutdown().await;
    younger.stop().await;
}
