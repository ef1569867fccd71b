//! Tracks traced calls while they are in flight.

use std::collections::HashMap;

use jeton_core::ids::Position;
use jeton_wire::operation::OperationKind;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::traces::context::Trace;
use crate::traces::otlp::TracedCall;

/// The in-flight traced calls of one stream or unary call, keyed by the tag of their operation.
#[derive(Default)]
pub struct TracedCalls(Mutex<HashMap<u64, TracedCall>>);

impl TracedCalls {
    /// Starts timing those `operations` that belong to a trace. An operation without its own
    /// `traceparent` field belongs to `trace`, if that is set.
    pub fn begin(&self, operations: &[v1::Operation], received_at: Instant, trace: Option<Trace>) {
        if trace.is_none() && operations.iter().all(|operation| operation.traceparent.is_empty()) {
            return;
        }

        let mut calls = self.0.lock();
        for operation in operations {
            let Some(trace) = Trace::parse(&operation.traceparent).or(trace) else { continue };
            let Some(request) = &operation.request else { continue };

            let kind = OperationKind::from_request(request);
            // The call's end time, position and failure are placeholders until the call completes.
            let ended_at = received_at;
            let position = None;
            let failure = None;
            let call = TracedCall { trace, kind, received_at, ended_at, position, failure };
            calls.insert(operation.tag, call);
        }
    }

    /// Records the log position of each operation's command. Takes pairs of tag and position.
    pub(crate) fn record_positions(&self, positions: impl Iterator<Item = (u64, Position)>) {
        let mut calls = self.0.lock();
        if calls.is_empty() {
            return;
        }

        for (tag, position) in positions {
            if let Some(call) = calls.get_mut(&tag) {
                call.position = Some(position);
            }
        }
    }

    /// Stops tracking the calls that `results` belong to, and returns them with their end time and
    /// any failure.
    pub(crate) fn finish_calls(&self, results: &[v1::OperationResult]) -> Vec<TracedCall> {
        let mut calls = self.0.lock();
        if calls.is_empty() {
            return Vec::new();
        }

        let ended_at = Instant::now();
        let completed_calls = results.iter().filter_map(|result| {
            let call = calls.remove(&result.tag)?;
            let failure = match &result.response {
                Some(Response::Failure(failure)) => Some(failure.clone().into()),
                _ => None,
            };
            Some(TracedCall { ended_at, failure, ..call })
        });
        completed_calls.collect()
    }
}
