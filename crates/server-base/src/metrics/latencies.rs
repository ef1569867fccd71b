//! How long operations take at this node: from their arrival until their answer is ready.

use jeton_raft::Durations;
use jeton_wire::operation::Kind;
use tokio::time::Instant;

use super::list;
use super::page::Page;

/// A histogram of durations for each kind of operation.
pub struct Latencies(Vec<Durations>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Kind::ALL.iter().map(|_| Durations::default()).collect())
    }
}

impl Latencies {
    /// Counts an operation that is answered now.
    pub(crate) fn add(&self, kind: Kind, received: Instant) {
        self.0[kind as usize].add(received.elapsed());
    }

    /// Each histogram, and whether its operations may wait for other callers.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Durations, bool)> {
        Kind::ALL
            .iter()
            .map(|it| (&self.0[*it as usize], matches!(it, Kind::Acquire | Kind::Await)))
    }

    /// Writes the histograms of all kinds that have occurred.
    pub(super) fn show(&self, page: &mut Page) {
        page.begin(&list::OPERATION_TIME);
        for kind in Kind::ALL {
            let durations = &self.0[*kind as usize];
            if durations.count() > 0 {
                page.histogram(&list::OPERATION_TIME, &[kind.label()], durations);
            }
        }
    }
}
