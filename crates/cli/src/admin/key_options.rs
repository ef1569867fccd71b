//! Options for new keys and secrets: when they expire, and where they are written.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use jeton_client::UnixMs;
use jeton_client::admin::HeldKey;

use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::time::now;
use jeton_cli_base::output::{CliOutput, Json, duration};

/// The options for a new key.
#[derive(Debug, Args)]
pub struct KeyOptions {
    /// The lifetime of the new key or secret. Default: unlimited.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    lifetime: Option<Duration>,
    /// Expire the existing keys or secrets after this time, so that callers can switch to the new
    /// one.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    others_end_in: Option<Duration>,
    /// Write the key or secret to this file, readable by its owner only, instead of standard
    /// output.
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
}

impl KeyOptions {
    /// Applies `--others-end-in` to the existing `keys`. Returns the new key's expiry, or `None` if
    /// its lifetime is unlimited.
    pub fn apply_expiry(&self, keys: &mut [HeldKey]) -> Option<UnixMs> {
        let now = now();
        if let Some(others_end_in) = self.others_end_in {
            let latest_expiry = add_duration(now, others_end_in);
            for key in keys {
                if key.ends_at.is_none_or(|ends_at| ends_at > latest_expiry) {
                    key.ends_at = Some(latest_expiry);
                }
            }
        }

        self.lifetime.map(|lifetime| add_duration(now, lifetime))
    }
}

/// Removes the expired `keys`, and fails unless another one fits. `remove_command` removes a key,
/// once its number is added.
pub fn make_room(
    keys: &mut Vec<HeldKey>,
    keys_max: usize,
    remove_command: &str,
) -> anyhow::Result<()> {
    let now = now();
    keys.retain(|key| key.ends_at.is_none_or(|ends_at| ends_at > now));
    if keys.len() < keys_max {
        return Ok(());
    }
    Err(UsageError::error(format!(
        "there is no room for another key: the limit is {keys_max}, and each run of this command \
         adds one. Choose one of {} that is not in use, and run: {remove_command} NUMBER",
        describe_keys(keys)
    )))
}

/// Writes a new key to `file`, if one is given, and then awaits its `registration` with the
/// cluster. In this order, a failed write can't leave a registered key that nobody knows. Deletes
/// the file only if the key has certainly not been registered.
pub async fn store_then_register<T>(
    file: Option<&Path>,
    plaintext: &str,
    registration: impl Future<Output = Result<T, jeton_client::Error>>,
) -> anyhow::Result<T> {
    if let Some(path) = file {
        let advice = "choose another file, or remove it";
        let may_overwrite = false;
        jeton_pki::write(path, &format!("{plaintext}\n"), may_overwrite, advice)?;
    }

    let result = registration.await;
    if let Err(error) = &result
        && let Some(path) = file
    {
        if error.outcome_unknown() {
            let note = format!("{} was kept, because its key may be registered", path.display());
            return result.context(note);
        }
        jeton_pki::remove(path);
    }
    Ok(result?)
}

/// Adds a new API key or client secret to `owner_output`, the output of its identity or OAuth
/// client. The new key is the last of `keys`. The output shows either its `plaintext`, which
/// can't be retrieved later, or the path of the `file` that contains the key.
pub fn add_new_key(
    owner_output: CliOutput,
    keys: &[HeldKey],
    label: &'static str,
    plaintext: Option<&str>,
    file: Option<&Path>,
) -> CliOutput {
    owner_output
        .field("number", keys.last().map_or(0, |key| key.number))
        .field_if(label, plaintext)
        .field_if("file", file.map(|file| file.display().to_string()))
        .notes(plaintext.map(|_| "\nIt is not shown again."))
}

/// Formats the keys' metadata as JSON.
pub fn list(keys: &[HeldKey]) -> Json {
    let format_key = |key: &HeldKey| {
        CliOutput::default()
            .json("number", key.number)
            .json("made_at_unix_ms", key.made_at.0)
            .json("ends_at_unix_ms", key.ends_at.map(|ends_at| ends_at.0))
    };
    keys.iter().map(format_key).collect()
}

/// Formats the keys' numbers and expiries for a table cell.
pub fn describe_keys(keys: &[HeldKey]) -> String {
    let now = now().0;
    let format_key = |key: &HeldKey| match key.ends_at {
        None => key.number.to_string(),
        Some(ends_at) if ends_at.0 <= now => format!("{} (ended)", key.number),
        Some(ends_at) => {
            format!("{} (ends in {})", key.number, duration::format_rounded(ends_at.0 - now))
        }
    };
    keys.iter().map(format_key).collect::<Vec<_>>().join(", ")
}

fn add_duration(now: UnixMs, duration: Duration) -> UnixMs {
    UnixMs(now.0.saturating_add(duration.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use jeton_client::Error;

    use super::*;

    #[tokio::test]
    async fn key_file_is_kept_if_the_outcome_of_registering_the_key_is_unknown() {
        for outcome_unknown in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("web.key");
            let timeout = Error::DeadlineExceeded { outcome_unknown, attempts: 1, last: None };
            let result = store_then_register::<()>(Some(&file), "key", async { Err(timeout) });
            assert!(result.await.unwrap_err().is::<Error>());
            assert_eq!(file.exists(), outcome_unknown);
        }
    }
}
