//! `jeton pki`: certificates, for operators without a certificate authority.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use jeton_pki::{Authority, CA_CERTIFICATE_FILE, CA_KEY_FILE, CertificatePurpose};

use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, duration};

const NOTES: &str = "\
Each directory gets cert.pem, key.pem and ca.pem. Keep ca-key.pem off the nodes: with it,
anyone can impersonate them.";

/// File name of a certificate in its directory.
const CERTIFICATE_FILE: &str = "cert.pem";
/// File name of a certificate's private key.
const KEY_FILE: &str = "key.pem";

/// The arguments of `jeton pki`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct PkiArgs {
    /// The command.
    #[command(subcommand)]
    pub command: PkiCommand,
}

/// What to create or revoke.
#[derive(Debug, Subcommand)]
pub enum PkiCommand {
    /// Create a certificate authority: its certificate, which all nodes and clients need, and its
    /// key.
    Authority {
        /// The directory for both files.
        #[arg(value_name = "DIR", default_value = "pki")]
        dir: PathBuf,
        /// The authority's name.
        #[arg(long, value_name = "TEXT", default_value = "Jeton")]
        name: String,
        /// The lifetime of the authority's certificate.
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        #[arg(default_value = "3650d")]
        lifetime: Duration,
    },
    /// Create a certificate for a node, which uses it as a server and to call other nodes.
    Node(CertificateArgs),
    /// Create a certificate for a client.
    Client(CertificateArgs),
    /// Revoke certificates before they expire.
    Revoke {
        /// The certificate files.
        #[arg(value_name = "FILE", required = true)]
        certificates: Vec<PathBuf>,
        /// The directory of the certificate authority.
        #[arg(long, value_name = "DIR", default_value = "pki")]
        authority: PathBuf,
    },
}

/// The options for a new certificate.
#[derive(Debug, Args)]
pub struct CertificateArgs {
    /// The certificate's names: DNS names, IP addresses, URIs. Its first DNS name or URI identifies
    /// it.
    #[arg(value_name = "NAME", required_unless_present = "renew", conflicts_with = "renew")]
    pub names: Vec<String>,
    /// The directory of the certificate authority.
    #[arg(long, value_name = "DIR", default_value = "pki")]
    pub authority: PathBuf,
    /// The directory for the new files.
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
    /// The lifetime of the certificate.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "365d")]
    pub lifetime: Duration,
    /// Replace the existing certificate by one for the same names.
    #[arg(long)]
    pub renew: bool,
}

/// Runs a `jeton pki` subcommand. It works on local files, and needs no cluster.
pub fn run(args: &PkiArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let report = match &args.command {
        PkiCommand::Revoke { certificates, authority } => {
            let authorities = jeton_pki::revoke(authority, certificates)?;
            CliOutput::default()
                .field("authorities", display_path(&authorities))
                .note("Add its content to ca.pem on all nodes: they read it within half a minute")
        }
        PkiCommand::Authority { dir, name, lifetime } => {
            let (_, issued) = Authority::new(name, *lifetime)?;
            let advice_if_file_exists =
                "an authority exists there; to create another, name another directory";
            let certificate = dir.join(CA_CERTIFICATE_FILE);
            let key = dir.join(CA_KEY_FILE);
            let may_overwrite = false;
            jeton_pki::write(&key, &issued.key, may_overwrite, advice_if_file_exists)?;
            jeton_pki::write(
                &certificate,
                &issued.certificate,
                may_overwrite,
                advice_if_file_exists,
            )?;
            output(vec![name.clone()], &certificate, &key, None, issued.ends_at_unix_ms)
        }
        PkiCommand::Node(certificate_args) => {
            certificate_args.issue_certificate(CertificatePurpose::Node)?
        }
        PkiCommand::Client(certificate_args) => {
            certificate_args.issue_certificate(CertificatePurpose::Client)?
        }
    };

    format.print(&report)?;
    Ok(Exit::Ok)
}

impl CertificateArgs {
    fn issue_certificate(&self, purpose: CertificatePurpose) -> anyhow::Result<CliOutput> {
        let authority = Authority::read(&self.authority)?;
        let output_path = |name: &str| self.to.join(name);
        let names = if self.renew {
            jeton_pki::read_names(&output_path(CERTIFICATE_FILE))?
        } else {
            self.names.clone()
        };
        if names.is_empty() {
            let path = display_path(&output_path(CERTIFICATE_FILE));
            return Err(UsageError::error(format!(
                "the certificate in {path} has no names to copy"
            )));
        }

        let issued_certificate = authority.issue(purpose, &names, self.lifetime)?;
        let advice_if_file_exists = "add --renew to replace it, or name another directory";
        jeton_pki::write(
            &output_path(KEY_FILE),
            &issued_certificate.key,
            self.renew,
            advice_if_file_exists,
        )?;
        jeton_pki::write(
            &output_path(CERTIFICATE_FILE),
            &issued_certificate.certificate,
            self.renew,
            advice_if_file_exists,
        )?;

        // Add the authority's certificate to ca.pem instead of replacing the file. If the authority
        // is new, the nodes may have to trust the previous authority for a while, too.
        let ca_bundle_path = output_path(CA_CERTIFICATE_FILE);
        let existing_bundle = std::fs::read_to_string(&ca_bundle_path).unwrap_or_default();
        if !existing_bundle.contains(authority.certificate().trim()) {
            let bundle = format!("{}{existing_bundle}", authority.certificate());
            let may_overwrite = true;
            jeton_pki::write(&ca_bundle_path, &bundle, may_overwrite, advice_if_file_exists)?;
        }

        let certificate = output_path(CERTIFICATE_FILE);
        let key = output_path(KEY_FILE);
        let expires_at_unix_ms = issued_certificate.ends_at_unix_ms;
        Ok(output(names, &certificate, &key, Some(&ca_bundle_path), expires_at_unix_ms))
    }
}

fn display_path(path: &Path) -> String {
    path.display().to_string()
}

/// Formats a new certificate's names, file paths and expiry.
fn output(
    names: Vec<String>,
    certificate: &Path,
    key: &Path,
    ca_bundle: Option<&Path>,
    ends_at_unix_ms: u64,
) -> CliOutput {
    CliOutput::default()
        .field("names", names)
        .field("certificate", display_path(certificate))
        .field("key", display_path(key))
        .field_if("authorities", ca_bundle.map(display_path))
        .time("ends_at_unix_ms", "ends at", ends_at_unix_ms)
        .ordered(["names", "certificate", "key", "ends at"])
}
