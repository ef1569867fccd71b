//! Serves the reads of one message. Reads with the same consistency share one read barrier, and are
//! then served from this node's rows.

pub(crate) mod local;
pub(crate) mod queries;
pub mod relayed;
pub(crate) mod rows;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join, join_all, join3};
use jeton_raft::{Consistency, ReadPoint};
use jeton_wire::Failure;
use jeton_wire::decode::{self, Read};
use jeton_wire::operation::{self, Kind};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::query::Query;
use tokio::time::Instant;

use crate::calls::failures;
use crate::calls::local_state::reach;
use crate::metrics::OverLimit;
use crate::operations::lock_waiters::LockWaiters;
use crate::operations::mac_keys::MacKeys;
use crate::operations::response_queue::{ResponseQueue, Slot};
use crate::resources::read_pacing::{PacedReads, ReadPacer};
use rows::{ReadError, RowReader};

/// Serves read operations.
pub(crate) struct Reader {
    pub(crate) keys: Arc<MacKeys>,
    pub(crate) lock_waiters: Arc<LockWaiters>,
    pub(crate) pacer: Arc<ReadPacer>,
    pub(crate) over_limit: Arc<OverLimit>,
}

/// A read that waits for its barrier.
#[derive(Debug)]
pub(crate) struct PendingRead {
    pub(crate) read: Read,
    /// The encoded operation, if the leader must answer it.
    pub(crate) relayed: Option<Bytes>,
    /// See [`local::may_be_check`].
    pub(crate) may_be_check: bool,
    pub(crate) kind: Kind,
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
    /// Already served, with one or two accesses to the rows.
    Now(ReadResult),
    /// Runs in many short steps.
    Later(BoxFuture<'a, ReadResult>),
    /// Runs in many short steps, and needs a permit for a page of a listing.
    Page(BoxFuture<'a, ReadResult>),
    /// Answered later: the caller waits for a flight, in [`LockWaiters`].
    WhenLanded,
}

impl Reader {
    /// Serves all reads of a message.
    pub(crate) async fn answer(&self, mut asking: Vec<PendingRead>, caller: &Arc<ResponseQueue>) {
        if self.keys.node.local_checks().setting(|setting| setting.is_on) {
            for read in std::mem::take(&mut asking) {
                if !(read.may_be_check && self.check_locally(&read, caller).await) {
                    asking.push(read);
                }
            }
        }
        let relayed = asking.extract_if(.., |asking| asking.relayed.is_some());
        let relayed: Vec<_> = relayed.map(|asking| self.relay(asking, caller)).collect();
        let mut groups = Vec::new();
        while let Some(first) = asking.last() {
            let consistency = first.read.consistency;
            let (group, rest): (Vec<_>, Vec<_>) =
                asking.into_iter().partition(|asking| asking.read.consistency == consistency);
            asking = rest;
            let consistency = match consistency {
                decode::Consistency::Linearizable => Consistency::Linearizable,
                decode::Consistency::AtLeast(position) => Consistency::AtLeast(position),
                decode::Consistency::Bounded(age) => Consistency::Bounded(age),
            };
            groups.push((consistency, group));
        }
        let groups = groups.iter().map(|(how, group)| self.answer_group(*how, group, caller));
        join(join_all(groups), join_all(relayed)).await;
    }

    fn answer_group<'a>(
        &'a self,
        consistency: Consistency,
        group: &'a [PendingRead],
        caller: &'a Arc<ResponseQueue>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(deadline) = group.iter().map(|asking| asking.deadline).max() else { return };
            let point = match reach(&self.keys.node, consistency, deadline).await {
                Ok(point) => point,
                Err(failure) => return refuse(group, &failure, caller),
            };
            let point = &point;
            let mut later = Vec::new();
            let mut pages = Vec::new();
            let mut looked_at = 0;
            for asking in group {
                if caller.unread.is_full() {
                    break;
                }
                looked_at += 1;
                let reads = self.paced(asking, caller);
                let answer = match reads.turn(asking.deadline).await {
                    Ok(_turn) => self.answer_one(asking, reads, point, caller),
                    Err(failure) => ReadPlan::Now(Err(failure.into())),
                };
                match answer {
                    ReadPlan::Now(shown) => {
                        caller.complete(asking.slot, self.response_of(asking, point, shown))
                    }
                    ReadPlan::Later(shown) => later.push(async move {
                        caller.complete(asking.slot, self.response_of(asking, point, shown.await));
                    }),
                    ReadPlan::Page(shown) => pages.push(async move {
                        let room = caller.page(asking.deadline).await;
                        let page = match room {
                            Some(_) => self.response_of(asking, point, shown.await),
                            None => Err(failures::not_taken("pages of listings")),
                        };
                        caller.complete_page(asking.slot, page, room);
                    }),
                    ReadPlan::WhenLanded => {}
                }
            }
            let rest = &group[looked_at..];
            let rest = async move {
                if rest.is_empty() {
                    return;
                }
                // These reads get a barrier of their own, as if they had arrived only then.
                if caller.has_room(deadline).await {
                    self.answer_group(consistency, rest, caller).await
                } else {
                    refuse(rest, &failures::not_taken("answers"), caller)
                }
            };
            join3(join_all(later), join_all(pages), rest).await;
        })
    }

    fn paced<'a>(&'a self, asking: &'a PendingRead, caller: &ResponseQueue) -> PacedReads<'a> {
        PacedReads {
            pacer: &self.pacer,
            node: &self.keys.node,
            tenant: &asking.read.tenant,
            caller: caller.who.number(),
            kind: asking.kind.label(),
        }
    }

    /// Starts one read. This is the only place that dispatches on all kinds of queries.
    fn answer_one<'a>(
        &'a self,
        asking: &'a PendingRead,
        reads: PacedReads<'a>,
        point: &ReadPoint,
        caller: &Arc<ResponseQueue>,
    ) -> ReadPlan<'a> {
        let rows = RowReader::new(reads, point, asking.deadline);
        match &asking.read.query {
            Query::Validate { token, mac, client, binding } => {
                let shown = (token, mac.as_ref());
                ReadPlan::Now(queries::validate(&rows, &self.keys, shown, client.as_ref(), binding))
            }
            Query::Family(family) => ReadPlan::Now(queries::family(&rows, *family)),
            Query::FamilyOf { token, mac } => {
                ReadPlan::Now(queries::family_of(&rows, &self.keys, (token, mac.as_ref())))
            }
            Query::Access(tokens) if tokens.len() > 1 => {
                ReadPlan::Later(Box::pin(queries::check_many(rows, tokens)))
            }
            Query::Access(tokens) => ReadPlan::Now(queries::check_access(&rows, tokens)),
            Query::Revocation(at) => ReadPlan::Now(queries::revocation(&rows, *at)),
            Query::Record { kind, by, include_suspended: true } => {
                ReadPlan::Now(queries::record_to_delete(&rows, kind, by))
            }
            Query::Record { kind, by, .. } => ReadPlan::Now(queries::record(&rows, kind, by)),
            Query::Session(session) => ReadPlan::Now(queries::session(&rows, session)),
            Query::Lock(lock) => ReadPlan::Now(queries::lock(&rows, lock)),
            Query::Flight(asked) => match queries::flight(&rows, asked) {
                Some(shown) => ReadPlan::Now(shown),
                None => {
                    self.lock_waiters.enter_flight(queries::awaiting(asking, asked, caller));
                    ReadPlan::WhenLanded
                }
            },
            Query::Families(asked) => ReadPlan::Page(Box::pin(queries::families(rows, asked))),
            Query::FamilyCount(query) => {
                ReadPlan::Later(Box::pin(queries::count_families(rows, query)))
            }
            Query::Records(asked) => ReadPlan::Page(Box::pin(queries::records(rows, asked))),
            Query::Sessions(asked) => ReadPlan::Page(Box::pin(queries::sessions(rows, asked))),
            Query::SessionClients(asked) => {
                ReadPlan::Page(Box::pin(queries::session_clients(rows, asked)))
            }
            Query::Matching(asked) => ReadPlan::Later(Box::pin(queries::dry_run(rows, asked))),
        }
    }

    /// Converts the result into the caller's response.
    fn response_of(
        &self,
        asking: &PendingRead,
        point: &ReadPoint,
        shown: ReadResult,
    ) -> Result<Response, Failure> {
        let tenant = asking.read.tenant.as_str();
        match shown {
            Ok(response) => Ok(response),
            Err(ReadError::Refused(refusal)) => {
                self.over_limit.count_refusal(tenant, &refusal);
                operation::refuse(asking.kind, rows::mark(point), refusal)
            }
            Err(ReadError::Failed(failure)) => {
                self.over_limit.count_failure(tenant, &failure);
                Err(failure)
            }
        }
    }
}

fn refuse(group: &[PendingRead], failure: &Failure, caller: &ResponseQueue) {
    for asking in group {
        caller.complete(asking.slot, Err(failure.clone()));
    }
}
