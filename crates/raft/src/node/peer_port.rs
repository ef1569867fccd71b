//! Accepts connections at the peer port, and runs the peer server on them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use jeton_tls::{IncomingConnection, OpenConnections};
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Parts;
use crate::config::NodeConfig;
use crate::peer::PeerServer;
use crate::peer::member_names::MemberNames;
use crate::replica::seams::Seams;
use crate::types::errors::StartError;

/// Backoff after a failed accept (usually out of file descriptors), so that the loop doesn't spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of peer connections from unidentified callers. The same number may be closing in
/// addition.
const UNIDENTIFIED_MAX: u64 = 32;
/// Maximum number of bytes that all unidentified connections may send in total.
const UNIDENTIFIED_BYTES_MAX: usize = 32 << 20;

type ConnectionStream = BoxStream<'static, std::io::Result<IncomingConnection>>;

pub(super) async fn listen(
    config: &NodeConfig,
    seams: &mut Seams,
) -> Result<TcpListener, StartError> {
    match seams.peer_listener.take() {
        Some(listener) => Ok(listener),
        None => TcpListener::bind(config.peer_listen)
            .await
            .map_err(|source| StartError::Listen { addr: config.peer_listen, source }),
    }
}

/// Accepts connections. A connection is on probation until it presents a node's certificate or
/// makes an accepted call, so unknown callers can't exhaust the file descriptors.
pub(super) fn accept(listener: TcpListener, names: Arc<MemberNames>) -> ConnectionStream {
    let file_limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let capacity = (file_limit / 32).clamp(4, UNIDENTIFIED_MAX) as usize;
    let connections = OpenConnections::new(capacity, capacity, UNIDENTIFIED_BYTES_MAX);
    let accepted = futures::stream::unfold((listener, names, connections), |port| async move {
        let (listener, names, connections) = &port;
        let socket = connections.acquire_socket().await;
        let accepted = listener.accept().await.and_then(|(stream, from)| {
            stream.set_nodelay(true)?;
            Ok(names.accept(stream).on_probation(connections.admit(Some(from.ip()), socket)))
        });
        if accepted.is_err() {
            connections.evict_oldest();
            tokio::time::sleep(ACCEPT_BACKOFF).await;
        }
        Some((accepted, port))
    });
    accepted.boxed()
}

pub(super) fn serve(
    server: PeerServer<Parts>,
    incoming: ConnectionStream,
    stopped: oneshot::Receiver<()>,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        let stop = async move {
            // A message and a dropped sender both mean: stop.
            let _ = stopped.await;
        };
        if let Err(error) = server.serve(incoming, stop).await {
            tracing::error!(%error, "the peer server stopped");
        }
    })
}
