//! Distributed tracing: the trace that a call belongs to, and its export.

pub mod collector;
pub(crate) mod context;
pub mod otlp;
pub(crate) mod traced_calls;
