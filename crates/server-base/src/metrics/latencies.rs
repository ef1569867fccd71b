//! How long operations take at this node: from their arrival until their response is ready.

use jeton_raft::DurationHistogram;
use jeton_wire::operation::OperationKind;
use tokio::time::Instant;

use super::list;
use super::page::MetricsPage;

/// A histogram of durations for each kind of operation.
pub struct Latencies(Vec<DurationHistogram>);

impl Default for Latencies {
    fn default() -> Self {
        Self(OperationKind::ALL.iter().map(|_| DurationHistogram::default()).collect())
    }
}

impl Latencies {
    /// Records the latency of an operation that has just completed.
    pub(crate) fn add(&self, kind: OperationKind, received: Instant) {
        self.0[kind as usize].add(received.elapsed());
    }

    /// Returns the latency histograms of the operations that never wait for a lock.
    pub(super) fn histograms_without_lock_waits(&self) -> impl Iterator<Item = &DurationHistogram> {
        OperationKind::ALL
            .iter()
            .filter(|kind| !matches!(kind, OperationKind::Acquire | OperationKind::Await))
            .map(|kind| &self.0[*kind as usize])
    }

    /// Writes the histograms of all kinds that have occurred.
    pub(super) fn render(&self, page: &mut MetricsPage) {
        page.write_header(&list::OPERATION_TIME);
        for kind in OperationKind::ALL {
            let durations = &self.0[*kind as usize];
            if durations.count() > 0 {
                page.write_histogram(&list::OPERATION_TIME, &[kind.label()], durations);
            }
        }
    }
}
