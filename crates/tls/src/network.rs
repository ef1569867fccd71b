//! The network abstraction through which simulations replace TCP.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::BoxFuture;

/// A bidirectional byte stream, such as a TCP, TLS or simulated connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Opens connections.
pub trait Network: Send + Sync + 'static {
    /// Connects to a port of a host.
    fn connect(&self, host: String, port: u16) -> BoxFuture<Box<dyn Stream>, io::Error>;
}
