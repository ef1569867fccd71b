//! `jeton backup create`: downloads a backup into a file or a pipe.

use std::path::Path;
use std::time::Duration;

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::{CliOutput, progress};
use jeton_cli_base::runtime::progress::ProgressBar;
use jeton_core::level::Level;
use jeton_server::offline::{
    BackupDownload, BackupPipe, OfflineError, OperatorKeys, Passphrase, ReceivedBackup,
};
use jeton_server::waiting::SlowCallGuard;

use super::passphrase::PassphraseArgs;
use super::source::STDIO_PATH;
use super::summary;

/// Timeout for a node to create a backup and start sending it.
const BACKUP_START_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The minimum timeout between two chunks of a backup, even if `--timeout` is shorter.
const DOWNLOAD_IDLE_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// The destination of a backup that is being received.
enum BackupDestination {
    File(BackupDownload),
    /// The backup goes to standard output, but writing has not begun. It needs the backup's total
    /// length, which arrives with the first chunk.
    PendingPipe(Option<Passphrase>),
    Pipe(BackupPipe),
}

impl BackupDestination {
    /// Writes a chunk of a backup of `total` bytes. Returns the number of bytes written so far.
    fn write(&mut self, bytes: &[u8], total: u64) -> Result<u64, OfflineError> {
        if let Self::PendingPipe(passphrase) = self {
            let out = Box::new(std::io::stdout());
            *self = Self::Pipe(BackupPipe::begin(out, STDIO_PATH, total, passphrase.as_ref())?);
        }

        match self {
            Self::File(download) => download.write(bytes).map(|()| download.bytes()),
            Self::Pipe(pipe) => pipe.write(bytes).map(|()| pipe.bytes()),
            // Not reached: the code above has replaced `PendingPipe` with `Pipe`.
            Self::PendingPipe(_) => Ok(0),
        }
    }
}

/// Downloads a new backup from a node to `destination`, and returns the report to print. The backup
/// is verified as far as this release and `keys` allow.
pub async fn create(
    connection: &ConnectionFlags,
    destination: &Path,
    passphrase_args: &PassphraseArgs,
    keys: &OperatorKeys,
) -> anyhow::Result<CliOutput> {
    // `typed` yields the passphrase without any byte-order mark that its file had.
    let passphrase = passphrase_args.read()?.typed();
    // With a passphrase, this process encrypts the backup. Otherwise the node encrypts it, if the
    // node has encryption keys.
    let is_encrypted_here = passphrase.is_some();
    let mut target = if destination == Path::new(STDIO_PATH) {
        BackupDestination::PendingPipe(passphrase)
    } else {
        // If opening the file blocks, `_wait` reports which file the process is waiting for.
        let _wait = SlowCallGuard::for_file(destination);
        BackupDestination::File(BackupDownload::create(destination, passphrase)?)
    };

    let admin = connect::client(connection).await?.admin();
    progress("a node makes the backup");
    let idle_timeout = connection.timeout.max(DOWNLOAD_IDLE_TIMEOUT_MIN);
    let mut stream = if is_encrypted_here {
        admin.backup(BACKUP_START_TIMEOUT, idle_timeout).await?
    } else {
        admin.encrypted_backup(BACKUP_START_TIMEOUT, idle_timeout).await?
    };

    let bar = ProgressBar::new("receiving the backup");
    while let Some(bytes) = stream.next().await? {
        let _wait = SlowCallGuard::for_file(destination);
        let bytes_written = target.write(&bytes, stream.total())?;
        bar.show(bytes_written, stream.total());
    }
    drop(bar);

    let received = match target {
        BackupDestination::File(download) => {
            progress(&format!("{} bytes have arrived: verifying them", download.bytes()));
            download.keep(keys)?
        }
        BackupDestination::Pipe(pipe) => pipe.finish()?,
        BackupDestination::PendingPipe(_) => {
            anyhow::bail!("the node sent an empty backup: repeat the command")
        }
    };

    Ok(report(&received, stream.total()))
}

/// Describes a backup of which `bytes` bytes have arrived, and says what could not be verified.
fn report(received: &ReceivedBackup, bytes: u64) -> CliOutput {
    let unverified = |part: &'static str| CliOutput::default().json("not_verified", part);
    let size_only = || CliOutput::result("CREATED").field("bytes", bytes);
    match received {
        ReceivedBackup::Verified(backup) => summary::output("CREATED", backup),
        ReceivedBackup::NewerLevel(backup) => {
            summary::newer_output("CREATED", backup).and(unverified("rows")).note(format!(
                "The checksums match, but the rows were not verified: they have level {}, and this \
                 release knows levels up to {}. Upgrade this command, and run jeton backup verify.",
                backup.level,
                Level::KNOWN
            ))
        }
        ReceivedBackup::NewerFormat => size_only().and(unverified("all")).note(
            "Only the length was verified, because the file has the format of a newer release. \
             Upgrade this command, and run jeton backup verify.",
        ),
        ReceivedBackup::MissingKey => size_only()
            .json("encrypted", true)
            .row("encrypted", "yes, with the first of the node's encryption_keys")
            .and(unverified("all"))
            .note("Not checked yet: run jeton backup verify, with that key in --encryption-keys."),
    }
}
