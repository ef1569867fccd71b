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
pub struct Words {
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

impl Words {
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

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, FromArgMatches as _};

    use super::*;
    use crate::args::{Cli, Command as Parsed};
    use crate::data::session::SessionCommand;
    use crate::data::token::TokenCommand;
    use crate::output::Format;

    fn read(words: &[&str]) -> (Words, Result<Cli, clap::Error>) {
        let mut root = Cli::command();
        root.build();
        let line = ["jeton"].iter().chain(words).map(OsString::from);
        let read = Words::read(&root, line);
        let matches = read.parser(Cli::command()).try_get_matches_from(&read.words);
        let parsed = matches.and_then(|matches| Cli::from_arg_matches(&matches));
        (read, parsed)
    }

    #[test]
    fn an_id_that_begins_with_a_dash_is_taken_wherever_an_id_is() {
        // The second one consists of letters that are flags, too.
        for id in ["-4f8aQ0wXyZk3LmN", "-ohV3kd9", "--fA8zQ0", "-hello", "-json"] {
            for words in [
                vec!["session", "get", id],
                vec!["session", "get", id, "-o", "json"],
                vec!["session", "get", "-ojson", id],
                vec!["session", "get", "--timeout", "3s", id, "--tenant", "acme"],
            ] {
                let (_, cli) = read(&words);
                let cli = cli.unwrap_or_else(|error| panic!("{words:?}: {error}"));
                let Parsed::Session(args) = cli.command else { panic!("{words:?}") };
                let SessionCommand::Get { session } = args.command else { panic!("{words:?}") };
                assert_eq!(session, id, "{words:?}");
                let json = words.iter().any(|word| word.ends_with("json") && *word != id);
                assert_eq!(cli.output == Format::Json, json, "{words:?}");
            }
            let words = ["token", "create", "--subject", id, "--client", id, "--session", id];
            let (_, cli) = read(&words);
            let Parsed::Token(args) = cli.expect(id).command else { panic!("{id}") };
            let TokenCommand::Create(create) = args.command else { panic!("{id}") };
            assert_eq!((create.subject, create.client), (id.to_owned(), id.to_owned()));
        }
    }

    #[test]
    fn flags_stay_flags_and_mistakes_mistakes() {
        for words in [
            vec!["revoke", "--subject", "--dry-run"],
            vec!["revoke", "--subject", "--client", "web"],
            vec!["revoke", "--subject", "-o", "json"],
            vec!["revoke", "--subject", "-ojson"],
            vec!["session", "get", "--verbose"],
            vec!["session", "get", "--tennant", "acme", "s"],
            vec!["session", "get"],
        ] {
            let (_, cli) = read(&words);
            assert!(cli.is_err(), "{words:?}: {cli:?}");
        }
        for (words, kind) in [
            (vec!["-h"], clap::error::ErrorKind::DisplayHelp),
            (vec!["session", "get", "-h"], clap::error::ErrorKind::DisplayHelp),
            (vec!["session", "-V"], clap::error::ErrorKind::DisplayVersion),
        ] {
            assert_eq!(read(&words).1.unwrap_err().kind(), kind, "{words:?}");
        }
    }

    #[test]
    fn what_stands_behind_two_dashes_is_left_alone() {
        let (words, cli) =
            read(&["lock", "run", "-n1ghtly", "--", "ls", "-la", "--output", "json"]);
        assert_eq!(words.format, None);
        let Parsed::Lock(args) = cli.expect("good").command else { panic!("no lock") };
        let crate::data::lock::LockCommand::Run(run) = args.command else { panic!("no run") };
        assert_eq!(run.ask.lock, "-n1ghtly");
        assert_eq!(run.command, ["ls", "-la", "--output", "json"]);
    }

    #[test]
    fn the_format_is_known_before_anything_is_parsed() {
        for words in [vec!["-o", "json", "x"], vec!["x", "-ojson"], vec!["--output=json", "x"]] {
            assert_eq!(read(&words).0.format.as_deref(), Some("json"), "{words:?}");
        }
    }

    #[test]
    fn a_command_reads_the_variables_that_no_flag_replaces() {
        let (words, _) = read(&["token", "list", "--tenant", "acme", "--subject", "a"]);
        let mut root = Cli::command();
        root.build();
        let read: BTreeSet<_> = words.variables(&root).collect();
        for name in ["JETON_ENDPOINTS", "JETON_OUTPUT", "JETON_TIMEOUT", "JETON_TLS_CA"] {
            assert!(read.contains(name), "{name}");
        }
        assert!(!read.contains("JETON_TENANT"), "a flag replaces it");
        assert!(all_variables(&root).contains("JETON_CONFIG"));
    }
}
