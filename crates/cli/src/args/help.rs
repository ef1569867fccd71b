//! Lays out `--help`: grouped commands, examples from `examples.txt`, and wrapped notes.

use clap::builder::Styles;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory as _};

use super::Cli;
use jeton_cli_base::output::exit;
use jeton_cli_base::output::terminal::{
    BAD, COLUMNS, DOUBTFUL, FAINT, GOOD, LITERAL, STRONG, wrap_hanging,
};

/// Usage examples, separated by blank lines. Each has a comment and one command.
const EXAMPLES: &str = include_str!("examples.txt");

/// The commands under each heading.
pub(super) const GROUPS: [(&str, &str); 6] = [
    ("Get started", "dev demo status profile completions"),
    ("Help and protect users", "why revoke revocation suspend resume reauthenticate subject"),
    ("Work with data", "token family session record lock check watch redis"),
    ("Set up callers", "tenant access oauth-client issuer stream pki"),
    ("Operate nodes", "server config cluster health backup audit inspect recover"),
    ("Test a cluster", "bench chaos"),
];
/// The commands whose first example appears at the end of the top-level help.
const FIRST_STEPS: [&str; 4] = ["dev", "token create", "why", "revoke"];

/// Builds the root command with its styled help.
pub fn command() -> Command {
    let styles = Styles::plain().header(STRONG).usage(STRONG).literal(LITERAL);
    let styles = styles.error(BAD.bold()).valid(GOOD).invalid(DOUBTFUL);
    let root = Cli::command().styles(styles).max_term_width(COLUMNS);
    let root = root.mut_subcommands(|command| with_examples(command, ""));
    let groups: String = GROUPS.iter().map(|(title, names)| group(&root, title, names)).collect();
    let examples = section(FIRST_STEPS.iter().filter_map(|path| examples_of(path).next()));
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}{STRONG}Options:{STRONG:#}\n\
         {{options}}{{after-help}}"
    ))
    .after_long_help(format!("{examples}\n\n{}", reflowed(exit::HELP)))
    .after_help(examples)
}

/// Adds the usage line of `command`, and a tip for common mistakes, to a parse error.
pub fn add_advice(error: &mut clap::Error, command: &Command) {
    // clap's usage line shows every given flag as required, including flags from a profile.
    if error.get(ContextKind::Usage).is_some() {
        error.insert(ContextKind::Usage, ContextValue::StyledStr(command.clone().render_usage()));
    }
    let word = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand if word(ContextKind::InvalidSubcommand) == "logout" => {
            "to log a user out, run jeton revoke --subject USER"
        }
        ErrorKind::UnknownArgument
            if ["revoke", "suspend", "resume"].contains(&command.get_name())
                && command.get_positionals().next().is_none()
                && !word(ContextKind::InvalidArg).starts_with('-') =>
        {
            "put --subject before the name of a user, or --client before an app"
        }
        _ => return,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

fn group(root: &Command, title: &str, names: &str) -> String {
    let line = |name| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(format!("  {LITERAL}{name:<16}{LITERAL:#}{about}\n"))
    };
    let lines: String = names.split(' ').filter_map(line).collect();
    format!("{STRONG}{title}:{STRONG:#}\n{lines}\n")
}

/// Returns the examples of the command at `path` (such as `token`) and of its subcommands.
fn examples_of(path: &str) -> impl Iterator<Item = &'static str> + use<> {
    let path = path.to_owned();
    EXAMPLES.trim_end().split("\n\n").filter(move |example| {
        let rest = example.split_once("jeton ").and_then(|(_, words)| words.strip_prefix(&path));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    })
}

fn section<'a>(examples: impl Iterator<Item = &'a str>) -> String {
    let line = |line: &str| {
        if line.starts_with('#') {
            format!("\n  {FAINT}{line}{FAINT:#}")
        } else {
            format!("\n  {line}")
        }
    };
    let lines: String = examples.flat_map(str::lines).map(line).collect();
    format!("{STRONG}Examples:{STRONG:#}{lines}")
}

fn with_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let first = |sub: &Command| examples_of(&format!("{path} {}", sub.get_name())).next();
    let mut text = if command.has_subcommands() {
        section(command.get_subcommands().filter_map(first).take(4))
    } else {
        section(examples_of(&path))
    };
    text.extend(command.get_after_help().map(|it| format!("\n\n{}", reflowed(&it.to_string()))));
    command.after_help(text).mut_subcommands(|sub| with_examples(sub, &format!("{path} ")))
}

/// Rewraps the paragraphs of a note. Indented and numbered lines are not joined.
fn reflowed(note: &str) -> String {
    let is_prose = |line: &str| line.starts_with(|it: char| it != ' ' && !it.is_ascii_digit());
    let mut lines: Vec<String> = Vec::new();
    for line in note.lines() {
        match lines.last_mut() {
            Some(last) if is_prose(last) && is_prose(line) => *last += &format!(" {line}"),
            _ => lines.push(line.to_owned()),
        }
    }
    lines.iter().map(|line| wrap_hanging(line, COLUMNS)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        let root = command();
        let mut all: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn each_help_has_an_example_and_fits_80_columns() {
        let mut root = command().term_width(COLUMNS);
        root.build();
        let mut open = vec![root];
        let mut faults = Vec::new();
        while let Some(mut command) = open.pop() {
            let text = format!("{}{}", command.render_help(), command.render_long_help());
            assert!(text.contains("Examples:\n  # "), "{text}");
            faults
                .extend(text.lines().filter(|it| it.chars().count() > COLUMNS).map(str::to_owned));
            let below = command.get_subcommands().filter(|it| it.get_name() != "help");
            open.extend(below.filter(|it| !it.is_hide_set()).cloned());
        }
        faults.extend(
            EXAMPLES.lines().filter(|it| it.chars().count() > COLUMNS - 2).map(str::to_owned),
        );
        assert!(faults.is_empty(), "{faults:#?}");
    }

    #[test]
    fn each_example_is_a_valid_command() {
        let mut root = command();
        for example in EXAMPLES.split("\n\n") {
            let words = example[example.find("jeton ").expect(example)..].split_whitespace();
            let words = words.take_while(|it| !["|", ">"].contains(it)).filter(|it| *it != "\\");
            // A profile's files must exist.
            let words = words.map(|it| if it.starts_with("ops/") { "Cargo.toml" } else { it });
            if let Err(error) = root.try_get_matches_from_mut(words.map(|it| it.trim_matches('\'')))
            {
                panic!("{example}\n{error}");
            }
        }
    }
}
