//! Checks linearizability: whether a sequential order of the operations on an object explains all
//! responses.
//!
//! An operation takes effect at one moment between its invocation and its response. [`check`]
//! searches for such moments with the algorithm of Wing and Gong. With Lowe's optimisation, it
//! caches each object state together with the operations that led to it, so it never searches the
//! same branch twice. An operation with an unknown outcome may take effect at any moment after its
//! invocation, or never.
//!
//! Each kind of object has its own model, written from the manual and not from the code:
//! [`family`], [`lock`], [`record`], [`session`], [`subject`], [`watch`].
//!
//! If `JETON_LINEAR_HISTORIES` names a directory, each checked history is written to it, so that
//! `scripts/judge-histories` can compare the verdict with that of a public checker.

mod export;
pub mod family;
pub mod lock;
pub mod record;
pub mod session;
pub mod subject;
pub mod watch;

use std::collections::HashSet;
use std::fmt;
use std::hash::Hash;

use parking_lot::Mutex;
use serde::Serialize;

use crate::tick::Tick;

/// The maximum number of operations in a history that the checker can decide.
pub const OPERATIONS_MAX: usize = 512;
/// Number of visited states after which the search gives up.
const VISITED_STATES_MAX: usize = 4_000_000;

/// An operation on one kind of object, with its response if there was one.
pub trait Operation: Clone + fmt::Display + Serialize {
    /// State of the object between two operations. The default is its initial state.
    type Object: Clone + Default + Eq + Hash;

    /// Applies the operation to the state `object`, and returns all possible next states. The
    /// result is empty if the recorded response is impossible in that state.
    fn apply(&self, object: &Self::Object) -> Vec<Self::Object>;

    /// Returns a copy of this operation whose outcome is unknown. Returns `None` for a read,
    /// because a read without a response can't affect linearizability.
    fn without_response(&self) -> Option<Self>;
}

/// An operation as its caller saw it. Its times are [`Tick`]s.
#[derive(Debug, Clone, Serialize)]
pub struct Call<O> {
    /// The index of the caller that made the call.
    pub caller: usize,
    /// The tick at which the call was invoked.
    pub invoked: u64,
    /// Tick of the response, or `None` if the outcome is unknown.
    pub returned: Option<u64>,
    /// The operation.
    pub operation: O,
}

/// Result of the search.
#[derive(Debug, Clone)]
pub enum Linearizability<O> {
    /// An order exists that explains all responses.
    Linearizable,
    /// No sequential order explains the responses. Contains the shortest counterexample.
    Contradiction(History<O>),
    /// The search took too much memory, or the history is too long.
    Undecided,
}

/// Operations on one object, in the order of their calls.
#[derive(Debug, Clone)]
pub struct History<O>(pub Vec<Call<O>>);

impl<O: Operation> fmt::Display for History<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no order explains these answers:")?;
        for Call { caller, invoked, returned, operation } in &self.0 {
            let returned = returned.map_or_else(|| "?".to_owned(), |tick| Tick(tick).to_string());
            writeln!(f, "  {} to {returned:<15}  caller {caller:>2}  {operation}", Tick(*invoked))?;
        }
        Ok(())
    }
}

/// Records the operations that callers make on one object.
#[derive(Debug)]
pub struct Recording<O> {
    calls: Mutex<Vec<Call<O>>>,
}

impl<O> Default for Recording<O> {
    fn default() -> Self {
        Self { calls: Mutex::default() }
    }
}

impl<O: Operation> Recording<O> {
    /// Returns the current tick, and records nothing. Call this just before sending a request.
    pub fn invoke(&self) -> u64 {
        Tick::now().0
    }

    /// Records an operation that received a response.
    pub fn record_completed(&self, caller: usize, invoked: u64, operation: O) {
        let returned = Some(self.invoke());
        self.calls.lock().push(Call { caller, invoked, returned, operation });
    }

    /// Records an operation with an unknown outcome.
    pub fn record_unknown(&self, caller: usize, invoked: u64, operation: &O) {
        if let Some(operation) = operation.without_response() {
            self.calls.lock().push(Call { caller, invoked, returned: None, operation });
        }
    }

    /// Returns all calls so far, ordered by invocation.
    pub fn history(&self) -> History<O> {
        let calls = self.calls.lock();
        // Sort pairs of tick and index instead of the calls, so that the sort isn't compiled again
        // for each operation type.
        let mut order: Vec<(u64, usize)> =
            calls.iter().enumerate().map(|(index, call)| (call.invoked, index)).collect();
        order.sort_unstable();
        History(order.into_iter().map(|(_, index)| calls[index].clone()).collect())
    }
}

/// Checks whether the history of one object is linearizable.
pub fn check<O: Operation>(history: &History<O>) -> Linearizability<O> {
    let verdict = search(history);
    export::write(history, &verdict);
    verdict
}

/// Decides whether `history` is linearizable. If it isn't, shrinks it to a short counterexample.
fn search<O: Operation>(history: &History<O>) -> Linearizability<O> {
    match is_linearizable(&history.0) {
        Some(true) => Linearizability::Linearizable,
        None => Linearizability::Undecided,
        Some(false) => {
            let prefix = shortest_failing_prefix(history);
            Linearizability::Contradiction(History(without_irrelevant_reads(prefix)))
        }
    }
}

/// Returns the shortest prefix of `history` that is not linearizable.
fn shortest_failing_prefix<O: Operation>(history: &History<O>) -> Vec<Call<O>> {
    // If a prefix is not linearizable, neither is any longer prefix. So a binary search finds the
    // shortest prefix that is not linearizable.
    let mut response_ticks: Vec<u64> = history.0.iter().filter_map(|call| call.returned).collect();
    response_ticks.sort_unstable();
    let linearizable_prefixes = response_ticks
        .partition_point(|end| is_linearizable(&prefix_until(&history.0, *end)) != Some(false));
    match response_ticks.get(linearizable_prefixes) {
        Some(end) => prefix_until(&history.0, *end),
        None => history.0.clone(),
    }
}

/// Shrinks a counterexample by removing the reads that the violation doesn't depend on.
fn without_irrelevant_reads<O: Operation>(mut calls: Vec<Call<O>>) -> Vec<Call<O>> {
    for index in (0..calls.len()).rev() {
        let mut candidate = calls.clone();
        let removed_call = candidate.remove(index);
        let is_read = removed_call.operation.without_response().is_none();
        if is_read && is_linearizable(&candidate) == Some(false) {
            calls = candidate;
        }
    }
    calls
}

/// Returns the history as it was known at tick `end`. Writes that were still in flight get an
/// unknown outcome, and reads that were still in flight are omitted.
fn prefix_until<O: Operation>(calls: &[Call<O>], end: u64) -> Vec<Call<O>> {
    let mut prefix = Vec::new();
    for call in calls.iter().take_while(|call| call.invoked < end) {
        if call.returned.is_some_and(|returned| returned <= end) {
            prefix.push(call.clone());
        } else if let Some(operation) = call.operation.without_response() {
            prefix.push(Call { returned: None, operation, ..call.clone() });
        }
    }
    prefix
}

/// Returns whether the calls are linearizable, or `None` if the search gave up.
fn is_linearizable<O: Operation>(calls: &[Call<O>]) -> Option<bool> {
    if calls.len() > OPERATIONS_MAX {
        return None;
    }

    let completed_count = calls.iter().filter(|call| call.returned.is_some()).count();
    let mut search = LinearizationSearch { calls, visited_states: HashSet::new() };
    let has_order =
        search.linearize(LinearizedCallSet::default(), &O::Object::default(), completed_count);
    // If the search gave up at `VISITED_STATES_MAX` without finding a valid order, such an order
    // may still exist, so return `None`.
    if !has_order && search.visited_states.len() >= VISITED_STATES_MAX {
        return None;
    }
    Some(has_order)
}

/// A bit set of the operations that the linearizability search has already placed in its sequential
/// order.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct LinearizedCallSet([u64; OPERATIONS_MAX / 64]);

impl LinearizedCallSet {
    fn contains(self, index: usize) -> bool {
        self.0[index / 64] >> (index % 64) & 1 == 1
    }

    fn with(mut self, index: usize) -> Self {
        self.0[index / 64] |= 1 << (index % 64);
        self
    }
}

/// A depth-first search for a sequential order of the calls.
struct LinearizationSearch<'h, O: Operation> {
    /// All calls, in the order of their start.
    calls: &'h [Call<O>],
    visited_states: HashSet<(LinearizedCallSet, O::Object)>,
}

impl<O: Operation> LinearizationSearch<'_, O> {
    /// Returns whether the calls that are not yet in `applied` can be linearized, starting from the
    /// state `object`. `remaining` counts those that have a response, and so must take effect.
    fn linearize(
        &mut self,
        applied: LinearizedCallSet,
        object: &O::Object,
        remaining: usize,
    ) -> bool {
        if remaining == 0 {
            return true;
        }

        let calls = self.calls;
        let pending_calls =
            || calls.iter().enumerate().filter(|(index, _)| !applied.contains(*index));
        // A call can't be ordered before another call that had already returned when it started. So
        // the next call must have started before the earliest response among the calls that are not
        // yet ordered.
        let earliest_response =
            pending_calls().filter_map(|(_, call)| call.returned).min().unwrap_or(u64::MAX);

        for (index, call) in
            pending_calls().take_while(|(_, call)| call.invoked < earliest_response)
        {
            let remaining_after_call = remaining - usize::from(call.returned.is_some());
            for next_state in call.operation.apply(object) {
                let applied_after_call = applied.with(index);
                if self.visited_states.len() >= VISITED_STATES_MAX {
                    return false;
                }
                let is_new_state =
                    self.visited_states.insert((applied_after_call, next_state.clone()));
                if is_new_state
                    && self.linearize(applied_after_call, &next_state, remaining_after_call)
                {
                    return true;
                }
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
