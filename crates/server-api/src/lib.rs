//! Jeton's own API, as gRPC and as JSON over HTTP, with the probes and the console.
//!
//! ```text
//!  JSON ─▶ http ─┬─ operations ───────────▶ dispatcher (jeton-server-base)
//!                └─ all else ─▶ grpc ─┬───▶ the same dispatcher
//!  gRPC ──────────────────────▶ ┘     └───▶ method_table ─▶ admission ─▶ a service
//! ```
//!
//! Both forms have the same checks, refusals and metrics, because JSON is converted to protobuf.

// Memory for large requests of both forms.
pub mod request_room;

// The services of the .proto files.
pub mod grpc;

// The same services as JSON, and what else uses HTTP.
pub mod http;
