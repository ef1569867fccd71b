//! The gRPC services. Each method validates the request, calls the dispatcher or the node, and
//! responds. [`routes`] passes all operations to the dispatcher. Other methods are in the
//! [`method_table`]. The pipeline and the watch are separate services.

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
