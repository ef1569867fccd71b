//! Tests argument preprocessing against the full command definition.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _};

use crate::args::{Cli, Command as Parsed};
use crate::data::session::SessionCommand;
use crate::data::token::TokenCommand;
use jeton_cli_base::input::argv::{Arguments, all_variables};
use jeton_cli_base::output::OutputFormat;

fn parse_args(words: &[&str]) -> (Arguments, Result<Cli, clap::Error>) {
    let mut root = Cli::command();
    root.build();
    let command_line = ["jeton"].iter().chain(words).map(OsString::from);
    let arguments = Arguments::read(&root, command_line);
    let matches = arguments.parser(Cli::command()).try_get_matches_from(&arguments.words);
    let parse_result = matches.and_then(|matches| Cli::from_arg_matches(&matches));
    (arguments, parse_result)
}

#[test]
fn id_with_leading_dash_is_accepted() {
    // The second id contains letters that are also short flags.
    for id in ["-4f8aQ0wXyZk3LmN", "-ohV3kd9", "--fA8zQ0", "-hello", "-json"] {
        for words in [
            vec!["session", "get", id],
            vec!["session", "get", id, "-o", "json"],
            vec!["session", "get", "-ojson", id],
            vec!["session", "get", "--timeout", "3s", id, "--tenant", "acme"],
        ] {
            let (_, cli) = parse_args(&words);
            let cli = cli.unwrap_or_else(|error| panic!("{words:?}: {error}"));
            let Parsed::Session(args) = cli.command else { panic!("{words:?}") };
            let SessionCommand::Show { session } = args.command else { panic!("{words:?}") };
            assert_eq!(session, id, "{words:?}");
            let expects_json = words.iter().any(|word| word.ends_with("json") && *word != id);
            assert_eq!(cli.output == OutputFormat::Json, expects_json, "{words:?}");
        }

        // The id is also accepted as the value of a flag.
        let words = ["token", "create", "--subject", id, "--client", id, "--session", id];
        let (_, cli) = parse_args(&words);
        let Parsed::Token(args) = cli.expect(id).command else { panic!("{id}") };
        let TokenCommand::Create(create) = args.command else { panic!("{id}") };
        assert_eq!((create.subject, create.client), (id.to_owned(), id.to_owned()));
    }
}

#[test]
fn flags_are_not_mistaken_for_ids() {
    for words in [
        vec!["revoke", "--subject", "--dry-run"],
        vec!["revoke", "--subject", "--client", "web"],
        vec!["revoke", "--subject", "-o", "json"],
        vec!["revoke", "--subject", "-ojson"],
        vec!["session", "get", "--verbose"],
        vec!["session", "get", "--tennant", "acme", "s"],
        vec!["session", "get"],
    ] {
        let (_, cli) = parse_args(&words);
        assert!(cli.is_err(), "{words:?}: {cli:?}");
    }

    // The short flags for help and version still work.
    for (words, kind) in [
        (vec!["-h"], clap::error::ErrorKind::DisplayHelp),
        (vec!["session", "get", "-h"], clap::error::ErrorKind::DisplayHelp),
        (vec!["session", "-V"], clap::error::ErrorKind::DisplayVersion),
    ] {
        assert_eq!(parse_args(&words).1.unwrap_err().kind(), kind, "{words:?}");
    }
}

#[test]
fn arguments_after_double_dash_are_unchanged() {
    let (arguments, cli) =
        parse_args(&["lock", "run", "-n1ghtly", "--", "ls", "-la", "--output", "json"]);
    assert_eq!(arguments.format, None);

    let Parsed::Lock(args) = cli.expect("valid arguments").command else { panic!("expected lock") };
    let crate::data::lock::LockCommand::Run(run) = args.command else { panic!("expected run") };
    assert_eq!(run.acquire.lock, "-n1ghtly");
    assert_eq!(run.command, ["ls", "-la", "--output", "json"]);
}

#[test]
fn output_format_is_detected_before_parsing() {
    for words in [vec!["-o", "json", "x"], vec!["x", "-ojson"], vec!["--output=json", "x"]] {
        assert_eq!(parse_args(&words).0.format.as_deref(), Some("json"), "{words:?}");
    }
}

#[test]
fn flag_overrides_its_environment_variable() {
    let (arguments, _) = parse_args(&["token", "list", "--tenant", "acme", "--subject", "a"]);
    let mut root = Cli::command();
    root.build();

    let variables: BTreeSet<_> = arguments.variables(&root).collect();
    for name in ["JETON_ENDPOINTS", "JETON_OUTPUT", "JETON_TIMEOUT", "JETON_TLS_CA"] {
        assert!(variables.contains(name), "{name}");
    }
    assert!(!variables.contains("JETON_TENANT"), "--tenant must override the variable");
    assert!(all_variables(&root).contains("JETON_CONFIG"));
}
