//! Tests of `cluster init`: all nodes wait, and one of them receives the init request.

use jeton_storage::disk::CrashLoss;

use super::*;
use crate::bootstrap::{InitError, StartupPhase};

type BootstrapTask = JoinHandle<Result<BootstrapOutcome, BootstrapError>>;

/// Starts a node without bootstrap flags, which waits for an init request or an offer.
async fn start_waiting_node(
    address: &str,
    disk: &MemDisk,
) -> (Node, Arc<StartProgress>, BootstrapTask) {
    let node = Node::start(address, disk, false).await;
    let (progress, forming) = node.spawn_bootstrap_with_progress(BootstrapFlags::default());
    (node, progress, forming)
}

/// Sends an init request in the background.
fn spawn_init(
    progress: &Arc<StartProgress>,
    members: &[String],
    init_timeout: Duration,
) -> JoinHandle<Result<ClusterId, InitError>> {
    let progress = progress.clone();
    let members = members.to_vec();
    tokio::spawn(async move { progress.init(&members, Instant::now() + init_timeout).await })
}

async fn expect_refusal(call: JoinHandle<Result<ClusterId, InitError>>) -> String {
    match timeout(TEST_TIMEOUT, call).await.unwrap().unwrap() {
        Err(InitError::Refused(message)) => message,
        other => panic!("expected a refusal: {other:?}"),
    }
}

#[tokio::test]
async fn any_node_can_form_the_cluster_on_an_init_request() {
    for initiator in 0..3 {
        let addresses = free_addresses(3).await;
        let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
        let mut nodes = Vec::new();
        let mut progresses = Vec::new();
        let mut tasks = Vec::new();
        for (address, disk) in addresses.iter().zip(&disks) {
            let (node, progress, forming) = start_waiting_node(address, disk).await;
            nodes.push(node);
            progresses.push(progress);
            tasks.push(forming);
        }

        let call = spawn_init(&progresses[initiator], &addresses, TEST_TIMEOUT);
        let mut clusters = std::collections::BTreeSet::new();
        for (index, forming) in tasks.into_iter().enumerate() {
            let bootstrap_outcome = expect_formed(forming).await;
            assert_eq!(bootstrap_outcome.identity.node, index as NodeId + 1);
            clusters.insert(bootstrap_outcome.identity.cluster);
            let members = bootstrap_outcome.first_members.map(|members| {
                members.into_iter().map(|(id, m)| (id, m.peer_addr)).collect::<Vec<_>>()
            });
            let expected_members = (1..).zip(addresses.clone()).collect::<Vec<_>>();
            assert_eq!(members, (index == initiator).then_some(expected_members));
        }
        assert_eq!(clusters.len(), 1);

        // The init call returns only when the node has started, so simulate the start.
        let cluster = *clusters.first().unwrap();
        progresses[initiator].update(|state| state.phase = StartupPhase::Started(cluster));
        assert_eq!(timeout(TEST_TIMEOUT, call).await.unwrap().unwrap().unwrap(), cluster);
    }
}

#[tokio::test]
async fn init_with_a_missing_member_times_out_and_writes_nothing() {
    let addresses = free_addresses(2).await;
    let disk = MemDisk::new();
    let (node, progress, forming) = start_waiting_node(&addresses[0], &disk).await;

    let call = spawn_init(&progress, &addresses, Duration::from_secs(3));
    let Err(InitError::DeadlineExceeded(message)) =
        timeout(TEST_TIMEOUT, call).await.unwrap().unwrap()
    else {
        panic!("expected a timeout, because one member is unreachable")
    };
    assert!(message.contains(&format!("no answer from {}", addresses[1])), "{message}");
    assert_eq!(progress.requested_members(), None);

    // The expired request doesn't block a new request with other members.
    let single_node_init = spawn_init(&progress, &addresses[..1], TEST_TIMEOUT);
    assert_eq!(expect_formed(forming).await.first_members.unwrap().len(), 1);
    single_node_init.abort();
    node.crash(None).await;
    assert!(read_stamp(&disk).is_some());
}

#[tokio::test]
async fn invalid_member_lists_are_refused_with_a_reason() {
    let addresses = free_addresses(2).await;
    let (_node, progress, _forming) = start_waiting_node(&addresses[0], &MemDisk::new()).await;

    let too_many_members: Vec<String> = (0..101).map(|port| format!("127.0.0.1:{port}")).collect();
    for (list, message) in [
        (&addresses[1..], "is not among the members"),
        (&too_many_members[..], "at most 100"),
        (&["nowhere".to_owned()][..], "not host:port"),
        (&["::1:7402".to_owned()][..], "write [::1]:7402"),
    ] {
        let result = progress.init(list, Instant::now() + TEST_TIMEOUT).await;
        let Err(InitError::Members(found)) = result else { panic!("{result:?}") };
        assert!(found.contains(message), "{found}");
    }
    assert_eq!(progress.requested_members(), None);
}

#[tokio::test]
async fn node_started_with_the_bootstrap_expect_flag_refuses_cluster_init() {
    let addresses = free_addresses(2).await;
    let node = Node::start(&addresses[0], &MemDisk::new(), false).await;
    let (progress, _forming) = node.spawn_bootstrap_with_progress(flags(&addresses));
    let message = expect_refusal(spawn_init(&progress, &addresses, TEST_TIMEOUT)).await;
    assert!(message.contains("--bootstrap-expect 2"), "{message}");
}

/// After a power failure at any point, the node either resumes the init or accepts a new request.
/// Once it has stored its identity, it refuses a request with different members.
#[tokio::test]
async fn init_resumes_or_can_be_retried_after_a_crash_at_any_disk_operation() {
    let mut resumed_runs = 0;
    let mut requested_again = 0;
    for calls in 0..16 {
        let addresses = free_addresses(2).await;
        let disks = [MemDisk::new(), MemDisk::new()];
        disks.iter().for_each(|disk| drop(open_data_dir(disk)));
        let (first, progress, first_task) = start_waiting_node(&addresses[0], &disks[0]).await;
        let (second, _, second_task) = start_waiting_node(&addresses[1], &disks[1]).await;

        disks[0].stop_after(calls);
        let call = spawn_init(&progress, &addresses, TEST_TIMEOUT);
        // The bootstrap finishes either way: it succeeds, or fails on a disk write.
        let _ = timeout(TEST_TIMEOUT, first_task).await.unwrap().unwrap();
        call.abort();
        let _ = call.await;

        first.crash(None).await;
        second.crash(Some(second_task)).await;
        disks.iter().for_each(|disk| disk.crash(CrashLoss::Unsynced));
        let identity_at_crash = read_stamp(&disks[0]);

        // Restart the node. If it stored its cluster id and node id before the crash, it resumes
        // forming the cluster. Otherwise it needs a new init request.
        let (first, progress, first_task) = start_waiting_node(&addresses[0], &disks[0]).await;
        let (second, _, second_task) = start_waiting_node(&addresses[1], &disks[1]).await;
        let call = match identity_at_crash {
            Some(_) => {
                resumed_runs += 1;
                wait_until("the init resumes", || progress.state().forming.is_some()).await;
                let message =
                    expect_refusal(spawn_init(&progress, &addresses[..1], TEST_TIMEOUT)).await;
                assert!(message.contains("with the same members"), "{message}");
                None
            }
            None => {
                requested_again += 1;
                Some(spawn_init(&progress, &addresses, TEST_TIMEOUT))
            }
        };

        let first_outcome = expect_formed(first_task).await;
        let second_outcome = expect_formed(second_task).await;
        assert!(first_outcome.first_members.is_some() && second_outcome.first_members.is_none());
        assert_eq!(first_outcome.identity.cluster, second_outcome.identity.cluster);
        assert!(
            identity_at_crash.is_none_or(|before| before == first_outcome.identity),
            "the stored identity changed"
        );

        call.inspect(|call| call.abort());
        drop((first, second));
    }
    assert!(
        resumed_runs > 1 && requested_again > 1,
        "{resumed_runs} runs resumed, {requested_again} needed a new request"
    );
}

/// Two nodes concurrently receive an init request for the same three members.
#[tokio::test]
async fn concurrent_init_requests_form_at_most_one_cluster() {
    for _ in 0..4 {
        let addresses = free_addresses(3).await;
        let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
        let (first_node, first, mut forming_first) =
            start_waiting_node(&addresses[0], &disks[0]).await;
        let (second_node, second, mut forming_second) =
            start_waiting_node(&addresses[1], &disks[1]).await;
        let (third_node, _, third) = start_waiting_node(&addresses[2], &disks[2]).await;

        let calls = [
            spawn_init(&first, &addresses, TEST_TIMEOUT),
            spawn_init(&second, &addresses, TEST_TIMEOUT),
        ];
        let read_refusal = |progress: &Arc<StartProgress>| progress.state().refusal;
        // Wait until one bootstrap finishes, or both nodes have reported a refusal.
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !(forming_first.is_finished() || forming_second.is_finished())
            && (read_refusal(&first).is_none() || read_refusal(&second).is_none())
        {
            assert!(Instant::now() < deadline, "the requests neither finished nor were refused");
            tokio::task::yield_now().await;
        }

        let mut initiators = 0;
        for forming in [&mut forming_first, &mut forming_second] {
            if forming.is_finished() {
                let bootstrap_outcome = forming.await.unwrap().unwrap();
                initiators += usize::from(bootstrap_outcome.first_members.is_some());
            } else {
                forming.abort();
            }
        }
        assert!(initiators <= 1, "both formed a cluster");

        calls.iter().for_each(|call| call.abort());
        third.abort();
        drop((first_node, second_node, third_node));
    }
}

#[tokio::test]
async fn init_with_a_member_of_another_cluster_is_refused_and_writes_nothing() {
    let addresses = free_addresses(2).await;
    let foreign_identity = NodeIdentity { cluster: ClusterId([5; 16]), node: 7 };
    let second = Node::start(&addresses[1], &stamped_disk(foreign_identity), false).await;
    let disk = MemDisk::new();
    let (node, progress, forming) = start_waiting_node(&addresses[0], &disk).await;

    let message = expect_refusal(spawn_init(&progress, &addresses, TEST_TIMEOUT)).await;
    assert!(message.contains(&addresses[1]) && message.contains("node 7"), "{message}");

    node.crash(Some(forming)).await;
    assert_eq!(read_stamp(&disk), None);
    drop(second);
}

#[tokio::test]
async fn cluster_init_succeeds_with_a_corrected_member_list_after_a_refusal() {
    let addresses = free_addresses(3).await;
    let foreign_identity = NodeIdentity { cluster: ClusterId([5; 16]), node: 7 };
    let foreign_node = Node::start(&addresses[2], &stamped_disk(foreign_identity), true).await;
    let first_disk = MemDisk::new();
    let second_disk = MemDisk::new();
    let (_first, progress, forming) = start_waiting_node(&addresses[0], &first_disk).await;
    let (_second, _, joining) = start_waiting_node(&addresses[1], &second_disk).await;

    let invalid_members = [addresses[0].clone(), addresses[2].clone()];
    let message = expect_refusal(spawn_init(&progress, &invalid_members, TEST_TIMEOUT)).await;
    assert!(message.contains(&addresses[2]) && message.contains("node 7"), "{message}");
    assert_eq!(progress.state().identity, None);

    let corrected_init = spawn_init(&progress, &addresses[..2], TEST_TIMEOUT);
    assert_eq!(
        expect_formed(forming).await.first_members.expect("this node is the initiator").len(),
        2
    );
    assert_eq!(expect_formed(joining).await.identity.node, 2);
    assert_eq!(progress.state().refusal, None);
    corrected_init.abort();
    drop(foreign_node);
}

#[tokio::test]
async fn cluster_init_fails_on_a_member_that_is_still_replaying_its_log() {
    let progress = StartProgress::new("a:1".to_owned(), BootstrapFlags::default());
    progress.update(|state| state.phase = StartupPhase::Recovering);
    let call = spawn_init(&progress, &[], TEST_TIMEOUT);
    wait_until("the init request is pending", || progress.requested_members().is_some()).await;

    progress.update(|state| state.phase = StartupPhase::Started(ClusterId([5; 16])));
    let result = timeout(TEST_TIMEOUT, call).await.unwrap().unwrap();
    assert!(matches!(result, Err(InitError::Started)), "{result:?}");
}
