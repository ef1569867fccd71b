//! State directories written by earlier releases must open in every later release, with all rows.
//!
//! `kept/state-<commit>.tar.gz` is the `state` directory of a node that was used and stopped: a few
//! families, one rotated and one revoked, a record with a value above 8 KiB, a base file.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use jeton_core::inspect;
use jeton_core::tables::ReadTables as _;
use jeton_storage::disk::RealDisk;
use jeton_storage::state::{BaseReader, State, StateEngine, StateOptions};

/// The expected contents of an archived state directory.
struct Kept {
    commit: &'static str,
    applied: u64,
    rows: u64,
    /// The expected row counts of selected kinds.
    kinds: &'static [(&'static str, usize)],
}

#[test]
fn rows_that_3aa9240_kept_in_sled_are_all_there() {
    let path = opens_whole(&Kept {
        commit: "3aa9240",
        applied: 22,
        rows: 35,
        kinds: &[("family", 3), ("cutoff", 1), ("record", 1)],
    });
    assert!(!path.path().join("state/rows-000001").exists(), "they are taken over once");
}

/// The fixture has a family on a grant and its child, a code that retained its value, a record with
/// an idle lifetime, a session with authentication details, and the grant's revocation.
#[test]
fn rows_of_029ef9d_with_fields_that_came_later_are_all_there() {
    opens_whole(&Kept {
        commit: "029ef9d",
        applied: 12,
        rows: 44,
        kinds: &[("family", 2), ("record", 2), ("session", 1)],
    });
}

/// The fixture has an OAuth client, an audit log cursor and an erased subject.
#[test]
fn rows_of_8f23ef3_about_clients_and_the_erased_are_all_there() {
    opens_whole(&Kept {
        commit: "8f23ef3",
        applied: 38,
        rows: 30,
        kinds: &[("oauth_client", 2), ("audit", 1), ("erased", 1), ("family", 2), ("session", 1)],
    });
}

/// The fixture has issuers, streams with delivery cursors, access tokens in two status lists,
/// revocations by a cutoff and a sweep, and a tenant with a shortened access token lifetime.
#[test]
fn rows_of_3c318f5_about_signals_are_all_there() {
    opens_whole(&Kept {
        commit: "3c318f5",
        applied: 23,
        rows: 64,
        kinds: &[("issuer", 1), ("stream", 3), ("heard", 3), ("tracked", 3), ("feed", 4)],
    });
}

/// Keys of the Redis protocol of each type, and a database that was flushed.
#[test]
fn rows_of_e85c0a5_about_redis_keys_are_all_there() {
    opens_whole(&Kept {
        commit: "e85c0a5",
        applied: 14,
        rows: 43,
        kinds: &[("redis_key", 8), ("redis_flush", 1), ("family", 1)],
    });
}

fn opens_whole(kept: &Kept) -> tempfile::TempDir {
    opens_with(kept, [StateEngine::Sled, StateEngine::Native]);
    opens_with(kept, [StateEngine::Native; 2])
}

fn opens_with(kept: &Kept, engines: [StateEngine; 2]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let file = format!("tests/kept/state-{}.tar.gz", kept.commit);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let unpacked = Command::new("tar").arg("-xzf").arg(file).arg("-C").arg(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    let path = dir.path().join("state");
    // The second round opens the files as this release has converted them.
    for engine in engines {
        let options = StateOptions { engine, ..StateOptions::default() };
        let disk = Arc::new(RealDisk);
        let (state, report) = State::open(disk, &path, options).expect("it opens");
        assert_eq!(state.serving_engine(), engine);
        assert_eq!((report.findings, report.rebuilt), (vec![], false));
        assert_eq!(report.applied.expect("a marker").index, kept.applied);
        let all = state.view().scan(&[0], &[0xff], usize::MAX).expect("rows");
        assert_eq!((all.len() as u64, report.rows), (kept.rows, Some(kept.rows)));
        for (kind, rows) in kept.kinds {
            let found = all.iter().filter(|(key, _)| inspect::kind_name(key) == *kind).count();
            assert_eq!(found, *rows, "{kind}");
        }
        for (key, value) in &all {
            inspect::check(key, value).expect("a good row");
        }
        if let Some(base) = state.base() {
            assert!(BaseReader::verify(&RealDisk, &base.path).expect("a good base") == kept.rows);
        }
    }
    dir
}
