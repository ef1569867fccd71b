//! The gRPC services. Each method validates the request, calls the dispatcher or the node, and
//! responds. [`routes`] passes operations, such as `Rotate`, to the dispatcher. Most other methods,
//! such as the admin methods, are in the [`method_table`]. The bidirectional streams [`pipeline`]
//! and [`watch`] are separate services.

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
