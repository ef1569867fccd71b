//! `jeton issuer`: manages issuers, which sign status lists, events and logout tokens for a tenant.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use jeton_client::admin::{Issuer, IssuerChange};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ClusterScoped;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, Json, OutputFormat, duration, time};

/// Works with issuers.
#[derive(Debug, Subcommand)]
pub enum IssuerCommand {
    /// List the issuers of all tenants.
    List,
    /// Set the issuer that signs for a tenant. A new issuer gets its first key.
    Set {
        /// The `iss` of everything that the issuer signs, for example `https://id.example`.
        #[arg(value_name = "URL")]
        url: String,
        /// The tenant.
        #[arg(long, value_name = "NAME", env = "JETON_TENANT", default_value = "default")]
        tenant: String,
        /// The public URL of the nodes' HTTP port, if it differs from the issuer's URL.
        #[arg(long = "endpoints", value_name = "URL")]
        reached_at: Option<String>,
        /// The key that signs.
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Replace the signing key. The old one is published for another day.
    #[command(alias = "new-key")]
    RotateKey {
        /// The tenant.
        #[arg(long, value_name = "NAME", env = "JETON_TENANT", default_value = "default")]
        tenant: String,
        /// The new key.
        #[command(flatten)]
        key: KeyArgs,
        /// How long to publish the key before it signs.
        #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "1h")]
        publish_ahead: Duration,
    },
    /// Remove a tenant's issuer and its keys, so that nobody signs for the tenant any more.
    #[command(alias = "remove")]
    Delete {
        /// The tenant.
        #[arg(long, value_name = "NAME", env = "JETON_TENANT", default_value = "default")]
        tenant: String,
    },
}

/// A new key.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Sign with this key (PEM: RSA, P-256, P-384 or Ed25519), instead of a generated one.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// The `kid` of the key in `--key`, if it already has one. Default: its thumbprint.
    #[arg(long, value_name = "KID", requires = "key")]
    key_id: Option<String>,
    /// RS256, PS256, ES256, ES384 or EdDSA. Default: the algorithm that fits the key, else RS256.
    #[arg(long, value_name = "NAME", default_value = "")]
    algorithm: String,
}

/// Runs a `jeton issuer` subcommand and prints its result.
pub async fn run(args: ClusterScoped<IssuerCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    let admin = connect::client(&args.connection).await?.admin();
    let timeout = args.connection.timeout;

    match args.command {
        IssuerCommand::List => {
            let issuers = admin.issuers(timeout).await?.into_iter().map(output);
            let headings = ["TENANT", "ISSUER", "ENDPOINTS", "KEYS"];
            format.print(&CliOutput::listing("issuers", headings, issuers))?;
        }
        IssuerCommand::Set { url, tenant, reached_at, key } => {
            let change = IssuerChange::new().url(&url);
            let change = change.endpoints(&reached_at.unwrap_or_default());
            let change = with_key(change, key)?;
            format.print(&output(admin.set_issuer(&tenant, &change, timeout).await?))?;
        }
        IssuerCommand::RotateKey { tenant, key, publish_ahead } => {
            let change = IssuerChange::new().new_key(Some(publish_ahead));
            let change = with_key(change, key)?;
            format.print(&output(admin.set_issuer(&tenant, &change, timeout).await?))?;
        }
        IssuerCommand::Delete { tenant } => {
            admin.remove_issuer(&tenant, timeout).await?;
            format.print(&CliOutput::result("REMOVED").field("tenant", tenant))?;
        }
    }
    Ok(Exit::Ok)
}

/// Adds the algorithm to `change`, and the private key if `--key` names a file.
fn with_key(change: IssuerChange, key_args: KeyArgs) -> anyhow::Result<IssuerChange> {
    let KeyArgs { key, key_id: id, algorithm } = key_args;
    let change = change.algorithm(&algorithm);
    let Some(file) = key else { return Ok(change) };

    let read_error = |error| UsageError::error(format!("cannot read {}: {error}", file.display()));
    let bytes = jeton_server::text::read_bytes(&file).map_err(read_error)?;
    // Text around the key, such as the names that `openssl pkcs12` writes, may be in any encoding.
    let pem =
        jeton_server::text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
    Ok(change.private_key(&pem).key_id(&id.unwrap_or_default()))
}

fn output(issuer: Issuer) -> CliOutput {
    let now = time::now().0;
    let key_descriptions = issuer.keys.iter().map(|key| {
        let signs_from_ms = key.signs_from.0;
        if signs_from_ms > now {
            format!("{} (signs in {})", key.id, duration::format_rounded(signs_from_ms - now))
        } else if let Some(ends_at) = key.ends_at
            && ends_at.0 > now
        {
            format!("{} (ends in {})", key.id, duration::format_rounded(ends_at.0 - now))
        } else {
            key.id.clone()
        }
    });
    let key_descriptions = key_descriptions.collect::<Vec<_>>().join(", ");

    let keys = issuer.keys.into_iter().map(|key| {
        CliOutput::default()
            .json("id", key.id)
            .json("signs_from_unix_ms", key.signs_from.0)
            .json_if("ends_at_unix_ms", key.ends_at.map(|ends_at| ends_at.0))
    });

    CliOutput::default()
        .field("tenant", issuer.tenant)
        .labelled("url", "issuer", issuer.url)
        .field("endpoints", issuer.endpoints)
        .json("keys", keys.collect::<Json>())
        .row("keys", key_descriptions)
}
