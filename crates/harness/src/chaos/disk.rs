//! A disk for one node: a file system in a file. Its power can be cut, it can be full, and it can
//! stand still.
//!
//! This process must have mounts of its own ([`Plan::isolated`]), so they disappear with its last
//! process, even after a crash.
//!
//! [`Plan::isolated`]: super::Plan::isolated

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use super::tool::{ToolFailed, run};

/// Size of a disk. Its file has holes, so it takes only what the node writes.
const BYTES: u64 = 2 << 30;
/// The smallest piece that file systems allocate.
const BLOCK_BYTES: u64 = 4_096;
/// Bytes that are written and not synced before the power is cut.
const UNSYNCED_BYTES: u64 = 1 << 20;
/// How often a disk that is still in use is unmounted again, and the time between.
const BUSY_TRIES: u32 = 200;
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// `FS_IOC_SHUTDOWN` of linux/fs.h, without a flush of the journal. Safe Rust has no such call. The
/// proof is written right before it, because the kernel may sync a disk at any time.
const CUT_POWER: &str = r#"
my ($root, $bytes) = @ARGV;
open(my $disk, "<", $root) or die "$!\n";
open(my $proof, ">", "$root/unsynced") or die "$!\n";
my $without_flush = pack("L", 2);
syswrite($proof, "1" x $bytes) == $bytes or die "can't write: $!\n";
ioctl($disk, 0x8004587d, $without_flush) or die "FS_IOC_SHUTDOWN: $!\n";
"#;

/// Freezes the file system of its standard input 8 times for 0.3 s. Nothing but SIGKILL ends it in
/// between, because a frozen file system can't be removed.
const STAND_STILL: &str = r#"
trap "" HUP INT QUIT TERM
for _ in 1 2 3 4 5 6 7 8; do
  fsfreeze --freeze /proc/self/fd/0 || exit 1
  sleep 0.3
  fsfreeze --unfreeze /proc/self/fd/0 || exit 1
  sleep 0.1
done
"#;

/// A mounted file system.
pub(super) struct Disk {
    image: PathBuf,
    mounted: PathBuf,
}

impl Disk {
    /// Creates a disk and mounts it on `dir/disk-N`. Every second one has xfs where that exists,
    /// all others ext4.
    pub fn new(dir: &Path, number: usize) -> Result<Self> {
        let mounted = dir.join(format!("disk-{number}"));
        let image = mounted.with_extension("image");
        std::fs::create_dir(&mounted).context("can't make a directory")?;
        let file = OpenOptions::new().create_new(true).write(true).open(&image)?;
        file.set_len(BYTES).context("can't make a file for a disk")?;
        if number % 2 == 1 || run("mkfs.xfs", &[&"-q", &image], "").is_err() {
            run("mkfs.ext4", &[&"-q", &"-F", &"-m", &"0", &image], "")?;
        }
        let disk = Self { image, mounted };
        disk.mount()?;
        Ok(disk)
    }

    /// The directory for the node's data.
    pub fn data_dir(&self) -> PathBuf {
        self.mounted.join("data")
    }

    fn mount(&self) -> Result<(), ToolFailed> {
        run("mount", &[&"-o", &"loop", &self.image, &self.mounted], "")
    }

    fn unmount(&self) -> Result<(), ToolFailed> {
        let mut tries = 0;
        while let Err(error) = run("umount", &[&self.mounted], "") {
            match error.to_string() {
                why if why.contains("not mounted") => break,
                _ if tries == BUSY_TRIES => return Err(error),
                _ => {}
            }
            tries += 1;
            std::thread::sleep(BUSY_PAUSE);
        }
        Ok(())
    }

    fn open(&self, name: &str) -> Result<File> {
        let path = self.mounted.join(name);
        let file = OpenOptions::new().create(true).truncate(true).write(true).open(&path);
        file.with_context(|| format!("can't open {}", path.display()))
    }

    /// Cuts the power: every later write fails, and what was not synced is lost. The node must be
    /// stopped, because otherwise it syncs the proof, too.
    pub fn cut_power(&self) -> Result<()> {
        Ok(run("perl", &[&"-e", &CUT_POWER, &self.mounted, &UNSYNCED_BYTES.to_string()], "")?)
    }

    /// Mounts the disk again, after its node was killed. Checks that unsynced bytes are lost.
    pub fn restore_power(&self) -> Result<()> {
        self.unmount()?;
        self.mount()?;
        let left = self.mounted.join("unsynced").metadata().map_or(0, |file| file.len());
        ensure!(left < UNSYNCED_BYTES, ToolFailed::new("the power cut lost nothing"));
        Ok(())
    }

    /// Fills the disk until not one block is left.
    pub fn fill(&self) -> Result<()> {
        let file = self.open("ballast")?;
        let mut bytes = 0;
        let mut step = BYTES;
        while step >= BLOCK_BYTES {
            match fallocate(&file, FallocateFlags::empty(), bytes, step) {
                Ok(()) => bytes += step,
                Err(Errno::NOSPC) => step /= 2,
                Err(error) => {
                    return Err(ToolFailed::new(&format!("can't fill a disk: {error}")).into());
                }
            }
        }
        Ok(())
    }

    /// Makes room again. Without the sync, a power cut would bring the ballast back for good.
    pub fn make_room(&self) -> Result<()> {
        self.open("ballast")?.sync_all().context("can't sync an emptied file")
    }

    /// Makes the disk stand still again and again, for 2.4 s in all: syncs wait meanwhile.
    pub async fn stand_still(&self) -> Result<()> {
        // The open directory is of this file system, whatever is unmounted later.
        #[allow(clippy::disallowed_methods)] // this is no file of a node
        let disk = File::open(&self.mounted).context("can't open a disk")?;
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", STAND_STILL]).stdin(disk).stdout(Stdio::null()).stderr(Stdio::piped());
        // Signals of the terminal, and SIGKILL to this process's group, don't reach it.
        let ended = shell.process_group(0).output().await.context("can't start sh")?;
        let words = String::from_utf8_lossy(&ended.stderr).into_owned();
        ensure!(ended.status.success(), ToolFailed::new(&format!("fsfreeze: {}", words.trim())));
        Ok(())
    }
}

impl Drop for Disk {
    /// Unmounts it, so that its directory can be removed.
    fn drop(&mut self) {
        let _ = self.unmount();
    }
}
