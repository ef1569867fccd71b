//! Tests of the in-memory disk's crash model, and that it otherwise behaves like the real disk.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use jeton_storage::disk::{self, CrashLoss, Disk, MemDisk, RealDisk};

fn path(name: &str) -> PathBuf {
    Path::new("/d").join(name)
}

fn memory_disk() -> MemDisk {
    let disk = MemDisk::new();
    disk.create_dir_all(Path::new("/d")).unwrap();
    disk
}

#[test]
fn power_cut_loses_unsynced_data() {
    let disk = memory_disk();
    let file = disk.create_new(&path("a")).unwrap();
    file.write_at(b"first", 0).unwrap();
    file.sync().unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();

    // Neither this write nor the directory entry of `b` is fsynced.
    file.write_at(b"FIRST and more", 0).unwrap();
    let second_file = disk.create_new(&path("b")).unwrap();
    second_file.write_at(b"x", 0).unwrap();
    second_file.sync().unwrap();

    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.content(&path("a")).unwrap(), b"first");
    assert_eq!(disk.list(Path::new("/d")).unwrap(), ["a"]);
    assert!(file.write_at(b"late", 0).is_err(), "a crash must invalidate open handles");
}

#[test]
fn unsynced_data_survives_a_kill_but_not_a_power_cut() {
    let disk = memory_disk();
    disk.create_new(&path("a")).unwrap().write_at(b"text", 0).unwrap();
    disk.crash(CrashLoss::Nothing);
    assert_eq!(disk.content(&path("a")).unwrap(), b"text");
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.content(&path("a")), None);
}

#[test]
fn power_cut_persists_a_random_subset_of_unsynced_sectors() {
    let mut complete_writes = 0;
    let mut torn_writes = 0;
    for seed in 0..100 {
        let disk = memory_disk();
        let file = disk.create_new(&path("a")).unwrap();
        file.preallocate(2048).unwrap();
        file.sync().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();

        // With 512-byte sectors, this write covers half a sector, two sectors, and half a sector.
        file.write_at(&[1; 1536], 256).unwrap();
        disk.crash(CrashLoss::RandomSubset(seed));

        let content = disk.content(&path("a")).unwrap();
        let halves: Vec<_> = content[256..1792].chunks(256).map(|half| half[0]).collect();
        assert!(content[256..1792].chunks(256).all(|half| half.iter().all(|b| *b == half[0])));
        assert_eq!((halves[1], halves[3]), (halves[2], halves[4]), "a sector was torn");
        complete_writes += u32::from(halves.iter().all(|byte| *byte == 1));
        torn_writes += u32::from(halves.contains(&0) && halves.contains(&1));
    }

    assert!(
        complete_writes > 0 && torn_writes > 50,
        "{complete_writes} whole, {torn_writes} in parts"
    );
}

#[test]
fn retrying_a_failed_fsync_succeeds_but_does_not_make_the_data_durable() {
    let disk = memory_disk();
    let file = disk.create_new(&path("a")).unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    file.write_at(b"text", 0).unwrap();

    disk.fail_syncs(true);
    assert!(file.sync().is_err());
    disk.fail_syncs(false);
    file.sync().unwrap();

    disk.crash(CrashLoss::Unsynced);
    assert_eq!(disk.content(&path("a")).unwrap(), b"");
}

#[test]
fn memory_disk_behaves_like_real_disk() {
    let temp_dir = tempfile::tempdir().unwrap();
    let disks: [(&dyn Disk, PathBuf); 2] =
        [(&RealDisk, temp_dir.path().join("x/y")), (&MemDisk::new(), PathBuf::from("/x/y"))];
    for (disk, dir) in disks {
        let error_kind = |result: std::io::Result<()>| result.unwrap_err().kind();
        let file = |name: &str| dir.join(name);

        assert_eq!(error_kind(disk.list(&dir).map(drop)), ErrorKind::NotFound);
        disk.create_dir_all(&dir).unwrap();
        disk.create_dir_all(&dir).unwrap();

        assert_eq!(error_kind(disk.open(&file("a")).map(drop)), ErrorKind::NotFound);
        let handle = disk.create_new(&file("a")).unwrap();
        assert_eq!(error_kind(disk.create_new(&file("a")).map(drop)), ErrorKind::AlreadyExists);
        assert!(handle.is_empty().unwrap());

        // A write beyond the end pads the file with zeros, unless the write is empty.
        handle.write_at(b"tail", 6).unwrap();
        assert_eq!(handle.read_all().unwrap(), b"\0\0\0\0\0\0tail");
        handle.write_at(b"", 99).unwrap();
        assert_eq!(handle.len().unwrap(), 10);
        handle.set_len(8).unwrap();
        handle.preallocate(12).unwrap();
        assert_eq!(handle.read_all().unwrap(), b"\0\0\0\0\0\0ta\0\0\0\0");

        // Reads stop at the end of the file.
        let mut buffer = [0; 8];
        assert_eq!(handle.read_at(&mut buffer, 10).unwrap(), 2);
        assert_eq!(handle.read_at(&mut buffer, 99).unwrap(), 0);
        assert_eq!(error_kind(handle.read_exact_at(&mut buffer, 10)), ErrorKind::UnexpectedEof);
        handle.sync().unwrap();

        // Replacing and renaming overwrite an existing file.
        disk::replace(disk, &file("b"), b"one").unwrap();
        disk::replace(disk, &file("b"), b"2").unwrap();
        assert_eq!(disk.open(&file("b")).unwrap().read_all().unwrap(), b"2");
        disk.rename(&file("a"), &file("b")).unwrap();
        disk.sync_dir(&dir).unwrap();
        assert_eq!(disk.list(&dir).unwrap(), ["b"]);
        assert_eq!(disk.open_or_create(&file("b")).unwrap().len().unwrap(), 12);

        // A lock is exclusive until it is dropped.
        let lock = disk.lock(&file("LOCK")).unwrap();
        assert!(lock.is_some() && disk.lock(&file("LOCK")).unwrap().is_none());
        drop(lock);
        assert!(disk.lock(&file("LOCK")).unwrap().is_some());

        disk.remove(&file("b")).unwrap();
        assert_eq!(error_kind(disk.remove(&file("b"))), ErrorKind::NotFound);
        assert!(!disk.exists(&file("b")).unwrap());
        disk.remove_dir_all(&dir).unwrap();
        assert!(!disk.exists(&dir).unwrap());
    }
}

#[test]
fn files_are_accessible_only_to_their_owner() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let files = ["base", "LOCK"].map(|name| dir.path().join(name));
    RealDisk.create_new(&files[0]).unwrap();
    RealDisk.lock(&files[1]).unwrap();

    for file in files {
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", file.display());
    }
}

#[test]
fn read_only_file_can_be_opened_for_reading() {
    // Use a sysfs file, which not even root may write.
    let file = Path::new("/sys/kernel/uevent_seqnum");
    if file.exists() {
        assert!(RealDisk.open(file).is_err());
        let mut bytes = [0; 8];
        assert!(RealDisk.open_to_read(file).unwrap().read_at(&mut bytes, 0).unwrap() > 0);
    }
}

#[test]
fn discarded_file_stays_intact_for_open_readers_and_hard_links() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a");
    let link = dir.path().join("b");
    // Large enough that `discard` would free the file in several steps.
    let content = vec![7; 9 << 20];
    let create = || RealDisk.create_new(&path).unwrap().write_at(&content, 0).unwrap();

    create();
    let reader = RealDisk.open(&path).unwrap();
    RealDisk.discard(&path).unwrap();
    assert!(reader.read_all().unwrap() == content);

    create();
    std::fs::hard_link(&path, &link).unwrap();
    RealDisk.discard(&path).unwrap();
    assert!(RealDisk.open(&link).unwrap().read_all().unwrap() == content);

    RealDisk.discard(&link).unwrap();
    assert!(RealDisk.list(dir.path()).unwrap().is_empty());
    assert_eq!(RealDisk.discard(&link).unwrap_err().kind(), ErrorKind::NotFound);
}
