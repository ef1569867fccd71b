//! Tests of `cluster init`: all nodes wait, and one of them receives the init request.

use jeton_storage::disk::Loss;

use super::*;
use crate::bootstrap::{InitError, Phase};

type Forming = JoinHandle<Result<Formed, BootstrapError>>;

/// Starts a node without bootstrap flags, which waits for an init request or an offer.
async fn waiting(address: &str, disk: &MemDisk) -> (Node, Arc<StartProgress>, Forming) {
    let node = Node::start(address, disk, false).await;
    let (progress, forming) = node.form_with_progress(Flags::default());
    (node, progress, forming)
}

/// Sends an init request in the background.
fn order(
    progress: &Arc<StartProgress>,
    members: &[String],
    patience: Duration,
) -> JoinHandle<Result<ClusterId, InitError>> {
    let progress = progress.clone();
    let members = members.to_vec();
    tokio::spawn(async move { progress.init(&members, Instant::now() + patience).await })
}

async fn refused(call: JoinHandle<Result<ClusterId, InitError>>) -> String {
    match timeout(PATIENCE, call).await.unwrap().unwrap() {
        Err(InitError::Refused(words)) => words,
        other => panic!("it was not refused: {other:?}"),
    }
}

#[tokio::test]
async fn the_node_with_the_order_forms_the_cluster_and_each_has_its_place() {
    for ordered in 0..3 {
        let addresses = addresses(3).await;
        let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
        let mut nodes = Vec::new();
        let mut lobbies = Vec::new();
        let mut all = Vec::new();
        for (address, disk) in addresses.iter().zip(&disks) {
            let (node, progress, forming) = waiting(address, disk).await;
            nodes.push(node);
            lobbies.push(progress);
            all.push(forming);
        }
        let call = order(&lobbies[ordered], &addresses, PATIENCE);
        let mut clusters = std::collections::BTreeSet::new();
        for (place, forming) in all.into_iter().enumerate() {
            let formed = formed(forming).await;
            assert_eq!(formed.identity.node, place as NodeId + 1);
            clusters.insert(formed.identity.cluster);
            let members = formed.first_members.map(|members| {
                members.into_iter().map(|(id, m)| (id, m.peer_addr)).collect::<Vec<_>>()
            });
            let listed = (1..).zip(addresses.clone()).collect::<Vec<_>>();
            assert_eq!(members, (place == ordered).then_some(listed));
        }
        assert_eq!(clusters.len(), 1);
        let cluster = *clusters.first().unwrap();
        lobbies[ordered].change(|state| state.phase = Phase::Started(cluster));
        assert_eq!(timeout(PATIENCE, call).await.unwrap().unwrap().unwrap(), cluster);
    }
}

#[tokio::test]
async fn nothing_is_written_while_a_member_is_missing_and_the_order_is_off_after_its_deadline() {
    let addresses = addresses(2).await;
    let disk = MemDisk::new();
    let (node, progress, forming) = waiting(&addresses[0], &disk).await;
    let call = order(&progress, &addresses, Duration::from_secs(3));
    let Err(InitError::DeadlineExceeded(words)) = timeout(PATIENCE, call).await.unwrap().unwrap()
    else {
        panic!("it went on without a member")
    };
    assert!(words.contains(&format!("no answer from {}", addresses[1])), "{words}");
    assert_eq!(progress.ordered(), None);
    // The expired request doesn't block a new request with other members.
    let alone = order(&progress, &addresses[..1], PATIENCE);
    assert_eq!(formed(forming).await.first_members.unwrap().len(), 1);
    alone.abort();
    node.crash(None).await;
    assert!(stamp_of(&disk).is_some());
}

#[tokio::test]
async fn lists_that_are_none_are_refused_with_words() {
    let addresses = addresses(2).await;
    let (_node, progress, _forming) = waiting(&addresses[0], &MemDisk::new()).await;
    let many: Vec<String> = (0..101).map(|port| format!("127.0.0.1:{port}")).collect();
    for (list, words) in [
        (&addresses[1..], "is not among the members"),
        (&many[..], "at most 100"),
        (&["nowhere".to_owned()][..], "not host:port"),
        (&["::1:7402".to_owned()][..], "write [::1]:7402"),
    ] {
        let result = progress.init(list, Instant::now() + PATIENCE).await;
        let Err(InitError::Members(found)) = result else { panic!("{result:?}") };
        assert!(found.contains(words), "{found}");
    }
    assert_eq!(progress.ordered(), None);
}

#[tokio::test]
async fn a_node_that_forms_its_cluster_by_itself_takes_no_orders() {
    let addresses = addresses(2).await;
    let node = Node::start(&addresses[0], &MemDisk::new(), false).await;
    let (progress, _forming) = node.form_with_progress(flags(&addresses));
    let words = refused(order(&progress, &addresses, PATIENCE)).await;
    assert!(words.contains("--bootstrap-expect 2"), "{words}");
}

/// After a power failure at any point, the node either resumes or accepts a new request. Once it is
/// stamped, it refuses a request with other members.
#[tokio::test]
async fn a_crash_at_any_call_to_the_disk_leaves_an_order_that_goes_on_or_never_was() {
    let mut went_on = 0;
    let mut ordered_again = 0;
    for calls in 0..16 {
        let addresses = addresses(2).await;
        let disks = [MemDisk::new(), MemDisk::new()];
        disks.iter().for_each(|disk| drop(open(disk)));
        let (first, progress, one) = waiting(&addresses[0], &disks[0]).await;
        let (second, _, two) = waiting(&addresses[1], &disks[1]).await;
        disks[0].stop_after(calls);
        let call = order(&progress, &addresses, PATIENCE);
        // Either formed, or unable to write.
        let _ = timeout(PATIENCE, one).await.unwrap().unwrap();
        call.abort();
        let _ = call.await;
        first.crash(None).await;
        second.crash(Some(two)).await;
        disks.iter().for_each(|disk| disk.crash(Loss::Unsynced));
        let before = stamp_of(&disks[0]);

        let (first, progress, one) = waiting(&addresses[0], &disks[0]).await;
        let (second, _, two) = waiting(&addresses[1], &disks[1]).await;
        let call = match before {
            Some(_) => {
                went_on += 1;
                until("it goes on", || progress.state().forming.is_some()).await;
                let words = refused(order(&progress, &addresses[..1], PATIENCE)).await;
                assert!(words.contains("with the same members"), "{words}");
                None
            }
            None => {
                ordered_again += 1;
                Some(order(&progress, &addresses, PATIENCE))
            }
        };
        let one = formed(one).await;
        let two = formed(two).await;
        assert!(one.first_members.is_some() && two.first_members.is_none());
        assert_eq!(one.identity.cluster, two.identity.cluster);
        assert!(before.is_none_or(|before| before == one.identity), "a stamp was taken back");
        call.inspect(|call| call.abort());
        drop((first, second));
    }
    assert!(
        went_on > 1 && ordered_again > 1,
        "{went_on} went on, {ordered_again} were ordered again"
    );
}

/// Two nodes concurrently receive an init request for the same three members.
#[tokio::test]
async fn two_orders_at_once_stop_each_other_or_one_wins_and_they_never_fork() {
    for _ in 0..4 {
        let addresses = addresses(3).await;
        let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
        let (one, first, mut forming_first) = waiting(&addresses[0], &disks[0]).await;
        let (two, second, mut forming_second) = waiting(&addresses[1], &disks[1]).await;
        let (three, _, third) = waiting(&addresses[2], &disks[2]).await;
        let calls = [order(&first, &addresses, PATIENCE), order(&second, &addresses, PATIENCE)];
        let said = |progress: &Arc<StartProgress>| progress.state().refusal;
        // One of them wins, or both have reported why they don't.
        let deadline = Instant::now() + PATIENCE;
        while !(forming_first.is_finished() || forming_second.is_finished())
            && (said(&first).is_none() || said(&second).is_none())
        {
            assert!(Instant::now() < deadline, "nobody wins, and nobody says why");
            tokio::task::yield_now().await;
        }
        let mut initiators = 0;
        for forming in [&mut forming_first, &mut forming_second] {
            if forming.is_finished() {
                let formed = forming.await.unwrap().unwrap();
                initiators += usize::from(formed.first_members.is_some());
            } else {
                forming.abort();
            }
        }
        assert!(initiators <= 1, "both formed a cluster");
        calls.iter().for_each(|call| call.abort());
        third.abort();
        drop((one, two, three));
    }
}

#[tokio::test]
async fn a_member_of_another_cluster_is_named_and_nothing_is_written() {
    let addresses = addresses(2).await;
    let other = Identity { cluster: ClusterId([5; 16]), node: 7 };
    let second = Node::start(&addresses[1], &stamped(other), false).await;
    let disk = MemDisk::new();
    let (node, progress, forming) = waiting(&addresses[0], &disk).await;
    let words = refused(order(&progress, &addresses, PATIENCE)).await;
    assert!(words.contains(&addresses[1]) && words.contains("node 7"), "{words}");
    node.crash(Some(forming)).await;
    assert_eq!(stamp_of(&disk), None);
    drop(second);
}

#[tokio::test]
async fn a_list_with_a_wrong_node_in_it_does_not_spoil_the_right_one() {
    let addresses = addresses(3).await;
    let other = Identity { cluster: ClusterId([5; 16]), node: 7 };
    let foreign = Node::start(&addresses[2], &stamped(other), true).await;
    let first_disk = MemDisk::new();
    let second_disk = MemDisk::new();
    let (_first, progress, forming) = waiting(&addresses[0], &first_disk).await;
    let (_second, _, joining) = waiting(&addresses[1], &second_disk).await;
    let wrong = [addresses[0].clone(), addresses[2].clone()];
    let words = refused(order(&progress, &wrong, PATIENCE)).await;
    assert!(words.contains(&addresses[2]) && words.contains("node 7"), "{words}");
    assert_eq!(progress.state().identity, None);

    let right = order(&progress, &addresses[..2], PATIENCE);
    assert_eq!(formed(forming).await.first_members.expect("it forms the cluster").len(), 2);
    assert_eq!(formed(joining).await.identity.node, 2);
    assert_eq!(progress.state().refusal, None);
    right.abort();
    drop(foreign);
}

#[tokio::test]
async fn a_call_that_finds_the_node_recovering_does_not_say_that_it_formed_the_cluster() {
    let progress = StartProgress::new("a:1".to_owned(), Flags::default());
    progress.change(|state| state.phase = Phase::Recovering);
    let call = order(&progress, &[], PATIENCE);
    until("it waits", || progress.ordered().is_some()).await;
    progress.change(|state| state.phase = Phase::Started(ClusterId([5; 16])));
    let answer = timeout(PATIENCE, call).await.unwrap().unwrap();
    assert!(matches!(answer, Err(InitError::Started)), "{answer:?}");
}
