//! Tests the shell completion scripts against the full command definition.

use clap::{CommandFactory as _, ValueEnum as _};
use clap_complete::Shell;

use super::Cli;
use crate::completions::script;

#[test]
fn every_shell_completes_every_command_and_flag() {
    fn assert_script_covers(
        command: &clap::Command,
        script: &str,
        path: &str,
        remaining_depth: usize,
    ) {
        let path = format!("{path} {}", command.get_name());
        assert!(script.contains(command.get_name()), "{path} is missing");
        for flag in command.get_arguments().filter_map(clap::Arg::get_long) {
            assert!(script.contains(flag), "{path} --{flag} is missing");
        }
        if let Some(remaining_depth) = remaining_depth.checked_sub(1) {
            command
                .get_subcommands()
                .for_each(|sub| assert_script_covers(sub, script, &path, remaining_depth));
        }
    }

    for shell in Shell::value_variants() {
        let script = String::from_utf8(script(*shell, Cli::command())).unwrap();
        // The generator for fish supports only two levels of commands.
        let max_depth = if *shell == Shell::Fish { 2 } else { usize::MAX };
        assert_script_covers(&Cli::command(), &script, &shell.to_string(), max_depth);
    }
}
