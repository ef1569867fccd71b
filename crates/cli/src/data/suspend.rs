//! `jeton suspend`, `jeton resume` and `jeton reauthenticate`: suspends users, clients, families or
//! tenants, and requires users to log in again.

use clap::Args;
use jeton_client::{ClientId, Cut, FamilyId, Held, SubjectId, Suspendable};

use crate::data::ownerless;
use crate::data::revoke::{ALL_USERS_NOTE, describe_matches, matches_nothing};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, TenantFlag};
use jeton_cli_base::input::parse::family_id;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat};

const NOTES: &str = "\
During a suspension, all tokens and sessions that belong to it answer REVOKED, with the cause
SUSPENSION. Lifetimes continue, and what is revoked meanwhile stays revoked.";

/// The arguments of `jeton suspend`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
#[command(override_usage = "jeton suspend [OPTIONS] <--subject <ID>|--client <ID>|…>")]
pub struct SuspendArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// The reason, included in events and error responses; at most 256 bytes.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// What to suspend.
    #[command(flatten)]
    pub what: SuspensionTarget,
}

/// The arguments of `jeton resume`.
#[derive(Debug, Args)]
#[command(override_usage = "jeton resume [OPTIONS] <--subject <ID>|--client <ID>|…>")]
pub struct ResumeArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// Revoke the suspended logins first, so that none becomes active again. With --tenant-wide,
    /// this logs out all users, and keeps the records that aren't logins.
    #[arg(long, conflicts_with = "family")]
    pub log_out: bool,
    /// The suspension to end.
    #[command(flatten)]
    pub what: SuspensionTarget,
}

/// What to suspend or resume. Exactly one of these flags is set.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct SuspensionTarget {
    /// Everything of this subject, including its sessions.
    #[arg(long, value_name = "ID")]
    pub subject: Option<String>,
    /// Everything that was granted to this OAuth client.
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
    /// One family: 32 hexadecimal digits.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub family: Option<FamilyId>,
    /// Everything of the tenant.
    #[arg(long)]
    pub tenant_wide: bool,
}

/// The arguments of `jeton reauthenticate`.
#[derive(Debug, Args)]
pub struct ReauthenticateArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// The user who must log in again.
    #[arg(value_name = "SUBJECT")]
    pub subject: String,
    /// The reason, included in events and error responses; at most 256 bytes.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

impl SuspensionTarget {
    /// Returns whether the suspension applies to an OAuth client or to the whole tenant.
    pub fn affects_many_users(&self) -> bool {
        self.tenant_wide || self.client.is_some()
    }

    /// Returns revocation criteria that match all logins of the suspended subject, client or
    /// tenant. Panics for `--family`, which such criteria can't express.
    pub fn to_criteria(&self) -> Cut {
        assert!(self.family.is_none(), "revocation criteria can't select a single family");
        match self {
            Self { subject: Some(subject), .. } => Cut::of_subject(subject),
            Self { client: Some(client), .. } => Cut::of_client(client),
            Self { .. } => Cut::of_all_users(),
        }
    }

    /// Formats the target of the suspension and its tenant. The tenant is shown because it may come
    /// from a profile or an environment variable, unnoticed by the user.
    fn scope_output(&self, tenant: &TenantFlag) -> CliOutput {
        let (label, name) = match self {
            Self { subject: Some(subject), .. } => ("user", subject.clone()),
            Self { client: Some(client), .. } => ("client", client.clone()),
            Self { family: Some(family), .. } => ("family", family.to_string()),
            Self { .. } => ("users", "all".to_owned()),
        };
        CliOutput::default().at_terminal(label, &name).at_terminal("tenant", &tenant.tenant)
    }

    fn into_suspendable(self) -> anyhow::Result<Suspendable> {
        let usage_error = |error| UsageError::error(format!("{error}"));
        Ok(match self {
            Self { subject: Some(subject), .. } => {
                Suspendable::Subject(SubjectId::new(&subject).map_err(usage_error)?)
            }
            Self { client: Some(client), .. } => {
                Suspendable::Client(ClientId::new(&client).map_err(usage_error)?)
            }
            Self { family: Some(family), .. } => Suspendable::Family(family),
            Self { .. } => Suspendable::Tenant,
        })
    }
}

/// Runs `jeton suspend`.
pub async fn suspend(args: SuspendArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let scope = args.what.scope_output(&args.tenant);
    let target = args.what.into_suspendable()?;
    let client = connect::client(&args.connection).await?;
    let tenant = client.tenant(&args.tenant.tenant)?;
    let timeout = args.connection.timeout;

    let response = tenant.suspend(target.clone(), args.reason.as_deref(), timeout).await?;
    let mut output = output("SUSPENDED", &response).and(scope);

    if let Suspendable::Subject(subject) = &target {
        let subject = Some(subject.as_str());
        let warning =
            ownerless::warning(&client.admin(), &args.tenant.tenant, subject, timeout).await;
        output = output.and(warning);
    }

    // Suspending a subject succeeds even if no user has that name. If the subject has no logins,
    // warn that the name may be misspelt.
    if let Suspendable::Subject(subject) = target
        && let Ok(counts) =
            tenant.count_all_matching(&Cut::of_subject(subject.as_str()), timeout).await
        && matches_nothing(&counts)
    {
        output = output
            .note("This user is logged in nowhere. Check the spelling if that surprises you.");
    }

    format.print(&output)?;
    Ok(Exit::Ok)
}

/// Runs `jeton resume`.
pub async fn resume(args: ResumeArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let all_users_note = args.what.tenant_wide.then_some(ALL_USERS_NOTE);
    let logout_criteria = args.log_out.then(|| args.what.to_criteria());
    let scope = args.what.scope_output(&args.tenant);
    let target = args.what.into_suspendable()?;
    let tenant = connect::tenant(&args.connection, &args.tenant).await?;
    let timeout = args.connection.timeout;

    let Some(logout_criteria) = logout_criteria else {
        let response = tenant.resume(target, timeout).await?;
        format.print(&output("RESUMED", &response).and(scope))?;
        return Ok(Exit::Ok);
    };

    // Revoke the logins before lifting the suspension. The suspension blocks new logins between
    // these two writes, so no login can escape the revocation.
    let (revoked, count) = tenant.revoke_and_count_all(logout_criteria, timeout).await?;
    let response = tenant.resume(target, timeout).await?;

    let revoked_logins_text =
        count.as_ref().map_or_else(|| "all logins".to_owned(), describe_matches);
    let output = CliOutput::result("RESUMED")
        .json("already", response.already)
        .field("position", response.position.to_string())
        .field("revocation", revoked.revocation.to_string())
        .and(scope)
        .note(format!("The logout has ended {revoked_logins_text}."))
        .notes(all_users_note)
        .notes(response.already.then_some("There was no such suspension."));
    format.print(&output)?;
    Ok(Exit::Ok)
}

/// Runs `jeton reauthenticate`.
pub async fn reauthenticate(
    args: ReauthenticateArgs,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let client = connect::client(&args.connection).await?;
    let tenant = client.tenant(&args.tenant.tenant)?;
    let reason = args.reason.as_deref();
    let timeout = args.connection.timeout;
    let position = tenant.require_reauthentication(&args.subject, reason, timeout).await?;

    // Requiring reauthentication doesn't revoke a family that has neither a session nor a time of
    // authentication, so report how many of the user's logins are still active.
    let count_result = tenant.count_all_matching(&Cut::of_subject(&args.subject), timeout).await;
    let remaining_note = match count_result {
        Ok(remaining) if matches_nothing(&remaining) => {
            "The user is now logged in nowhere.".to_owned()
        }
        Ok(remaining) => format!(
            "Apps may keep the user logged in by what is left: {}. To end that, too, use jeton \
             revoke --subject.",
            describe_matches(&remaining)
        ),
        Err(error) => format!("What the user still has could not be counted: {error}."),
    };

    let subject = Some(args.subject.as_str());
    let warning = ownerless::warning(&client.admin(), &args.tenant.tenant, subject, timeout).await;
    let output = output("REQUIRED", &Held { already: false, position });
    format.print(&output.note(remaining_note).and(warning))?;
    Ok(Exit::Ok)
}

/// Formats the outcome of `suspend`, `resume` or `reauthenticate`. `response.already` means that
/// the requested state was already in force.
fn output(result: &'static str, response: &Held) -> CliOutput {
    let label = match result {
        _ if response.already => "UNCHANGED",
        "REQUIRED" => "MUST LOG IN AGAIN",
        other => other,
    };

    CliOutput::default()
        .json("result", result)
        .row("result", label)
        .json("already", response.already)
        .field("position", response.position.to_string())
        .note(match result {
            "REQUIRED" => {
                "The user's sign-on sessions have ended, with the logins that belong to them."
            }
            "RESUMED" if response.already => {
                "There was no such suspension, so nothing has changed. To see those in force, run \
                 jeton revocation list --suspensions"
            }
            "RESUMED" => "This suspension has ended on every node. Any others stay in force.",
            _ if response.already => "That was already the case: nothing has changed.",
            _ => "In force on every node, from this position on.",
        })
}
