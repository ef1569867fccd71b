//! Tests of mixed-release clusters. The highest level that all members support is in force, and a
//! node that doesn't support it is rejected. The releases are simulated: each node reports, and
//! applies, the level that the test sets.

use std::error::Error as _;
use std::time::Duration;

use jeton_core::level::Level;
use jeton_raft::{Health, Member, MembersError, Node, Seams, StartError};
use tokio::time::Instant;

use crate::harness::{Cluster, Place, WAIT, deadline, family, pause};

/// Long enough for the leader to collect all members' levels and reevaluate the cluster's level.
const A_WHILE: Duration = Duration::from_secs(3);

fn knowing(level: u32) -> impl Fn(usize, &mut Seams) {
    move |_, seams| seams.level = Level(level)
}

async fn risen(cluster: &Cluster, level: u32) {
    let until = deadline();
    while cluster.nodes.iter().any(|node| node.status().level != Level(level)) {
        pause(until).await;
    }
}

/// Starts an empty node that waits to be added.
async fn waiting(level: u32) -> (Place, tokio::task::JoinHandle<Node>) {
    let (place, listener) = Place::new().await;
    let mut config = place.config();
    config.bootstrap_expect = 0;
    let seams = Seams { level: Level(level), ..place.seams(Some(listener)) };
    (place, tokio::spawn(async move { Node::start(config, seams).await.unwrap() }))
}

/// Adds a learner, retrying until it is added or rejected because of its level.
async fn add(cluster: &Cluster, place: &Place) -> Result<u64, String> {
    let member = Member { peer_addr: place.addr.clone(), client_addr: String::new() };
    let until = deadline();
    loop {
        let leader = &cluster.nodes[cluster.leader().await];
        match leader.add_learner(member.clone(), deadline()).await {
            Ok(id) => return Ok(id),
            Err(MembersError::Refused(words)) if words.contains("level") => return Err(words),
            // The new node may not be listening yet, or the leader has just changed.
            Err(_) => pause(until).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_level_rises_with_the_last_member_and_stays() {
    let mut cluster = Cluster::start_seamed(3, |at, seams| {
        seams.level = Level(if at == 2 { 0 } else { 3 });
    })
    .await;
    family(&cluster.nodes[0]).await;
    let until = Instant::now() + A_WHILE;
    while Instant::now() < until {
        let levels = cluster.nodes.iter().map(|node| node.status().level.0);
        assert_eq!(levels.max(), Some(0), "one of them knows nothing of it");
        pause(deadline()).await;
    }
    // A learner limits the level just as a voter does.
    let (place, starting) = waiting(1).await;
    add(&cluster, &place).await.unwrap();
    let learner = starting.await.unwrap();
    cluster.restart_seamed(2, knowing(3)).await;
    risen(&cluster, 1).await;
    let leader = cluster.nodes[cluster.leader().await].status();
    let known = leader.members.iter().map(|member| member.health.level);
    assert_eq!(known.max(), Some(Some(3)), "{:?}", leader.members);
    let of = |id| leader.members.iter().find(|member| member.id == id).unwrap().health.level;
    assert_eq!(of(learner.id()), Some(1));
    cluster.nodes[cluster.leader().await].remove(learner.id(), deadline()).await.unwrap();
    learner.shutdown().await;
    risen(&cluster, 3).await;

    // The level is part of the state: a node knows it before it reaches another one, and so does a
    // node that gets a base file.
    for at in 0..3 {
        cluster.restart_seamed(at, knowing(3)).await;
        assert_eq!(cluster.nodes[at].status().level, Level(3));
    }
    let leader = cluster.leader().await;
    cluster.nodes[leader].rebase().await.unwrap();
    let (place, starting) = waiting(3).await;
    add(&cluster, &place).await.unwrap();
    let fed = starting.await.unwrap();
    fed.wait_ready(deadline()).await.unwrap();
    assert!(fed.status().base.is_some(), "it was not sent a base file");
    assert_eq!(fed.status().level, Level(3));
    fed.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_knows_less_than_is_in_force_does_not_join() {
    let cluster = Cluster::start_seamed(1, knowing(2)).await;
    risen(&cluster, 2).await;
    let (place, starting) = waiting(1).await;
    let words = add(&cluster, &place).await.unwrap_err();
    assert!(words.contains("knows levels up to 1, and level 2 is in force"), "{words}");
    assert!(words.contains("the release that the members run"), "{words}");
    assert!(!place.dir.path().join("data/STAMP").exists(), "it was stamped");
    assert_eq!(cluster.nodes[0].status().members.len(), 1);
    starting.abort();
    cluster.stop().await;
}

/// Starts the node at `index` as a release that supports levels up to `level`.
async fn start(cluster: &Cluster, at: usize, level: u32) -> Result<Node, StartError> {
    let mut config = cluster.places[at].config();
    config.bootstrap_expect = cluster.places.len();
    config.join = cluster.join();
    let until = deadline();
    loop {
        let seams = Seams { level: Level(level), ..cluster.places[at].seams(None) };
        match Node::start(config.clone(), seams).await {
            // A task of the stopped node may still hold the directory lock.
            Err(StartError::InUse(_)) => pause(until).await,
            started => return started,
        }
    }
}

/// Returns why a node fails, either when it opens its state or when it replays its log.
async fn why_it_stops(started: Result<Node, StartError>) -> String {
    let node = match started {
        Ok(node) => node,
        Err(error) => {
            let mut words = error.to_string();
            let mut cause = error.source();
            while let Some(next) = cause {
                words = format!("{words}: {next}");
                cause = next.source();
            }
            return words;
        }
    };
    let mut health = node.health();
    let failed = health.wait_for(|health| matches!(health, Health::Failed(_)));
    let failed = tokio::time::timeout(WAIT, failed).await.unwrap().unwrap().clone();
    node.shutdown().await;
    let Health::Failed(why) = failed else { panic!("{failed:?}") };
    why.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_set_back_stops_with_words() {
    let mut cluster = Cluster::start_seamed(3, knowing(2)).await;
    risen(&cluster, 2).await;
    // After a clean shutdown the level is in the state. After a crash it is only in the log.
    for crash in [false, true] {
        let at = (cluster.leader().await + 1) % 3;
        let node = cluster.nodes.remove(at);
        if !crash {
            node.shutdown().await;
        }
        drop(node);
        let words = why_it_stops(start(&cluster, at, 1).await).await;
        assert!(words.contains("level 2 is in force"), "crash: {crash}: {words}");
        assert!(words.contains("start the release that the other members run"), "{words}");
        // With a release that knows the level the node works again.
        let node = start(&cluster, at, 3).await.unwrap();
        node.wait_ready(deadline()).await.unwrap();
        cluster.nodes.insert(at, node);
    }
    cluster.stop().await;
}
