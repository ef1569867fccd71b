//! Call handling shared by all protocols: deadlines, failures, local reads, and relaying to the
//! leader.

pub mod deadline;
pub mod descriptors;
pub mod failures;
pub mod local_state;
pub mod relay;

use std::convert::Infallible;

use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};

/// A future that resolves to an HTTP response.
pub type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;
