//! Serves the reads of one message. Reads with the same consistency share one read barrier, and are
//! then served from this node's rows.
//!
//! The dispatcher has already admitted each read, and has registered it in a *slot* of the caller's
//! `ResponseQueue`. This module completes that slot, or hands it to `LockWaiters`. A `ReadPoint` is
//! the log position and time that a read barrier returns.

pub(crate) mod local;
pub(crate) mod queries;
pub mod relayed;
pub(crate) mod rows;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join, join_all, join3};
use jeton_raft::{Consistency, ReadPoint};
use jeton_wire::Failure;
use jeton_wire::decode::{self, ReadRequest};
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::query::Query;
use tokio::time::Instant;

use crate::calls::failures;
use crate::calls::local_state::wait_for_read_point;
use crate::metrics::OverLimitCounters;
use crate::operations::lock_waiters::LockWaiters;
use crate::operations::mac_keys::MacKeys;
use crate::operations::response_queue::{ResponseQueue, Slot};
use crate::resources::read_pacing::{PacedReads, ReadPacer};
use rows::{ReadError, RowReader};

/// Serves read operations.
pub(crate) struct ReadExecutor {
    pub(crate) mac_keys: Arc<MacKeys>,
    pub(crate) lock_waiters: Arc<LockWaiters>,
    pub(crate) pacer: Arc<ReadPacer>,
    pub(crate) over_limit: Arc<OverLimitCounters>,
}

/// A read that waits for a read barrier, that is, until this node's state is fresh enough for it.
#[derive(Debug)]
pub(crate) struct PendingRead {
    pub(crate) read: ReadRequest,
    /// The encoded operation, if this node lags and must relay the read to the leader.
    pub(crate) request_to_relay: Option<Bytes>,
    /// Whether the read may be served without a read barrier if local checks are on: see
    /// [`local::may_be_check`].
    pub(crate) may_be_check: bool,
    pub(crate) kind: OperationKind,
    pub(crate) slot: Slot,
    pub(crate) deadline: Instant,
}

/// The response to a read, or why there is none.
type ReadResult = Result<Response, ReadError>;

/// How a read is executed.
#[expect(
    clippy::large_enum_variant,
    reason = "the value is short-lived, and a box would cost an allocation"
)]
enum ReadPlan<'a> {
    /// The read needed only one or two lookups, so it has already run. Contains its result.
    Ready(ReadResult),
    /// The read scans many rows, so it runs in short steps between which commands can be applied.
    Stepwise(BoxFuture<'a, ReadResult>),
    /// Like `Stepwise`, but the result is a page of a list. A connection may buffer only a few
    /// pages, so the read first waits for a permit.
    Page(BoxFuture<'a, ReadResult>),
    /// The caller waits for a lock's holder to publish a result (single flight). [`LockWaiters`]
    /// sends the response later.
    AwaitFlight,
}

impl ReadExecutor {
    /// Serves all reads of a message.
    pub(crate) async fn serve(&self, mut reads: Vec<PendingRead>, queue: &Arc<ResponseQueue>) {
        // If local checks are on, first serve the token, session and record checks that need no
        // read barrier.
        if self.mac_keys.node.local_checks().setting(|setting| setting.is_on) {
            for read in std::mem::take(&mut reads) {
                let is_served = read.may_be_check && self.check_locally(&read, queue).await;
                if !is_served {
                    reads.push(read);
                }
            }
        }

        let reads_to_relay = reads.extract_if(.., |pending| pending.request_to_relay.is_some());
        let relay_futures: Vec<_> =
            reads_to_relay.map(|pending| self.relay(pending, queue)).collect();

        let groups = group_by_consistency(reads);
        let group_futures =
            groups.iter().map(|(consistency, group)| self.serve_group(*consistency, group, queue));
        join(join_all(group_futures), join_all(relay_futures)).await;
    }

    /// Waits once for a read barrier, and then serves all reads in `group`, which require the same
    /// consistency.
    fn serve_group<'a>(
        &'a self,
        consistency: Consistency,
        group: &'a [PendingRead],
        queue: &'a Arc<ResponseQueue>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(deadline) = group.iter().map(|pending| pending.deadline).max() else { return };
            let read_point =
                match wait_for_read_point(&self.mac_keys.node, consistency, deadline).await {
                    Ok(point) => point,
                    Err(failure) => return fail_all(group, &failure, queue),
                };
            let read_point = &read_point;

            // Start the reads in order. Stop early if the connection has buffered too many
            // responses that its caller hasn't received.
            let mut stepwise_reads = Vec::new();
            let mut page_reads = Vec::new();
            let mut started_count = 0;
            for pending in group {
                if queue.unread.is_full() {
                    break;
                }
                started_count += 1;

                let paced_reads = self.paced_reads(pending, queue);
                let plan = match paced_reads.acquire(pending.deadline).await {
                    Ok(_permit) => self.plan_read(pending, paced_reads, read_point, queue),
                    Err(failure) => ReadPlan::Ready(Err(failure.into())),
                };

                match plan {
                    ReadPlan::Ready(result) => {
                        queue.complete(pending.slot, self.to_response(pending, read_point, result))
                    }
                    ReadPlan::Stepwise(read_future) => stepwise_reads.push(async move {
                        queue.complete(
                            pending.slot,
                            self.to_response(pending, read_point, read_future.await),
                        );
                    }),
                    ReadPlan::Page(read_future) => page_reads.push(async move {
                        let permit = queue.acquire_page(pending.deadline).await;
                        let page = match permit {
                            Some(_) => self.to_response(pending, read_point, read_future.await),
                            None => Err(failures::slow_consumer("pages of listings")),
                        };
                        queue.complete_page(pending.slot, page, permit);
                    }),
                    ReadPlan::AwaitFlight => {}
                }
            }

            let postponed_reads = &group[started_count..];
            let serve_postponed =
                self.serve_postponed(consistency, postponed_reads, deadline, queue);
            join3(join_all(stepwise_reads), join_all(page_reads), serve_postponed).await;
        })
    }

    /// Waits until the caller has received enough of its buffered responses. Then serves `reads`
    /// after a new read barrier, as if they had just arrived.
    async fn serve_postponed(
        &self,
        consistency: Consistency,
        reads: &[PendingRead],
        deadline: Instant,
        queue: &Arc<ResponseQueue>,
    ) {
        if reads.is_empty() {
            return;
        }
        if queue.wait_for_memory(deadline).await {
            self.serve_group(consistency, reads, queue).await;
        } else {
            fail_all(reads, &failures::slow_consumer("answers"), queue);
        }
    }

    fn paced_reads<'a>(
        &'a self,
        pending: &'a PendingRead,
        queue: &ResponseQueue,
    ) -> PacedReads<'a> {
        PacedReads {
            pacer: &self.pacer,
            node: &self.mac_keys.node,
            tenant: &pending.read.tenant,
            caller_id: queue.requester.caller_id(),
            kind: pending.kind.label(),
        }
    }

    /// Starts one read. This is the only place that dispatches on all kinds of queries.
    fn plan_read<'a>(
        &'a self,
        pending: &'a PendingRead,
        reads: PacedReads<'a>,
        point: &ReadPoint,
        queue: &Arc<ResponseQueue>,
    ) -> ReadPlan<'a> {
        let rows = RowReader::new(reads, point, pending.deadline);
        match &pending.read.query {
            Query::Validate { token, mac, client, binding } => {
                let presented = (token, mac.as_ref());
                ReadPlan::Ready(queries::validate(
                    &rows,
                    &self.mac_keys,
                    presented,
                    client.as_ref(),
                    binding,
                ))
            }
            Query::Family(family) => ReadPlan::Ready(queries::family(&rows, *family)),
            Query::FamilyByToken { token, mac } => ReadPlan::Ready(queries::family_by_token(
                &rows,
                &self.mac_keys,
                (token, mac.as_ref()),
            )),
            Query::Access(tokens) if tokens.len() > 1 => {
                ReadPlan::Stepwise(Box::pin(queries::check_many(rows, tokens)))
            }
            Query::Access(tokens) => ReadPlan::Ready(queries::check_access(&rows, tokens)),
            Query::Revocation(position) => {
                ReadPlan::Ready(queries::read_revocation(&rows, *position))
            }
            Query::Record { kind, by, include_suspended: true } => {
                ReadPlan::Ready(queries::record_to_delete(&rows, kind, by))
            }
            Query::Record { kind, by, .. } => ReadPlan::Ready(queries::record(&rows, kind, by)),
            Query::Session(session) => ReadPlan::Ready(queries::session(&rows, session)),
            Query::Lock(lock) => ReadPlan::Ready(queries::read_lock(&rows, lock)),
            Query::Flight(query) => match queries::read_single_flight_result(&rows, query) {
                Some(result) => ReadPlan::Ready(result),
                None => {
                    self.lock_waiters
                        .add_flight_waiter(queries::flight_waiter(pending, query, queue));
                    ReadPlan::AwaitFlight
                }
            },
            Query::Families(query) => {
                ReadPlan::Page(Box::pin(queries::list_family_page(rows, query)))
            }
            Query::FamilyCount(query) => {
                ReadPlan::Stepwise(Box::pin(queries::count_families(rows, query)))
            }
            Query::Records(query) => {
                ReadPlan::Page(Box::pin(queries::list_record_page(rows, query)))
            }
            Query::Sessions(query) => {
                ReadPlan::Page(Box::pin(queries::list_session_page(rows, query)))
            }
            Query::SessionClients(query) => {
                ReadPlan::Page(Box::pin(queries::session_clients(rows, query)))
            }
            Query::Matching(query) => ReadPlan::Stepwise(Box::pin(queries::dry_run(rows, query))),
        }
    }

    /// Converts the result into the caller's response.
    fn to_response(
        &self,
        pending: &PendingRead,
        point: &ReadPoint,
        result: ReadResult,
    ) -> Result<Response, Failure> {
        let tenant = pending.read.tenant.as_str();
        match result {
            Ok(response) => Ok(response),
            Err(ReadError::Refused(refusal)) => {
                self.over_limit.count_refusal(tenant, &refusal);
                operation::refuse(pending.kind, rows::to_read_mark(point), refusal)
            }
            Err(ReadError::Failed(failure)) => {
                self.over_limit.count_failure(tenant, &failure);
                Err(failure)
            }
        }
    }
}

/// Groups reads by their consistency, so that each group needs only one read barrier.
fn group_by_consistency(mut reads: Vec<PendingRead>) -> Vec<(Consistency, Vec<PendingRead>)> {
    let mut groups = Vec::new();
    while let Some(last) = reads.last() {
        let consistency = last.read.consistency;
        let (group, rest): (Vec<_>, Vec<_>) =
            reads.into_iter().partition(|pending| pending.read.consistency == consistency);
        reads = rest;
        let consistency = match consistency {
            decode::Consistency::Linearizable => Consistency::Linearizable,
            decode::Consistency::AtLeast(position) => Consistency::AtLeast(position),
            decode::Consistency::Bounded(age) => Consistency::Bounded(age),
        };
        groups.push((consistency, group));
    }

    groups
}

fn fail_all(group: &[PendingRead], failure: &Failure, queue: &ResponseQueue) {
    for pending in group {
        queue.complete(pending.slot, Err(failure.clone()));
    }
}
