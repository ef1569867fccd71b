//! Profiles: named sets of the flags that say how to reach a cluster.
//!
//! They are in one JSON file, which is replaced whole. It names files with keys, but has no key.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::output::exit::Usage;

/// The variable that names a profile.
pub const PROFILE: &str = "JETON_PROFILE";
/// The flags that a profile can have.
pub const FLAGS: [&str; 9] = [
    "endpoint",
    "tenant",
    "timeout",
    "tls",
    "tls-ca",
    "tls-name",
    "tls-cert",
    "tls-key",
    "api-key-file",
];

/// The values of some [`FLAGS`].
pub type Profile = BTreeMap<String, String>;

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profiles {
    /// The profile of commands that name neither a profile nor an endpoint.
    pub default: Option<String>,
    pub profiles: BTreeMap<String, Profile>,
}

fn folder() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    Some(named("XDG_CONFIG_HOME").or_else(|| Some(named("HOME")?.join(".config")))?.join("jeton"))
}

impl Profiles {
    const FILE: &str = "profiles.json";

    pub fn load() -> Result<Self> {
        // After `sudo -u`, the home may be another user's, and closed.
        let Some(folder) = folder().filter(|it| it.exists()) else { return Ok(Self::default()) };
        if !folder.is_dir() {
            let problem = "is a file, but profiles need a directory there: move it away";
            return Err(Usage::error(format!("{} {problem}", folder.display())));
        }
        let path = folder.join(Self::FILE);
        let wrong =
            |why: String| Usage::error(format!("{}: {why}: correct or remove it", path.display()));
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|error| wrong(error.to_string()))?,
        };
        let read = serde_json::from_str::<Self>(text.trim_start_matches('\u{feff}'));
        let all = read.map_err(|error| wrong(error.to_string()))?;
        match all.profiles.values().flat_map(Profile::keys).find(|it| !FLAGS.contains(&it.as_str()))
        {
            Some(flag) => Err(wrong(format!("{flag:?} is none of {}", FLAGS.join(", ")))),
            None => Ok(all),
        }
    }

    pub fn get(&self, name: &str) -> Result<&Profile> {
        let missing = || format!("there is no profile {name:?}: see jeton profile list");
        self.profiles.get(name).ok_or_else(|| Usage::error(missing()))
    }

    /// Returns the file's path.
    #[allow(clippy::disallowed_methods, reason = "profiles are no node's data")]
    pub fn save(&self) -> Result<PathBuf> {
        let folder = folder().ok_or_else(|| Usage::error("set HOME or XDG_CONFIG_HOME first"))?;
        let path = folder.join(Self::FILE);
        let write = || {
            std::fs::create_dir_all(&folder)?;
            let mut file = tempfile::NamedTempFile::new_in(&folder)?;
            writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
            file.as_file().sync_all()?;
            anyhow::Ok(file.persist(&path)?)
        };
        write().with_context(|| format!("{} can't be written", path.display()))?;
        Ok(path)
    }
}
