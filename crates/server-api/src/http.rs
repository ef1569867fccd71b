//! The HTTP interface, which shares the client port with gRPC. It serves the whole API as JSON,
//! health checks, metrics and the console.
//!
//! ```text
//!  router ─┬─ /livez /readyz /metrics /openapi.json /console
//!          ├─ /v1/{service}/{method} ─▶ dispatcher
//!          ├─ /v1/WatchService/Watch ─▶ its gRPC service, as server-sent events
//!          ├─ /admin/v1/…            ─▶ its gRPC service, in-process
//!          └─ the routers of other protocols, such as OAuth
//! ```
//!
//! This module only translates requests and responses: all rules about tokens belong in the state
//! machine. No request may make it panic. Responses and log lines never echo a caller's tokens or
//! secrets.

mod batch;
pub mod body;
mod console;
mod empty_criteria;
pub mod form;
pub mod fuzzing;
pub mod json;
pub mod openapi;
pub mod paths;
pub mod probes;
pub mod problem;
mod request_id;
mod router;
pub mod server_sent_events;
mod transcode;

pub use json::JsonApi;
pub use openapi::{Comments, document as openapi};
pub use router::HttpRouter;
