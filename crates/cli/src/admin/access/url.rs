//! `jeton access url`: prints the string that connects an application.
//!
//! The string's authorities are those that the operator trusts. They never come from a node, so an
//! impostor can't plant its own.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use jeton_client::admin::{Admin, SettingsChange};
use jeton_client::{ApiKey, Error, OsEntropy, Role};
use jeton_pki::CA_CERTIFICATE_FILE;

use super::{get_or_new, make_room_for_key, parse_role, parse_tenant};
use crate::admin::local_node::split_address;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::input::secret_args::read_file;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{OutputFormat, file, print_stderr};

/// The arguments of `jeton access url`.
#[derive(Debug, Args)]
pub struct UrlArgs {
    /// The name of the application's identity.
    #[arg(value_name = "NAME")]
    name: String,
    /// The application's role in the tenant.
    #[arg(value_name = "ROLE", value_parser = parse_role)]
    role: Role,
    /// The application's tenant.
    #[arg(long, value_name = "TENANT")]
    tenant: String,
    /// Print a URL for Redis libraries, and write the file ca.pem, which they need too. The URL's
    /// host is --tls-name, or else the first member.
    #[arg(long)]
    redis: bool,
}

/// Prints a string with a new key. The key is stored last, so a failure leaves no unused one.
pub async fn run(
    admin: &Admin,
    connection: &ConnectionFlags,
    args: &UrlArgs,
    format: OutputFormat,
) -> Result<()> {
    if matches!(args.role, Role::Operator | Role::Backup) {
        return Err(UsageError::error("that role belongs to no tenant: use jeton access grant"));
    }

    // An election can leave a change in doubt. Repeating it leaves at most an unused key.
    let is_in_doubt = |error: &anyhow::Error| {
        matches!(error.downcast_ref(), Some(Error::DeadlineExceeded { outcome_unknown: true, .. }))
    };
    let url = match create_url(admin, connection, args).await {
        Err(error) if is_in_doubt(&error) => create_url(admin, connection, args).await?,
        result => result?,
    };
    format.print_value("url", &url)
}

/// Creates the tenant if need be, the grant and a key, and returns their connection string.
async fn create_url(admin: &Admin, connection: &ConnectionFlags, args: &UrlArgs) -> Result<String> {
    let timeout = connection.timeout;
    let authorities = read_authorities(connection)?;
    let mut identity = get_or_new(admin, &args.name, timeout).await?;
    make_room_for_key(&mut identity)?;
    identity.grant(args.role, parse_tenant(Some(args.tenant.clone()))?);

    let members = admin.status(timeout).await?.members;
    let addresses = Vec::from_iter(members.into_iter().map(|member| member.client_address));
    let key = ApiKey::random(&OsEntropy)?;
    let credentials = format!("{}:{}", percent_encode(&args.tenant), key.reveal());
    let url = if args.redis {
        if let Some(pem) = &authorities {
            write_authorities(Path::new(CA_CERTIFICATE_FILE), pem)?;
        }
        let (host, port) = split_address(addresses.first().context("the node has no cluster yet")?);
        format!("rediss://{credentials}@{}:{port}", connection.tls_name.as_deref().unwrap_or(host))
    } else {
        let certificates =
            authorities.as_deref().map(jeton_pki::certificates_to_der).transpose()?;
        format_url(&credentials, &addresses, &certificates.unwrap_or_default())
    };

    create_missing_tenant(admin, &args.tenant, timeout).await?;
    admin.set_identity(&identity, Some((&key, None)), timeout).await?;
    Ok(url)
}

/// Returns the authorities (PEM) that this command trusts, or `None` for those of the system.
fn read_authorities(connection: &ConnectionFlags) -> Result<Option<String>> {
    if !connection.has_tls_flags() {
        return Err(UsageError::error(
            "a connection string needs TLS, and copies the authorities that you trust: \
             add --profile operator, --tls-ca FILE or --tls",
        ));
    }
    connection.tls_ca.as_ref().map(|path| read_file(&path.to_string_lossy())).transpose()
}

/// Writes `pem` for all users to read. Never replaces another file, which may be an operator's CA.
fn write_authorities(path: &Path, pem: &str) -> Result<()> {
    if pem.contains("PRIVATE KEY") {
        return Err(UsageError::error("--tls-ca contains a private key: give only certificates"));
    }
    let name = path.to_string_lossy();
    if !path.exists() {
        file::create(path, pem)?;
        std::fs::set_permissions(path, Permissions::from_mode(0o644))?;
    } else if read_file(&name)? != pem {
        return Err(UsageError::error(format!(
            "{name} exists with other certificates: move it away, or run this in another folder"
        )));
    }
    print_stderr(&format!("Make the Redis library trust {name}, but not the whole application."));
    Ok(())
}

async fn create_missing_tenant(admin: &Admin, tenant: &str, timeout: Duration) -> Result<()> {
    match admin.get_tenant(tenant, timeout).await {
        Ok(_) => Ok(()),
        Err(Error::Failed { code: "NOT_FOUND", .. }) => {
            admin.create_tenant(tenant, SettingsChange::new(), timeout).await?;
            print_stderr(&format!("The tenant {tenant} was created."));
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

fn format_url(credentials: &str, addresses: &[String], certificates: &[Vec<u8>]) -> String {
    let mut url = format!("jetons://{credentials}@{}", addresses.join(","));
    for (index, certificate) in certificates.iter().enumerate() {
        url.push_str(if index == 0 { "?ca=" } else { "&ca=" });
        URL_SAFE_NO_PAD.encode_string(certificate, &mut url);
    }
    url
}

fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use jeton_client::ConnectionUrl;

    use super::*;

    #[test]
    fn client_parses_the_printed_string() {
        let credentials = format!("{}:jkey_a", percent_encode("a:é@"));
        let addresses = ["a:1", "[::1]:2"].map(str::to_owned);
        let url = format_url(&credentials, &addresses, &[vec![0x30, 0], vec![0x30, 1, 0xff]]);
        assert_eq!(url, "jetons://a%3A%C3%A9%40:jkey_a@a:1,[::1]:2?ca=MAA&ca=MAH_");
        assert_eq!(ConnectionUrl::parse(&url).unwrap().tenant(), "a:é@");
    }

    #[test]
    fn other_authorities_are_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        write_authorities(&path, "ours").unwrap();
        write_authorities(&path, "ours").unwrap();
        assert!(write_authorities(&path, "theirs").is_err());
    }
}
