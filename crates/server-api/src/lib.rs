//! Jeton's own API, as gRPC and as JSON over HTTP, with the probes and the console.
//!
//! ```text
//!  JSON ─▶ http ─┬─ operations ───────────▶ dispatcher (jeton-server-base)
//!                └─ all else ─▶ grpc ─┬───▶ the same dispatcher
//!  gRPC ──────────────────────▶ ┘     └───▶ method_table ─▶ admission ─▶ a service
//! ```
//!
//! Both forms have the same checks, refusals and metrics, because JSON is converted to protobuf.

// The memory limit for large gRPC and JSON requests.
pub mod request_memory;

// The services of the .proto files.
pub mod grpc;

// The JSON form of the services, and the other HTTP endpoints.
pub mod http;
