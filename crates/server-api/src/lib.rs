//! Serves Jeton's own API as gRPC and as JSON over HTTP. Also serves the health probes and the web
//! console.
//!
//! ```text
//!  JSON ─▶ http ─┬─ operations ───────────▶ dispatcher (jeton-server-base)
//!                └─ all else ─▶ grpc ─┬───▶ the same dispatcher
//!  gRPC ──────────────────────▶ ┘     └───▶ method_table ─▶ admission ─▶ a service
//! ```
//!
//! JSON requests are converted to protobuf, so gRPC and JSON share the same checks, refusals and
//! metrics.

// The memory limit for large gRPC and JSON requests.
pub mod request_memory;

// The gRPC services that the .proto files define.
pub mod grpc;

// The JSON form of the services, and the other HTTP endpoints.
pub mod http;
