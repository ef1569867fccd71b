//! A directory that is being restored from a backup can't be used until the restore completes.

use std::path::Path;
use std::sync::Arc;

use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::{DataDir, DataDirError, ExpectedOwner};
use jeton_storage::disk::{CrashLoss, Disk, MemDisk};

const DIR: &str = "/data";

fn open(disk: &MemDisk) -> Result<DataDir, DataDirError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    DataDir::open(disk, Path::new(DIR), ExpectedOwner::default())
}

#[test]
fn directory_of_an_interrupted_restore_is_refused() {
    for stamped in [false, true] {
        let disk = MemDisk::default();
        let dir = open(&disk).unwrap();
        dir.begin_restore().unwrap();
        if stamped {
            dir.stamp(ClusterId([1; 16]), 1).unwrap();
        }
        drop(dir);
        disk.crash(CrashLoss::RandomSubset(7));

        let error = open(&disk).unwrap_err();
        assert!(matches!(error, DataDirError::HalfRestored { .. }), "{error}");
        assert!(error.to_string().contains("empty the directory and restore again"));

        // Once the directory is emptied, a new restore can begin.
        disk.remove_dir_all(Path::new(DIR)).unwrap();
        open(&disk).unwrap().begin_restore().unwrap();
    }
}

#[test]
fn restored_directory_can_be_opened_but_not_restored_into_again() {
    let disk = MemDisk::default();
    let dir = open(&disk).unwrap();
    dir.begin_restore().unwrap();
    dir.stamp(ClusterId([1; 16]), 1).unwrap();
    dir.end_restore().unwrap();
    drop(dir);
    disk.crash(CrashLoss::RandomSubset(7));

    let dir = open(&disk).unwrap();
    assert_eq!(dir.current_stamp().unwrap().node, 1);
    assert!(matches!(dir.begin_restore(), Err(DataDirError::NotEmpty { .. })));
}
