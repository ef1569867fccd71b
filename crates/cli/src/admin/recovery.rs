//! Reads the recovery secret from the operator, and hands a new one over. The secret is printed
//! only at a terminal, so that it never reaches a log.

use std::fs::File;
use std::io::{self, BufRead as _, ErrorKind, IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use jeton_pki::RecoverySecret;
use zeroize::Zeroizing;

use jeton_cli_base::input::secret_args::{bare_token, read_file};
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{self, print_stderr};

/// The limit for a line of input. It exceeds any invitation.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// Reads one line of standard input. At a terminal, shows `prompt` and hides what the user types.
pub fn read_hidden(prompt: &str) -> Result<Zeroizing<String>> {
    if !io::stdin().is_terminal() {
        return read_line();
    }

    if !stty("-echo") {
        print_stderr("warning: your input will be visible, because stty can't be run");
    }
    let _ = write!(io::stderr(), "{prompt}");
    let line = read_line();
    stty("echo");
    print_stderr("");
    line
}

/// Reads the recovery secret from `file`, or else from standard input.
pub fn read_recovery_secret(file: Option<&Path>) -> Result<RecoverySecret> {
    let Some(file) = file else {
        return parse("standard input", &read_hidden("Recovery secret: ")?);
    };
    let name = file.to_string_lossy();
    parse(&name, &Zeroizing::new(read_file(&name)?))
}

/// Reads the recovery secret like [`read_recovery_secret`]. Returns `None` if `file` doesn't exist,
/// or if the operator enters nothing.
pub fn read_recovery_secret_if_any(file: Option<&Path>) -> Result<Option<RecoverySecret>> {
    match file {
        Some(file) if file != Path::new("-") && !file.try_exists()? => Ok(None),
        Some(_) => read_recovery_secret(file).map(Some),
        None => {
            let line = read_hidden("Recovery secret, or nothing if the cluster had none: ")?;
            (!line.is_empty()).then(|| parse("standard input", &line)).transpose()
        }
    }
}

/// Generates a recovery secret, and stores it durably in `file`, or else prints it. If `file`
/// exists, returns its secret instead, so that an interrupted command can be repeated.
pub fn new_recovery_secret(file: Option<&Path>) -> Result<RecoverySecret> {
    let Some(path) = file else { return print_new_secret() };
    if path == Path::new("-") {
        return Err(UsageError::error("--recovery-file needs a file here, for the new secret"));
    }

    match File::options().read(true).open(path) {
        Ok(file) => read_private_file(file, path),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let secret = RecoverySecret::generate()?;
            output::file::create(path, &Zeroizing::new(format!("{}\n", *secret.to_text())))?;
            Ok(secret)
        }
        Err(error) => Err(error).with_context(|| format!("{} can't be read", path.display())),
    }
}

fn print_new_secret() -> Result<RecoverySecret> {
    if !io::stdout().is_terminal() {
        return Err(UsageError::error(
            "the recovery secret is shown only at a terminal: add --recovery-file FILE",
        ));
    }
    let secret = RecoverySecret::generate()?;
    let label = "Recovery secret (shown once; store it outside this cluster)";
    output::write(&Zeroizing::new(format!("{label}: {}\n", *secret.to_text())))?;
    Ok(secret)
}

/// Reads the secret in `file`, unless another user could have chosen or read it.
fn read_private_file(file: File, path: &Path) -> Result<RecoverySecret> {
    let name = path.to_string_lossy();
    let metadata = file.metadata()?;
    if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o077 != 0 {
        return Err(UsageError::error(format!(
            "{name} exists, and another user has access to it: give --recovery-file a new name"
        )));
    }
    let text = io::read_to_string(file).with_context(|| format!("{name} can't be read"))?;
    parse(&name, &Zeroizing::new(text)).context("--recovery-file needs a name that is not in use")
}

fn parse(source: &str, text: &str) -> Result<RecoverySecret> {
    RecoverySecret::parse(bare_token(text))
        .map_err(|error| UsageError::error(format!("{source}: {error}")))
}

fn read_line() -> Result<Zeroizing<String>> {
    let mut line = Zeroizing::new(String::new());
    let mut input = io::stdin().lock().take(LINE_BYTES_MAX);
    input.read_line(&mut line).context("standard input can't be read")?;
    Ok(Zeroizing::new(line.trim().to_owned()))
}

/// Changes a setting of the terminal at standard input, and returns whether that worked.
fn stty(setting: &str) -> bool {
    let status = Command::new("stty").arg(setting).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn recovery_file_is_reused_only_while_it_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let text = new_recovery_secret(Some(&path)).unwrap().to_text();
        assert_eq!(*new_recovery_secret(Some(&path)).unwrap().to_text(), *text);

        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(new_recovery_secret(Some(&path)).is_err());
        assert_eq!(*read_recovery_secret(Some(&path)).unwrap().to_text(), *text);
    }

    #[test]
    fn other_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notes");
        output::file::create(&path, "notes").unwrap();
        assert!(new_recovery_secret(Some(&path)).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "notes");
    }
}
