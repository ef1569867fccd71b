//! State directories written by earlier releases must open in every later release, with all rows.
//!
//! Each fixture `kept/state-<commit>.tar.gz` is the `state` directory of a stopped node that was
//! built from that commit. It has a base file and a little data, such as a rotated family, a
//! revoked family, and a record with a value above 8 KiB.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use jeton_core::inspect;
use jeton_core::tables::ReadTables as _;
use jeton_storage::disk::RealDisk;
use jeton_storage::state::{BaseReader, State, StateEngine, StateOptions};

/// The expected contents of an archived state directory.
struct Fixture {
    commit: &'static str,
    applied_index: u64,
    rows: u64,
    /// The expected row counts of selected kinds.
    row_counts_by_kind: &'static [(&'static str, usize)],
}

#[test]
fn sled_rows_from_commit_3aa9240_are_imported() {
    let dir = assert_opens_intact(&Fixture {
        commit: "3aa9240",
        applied_index: 22,
        rows: 35,
        row_counts_by_kind: &[("family", 3), ("cutoff", 1), ("record", 1)],
    });
    assert!(
        !dir.path().join("state/rows-000001").exists(),
        "the import must remove the sled directory"
    );
}

/// The fixture contains a family that belongs to a grant, a child of that family, an authorization
/// code that retained its value, a record with an idle lifetime, a session with authentication
/// details, and the grant's revocation.
#[test]
fn family_record_and_session_rows_written_by_commit_029ef9d_are_readable() {
    assert_opens_intact(&Fixture {
        commit: "029ef9d",
        applied_index: 12,
        rows: 44,
        row_counts_by_kind: &[("family", 2), ("record", 2), ("session", 1)],
    });
}

/// The fixture has an OAuth client, an audit log cursor and an erased subject.
#[test]
fn oauth_client_and_erasure_rows_written_by_commit_8f23ef3_are_readable() {
    assert_opens_intact(&Fixture {
        commit: "8f23ef3",
        applied_index: 38,
        rows: 30,
        row_counts_by_kind: &[
            ("oauth_client", 2),
            ("audit", 1),
            ("erased", 1),
            ("family", 2),
            ("session", 1),
        ],
    });
}

/// The fixture has issuers, streams with delivery cursors, access tokens in two status lists,
/// revocations by a cutoff and a sweep, and a tenant with a shortened access token lifetime.
#[test]
fn stream_and_status_list_rows_written_by_commit_3c318f5_are_readable() {
    assert_opens_intact(&Fixture {
        commit: "3c318f5",
        applied_index: 23,
        rows: 64,
        row_counts_by_kind: &[
            ("issuer", 1),
            ("stream", 3),
            ("heard", 3),
            ("tracked", 3),
            ("feed", 4),
        ],
    });
}

/// The fixture contains a Redis key of each data type, and a Redis database that was flushed.
#[test]
fn redis_rows_from_commit_e85c0a5_are_readable() {
    assert_opens_intact(&Fixture {
        commit: "e85c0a5",
        applied_index: 14,
        rows: 43,
        row_counts_by_kind: &[("redis_key", 8), ("redis_flush", 1), ("family", 1)],
    });
}

fn assert_opens_intact(fixture: &Fixture) -> tempfile::TempDir {
    assert_opens_with(fixture, [StateEngine::Sled, StateEngine::Native]);
    assert_opens_with(fixture, [StateEngine::Native; 2])
}

fn assert_opens_with(fixture: &Fixture, engines: [StateEngine; 2]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let file = format!("tests/kept/state-{}.tar.gz", fixture.commit);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let tar_status = Command::new("tar").arg("-xzf").arg(file).arg("-C").arg(dir.path()).status();
    assert!(tar_status.expect("tar runs").success());
    let path = dir.path().join("state");

    // Open the directory twice. The first open may convert the files, and the second reads the
    // result.
    for engine in engines {
        let options = StateOptions { engine, ..StateOptions::default() };
        let disk = Arc::new(RealDisk);
        let (state, report) = State::open(disk, &path, options).expect("the fixture opens");
        assert_eq!(state.serving_engine(), engine);
        assert_eq!((report.findings, report.rebuilt), (vec![], false));
        assert_eq!(report.applied.expect("the state has a marker").index, fixture.applied_index);

        let all_rows = state.view().scan(&[0], &[0xff], usize::MAX).expect("the scan succeeds");
        assert_eq!((all_rows.len() as u64, report.rows), (fixture.rows, Some(fixture.rows)));
        for (kind, rows) in fixture.row_counts_by_kind {
            let count = all_rows.iter().filter(|(key, _)| inspect::kind_name(key) == *kind).count();
            assert_eq!(count, *rows, "{kind}");
        }

        for (key, value) in &all_rows {
            inspect::check(key, value).expect("the row is valid");
        }
        if let Some(base) = state.base() {
            assert!(
                BaseReader::verify(&RealDisk, &base.path).expect("the base is intact")
                    == fixture.rows
            );
        }
    }

    dir
}
