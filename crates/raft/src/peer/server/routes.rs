//! Dispatches the peer port's three gRPC services by their fixed paths, without a router.

use std::convert::Infallible;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

use super::PeerServer;
use super::receipts::Receipts;
use crate::peer::MESSAGE_BYTES_MAX;
use crate::peer::handler::PeerHandler;
use crate::peer::headers::RECEIPTS_HEADER;
use crate::peer::pb::door_service_server::DoorServiceServer;
use crate::peer::pb::leader_service_server::LeaderServiceServer;
use crate::peer::pb::raft_service_server::RaftServiceServer;

/// Passes each call to the service that its path names.
pub(crate) struct Routes<H> {
    raft: RaftServiceServer<PeerServer<H>>,
    leader: LeaderServiceServer<PeerServer<H>>,
    join: DoorServiceServer<PeerServer<H>>,
}

impl<H: PeerHandler> Routes<H> {
    pub(crate) fn new(server: PeerServer<H>) -> Self {
        Self {
            raft: RaftServiceServer::new(server.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
            leader: LeaderServiceServer::new(server.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
            // Callers that have not identified themselves as nodes can use this service. So don't
            // raise gRPC's default message limit of 4 MiB, which is more than its messages need.
            join: DoorServiceServer::new(server),
        }
    }
}

// Not derived, since that would require the handler to be cloneable.
impl<H> Clone for Routes<H> {
    fn clone(&self) -> Self {
        let raft = self.raft.clone();
        let leader = self.leader.clone();
        let join = self.join.clone();
        Self { raft, leader, join }
    }
}

impl<H: PeerHandler> Service<http::Request<Body>> for Routes<H> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let request = if needs_receipts(&request) { Receipts::attach(request) } else { request };
        let path = request.uri().path();
        let service = path.strip_prefix('/').and_then(|path| path.split('/').next());
        match service {
            Some(RaftServiceServer::<PeerServer<H>>::NAME) => self.raft.call(request),
            Some(LeaderServiceServer::<PeerServer<H>>::NAME) => self.leader.call(request),
            Some(DoorServiceServer::<PeerServer<H>>::NAME) => self.join.call(request),
            _ => Box::pin(async {
                Ok(Status::unimplemented("peers have no such service").into_http())
            }),
        }
    }
}

/// Whether the call may carry large messages, and its caller understands [`Receipts`], the empty
/// responses that keep a slow connection alive.
fn needs_receipts(request: &http::Request<Body>) -> bool {
    match request.uri().path().rsplit('/').next() {
        Some("Forward" | "Snapshot") => true,
        Some("Append") => request.headers().contains_key(RECEIPTS_HEADER),
        _ => false,
    }
}
