//! Tests that a revocation beyond the limit of active predicates waits on the node, so that the
//! caller doesn't have to retry.

use bytes::Bytes;
use futures::future::join_all;
use jeton_wire::Failure;
use jeton_wire::pb::v1;
use tonic::{Code, Status};

use crate::test_server::{
    TENANT, TestServer, config, create_family_request, with_deadline, with_grpc_timeout,
};

/// The number of families in the test. The sweep is configured to read only one row per log entry,
/// so it takes a while to check them all. The predicates stay active during that time.
const FAMILY_COUNT: u32 = 800;
/// Maximum number of active predicates in a tenant.
const ACTIVE_PREDICATES_MAX: u32 = 64;

/// Builds a 16-byte id from a namespace and a 32-bit number.
fn id(namespace: u8, number: u32) -> Bytes {
    let mut bytes = [namespace; 16];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    Bytes::copy_from_slice(&bytes)
}

fn request_name(namespace: u8, number: u32) -> Option<v1::RequestName> {
    Some(v1::RequestName { id: id(namespace, number), ..Default::default() })
}

/// Builds a revocation of the subnet `10.<number>.0.0/16`.
fn subnet_revocation(number: u32) -> v1::RevokeWhereRequest {
    v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: request_name(2, number),
        ip: format!("10.{number}.0.0/16"),
        ..v1::RevokeWhereRequest::default()
    }
}

async fn create_families(server: &TestServer) {
    let create_calls = (0..FAMILY_COUNT).map(|number| {
        let mut tokens = server.tokens();
        let create_request = v1::CreateFamilyRequest {
            request: request_name(1, number),
            family_id: id(1, number),
            ..create_family_request(1)
        };
        async move { tokens.create_family(with_deadline(create_request)).await }
    });
    for created in join_all(create_calls).await {
        created.expect("a family");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_waits_while_too_many_predicates_are_active() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.revocation_step_rows = 1;
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;
    create_families(&server).await;

    // Create as many active predicates as the tenant's limit allows.
    let revoke = async |revocation| server.revocations().revoke_where(revocation).await;
    let initial_responses = join_all(
        (0..ACTIVE_PREDICATES_MAX).map(|number| revoke(with_deadline(subnet_revocation(number)))),
    )
    .await;
    initial_responses.into_iter().collect::<Result<Vec<_>, Status>>().expect("within the limit");

    // This deadline is too short to wait until another predicate has finished, so the node refuses
    // the request. On a busy machine, the call may time out before the refusal arrives.
    let status = revoke(with_grpc_timeout(subnet_revocation(ACTIVE_PREDICATES_MAX), "340m"))
        .await
        .expect_err("no predicate slot is free");
    let failure = Failure::from(&status);
    match status.code() {
        Code::DeadlineExceeded | Code::Cancelled => {}
        code => {
            assert_eq!((code, &*failure.reason), (Code::ResourceExhausted, "SWEEPS_PENDING"));
            assert!(failure.retry_after.is_some() && failure.not_executed, "{failure:?}");
        }
    }

    // With a longer deadline, the same request succeeds, and so does a concurrent one.
    let responses = join_all(
        [subnet_revocation(ACTIVE_PREDICATES_MAX), subnet_revocation(ACTIVE_PREDICATES_MAX + 1)]
            .map(|revocation| revoke(with_grpc_timeout(revocation, "120S"))),
    )
    .await;
    for response in responses {
        let response = response.expect("a finished sweep frees a slot").into_inner();
        assert!(response.position > 0, "{response:?}");
    }
    server.stop().await;
}
