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
//! The [gate](crate::gate) has already checked the callers, except those of probes, OAuth and
//! Shared Signals. This module contains no rule of the state machine, and no request may make it
//! panic. Answers and log lines never contain what a caller sent as a token or a secret.

mod batch;
pub(crate) mod body;
mod console;
pub(crate) mod events;
pub mod fuzzing;
pub(crate) mod json;
pub(crate) mod oauth;
mod openapi;
pub(crate) mod probes;
pub(crate) mod problem;
mod request_name;
pub(crate) mod services;

mod transcode;
mod unset;
mod web;

pub(crate) use oauth::Clients;

pub use openapi::Comments;
pub use openapi::document as openapi;

pub(crate) use json::JsonApi;
pub(crate) use web::Web;
