//! A loop-mounted file system for one node, which can lose power, fill up, stall or hang.
//!
//! This process must have a private mount namespace ([`Plan::isolated`]), so that the mounts
//! disappear when the namespace's last process exits, even after a crash.
//!
//! [`Plan::isolated`]: super::Plan::isolated

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::tool::{ToolError, run};

/// The size of a disk. The image is a sparse file, so it uses only the space that the node writes.
const DISK_BYTES: u64 = 2 << 30;
/// The allocation unit of the file systems.
const BLOCK_BYTES: u64 = 4_096;
/// The size of the marker file that is written without fsync right before a power cut. The loss of
/// these bytes proves that the power cut worked.
const UNSYNCED_BYTES: u64 = 1 << 20;
/// The number of unmount retries for a busy disk, and the delay between them.
const UNMOUNT_RETRIES: u32 = 200;
const UNMOUNT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A Perl script that shuts a file system down without flushing its journal. It uses the ioctl
/// `FS_IOC_SHUTDOWN` (linux/fs.h), which safe Rust can't call. The script writes the file
/// `unsynced` immediately before the shutdown, so that the kernel has no time to flush that file.
/// The loss of its data later proves that the power cut worked.
const POWER_CUT_SCRIPT: &str = r#"
my ($root, $bytes) = @ARGV;
open(my $disk, "<", $root) or die "$!\n";
open(my $proof, ">", "$root/unsynced") or die "$!\n";
my $without_flush = pack("L", 2);
syswrite($proof, "1" x $bytes) == $bytes or die "can't write: $!\n";
ioctl($disk, 0x8004587d, $without_flush) or die "FS_IOC_SHUTDOWN: $!\n";
"#;

/// A shell script that freezes a disk 8 times for 0.3 s. The open mount point is passed as its
/// standard input. It ignores termination signals, because a disk that is left frozen can't be
/// removed.
const STALL_SCRIPT: &str = r#"
trap "" HUP INT QUIT TERM
for _ in 1 2 3 4 5 6 7 8; do
  fsfreeze --freeze /proc/self/fd/0 || exit 1
  sleep 0.3
  fsfreeze --unfreeze /proc/self/fd/0 || exit 1
  sleep 0.1
done
"#;

/// A shell script that freezes a disk, whose open mount point is passed as its standard output. It
/// thaws the disk when its standard input closes, which also happens if the harness is killed.
const HANG_SCRIPT: &str = r#"
trap "" HUP INT PIPE QUIT TERM
fsfreeze --freeze /proc/self/fd/1 || exit 1
echo frozen >&2
read -r _
fsfreeze --unfreeze /proc/self/fd/1
"#;

/// Keeps a disk frozen until it is resumed or dropped.
pub(super) struct HungDisk(tokio::process::Child);

impl HungDisk {
    /// Lets the disk complete its writes.
    pub async fn resume(mut self) -> Result<()> {
        // Waiting closes the script's standard input.
        ensure!(self.0.wait().await?.success(), ToolError::new("fsfreeze: can't unfreeze a disk"));
        Ok(())
    }
}

/// A mounted file system.
pub(super) struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

impl Disk {
    /// Creates a disk and mounts it on `dir/disk-N`. Even-numbered disks use xfs if it is
    /// available, and all others use ext4.
    pub fn new(dir: &Path, number: usize) -> Result<Self> {
        let mount_point = dir.join(format!("disk-{number}"));
        let image = mount_point.with_extension("image");
        std::fs::create_dir(&mount_point).context("can't create the mount point")?;
        let file = OpenOptions::new().create_new(true).write(true).open(&image)?;
        file.set_len(DISK_BYTES).context("can't set the size of the disk image")?;

        if number % 2 == 1 || run("mkfs.xfs", &[&"-q", &image], "").is_err() {
            run("mkfs.ext4", &[&"-q", &"-F", &"-m", &"0", &image], "")?;
        }

        let disk = Self { image, mount_point };
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the node's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.mount_point.join("data")
    }

    fn mount(&self) -> Result<(), ToolError> {
        run("mount", &[&"-o", &"loop", &self.image, &self.mount_point], "")
    }

    /// Unmounts the disk, and retries while it is busy. Succeeds if the disk is not mounted.
    fn unmount(&self) -> Result<(), ToolError> {
        let mut retries = 0;
        while let Err(error) = run("umount", &[&self.mount_point], "") {
            if error.to_string().contains("not mounted") {
                break;
            }
            if retries == UNMOUNT_RETRIES {
                return Err(error);
            }
            retries += 1;
            std::thread::sleep(UNMOUNT_RETRY_DELAY);
        }
        Ok(())
    }

    /// Creates or truncates a file in the root of the disk.
    fn create_file(&self, name: &str) -> Result<File> {
        let path = self.mount_point.join(name);
        let file = OpenOptions::new().create(true).truncate(true).write(true).open(&path);
        file.with_context(|| format!("can't open {}", path.display()))
    }

    /// Simulates a power cut: later writes fail, and data that was not fsynced is lost. Pause the
    /// node first. Otherwise its next fsync could persist the marker file, whose loss
    /// `restore_power` checks.
    pub fn cut_power(&self) -> Result<()> {
        Ok(run(
            "perl",
            &[&"-e", &POWER_CUT_SCRIPT, &self.mount_point, &UNSYNCED_BYTES.to_string()],
            "",
        )?)
    }

    /// Mounts the disk again, after its node was killed. Checks that unsynced bytes are lost.
    pub fn restore_power(&self) -> Result<()> {
        self.unmount()?;
        self.mount()?;

        let surviving_bytes =
            self.mount_point.join("unsynced").metadata().map_or(0, |file| file.len());
        ensure!(surviving_bytes < UNSYNCED_BYTES, ToolError::new("the power cut lost nothing"));
        Ok(())
    }

    /// Fills the disk until no block is free.
    pub fn fill(&self) -> Result<()> {
        let file = self.create_file("ballast")?;

        // Grow a ballast file, and halve the allocation size whenever it no longer fits.
        let mut allocated_bytes = 0;
        let mut chunk_bytes = DISK_BYTES;
        while chunk_bytes >= BLOCK_BYTES {
            match fallocate(&file, FallocateFlags::empty(), allocated_bytes, chunk_bytes) {
                Ok(()) => allocated_bytes += chunk_bytes,
                Err(Errno::NOSPC) => chunk_bytes /= 2,
                Err(error) => {
                    return Err(ToolError::new(&format!("can't fill a disk: {error}")).into());
                }
            }
        }
        Ok(())
    }

    /// Frees the space that `fill` has allocated, by truncating the ballast file. The truncation is
    /// fsynced, because a later power cut could otherwise undo it and leave the disk full.
    pub fn free_space(&self) -> Result<()> {
        self.create_file("ballast")?.sync_all().context("can't fsync the truncated ballast file")
    }

    /// Returns whether the disk responds to a write with `EIO`, as it does after a power cut.
    pub fn returns_io_errors(&self) -> bool {
        let Err(error) = self.create_file("probe") else { return false };
        error.downcast_ref().and_then(Errno::from_io_error) == Some(Errno::IO)
    }

    /// Opens the mount point, so that a script can freeze it through a file descriptor. Passing the
    /// path would be unsafe: after an unmount, the script would freeze the host's file system.
    #[allow(clippy::disallowed_methods)] // this is not a node's file
    fn open_root(&self) -> Result<File> {
        File::open(&self.mount_point).context("can't open a disk")
    }

    /// Blocks all writes to the disk.
    pub async fn hang(&self) -> Result<HungDisk> {
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", HANG_SCRIPT]).process_group(0);
        shell.stdin(Stdio::piped()).stdout(self.open_root()?).stderr(Stdio::piped());
        let mut script = shell.spawn().context("can't start sh")?;

        let stderr = script.stderr.as_mut().context("sh has no standard error")?;
        let message = BufReader::new(stderr).lines().next_line().await?.unwrap_or_default();
        ensure!(message == "frozen", ToolError::new(&format!("fsfreeze: {message}")));
        Ok(HungDisk(script))
    }

    /// Stalls the disk repeatedly, for 2.4 s in total. Calls to fsync block during a stall.
    pub async fn stall(&self) -> Result<()> {
        let disk = self.open_root()?;
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", STALL_SCRIPT]).stdin(disk).stdout(Stdio::null()).stderr(Stdio::piped());
        // Run the script in its own process group, so that signals such as Ctrl-C don't interrupt
        // it while the disk is frozen.
        let output = shell.process_group(0).output().await.context("can't start sh")?;

        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), ToolError::new(&format!("fsfreeze: {}", stderr.trim())));
        Ok(())
    }
}

impl Drop for Disk {
    /// Unmounts the disk, so that its directory can be removed.
    fn drop(&mut self) {
        let _ = self.unmount();
    }
}
