//! Sets up logging: where lines go, and in which format. No line contains a token, digest, seal,
//! payload or key: types that hold one leave it out of their `Debug` output.

use std::collections::VecDeque;
use std::io;

use jeton_server_base::audit::security_events;
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// An error setting up logging.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoggingError {
    /// The filter is invalid.
    #[error("log_filter is invalid")]
    Filter(#[source] tracing_subscriber::filter::ParseError),
    /// Logging was already set up in this process.
    #[error("logging is set up already")]
    Again(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The filter could not be replaced.
    #[error("the filter could not be changed")]
    Reload(#[source] tracing_subscriber::reload::Error),
}

/// Silences lines that openraft repeats endlessly: sixty times a second while there is no leader,
/// and for each failed call to an unreachable peer. The node itself logs once who leads, and which
/// members are unreachable.
const REPETITIVE: &str = "openraft=warn,openraft::core::heartbeat=error,\
                          openraft::core::raft_core=error,\
                          openraft::replication=error,\
                          openraft::engine::handler::replication_handler=error";

/// While a node stops, openraft logs errors since its own tasks and its peers' are gone.
const STOPPING: &str = "openraft=off";

/// The default value of `log_filter`.
pub(crate) const DEFAULT_FILTER: &str = "info";

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Appends the `openraft` directives to a filter, unless the filter mentions openraft. Ignores
/// whitespace. An empty filter means the default, so that it doesn't silence the log.
fn directives(filter: &str, openraft: &str) -> String {
    let parts: Vec<&str> = parts(filter).collect();
    let filter = if parts.is_empty() { DEFAULT_FILTER.to_owned() } else { parts.join(",") };
    if filter.contains("openraft") { filter } else { format!("{filter},{openraft}") }
}

fn parts(filter: &str) -> impl Iterator<Item = &str> {
    filter.split(',').map(str::trim).filter(|part| !part.is_empty())
}

fn filter(text: &str, openraft: &str) -> Result<EnvFilter, LoggingError> {
    EnvFilter::try_new(directives(text, openraft)).map_err(LoggingError::Filter)
}

/// Returns an error message if a filter is invalid. Also rejects bare words such as "warning",
/// which would be parsed as a module name and silence everything else.
pub(crate) fn problem(text: &str) -> Option<String> {
    const LEVELS: &str = "error, warn, info, debug, trace or off";
    // Libraries that write log lines; our own modules begin with `jeton`.
    const LIBRARIES: [&str; 7] = ["axum", "hyper", "mio", "openraft", "tokio", "tonic", "tower"];
    if let Err(LoggingError::Filter(error)) = filter(text, REPETITIVE) {
        return Some(format!(
            "is not a valid filter ({error}): try \"info\" or \"info,jeton_raft=debug\"; levels \
             are {LEVELS}"
        ));
    }
    let no_level = |part: &&str| {
        let is_word = part.chars().all(|c| c.is_ascii_alphabetic());
        let is_module = part.starts_with("jeton") || LIBRARIES.contains(part);
        is_word && !is_module && part.parse::<LevelFilter>().is_err()
    };
    let word = parts(text).find(no_level)?;
    Some(format!(
        "names \"{word}\", which is not a level: levels are {LEVELS}; to log everything of a \
         module, write \"{word}=trace\""
    ))
}

/// A callback that installs a new filter.
type Replace = dyn Fn(EnvFilter) -> Result<(), tracing_subscriber::reload::Error> + Send + Sync;

/// Changes the filter while the process runs.
pub struct Reload {
    replace: Box<Replace>,
    /// The source text of the current filter.
    filter: Mutex<String>,
}

impl std::fmt::Debug for Reload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FilterHandle(…)")
    }
}

impl Reload {
    /// Replaces `log_filter`.
    ///
    /// # Errors
    /// Fails if the filter is invalid or can't be installed. The old filter then stays in effect.
    pub fn filter(&self, text: &str) -> Result<(), LoggingError> {
        (self.replace)(filter(text, REPETITIVE)?).map_err(LoggingError::Reload)?;
        text.clone_into(&mut self.filter.lock());
        Ok(())
    }

    /// Silences openraft while the node stops, since its errors mean nothing then. Lines that the
    /// filter requests are still logged.
    pub fn stopping(&self) {
        let quiet = filter(&self.filter.lock(), STOPPING);
        // A failure only makes the log noisier.
        let _ = quiet.map(|filter| (self.replace)(filter));
    }
}

/// Capacity of the buffer of recent warnings and errors, in bytes.
const NEWEST_BYTES: usize = 256 << 10;

/// Recent warnings and errors, and their total size in bytes.
static NEWEST: Mutex<(VecDeque<String>, usize)> = Mutex::new((VecDeque::new(), 0));

/// Returns this process's recent warnings and errors. Security events are excluded, because they
/// identify users.
pub(crate) fn newest() -> String {
    NEWEST.lock().0.iter().map(String::as_str).collect()
}

fn keep(line: &[u8]) {
    let line = String::from_utf8_lossy(line).into_owned();
    let (lines, bytes) = &mut *NEWEST.lock();
    *bytes += line.len();
    lines.push_back(line);
    while *bytes > NEWEST_BYTES
        && let Some(oldest) = lines.pop_front()
    {
        *bytes -= oldest.len();
    }
}

/// Writes log lines to standard error, and keeps the newest warnings.
struct LogWriter;

/// The writer of one line.
struct LogLine {
    kept: bool,
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = LogLine;

    fn make_writer(&'a self) -> LogLine {
        LogLine { kept: false }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> LogLine {
        LogLine { kept: *meta.level() <= Level::WARN && meta.target() != security_events::TARGET }
    }
}

impl io::Write for LogLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_all(line).map(|()| line.len())
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        if self.kept {
            keep(line);
        }
        io::stderr().write_all(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Sends log lines to standard error, once per process. Binaries call this; tests need not.
///
/// # Errors
/// Fails if the filter is invalid, or logging is already set up.
pub fn init(log_filter: &str, format: LogFormat) -> Result<Reload, LoggingError> {
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter(log_filter, REPETITIVE)?)
        .with_writer(LogWriter);
    // If stderr is closed, reporting the write error there would kill the logging thread.
    let lines = lines.log_internal_errors(false);
    let replace: Box<Replace> = match format {
        LogFormat::Text => {
            let lines = lines.with_ansi(false).with_filter_reloading();
            let handle = lines.reload_handle();
            lines.try_init().map_err(LoggingError::Again)?;
            Box::new(move |filter| handle.reload(filter))
        }
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true).with_filter_reloading();
            let handle = lines.reload_handle();
            lines.try_init().map_err(LoggingError::Again)?;
            Box::new(move |filter| handle.reload(filter))
        }
    };
    Ok(Reload { replace, filter: Mutex::new(log_filter.to_owned()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_repeats_itself_is_left_out_unless_it_is_named() {
        for filter in ["info", "", "warn,jeton_raft=debug"] {
            let whole = directives(filter, REPETITIVE);
            assert!(whole.contains("openraft::replication=error"), "{whole}");
            assert!(EnvFilter::try_new(&whole).is_ok(), "{whole}");
        }
        assert_eq!(directives("info,openraft=debug", STOPPING), "info,openraft=debug");
        assert_eq!(
            directives("info, openraft=debug ,", REPETITIVE),
            "info,openraft=debug",
            "as people type it"
        );
        assert_eq!(
            directives(" ", REPETITIVE),
            directives("info", REPETITIVE),
            "nothing is not silence"
        );
    }

    #[test]
    fn a_word_that_would_silence_the_log_is_named() {
        for silent in ["warning", "info,verbose", "ERR", "jeton_raft=warning", "debug,=x"] {
            let error = problem(silent).unwrap_or_else(|| panic!("{silent} is taken"));
            assert!(error.contains("error, warn, info"), "{silent}: {error}");
        }
        for good in ["", "info", "WARN", "off", "info, jeton_raft=debug", "jeton_raft", "h2::proto"]
        {
            assert_eq!(problem(good), None, "{good}");
        }
    }
}
