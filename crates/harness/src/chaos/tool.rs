//! Runs system tools, such as `ip` and `mount`.

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, Stdio};

/// A system tool is missing or has failed. This is an error of the harness, not of the cluster.
#[derive(Debug)]
pub(super) struct ToolError(String);

impl ToolError {
    pub fn new(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

impl std::fmt::Display for ToolError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ToolError {}

/// A command-line argument: a string or a path.
pub(super) type Argument<'a> = &'a dyn AsRef<OsStr>;

/// Runs a tool with `input` on its standard input. Fails unless the tool exits successfully.
pub(super) fn run(tool: &str, arguments: &[Argument<'_>], input: &str) -> Result<(), ToolError> {
    output(tool, arguments, input).map(drop)
}

/// Runs a tool as [`run`] does, and returns its standard output.
pub(super) fn output(
    tool: &str,
    arguments: &[Argument<'_>],
    input: &str,
) -> Result<Vec<u8>, ToolError> {
    let tool_error = |reason: String| ToolError(format!("{tool}: {reason}"));
    let mut command = Command::new(tool);
    command.args(arguments).env("LC_ALL", "C");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let mut child = command.spawn().map_err(|error| tool_error(error.to_string()))?;
    if let Some(mut stdin) = child.stdin.take() {
        // Ignore a write error. It means that the tool has exited, and its stderr gives the reason.
        let _ = stdin.write_all(input.as_bytes());
    }

    let output = child.wait_with_output().map_err(|error| tool_error(error.to_string()))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(tool_error(format!("{} {}", output.status, String::from_utf8_lossy(&output.stderr).trim())))
}
