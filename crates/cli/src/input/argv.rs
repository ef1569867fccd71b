//! Prepares the command line for the parser, so that identifiers may begin with a dash.
//!
//! One in 64 base64url identifiers begins with a dash, and the parser treats it as a flag. Here a
//! word that begins with a dash and is no flag of its command counts as a value where one is
//! expected. After a flag, it is joined to the flag (`--session=-4f8a`). Alone, it stays a
//! positional argument, and the parser is configured to accept it. What looks like a misspelled
//! flag stays a flag. So does a flag after another one that lacks its value: `--subject $UNSET
//! --dry-run` is a mistake, not a subject.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::{Arg, Command};

/// A command line, ready for the parser.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Arguments {
    /// The program's name and all other words.
    pub words: Vec<OsString>,
    /// Whether a positional argument begins with a dash.
    dashed: bool,
    /// The output format for errors, as far as the command line names it.
    pub format: Option<String>,
    /// The names of the command and its subcommand.
    pub path: Vec<String>,
    /// The flags on the command line.
    given: BTreeSet<String>,
}

/// The meaning of a word that begins with a dash.
enum DashedWord<'c> {
    /// A flag, with a value after `=` or directly after its letter.
    Flag(&'c Arg, Option<String>),
    /// Two dashes and lower-case letters: a misspelled flag.
    Mistake,
    /// Anything else: a value.
    Value,
}

impl Arguments {
    /// Reads the words for the command `root`, which must be built.
    pub fn read(root: &Command, words: impl IntoIterator<Item = OsString>) -> Self {
        let mut read = Self::default();
        let mut words = words.into_iter().peekable();
        read.words.extend(words.next());
        let mut command = root;
        while let Some(word) = words.next() {
            let Some(text) = word.to_str() else {
                read.words.push(word);
                continue;
            };
            if text == "--" {
                read.words.push(word);
                read.words.extend(words);
                break;
            }
            if !text.starts_with('-') || text == "-" {
                if let Some(next) = command.find_subcommand(text) {
                    read.path.push(next.get_name().to_owned());
                    command = next;
                }
                read.words.push(word);
                continue;
            }
            match dashed(command, text) {
                DashedWord::Mistake => read.words.push(word),
                DashedWord::Value => {
                    read.dashed = true;
                    read.words.push(word);
                }
                DashedWord::Flag(flag, value) => {
                    read.given.insert(flag.get_id().to_string());
                    let name = flag.get_long().unwrap_or_default();
                    let wants = flag.get_action().takes_values() && value.is_none();
                    let is_value = |next: &OsString| {
                        let Some(next) = next.to_str() else { return false };
                        next.len() > 1
                            && next.starts_with('-')
                            && matches!(dashed(command, next), DashedWord::Value)
                    };
                    let value = match value {
                        None if wants => {
                            words.next_if(is_value).and_then(|it| it.into_string().ok())
                        }
                        given => given,
                    };
                    if name == "output" {
                        let next = words.peek().and_then(|next| next.to_str());
                        read.format = value.as_deref().or(next).map(str::to_owned);
                    }
                    match value {
                        Some(value) => read.words.push(format!("--{name}={value}").into()),
                        None => {
                            read.words.push(word);
                            // The flag's value is no subcommand, whatever its text is.
                            let plain = |next: &OsString| {
                                next == "-" || !next.to_string_lossy().starts_with('-')
                            };
                            read.words.extend(words.next_if(|next| wants && plain(next)));
                        }
                    }
                }
            }
        }
        read
    }

    /// Returns the command with the configuration that these words need.
    pub fn parser(&self, command: Command) -> Command {
        if self.dashed { with_dashes(command) } else { command }
    }

    /// Returns the environment variables that the command reads because no flag sets the same
    /// value.
    pub fn variables<'c>(&self, root: &'c Command) -> impl Iterator<Item = &'c str> {
        let mut command = Some(root);
        for name in &self.path {
            command = command.and_then(|command| command.find_subcommand(name));
        }
        let arguments = command.into_iter().flat_map(Command::get_arguments);
        arguments.filter(|it| !self.given.contains(it.get_id().as_str())).filter_map(variable)
    }
}

/// Returns the environment variable of an argument.
fn variable(argument: &Arg) -> Option<&str> {
    argument.get_env().and_then(|name| name.to_str())
}

/// Returns all environment variables that the command line reads.
pub fn all_variables(command: &Command) -> BTreeSet<&str> {
    let below = command.get_subcommands().flat_map(all_variables);
    command.get_arguments().filter_map(variable).chain(below).collect()
}

fn with_dashes(command: Command) -> Command {
    let positional = |argument: Arg| match argument.is_positional() && !argument.is_last_set() {
        true => argument.allow_hyphen_values(true),
        false => argument,
    };
    command.mut_args(positional).mut_subcommands(with_dashes)
}

fn dashed<'c>(command: &'c Command, text: &str) -> DashedWord<'c> {
    if let Some(long) = text.strip_prefix("--") {
        let (name, value) = match long.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (long, None),
        };
        let known = |flag: &&Arg| {
            let aliases = flag.get_all_aliases().unwrap_or_default();
            flag.get_long() == Some(name) || aliases.contains(&name)
        };
        if let Some(flag) = command.get_arguments().find(known) {
            return DashedWord::Flag(flag, value);
        }
        let like_a_flag = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        return if like_a_flag { DashedWord::Mistake } else { DashedWord::Value };
    }
    let mut letters = text.chars();
    let letter = letters.nth(1);
    let rest = letters.as_str();
    let flag = command.get_arguments().find(|flag| flag.get_short() == letter && letter.is_some());
    match flag {
        Some(flag) if rest.is_empty() => DashedWord::Flag(flag, None),
        // `-ojson`: a flag only if `json` is one of its values.
        Some(flag) if flag.get_action().takes_values() => {
            let rest = rest.strip_prefix('=').unwrap_or(rest);
            let values = flag.get_possible_values();
            match values.iter().any(|value| value.matches(rest, false)) {
                true => DashedWord::Flag(flag, Some(rest.to_owned())),
                false => DashedWord::Value,
            }
        }
        _ => DashedWord::Value,
    }
}
