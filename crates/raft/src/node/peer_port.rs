//! Accepts connections at the peer port, and runs the peer server on them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use jeton_tls::{Accepted, OpenConnections};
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

/// Pause after a failed accept (mostly for lack of descriptors), so that the loop doesn't spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Connections to the peer port whose callers have not identified themselves. As many again may be
/// closing.
const UNIDENTIFIED_MAX: u64 = 32;
/// Bytes that they may send together.
const UNIDENTIFIED_BYTES_MAX: usize = 32 << 20;

type Accepting = BoxStream<'static, std::io::Result<Accepted>>;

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

/// Accepts connections. Each is on probation until it shows a node's certificate or makes a call
/// that this node accepts, so unknown callers can't take the files that the node needs.
pub(super) fn accept(listener: TcpListener, names: Arc<MemberNames>) -> Accepting {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let room = (files / 32).clamp(4, UNIDENTIFIED_MAX) as usize;
    let open = OpenConnections::new(room, room, UNIDENTIFIED_BYTES_MAX);
    let accepted = futures::stream::unfold((listener, names, open), |port| async move {
        let (listener, names, open) = &port;
        let socket = open.socket().await;
        let accepted = listener.accept().await.and_then(|(stream, from)| {
            stream.set_nodelay(true)?;
            Ok(names.accept(stream).on_probation(open.admit(Some(from.ip()), socket)))
        });
        if accepted.is_err() {
            open.make_room();
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
        Some((accepted, port))
    });
    accepted.boxed()
}

pub(super) fn serve(
    server: PeerServer<Parts>,
    incoming: Accepting,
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
