//! Accepts connections at the peer port, and runs the peer server on them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use jeton_tls::{IncomingConnection, OpenConnections};
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::NodeComponents;
use crate::config::NodeConfig;
use crate::peer::PeerServer;
use crate::peer::member_names::MemberNames;
use crate::replica::dependencies::NodeDependencies;
use crate::types::errors::StartError;

/// Backoff after a failed accept (usually out of file descriptors), so that the loop doesn't spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of open connections whose callers have not yet identified themselves as nodes. Up
/// to the same number of further connections may be in the process of closing.
const UNIDENTIFIED_CONNECTIONS_MAX: u64 = 32;
/// The number of such connections that is allowed however low the file descriptor limit is.
const UNIDENTIFIED_CONNECTIONS_MIN: u64 = 4;
/// Within those bounds, one such connection is allowed per this many file descriptors.
const FILE_LIMIT_DIVISOR: u64 = 32;
/// The maximum total number of bytes accepted from all connections whose callers have not yet
/// identified themselves as nodes.
const UNIDENTIFIED_BYTES_MAX: usize = 32 << 20;

type ConnectionStream = BoxStream<'static, std::io::Result<IncomingConnection>>;

/// Binds the peer port, unless `dependencies` provides a listener that is already bound.
pub(super) async fn listen(
    config: &NodeConfig,
    dependencies: &mut NodeDependencies,
) -> Result<TcpListener, StartError> {
    match dependencies.peer_listener.take() {
        Some(listener) => Ok(listener),
        None => TcpListener::bind(config.peer_listen)
            .await
            .map_err(|source| StartError::Listen { addr: config.peer_listen, source }),
    }
}

/// Returns the stream of connections that the peer port accepts. Each connection starts "on
/// probation", which means that this node may close it to make space for others. Probation ends
/// when the caller presents a node's certificate or makes a call that is accepted. So unknown
/// callers can't exhaust the file descriptors.
pub(super) fn accept(listener: TcpListener, names: Arc<MemberNames>) -> ConnectionStream {
    // Limit the connections whose callers have not yet identified themselves as nodes to a small
    // share of the process's file descriptors.
    let file_limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let capacity = (file_limit / FILE_LIMIT_DIVISOR)
        .clamp(UNIDENTIFIED_CONNECTIONS_MIN, UNIDENTIFIED_CONNECTIONS_MAX)
        as usize;
    let connections = OpenConnections::new(capacity, capacity, UNIDENTIFIED_BYTES_MAX);

    let incoming = futures::stream::unfold((listener, names, connections), |state| async move {
        let (listener, names, connections) = &state;
        let socket = connections.acquire_socket().await;
        let accept_result = listener.accept().await.and_then(|(stream, remote_addr)| {
            stream.set_nodelay(true)?;
            Ok(names.accept(stream).on_probation(connections.admit(Some(remote_addr.ip()), socket)))
        });

        // `accept` usually fails because the process has run out of file descriptors, so close the
        // oldest connection of an unidentified caller.
        if accept_result.is_err() {
            connections.evict_oldest();
            tokio::time::sleep(ACCEPT_BACKOFF).await;
        }

        Some((accept_result, state))
    });
    incoming.boxed()
}

/// Runs the peer server on `incoming` until the stop signal arrives.
pub(super) async fn serve(
    server: PeerServer<NodeComponents>,
    incoming: ConnectionStream,
    stop_signal: oneshot::Receiver<()>,
) {
    let stop = async move {
        // A message and a dropped sender both mean: stop.
        let _ = stop_signal.await;
    };
    if let Err(error) = server.serve(incoming, stop).await {
        tracing::error!(%error, "the peer server stopped");
    }
}
