//! Options for new keys and secrets: when they expire, and where they are written.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use jeton_client::UnixMs;
use jeton_client::admin::HeldKey;

use jeton_cli_base::output::time::now;
use jeton_cli_base::output::{Json, Printout, duration};

/// The options for a new key.
#[derive(Debug, Args)]
pub struct KeyOptions {
    /// The lifetime of the new key or secret. Default: unlimited.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    lifetime: Option<Duration>,
    /// Let the existing ones expire after this time, which leaves time to replace them.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    others_end_in: Option<Duration>,
    /// Write the key or secret to this file, readable by its owner only, instead of standard
    /// output.
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
}

impl KeyOptions {
    /// Applies `--others-end-in` to the existing `keys`, and removes those that have expired.
    /// Returns the new key's expiry, or `None` if its lifetime is unlimited.
    pub fn apply_expiry(&self, keys: &mut Vec<HeldKey>) -> Option<UnixMs> {
        let now = now();
        if let Some(others_end_in) = self.others_end_in {
            let latest_expiry = add_duration(now, others_end_in);
            for key in &mut *keys {
                if key.ends_at.is_none_or(|ends_at| ends_at > latest_expiry) {
                    key.ends_at = Some(latest_expiry);
                }
            }
        }

        // Remove expired keys, which can no longer be used.
        keys.retain(|key| key.ends_at.is_none_or(|ends_at| ends_at > now));

        self.lifetime.map(|lifetime| add_duration(now, lifetime))
    }
}

/// Writes a new key to `file`, if one is given, and then awaits its `registration` with the
/// cluster. In this order, a failed write can't leave a registered key that nobody knows. Deletes
/// the file if the registration fails.
pub async fn store_then_register<T, E>(
    file: Option<&Path>,
    text: &str,
    registration: impl Future<Output = Result<T, E>>,
) -> anyhow::Result<T>
where
    anyhow::Error: From<E>,
{
    if let Some(path) = file {
        let advice = "choose another file, or remove it";
        let may_overwrite = false;
        jeton_pki::write(path, &format!("{text}\n"), may_overwrite, advice)?;
    }

    let result = registration.await;
    if result.is_err()
        && let Some(path) = file
    {
        jeton_pki::remove(path);
    }
    Ok(result?)
}

/// Adds a new API key or client secret to `owner_printout`, the printout of its identity or OAuth
/// client. The new key is the last of `keys`. The printout shows either the key's `text`, which
/// can't be retrieved later, or the path of the `file` that contains the key.
pub fn add_new_key(
    owner_printout: Printout,
    keys: &[HeldKey],
    label: &'static str,
    text: Option<&str>,
    file: Option<&Path>,
) -> Printout {
    owner_printout
        .field("number", keys.last().map_or(0, |key| key.number))
        .field_if(label, text)
        .field_if("file", file.map(|file| file.display().to_string()))
        .notes(text.map(|_| "\nIt is not shown again."))
}

/// Formats the keys' metadata as JSON.
pub fn list(keys: &[HeldKey]) -> Json {
    let key = |key: &HeldKey| {
        Printout::default()
            .json("number", key.number)
            .json("made_at_unix_ms", key.made_at.0)
            .json("ends_at_unix_ms", key.ends_at.map(|ends_at| ends_at.0))
    };
    keys.iter().map(key).collect()
}

/// Formats the keys' numbers and expiries for a table cell.
pub fn describe_keys(keys: &[HeldKey]) -> String {
    let now = now().0;
    let key = |key: &HeldKey| match key.ends_at {
        None => key.number.to_string(),
        Some(ends_at) if ends_at.0 <= now => format!("{} (ended)", key.number),
        Some(ends_at) => {
            format!("{} (ends in {})", key.number, duration::format_rounded(ends_at.0 - now))
        }
    };
    keys.iter().map(key).collect::<Vec<_>>().join(", ")
}

fn add_duration(now: UnixMs, duration: Duration) -> UnixMs {
    UnixMs(now.0.saturating_add(duration.as_millis() as u64))
}
