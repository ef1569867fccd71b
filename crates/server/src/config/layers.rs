//! File, environment and flags, one over the other.

use std::fmt;
use std::path::{Path, PathBuf};

use jeton_server_base::files::text::{self, TextError};

use super::check::Fault;
use super::environment::damage;
use super::explain::Explained;
use super::{Config, KEYS, SettingError};

/// Why there is no configuration. Each names the place and what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file can't be read.
    #[error("cannot read the configuration file {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The file is no text.
    #[error("the configuration file {} can't be read as text", path.display())]
    Text {
        /// The file.
        path: PathBuf,
        /// Where and why.
        #[source]
        source: TextError,
    },
    /// The file is no TOML.
    #[error("the configuration file {} is not valid TOML", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Where it is wrong, and why.
        #[source]
        source: Box<toml::de::Error>,
    },
    /// A key that does not exist.
    #[error("unknown key `{key}` in {origin}: {}", advice(key))]
    UnknownKey {
        /// The key.
        key: String,
        /// File, environment or flag.
        origin: Origin,
    },
    /// A value of the wrong type.
    #[error("`{key}` in {origin} {source}")]
    Value {
        /// The key.
        key: String,
        /// File, environment or flag.
        origin: Origin,
        /// What it must be.
        source: SettingError,
    },
    /// A value that the author of the environment can't have meant.
    #[error("`{key}` in {origin} {why}")]
    Damaged {
        /// The key.
        key: String,
        /// The variable.
        origin: Origin,
        /// What is wrong, and what to do.
        why: &'static str,
    },
    /// Values that are out of bounds, or don't fit together; all of them.
    #[error("the configuration is invalid: {}", list(faults))]
    Invalid {
        /// What is wrong, key by key: at least one.
        faults: Vec<Fault>,
    },
}

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// A configuration file.
    File(PathBuf),
    /// A variable of the environment.
    Environment(String),
    /// A flag of the command line.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "the file {}", path.display()),
            Self::Environment(name) => write!(f, "the environment variable {name}"),
            Self::Flag(name) => write!(f, "the flag --{name}"),
        }
    }
}

fn list(faults: &[Fault]) -> String {
    faults.iter().map(Fault::to_string).collect::<Vec<_>>().join("; ")
}

/// The key that was probably meant, else where all of them are listed.
fn advice(key: &str) -> String {
    match nearest(key, KEYS.iter().map(|known| known.name)) {
        Some(known) => format!("did you mean `{known}`?"),
        None => "remove it; `jeton config default` prints all keys".to_owned(),
    }
}

/// What other programs call some of the settings.
const CALLED_ELSEWHERE: [(&str, &str); 5] = [
    ("listen", "client_listen"),
    ("log_level", "log_filter"),
    ("log", "log_filter"),
    ("data", "data_dir"),
    ("peers", "join"),
];

/// The one of `known` that `key` was probably meant to be.
pub(super) fn nearest<'k>(key: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let meant = CALLED_ELSEWHERE.iter().find(|(name, _)| *name == key).map(|(_, meant)| *meant);
    let ranked = known.into_iter().map(|known| match meant {
        Some(meant) if meant == known => (0, known),
        _ => (strsim::levenshtein(key, known), known),
    });
    let (distance, known) = ranked.min()?;
    (distance <= known.len() / 3).then_some(known)
}

/// Where settings come from. The later field wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layers {
    /// A TOML file: its name for messages, and its text.
    pub file: Option<(PathBuf, String)>,
    /// Variables of the environment; those that don't begin with `JETON_` are passed over, and so
    /// are those that name no key: the command line has variables of its own.
    pub environment: Vec<(String, String)>,
    /// Flags: key, as in the file or with dashes, and value.
    pub flags: Vec<(String, String)>,
}

impl Layers {
    /// Reads the file at `path` as the lowest layer.
    ///
    /// # Errors
    /// [`ConfigError::Read`] and [`ConfigError::Text`].
    pub fn with_file(mut self, path: &Path) -> Result<Self, ConfigError> {
        let unread = |source| ConfigError::Read { path: path.to_owned(), source };
        let bytes = text::bytes_of(path).map_err(unread)?;
        let text = text::decode(&bytes)
            .map_err(|source| ConfigError::Text { path: path.to_owned(), source })?;
        self.file = Some((path.to_owned(), text.into_owned()));
        Ok(self)
    }

    /// Takes the process's environment.
    #[must_use]
    pub fn with_environment(mut self) -> Self {
        self.environment = std::env::vars_os()
            // A value that is no UTF-8 must not count as missing: it is reported.
            .filter_map(|(name, value)| {
                Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
            })
            .collect();
        self
    }

    /// Puts the layers together and checks the whole.
    ///
    /// # Errors
    /// [`ConfigError`] names the key and where it stands.
    pub fn load(&self) -> Result<Config, ConfigError> {
        let mut explained = self.explain();
        if explained.faults.is_empty() {
            Ok(explained.config)
        } else {
            Err(explained.faults.remove(0))
        }
    }

    /// The same, with where each value comes from and all that is wrong.
    #[must_use]
    pub fn explain(&self) -> Explained {
        let mut all = Explained::default();
        if let Some((path, text)) = &self.file {
            file(&mut all, path, text);
        }
        for known in KEYS {
            let name = Config::env_name(known.name);
            if let Some((_, text)) = self.environment.iter().find(|(found, _)| *found == name) {
                let origin = Origin::Environment(name);
                match damage_of(known.name, text) {
                    Some(why) => {
                        let key = known.name.to_owned();
                        all.faults.push(ConfigError::Damaged { key, origin, why });
                    }
                    None => set(&mut all, known.name, text, origin),
                }
            }
        }
        for (flag, text) in &self.flags {
            let key = flag.replace('-', "_");
            set(&mut all, &key, text, Origin::Flag(flag.replace('_', "-")));
        }
        // Where a value was not taken, what it doesn't fit to is not known.
        if all.faults.is_empty()
            && let Err(fault) = all.config.check()
        {
            all.faults.push(fault);
        }
        all
    }
}

/// What an env file left in the value of this key.
fn damage_of(key: &str, text: &str) -> Option<&'static str> {
    match key {
        // TOML, over several lines if one likes.
        "gateway_clients" | "access_token_keys" | "subject_issuers" => None,
        // Blanks between its entries don't matter.
        "join" => damage(text.trim()),
        _ => damage(text),
    }
}

fn file(all: &mut Explained, path: &Path, text: &str) {
    let table: toml::Table = match text.parse() {
        Ok(table) => table,
        Err(source) => {
            let path = path.to_owned();
            let source = Box::new(source);
            all.faults.push(ConfigError::Syntax { path, source });
            return;
        }
    };
    for (key, value) in &table {
        let taken = all.config.set_toml(key, value);
        all.taken(key, taken, Origin::File(path.to_owned()));
    }
}

fn set(all: &mut Explained, key: &str, text: &str, origin: Origin) {
    let taken = all.config.set_text(key, text);
    all.taken(key, taken, origin);
}
