//! Reports the rotations that this node has failed to answer, so that a later retry is no theft.
//!
//! If a rotation ends with an unknown outcome or after its deadline, the app keeps its old token,
//! although that token may be spent. The node then proposes a `Touch` with `undelivered` under the
//! rotation's request id. The command applies only if that very request has spent the token, so a
//! thief can't revive a spent token by provoking a failure.
//!
//! ```text
//!  rotation   sent, but never answered     the app keeps its token
//!  report     follows on the same path     the token's grace lasts until its successor is used
//!  retry      waits here for the report    it gets the successor
//! ```
//!
//! Reports exist only in memory, so a node that stops loses those that it has not delivered.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::command::{Command, Operation, Part, PresentedRefreshToken, RequestName, Touch};
use jeton_core::ids::{DurationMs, RequestId, TenantId};
use jeton_core::level::Level;
use jeton_core::planted::PlantedFault;
use jeton_core::reply::Reply;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::WriteCoordinator;
use super::command_queue::PendingCommand;
use crate::types::errors::ProposeError;
use crate::types::reply_sink::ReplyWaiter;

/// How long a node tries to deliver a report. A successor can't be replayed for longer.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The pause after a report has failed, for example because the leader is overloaded.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The number of tokens with open reports at which further failures are not reported. It is half of
/// the queue's capacity.
const OPEN_TOKENS_MAX: usize = 32_768;

/// A token's tenant and the digest of its secret.
type TokenKey = (TenantId, [u8; 16]);

/// The reports that this node has yet to deliver.
#[derive(Default)]
pub(super) struct UndeliveredReports {
    state: Mutex<ReportsState>,
    /// The number of open reports, which can be read without the lock.
    open_count: AtomicUsize,
    has_new_report: Notify,
}

#[derive(Default)]
struct ReportsState {
    /// The reports that no task has taken yet.
    new_reports: Vec<Report>,
    open_tokens: BTreeMap<TokenKey, OpenToken>,
    /// Whether a report was dropped since there last were no open reports.
    has_overflowed: bool,
}

#[derive(Default)]
struct OpenToken {
    report_count: usize,
    /// The commands that present the token again.
    retries: Vec<PendingCommand>,
}

struct Report {
    tenant: TenantId,
    token: PresentedRefreshToken,
    request: RequestId,
    /// The rotation's caller. Commands of one caller keep their order.
    caller: u64,
}

/// Returns the tokens that a command may rotate.
fn rotated_tokens(command: &Command) -> impl Iterator<Item = PresentedRefreshToken> {
    let (rotation, transaction) = match &command.operation {
        Operation::Rotate(rotate) => (Some(rotate.token), None),
        Operation::Transact(transaction) => (None, Some(transaction)),
        _ => (None, None),
    };
    let parts = transaction.into_iter().flat_map(|transaction| transaction.parts());
    rotation.into_iter().chain(parts.filter_map(|part| match part {
        Part::Rotate(rotate) => Some(rotate.token),
        _ => None,
    }))
}

fn token_key(tenant: &TenantId, token: PresentedRefreshToken) -> TokenKey {
    let digest = match token {
        PresentedRefreshToken::Native(token) => token.digest,
        PresentedRefreshToken::Opaque(digest) => digest,
    };
    (tenant.clone(), digest.0)
}

/// Returns whether the command may have taken effect without its caller learning that.
fn is_undelivered(pending: &PendingCommand, result: &Result<Reply, ProposeError>) -> bool {
    match result {
        Ok(reply) => reply.outcome.is_ok() && Instant::now() >= pending.deadline,
        Err(ProposeError::Unknown { .. } | ProposeError::DeadlineExceeded { sent: true }) => true,
        Err(_) => pending.in_doubt,
    }
}

impl UndeliveredReports {
    pub(super) fn is_empty(&self) -> bool {
        self.open_count.load(Ordering::Acquire) == 0
    }

    fn open(&self, report: Report) {
        let mut state = self.state.lock();
        let key = token_key(&report.tenant, report.token);
        if state.open_tokens.len() >= OPEN_TOKENS_MAX && !state.open_tokens.contains_key(&key) {
            if !std::mem::replace(&mut state.has_overflowed, true) {
                tracing::warn!(
                    tokens_max = OPEN_TOKENS_MAX,
                    "this node has failed too many rotations to report them all: a retry of the \
                     others after their grace counts as theft"
                );
            }
            return;
        }
        state.has_overflowed &= !state.open_tokens.is_empty();
        state.open_tokens.entry(key).or_default().report_count += 1;
        state.new_reports.push(report);
        self.open_count.fetch_add(1, Ordering::AcqRel);
        self.has_new_report.notify_one();
    }

    /// Ends a report. Returns the commands that have waited for it.
    fn close(&self, report: &Report) -> Vec<PendingCommand> {
        let key = token_key(&report.tenant, report.token);
        let mut state = self.state.lock();
        self.open_count.fetch_sub(1, Ordering::AcqRel);
        let Some(open_token) = state.open_tokens.get_mut(&key) else { return Vec::new() };
        open_token.report_count -= 1;
        if open_token.report_count > 0 {
            return Vec::new();
        }
        state.open_tokens.remove(&key).map(|open_token| open_token.retries).unwrap_or_default()
    }

    /// Removes the commands from `batch` that must wait for a report.
    pub(super) fn hold_retries(&self, batch: &mut Vec<PendingCommand>) {
        if self.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for pending in std::mem::take(batch) {
            let open_key = pending.command.tenant.as_ref().and_then(|tenant| {
                let mut keys =
                    rotated_tokens(&pending.command).map(|token| token_key(tenant, token));
                keys.find(|key| state.open_tokens.contains_key(key))
            });
            match open_key.and_then(|key| state.open_tokens.get_mut(&key)) {
                Some(open_token) => open_token.retries.push(pending),
                None => batch.push(pending),
            }
        }
    }

    /// Removes and returns the waiting commands for which `should_take` is true.
    pub(super) fn take_retries(
        &self,
        should_take: impl Fn(&PendingCommand) -> bool,
    ) -> Vec<PendingCommand> {
        let mut taken = Vec::new();
        if !self.is_empty() {
            for open_token in self.state.lock().open_tokens.values_mut() {
                taken.extend(open_token.retries.extract_if(.., |pending| should_take(pending)));
            }
        }
        taken
    }
}

impl WriteCoordinator {
    /// Opens a report for each rotation of this node's caller that ends undelivered with `result`.
    pub(super) fn report_if_undelivered(
        &self,
        pending: &PendingCommand,
        result: &Result<Reply, ProposeError>,
    ) {
        let mut tokens = rotated_tokens(&pending.command).peekable();
        if pending.forwarded_by.is_some()
            || tokens.peek().is_none()
            || !is_undelivered(pending, result)
            || self.replica.progress().levels.in_force() < Level::OF_REPORTED_FAILURES
            || PlantedFault::UnreportedFailure.is_planted()
        {
            return;
        }

        let Command { tenant: Some(tenant), request: Some(request), .. } = &*pending.command else {
            return;
        };
        for token in tokens {
            let tenant = tenant.clone();
            let caller = pending.caller;
            self.undelivered.open(Report { tenant, token, request: request.id, caller });
        }
    }

    /// Delivers the reports until the node stops.
    pub(crate) async fn run_undelivered_reports(&self) {
        let mut deliveries = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = deliveries.next() => {}
                () = self.undelivered.has_new_report.notified() => {
                    let reports = std::mem::take(&mut self.undelivered.state.lock().new_reports);
                    deliveries.extend(reports.into_iter().map(|report| self.deliver(report)));
                }
            }
        }
    }

    async fn deliver(&self, report: Report) {
        let touch = Touch { token: report.token, undelivered: true, only_own_rotation: true };
        let command = Command {
            tenant: Some(report.tenant.clone()),
            request: Some(RequestName { id: report.request, age: DurationMs(0) }),
            operation: Operation::Touch(touch),
            caller: None,
        };

        let deadline = Instant::now() + REPORT_TIMEOUT;
        while Instant::now() < deadline {
            let (sink, reply) = ReplyWaiter::new(report.caller);
            let unused_tag = 0;
            self.submit(command.clone(), None, deadline, unused_tag, sink);
            if let Ok(Ok(_)) = reply.await {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        self.queue.requeue(self.undelivered.close(&report));
    }
}
