//! `jeton family list` and `count`: lists and counts families. Never prints a secret, digest or
//! payload.

use clap::Args;
use jeton_client::{Families, FamilyCount, FamilyPage, FamilyView, Read, Tenant};

use crate::data::family;
use jeton_cli_base::input::parse::pair;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{CliOutput, duration, or_dash};
use jeton_cli_base::with;

/// Which families to select. If there are several criteria, all must match.
#[derive(Debug, Args)]
pub struct FilterArgs {
    /// The same as --subject.
    #[arg(value_name = "SUBJECT", conflicts_with = "subject")]
    pub user: Option<String>,
    /// Only families of this subject.
    #[arg(long, value_name = "ID")]
    pub subject: Option<String>,
    /// Only families of this client.
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
    /// Only families on this device.
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
    /// Only families that are bound to this session.
    #[arg(long, value_name = "ID")]
    pub session: Option<String>,
    /// Only families that belong to this grant.
    #[arg(long, value_name = "NAME")]
    pub grant: Option<String>,
    /// Only families with this attribute; may be repeated.
    #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = pair)]
    pub attributes: Vec<(String, String)>,
    /// Include suspended families, and those that were revoked or expired within the last 24 hours.
    #[arg(long, alias = "dead")]
    pub ended: bool,
}

/// The arguments of `jeton family list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Which families.
    #[command(flatten)]
    pub filter: FilterArgs,
    /// The most families to show, 1 to 1,000.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub limit: u32,
    /// The page token that the last listing with the same filter printed.
    #[arg(long, value_name = "TOKEN")]
    pub page: Option<String>,
}

impl FilterArgs {
    fn to_query(&self) -> anyhow::Result<Families> {
        let subject = self.subject.as_ref().or(self.user.as_ref());
        // Each constructor of `Families` takes one criterion, so start with the first criterion
        // that the user gave. The other criteria are added below.
        let mut query = if let Some(subject) = subject {
            Families::of_subject(subject)
        } else if let Some(client) = &self.client {
            Families::of_client(client)
        } else if let Some(device) = &self.device {
            Families::on_device(device)
        } else if let Some(session) = &self.session {
            Families::of_session(session)
        } else if let Some(grant) = &self.grant {
            Families::of_grant(grant)
        } else {
            let problem = "name a user, or give --client, --device, --session or --grant";
            return Err(UsageError::error(problem));
        };

        // `with!` calls each named builder method whose value is `Some`.
        query = with!(
            query,
            grant = &self.grant,
            session = &self.session,
            client = &self.client,
            device = &self.device
        );
        if self.ended {
            query = query.include_dead();
        }
        for (name, value) in &self.attributes {
            query = query.attribute(name, value);
        }
        Ok(query)
    }
}

/// Lists up to `--limit` families. Fetches further pages if the cluster returns fewer families than
/// requested.
pub async fn list(
    args: &ListArgs,
    connect_tenant: impl AsyncFnOnce() -> anyhow::Result<Tenant>,
    timeout: std::time::Duration,
) -> anyhow::Result<CliOutput> {
    let limit = args.limit;
    let base_query = args.filter.to_query()?;
    let tenant = connect_tenant().await?;

    let mut rows = Vec::new();
    let mut page_token = args.page.clone();
    let position = loop {
        let remaining_rows = limit - u32::try_from(rows.len()).unwrap_or(limit);
        let query = base_query.clone().page_size(remaining_rows);
        let read = tenant.list_families(&query, page_token.as_deref(), timeout).await?;
        let Read { value: FamilyPage { families, next: cursor }, position, .. } = read;
        rows.extend(families.into_iter().map(output));
        page_token = cursor;

        if page_token.is_none() || rows.len() >= limit as usize {
            break position;
        }
    };

    let headings = ["FAMILY", "SUBJECT", "CLIENT", "DEVICE", "STATE", "GENERATION", "IDLE"];
    let hint = (rows.is_empty() && !args.filter.ended)
        .then_some("This list has only active logins: --ended adds ended and suspended ones.");
    let page = CliOutput::listing("families", headings, rows).notes(hint).legend(&[
        ("GENERATION", "counts the refreshes"),
        ("IDLE", "is how long the login may stay unused"),
    ]);
    Ok(page.next_page(page_token, position))
}

/// Formats a family with its idle lifetime.
fn output(view: FamilyView) -> CliOutput {
    // Each rotation restarts the idle timeout.
    let idle_timeout_ms = view.idle_expires_at.0.saturating_sub(view.rotated_at.0);
    let idle_timeout = view.dead.is_none().then(|| duration::format(idle_timeout_ms));
    family::output(view).row("idle", or_dash(idle_timeout))
}

/// Counts the families that match the filter, and formats the count.
pub async fn count(
    args: &FilterArgs,
    connect_tenant: impl AsyncFnOnce() -> anyhow::Result<Tenant>,
    timeout: std::time::Duration,
) -> anyhow::Result<CliOutput> {
    let query = args.to_query()?;
    let read = connect_tenant().await?.count_families(&query, timeout).await?;
    let FamilyCount { families, at_least } = read.value;

    let prefix = if at_least { "at least " } else { "" };
    Ok(CliOutput::default()
        .json("families", families)
        .row(if args.ended { "families" } else { "active families" }, format!("{prefix}{families}"))
        .json("at_least", at_least)
        .json("position", read.position.to_string()))
}
