//! Nodes of several releases in one cluster: the level that all know is in force, and a node that
//! knows less is kept out. The releases are simulated: each node reports, and applies, the level
//! that the test sets.

use std::error::Error as _;
use std::time::Duration;

use jeton_core::level::Level;
use jeton_raft::{Health, Member, MembersError, Node, Seams, StartError};
use tokio::time::Instant;

use crate::harness::{Cluster, Place, WAIT, deadline, family, pause};

/// Longer than the leader takes to get the levels of all members, and to count again.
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

/// An empty node that waits to be added.
async fn waiting(level: u32) -> (Place, tokio::task::JoinHandle<Node>) {
    let (place, listener) = Place::new().await;
    let mut config = place.config();
    config.bootstrap_expect = 0;
    let seams = Seams { level: Level(level), ..place.seams(Some(listener)) };
    (place, tokio::spawn(async move { Node::start(config, seams).await.unwrap() }))
}

/// Asks the leader to add it, until it is added or turned away for its level.
async fn add(cluster: &Cluster, place: &Place) -> Result<u64, String> {
    let member = Member { peer_addr: place.addr.clone(), client_addr: String::new() };
    let until = deadline();
    loop {
        let leader = &cluster.nodes[cluster.leader().await];
        match leader.add_learner(member.clone(), deadline()).await {
            Ok(id) => return Ok(id),
            Err(MembersError::Refused(words)) if words.contains("level") => return Err(words),
            // It may not listen yet, or the leader has just changed.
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
    // A learner holds it back like a voter.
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

/// Starts the node of a place with a release that knows levels up to this one.
async fn start(cluster: &Cluster, at: usize, level: u32) -> Result<Node, StartError> {
    let mut config = cluster.places[at].config();
    config.bootstrap_expect = cluster.places.len();
    config.join = cluster.join();
    let until = deadline();
    loop {
        let seams = Seams { level: Level(level), ..cluster.places[at].seams(None) };
        match Node::start(config.clone(), seams).await {
            // The old one's last task may hold the directory for a moment longer.
            Err(StartError::InUse(_)) => pause(until).await,
            started => return started,
        }
    }
}

/// Why a node does not go on: it may find out when it opens its state, or when it reads its log.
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
    // One has the level in its state, the other has the entry in its log only.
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
