//! `jeton record kind`: configures record kinds, the namespaces that group a tenant's records.

use std::time::Duration;

use clap::{Args, Subcommand};
use jeton_client::admin::Admin;
use jeton_client::{AttemptLimits, OnExpiry, RecordKind, RecordKindSettings};

use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, duration};

/// Works with kinds of records.
#[derive(Debug, Subcommand)]
pub enum KindCommand {
    /// Replace all settings of a kind. Settings that aren't named get their defaults.
    Set(SetArgs),
    /// List the kinds that were configured.
    List,
}

/// The arguments of `jeton record kind set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The kind to configure.
    #[arg(value_name = "KIND")]
    pub kind: String,
    /// Keep expired records readable, marked as expired, until they are collected. Default: hidden.
    #[arg(long)]
    pub keep_expired: bool,
    /// How many failed look-ups one requester (--guesser) may make per --window. Default: no limit.
    #[arg(long, value_name = "COUNT", requires = "misses_per_tenant")]
    pub misses: Option<u32>,
    /// How many failed look-ups all requesters together may make per --window.
    #[arg(long, value_name = "COUNT", requires = "misses")]
    pub misses_per_tenant: Option<u32>,
    /// The length of a window: 1s to 24h.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "10m")]
    pub window: Duration,
    /// Whether records of this kind represent logins, so that jeton revoke --all-users and a
    /// restore revoke them. Unlike the other settings, this one keeps its value if omitted.
    #[arg(long, value_name = "BOOL")]
    pub logins: Option<bool>,
}

/// Runs a `jeton record kind` subcommand. Both `set_args` and `list` print all configured kinds.
pub async fn run(
    admin: &Admin,
    tenant: &str,
    command: KindCommand,
    timeout: Duration,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    if let KindCommand::Set(set_args) = command {
        let window = jeton_core::ids::millis(set_args.window);
        let attempt_limits = if let Some(misses_per_guesser) = set_args.misses
            && let Some(misses_per_tenant) = set_args.misses_per_tenant
        {
            Some(AttemptLimits {
                misses_per_guesser,
                misses_per_tenant,
                window: jeton_core::ids::DurationMs(window),
            })
        } else {
            None
        };
        let on_expiry = if set_args.keep_expired { OnExpiry::Keep } else { OnExpiry::Hide };
        let settings = RecordKindSettings { on_expiry, attempts: attempt_limits };
        admin
            .set_record_kind_with_logins(tenant, &set_args.kind, settings, set_args.logins, timeout)
            .await?;
    }

    let kinds = admin.record_kinds_with_logins(tenant, timeout).await?;
    let headings = ["KIND", "EXPIRED", "MISSES", "PER TENANT", "WINDOW", "LOGINS"];
    let kinds = kinds.iter().map(|(kind, settings, logins)| output(kind, settings, *logins));
    format.print(&CliOutput::listing("kinds", headings, kinds))?;
    Ok(Exit::Ok)
}

fn output(kind: &RecordKind, settings: &RecordKindSettings, logins: Option<bool>) -> CliOutput {
    let keep_expired = settings.on_expiry == OnExpiry::Keep;
    let attempt_limits = settings.attempts.as_ref();
    let logins_label = match logins {
        Some(true) => "yes",
        Some(false) => "no",
        None => "default",
    };

    CliOutput::default()
        .field("kind", kind.as_str())
        .json("keep_expired", keep_expired)
        .row("expired", if keep_expired { "kept" } else { "hidden" })
        .labelled(
            "misses_per_guesser",
            "misses",
            attempt_limits.map(|limits| limits.misses_per_guesser),
        )
        .labelled(
            "misses_per_tenant",
            "per tenant",
            attempt_limits.map(|limits| limits.misses_per_tenant),
        )
        .duration("window_ms", "window", attempt_limits.map(|limits| limits.window.0))
        .json_if("logins", logins)
        .row("logins", logins_label)
}
