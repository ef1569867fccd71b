//! Prompts for confirmation before a command that revokes many logins or can't be undone. Without a
//! terminal, as in scripts, there is no prompt.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;

use anyhow::{Context as _, Result};
use clap::ArgMatches;
use jeton_client::{Cut, Error};

use crate::admin::cluster::ClusterCommand;
use crate::admin::tenant::TenantCommand;
use crate::args::{Cli, Command};
use crate::data::revoke::{self, RevokeArgs};
use crate::data::subject::SubjectCommand;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ClusterScoped, ConnectionFlags};
use jeton_cli_base::output::numbers::format_count;
use jeton_cli_base::output::terminal::TerminalCapabilities;
use jeton_cli_base::output::{OutputFormat, escape, print_stderr};

/// Revoking a single user, session or grant needs confirmation if it affects at least this many
/// logins.
const CONFIRMATION_THRESHOLD: u64 = 25;
/// Stands in for a count that is unavailable. It exceeds the threshold, so the user is prompted.
const UNKNOWN_LOGIN_COUNT: u64 = u64::MAX;

const REKEY_FINISH_WARNING: &str = "This cuts off every application, gateway and monitor that \
    still has a connection string or a ca.pem from before the rekey. It can't be undone.";

/// Pairs of a command and the warning that its confirmation prompt shows. These warnings need no
/// data from the cluster. A name in braces stands for the value of the command's argument with that
/// name. If the user omitted such an argument, the command runs without a prompt.
const WARNINGS: [(&str, &str); 10] = [
    ("access delete", "This deletes the identity {name}, with its roles and keys."),
    ("access key remove", "This ends key {number} of the identity {name}."),
    ("issuer delete", "This deletes the issuer of the tenant {tenant}, with its signing keys."),
    ("oauth-client delete", "This deletes the client {id} of {tenant}, with its secrets."),
    ("oauth-client secret remove", "This ends secret {number} of the client {id} of {tenant}."),
    ("pki revoke", "This revokes the certificates in {certificates}."),
    ("record collect-expired", "This deletes the expired records of the kind {kind} in {tenant}."),
    ("record delete", "This deletes all records of the kind {kind} under {all_of} in {tenant}."),
    ("stream delete", "This deletes the stream {id} of {tenant}. Events that wait are not sent."),
    ("tenant compromise-key", "Stolen tokens under key {kid} of {tenant} will revoke nothing."),
];

/// Prompts the user if necessary, and returns whether the command may run.
pub async fn confirm(cli: &Cli, matches: &ArgMatches) -> Result<bool> {
    if !may_prompt(cli) {
        return Ok(true);
    }

    let warning = match &cli.command {
        Command::Tenant(ClusterScoped {
            connection,
            command: TenantCommand::Delete { tenant },
        }) => {
            let warning = tenant_deletion_warning(connection, tenant).await?;
            return Ok(prompt(&warning, "Type the tenant's name to go on: ")? == *tenant);
        }
        Command::Cluster(ClusterScoped {
            connection,
            command: ClusterCommand::Remove { node },
        }) => Some(node_removal_warning(connection, *node).await?),
        Command::Cluster(ClusterScoped { command: ClusterCommand::Rekey(args), .. })
            if args.finish =>
        {
            Some(REKEY_FINISH_WARNING.to_owned())
        }
        Command::Revoke(args) => revocation_warning(args).await?,
        Command::Suspend(args) if args.what.affects_many_users() => {
            let criteria =
                args.what.client.as_ref().map_or_else(Cut::of_whole_tenant, Cut::of_client);
            let (_, affected) =
                count_logins(&args.connection, &args.tenant.tenant, &criteria).await?;
            let target = args.what.client.as_ref().map(|client| format!("the client {client}"));
            Some(format!(
                "This suspends {} until you run jeton resume. It prevents new logins, and \
                 blocks {affected}.",
                target.as_deref().unwrap_or("all users")
            ))
        }
        Command::Resume(args) if args.log_out && args.what.affects_many_users() => {
            let (_, affected) =
                count_logins(&args.connection, &args.tenant.tenant, &args.what.to_criteria())
                    .await?;
            Some(format!("This ends {affected} before it resumes. It can't be undone."))
        }
        Command::Subject(ClusterScoped {
            connection,
            command: SubjectCommand::Erase { named: user },
        }) => {
            let (_, affected) =
                count_logins(connection, &user.tenant, &Cut::of_subject(&user.subject)).await?;
            let subject = &user.subject;
            Some(format!(
                "This erases the data of {subject}, and ends {affected}. It can't be undone."
            ))
        }
        _ => templated_warning(matches),
    };

    let Some(warning) = warning else { return Ok(true) };
    Ok(matches!(prompt(&warning, "Go on? [y/N] ")?.to_lowercase().as_str(), "y" | "yes"))
}

/// Returns whether the command may wait for an answer.
fn may_prompt(cli: &Cli) -> bool {
    if cli.yes || !io::stdin().is_terminal() {
        return false;
    }
    match &cli.command {
        Command::Tenant(ClusterScoped { command: TenantCommand::Delete { .. }, .. }) => true,
        Command::Revoke(args) if args.what.all_users => true,
        Command::Resume(args) if args.log_out => true,
        // The other commands were released without `--yes`, so their scripts don't pass it. A
        // script inherits its user's terminal, but usually captures the output or asks for JSON.
        _ => {
            cli.output == OutputFormat::Table
                && io::stdout().is_terminal()
                && io::stderr().is_terminal()
        }
    }
}

/// Shows a warning and a question at the terminal, and returns the answer.
fn prompt(warning: &str, question: &str) -> Result<String> {
    let warning = escape::line(warning);
    if io::stderr().is_terminal() {
        print_stderr(&warning);
        write!(io::stderr(), "{question}")?;
    } else {
        let warning = TerminalCapabilities::detect(io::stdin()).fit(&warning);
        write_to_input_terminal(&format!("{warning}\n{question}"))
            .context("the terminal can't show the question: add --yes to go on without it")?;
    }

    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

fn write_to_input_terminal(text: &str) -> io::Result<()> {
    let write = |mut terminal: File| terminal.write_all(text.as_bytes());
    // After a redirection such as `< /dev/tty`, standard input is open only for reading.
    write(io::stdin().as_fd().try_clone_to_owned()?.into())
        .or_else(|_| write(File::options().write(true).open("/dev/tty")?))
}

/// Counts the token families and sessions that match `criteria`. Returns the count, or
/// `UNKNOWN_LOGIN_COUNT` if the cluster is too busy, and a description that also names the tenant
/// and the cluster.
async fn count_logins(
    connection: &ConnectionFlags,
    tenant: &str,
    criteria: &Cut,
) -> Result<(u64, String)> {
    let tenant_client = connect::client(connection).await?.tenant(tenant)?;
    let (logins, description) =
        match tenant_client.count_all_matching(criteria, connection.timeout).await {
            Ok(counts) => (counts.families + counts.sessions, revoke::describe_matches(&counts)),
            // A cluster that is too busy to count the logins may still accept the command that
            // revokes or suspends them. So ask for confirmation without a count instead of failing.
            Err(Error::DeadlineExceeded { .. } | Error::RateLimited { .. }) => {
                print_stderr(
                    "warning: the cluster has not counted the logins in time: see jeton status",
                );
                (UNKNOWN_LOGIN_COUNT, "an unknown number of logins".to_owned())
            }
            Err(error) => return Err(error.into()),
        };

    Ok((logins, format!("{description} in {}", describe_tenant(connection, tenant))))
}

fn describe_tenant(connection: &ConnectionFlags, tenant: &str) -> String {
    format!(
        "the tenant {tenant} of the cluster at {}",
        connection.endpoints.first().map_or("", String::as_str)
    )
}

/// Returns the warning for `jeton revoke`, or `None` if no confirmation is needed: for a dry run, a
/// single family or token, or a narrow revocation of few logins that raises no other warning.
async fn revocation_warning(args: &RevokeArgs) -> Result<Option<String>> {
    let criteria = &args.what;
    if args.dry_run || criteria.family.is_some() || criteria.jti.is_some() {
        return Ok(None);
    }

    revoke::validate_criteria(criteria)?;
    let (login_count, description) =
        count_logins(&args.connection, &args.tenant.tenant, &revoke::build_revocation(args))
            .await?;
    let tenant = connect::tenant(&args.connection, &args.tenant).await?;
    let mut sentences = revoke::exceptions::collect_warnings(&tenant, args).await;
    if criteria.is_narrow() && login_count < CONFIRMATION_THRESHOLD && sentences.is_empty() {
        return Ok(None);
    }

    sentences.push(format!(
        "You are revoking {}. This ends {description}, counting suspended ones. It can't be \
         undone.",
        criteria.describe()
    ));
    if criteria.tenant_wide {
        sentences.push(revoke::TENANT_WIDE_WARNING.to_owned());
    }
    Ok(Some(sentences.join(" ")))
}

async fn node_removal_warning(connection: &ConnectionFlags, node: u64) -> Result<String> {
    let status = connect::client(connection).await?.admin().status(connection.timeout).await?;
    let Some(member_to_remove) = status.members.iter().find(|member| member.node_id == node) else {
        return Ok(format!("jeton status lists no node {node}. A removal can't be undone."));
    };

    let remaining_voters =
        status.members.iter().filter(|member| member.voter && member.node_id != node).count();
    // A cluster of n voters keeps its majority after (n - 1) / 2 failures.
    let fault_tolerance = match remaining_voters.saturating_sub(1) / 2 {
        0 => "the cluster stops if one fails".to_owned(),
        tolerated_failures => format!("the cluster survives the loss of {tolerated_failures}"),
    };

    Ok(format!(
        "This removes node {node} at {} from its cluster. With {} left, {fault_tolerance}. \
         It can't be undone.",
        member_to_remove.client_address,
        format_count(remaining_voters as u64, "voter")
    ))
}

async fn tenant_deletion_warning(connection: &ConnectionFlags, tenant: &str) -> Result<String> {
    let admin = connect::client(connection).await?.admin();
    let logins = admin.get_tenant(tenant, connection.timeout).await?.logins.map(|active| {
        format!(
            "{}, {} and ",
            format_count(active.families, "active login"),
            format_count(active.sessions, "session")
        )
    });

    Ok(format!(
        "This deletes {}, with {}all of its data. It can't be undone.",
        describe_tenant(connection, tenant),
        logins.unwrap_or_default()
    ))
}

/// Returns the command's warning from `WARNINGS`, with its placeholders filled in.
fn templated_warning(mut matches: &ArgMatches) -> Option<String> {
    let mut path = Vec::new();
    while let Some((name, next)) = matches.subcommand() {
        path.push(name);
        matches = next;
    }
    let (_, warning) = WARNINGS.iter().find(|(command, _)| *command == path.join(" "))?;

    // Splitting the warning at its braces yields literal text at the even indexes, and the names of
    // arguments at the odd indexes.
    let mut text = String::new();
    for (index, part) in warning.split(['{', '}']).enumerate() {
        if index % 2 == 0 {
            text.push_str(part);
        } else {
            let Ok(Some(values)) = matches.try_get_raw(part) else { return None };
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            text.push_str(&values.join(", "));
        }
    }
    Some(text + " It can't be undone.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::help;

    #[test]
    fn confirmation_placeholders_name_existing_arguments() {
        let mut root = help::command();
        root.build();
        for (path, warning) in WARNINGS {
            let find =
                |parent: clap::Command, name| parent.find_subcommand(name).expect(path).clone();
            let command = path.split(' ').fold(root.clone(), find);
            for id in warning.split(['{', '}']).skip(1).step_by(2) {
                assert!(
                    command.get_arguments().any(|arg| arg.get_id() == id),
                    "{path} has no {id}"
                );
            }
        }

        let warning_for =
            |line: &str| templated_warning(&help::command().get_matches_from(line.split(' ')));
        assert!(warning_for("jeton access remove web").unwrap().contains("the identity web,"));
        assert_eq!(warning_for("jeton record delete code one"), None);
    }
}
