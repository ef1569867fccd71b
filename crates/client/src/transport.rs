//! Sends operations to a node and returns their answers, whatever breaks in between.
//!
//! ```text
//! call ─▶ retry ─▶ router ─▶ node ─▶ pipe ═══ one stream ═══▶ node's server
//!   name, deadline   which    unary  tags, queue
//! ```
//!
//! * [`pipe`]: many operations on one stream, answered in any order.
//! * [`node`]: the connection to one endpoint: its pipe, or unary calls.
//! * [`router`]: which endpoint to use, and when to leave it.
//! * [`distances`]: which endpoint is the nearest.
//! * [`hints`]: which node leads, and whether to go there.
//! * [`retry`]: what may be repeated, when, and with which error to give up.
//! * [`trace`]: which span of the caller a call belongs to.
//!
//! When a connection breaks, operations that were not sent have certainly not taken effect. The
//! outcome of those that were sent is *unknown*. The client repeats them under their own request
//! id, and the cluster answers a repetition with the result of the first attempt. Nothing here
//! survives the process. A caller that must survive its own crash chooses the request id itself and
//! stores it.

pub(crate) mod call;
mod distances;
pub(crate) mod headers;
pub(crate) mod hints;
pub(crate) mod node;
pub(crate) mod pipe;
pub(crate) mod retry;
pub(crate) mod router;
pub(crate) mod trace;
pub(crate) mod unary;
