//! Reads a backup's passphrase from a file, in any encoding that editors produce.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use jeton_pki::RecoverySecret;
use jeton_server::passphrase::{FILE_BYTES_MAX, TypedPassphrase};
use jeton_server::waiting::SlowCallGuard;

use super::source::STDIO_PATH;
use jeton_cli_base::output::exit::UsageError;

/// The option with the backup's passphrase.
#[derive(Debug, Default, Args)]
pub struct PassphraseArgs {
    /// The file with the passphrase that encrypts the backup, without the line end; - reads it from
    /// standard input. A recovery secret stands for the passphrase of its cluster's backups.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

impl PassphraseArgs {
    /// Reads the passphrase from `--passphrase-file`. Without that flag, returns a value that holds
    /// no passphrase.
    pub fn read(&self) -> anyhow::Result<TypedPassphrase> {
        let Some(path) = &self.passphrase_file else {
            return Ok(TypedPassphrase::default());
        };

        let context = format!("--passphrase-file {}", path.display());
        let _slow_read_warning = SlowCallGuard::for_file(path);
        let mut bytes = Vec::with_capacity(FILE_BYTES_MAX);
        let mut read_bounded = |reader: &mut dyn std::io::Read| {
            reader.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes)
        };

        if path == Path::new(STDIO_PATH) {
            read_bounded(&mut std::io::stdin())?;
        } else {
            let open_result = std::fs::OpenOptions::new().read(true).open(path);
            let mut file =
                open_result.map_err(|error| UsageError::error(format!("{context}: {error}")))?;
            read_bounded(&mut file)?;
        }

        parse(&bytes).map_err(|error| UsageError::error(format!("{context}: {error}")))
    }
}

/// Parses a passphrase, or derives it if `bytes` are a recovery secret.
fn parse(bytes: &[u8]) -> Result<TypedPassphrase, String> {
    let text = jeton_server::text::decode(bytes).unwrap_or_default();
    match RecoverySecret::parse(&text) {
        Ok(secret) => TypedPassphrase::parse(secret.backup_passphrase().as_bytes()),
        Err(_) => TypedPassphrase::parse(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_secret_stands_for_its_passphrase() {
        let secret = RecoverySecret::generate().unwrap();
        let expected = TypedPassphrase::parse(secret.backup_passphrase().as_bytes()).unwrap();
        let file = format!("\u{feff}{}\r\n", *secret.to_text());
        assert_eq!(parse(file.as_bytes()).unwrap().typed(), expected.typed());
    }
}
