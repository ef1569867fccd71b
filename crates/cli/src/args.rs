//! The definition of the whole command line.

#[cfg(test)]
mod argv_tests;
#[cfg(test)]
mod completion_tests;
pub mod help;
#[cfg(test)]
mod reference_tests;

use clap::{Parser, Subcommand};
use jeton_core::release;

use crate::admin::{
    access, audit, cluster, health, invite, issuer, oauth_client, pki, profile, status, stream,
    tenant,
};
use crate::completions;
use crate::data::{
    check, family, lock, record, revocation, revoke, session, subject, suspend, token, watch, why,
};
use crate::node::{backup, config, dev, inspect, recover, server};
use crate::setup::{init, join};
use jeton_cli_base::input::flags::{ClusterScoped, ConnectionFlags, TenantScoped};
use jeton_cli_base::output::OutputFormat;
use jeton_cli_import::redis;
use jeton_cli_lab::{bench, chaos, demo};

/// Sorts the global flags after a command's own flags in `--help`.
const GLOBAL_FLAG_DISPLAY_ORDER: usize = 900;

/// A replicated store for OAuth refresh tokens. It rotates each token once, detects stolen tokens,
/// and revokes tokens on all nodes.
#[derive(Debug, Parser)]
#[command(name = "jeton", version = release::name(), propagate_version = true)]
#[command(subcommand_required = true)]
#[command(arg_required_else_help = true)]
pub struct Cli {
    /// The output format: a table for people, or one JSON object on one line.
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(env = "JETON_OUTPUT", display_order = GLOBAL_FLAG_DISPLAY_ORDER)]
    pub output: OutputFormat,
    /// Don't ask before a mass logout or a deletion. Without a terminal, no command asks.
    #[arg(long, global = true, display_order = GLOBAL_FLAG_DISPLAY_ORDER)]
    pub yes: bool,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands of the program.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node.
    Server(Box<server::ServerArgs>),
    /// Start a protected cluster on this host, or restore one.
    Init(Box<init::InitArgs>),
    /// Add this host to a cluster, with an invitation.
    Join(Box<join::JoinArgs>),
    /// Invite a host to the cluster, or replace a lost one.
    Invite(invite::InviteArgs),
    /// Run one node or several for development.
    ///
    /// The data is temporary, and a tenant "default" is ready.
    Dev(dev::DevArgs),
    /// Watch three nodes survive the loss of their leader.
    Demo(demo::DemoArgs),
    /// Attack real nodes with faults, and check every promise.
    Chaos(chaos::ChaosArgs),
    /// Show whether the cluster is healthy, and what it does.
    Status(status::StatusArgs),
    /// Save how to reach a cluster under a name.
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Show the cluster's status and change its members.
    Cluster(ClusterScoped<cluster::ClusterCommand>),
    /// Check whether one node serves, as containers do.
    ///
    /// The exit code is 0 if it does.
    Health(health::HealthArgs),
    /// Manage tenants, their settings and keys.
    Tenant(ClusterScoped<tenant::TenantCommand>),
    /// Manage identities and their permissions.
    Access(ClusterScoped<access::AccessCommand>),
    /// Export or erase the personal data of a user.
    Subject(ClusterScoped<subject::SubjectCommand>),
    /// Manage the clients of the OAuth endpoints.
    ///
    /// These are POST /oauth2/revoke and /oauth2/introspect.
    OauthClient(ClusterScoped<oauth_client::OauthClientCommand>),
    /// Manage the keys that sign a tenant's events and lists.
    Issuer(ClusterScoped<issuer::IssuerCommand>),
    /// Manage the receivers of logouts and security events.
    ///
    /// Receivers use OpenID Shared Signals or Back-Channel Logout.
    Stream(TenantScoped<stream::StreamCommand>),
    /// Search and verify the nodes' audit logs.
    Audit(ClusterScoped<audit::AuditCommand>),
    /// Create certificates for nodes and callers.
    Pki(pki::PkiArgs),
    /// Create, rotate, check and revoke refresh tokens.
    Token(TenantScoped<token::TokenCommand>),
    /// List and show logins: families of refresh tokens.
    Family(TenantScoped<family::FamilyCommand>),
    /// Manage codes, consents and other keyed records.
    Record(TenantScoped<record::RecordCommand>),
    /// Move sessions and other keys in from a running Redis.
    #[command(alias = "import")]
    Redis(TenantScoped<redis::ImportCommand>),
    /// Log out a user, an app, or everything that matches.
    Revoke(revoke::RevokeArgs),
    /// List recent revocations, thefts and suspensions.
    Revocation(TenantScoped<revocation::RevocationCommand>),
    /// Explain why a user was logged out.
    Why(why::WhyArgs),
    /// Check whether an access token may still be used.
    Check(check::CheckArgs),
    /// Create, renew and end single sign-on sessions.
    Session(TenantScoped<session::SessionCommand>),
    /// Block a user, client, login or tenant for now.
    Suspend(suspend::SuspendArgs),
    /// End a suspension.
    ///
    /// Everything that was not revoked or expired meanwhile is active again.
    Resume(suspend::ResumeArgs),
    /// Require a user to log in again.
    ///
    /// This revokes what was made from earlier authentications. Logins without a session may stay
    /// active: to end those, too, use `jeton revoke --subject`.
    Reauthenticate(suspend::ReauthenticateArgs),
    /// Use locks that expire by themselves.
    Lock(TenantScoped<lock::LockCommand>),
    /// Print revocations as they happen.
    Watch(watch::WatchArgs),
    /// Create, verify and restore backups.
    Backup(ClusterScoped<backup::BackupCommand>),
    /// Make a new cluster from one surviving data directory.
    Recover(recover::RecoverArgs),
    /// Look into the data directory of a stopped node.
    ///
    /// The command changes nothing there.
    Inspect(inspect::InspectArgs),
    /// Measure speed on this machine, or of your cluster.
    Bench(bench::BenchArgs),
    /// Print, check and explain the configuration of a node.
    Config(config::ConfigArgs),
    /// Print a script that lets your shell complete these commands.
    Completions(completions::CompletionsArgs),
}

impl Command {
    /// Returns the spinner's label. Returns `None` for commands that run until stopped, show their
    /// own progress, or may wait for input.
    pub fn spinner_label(&self) -> Option<&'static str> {
        match self {
            Self::Backup(_) => Some("working on the backup"),
            Self::Recover(_) | Self::Inspect(_) => Some("reading the data directory"),
            Self::Audit(_) => Some("reading the logs"),
            Self::Bench(_) | Self::Chaos(_) => Some("running"),
            Self::Cluster(args) if matches!(args.command, cluster::ClusterCommand::Rekey(_)) => {
                None
            }
            Self::Cluster(_)
            | Self::Tenant(_)
            | Self::Subject(_)
            | Self::Revoke(_)
            | Self::Family(_) => Some("waiting for the cluster"),
            _ => None,
        }
    }

    /// Returns the command's connection, if the command only shows the cluster's health.
    pub fn status_connection(&mut self) -> Option<&mut ConnectionFlags> {
        use cluster::ClusterCommand::{Check, Status};
        match self {
            Self::Status(args) => Some(&mut args.connection),
            Self::Health(args) => Some(&mut args.connection),
            Self::Cluster(ClusterScoped { command: Status | Check { .. }, connection }) => {
                Some(connection)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use jeton_cli_base::output::exit;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_and_argument_has_help() {
        fn visit(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no description");
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{path} {} has no help", argument.get_id());
            }
            command.get_subcommands().for_each(|sub| visit(sub, &path));
        }

        visit(&Cli::command(), "");
    }

    /// The API reference names a CLI command for each operation. Each such command and its flags
    /// must exist.
    #[test]
    fn commands_in_api_reference_exist() {
        let mut checked_count = 0;
        let folder =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../server/examples/reference/operations");

        for file in std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()) {
            let Ok(entries) = std::fs::read_to_string(&file) else { continue };
            let lines =
                entries.lines().filter_map(|line| line.strip_prefix("cli = \"")?.strip_suffix('"'));
            for line in lines.flat_map(|line| line.split(", ")) {
                let mut words = line.split(' ');
                assert_eq!(words.next(), Some("jeton"), "{}: {line}", file.display());

                let mut command = Cli::command();
                // `Command::build` copies the global flags into the subcommands.
                command.build();
                for word in words {
                    let exists = match word.strip_prefix("--") {
                        Some(flag) => {
                            command.get_arguments().any(|arg| arg.get_long() == Some(flag))
                        }
                        None => match command.find_subcommand(word).cloned() {
                            Some(next) => {
                                command = next;
                                true
                            }
                            None => false,
                        },
                    };
                    assert!(exists, "{}: `{line}` is not a command: {word}?", file.display());
                }

                assert!(!command.is_subcommand_required_set(), "{line} lacks a subcommand");
                checked_count += 1;
            }
        }

        assert!(checked_count > 40, "the reference names {checked_count} commands only");
    }

    #[test]
    fn output_flag_is_accepted_before_or_after_subcommand() {
        for line in ["jeton -o json cluster status", "jeton cluster status -o json"] {
            assert_eq!(parse(line).unwrap().output, OutputFormat::Json, "{line}");
        }
        assert_eq!(parse("jeton cluster status").unwrap().output, OutputFormat::Table);
    }

    #[test]
    fn time_flags_accept_the_same_formats() {
        let revoke_line = "jeton revoke --jti a --client web --expires-at";
        let seen_once_line = "jeton record seen-once dpop --issuer web --id a --expires-at";
        for time in ["1800000000", "1800000000000", "2027-01-15T08:00:00Z"] {
            let Command::Revoke(revoke) = parse(&format!("{revoke_line} {time}")).unwrap().command
            else {
                panic!("expected the revoke command")
            };
            let Command::Record(record) =
                parse(&format!("{seen_once_line} {time}")).unwrap().command
            else {
                panic!("expected the record command")
            };
            let record::RecordCommand::SeenOnce(seen) = record.command else {
                panic!("expected seen-once")
            };

            assert_eq!(revoke.expires_at, Some(seen.expires_at), "{time}");
            assert_eq!(seen.expires_at.0, 1_800_000_000_000, "{time}");
        }
    }

    #[test]
    fn unbracketed_ipv6_address_is_rejected_with_hint() {
        for command in ["backup restore b", "recover d"] {
            let line = format!("jeton {command} --data-dir e --peer-address ::1:7402");
            let error = parse(&line).unwrap_err().to_string();
            assert!(error.contains("write \"[::1]:7402\""), "{error}");
        }
    }

    #[test]
    fn endpoint_flag_may_be_repeated_or_hold_a_list() {
        for line in [
            "jeton cluster status --endpoint a:1 --endpoint b:2",
            "jeton cluster --endpoint a:1,b:2 status",
        ] {
            let Command::Cluster(args) = parse(line).unwrap().command else { panic!("{line}") };
            assert_eq!(args.connection.endpoints, ["a:1", "b:2"], "{line}");
        }
    }

    #[test]
    fn typical_command_lines_parse() {
        for line in [
            "jeton demo --seconds 20 -o json",
            "jeton demo --seed 7 --keep",
            "jeton chaos --seconds 60 --seed 7 --nodes 5 --faults kill,power --binary ./jeton",
            "jeton bench rotate --nodes 3 --in-flight 256 --families 10000 --seconds 10 -o json",
            "jeton bench rotate --unary --warmup 1",
            "jeton bench rotate --server /opt/old/jeton --set checkpoint_bytes=268435456",
            "jeton bench create --families 1000000 --in-flight 1024",
            "jeton bench sizes --families 10000,100000,1000000 --plot sizes.svg",
            "jeton bench revoke --families 200000 --seconds 5 -o json",
            "jeton server --data-dir /d --bootstrap-expect 3 --join a:1,b:1,c:1",
            "jeton health --endpoint 127.0.0.1:7401",
            "jeton cluster init",
            "jeton cluster add 10.0.0.4:7402 --voter",
            "jeton cluster promote 4",
            "jeton cluster remove 4",
            "jeton cluster transfer-leader 2",
            "jeton cluster checkpoint --base",
            "jeton cluster set-clock-back",
            "jeton access grant web auth-server --tenant acme --certificate web.example",
            "jeton access key add web --lifetime 90d --others-end-in 1d",
            "jeton access who --tls-ca ca.pem --tls-cert c --tls-key k --api-key-file -",
            "jeton pki authority",
            "jeton pki node node1.example 10.0.0.1 --to node1",
            "jeton pki client --renew --to web",
            "jeton tenant create acme --grace 10s",
            "jeton tenant list",
            "jeton tenant set acme --rotations-per-s 0",
            "jeton tenant rotate-key acme",
            "jeton token create --subject alice --client web",
            "jeton token create --subject alice --client web --ip 10.1.2.3 --region eu",
            "jeton token rotate --client web -",
            "jeton token rotate --client web --ip 10.1.2.3 --device phone -",
            "jeton token create --subject alice --client web --cap 3 --cap-policy deny",
            "jeton token create --subject alice --client web --opaque",
            "jeton token rotate --client web --adopt -",
            "jeton token list --subject alice --attribute region=eu --limit 10 --dead",
            "jeton token count --client web --device phone",
            "jeton token validate jrt_abc",
            "jeton token revoke --client web jrt_abc",
            "jeton family get 00112233445566778899aabbccddeeff",
            "jeton revoke --subject alice",
            "jeton revoke --client web --device phone",
            "jeton revoke --tenant-wide",
            "jeton revoke --jti abc --client web --expires-at 1800000000",
            "jeton check --jti abc --client web",
            "jeton watch --tenant acme",
            "jeton watch --snapshot -o json",
            "jeton check --subject alice --client web --position 4096 --max-age 200ms",
            "jeton revoke --session 08a5019c",
            "jeton session create --subject alice 08a5019c --idle 1h",
            "jeton session create --subject alice 08a5019c --ip 10.1.2.3 --region eu",
            "jeton session touch 08a5019c --at-version 1 --attribute acr=2",
            "jeton session end 08a5019c --reason logout",
            "jeton session get 08a5019c",
            "jeton session list alice --ended",
            "jeton suspend --subject alice --reason fraud",
            "jeton resume --tenant-wide",
            "jeton reauthenticate alice",
            "jeton lock acquire l --holder me --ttl 10s --wait 1m",
            "jeton lock renew l --holder me --fence 4096",
            "jeton lock release l --holder me --fence 18446744073709551615",
            "jeton lock status l",
            "jeton lock run l --kill-after 1s -- sh -c true",
            "jeton record put code c --value v --lifetime 1m --create-only --if client=web",
            "jeton record put consent k --index alice --index hex:00112233445566778899aabbccddeeff",
            "jeton record get code c",
            "jeton record find consent alice --page-size 10",
            "jeton record look-up device WDJB --index --guesser 10.0.0.1",
            "jeton record delete code c --if-version 1",
            "jeton record delete --all-of alice consent",
            "jeton record consume code c --if client=web --revoke-on-replay",
            "jeton record seen-once dpop --issuer web --id j --expires-at 1893456000000",
            "jeton record collect-expired job --before 1893456000000",
            "jeton record kind set device --misses 5 --misses-per-tenant 100",
            "jeton record kind list",
            "jeton backup create --to monday.backup",
            "jeton backup create --to monday.backup --passphrase-file p",
            "jeton backup verify monday.backup",
            "jeton backup verify monday.backup --passphrase-file -",
            "jeton backup restore monday.backup --data-dir d --proofs-live 5m",
            "jeton backup restore-tenant monday.backup acme --replace",
            "jeton recover /var/lib/jeton --data-dir /var/lib/jeton-new",
            "jeton recover d --data-dir e --peer-address a:1 --client-address a:2 --cut",
            "jeton inspect /var/lib/jeton",
            "jeton inspect d --replay --scratch /tmp -o json",
            "jeton inspect d --rows family --tenant acme --limit 10",
            "jeton inspect d --log --from 5 --to 9",
            "jeton config default",
            "jeton completions bash",
            "jeton completions zsh",
            "jeton completions fish",
        ] {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn missing_or_conflicting_target_flags_are_rejected() {
        assert!(parse("jeton revoke --jti abc").is_err(), "--jti requires --client");
        assert!(parse("jeton revoke --jti abc --client web --subject alice").is_err());
        assert!(parse("jeton check").is_err());
        assert!(parse("jeton revoke").is_err());
        assert!(parse("jeton revoke --tenant-wide --subject alice").is_err());
        assert!(parse("jeton suspend").is_err());
        assert!(parse("jeton resume --subject alice --client web").is_err());
    }

    #[test]
    fn invalid_arguments_exit_with_usage_code() {
        for line in ["jeton nonsense", "jeton demo --seconds x", "jeton cluster remove"] {
            let usage_exit_code = i32::from(exit::Exit::Usage.code());
            assert_eq!(parse(line).unwrap_err().exit_code(), usage_exit_code, "{line}");
        }
    }
}
