//! The headers that each call on a connection carries.

use jeton_wire::CLUSTER_HEADER;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::config::SharedClusterId;

/// A gRPC channel that adds the API key and the cluster id to each request.
pub(crate) type KeyedChannel = InterceptedService<Channel, Headers>;

/// The interceptor that adds the headers.
#[derive(Clone)]
pub(crate) struct Headers {
    /// The `authorization` header with the API key, if there is a key.
    pub key: Option<AsciiMetadataValue>,
    /// The expected cluster id, which lets a node of another cluster reject the request. It is set
    /// only for addresses learned from the member list (not for configured ones), because another
    /// cluster may have taken over such an address.
    pub cluster: Option<SharedClusterId>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(key) = &self.key {
            request.metadata_mut().insert("authorization", key.clone());
        }
        if let Some(cluster) =
            self.cluster.as_ref().and_then(|cluster_id| cluster_id.read().clone())
        {
            request.metadata_mut().insert(CLUSTER_HEADER, cluster);
        }
        Ok(request)
    }
}
