//! Tests of snapshot (base file) transfers between peers.

use jeton_storage::background;
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::raft::SnapshotResponse;
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio_stream::wrappers::ReceiverStream;

use super::*;
use crate::peer::client::connect::Lane;
use crate::peer::client::send_snapshot;
use crate::peer::convert::snapshot_begin_to_pb;
use crate::peer::pb;
use crate::peer::pb::snapshot_request::Step;
use crate::peer::pb::snapshot_response::Progress;
use crate::store::Snapshot;
use crate::types::StoredMembership;

const FILE_BYTES: usize = 9 * 1024 * 1024 + 17;

/// Writes a base file to `disk`. Returns its snapshot and its content.
fn write_base_file(disk: &MemDisk) -> (Snapshot, Vec<u8>) {
    let path = PathBuf::from("/sender/base-41");
    disk.create_dir_all(Path::new("/sender")).unwrap();
    let content: Vec<u8> = (0..FILE_BYTES).map(|i| (i * 31 % 251) as u8).collect();
    disk.create_new(&path).unwrap().write_at(&content, 0).unwrap();
    let last_log_id = Some(log_id(3, CLIENT, 41));
    let last_membership = StoredMembership::new(Some(log_id(1, 1, 7)), membership());
    let meta = SnapshotMeta { last_log_id, last_membership };
    (Snapshot { meta, snapshot: SnapshotFile::new(path, FILE_BYTES as u64) }, content)
}

async fn send(
    fixture: &TestServer,
    disk: &MemDisk,
    snapshot: &Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let mut network =
        peers_in_cluster(CLUSTER, disk).new_snapshot_client(SERVER, &fixture.member()).await;
    let file = SnapshotFile::new(snapshot.snapshot.path.clone(), snapshot.snapshot.bytes);
    let snapshot = Snapshot { meta: snapshot.meta.clone(), snapshot: file };
    let cancel = std::future::pending::<ReplicationClosed>();
    let send_future = network.full_snapshot(leader_vote(), snapshot, cancel, rpc_option());
    timeout(TEST_TIMEOUT, send_future).await.expect("a transfer must end")
}

fn partial_path(snapshot: &Snapshot) -> PathBuf {
    incoming_snapshot_dir().join(format!("{}.part", send_snapshot::snapshot_name(snapshot, CLIENT)))
}

#[tokio::test]
async fn snapshot_is_received_verified_installed_and_cleaned_up() {
    let fixture = TestServer::with_running_node(0).await;
    let disk = MemDisk::new();
    let (snapshot, content) = write_base_file(&disk);
    let stale_file = incoming_snapshot_dir().join("of-another-transfer.part");
    fixture.handler.disk.create_new(&stale_file).unwrap();

    let response = send(&fixture, &disk, &snapshot).await.unwrap();
    assert_eq!(response.vote, leader_vote());

    let installed_snapshots = fixture.raft.installed.lock();
    let (meta, received) = installed_snapshots.first().unwrap();
    assert_eq!(*meta, snapshot.meta);
    assert!(*received == content, "the file must arrive as it was sent");
    assert!(fixture.handler.disk.list(&incoming_snapshot_dir()).unwrap().is_empty());
}

/// Bytes that the receiver already has are not sent again. The test fills the receiver's partial
/// file with different bytes than the sender's file, so the installed file shows where each byte
/// came from.
#[tokio::test]
async fn snapshot_transfer_resumes_after_the_bytes_that_the_receiver_already_has() {
    const RECEIVED_BYTES: usize = 5 * 1024 * 1024 + 3;
    let fixture = TestServer::with_running_node(0).await;
    let disk = MemDisk::new();
    let (snapshot, content) = write_base_file(&disk);
    let file = fixture.handler.disk.create_new(&partial_path(&snapshot)).unwrap();
    file.write_at(&vec![0xEE; RECEIVED_BYTES], 0).unwrap();

    send(&fixture, &disk, &snapshot).await.unwrap();
    let installed_snapshots = fixture.raft.installed.lock();
    let received_bytes = &installed_snapshots.first().unwrap().1;
    assert_eq!(received_bytes.len(), FILE_BYTES);
    assert!(
        received_bytes[..RECEIVED_BYTES].iter().all(|byte| *byte == 0xEE),
        "the bytes that had already arrived must not be sent again"
    );
    assert!(
        received_bytes[RECEIVED_BYTES..] == content[RECEIVED_BYTES..],
        "the remaining bytes must come from the sender's file"
    );
}

/// A sender disconnects midway. The next transfer resumes at the received offset.
#[tokio::test]
async fn receiver_keeps_partial_snapshot_when_the_sender_disconnects() {
    let fixture = TestServer::with_running_node(0).await;
    let peers = peers();
    let disk = MemDisk::new();
    let (snapshot, content) = write_base_file(&disk);

    // Send only the first 4 MiB of the file.
    let mut client = peers.raft_client(SERVER, &fixture.address, Lane::Bulk).unwrap();
    let (sender, body) = mpsc::channel(16);
    let name = send_snapshot::snapshot_name(&snapshot, CLIENT);
    let begin = snapshot_begin_to_pb(&leader_vote(), &snapshot.meta, name, FILE_BYTES as u64);
    let request_with_step =
        |request_with_step| pb::SnapshotRequest { step: Some(request_with_step) };
    sender.send(request_with_step(Step::Begin(begin))).await.unwrap();
    let chunk_bytes = 1024 * 1024;
    for (index, chunk) in content.chunks(chunk_bytes).take(4).enumerate() {
        let offset = (index * chunk_bytes) as u64;
        let data = Bytes::copy_from_slice(chunk);
        sender
            .send(request_with_step(Step::Chunk(pb::SnapshotChunk { offset, data })))
            .await
            .unwrap();
    }

    // Wait until the receiver has acknowledged all four chunks, and then disconnect.
    let request = peers.request_to(ReceiverStream::new(body), SERVER);
    let mut responses = client.snapshot(request).await.unwrap().into_inner();
    let mut received = Vec::new();
    while received.last() != Some(&(4 * chunk_bytes as u64)) {
        let response = timeout(TEST_TIMEOUT, responses.message()).await.unwrap().unwrap().unwrap();
        match response.progress {
            Some(Progress::ReceivedBytes(bytes)) => received.push(bytes),
            // The receiver sends this as a receipt if a chunk arrives slowly.
            Some(Progress::Installing(_)) => {}
            _ => panic!("{response:?}"),
        }
    }
    assert_eq!(received.first(), Some(&0));
    drop((sender, responses));

    // The receiver refuses a new transfer until it has noticed the disconnect, so retry.
    let deadline = Instant::now() + TEST_TIMEOUT;
    while let Err(error) = send(&fixture, &disk, &snapshot).await {
        assert!(error.to_string().contains("another base file is arriving"), "{error}");
        assert!(Instant::now() < deadline);
        tokio::task::yield_now().await;
    }
    assert!(fixture.raft.installed.lock().first().unwrap().1 == content);
}

#[tokio::test]
async fn snapshot_exceeding_free_space_is_refused_and_partial_file_removed() {
    let fixture = TestServer::with_running_node(0).await;
    let sender_disk = MemDisk::new();
    let disk = &fixture.handler.disk;
    let (snapshot, content) = write_base_file(&sender_disk);

    // Half of the file has arrived, and the disk has one byte too few for the rest.
    disk.create_new(&partial_path(&snapshot))
        .unwrap()
        .write_at(&content[..FILE_BYTES / 2], 0)
        .unwrap();
    disk.limit(Some(FILE_BYTES as u64 - 1));
    let error = send(&fixture, &sender_disk, &snapshot).await.unwrap_err();
    assert!(error.to_string().contains("are free"), "{error}");
    assert_eq!(disk.used(), 0, "the partial file must be removed");

    disk.limit(Some(FILE_BYTES as u64));
    send(&fixture, &sender_disk, &snapshot).await.unwrap();
    assert!(fixture.raft.installed.lock().first().unwrap().1 == content);
}

/// The file can't be kept for a retry: after a failed fsync, a second fsync would report success
/// even though data may be lost.
#[tokio::test]
async fn receiver_deletes_incoming_snapshot_if_its_fsync_fails() {
    let fixture = TestServer::with_running_node(0).await;
    let sender_disk = MemDisk::new();
    let disk = &fixture.handler.disk;
    let (snapshot, _) = write_base_file(&sender_disk);
    disk.fail_syncs(true);
    send(&fixture, &sender_disk, &snapshot).await.unwrap_err();
    assert!(disk.list(&incoming_snapshot_dir()).unwrap().is_empty());
    assert!(fixture.raft.installed.lock().is_empty());
}

/// The fsync of a large file may take longer than the sender's stall timeout.
#[tokio::test]
async fn snapshot_receiver_sends_keepalives_while_it_fsyncs_the_file() {
    // Hold back the final fsync until the test runs it.
    let (deferred, mut syncs) = mpsc::unbounded_channel::<background::BackgroundTask>();
    background::simulate(move |name, work| match name {
        "base-sync" => deferred.send(work).unwrap(),
        _ => work(),
    });

    let fixture = TestServer::with_running_node(0).await;
    let peers = peers();
    let (snapshot, _) = write_base_file(&MemDisk::new());
    let begin = snapshot_begin_to_pb(&leader_vote(), &snapshot.meta, "a".to_owned(), 1);
    let chunk = pb::SnapshotChunk { offset: 0, data: Bytes::from_static(b"a") };
    let steps = [Step::Begin(begin), Step::Chunk(chunk), Step::End(pb::SnapshotEnd {})];
    let body = steps.map(|step| pb::SnapshotRequest { step: Some(step) });

    let mut client = peers.raft_client(SERVER, &fixture.address, Lane::Bulk).unwrap();
    let request = peers.request_to(futures::stream::iter(body), SERVER);
    let mut responses = client.snapshot(request).await.unwrap().into_inner();
    let mut next_response = async || {
        let response =
            timeout(TEST_TIMEOUT, responses.message()).await.expect("progress").unwrap().unwrap();
        response.progress.unwrap()
    };

    while next_response().await != Progress::Installing(true) {}
    syncs.try_recv().expect("the fsync must still be pending")();
    while !matches!(next_response().await, Progress::Done(_)) {}
}

#[tokio::test]
async fn snapshot_that_fails_verification_is_deleted_and_not_installed() {
    let fixture = TestServer::with_running_node(0).await;
    let disk = MemDisk::new();
    let (snapshot, content) = write_base_file(&disk);

    *fixture.handler.verify_result.lock() = Err("the digest differs".to_owned());
    let error = send(&fixture, &disk, &snapshot).await.unwrap_err();
    assert!(matches!(error, StreamingError::Unreachable(_)), "openraft must back off");
    assert!(error.to_string().contains("the digest differs"), "{error}");
    assert!(fixture.raft.installed.lock().is_empty());
    assert!(fixture.handler.disk.list(&incoming_snapshot_dir()).unwrap().is_empty());

    // The partial file was removed, so the next transfer starts from the beginning.
    *fixture.handler.verify_result.lock() = Ok(());
    send(&fixture, &disk, &snapshot).await.unwrap();
    assert!(fixture.raft.installed.lock().first().unwrap().1 == content);
}

#[tokio::test]
async fn snapshot_transfer_is_aborted_by_an_invalid_sequence_of_messages() {
    let fixture = TestServer::with_running_node(0).await;
    let peers = peers();
    let (snapshot, _) = write_base_file(&MemDisk::new());
    let mut client = peers.raft_client(SERVER, &fixture.address, Lane::Bulk).unwrap();

    let begin_request = |name: &str| {
        let begin = snapshot_begin_to_pb(&leader_vote(), &snapshot.meta, name.to_owned(), 100);
        pb::SnapshotRequest { step: Some(Step::Begin(begin)) }
    };
    let chunk_request = |offset, bytes: usize| pb::SnapshotRequest {
        step: Some(Step::Chunk(pb::SnapshotChunk { offset, data: Bytes::from(vec![1; bytes]) })),
    };
    let end_request = || pb::SnapshotRequest { step: Some(Step::End(pb::SnapshotEnd {})) };

    let cases = [
        (vec![begin_request("a"), chunk_request(0, 10), chunk_request(20, 10)], "does not follow"),
        (vec![begin_request("b"), chunk_request(0, 101)], "more bytes than were announced"),
        (vec![begin_request("c"), chunk_request(0, 10), end_request()], "before all bytes"),
        (vec![begin_request("../d"), chunk_request(0, 10)], "invalid name"),
        (vec![chunk_request(0, 10)], "no Begin message"),
    ];

    for (messages, expected) in cases {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let error = loop {
            let body = futures::stream::iter(messages.clone());
            let responses = client.snapshot(peers.request_to(body, SERVER)).await;
            let error = match responses {
                Ok(responses) => last_error(responses.into_inner()).await,
                Err(status) => status,
            };
            // The previous transfer may not have ended yet.
            if !error.message().contains("another base file") {
                break error;
            }
            assert!(Instant::now() < deadline);
            tokio::task::yield_now().await;
        };
        assert!(error.message().contains(expected), "{expected}: {error}");
    }

    assert!(fixture.raft.installed.lock().is_empty());
}

async fn last_error(mut responses: tonic::Streaming<pb::SnapshotResponse>) -> tonic::Status {
    loop {
        match timeout(TEST_TIMEOUT, responses.message()).await.unwrap() {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the transfer ended without an error"),
            Err(status) => return status,
        }
    }
}

#[tokio::test]
async fn sending_a_snapshot_fails_at_once_when_it_is_cancelled() {
    let fixture = TestServer::with_running_node(0).await;
    let disk = MemDisk::new();
    let (snapshot, _) = write_base_file(&disk);
    let mut network =
        peers_in_cluster(CLUSTER, &disk).new_snapshot_client(SERVER, &fixture.member()).await;
    let cancel = std::future::ready(ReplicationClosed::new("the leader was deposed"));
    let send_result = network.full_snapshot(leader_vote(), snapshot, cancel, rpc_option()).await;
    assert!(matches!(send_result, Err(StreamingError::Closed(_))));
}
