//! Sends operations to the nodes, with retries and failover.
//!
//! A call runs in a retry loop until its deadline. For each attempt, the router chooses a node, and
//! the connection to that node sends the request.
//!
//! * [`pipe`] multiplexes operations on one gRPC stream, called the pipe.
//! * [`node`] connects to one endpoint, with a pipe or with unary calls.
//! * [`router`] chooses the endpoint, and fails over.
//! * [`latency`] finds the nearest endpoint.
//! * [`hints`] caches the leader's address, and validates redirects.
//! * [`retry`] decides on retries, backoff and the final error.
//! * [`trace`] propagates the caller's span.
//!
//! When a connection breaks, unsent operations have certainly had no effect. The outcome of sent
//! operations is *unknown*. The client retries them with the same request id, and the cluster
//! returns the result of the first attempt. None of this state is persistent. A caller that must
//! survive its own crash chooses the request id itself and stores it.

pub(crate) mod call;
pub(crate) mod headers;
pub(crate) mod hints;
mod latency;
pub(crate) mod node;
pub(crate) mod pipe;
pub(crate) mod retry;
pub(crate) mod router;
pub(crate) mod trace;
pub(crate) mod unary;
