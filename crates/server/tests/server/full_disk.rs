//! Tests that a member that lags because of a full disk responds like the other members.

use std::sync::Arc;

use futures::future::join_all;
use jeton_client::{ApiKey, SeededEntropy};
use jeton_storage::disk::MemDisk;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::access_service_client::AccessServiceClient;
use jeton_wire::pb::admin_v1::tenant_service_client::TenantServiceClient;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::record_service_client::RecordServiceClient;
use jsonwebtoken::Algorithm;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Status};

use crate::clusters::{member_config, peer_address_lists};
use crate::oauth::{API_AUTH, INTROSPECT, post, with_clients};
use crate::signed::{Signer, write_jwks};
use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, config, id, name, with_deadline};

/// Writing this many 32 KiB entries uses up the space that the log has already allocated.
const ENTRIES_TO_FILL_LOG: u8 = 100;

fn key(number: u64) -> ApiKey {
    ApiKey::random(&SeededEntropy::new(number)).expect("a key")
}

/// Builds a request with this API key.
fn with_key<T>(key: &ApiKey, message: T) -> Request<T> {
    let mut request = with_deadline(message);
    let header = format!("Bearer {}", key.reveal()).parse().expect("a header");
    request.metadata_mut().insert("authorization", header);
    request
}

fn set_identity_request(name: &str, key: &ApiKey, role: admin::Role) -> admin::SetIdentityRequest {
    let sha256 = key.hash().0.to_vec().into();
    let identity = admin::Identity {
        name: name.to_owned(),
        keys: vec![admin::ApiKey { sha256, ..Default::default() }],
        grants: vec![admin::Grant { role: role.into(), tenant: String::new() }],
        ..Default::default()
    };
    admin::SetIdentityRequest { identity: Some(identity) }
}

fn large_record(number: u8) -> v1::PutRecordRequest {
    v1::PutRecordRequest {
        tenant: TENANT.to_owned(),
        request: name(number),
        kind: "note".to_owned(),
        key: id(0),
        value: vec![number; 32 << 10].into(),
        lifetime_ms: Some(600_000),
        ..Default::default()
    }
}

fn access_client(server: &TestServer) -> AccessServiceClient<tonic::transport::Channel> {
    AccessServiceClient::new(server.channel.clone())
}

async fn who_am_i(server: &TestServer, key: &ApiKey) -> Result<String, Status> {
    let response = access_client(server).who_am_i(with_key(key, admin::WhoAmIRequest {})).await?;
    Ok(response.into_inner().name)
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_full_disk_still_authenticates_callers_and_serves_reads() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (keys, _keys_dir) = write_jwks(&[&signer], None);
    let disks = [(); 3].map(|()| MemDisk::new());
    let peers = peer_address_lists();
    let start = async |access_control: bool, key: Option<&ApiKey>| {
        let starting_nodes = disks.iter().zip(&peers).map(|(disk, peers)| {
            let dir = tempfile::tempdir().expect("a directory");
            let mut config = with_clients(member_config(config("/data".as_ref()), peers));
            config.access_token_keys.clone_from(&keys);
            config.access_control = access_control;
            TestServer::start_on(Arc::new(disk.clone()), dir, config, key.cloned())
        });
        join_all(starting_nodes).await
    };

    // Create the operator's identity without access control, then restart with access control.
    let operator_key = key(1);
    let server_key = key(2);
    let servers = start(false, None).await;
    servers[0].create_tenant().await;
    let set_request = set_identity_request("operator", &operator_key, admin::Role::Operator);
    access_client(&servers[0]).set_identity(with_deadline(set_request)).await.expect("an identity");
    join_all(servers.into_iter().map(TestServer::stop)).await;
    let servers = start(true, Some(&operator_key)).await;

    // Fill the disk of a follower, and write until it can't append to its log.
    let status = servers[0].status().await;
    let (full_index, healthy_index) =
        if status.leader_id == status.node_id { (1, 0) } else { (0, 1) };
    let set_request = set_identity_request("writer", &key(3), admin::Role::AuthServer);
    access_client(&servers[healthy_index])
        .set_identity(with_key(&operator_key, set_request))
        .await
        .expect("an identity");
    disks[full_index].limit(Some(0));
    let mut records = RecordServiceClient::new(servers[healthy_index].channel.clone());
    for number in 0..ENTRIES_TO_FILL_LOG {
        let put = records
            .put_record(with_key(&key(3), large_record(number)))
            .await
            .expect("a response")
            .into_inner();
        assert_eq!(put.refusal, None);
    }

    // Create another identity. The member with the full disk can't apply it, and must ask the
    // leader.
    let set_request = set_identity_request("server", &server_key, admin::Role::AuthServer);
    let set_response = access_client(&servers[healthy_index])
        .set_identity(with_key(&operator_key, set_request))
        .await
        .expect("an identity");
    let version = set_response.into_inner().identity.expect("the stored identity").version;
    let healthy_applied_index = servers[healthy_index].status().await.applied_index;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while let Err(error) = who_am_i(&servers[full_index], &server_key).await {
        assert!(Instant::now() < deadline, "{error}");
        sleep(std::time::Duration::from_millis(50)).await;
    }

    // Reads on the member with the full disk return the latest data.
    let tenant = admin::GetTenantRequest { tenant: TENANT.to_owned() };
    let mut tenants = TenantServiceClient::new(servers[full_index].channel.clone());
    tenants.get_tenant(with_key(&server_key, tenant.clone())).await.expect("the tenant's settings");
    let read_request = v1::GetRecordRequest {
        tenant: TENANT.to_owned(),
        kind: "note".to_owned(),
        key: id(0),
        ..Default::default()
    };
    let mut records = RecordServiceClient::new(servers[full_index].channel.clone());
    let record = records
        .get_record(with_key(&server_key, read_request.clone()))
        .await
        .expect("a response")
        .into_inner();
    let Some(v1::get_record_response::Outcome::Record(record)) = record.outcome else {
        panic!("the record is missing: {record:?}")
    };
    assert_eq!(record.value[..], [ENTRIES_TO_FILL_LOG - 1; 32 << 10]);

    // Token expiry is evaluated against the cluster clock.
    let token = format!("token={}", signer.sign(json!({})));
    assert_eq!(
        post(&servers[full_index], INTROSPECT, API_AUTH, &token).await.json()["active"],
        true
    );
    let expired_form =
        format!("token={}", signer.sign(json!({ "iat": 1_000_000, "exp": 1_000_600 })));
    assert_eq!(
        post(&servers[full_index], INTROSPECT, API_AUTH, &expired_form).await.json()["active"],
        false
    );

    // Once an identity is removed, even the member with the full disk must reject its API key
    // immediately.
    let removal = admin::RemoveIdentityRequest { name: "server".to_owned(), version };
    access_client(&servers[healthy_index])
        .remove_identity(with_key(&operator_key, removal))
        .await
        .expect("removed");
    let read_error =
        records.get_record(with_key(&server_key, read_request)).await.expect_err("a removed key");
    assert_eq!(read_error.code(), Code::Unauthenticated, "{read_error}");
    let admin_error =
        tenants.get_tenant(with_key(&server_key, tenant)).await.expect_err("a removed key");
    assert_eq!(admin_error.code(), Code::Unauthenticated, "{admin_error}");
    assert_eq!(
        who_am_i(&servers[full_index], &operator_key).await.expect("a valid key"),
        "operator"
    );

    let applied_index = servers[full_index].status().await.applied_index;
    assert!(
        applied_index < healthy_applied_index,
        "the member never lagged: {applied_index}, {healthy_applied_index}"
    );

    disks[full_index].limit(None);
    join_all(servers.into_iter().map(TestServer::stop)).await;
}
