//! Sets up logging: where lines go, and in which format. No line contains a token, digest, seal,
//! payload or key: types that hold one leave it out of their `Debug` output.

mod queue;

use std::collections::VecDeque;
use std::io;

use jeton_server_base::audit::security_events;
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

pub use queue::flush;
pub(crate) use queue::lost_lines;

/// An error setting up logging.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoggingError {
    /// The filter is invalid.
    #[error("log_filter is invalid")]
    Filter(#[source] tracing_subscriber::filter::ParseError),
    /// Logging was already set up in this process.
    #[error("logging is set up already")]
    AlreadyInitialized(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The thread that writes the log could not be started.
    #[error("the thread that writes the log could not be started")]
    Thread(#[source] io::Error),
    /// The filter could not be replaced.
    #[error("the filter could not be changed")]
    ReloadFailed(#[source] tracing_subscriber::reload::Error),
}

/// A log filter that silences openraft's repeated lines. openraft would log sixty times a second
/// while there is no leader, and for each failed call to an unreachable peer. The node logs leader
/// changes and unreachable members itself, once each.
const OPENRAFT_NOISE_FILTER: &str = "openraft=warn,openraft::core::heartbeat=error,\
                          openraft::core::raft_core=error,\
                          openraft::replication=error,\
                          openraft::engine::handler::replication_handler=error";

/// Silences openraft during shutdown, when it would log errors about tasks and peers that have
/// already stopped.
const OPENRAFT_SHUTDOWN_FILTER: &str = "openraft=off";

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

/// Returns `filter` with `openraft_directives` appended, unless `filter` already mentions openraft.
/// Ignores whitespace. An empty `filter` is replaced by the default, because it would otherwise
/// silence the log.
fn expand_filter(filter: &str, openraft_directives: &str) -> String {
    let directives: Vec<&str> = split_directives(filter).collect();
    let filter =
        if directives.is_empty() { DEFAULT_FILTER.to_owned() } else { directives.join(",") };
    if filter.contains("openraft") { filter } else { format!("{filter},{openraft_directives}") }
}

fn split_directives(filter: &str) -> impl Iterator<Item = &str> {
    filter.split(',').map(str::trim).filter(|part| !part.is_empty())
}

fn parse_filter(text: &str, openraft_directives: &str) -> Result<EnvFilter, LoggingError> {
    EnvFilter::try_new(expand_filter(text, openraft_directives)).map_err(LoggingError::Filter)
}

/// Returns an error message if a filter is invalid. Also rejects bare words such as "warning",
/// which would be parsed as a module name and silence everything else.
pub(crate) fn filter_error(text: &str) -> Option<String> {
    const LEVELS: &str = "error, warn, info, debug, trace or off";
    // Libraries that write log lines; our own modules begin with `jeton`.
    const LIBRARIES: [&str; 7] = ["axum", "hyper", "mio", "openraft", "tokio", "tonic", "tower"];

    if let Err(LoggingError::Filter(error)) = parse_filter(text, OPENRAFT_NOISE_FILTER) {
        return Some(format!(
            "is not a valid filter ({error}): try \"info\" or \"info,jeton_raft=debug\"; levels \
             are {LEVELS}"
        ));
    }

    let is_unknown_level = |part: &&str| {
        let is_word = part.chars().all(|c| c.is_ascii_alphabetic());
        let is_module = part.starts_with("jeton") || LIBRARIES.contains(part);
        is_word && !is_module && part.parse::<LevelFilter>().is_err()
    };
    let unknown_level = split_directives(text).find(is_unknown_level)?;
    Some(format!(
        "names \"{unknown_level}\", which is not a level: levels are {LEVELS}; to log everything \
         of a module, write \"{unknown_level}=trace\""
    ))
}

/// A callback that installs a new filter.
type ReplaceFilter =
    dyn Fn(EnvFilter) -> Result<(), tracing_subscriber::reload::Error> + Send + Sync;

/// Changes the filter while the process runs.
pub struct FilterHandle {
    replace_filter: Box<ReplaceFilter>,
    /// The source text of the current filter.
    filter: Mutex<String>,
}

impl std::fmt::Debug for FilterHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FilterHandle(…)")
    }
}

impl FilterHandle {
    /// Replaces `log_filter`.
    ///
    /// # Errors
    /// Fails if the filter is invalid or can't be installed. The old filter then stays in effect.
    pub fn set_filter(&self, text: &str) -> Result<(), LoggingError> {
        (self.replace_filter)(parse_filter(text, OPENRAFT_NOISE_FILTER)?)
            .map_err(LoggingError::ReloadFailed)?;
        text.clone_into(&mut self.filter.lock());
        Ok(())
    }

    /// Silences openraft during shutdown, when its errors are expected. Has no effect if the
    /// configured filter mentions openraft.
    pub fn silence_for_shutdown(&self) {
        let shutdown_filter = parse_filter(&self.filter.lock(), OPENRAFT_SHUTDOWN_FILTER);
        // Ignore errors: at worst, openraft's messages still appear in the log.
        if let Ok(filter) = shutdown_filter {
            let _ = (self.replace_filter)(filter);
        }
    }
}

/// Capacity of the buffer of recent warnings and errors, in bytes.
const RECENT_WARNINGS_BYTES_MAX: usize = 256 << 10;

/// Recent warnings and errors, and their total size in bytes.
struct RecentWarnings {
    lines: VecDeque<String>,
    bytes: usize,
}

static RECENT_WARNINGS: Mutex<RecentWarnings> =
    Mutex::new(RecentWarnings { lines: VecDeque::new(), bytes: 0 });

/// Returns this process's recent warnings and errors. Security events are excluded, because they
/// identify users.
pub(crate) fn recent_warnings() -> String {
    RECENT_WARNINGS.lock().lines.iter().map(String::as_str).collect()
}

fn record_warning(line: &[u8]) {
    let line = String::from_utf8_lossy(line).into_owned();
    let RecentWarnings { lines, bytes } = &mut *RECENT_WARNINGS.lock();
    *bytes += line.len();
    lines.push_back(line);

    while *bytes > RECENT_WARNINGS_BYTES_MAX
        && let Some(oldest) = lines.pop_front()
    {
        *bytes -= oldest.len();
    }
}

/// Writes log lines to standard error, and keeps the newest warnings.
struct LogWriter;

/// The writer of one line.
struct LogLine {
    /// Whether the line is also kept in `RECENT_WARNINGS`.
    should_record: bool,
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = LogLine;

    fn make_writer(&'a self) -> LogLine {
        LogLine { should_record: false }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> LogLine {
        // In `tracing`, more severe levels compare as smaller, so this selects warnings and errors.
        LogLine {
            should_record: *meta.level() <= Level::WARN && meta.target() != security_events::TARGET,
        }
    }
}

impl io::Write for LogLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_all(line).map(|()| line.len())
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        if self.should_record {
            record_warning(line);
        }
        queue::write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Installs the global logger, which writes to standard error. Call it once per process, and call
/// [`flush`] before the process exits.
///
/// # Errors
/// Fails if the filter is invalid, or logging is already set up.
pub fn init(log_filter: &str, format: LogFormat) -> Result<FilterHandle, LoggingError> {
    let builder = tracing_subscriber::fmt()
        .with_env_filter(parse_filter(log_filter, OPENRAFT_NOISE_FILTER)?)
        .with_writer(LogWriter);
    // Don't report failures to write a log line. Such a report would also go to stderr, and
    // printing it would panic if stderr is closed.
    let builder = builder.log_internal_errors(false);

    let replace_filter: Box<ReplaceFilter> = match format {
        LogFormat::Text => {
            let builder = builder.with_ansi(false).with_filter_reloading();
            let handle = builder.reload_handle();
            builder.try_init().map_err(LoggingError::AlreadyInitialized)?;
            Box::new(move |filter| handle.reload(filter))
        }
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            let handle = builder.reload_handle();
            builder.try_init().map_err(LoggingError::AlreadyInitialized)?;
            Box::new(move |filter| handle.reload(filter))
        }
    };

    queue::start().map_err(LoggingError::Thread)?;
    Ok(FilterHandle { replace_filter, filter: Mutex::new(log_filter.to_owned()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitive_openraft_log_lines_are_hidden_unless_the_filter_mentions_openraft() {
        for filter in ["info", "", "warn,jeton_raft=debug"] {
            let expanded_filter = expand_filter(filter, OPENRAFT_NOISE_FILTER);
            assert!(expanded_filter.contains("openraft::replication=error"), "{expanded_filter}");
            assert!(EnvFilter::try_new(&expanded_filter).is_ok(), "{expanded_filter}");
        }

        assert_eq!(
            expand_filter("info,openraft=debug", OPENRAFT_SHUTDOWN_FILTER),
            "info,openraft=debug"
        );
        assert_eq!(
            expand_filter("info, openraft=debug ,", OPENRAFT_NOISE_FILTER),
            "info,openraft=debug",
            "whitespace and trailing commas are ignored"
        );
        assert_eq!(
            expand_filter(" ", OPENRAFT_NOISE_FILTER),
            expand_filter("info", OPENRAFT_NOISE_FILTER),
            "an empty filter means the default"
        );
    }

    #[test]
    fn unknown_log_level_is_reported() {
        for invalid in ["warning", "info,verbose", "ERR", "jeton_raft=warning", "debug,=x"] {
            let error = filter_error(invalid).unwrap_or_else(|| panic!("{invalid} was accepted"));
            assert!(error.contains("error, warn, info"), "{invalid}: {error}");
        }

        for good in ["", "info", "WARN", "off", "info, jeton_raft=debug", "jeton_raft", "h2::proto"]
        {
            assert_eq!(filter_error(good), None, "{good}");
        }
    }
}
