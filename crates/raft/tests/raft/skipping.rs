//! Tests of skipping a command that crashes the nodes that apply it.

use std::sync::Arc;

use futures::future::join_all;
use jeton_core::command::{Command, EraseSubject, Operation, RevokeFamily};
use jeton_core::ids::{Position, SubjectId};
use jeton_core::reply::{Event, Refusal};
use jeton_raft::offline::OperatorKeys;
use jeton_raft::offline::inspect::{CommandInfo, Inspection};
use jeton_raft::{CommandId, CommandToSkip, Consistency, EventSink, Node, NodeHealth, StartError};
use parking_lot::RwLock;

use crate::harness::{
    Cluster, Family, command, create_tenant_and_family, new_family, poll_delay, propose_with_retry,
    read, tenant, test_deadline,
};

/// An event sink that panics during each erasure, to simulate a bug in the state machine. A test
/// can delay the panic by holding the write lock. Unlike a planted fault, which affects the whole
/// process, the sink is installed per node, so other nodes can survive.
#[derive(Default)]
struct PanicOnErasure(RwLock<()>);

impl EventSink for PanicOnErasure {
    fn event(&self, event: Event) {
        if event.erases {
            drop(self.0.read());
            panic!("this test makes erasures panic");
        }
    }
}

/// Returns a command that erases the subject "alice", who owns all families in these tests.
fn erase_subject_command() -> Command {
    let subject = SubjectId::new("alice").unwrap();
    let erase = EraseSubject { tenant: tenant(), subject, place: None, rows_max: 100 };
    Command {
        tenant: None,
        request: None,
        operation: Operation::EraseSubject(Box::new(erase)),
        caller: None,
    }
}

fn revoke_family_command(family: &Family) -> Command {
    command(Operation::RevokeFamily(RevokeFamily {
        family: family.id,
        reason: None,
        reused_from: None,
    }))
}

/// Submits commands concurrently, and waits until their entry is committed.
async fn commit(node: &Node, commands: Vec<Command>) {
    let last_index_before = node.status().last_log;
    let deadline = test_deadline();
    let proposer = node.clone();
    tokio::spawn(async move {
        join_all(commands.into_iter().map(|command| proposer.propose(command, deadline))).await
    });

    while node.status().committed <= last_index_before {
        poll_delay(deadline).await;
    }
}

fn extract_command_id(message: &str) -> CommandId {
    let id = message.split_whitespace().find_map(|word| word.parse().ok());
    id.unwrap_or_else(|| panic!("the message contains no command id: {message}"))
}

/// Waits until a node fails, and returns the command id in its error message.
async fn failed_command(node: &Node) -> CommandId {
    let deadline = test_deadline();
    loop {
        if let NodeHealth::Failed(reason) = node.status().health {
            return extract_command_id(&reason);
        }
        poll_delay(deadline).await;
    }
}

async fn restart(
    cluster: &mut Cluster,
    index: usize,
    events: Option<Arc<dyn EventSink>>,
    skip: &[CommandId],
) -> Result<(), StartError> {
    let configure_node =
        |config: &mut jeton_raft::NodeConfig, dependencies: &mut jeton_raft::NodeDependencies| {
            let commands_to_skip =
                skip.iter().map(|id| CommandToSkip { id: *id, is_forced: false });
            config.skip_commands = commands_to_skip.collect();
            dependencies.events = events.clone();
        };
    cluster.try_restart_with_config(index, configure_node).await
}

async fn is_revoked(node: &Node, family: &Family) -> bool {
    node.wait_ready(test_deadline()).await.unwrap();
    match propose_with_retry(node, family.rotate().0).await.outcome {
        Err(Refusal::Revoked(_)) => true,
        outcome => outcome.map(|_| false).unwrap(),
    }
}

/// Waits until the latest digests of all nodes are for the same position, later than `after`.
/// Asserts that the digests are equal.
async fn assert_equal_digests(nodes: &[Node], after: Position) {
    let deadline = test_deadline();
    loop {
        let newest_digests = nodes.iter().map(|node| node.status().digests.last().copied());
        let newest_digests: Vec<_> =
            newest_digests.flatten().filter(|(position, _)| *position > after).collect();
        if newest_digests.len() == nodes.len()
            && newest_digests.iter().all(|(position, _)| *position == newest_digests[0].0)
        {
            return assert!(
                newest_digests.iter().all(|digest| *digest == newest_digests[0]),
                "{newest_digests:?}"
            );
        }
        poll_delay(deadline).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::disallowed_methods, reason = "the test changes files behind the node's back")]
async fn skipping_acknowledged_command_requires_force() {
    let mut cluster = Cluster::start(1).await;
    let alice_family = create_tenant_and_family(&cluster.nodes[0]).await;
    cluster.nodes[0].shutdown().await;

    // Save the state's files as they are before the logout.
    let dir = cluster.slots[0].config().data_dir;
    let state = dir.join("state");
    let files = std::fs::read_dir(&state).unwrap().map(|file| file.unwrap().path());
    let checkpoint: Vec<_> = files.map(|file| (std::fs::read(&file).unwrap(), file)).collect();

    restart(&mut cluster, 0, None, &[]).await.unwrap();
    let logout = propose_with_retry(&cluster.nodes[0], revoke_family_command(&alice_family)).await;
    cluster.nodes[0].shutdown().await;

    // Restore the earlier checkpoint, as if the node had crashed right after the logout.
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::create_dir(&state).unwrap();
    for (bytes, file) in checkpoint {
        std::fs::write(file, bytes).unwrap();
    }

    // Look up the id of the logout command in the log.
    let index = logout.position.0 >> Position::PLACE_BITS;
    let scratch = tempfile::tempdir().unwrap();
    let mut ids: Vec<CommandId> = Vec::new();
    let collect_command = |CommandInfo { summary, .. }| {
        ids.extend(summary.may_revoke.then_some(summary.id));
        // Continue the scan.
        true
    };
    let inspection = Inspection::open(&dir, scratch.path(), &OperatorKeys::default());
    inspection.unwrap().commands(index, index + 1, collect_command).unwrap();

    let restart_error = restart(&mut cluster, 0, None, &ids).await.unwrap_err().to_string();
    assert!(
        restart_error.contains("already applied") && restart_error.contains(":force"),
        "{restart_error}"
    );

    // A power failure may lose the `APPLIED` file. The node then can't rule out that it has applied
    // the command, and still refuses to skip it.
    std::fs::remove_file(dir.join("APPLIED")).unwrap();
    let restart_error = restart(&mut cluster, 0, None, &ids).await.unwrap_err().to_string();
    assert!(restart_error.contains("may have applied"), "{restart_error}");

    let forced_skip: CommandToSkip = format!("{}:force", ids[0]).parse().unwrap();
    cluster
        .try_restart_with_config(0, |config, _| config.skip_commands = vec![forced_skip])
        .await
        .unwrap();
    assert!(!is_revoked(&cluster.nodes[0], &alice_family).await);
    cluster.stop().await;
}

/// Runs on one thread, so that commands submitted together share an entry.
#[tokio::test]
#[allow(clippy::await_holding_lock, reason = "only the applying threads wait for it")]
async fn members_and_offline_tools_skip_only_the_commands_that_the_operator_listed() {
    let fault = Arc::new(PanicOnErasure::default());
    let panicking_sink = || Some(Arc::clone(&fault) as Arc<dyn EventSink>);
    let mut cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        config.runtime_threads = 0;
        dependencies.events = panicking_sink();
        config.digest_interval = std::time::Duration::ZERO;
        config.sweep_interval = std::time::Duration::ZERO;
    })
    .await;

    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let stopped_index = (leader + 2) % 3;
    let node = cluster.nodes[leader].clone();
    let deadline = test_deadline();
    while node.status().level < jeton_core::level::Level::KNOWN {
        poll_delay(deadline).await;
    }

    let untouched_family = create_tenant_and_family(&node).await;
    let same_entry = new_family(&node).await;
    let later_entry_family = new_family(&node).await;
    let before = Family::new();
    let after = Family::new();
    cluster.nodes[stopped_index].shutdown().await;

    // Delay the panics until two entries are committed. The first entry contains two erasures.
    let guard = fault.0.write();
    let entry = vec![
        before.create(),
        erase_subject_command(),
        after.create(),
        erase_subject_command(),
        revoke_family_command(&same_entry),
    ];
    commit(&node, entry).await;
    commit(&node, vec![revoke_family_command(&later_entry_family)]).await;
    drop(guard);
    let first_failed_command = failed_command(&node).await;
    assert_eq!(failed_command(&cluster.nodes[follower]).await, first_failed_command);

    // A restart reports the command again, and rejects an id with a mistyped offset.
    let start_error = restart(&mut cluster, leader, panicking_sink(), &[]).await.unwrap_err();
    assert_eq!(extract_command_id(&start_error.to_string()), first_failed_command);
    let mut mistyped_command_id = first_failed_command;
    mistyped_command_id.place += 1;
    let refused = restart(
        &mut cluster,
        leader,
        panicking_sink(),
        &[first_failed_command, mistyped_command_id],
    )
    .await
    .unwrap_err();
    assert!(refused.to_string().contains("mistyped"), "{refused}");
    let start_error = restart(&mut cluster, leader, panicking_sink(), &[]).await.unwrap_err();
    assert_eq!(
        extract_command_id(&start_error.to_string()),
        first_failed_command,
        "a refused setting skips nothing"
    );

    // With the first erasure skipped, the node fails at the second.
    let start_error =
        restart(&mut cluster, leader, panicking_sink(), &[first_failed_command]).await.unwrap_err();
    let second_failed_command = extract_command_id(&start_error.to_string());
    assert!(
        second_failed_command.index == first_failed_command.index
            && second_failed_command.place > first_failed_command.place,
        "{first_failed_command}, {second_failed_command}"
    );

    // The data directory records the skipped command, so offline tools skip it, too. They apply
    // only the second erasure.
    let dir = cluster.slots[leader].config().data_dir;
    let scratch = tempfile::tempdir().unwrap();
    let mut inspection = loop {
        match Inspection::open(&dir, scratch.path(), &OperatorKeys::default()) {
            Ok(inspection) => break inspection,
            Err(_) => poll_delay(deadline).await,
        }
    };

    let mut listed_commands = Vec::new();
    let collect_command = |CommandInfo { summary, is_skipped, revoked }| {
        listed_commands.push((summary, is_skipped, revoked));
        // Continue the scan.
        true
    };
    inspection
        .commands(first_failed_command.index, first_failed_command.index + 1, collect_command)
        .unwrap();

    assert_eq!(listed_commands.len(), 5, "one entry has all commands");
    let (summary, is_skipped, revoked) = &listed_commands[first_failed_command.place];
    assert_eq!(
        (summary.id, summary.operation, is_skipped),
        (first_failed_command, "erase_subject", &true)
    );
    assert_eq!((&summary.tenant, summary.may_revoke), (&Some(tenant()), true));
    assert_eq!(revoked.as_deref(), Some(r#"{"subject":"alice"}"#));
    assert_eq!(listed_commands.iter().filter(|(_, is_skipped, _)| *is_skipped).count(), 1);

    inspection.replay().unwrap();
    let feed_rows = inspection.count_rows().unwrap().kinds["feed"].rows;
    assert_eq!(feed_rows, 2, "only the first revocation and the second erasure add rows");

    // The leader has already stored the first command's id, so its `skip_commands` only needs the
    // second id. The member that was down needs no setting, because it receives the entries with
    // both commands already replaced by no-ops.
    restart(&mut cluster, leader, panicking_sink(), &[second_failed_command]).await.unwrap();
    restart(
        &mut cluster,
        follower,
        panicking_sink(),
        &[first_failed_command, second_failed_command],
    )
    .await
    .unwrap();
    restart(&mut cluster, stopped_index, panicking_sink(), &[]).await.unwrap();

    let node = &cluster.nodes[stopped_index];
    for family in [&same_entry, &later_entry_family] {
        assert!(is_revoked(node, family).await);
    }
    assert!(!is_revoked(node, &untouched_family).await);

    // Skipping must not shift the positions of the entry's other commands.
    let read_family = async |family| read(node, family, Consistency::Linearizable).await.unwrap();
    let creations =
        listed_commands.iter().filter(|(summary, ..)| summary.operation == "create_family");
    let positions = creations.map(|(summary, ..)| {
        Position::new(0, jeton_core::ids::LogIndex(first_failed_command.index), summary.id.place)
    });
    let actual_positions = [read_family(&before).await.created, read_family(&after).await.created];
    assert_eq!(positions.collect::<Vec<_>>(), actual_positions);
    assert_equal_digests(&cluster.nodes, actual_positions[1]).await;

    // The member that was down has applied no-ops in place of both commands. So it still starts if
    // `skip_commands` lists them later.
    restart(
        &mut cluster,
        stopped_index,
        panicking_sink(),
        &[first_failed_command, second_failed_command],
    )
    .await
    .unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::await_holding_lock, reason = "only the applying threads wait for it")]
async fn member_stops_serving_if_it_applied_a_command_that_the_majority_skipped() {
    const SURVIVOR: usize = 2;
    let fault = Arc::new(PanicOnErasure::default());
    let panicking_sink = || Some(Arc::clone(&fault) as Arc<dyn EventSink>);
    let mut cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        dependencies.events = panicking_sink().filter(|_| index != SURVIVOR)
    })
    .await;

    let survivor = cluster.nodes[SURVIVOR].clone();
    let deadline = test_deadline();
    while survivor.status().level < jeton_core::level::Level::KNOWN {
        poll_delay(deadline).await;
    }
    let alice_family = create_tenant_and_family(&survivor).await;

    // Only the node `survivor` can apply the erasure. The other nodes panic as soon as they learn
    // that the erasure is committed.
    let guard = fault.0.write();
    commit(&survivor, vec![erase_subject_command()]).await;
    let read_family = |view: &jeton_storage::state::StateView<'_>,
                       meta: &jeton_core::machine::StateMeta| {
        jeton_core::read::family(view, meta.clock, &tenant(), alice_family.id)
    };
    while survivor.query(read_family).unwrap().is_ok_and(|family| family.dead.is_none()) {
        poll_delay(deadline).await;
    }

    let erasure_index = survivor.status().position.0 >> Position::PLACE_BITS;
    while cluster.nodes.iter().any(|node| node.status().committed < erasure_index) {
        poll_delay(deadline).await;
    }
    drop(guard);
    let id = failed_command(&cluster.nodes[0]).await;

    let restart_error = restart(&mut cluster, SURVIVOR, None, &[id]).await.unwrap_err().to_string();
    assert!(
        restart_error.contains("already applied") && restart_error.contains("replace"),
        "{restart_error}"
    );

    for index in 0..SURVIVOR {
        restart(&mut cluster, index, panicking_sink(), &[id]).await.unwrap();
    }

    // This node has applied the erasure that the other two nodes have skipped. Its state differs
    // from the majority's, so it must stop serving.
    restart(&mut cluster, SURVIVOR, None, &[]).await.unwrap();
    let deadline = test_deadline();
    while !matches!(cluster.nodes[SURVIVOR].status().health, NodeHealth::Fenced(_)) {
        poll_delay(deadline).await;
    }
    assert!(!is_revoked(&cluster.nodes[0], &alice_family).await);
    cluster.stop().await;
}
