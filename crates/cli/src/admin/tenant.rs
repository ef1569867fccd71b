//! `jeton tenant`: tenants, their settings and keys.

use std::time::Duration;

use clap::{Args, Subcommand};
use jeton_client::admin::{Admin, SettingsChange};
use jeton_client::{ActiveLogins, Kid, TenantView};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ClusterScoped;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, Json, OutputFormat, duration, or_dash};
use jeton_cli_base::with;

const PAGE_SIZE: u32 = 500;
/// The maximum number of OAuth clients that `jeton tenant show` lists. It lists the clients with
/// the most logins.
const TOP_CLIENTS_MAX: usize = 10;

/// Works with tenants.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant with its first key.
    Create {
        /// The tenant's name: 1 to 256 bytes.
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Allow the name of a deleted tenant. The new tenant is empty, and denies all older
        /// tokens.
        #[arg(long)]
        reuse_name: bool,
        /// Settings that differ from the defaults.
        #[command(flatten)]
        settings: SettingsFlags,
    },
    /// Show one tenant, without its keys.
    #[command(alias = "get")]
    Show {
        /// The tenant's name.
        #[arg(value_name = "TENANT")]
        tenant: String,
    },
    /// List all tenants, in order of names.
    List,
    /// Change a tenant's settings. Settings that aren't named stay as they are.
    Set {
        /// The tenant's name.
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Change the settings only if they are still at this version.
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        /// The settings to change.
        #[command(flatten)]
        settings: SettingsFlags,
    },
    /// Delete a tenant with all of its data. Only create --reuse-name can use its name again.
    Delete {
        /// The tenant's name.
        #[arg(value_name = "TENANT")]
        tenant: String,
    },
    /// Create a new key for new tokens. Tokens under old keys stay valid.
    RotateKey {
        /// The tenant's name.
        #[arg(value_name = "TENANT")]
        tenant: String,
    },
    /// Mark a key as compromised: a replay of a token under it is reported, but revokes nothing.
    CompromiseKey {
        /// The tenant's name.
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// The key's number.
        #[arg(value_name = "KID")]
        kid: u16,
    },
}

/// The limits and defaults of a tenant.
#[derive(Debug, Default, Args)]
pub struct SettingsFlags {
    /// The default grace period: how long presenting an already rotated token returns the same
    /// successor, instead of counting as reuse. Default 30s, at most 1h.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub grace: Option<Duration>,
    /// Extend the grace period of new families until the successor is first used. Default false.
    #[arg(long, value_name = "BOOL")]
    pub grace_until_used: Option<bool>,
    /// Longest absolute lifetime of a token family. Default and maximum: 400d.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub lifetime_max: Option<Duration>,
    /// The default idle timeout: a family expires if it isn't rotated for this long. Default 30d.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub idle: Option<Duration>,
    /// Longest lifetime of an access token that this tenant issues. Default 24h, at most 30d.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub access_ttl_max: Option<Duration>,
    /// How many rotations of one family are allowed at once. Default 16.
    #[arg(long, value_name = "COUNT")]
    pub rotation_burst: Option<u32>,
    /// The sustained rate limit for rotations of one family, per second. Default 1; 0: no limit.
    #[arg(long, value_name = "COUNT")]
    pub rotations_per_s: Option<u32>,
    /// Shadow mode: reuse is reported, but revokes nothing. Default false.
    #[arg(long, value_name = "BOOL")]
    pub shadow: Option<bool>,
    /// Soft quota: with more rows of families than this, new families are flagged, but not
    /// rejected. Default 0: none.
    #[arg(long, value_name = "COUNT")]
    pub families_max_soft: Option<u64>,
    /// How many earlier tokens a new family of opaque tokens remembers, to detect their reuse.
    /// Default 4096; 16 to 65536.
    #[arg(long, value_name = "COUNT")]
    pub ancestors_max: Option<u32>,
}

impl SettingsFlags {
    fn to_change(&self) -> SettingsChange {
        // `with!` calls each named builder method whose value is `Some`.
        with!(
            SettingsChange::new(),
            grace_default = self.grace,
            grace_until_used = self.grace_until_used,
            family_lifetime_max = self.lifetime_max,
            idle_default = self.idle,
            access_ttl_max = self.access_ttl_max,
            rotation_burst = self.rotation_burst,
            rotations_per_s = self.rotations_per_s,
            shadow = self.shadow,
            families_max_soft = self.families_max_soft,
            ancestors_max = self.ancestors_max
        )
    }
}

/// Runs a `jeton tenant` subcommand and prints its result.
pub async fn run(args: ClusterScoped<TenantCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    let admin = connect::client(&args.connection).await?.admin();
    let timeout = args.connection.timeout;

    let report = match args.command {
        TenantCommand::List => list(&admin, timeout).await?,
        TenantCommand::Create { tenant, settings, reuse_name: true } => {
            output(admin.create_tenant_reusing_name(&tenant, settings.to_change(), timeout).await?)
        }
        TenantCommand::Create { tenant, settings, .. } => {
            output(admin.create_tenant(&tenant, settings.to_change(), timeout).await?)
        }
        TenantCommand::Show { tenant } => output(admin.get_tenant(&tenant, timeout).await?),
        TenantCommand::Set { tenant, if_version, settings } => {
            let change = settings.to_change();
            if change == SettingsChange::new() {
                return Err(UsageError::error("nothing to change: name at least one setting"));
            }
            output(admin.set_tenant(&tenant, if_version, change, timeout).await?)
        }
        TenantCommand::Delete { tenant } => {
            let rows = admin.delete_tenant(&tenant, timeout).await?;
            CliOutput::result("DELETED").field("tenant", tenant).json("rows", rows)
        }
        TenantCommand::RotateKey { tenant } => {
            let kid = admin.rotate_tenant_key(&tenant, timeout).await?;
            key_output("ROTATED", tenant, kid)
        }
        TenantCommand::CompromiseKey { tenant, kid } => {
            admin.mark_key_compromised(&tenant, Kid(kid), timeout).await?;
            key_output("MARKED", tenant, Kid(kid))
        }
    };

    format.print(&report)?;
    Ok(Exit::Ok)
}

async fn list(admin: &Admin, timeout: Duration) -> anyhow::Result<CliOutput> {
    let mut tenants: Vec<TenantView> = Vec::new();
    let mut cursor: Option<String> = None;
    loop {
        let page = admin.list_tenants(PAGE_SIZE, cursor.as_deref(), timeout).await?;
        tenants.extend(page.tenants);
        cursor = page.next;

        if cursor.is_none() {
            break;
        }
    }

    // The cluster orders names by length first, so sort them alphabetically here.
    tenants.sort_by(|left, right| left.tenant.as_str().cmp(right.tenant.as_str()));
    let tenants: Vec<_> = tenants.into_iter().map(output).collect();
    let headings = ["TENANT", "LOGINS", "SESSIONS", "KEY", "GRACE", "IDLE", "ROTATIONS", "SHADOW"];
    Ok(CliOutput::listing("tenants", headings, tenants).legend(&[
        ("KEY", "is the id of the key for new tokens"),
        ("GRACE", "is how long a refresh may be repeated, unless a login has its own"),
        ("IDLE", "is how long a login may stay unused, unless it has its own"),
        ("ROTATIONS", "limits the refreshes of one login"),
        ("SHADOW", "means that thefts are reported, but end no login"),
    ]))
}

fn key_output(result: &'static str, tenant: String, kid: Kid) -> CliOutput {
    CliOutput::result(result).field("tenant", tenant).labelled("kid", "key", kid.0)
}

/// Formats a tenant.
fn output(view: TenantView) -> CliOutput {
    let settings = view.settings;
    let compromised_key_ids: Vec<u16> = view.compromised.iter().map(|kid| kid.0).collect();
    let rotation_limit = match settings.rotations_per_s {
        0 => "no limit".to_owned(),
        rate => format!("{rate}/s, burst {}", settings.rotation_burst),
    };

    CliOutput::default()
        .field("tenant", view.tenant.to_string())
        .field("version", view.version)
        .labelled("kid", "key id", view.kid.0)
        .json("compromised_kids", compromised_key_ids)
        .duration("grace_default_ms", "grace by default", settings.grace_default.0)
        .field("grace_until_used", settings.grace_until_used)
        .duration("family_lifetime_max_ms", "longest login", settings.family_lifetime_max.0)
        .duration("idle_default_ms", "idle lifetime", settings.idle_default.0)
        .duration("access_ttl_max_ms", "longest access token", settings.access_ttl_max.0)
        .json("rotation_burst", settings.rotation_burst)
        .json("rotations_per_s", settings.rotations_per_s)
        .row("rotations of a family", rotation_limit)
        .labelled("shadow", "shadow mode", settings.shadow)
        .json("families_max_soft", settings.families_max_soft)
        .row(
            "families, soft quota",
            or_dash(Some(settings.families_max_soft).filter(|quota| *quota > 0)),
        )
        .json("ancestors_max", settings.ancestors_max)
        .row(
            "reuse is noticed for",
            format!("the last {} opaque tokens of a login", settings.ancestors_max),
        )
        .json("created_at_unix_ms", view.created_at.0)
        .part("logins", view.logins.map(logins_output))
        .legend(&[(
            "shadow mode",
            "and the other settings are explained by jeton tenant set --help",
        )])
}

/// Formats a tenant's counts of active logins and sessions.
fn logins_output(logins: ActiveLogins) -> CliOutput {
    let clients = logins.clients.iter();
    let top_clients = clients.clone().take(TOP_CLIENTS_MAX);
    let top_clients: Vec<_> =
        top_clients.map(|(client, count)| format!("{client} {count}")).collect();
    let clients = clients.map(|(client, families)| {
        CliOutput::default().json("client", client.as_str()).json("families", *families)
    });

    CliOutput::default()
        .labelled("families", "logins", logins.families)
        .field("sessions", logins.sessions)
        .json("clients", clients.collect::<Json>())
        .rows((!top_clients.is_empty()).then(|| ("logins of clients", top_clients.join(", "))))
        .json("position", logins.position.to_string())
        .json("at_unix_ms", logins.at.0)
}
