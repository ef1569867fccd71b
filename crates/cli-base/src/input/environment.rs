//! Validates environment variables. Reports leftover env-file syntax in values, and misspelled
//! variable names.

use jeton_nodes::process::ENDS_WITH_STDIN;
use jeton_server::config::environment::{misspelled_variable_errors, variable_problem};

use crate::input::argv::{Arguments, all_variables};
use crate::input::connect::API_KEY_VAR;
use crate::input::profiles::{DIR_VAR, PROFILE_VAR};
use crate::output::exit::UsageError;

/// The environment variable in which `jeton lock run` passes the lock's fencing token to its child
/// process.
pub const FENCE_VAR: &str = "JETON_FENCE";
/// The environment variable in which `jeton lock run` passes the lock name to its child process.
pub const LOCK_VAR: &str = "JETON_LOCK";

/// Validates the environment variables that the selected subcommand reads. Returns a usage error
/// for the first malformed value.
pub fn check(root: &clap::Command, arguments: &Arguments) -> anyhow::Result<()> {
    for name in arguments.variables(root) {
        let Some(value) = std::env::var_os(name) else { continue };
        if let Some(problem) = variable_problem(name, &value.to_string_lossy()) {
            return Err(UsageError::error(format!("the environment variable {name} {problem}")));
        }
    }
    Ok(())
}

/// Returns a warning for each unknown variable whose name resembles a known one.
pub fn warnings(root: &clap::Command) -> Vec<String> {
    let names: Vec<String> =
        std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    let mut known_variables: Vec<&str> = all_variables(root).into_iter().collect();
    // These variables belong to no flag, so clap doesn't know them.
    known_variables.extend([
        FENCE_VAR,
        LOCK_VAR,
        ENDS_WITH_STDIN,
        API_KEY_VAR,
        PROFILE_VAR,
        DIR_VAR,
    ]);
    misspelled_variable_errors(names.iter().map(String::as_str), &known_variables)
}
