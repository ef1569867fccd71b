//! The headers that each call on a connection carries.

use jeton_wire::CLUSTER_HEADER;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::config::KnownCluster;

/// A connection that adds the headers.
pub(crate) type KeyedChannel = InterceptedService<Channel, Headers>;

#[derive(Clone)]
pub(crate) struct Headers {
    pub key: Option<AsciiMetadataValue>,
    /// Only for a learned address, which may have passed to another cluster.
    pub cluster: Option<KnownCluster>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(key) = &self.key {
            request.metadata_mut().insert("authorization", key.clone());
        }
        if let Some(cluster) = self.cluster.as_ref().and_then(|known| known.read().clone()) {
            request.metadata_mut().insert(CLUSTER_HEADER, cluster);
        }
        Ok(request)
    }
}
