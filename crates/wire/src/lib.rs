//! The public protocol: generated protobuf types, and simple, explicit conversions between them and
//! the types of `jeton-types`.
//!
//! ```text
//! client  command ──encode_request───▶ request  ═══▶ decode_request ──▶ command  server
//!         answer  ◀──decode_response── response ◀═══ encode_response ◀─ reply
//! ```
//!
//! A result has three forms: the state machine's *reply*, the protobuf *response*, and the
//! *answer* that the client decodes from the response.
//!
//! * [`operation`] is the table of all operations. Each has a file with its conversions, in the
//!   folder of its service: [`token`], [`revocation`], [`session`], [`lock`], [`record`],
//!   [`transaction`].
//! * [`encode`], [`decode`], [`reply`] and [`answer`] contain what the operations share.
//!   [`query`] contains the queries of reads.
//! * [`failure::Failure`] is the common form of all gRPC errors. Its details are sent as
//!   `google.rpc` messages.
//! * [`resp`] reads requests of the Redis protocol, and writes the replies.
//! * [`rpc`] sends messages as bytes, in the same way for all calls.
//! * A *refusal* (a regular "no") is not a failure. [`refusal`] defines which is which.
//!
//! This crate validates all external input, and reports the invalid field. It contains none of the
//! state machine's rules, and uses no socket and no clock.

// Validation, errors and framing.
pub mod check;
pub mod codec;
pub mod failure;
pub mod parts;
pub mod pipeline;
mod redact;
pub mod resp;
pub mod rpc;
pub mod status;

// Building blocks for the messages of all operations.
pub mod answer;
pub mod decode;
pub mod encode;
mod field;
pub mod query;
pub mod refusal;
pub mod reply;

// The messages of each service.
pub mod admin;
pub mod causes;
pub mod identity;
pub mod lock;
pub mod login;
pub mod oauth_client;
pub mod record;
pub mod revocation;
pub mod session;
pub mod signals;
pub mod token;
pub mod watch;

// The table of all API operations, and the conversions for transactions.
pub mod operation;

pub use check::Violation;
pub use failure::Failure;
pub use operation::transaction;

/// An optional request header with the id of the cluster that the caller expects, in hexadecimal. A
/// node of any other cluster rejects the request.
pub const CLUSTER_HEADER: &str = "jeton-cluster";

/// The API's description, a `google.protobuf.FileDescriptorSet` with all comments. Reflection
/// returns it, and the JSON gateway and the OpenAPI document are derived from it.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Generated from `proto/`.
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod pb {
    /// `jeton.v1`: tokens, revocation, pipeline.
    pub mod v1 {
        tonic::include_proto!("jeton.v1");
    }
    /// `jeton.admin.v1`: cluster and tenants.
    pub mod admin_v1 {
        tonic::include_proto!("jeton.admin.v1");
    }
    /// `google.rpc`: details of errors.
    pub mod rpc {
        tonic::include_proto!("google.rpc");
    }
}
