//! Tests argument preprocessing against the full command definition.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _};

use crate::args::{Cli, Command as Parsed};
use crate::data::session::SessionCommand;
use crate::data::token::TokenCommand;
use jeton_cli_base::input::argv::{Arguments, all_variables};
use jeton_cli_base::output::Format;

fn read(words: &[&str]) -> (Arguments, Result<Cli, clap::Error>) {
    let mut root = Cli::command();
    root.build();
    let line = ["jeton"].iter().chain(words).map(OsString::from);
    let read = Arguments::read(&root, line);
    let matches = read.parser(Cli::command()).try_get_matches_from(&read.words);
    let parsed = matches.and_then(|matches| Cli::from_arg_matches(&matches));
    (read, parsed)
}

#[test]
fn an_id_that_begins_with_a_dash_is_taken_wherever_an_id_is() {
    // The second id contains letters that are also short flags.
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
            let SessionCommand::Show { session } = args.command else { panic!("{words:?}") };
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
    let (words, cli) = read(&["lock", "run", "-n1ghtly", "--", "ls", "-la", "--output", "json"]);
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
