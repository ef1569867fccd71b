//! Imports individual tokens into the cluster, or predicts the outcome in a dry run.

use std::sync::Arc;
use std::time::Duration;

use jeton_client::{
    Access, Basis, Claims, Consistency, Error, FamilyId, FamilyView, NewFamily, OpaqueDigest,
    Refusal, RevocationCause, Tenant, UnixMs,
};
use jeton_core::limits::ACCESS_SKEW;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::entry::{RowContent, TokenEntry};
use super::values::SkipReason;
use jeton_cli_base::output::refusal::reason;

/// The actual or predicted outcome of importing a token.
#[derive(Debug, PartialEq, Eq)]
pub enum TokenOutcome {
    Imported,
    /// The token was imported earlier.
    AlreadyImported {
        /// Whether its family has since been revoked or has expired.
        has_ended: bool,
    },
    /// The token expired during the import.
    Expired,
    /// The token is not imported, because a revocation in the cluster covers the token, and
    /// happened after the token was issued.
    LoggedOut,
    /// The token was imported earlier, and is now revoked because the file marks it as revoked or
    /// expired.
    NewlyRevoked,
    /// The token can't be imported, for the given reason.
    Refused(String),
}

/// Imports tokens into one tenant.
pub struct TokenImporter {
    pub tenant: Tenant,
    pub is_dry_run: bool,
    /// Whether the cluster itself checks that no revocation since a token's issue time covers the
    /// imported token. Release 0.2 doesn't, so the importer then has to make that check.
    pub supports_issue_times: bool,
    /// A reading of the cluster's clock, and the local instant at which it was requested.
    pub clock: (UnixMs, Instant),
    pub lifetime_max: Duration,
    /// The idle lifetime, which each refresh restarts. `None` means the tenant's default.
    pub idle: Option<Duration>,
    pub timeout: Duration,
}

impl TokenImporter {
    /// Imports or revokes a row's token. Returns the row's line number and the outcome, which is
    /// `None` if there was nothing to do.
    pub async fn send_row(
        self: Arc<Self>,
        row: anyhow::Result<(usize, RowContent)>,
    ) -> anyhow::Result<(usize, Option<TokenOutcome>)> {
        Ok(match row? {
            (line, RowContent::Active(entry)) => (line, Some(self.import(&entry).await?)),
            (line, RowContent::Skipped(skip_reason, Some(digest))) => {
                (line, self.revoke_imported(digest, skip_reason).await?)
            }
            (line, RowContent::Skipped(_, None)) => (line, None),
        })
    }

    async fn import(&self, entry: &TokenEntry) -> anyhow::Result<TokenOutcome> {
        // A refusal concerns only this token, and becomes its outcome. Other failures, such as a
        // timeout, abort the import.
        match self.try_import(entry).await {
            Ok(outcome) => Ok(outcome),
            Err(Error::Refused(Refusal::AlreadyExists | Refusal::DigestInUse)) => {
                let earlier_import =
                    self.check_earlier_import(entry).await.map_err(with_resume_hint)?;
                Ok(earlier_import.unwrap_or(TokenOutcome::AlreadyImported { has_ended: false }))
            }
            Err(Error::Refused(Refusal::Revoked(_))) => Ok(TokenOutcome::LoggedOut),
            Err(Error::Refused(refusal)) => {
                let message = jeton_wire::refusal::message(&refusal);
                Ok(TokenOutcome::Refused(format!(
                    "it is refused ({}): {message}",
                    reason(&refusal)
                )))
            }
            Err(error @ Error::InvalidArgument { .. }) => {
                Ok(TokenOutcome::Refused(error.to_string()))
            }
            Err(error) => Err(with_resume_hint(error)),
        }
    }

    async fn try_import(&self, entry: &TokenEntry) -> Result<TokenOutcome, Error> {
        let id = self.family_id(entry.digest);
        // Treat a token without an issue time as older than every logout.
        let issued_at = entry.issued_at.unwrap_or(UnixMs(0));
        let mut request = NewFamily::new(entry.subject.as_str(), entry.client.as_str()).family(id);

        if self.is_dry_run || !self.supports_issue_times {
            let predicted_outcome = self.predict_outcome(entry, issued_at).await?;
            if self.is_dry_run || predicted_outcome != TokenOutcome::Imported {
                return Ok(predicted_outcome);
            }
        } else {
            request = request.issued_at(issued_at);
        }

        if let Some(device) = &entry.device {
            request = request.device(device.as_str());
        }
        for (name, value) in &entry.attributes {
            request = request.attribute(name, value);
        }
        if let Some(idle) = self.idle {
            request = request.idle(idle);
        }

        // The request takes a lifetime instead of an expiry time, so subtract the cluster's current
        // time from the expiry.
        if let Some(expiry) = entry.expires_at {
            let (cluster_time, read_at) = self.clock;
            let remaining = Duration::from_millis(expiry.since(cluster_time).0)
                .saturating_sub(read_at.elapsed());
            if remaining.as_millis() == 0 {
                return Ok(TokenOutcome::Expired);
            }
            request = request.lifetime(remaining.min(self.lifetime_max));
        }

        self.tenant.import_opaque_family(request, entry.digest, self.timeout).await?;
        Ok(TokenOutcome::Imported)
    }

    /// Predicts the outcome of an import without writing. Detects revocations by subject, client,
    /// device and tenant.
    async fn predict_outcome(
        &self,
        entry: &TokenEntry,
        issued_at: UnixMs,
    ) -> Result<TokenOutcome, Error> {
        if let Some(earlier) = self.check_earlier_import(entry).await? {
            return Ok(earlier);
        }

        let claims = [Claims {
            subject: Some(entry.subject.as_str()),
            client: Some(entry.client.as_str()),
            device: entry.device.as_ref().map(|device| device.as_str()),
            // `check_access` subtracts `ACCESS_SKEW` from the issue time. Add the same amount here,
            // so that the check uses the exact issue time.
            issued_at: Some(issued_at.plus(ACCESS_SKEW)),
            ..Claims::default()
        }];
        let read =
            self.tenant.check_access(&claims, Consistency::Linearizable, self.timeout).await?;

        Ok(match read.value[..] {
            [Access::Active] => TokenOutcome::Imported,
            [Access::Denied(denied)] if denied.basis == Basis::Suspension => {
                TokenOutcome::Refused("its subject, client or tenant is suspended".to_owned())
            }
            _ => TokenOutcome::LoggedOut,
        })
    }

    /// Handles a token that the file marks as revoked or expired: revokes its family if an earlier
    /// import created one. Returns `None` if there is nothing to revoke.
    async fn revoke_imported(
        &self,
        digest: OpaqueDigest,
        skip_reason: SkipReason,
    ) -> anyhow::Result<Option<TokenOutcome>> {
        let Some(family) = self.fetch_family(digest).await.map_err(with_resume_hint)? else {
            return Ok(None);
        };

        // With `--idle`, each refresh starts a new lifetime. So once the family has been refreshed
        // in Jeton, the expiry in the file no longer applies.
        // A family's generation counts its refreshes.
        let is_renewed = self.idle.is_some() && family.generation.0 > 0;
        let is_expiry_outdated = skip_reason == SkipReason::Expired && is_renewed;
        if has_ended(&family) || is_expiry_outdated {
            return Ok(None);
        }

        if !self.is_dry_run {
            let reason = Some("ended in the imported file");
            let revocation =
                self.tenant.revoke_family(self.family_id(digest), reason, self.timeout);
            revocation.await.map_err(with_resume_hint)?;
        }
        Ok(Some(TokenOutcome::NewlyRevoked))
    }

    /// Returns the outcome for a token that was imported before, or `None` if it wasn't. Refuses
    /// the token if its active family has another subject or client.
    async fn check_earlier_import(
        &self,
        entry: &TokenEntry,
    ) -> Result<Option<TokenOutcome>, Error> {
        let Some(family) = self.fetch_family(entry.digest).await? else { return Ok(None) };
        let has_ended = has_ended(&family);
        let has_other_owner = family.subject != entry.subject || family.client != entry.client;
        if !has_ended && has_other_owner {
            let message = "it was imported before with another subject or client, which can't be \
                           changed: import into a new tenant";
            return Ok(Some(TokenOutcome::Refused(message.to_owned())));
        }
        Ok(Some(TokenOutcome::AlreadyImported { has_ended }))
    }

    async fn fetch_family(&self, digest: OpaqueDigest) -> Result<Option<FamilyView>, Error> {
        let id = self.family_id(digest);
        match self.tenant.get_family(id, Consistency::Linearizable, self.timeout).await {
            Ok(read) => Ok(Some(read.value)),
            Err(Error::Refused(Refusal::NotFound)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Derives the family's id from the tenant and the token's digest, so that importing a token
    /// again finds its existing family.
    fn family_id(&self, digest: OpaqueDigest) -> FamilyId {
        let hash = Sha256::new()
            .chain_update("jeton/import/1")
            .chain_update(self.tenant.id().as_str())
            .chain_update([0])
            .chain_update(digest.expose())
            .finalize();
        FamilyId(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
    }
}

fn with_resume_hint(error: Error) -> anyhow::Error {
    anyhow::Error::new(error)
        .context("some entries were not imported: run the command again to import the rest")
}

/// Returns whether a family is revoked or expired. A suspension doesn't count.
fn has_ended(family: &FamilyView) -> bool {
    // `dead` holds the reason why the family can't be used, if any. It reports a suspension as
    // `Revoked`, too.
    match &family.dead {
        Some(Refusal::Revoked(by)) => by.cause != RevocationCause::Suspension,
        dead => dead.is_some(),
    }
}
