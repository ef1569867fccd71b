//! What calls of every protocol have in common: deadlines, failures, reads of this node's state,
//! and the relay to the leader.

pub mod deadline;
pub mod descriptors;
pub mod failures;
pub mod local_state;
pub mod relay;

use std::convert::Infallible;

use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};

/// A pending answer.
pub type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;
