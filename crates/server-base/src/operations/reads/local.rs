//! Serves checks of tokens, sessions and records from this node's state without a read barrier.
//! That is allowed only if local checks are enabled, and only if the checked item is active.
//!
//! A read barrier costs a round trip to the leader. Skipping it is safe with local checks, because
//! a revocation is then acknowledged only once no node can still report the item as active.

use jeton_core::access::AccessClaims;
use jeton_core::command::RecordName;
use jeton_core::ids::{RecordKind, SessionId, UnixMs};
use jeton_core::read;
use jeton_core::reply::Refusal;
use jeton_raft::LocalChecks;
use jeton_wire::pb::v1::access::Verdict;
use jeton_wire::pb::v1::get_record_response::Outcome as RecordOutcome;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::query::Query;
use jeton_wire::session::get_session;

use super::rows::{ReadError, RowReader};
use super::{PendingRead, ReadExecutor, queries};
use crate::operations::response_queue::ResponseQueue;

/// Returns whether a request may be served as a local check, that is, without a read barrier.
/// Returns `false` if the request specifies its consistency.
pub(crate) fn may_be_check(request: &Request) -> bool {
    let consistency = match request {
        Request::CheckAccess(request) => request.consistency,
        Request::GetSession(request) => request.consistency,
        Request::GetRecord(request) => request.consistency,
        _ => return false,
    };
    consistency.is_none_or(|consistency| consistency.level.is_none())
}

impl ReadExecutor {
    /// Serves a read locally if that is allowed. Returns whether it was served.
    pub(super) async fn check_locally(&self, pending: &PendingRead, queue: &ResponseQueue) -> bool {
        // `kind` is the record's kind, or `None` for a check of tokens or of a session.
        let kind = match &pending.read.query {
            // Don't serve a check with empty claims locally. Client libraries send such a check to
            // learn the cluster's current position, which requires a read barrier.
            Query::Access(tokens) if !tokens.contains(&AccessClaims::default()) => None,
            Query::Session(_) => None,
            // Only a lookup by a record's own key may skip the read barrier. A lookup by index key
            // may not, because creating another record can change its result.
            Query::Record { kind, by: RecordName::Key(_), include_suspended: false } => Some(kind),
            _ => return false,
        };

        let checks = self.mac_keys.node.local_checks();
        if !checks.setting(|setting| setting.covers(kind)) {
            return false;
        }

        let response = self.response_if_active(pending, kind, queue).await;
        checks.record_check(response.is_some());
        let Some(response) = response else { return false };
        queue.complete(pending.slot, Ok(response));
        true
    }

    /// Returns the response if everything that the read checks is active, and is not about to
    /// expire. Otherwise returns `None`, and the read must be repeated after a read barrier.
    async fn response_if_active(
        &self,
        pending: &PendingRead,
        kind: Option<&RecordKind>,
        queue: &ResponseQueue,
    ) -> Option<Response> {
        let point = self.mac_keys.node.local_checks().local_read_point(kind)?;
        if queue.unread.is_full() {
            return None;
        }

        let rows = RowReader::new(self.paced_reads(pending, queue), &point, pending.deadline);
        // Evaluate each item at this slightly later time, to detect an imminent expiry.
        let after_margin = point.now.plus(LocalChecks::EXPIRY_MARGIN);

        match &pending.read.query {
            Query::Access(tokens) => check_tokens(rows, tokens, after_margin).await,
            Query::Session(id) => check_session(rows, id, after_margin).await,
            Query::Record { kind, by, .. } => check_record(rows, kind, by, after_margin).await,
            _ => None,
        }
    }
}

/// Returns the response if all tokens are active, and their families still are at `after_margin`.
async fn check_tokens(
    rows: RowReader<'_>,
    tokens: &[AccessClaims],
    after_margin: UnixMs,
) -> Option<Response> {
    let tenant = rows.tenant;
    // If a token's family is about to expire, fall back to a read barrier. Local checks are safe
    // only because a revocation waits until all nodes have applied it. That wait is skipped when
    // the cap on the number of logins evicts an expired family, since no revocation is reported.
    for family in tokens.iter().filter_map(|token| token.family) {
        match rows.paced_step(|tables| read::family(tables, after_margin, tenant, family)).await {
            Ok(family_later) if family_later.dead.is_none() => {}
            Err(ReadError::Refused(Refusal::NotFound)) => {}
            _ => return None,
        }
    }

    let response = queries::check_many(rows, tokens).await.ok()?;
    let Response::CheckAccess(checked) = &response else { return None };
    for answer in &checked.answers {
        if !matches!(answer.verdict, Some(Verdict::Active(_))) {
            return None;
        }
    }
    Some(response)
}

/// Returns the response if the session is active both now and at `after_margin`.
async fn check_session(
    rows: RowReader<'_>,
    id: &SessionId,
    after_margin: UnixMs,
) -> Option<Response> {
    let tenant = rows.tenant;
    let lookup = rows.paced_step(|tables| {
        let session_at = |time| read::session(tables, time, tenant, id);
        Ok((session_at(rows.now)?, session_at(after_margin)?))
    });
    let (session, session_later) = lookup.await.ok()?;
    if session.dead.is_some() || session_later.dead.is_some() {
        return None;
    }
    get_session::encode_response(rows.read_mark, session).ok().map(Response::GetSession)
}

/// Returns the response if the record is unconsumed, and won't have expired at `after_margin`.
async fn check_record(
    rows: RowReader<'_>,
    kind: &RecordKind,
    by: &RecordName,
    after_margin: UnixMs,
) -> Option<Response> {
    let tenant = rows.tenant;
    let RecordName::Key(key) = by else { return None };
    let lookup = rows.paced_step(|tables| read::record(tables, after_margin, tenant, kind, key));
    let record_later = lookup.await.ok()?;
    if record_later.expired {
        return None;
    }

    let response = queries::record(&rows, kind, by).ok()?;
    let Response::GetRecord(record_response) = &response else { return None };
    let Some(RecordOutcome::Record(record)) = &record_response.outcome else {
        return None;
    };
    record.consumed_at_unix_ms.is_none().then_some(response)
}
