//! A channel to a member that reconnects if another node responds.
//!
//! A stale DNS record may lead to an unrelated node. That node responds to pings, so the connection
//! would stay open, and the member's name would never be resolved again.

use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::transport::{Channel, Error};
use tonic::{Code, Status};

use super::connect::{Connections, Lane, PeerCallError};
use crate::types::NodeId;

/// One lane's cached channel to a member.
#[derive(Clone)]
pub(crate) struct MemberChannel {
    channel: Channel,
    connections: Arc<Connections>,
    address: Arc<str>,
    member: NodeId,
    lane: Lane,
}

impl MemberChannel {
    pub(super) fn new(
        connections: &Arc<Connections>,
        address: &str,
        member: NodeId,
        lane: Lane,
    ) -> Result<Self, PeerCallError> {
        let channel = connections.channel(address, Some(member), lane)?;
        let connections = Arc::clone(connections);
        Ok(Self { channel, connections, address: address.into(), member, lane })
    }
}

impl Service<http::Request<Body>> for MemberChannel {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = BoxFuture<Self::Response, Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = self.channel.call(request);
        let connections = Arc::clone(&self.connections);
        let address = Arc::clone(&self.address);
        let Self { member, lane, .. } = *self;
        Box::pin(async move {
            let response = response.await?;
            // Both codes can mean that the wrong node has responded: `FailedPrecondition` if the
            // call is addressed to another node, and `Unavailable` if the responding node has no
            // cluster yet.
            let code = Status::from_header_map(response.headers()).map(|status| status.code());
            if matches!(code, Some(Code::FailedPrecondition | Code::Unavailable)) {
                connections.drop_unresponsive(&address, member, lane);
            }
            Ok(response)
        })
    }
}
