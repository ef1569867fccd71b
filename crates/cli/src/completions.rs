//! `jeton completions`: prints a script that lets a shell complete the command line.

use clap::Args;
use clap_complete::Shell;

use jeton_cli_base::output;
use jeton_cli_base::output::exit::Exit;

/// The arguments of `jeton completions`.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// The shell.
    #[arg(value_enum, value_name = "SHELL")]
    pub shell: Shell,
}

/// Prints the completion script for `root` and all of its subcommands.
pub fn run(args: &CompletionsArgs, root: clap::Command) -> anyhow::Result<Exit> {
    output::write(&String::from_utf8_lossy(&script(args.shell, root)))?;
    Ok(Exit::Ok)
}

/// Generates the completion script of the command `root` for `shell`.
pub fn script(shell: Shell, mut root: clap::Command) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "jeton", &mut script);
    script
}
