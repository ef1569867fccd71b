//! `jeton family`, which lists and shows families, and the flags with which `jeton token create`
//! creates a family. Never prints a secret, digest or seal.
//!
//! A family is one login: its first refresh token, and all successors of that token.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::{Args, Subcommand};
use jeton_client::{
    CapPolicy, CapScope, Consistency, Consumption, FamilyCap, FamilyId, FamilyView, NewFamily,
};
use serde_json::Value;

use crate::data::token::list;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::TenantScoped;
use jeton_cli_base::input::parse::{family_id, pair};
use jeton_cli_base::input::secret_args::KeyArg;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::refusal::{describe_end, refused, state};
use jeton_cli_base::output::{CliOutput, OutputFormat, duration, or_dash, time};
use jeton_cli_base::with;

/// Works with a family.
#[derive(Debug, Subcommand)]
pub enum FamilyCommand {
    /// List the logins of a user, client, device, session or grant.
    List(list::ListArgs),
    /// Count the logins of a user, client, device, session or grant.
    Count(list::FilterArgs),
    /// Show a family, whether it is active, revoked or expired.
    #[command(alias = "get")]
    Show {
        /// The family's id: 32 hexadecimal digits, as printed when it was created.
        #[arg(value_name = "FAMILY", value_parser = family_id)]
        family: FamilyId,
    },
}

/// The flags of `jeton token create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The user that gives the authorization (`sub`).
    #[arg(long, value_name = "ID")]
    pub subject: String,
    /// The OAuth client that the token is for (`client_id`).
    #[arg(long, value_name = "ID")]
    pub client: String,
    /// The device that the token is for.
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
    /// The grace period: how long presenting an already rotated token returns the same successor,
    /// instead of counting as reuse. Default: the tenant's.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub grace: Option<std::time::Duration>,
    /// Extend the grace period of the last rotated token until its successor is first used. For
    /// apps that may be killed before they receive a response. Bind such families to a key.
    #[arg(long)]
    pub grace_until_used: bool,
    /// The family's absolute lifetime. Default: the tenant's maximum.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub lifetime: Option<std::time::Duration>,
    /// The idle timeout: the family expires if it isn't rotated for this long. Default: the
    /// tenant's.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub idle: Option<std::time::Duration>,
    /// The session to bind the family to; the family ends with it at the latest. Default: none.
    #[arg(long, value_name = "SID")]
    pub session: Option<String>,
    /// The grant that the family belongs to, a name of your own. `jeton revoke --grant` revokes it.
    #[arg(long, value_name = "NAME")]
    pub grant: Option<String>,
    /// The family that the token is exchanged for. The new family ends with it at the latest.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub parent: Option<FamilyId>,
    /// The address that the request came from, for `jeton revoke --ip`.
    #[arg(long, value_name = "ADDRESS")]
    pub ip: Option<String>,
    /// The attribute `region`, for `jeton revoke --region`.
    #[arg(long, value_name = "REGION")]
    pub region: Option<String>,
    /// An attribute of your own; may be repeated, up to 16 times.
    #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = pair)]
    pub attributes: Vec<(String, String)>,
    /// Use opaque tokens. Normally your authorization server generates them; here the command does.
    #[arg(long)]
    pub opaque: bool,
    /// Limit the active families of the subject (or of subject and client) to this number: 1 to
    /// 256.
    #[arg(long, value_name = "COUNT")]
    pub cap: Option<u32>,
    /// Which families the cap counts.
    #[arg(long, value_enum, value_name = "SCOPE", default_value_t, requires = "cap")]
    pub cap_scope: CapScopeFlag,
    /// What happens at the cap.
    #[arg(long, value_enum, value_name = "POLICY", default_value_t, requires = "cap")]
    pub cap_policy: CapPolicyFlag,
    /// An authorization code to consume atomically with the creation of the family. Give the code's
    /// text, `hex:` and its digest, or `-` to read it from standard input.
    #[arg(long, value_name = "KEY", value_parser = KeyArg::parse)]
    pub code: Option<KeyArg>,
    /// The kind of records that contains the codes.
    #[arg(long, value_name = "KIND", default_value = "code", requires = "code")]
    pub code_kind: String,
    /// A precondition of the code; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, requires = "code")]
    pub code_if: Vec<(String, String)>,
    /// If the code was used before, revoke the family that was made from it.
    #[arg(long, requires = "code")]
    pub revoke_on_replay: bool,
}

/// Which families a cap counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum CapScopeFlag {
    /// All families of the subject.
    #[default]
    Subject,
    /// Families of the subject with the same client.
    SubjectClient,
}

/// What happens at a cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum CapPolicyFlag {
    /// Revoke the oldest families.
    #[default]
    EvictOldest,
    /// Reject the new family.
    Deny,
}

impl CreateArgs {
    /// Builds the creation request from the flags.
    pub fn to_new_family(&self) -> anyhow::Result<NewFamily> {
        // `with!` calls each named builder method whose value is `Some`.
        let mut request = with!(
            NewFamily::new(&self.subject, &self.client),
            device = &self.device,
            grace = self.grace,
            lifetime = self.lifetime,
            session = &self.session,
            grant = &self.grant,
            parent = self.parent,
            idle = self.idle,
            cap = self.cap(),
            code = self.consumption()?,
            ip = &self.ip
        );

        if self.grace_until_used {
            request = request.grace_until_used();
        }
        if let Some(region) = &self.region {
            request = request.attribute("region", region);
        }
        for (name, value) in &self.attributes {
            request = request.attribute(name, value);
        }
        Ok(request)
    }

    /// Builds the request to consume the authorization code, if `--code` is given.
    fn consumption(&self) -> anyhow::Result<Option<Consumption>> {
        let Some(code) = &self.code else { return Ok(None) };
        let mut consumption = Consumption::new(&self.code_kind, code.digest()?);
        for (name, value) in &self.code_if {
            consumption = consumption.precondition(name, value);
        }
        Ok(Some(if self.revoke_on_replay { consumption.revoke_on_replay() } else { consumption }))
    }

    fn cap(&self) -> Option<FamilyCap> {
        let scope = match self.cap_scope {
            CapScopeFlag::Subject => CapScope::Subject,
            CapScopeFlag::SubjectClient => CapScope::SubjectClient,
        };
        let policy = match self.cap_policy {
            CapPolicyFlag::EvictOldest => CapPolicy::EvictOldest,
            CapPolicyFlag::Deny => CapPolicy::Deny,
        };
        Some(FamilyCap { max: self.cap?, scope, policy })
    }
}

/// Runs a `jeton family` subcommand and prints its result.
pub async fn run(args: TenantScoped<FamilyCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    let connect_tenant = async || connect::tenant(&args.connection, &args.tenant).await;
    let timeout = args.connection.timeout;

    let report = match &args.command {
        FamilyCommand::List(filter) => list::list(filter, connect_tenant, timeout).await?,
        FamilyCommand::Count(filter) => list::count(filter, connect_tenant, timeout).await?,
        FamilyCommand::Show { family } => {
            let read = connect_tenant()
                .await?
                .get_family(*family, Consistency::Linearizable, timeout)
                .await?;
            output(read.value)
        }
    };
    format.print(&report)?;
    Ok(Exit::Ok)
}

/// Formats a family.
pub fn output(view: FamilyView) -> CliOutput {
    let grace = duration::format(view.grace.0);
    let until_used = if view.grace_until_used { ", and until the successor is used" } else { "" };
    // `dead` is the reason why the family can't be used, or `None` if it is active.
    let idle_expiry = view.dead.is_none().then(|| time::format(view.idle_expires_at.0));
    let end_reason = view.dead.as_ref().map(describe_end);

    CliOutput::default()
        .field("family", view.family.to_string())
        .field("subject", view.subject.to_string())
        .field("client", view.client.to_string())
        .field("device", view.device.map(|device| device.to_string()))
        .field("session", view.session.map(|session| session.to_string()))
        .field("grant", view.grant.map(|grant| grant.to_string()))
        .field("parent", view.parent.map(|parent| parent.to_string()))
        .and(state(view.dead.as_ref()))
        .json("opaque", view.opaque)
        .row("tokens", if view.opaque { "opaque" } else { "native" })
        .part("dead", view.dead.map(|dead| refused(dead).json_only()))
        .notes(end_reason)
        .field("generation", view.generation.0)
        .json("version", view.version)
        .labelled("created_position", "created at position", view.created.to_string())
        .time("created_at_unix_ms", "signed in", view.created_at.0)
        .json("origin_position", view.origin.to_string())
        .time("rotated_at_unix_ms", "newest token issued", view.rotated_at.0)
        .json("expires_at_unix_ms", view.expires_at.0)
        .json("idle_expires_at_unix_ms", view.idle_expires_at.0)
        .row("ends if unused", or_dash(idle_expiry))
        .json("grace_ms", view.grace.0)
        .row("grace", format!("{grace}{until_used}"))
        .json("grace_until_used", view.grace_until_used)
        .json("jkt", view.binding.jkt.as_deref())
        .json("x5t_s256", view.binding.x5t_s256.as_deref())
        .json("ip", view.ip.as_deref())
        .and(attributes(&view.attributes))
        .json("payload_bytes", view.payload.len())
        .ordered(["family", "state", "tokens"])
        .legend(&[
            ("native", "tokens are made by Jeton"),
            ("opaque", "tokens are made by your authorization server"),
            ("grant", "is your server's name for the user's consent"),
            ("parent", "is the login that this one was exchanged from"),
            ("generation", "counts the refreshes"),
            ("grace", "is how long an app may repeat a refresh"),
        ])
}

/// Formats the attributes of a family or a session.
pub fn attributes(pairs: &[(Arc<str>, Arc<str>)]) -> CliOutput {
    let sorted_pairs: BTreeMap<&str, &str> =
        pairs.iter().map(|(name, value)| (&**name, &**value)).collect();
    let formatted_pairs: Vec<String> =
        sorted_pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    CliOutput::default().json("attributes", sorted_pairs.into_iter().collect::<Value>()).row(
        "attributes",
        or_dash((!formatted_pairs.is_empty()).then(|| formatted_pairs.join(", "))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn family_id_round_trips_through_text() {
        let text = "00112233445566778899aabbccddeeff";
        assert_eq!(family_id(text).unwrap().to_string(), text);
        for invalid in ["", "0011", "+0112233445566778899aabbccddeeff", "g".repeat(32).as_str()] {
            assert!(family_id(invalid).is_err(), "{invalid}");
        }
    }
}
