//! `jeton`: the program. Every command is a module. This file parses the command line, starts the
//! runtime, and turns errors into messages and exit codes.
//!
//! It is a library so that it is compiled in parallel with the server, and not after it.

#![forbid(unsafe_code)]

/// Calls each method on `$new` whose value is present.
macro_rules! with {
    ($new:expr, $($method:ident = $value:expr),* $(,)?) => {{
        let mut new = $new;
        $(if let Some(value) = $value { new = new.$method(value); })*
        new
    }};
}

mod access;
mod args;
mod audit;
mod backup;
mod bench;
mod chaos;
mod check;
mod cluster;
mod complaint;
mod completions;
mod config;
mod connect;
mod data_owner;
mod demo;
mod dev;
mod disk_keys;
mod duration;
mod exit;
mod family;
mod harmless;
mod health;
mod import;
mod inspect;
mod issuer;
mod key_options;
mod listing;
mod lock;
mod moment;
mod oauth_client;
mod opaque;
mod output;
mod piped;
mod pki;
mod record;
mod recover;
mod redis;
mod refused;
mod revocation;
mod revoke;
mod server;
mod session;
mod settings;
mod signals;
mod stopped;
mod stream;
mod subject;
mod suspend;
mod tenant;
mod token;
mod variables;
mod watch;
mod why;
mod words;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

use args::{Cli, Command};
use cluster::Verdict;
use complaint::{complain, complain_of_words, naming_tenant};
use exit::Exit;
use jeton_core::release;
use output::{Format, say};
use words::Words;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    release::built_from(env!("JETON_COMMIT"));
    if let Some(exit) = lock::guard::play_if_asked() {
        return exit;
    }
    jeton_server::waiting::print_with(say);
    let mut root = Cli::command();
    root.build();
    let words = Words::read(&root, std::env::args_os());
    let format = words.format.clone().or_else(|| std::env::var("JETON_OUTPUT").ok());
    let format = match format.as_deref() {
        Some("json") => Format::Json,
        _ => Format::Table,
    };
    // Otherwise a typing mistake would be reported as a cluster that is down.
    let mistaken = |exit: ExitCode| match cluster::is_asked_for(std::env::args_os()) {
        true => Exit::Monitoring(Verdict::Unknown).into(),
        false => exit,
    };
    if let Err(error) = variables::check(&root, &words) {
        return mistaken(complain(&error, format));
    }
    let matches = words.parser(Cli::command()).try_get_matches_from(&words.words);
    let parsed = matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => return mistaken(complain_of_words(&error, format)),
        Err(error) => return complain_of_words(&error, format),
    };
    variables::doubt(&words, format);
    // Consensus and the log have threads of their own. More threads than cores wake each other for
    // nothing.
    let workers = std::thread::available_parallelism().map_or(1, |cores| cores.get().max(2) - 1);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = match runtime.worker_threads(workers).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            say(&format!("error: the runtime could not be started: {error}"));
            return Exit::Failed.into();
        }
    };
    match runtime.block_on(run(cli)) {
        Ok(exit) => exit.into(),
        Err(error) => complain(&naming_tenant(error, &matches), format),
    }
}

async fn run(cli: Cli) -> anyhow::Result<Exit> {
    let format = cli.output;
    match cli.command {
        Command::Server(args) => server::run(*args).await,
        Command::Dev(args) => dev::run(args).await,
        Command::Demo(args) => demo::run(args, format).await,
        Command::Chaos(args) => chaos::run(args, format).await,
        Command::Cluster(args) => cluster::run(args, format).await,
        Command::Health(args) => health::run(args, format).await,
        Command::Tenant(args) => tenant::run(args, format).await,
        Command::Access(args) => access::run(args, format).await,
        Command::Subject(args) => subject::run(args, format).await,
        Command::OauthClient(args) => oauth_client::run(args, format).await,
        Command::Issuer(args) => issuer::run(args, format).await,
        Command::Stream(args) => stream::run(args, format).await,
        Command::Audit(args) => audit::run(args, format).await,
        Command::Pki(args) => pki::run(&args, format),
        Command::Token(args) => token::run(args, format).await,
        Command::Family(args) => family::run(args, format).await,
        Command::Import(args) => redis::run(args, format).await,
        Command::Record(args) => record::run(args, format).await,
        Command::Revoke(args) => revoke::run(args, format).await,
        Command::Revocation(args) => revocation::run(args, format).await,
        Command::Why(args) => why::run(args, format).await,
        Command::Check(args) => check::run(args, format).await,
        Command::Session(args) => session::run(args, format).await,
        Command::Suspend(args) => suspend::suspend(args, format).await,
        Command::Resume(args) => suspend::resume(args, format).await,
        Command::Reauthenticate(args) => suspend::reauthenticate(args, format).await,
        Command::Lock(args) => lock::run(args, format).await,
        Command::Watch(args) => watch::run(args, format).await,
        Command::Backup(args) => backup::run(args, format).await,
        Command::Recover(args) => recover::run(&args, format),
        Command::Inspect(args) => inspect::run(&args, format),
        Command::Bench(args) => bench::run(args, format).await,
        Command::Config(args) => config::run(&args, format),
        Command::Completions(args) => completions::run(&args),
    }
}
