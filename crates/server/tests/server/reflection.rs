//! gRPC server reflection is available only when it is enabled.

use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::test_server::{TestServer, config};

async fn list_services(server: &TestServer) -> Result<Vec<String>, tonic::Status> {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };

    let mut client = ServerReflectionClient::new(server.channel.clone());
    let responses = client.server_reflection_info(tokio_stream::iter([request])).await?;
    let response = responses.into_inner().next().await.expect("a response")?;

    match response.message_response {
        Some(MessageResponse::ListServicesResponse(list)) => {
            Ok(list.service.into_iter().map(|service| service.name).collect())
        }
        other => panic!("expected a list of services: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reflection_lists_services_only_when_enabled() {
    let server = TestServer::start().await;
    let status = list_services(&server).await.expect_err("reflection is off by default");
    assert_eq!(status.code(), Code::Unimplemented);
    let dir = server.stop().await;

    let mut config = config(dir.path());
    config.reflection = true;
    let server = TestServer::start_with(dir, config).await;
    let services = list_services(&server).await.expect("reflection is enabled");
    for service in ["jeton.v1.TokenService", "jeton.v1.PipelineService", "grpc.health.v1.Health"] {
        assert!(services.iter().any(|name| name == service), "{service} is not among {services:?}");
    }

    // Ordinary calls still work with reflection enabled.
    server.family(1).await;
    server.stop().await;
}
