//! The gRPC services. Their methods check the request, call the dispatcher or the node, and answer.
//! [`routes`] passes the calls of all operations to the dispatcher. Other methods are in the
//! [`method_table`], and the pipeline and the watch are services of their own.

pub mod admin;
pub mod before_start;
pub mod browse;
pub(crate) mod frames;
pub mod in_process;
pub mod login_history;
pub mod method_table;
pub mod pipeline;
pub mod reflection;
pub mod routes;
pub mod subjects;
pub mod wait_for_all;
pub mod watch;
