//! Exports and erases a subject's personal data.

use bytes::Bytes;
use jeton_types::ids::UnixMs;
use jeton_wire::pb::v1;

use super::Admin;
use crate::client::Deadline;
use crate::error::Error;
use crate::transport::retry::RetryPolicy;

/// A stored row that contains a subject's personal data.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptRow {
    /// The row as a JSON object, without tokens in any form: plain, hashed or encrypted.
    pub json: String,
    /// The payload or value that the caller stored; empty if there is none.
    pub payload: Bytes,
}

/// A page of a subject's personal data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubjectPage {
    /// The rows on this page. The list may be empty.
    pub rows: Vec<KeptRow>,
    next_page_token: Bytes,
}

impl SubjectPage {
    /// Returns whether this is the last page.
    #[must_use]
    pub fn is_last(&self) -> bool {
        self.next_page_token.is_empty()
    }
}

/// The result of an erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Erased {
    /// The number of rows that were removed, or from which the subject's name was removed.
    pub rows: u64,
    /// An erasure leaves one revocation that names the subject. This is the time at which the
    /// cluster removes that revocation, too.
    pub gone_at: UnixMs,
    /// Whether the subject remains suspended. If so, the cluster stores the subject's name until
    /// the suspension is lifted.
    pub still_suspended: bool,
}

impl Admin {
    /// Returns a page of a subject's personal data. Pass `None` as `previous_page` for the first
    /// page, and the previous page for each following page.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn export_subject(
        &self,
        tenant: &str,
        subject: &str,
        previous_page: Option<&SubjectPage>,
        deadline: impl Into<Deadline>,
    ) -> Result<SubjectPage, Error> {
        let request = v1::ExportSubjectRequest {
            tenant: tenant.to_owned(),
            subject: subject.to_owned(),
            page_token: previous_page.map(|page| page.next_page_token.clone()).unwrap_or_default(),
        };
        let page = self.read(deadline, request).await?;

        let decode_row = |row: v1::KeptRow| KeptRow { json: row.json, payload: row.payload };
        let rows = page.rows.into_iter().map(decode_row).collect();
        Ok(SubjectPage { rows, next_page_token: page.next_page_token })
    }

    /// Revokes all logins of a subject, and removes the subject's personal data. The erasure may
    /// take several requests, and `deadline` applies to each of them. If the call fails, repeat it
    /// to erase the remaining data.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn erase_subject(
        &self,
        tenant: &str,
        subject: &str,
        deadline: impl Into<Deadline> + Copy,
    ) -> Result<Erased, Error> {
        let mut page_token = Bytes::new();
        let mut rows = 0;
        loop {
            let tenant = tenant.to_owned();
            let subject = subject.to_owned();
            let request = v1::EraseSubjectRequest { tenant, subject, page_token };
            // Each request erases one page of the subject's rows, and is safe to retry.
            let step_response = self.call(RetryPolicy::Idempotent, deadline, request).await?;

            rows += step_response.erased;
            page_token = step_response.next_page_token;
            if page_token.is_empty() {
                let gone_at = UnixMs(step_response.gone_at_unix_ms);
                return Ok(Erased {
                    rows,
                    gone_at,
                    still_suspended: step_response.still_suspended,
                });
            }
        }
    }
}
