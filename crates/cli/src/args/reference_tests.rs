//! Generates the CLI reference from the help texts, and checks that the manual is up to date.
//!
//! ```text
//! JETON_GOLDEN=write cargo test --workspace --lib args::reference
//! ```

#![expect(clippy::disallowed_methods, reason = "the manual's files are not node data")]

use std::collections::BTreeMap;
use std::path::Path;

use clap::{Arg, Command};

use super::help;

const GENERATED_MARKER: &str =
    "<!-- Generated from the help by crates/cli/src/args/reference_tests.rs. Don't edit. -->";
/// The heading of the flags that nearly all commands share.
const CONNECTION_HEADING: &str = "Connection";

/// Escapes a help text for Markdown, except for its code spans.
fn escape_markdown(text: &impl ToString) -> String {
    let escape = |part: &str| {
        let special_chars = ['\\', '<', '*', '[', '|'];
        special_chars.iter().fold(part.to_owned(), |part, c| part.replace(*c, &format!("\\{c}")))
    };

    // After a split at backticks, the parts with an odd index are code spans.
    let text = text.to_string();
    let parts = text.split('`').enumerate();
    let parts = parts
        .map(|(part_index, part)| if part_index % 2 == 0 { escape(part) } else { part.to_owned() });
    format!("{}.", parts.collect::<Vec<_>>().join("`").trim_end_matches('.'))
}

/// Renders an argument's syntax and help as a list item.
fn render_argument(arg: &Arg) -> String {
    let short_flag =
        arg.get_short().map(|short_flag| format!("`-{short_flag}`, ")).unwrap_or_default();
    let help = arg.get_long_help().or(arg.get_help()).map(escape_markdown).unwrap_or_default();
    let mut text =
        format!("- {short_flag}`{arg}`: {}", help.replace("\n\n", " ").replace('\n', " "));

    let defaults: Vec<_> =
        arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if arg.get_action().takes_values() && !arg.is_hide_default_value_set() && !defaults.is_empty() {
        let default = defaults.join(" ");
        let quote = if default.parse::<u64>().is_ok() { "" } else { "`" };
        text += &format!(" Default: {quote}{default}{quote}.");
    }
    if let Some(variable) = arg.get_env().filter(|_| !arg.is_hide_env_set()) {
        text += &format!(" Variable: `{}`.", variable.to_string_lossy());
    }

    // List the possible values, except for boolean flags.
    let values = arg.get_possible_values();
    if values.iter().all(|value| value.get_name() != "true") {
        for value in values.iter().filter(|value| !value.is_hide_set()) {
            let help = value.get_help().map(|help| format!(": {}", escape_markdown(help)));
            text += &format!("\n  - `{}`{}", value.get_name(), help.unwrap_or_default());
        }
    }
    text + "\n"
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

fn is_connection_flag(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(CONNECTION_HEADING)
}

/// Returns the examples and notes that end a command's help, as the terminal shows them.
fn render_notes(command: &Command) -> String {
    let notes = command.get_after_long_help().or(command.get_after_help());
    notes.map(|notes| format!("\n```text\n{}\n```\n", notes.to_string().trim())).unwrap_or_default()
}

/// Renders a command's Markdown section with a heading of level `depth`, followed by the sections
/// of its subcommands.
fn render_section(root: &Command, command: &Command, depth: usize) -> String {
    let name = command.get_bin_name().expect("`Command::build` sets the full name");
    let about = command.get_long_about().or(command.get_about()).expect("each command has help");
    let mut text = format!("{} {name}\n\n{}\n", "#".repeat(depth), escape_markdown(about));

    if subcommands(command).next().is_none() {
        let usage = command.clone().render_usage().to_string();
        text += &format!("\n```text\n{}\n```\n", usage.trim_start_matches("Usage: "));

        let is_global =
            |arg: &Arg| root.get_arguments().any(|global| global.get_id() == arg.get_id());
        let local_args = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let mut local_args: Vec<_> =
            local_args.filter(|arg| !is_global(arg) && !is_connection_flag(arg)).collect();
        local_args.sort_by_key(|arg| !arg.is_positional());
        if !local_args.is_empty() {
            text +=
                &format!("\n{}", local_args.into_iter().map(render_argument).collect::<String>());
        }
        if command.get_arguments().any(is_connection_flag) {
            text +=
                "\nIt also takes the [flags of the connection](README.md#connect-to-a-cluster).\n";
        }
    }

    text += &render_notes(command);
    subcommands(command).fold(text, |text, sub| text + "\n" + &render_section(root, sub, depth + 1))
}

fn render_index(root: &Command) -> String {
    let render_row = |command: &Command| {
        let about = command.get_about().map(escape_markdown).unwrap_or_default();
        format!("| [`{0}`]({0}.md) | {about} |\n", command.get_name())
    };
    let render_group = |(title, names): &(&str, &str)| {
        let rows: String = names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name))
            .map(render_row)
            .collect();
        format!("## {title}\n\n| command | what it does |\n|---|---|\n{rows}\n")
    };
    let commands: String = help::GROUPS.iter().map(render_group).collect();

    let global_flags: String = root.get_arguments().map(render_argument).collect();
    let cluster_command = root.find_subcommand("revoke").expect("a command that calls a cluster");
    let connection_flags = cluster_command.get_arguments().filter(|arg| is_connection_flag(arg));
    let connection_flags: String = connection_flags.map(render_argument).collect();

    format!(
        "# Command line\n\n\
         The program `jeton` runs a node, and calls a cluster for you. These pages have the same \
         text as `jeton COMMAND --help`. [Use the command line](../command-line.md) explains what \
         all commands have in common.\n\n{commands}\
         ## Flags of all commands\n\n{global_flags}\n\
         ## Connect to a cluster\n\nEvery command that calls a cluster takes these flags.\n\n\
         {connection_flags}\n\
         ## Examples and exit codes\n{}",
        render_notes(root)
    )
}

#[test]
fn cli_reference_matches_help() {
    let mut root = help::command();
    root.build();
    let pages = subcommands(&root).map(|sub| (sub.get_name(), render_section(&root, sub, 1)));
    let pages: BTreeMap<_, _> = pages
        .chain([("README", render_index(&root))])
        .map(|(name, text)| (format!("{name}.md"), format!("{text}\n{GENERATED_MARKER}\n")))
        .collect();

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli");
    if std::env::var("JETON_GOLDEN").is_ok_and(|mode| mode == "write") {
        std::fs::create_dir_all(&folder).unwrap();
        pages.iter().for_each(|(name, text)| std::fs::write(folder.join(name), text).unwrap());
    }

    for (name, text) in &pages {
        let on_disk = std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        assert!(on_disk == *text, "{name} is out of date: run this test with JETON_GOLDEN=write");
    }
    let files = std::fs::read_dir(&folder).unwrap().count();
    assert_eq!(files, pages.len(), "remove the page of the command that is gone");
}
