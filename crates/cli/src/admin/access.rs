//! `jeton access`: manages the callers' identities and roles.

mod url;

use std::time::Duration;

use clap::Subcommand;
use jeton_client::admin::{Admin, Identity};
use jeton_client::{ApiKey, Grant, OsEntropy, Role, TenantId};
use jeton_core::limits::IDENTITY_KEYS_MAX;
use jeton_wire::pb::admin_v1 as pb;

use crate::admin::key_options::{self, KeyOptions, store_then_register};
use crate::admin::released_streams;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ClusterScoped;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, print_stderr};

/// The version of an identity that the cluster has not stored yet.
const UNSAVED_VERSION: u64 = 0;

const AFTER_HELP: &str = "\
Roles:
  auth-server       tokens, sessions, records and locks of a tenant
  resource-server   check access tokens, and watch revocations
  auditor           read lists, counts and revocations
  support           find users and end their logins
  backup            create backups
  operator          members, tenants, settings and identities; no tokens

Nodes check roles if their setting access_control is true.";

/// Works with identities.
#[derive(Debug, Subcommand)]
#[command(after_help = AFTER_HELP)]
pub enum AccessCommand {
    /// List all identities.
    List,
    /// Show the identity as which the cluster recognises you.
    Who,
    /// Print one string that connects an application. Creates the tenant, the identity and the role
    /// if they are missing, and adds a key, which is shown only once.
    Url(url::UrlArgs),
    /// Make access control a policy of the cluster: a node without it can't join or serve.
    Require {
        /// End the policy. The nodes keep their setting access_control.
        #[arg(long)]
        off: bool,
    },
    /// Grant a role to an identity, or add certificates. Creates the identity if it doesn't exist.
    Grant {
        /// The identity's name: 1 to 256 bytes.
        #[arg(value_name = "NAME")]
        name: String,
        /// The role to grant. Without one, the identity can read the cluster's status and metrics.
        #[arg(value_name = "ROLE", value_parser = parse_role)]
        role: Option<Role>,
        /// The tenant that the role applies to. Default: all tenants, even with JETON_TENANT.
        #[arg(long, value_name = "TENANT", requires = "role")]
        tenant: Option<String>,
        /// A DNS name or URI in the identity's certificate; may be repeated.
        #[arg(long = "certificate", value_name = "NAME")]
        certificates: Vec<String>,
    },
    /// Withdraw a role from an identity.
    Withdraw {
        /// The identity's name.
        #[arg(value_name = "NAME")]
        name: String,
        /// The role to withdraw.
        #[arg(value_name = "ROLE", value_parser = parse_role)]
        role: Role,
        /// The tenant that the role was granted for. Default: the role for all tenants.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
    },
    /// Remove an identity with its roles, certificates and keys, and disable its own streams.
    #[command(alias = "remove")]
    Delete {
        /// The identity's name.
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Manage API keys, for identities without a certificate.
    Key {
        /// The subcommand.
        #[command(subcommand)]
        command: KeyCommand,
    },
}

/// Works with API keys.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create a key and print it. It is shown only once: the cluster stores a hash. Creates the
    /// identity if it doesn't exist.
    Add {
        /// The identity's name.
        #[arg(value_name = "NAME")]
        name: String,
        /// How to create the key.
        #[command(flatten)]
        options: KeyOptions,
    },
    /// Revoke a key at once.
    #[command(alias = "end")]
    Remove {
        /// The identity's name.
        #[arg(value_name = "NAME")]
        name: String,
        /// The key's number, as `access list` shows it.
        #[arg(value_name = "NUMBER")]
        number: u32,
    },
}

fn parse_role(text: &str) -> Result<Role, String> {
    let matching_role = Role::ALL.into_iter().find(|role| role.name() == text.replace('_', "-"));
    let names: Vec<&str> = Role::ALL.iter().map(|role| role.name()).collect();
    matching_role.ok_or_else(|| format!("roles are {}", names.join(", ")))
}

/// Runs a `jeton access` subcommand. Changing or removing an identity can leave Shared Signals
/// event streams without an owner. The `*_with_streams` calls return those streams.
pub async fn run(args: ClusterScoped<AccessCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    let admin = connect::client(&args.connection).await?.admin();
    let timeout = args.connection.timeout;
    match args.command {
        AccessCommand::List => {
            let identities = admin.identities(timeout).await?;
            let headings = ["NAME", "ROLES", "CERTIFICATES", "KEYS"];
            let identities = identities.into_iter().map(output);
            format.print(&CliOutput::listing("identities", headings, identities))?;
        }
        AccessCommand::Who => {
            let caller = admin.who_am_i(timeout).await?;
            let describe_anonymous =
                || "anonymous, and may do everything: access control is off".to_owned();
            let output = CliOutput::default()
                .json("name", caller.name.clone())
                .row("you are", caller.name.unwrap_or_else(describe_anonymous))
                .and(roles_output(&caller.grants));
            format.print(&output)?;
        }
        AccessCommand::Url(url_args) => {
            url::run(&admin, &args.connection, &url_args, format).await?
        }
        AccessCommand::Require { off } => {
            let request = pb::SetAccessPolicyRequest { required: Some(!off) };
            admin.set_access_policy(request, timeout).await?;
            format.print(&CliOutput::result(if off { "NOT REQUIRED" } else { "REQUIRED" }))?;
        }
        AccessCommand::Grant { name, role, tenant, certificates } => {
            let mut identity = get_or_new(&admin, &name, timeout).await?;
            if let Some(role) = role {
                identity.grant(role, parse_tenant(tenant)?);
            }
            for certificate in certificates {
                if !identity.certificates.contains(&certificate) {
                    identity.certificates.push(certificate);
                }
            }

            let (updated, orphaned_streams) =
                admin.set_identity_with_streams(&identity, None, timeout).await?;
            let can_authenticate = !updated.certificates.is_empty() || !updated.keys.is_empty();
            format.print(&output(updated).and(released_streams::output(orphaned_streams)))?;

            if !can_authenticate {
                print_stderr(&format!(
                    "{name} can't authenticate yet: set its --certificate, or create a key with \
                     `jeton access key add {name}`"
                ));
            }
        }
        AccessCommand::Withdraw { name, role, tenant } => {
            let mut identity = get_identity(&admin, &name, timeout).await?;
            let grant = Grant { role, tenant: parse_tenant(tenant)? };
            if !identity.grants.contains(&grant) {
                let current_roles = describe_roles(&identity.grants);
                return Err(UsageError::error(format!(
                    "{name} has no such role; it has: {current_roles}"
                )));
            }

            identity.grants.retain(|known| *known != grant);
            let (updated, orphaned_streams) =
                admin.set_identity_with_streams(&identity, None, timeout).await?;
            format.print(&output(updated).and(released_streams::output(orphaned_streams)))?;
        }
        AccessCommand::Delete { name } => {
            let identity = get_identity(&admin, &name, timeout).await?;
            let orphaned_streams = admin.remove_identity_with_streams(&identity, timeout).await?;
            let removal_output = CliOutput::result("REMOVED").field("name", name);
            format.print(&removal_output.and(released_streams::output(orphaned_streams)))?;
        }
        AccessCommand::Key { command } => {
            return run_key_command(&admin, command, timeout, format).await;
        }
    }
    Ok(Exit::Ok)
}

async fn run_key_command(
    admin: &Admin,
    command: KeyCommand,
    timeout: Duration,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    match command {
        KeyCommand::Add { name, options } => {
            let mut identity = get_or_new(admin, &name, timeout).await?;
            let is_new = identity.version == UNSAVED_VERSION;
            let expires_at = options.apply_expiry(&mut identity.keys);
            make_room_for_key(&mut identity)?;

            let key = ApiKey::random(&OsEntropy)?;
            let request =
                admin.set_identity_with_streams(&identity, Some((&key, expires_at)), timeout);
            let (updated, orphaned_streams) =
                store_then_register(options.to.as_deref(), key.reveal(), request).await?;

            let owner_output = CliOutput::default().field("name", &*name);
            let file = options.to.as_deref();
            // Print the key only if it wasn't written to a file.
            let revealed_key = file.is_none().then(|| key.reveal());
            let new_key_output =
                key_options::add_new_key(owner_output, &updated.keys, "key", revealed_key, file);
            format.print(&new_key_output.and(released_streams::output(orphaned_streams)))?;

            if is_new {
                print_stderr(&format!(
                    "{name} is a new identity: without a role, it can only read the cluster's \
                     status and metrics, and use streams that it owns (`jeton stream set … \
                     --owner {name}`)"
                ));
            }
        }
        KeyCommand::Remove { name, number } => {
            let mut identity = get_identity(admin, &name, timeout).await?;
            if identity.keys.iter().all(|key| key.number != number) {
                return Err(UsageError::error(format!("{name} has no key {number}")));
            }

            identity.keys.retain(|key| key.number != number);
            format.print(&output(admin.set_identity(&identity, None, timeout).await?))?;
        }
    }
    Ok(Exit::Ok)
}

fn make_room_for_key(identity: &mut Identity) -> anyhow::Result<()> {
    let remove_command = format!("jeton access key remove {}", identity.name);
    key_options::make_room(&mut identity.keys, IDENTITY_KEYS_MAX, &remove_command)
}

fn parse_tenant(tenant: Option<String>) -> anyhow::Result<Option<TenantId>> {
    let tenant = tenant.map(|name| TenantId::new(&name));
    tenant.transpose().map_err(|error| UsageError::error(error.to_string()))
}

/// Fetches the identity with this name. If there is none, returns a new, unsaved identity with
/// version 0.
async fn get_or_new(admin: &Admin, name: &str, timeout: Duration) -> anyhow::Result<Identity> {
    let identities = admin.identities(timeout).await?;
    Ok(identities
        .into_iter()
        .find(|known| known.name == name)
        .unwrap_or_else(|| Identity::new(name)))
}

async fn get_identity(admin: &Admin, name: &str, timeout: Duration) -> anyhow::Result<Identity> {
    let identity = get_or_new(admin, name, timeout).await?;
    if identity.version == UNSAVED_VERSION {
        let message =
            format!("there is no identity {name}: `jeton access grant {name} ROLE` creates it");
        return Err(UsageError::error(message));
    }
    Ok(identity)
}

fn format_grant(grant: &Grant) -> String {
    match &grant.tenant {
        Some(tenant) => format!("{} in {tenant}", grant.role.name()),
        None => grant.role.name().to_owned(),
    }
}

/// Formats roles for the table output. Adds "in all tenants" to a per-tenant role that was granted
/// without a tenant.
fn describe_roles(grants: &[Grant]) -> String {
    let describe_grant = |grant: &Grant| {
        let is_cluster_role = matches!(grant.role, Role::Operator | Role::Backup);
        if grant.tenant.is_none() && !is_cluster_role {
            format!("{} in all tenants", grant.role.name())
        } else {
            format_grant(grant)
        }
    };
    if grants.is_empty() {
        return "–".to_owned();
    }
    grants.iter().map(describe_grant).collect::<Vec<_>>().join(", ")
}

fn roles_output(grants: &[Grant]) -> CliOutput {
    let roles: Vec<String> = grants.iter().map(format_grant).collect();
    CliOutput::default().row("roles", describe_roles(grants)).json("roles", roles)
}

fn output(identity: Identity) -> CliOutput {
    CliOutput::default()
        .field("name", identity.name)
        .and(roles_output(&identity.grants))
        .field("certificates", identity.certificates)
        .json("keys", key_options::list(&identity.keys))
        .row("keys", key_options::describe_keys(&identity.keys))
        .json("version", identity.version)
}
