//! Reports the credentials and records that a restore or recovery makes valid again, and defines
//! `--end-credentials`.

use std::time::Duration;

use clap::Args;
use jeton_core::backup::{BackupSummary, Credential, CredentialKind};
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::text::rounded_duration;

use jeton_cli_base::output::CliOutput;

/// What happens to the credentials of the old cluster.
#[derive(Debug, Args)]
pub struct CredentialArgs {
    /// Revoke all API keys and client secrets, remove the identities' certificate names, and
    /// disable all streams. Otherwise, credentials revoked after the data was saved become valid
    /// again.
    #[arg(long)]
    pub end_credentials: bool,
}

impl CredentialArgs {
    /// Lists the old cluster's credentials, such as API keys, that haven't expired at `now`. The
    /// heading states whether they are valid in the new cluster, or were revoked by
    /// `--end-credentials`.
    pub fn output(&self, backup_summary: &BackupSummary, now: UnixMs) -> CliOutput {
        let is_unexpired =
            |credential: &&Credential| credential.ends_at.is_none_or(|end| now < end);
        let items: Vec<CliOutput> =
            backup_summary.credentials.iter().filter(is_unexpired).map(credential_output).collect();

        let heading = if self.end_credentials {
            "\nThese credentials have ended. Hand out new ones, and enable the streams:"
        } else {
            "\nThese credentials are valid, also if they were ended since. To end them all, \
                 empty the new directory, and repeat the command with --end-credentials:"
        };

        CliOutput::default()
            .notes((!items.is_empty()).then_some(heading))
            .json("credentials_ended", self.end_credentials)
            .parts("credentials", items)
    }
}

/// Returns a note that the restored cluster temporarily refuses DPoP proofs and client assertions
/// as replays. The restored cluster can't know which proofs and assertions the old cluster accepted
/// after the backup, so it refuses all that might have been accepted.
pub fn refused_proofs_note(proof_lifetime: DurationMs) -> String {
    format!(
        "\nClient assertions and DPoP proofs that are issued within the next minute are refused as \
         replays. If a caller of SeenOnce passes no time of issue, all its proofs that expire \
         within {} are refused.",
        rounded_duration(Duration::from_millis(proof_lifetime.0))
    )
}

fn credential_output(Credential { name, tenant, kind, .. }: &Credential) -> CliOutput {
    let output = CliOutput::default();
    let (kind, text, output) = match kind {
        CredentialKind::ApiKey(number) => {
            let text = format!("API key {number} of the identity");
            ("api_key", text, output.json("number", *number))
        }
        CredentialKind::Certificate(certificate) => {
            let text = format!("certificate {certificate} of the identity");
            ("certificate", text, output.json("certificate", &**certificate))
        }
        CredentialKind::ClientSecret(number) => {
            let text = format!("secret {number} of the OAuth client");
            ("client_secret", text, output.json("number", *number))
        }
        CredentialKind::Stream => ("stream", "stream".to_owned(), output),
    };

    let tenant_suffix = tenant.as_ref().map(|tenant| format!(" in {tenant}")).unwrap_or_default();
    output
        .json("kind", kind)
        .json("name", name.as_str())
        .json_if("tenant", tenant.as_ref().map(ToString::to_string))
        .note(format!("  {text} {name}{tenant_suffix}"))
}

/// Lists restored records under `heading`. Each item of `kinds` is a tenant, a kind and a count.
pub fn records_output(
    heading: &str,
    kinds: impl IntoIterator<Item = (String, String, u64)>,
) -> CliOutput {
    let mut items = Vec::new();
    for (tenant, kind, records) in kinds {
        let item = CliOutput::default().note(format!("  {records} of the kind {kind} in {tenant}"));
        items.push(item.json("tenant", tenant).json("kind", kind).json("records", records));
    }

    CliOutput::default()
        .notes((!items.is_empty()).then(|| format!("\n{heading}")))
        .parts("lasting_records", items)
}
