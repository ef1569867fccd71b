//! HTTP beside gRPC, on the same port: probes, metrics, OAuth's revocation and introspection, and
//! the whole API as JSON.
//!
//! ```text
//!  request ─▶ Port ─┬─ content-type application/grpc… ─▶ Routes (gRPC)
//!                   └─ else ─▶ Web ─┬─ /livez /readyz /metrics /openapi.json /console
//!                                   ├─ /.well-known/… /t/{tenant}/… ─▶ signals
//!                                   ├─ /oauth2/…              ─▶ dispatcher
//!                                   ├─ /v1/WatchService/Watch ─▶ the same Routes, as events
//!                                   ├─ /v1/{service}/{method} ─▶ dispatcher
//!                                   └─ /admin/v1/…            ─▶ the same Routes, in-process
//! ```
//!
//! The [gate](jeton_server::port::gate) has already checked the callers, except those of probes,
//! OAuth and Shared Signals. This module contains no rule of the state machine, and no request may
//! make it panic. Answers and log lines never contain what a caller sent as a token or a secret.

mod batch;
pub mod body;
mod console;
pub mod form;
pub mod fuzzing;
pub mod json;
pub mod openapi;
pub mod paths;
pub mod probes;
pub mod problem;
mod request_id;
pub mod server_sent_events;

mod empty_criteria;
mod router;
mod transcode;

pub use openapi::Comments;
pub use openapi::document as openapi;

pub use json::JsonApi;
pub use router::HttpRouter;
