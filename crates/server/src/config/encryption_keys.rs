//! Loads the data directory's encryption keys from files, environment variables or commands.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use jeton_server_base::files::text;
use jeton_storage::encrypted_backup::Passphrase;
use jeton_storage::encryption::OperatorKeys;
use jeton_tls::waiting::{SlowCallGuard, run_detached};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

/// The entry in the `encryption_keys` setting that disables encryption for new files.
const ENCRYPTION_OFF_ENTRY: &str = "off";
/// Minimum key length. Shorter keys could be guessed.
const KEY_BYTES_MIN: usize = 32;
const KEY_BYTES_MAX: usize = 1024;
/// The size limit for a key command's output. It allows for the longest key in any text encoding.
const OUTPUT_BYTES_MAX: usize = 4 * KEY_BYTES_MAX;
/// Timeout for a key command, which may wait for a slow service or for user input.
const KEY_COMMAND_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long to wait for the end of a key command's output after the command has exited. A
/// background process that the command started may keep stdout open forever.
const OUTPUT_EOF_TIMEOUT: Duration = Duration::from_secs(1);

/// An error loading an encryption key. It never contains the key.
#[derive(Debug, thiserror::Error)]
#[error("the {source_name} in encryption_keys can't be used: {reason}")]
pub struct KeyError {
    source_name: String,
    reason: String,
    /// Whether the key could not be read, as opposed to being invalid. A later attempt may then
    /// succeed, for example once a key service is available again.
    pub(crate) is_read_error: bool,
}

/// The source of an encryption key.
enum KeySource<'s> {
    File(&'s Path),
    Variable(&'s OsStr),
    Command(&'s str),
}

impl<'s> KeySource<'s> {
    fn parse(entry: &'s str) -> Option<Self> {
        let (kind, rest) = entry.split_once(':').filter(|(_, rest)| !rest.is_empty())?;
        match kind {
            "file" => Some(Self::File(Path::new(rest))),
            "env" => Some(Self::Variable(OsStr::new(rest))),
            "command" => Some(Self::Command(rest)),
            _ => None,
        }
    }

    /// Reads the raw key. `name` identifies this source in logs.
    async fn read(&self, name: &str) -> io::Result<Zeroizing<Vec<u8>>> {
        match self {
            Self::File(path) => {
                let path = path.to_path_buf();
                run_detached(name, move || text::read_bytes(&path).map(Zeroizing::new)).await?
            }
            Self::Variable(name) => {
                let value = std::env::var_os(name);
                value.map(|value| Zeroizing::new(value.into_encoded_bytes())).ok_or_else(|| {
                    io::Error::other("there is no such variable in this process's environment")
                })
            }
            Self::Command(line) => {
                let advice = "check the key service that it asks; it is ended after 10 minutes";
                // The guard logs a periodic "still waiting" warning until it is dropped.
                let _wait = SlowCallGuard::begin(format!("the {name} in encryption_keys"), advice);
                timeout(KEY_COMMAND_TIMEOUT, run_command(line)).await.map_err(|_| {
                    let message = "it printed no key within 10 minutes: check the key service that \
                                 it asks, and start again";
                    io::Error::new(io::ErrorKind::TimedOut, message)
                })?
            }
        }
    }
}

/// Runs a shell command, and returns its stdout. Dropping the future kills the command.
async fn run_command(line: &str) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut command = Command::new("sh");
    // The command inherits stderr, so that the operator sees its errors. It stays in our process
    // group, so that it can prompt for a password on the terminal.
    command.arg("-c").arg(line).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let mut stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;

    // Read until the command has exited and its stdout is closed. The buffer is allocated up front,
    // because growing it would leave copies of the key in memory.
    let mut key_bytes = Zeroizing::new(Vec::with_capacity(OUTPUT_BYTES_MAX));
    let mut is_stdout_open = true;
    let mut is_running = true;
    while is_stdout_open || is_running {
        let has_exited_with_output = !is_running && !key_bytes.is_empty();
        tokio::select! {
            biased;
            read = stdout.read_buf(&mut *key_bytes), if is_stdout_open => {
                is_stdout_open = read? > 0;
            }
            status = child.wait(), if is_running => match status? {
                status if status.success() => is_running = false,
                status => return Err(io::Error::other(format!("the command failed: {status}"))),
            },
            () = sleep(OUTPUT_EOF_TIMEOUT), if has_exited_with_output => break,
        }
        if key_bytes.len() >= OUTPUT_BYTES_MAX {
            // The output is already too long to be a key.
            break;
        }
    }
    Ok(key_bytes)
}

/// Returns whether these entries of the `encryption_keys` setting enable encryption for new files.
pub(super) fn is_enabled(entries: &[String]) -> bool {
    entries.first().is_some_and(|entry| entry != ENCRYPTION_OFF_ENTRY)
}

/// Returns whether an entry can be read without side effects. It can't if it names a command, or a
/// pipe or device, whose data a read would consume.
async fn can_reread(entry: &str) -> bool {
    match KeySource::parse(entry) {
        Some(KeySource::Command(_)) => false,
        Some(KeySource::File(path)) => {
            let path = path.to_owned();
            // Reading a directory or a missing file just fails.
            let check = move || path.is_file() || path.is_dir() || !path.exists();
            run_detached("checking the keys", check).await.unwrap_or(false)
        }
        Some(KeySource::Variable(_)) | None => true,
    }
}

/// Validates the entries for [`super::Config::check`].
pub(super) fn validation_errors(entries: &[String]) -> impl Iterator<Item = String> {
    entries.iter().enumerate().filter_map(|(index, entry)| match entry.as_str() {
        ENCRYPTION_OFF_ENTRY if index == 0 => None,
        ENCRYPTION_OFF_ENTRY => {
            Some(format!("has \"{ENCRYPTION_OFF_ENTRY}\" after a key: put it first, or remove it"))
        }
        entry if KeySource::parse(entry).is_some() => None,
        // Don't quote the entry, because the operator may have pasted the key itself.
        _ => Some(format!(
            "has an entry {} that is not \"file:PATH\", \"env:NAME\", \"command:COMMAND\" or \
             \"{ENCRYPTION_OFF_ENTRY}\"",
            index + 1
        )),
    })
}

/// Reads the keys, the current one first.
///
/// # Errors
/// Returns a [`KeyError`] if a key can't be read or is invalid. It names the entry and suggests a
/// fix.
pub async fn read(entries: &[String]) -> Result<OperatorKeys, KeyError> {
    let mut keys = OperatorKeys::default();
    for (index, entry) in key_entries(entries) {
        add_key(&mut keys, index, Arc::new(read_entry(entry, index + 1).await?));
    }
    Ok(keys)
}

/// Keys that have been read, by their entry in `encryption_keys`.
pub(crate) type KnownKeys = BTreeMap<String, Arc<Passphrase>>;

/// Pairs `entries` with the `keys` that [`read`] has returned for them.
pub(crate) fn by_entry(entries: &[String], keys: &OperatorKeys) -> KnownKeys {
    let entries = key_entries(entries).into_iter().map(|(_, entry)| entry.to_owned());
    entries.zip(keys.current.iter().chain(&keys.earlier).cloned()).collect()
}

/// Reads the keys without side effects: those of commands and pipes come from `known_keys`. Returns
/// `None` if one is missing there.
pub(crate) async fn reread(
    entries: &[String],
    known_keys: &KnownKeys,
) -> Result<Option<OperatorKeys>, KeyError> {
    let mut keys = OperatorKeys::default();
    let mut is_complete = true;
    for (index, entry) in key_entries(entries) {
        if can_reread(entry).await {
            add_key(&mut keys, index, Arc::new(read_entry(entry, index + 1).await?));
        } else if let Some(key) = known_keys.get(entry) {
            add_key(&mut keys, index, Arc::clone(key));
        } else {
            is_complete = false;
        }
    }
    Ok(is_complete.then_some(keys))
}

/// Returns the entries that name a key, each with its index in `entries`.
fn key_entries(entries: &[String]) -> Vec<(usize, &str)> {
    let entries = entries.iter().map(String::as_str).enumerate();
    entries.filter(|(_, entry)| *entry != ENCRYPTION_OFF_ENTRY).collect()
}

/// Adds the key of the entry at `index`. If the first entry is "off", no key has index 0. There is
/// then no current key, and the other keys only decrypt existing files.
fn add_key(keys: &mut OperatorKeys, index: usize, key: Arc<Passphrase>) {
    match index {
        0 => keys.current = Some(key),
        _ => keys.earlier.push(key),
    }
}

/// Reads the key of one entry. `number` is the entry's 1-based index, for error messages.
async fn read_entry(entry: &str, number: usize) -> Result<Passphrase, KeyError> {
    // Name the source for error messages. Commands and invalid entries are identified only by
    // number, because their text may contain a secret.
    let source_name = match KeySource::parse(entry) {
        Some(KeySource::File(_) | KeySource::Variable(_)) => format!("key \"{entry}\""),
        Some(KeySource::Command(_)) => format!("command of entry {number}"),
        None => format!("entry {number}"),
    };
    let key_error = |reason: String| KeyError {
        source_name: source_name.clone(),
        reason,
        is_read_error: false,
    };

    let source = KeySource::parse(entry).ok_or_else(|| {
        key_error("write \"file:PATH\", \"env:NAME\" or \"command:COMMAND\"".to_owned())
    })?;
    let read_error =
        |error: io::Error| KeyError { is_read_error: true, ..key_error(error.to_string()) };
    let bytes = source.read(&source_name).await.map_err(read_error)?;
    parse_key(&bytes).map_err(key_error)
}

/// Parses a one-line key in any common text encoding.
fn parse_key(bytes: &[u8]) -> Result<Passphrase, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    let line = line.strip_suffix('\r').unwrap_or(line);

    match line.len() {
        0 => Err("it is empty".to_owned()),
        len @ 1..KEY_BYTES_MIN => Err(format!(
            "it has {len} characters, and needs {KEY_BYTES_MIN}: make a random one with openssl \
             rand -base64 32"
        )),
        len if len > KEY_BYTES_MAX => Err(format!("it is longer than {KEY_BYTES_MAX} bytes")),
        _ => Passphrase::new(line.as_bytes().to_vec()).ok_or_else(|| "it is empty".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "uS3cZ0mD1yq0bO5o6F1w2hXbq1s7p0Vb1dYcQeWmR0k=";

    fn list(entries: &[&str]) -> Vec<String> {
        entries.iter().map(|entry| (*entry).to_owned()).collect()
    }

    #[tokio::test]
    async fn key_is_read_from_a_file_or_a_command() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        let mut options = std::fs::OpenOptions::new();
        let mut key_file = options.write(true).create(true).open(&file).unwrap();
        io::Write::write_all(&mut key_file, format!("{KEY}\r\n").as_bytes()).unwrap();

        let sources = [format!("file:{}", file.display()), format!("command:printf %s {KEY}")];
        for source in sources {
            let bytes = KeySource::parse(&source).unwrap().read("key").await.unwrap();
            assert!(bytes.starts_with(KEY.as_bytes()));
            let keys = read(&[source.clone(), source]).await.unwrap();
            assert_eq!((keys.current.is_some(), keys.earlier.len()), (true, 1));
        }

        // If the first entry is "off", there is no current key. The test also accepts an error,
        // because the value of `PATH`, which serves as the old key, may have an invalid length.
        let keys = read(&list(&["off", "env:PATH"])).await;
        assert!(keys.is_err() || keys.unwrap().current.is_none());
    }

    #[tokio::test]
    async fn loading_a_key_does_not_wait_for_background_processes_that_its_command_starts() {
        let dir = tempfile::tempdir().unwrap();
        // This background process keeps stdout open until the directory is removed.
        let background_command =
            format!("while [ -d {} ]; do sleep 0.1; done &", dir.path().display());
        for line in [
            format!("{background_command} echo {KEY}"),
            format!("(sleep 0.1; echo {KEY}) & {background_command}"),
        ] {
            assert_eq!(run_command(&line).await.unwrap().trim_ascii(), KEY.as_bytes());
        }
        assert!(run_command(&format!("{background_command} exit 3")).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn hung_key_command_times_out() {
        let started = tokio::time::Instant::now();
        let error = read(&list(&["command:exec sleep 1000"])).await.unwrap_err();
        assert!(error.is_read_error && error.to_string().contains("within 10 minutes"), "{error}");
        assert!(started.elapsed() >= KEY_COMMAND_TIMEOUT);
    }

    #[tokio::test]
    async fn key_errors_do_not_reveal_the_key() {
        for (entry, message) in [
            ("env:NO_SUCH_VARIABLE_HERE", "no such variable"),
            ("file:/no/such/file", "No such file"),
            ("command:exit 3", "exit status: 3"),
            ("command:echo short", "has 5 characters"),
            ("command:true", "it is empty"),
            ("command:yes", "longer than 1024 bytes"),
            ("file:/dev/zero", "more than 16 MiB"),
        ] {
            let error = read(&list(&[entry])).await.unwrap_err().to_string();
            assert!(error.contains(message), "{entry}: {error}");
            assert!(!error.contains("echo short"), "a command may contain a secret: {error}");
        }

        // If the operator pastes the key itself into the setting, the error must not reveal the key
        // either.
        let error = read(&list(&[KEY])).await.unwrap_err().to_string();
        assert!(error.contains("entry 1") && !error.contains(KEY), "{error}");
        let errors: Vec<String> =
            validation_errors(&list(&["off", "file:/a", KEY, "off"])).collect();
        assert!(errors.len() == 2 && !errors.concat().contains(KEY), "{errors:?}");
    }
}
