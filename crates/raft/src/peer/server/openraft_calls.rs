//! Wraps the openraft calls of the peer server in a trait, so that tests can replace them.

use futures::StreamExt;
use futures::stream::BoxStream;

use crate::store::{Raft, Snapshot};
use crate::types::{
    AppendRequest, AppendResult, TransferRequest, TransferResponse, Vote, VoteRequest, VoteResponse,
};

/// Consensus has stopped. Contains the reason.
#[derive(Debug, Clone, thiserror::Error)]
#[error("consensus has stopped on this node: {0}")]
pub(crate) struct ConsensusStopped(pub(crate) String);

pub(crate) type RaftResult<T> = Result<T, ConsensusStopped>;
/// Requests of one append stream, in order.
pub(crate) type AppendRequests = BoxStream<'static, AppendRequest>;
/// The responses of one append stream, in the order of its requests.
pub(crate) type AppendResults = BoxStream<'static, Result<AppendResult, ConsensusStopped>>;

/// The Raft RPCs that this node serves to its peers.
#[tonic::async_trait]
pub(crate) trait RaftRpc: Send + Sync + 'static {
    fn append(&self, requests: AppendRequests) -> AppendResults;

    async fn vote(&self, request: VoteRequest) -> RaftResult<VoteResponse>;

    async fn pre_vote(&self, request: VoteRequest) -> RaftResult<VoteResponse>;

    async fn transfer_leader(&self, request: TransferRequest) -> RaftResult<TransferResponse>;

    /// Installs a verified snapshot file. Returns this node's vote once the file is durable.
    async fn install(&self, vote: Vote, file: Snapshot) -> RaftResult<Vote>;
}

#[tonic::async_trait]
impl RaftRpc for Raft {
    fn append(&self, requests: AppendRequests) -> AppendResults {
        self.stream_append(requests).map(|result| result.map_err(to_stopped_error)).boxed()
    }

    async fn vote(&self, request: VoteRequest) -> RaftResult<VoteResponse> {
        Raft::vote(self, request).await.map_err(to_stopped_error)
    }

    async fn pre_vote(&self, request: VoteRequest) -> RaftResult<VoteResponse> {
        Raft::pre_vote(self, request).await.map_err(to_stopped_error)
    }

    async fn transfer_leader(&self, request: TransferRequest) -> RaftResult<TransferResponse> {
        self.handle_transfer_leader(request).await.map_err(to_stopped_error)
    }

    async fn install(&self, vote: Vote, file: Snapshot) -> RaftResult<Vote> {
        Ok(self.install_full_snapshot(vote, file).await.map_err(to_stopped_error)?.vote)
    }
}

fn to_stopped_error(error: impl std::fmt::Display) -> ConsensusStopped {
    ConsensusStopped(error.to_string())
}
