//! Reads a tenant's rows for the console in a series of short queries. These queries are throttled
//! if they are expensive, like the tenant's other reads.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::budget::Work;
use jeton_core::error::Error;
use jeton_core::ids::{Position, SubjectId, TenantId, UnixMs};
use jeton_core::machine::StateMeta;
use jeton_core::read;
use jeton_core::reply::Refusal;
use jeton_server_base::calls::failures::{self, storage_failure};
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::resources::read_pacing::{MeteredRows, PacedReads};
use jeton_server_base::services::Services;
use jeton_wire::{Failure, Violation, check, refusal};
use tokio::time::Instant;

use crate::grpc::method_table::Call;

/// Target number of items per page.
pub(super) const PAGE_ITEMS: usize = 20;
/// Time limit for filling a page. When it is exceeded, a partial page is returned.
const PAGE_TIME_LIMIT: Duration = Duration::from_millis(500);

/// Reads the rows of an existing tenant, after a read barrier.
pub(super) struct TenantReader {
    pub(super) services: Arc<Services>,
    pub(super) tenant: TenantId,
    pub(super) now: UnixMs,
    pub(super) deadline: Instant,
    /// This node's applied log position when the reader was opened. Later queries may see a newer
    /// state.
    position: Position,
    /// The caller's id for fair scheduling.
    caller_id: u64,
}

impl TenantReader {
    /// Waits for a read barrier, and creates a reader. Fails if the tenant doesn't exist.
    pub(super) async fn open<Q: Sync>(call: &Call<Q>, tenant: &str) -> Result<Self, Failure> {
        let services = Arc::clone(&call.services);
        let tenant = check::tenant(tenant)?;
        let now = catch_up(&services.node, call.deadline).await?;

        let position_if_exists = read_state(&services.node, |rows, meta| {
            Ok(read::tenant(rows, &tenant)?.map(|_| meta.position))
        })?;
        let position =
            position_if_exists.ok_or_else(|| refusal::failure(Refusal::TenantUnknown))?;

        let caller_id = services.admission.requester(&call.caller).caller_id();
        Ok(Self { services, tenant, now, deadline: call.deadline, position, caller_id })
    }

    /// Yields to other tasks, waits until throttling allows a read, and runs `query`.
    pub(super) async fn read_step<T>(
        &self,
        query: impl FnOnce(&MeteredRows<'_, '_>, &StateMeta) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let pacer = &self.services.read_pacer;
        let node = &self.services.node;
        let tenant = &self.tenant;
        let reads = PacedReads { pacer, node, tenant, caller_id: self.caller_id, kind: "browse" };

        tokio::task::yield_now().await;
        if Instant::now() >= self.deadline {
            return Err(failures::timed_out());
        }

        let _permit = reads.acquire(self.deadline).await?;
        let result =
            reads.read_rows(Work::COMMAND, query).map_err(|error| storage_failure(&error))?;
        result.map_err(refusal::failure)
    }

    /// Parses the page token of a list that is sorted newest first, and returns a log position. The
    /// requested page contains only items with lower positions. An empty token selects the first
    /// page.
    pub(super) fn page_cursor(&self, page_token: &str) -> Result<Position, Violation> {
        Ok(Position(parse_page(page_token)?.unwrap_or(self.position.0 + 1)))
    }

    /// Collects one page of a list that is sorted newest first, by calling `step` repeatedly for
    /// more items. Returns the items, and the token for the next page.
    ///
    /// `step` must keep its own cursor. It returns its items and the position at which to continue,
    /// or `None` at the end of the list.
    pub(super) async fn fill_page<T>(
        &self,
        mut step: impl FnMut(&MeteredRows<'_, '_>) -> Result<(Vec<T>, Option<Position>), Error>,
    ) -> Result<(Vec<T>, String), Failure> {
        let mut items = Vec::new();
        let started_at = Instant::now();
        let mut cursor_after_first_step = None;
        loop {
            let (step_items, cursor) = self.read_step(|rows, _| step(rows)).await?;
            items.extend(step_items);
            let Some(cursor) = cursor else { return Ok((items, String::new())) };

            // Return a partial page only once the cursor has moved, so that paging always makes
            // progress.
            let has_moved = cursor != *cursor_after_first_step.get_or_insert(cursor);
            let is_out_of_time = has_moved && started_at.elapsed() >= PAGE_TIME_LIMIT;
            if items.len() >= PAGE_ITEMS || is_out_of_time {
                return Ok((items, cursor.0.to_string()));
            }
        }
    }
}

pub(super) fn invalid_page_token() -> Violation {
    Violation::new("page_token", "is invalid: send the last page's next_page_token")
}

/// Parses a page token. Returns `None` for the first page.
pub(super) fn parse_page<T: FromStr>(token: &str) -> Result<Option<T>, Violation> {
    if token.is_empty() {
        return Ok(None);
    }
    let cursor = token.parse().map_err(|_| invalid_page_token())?;
    Ok(Some(cursor))
}

pub(super) fn parse_subject(subject: &str) -> Result<SubjectId, Violation> {
    SubjectId::new(subject).map_err(|error| Violation::new("subject", error.to_string()))
}
