//! Concurrent and retried changes to a tenant's settings.

use jeton_wire::Failure;
use jeton_wire::pb::admin_v1 as admin;
use tonic::{Code, Status};

use crate::test_server::{TENANT, TestServer, id, with_deadline};

/// Changes the tenant's settings, with request id `number`.
async fn set_tenant(
    server: &TestServer,
    number: u8,
    version: Option<u64>,
    settings: admin::TenantSettings,
) -> Result<admin::Tenant, Status> {
    let request = admin::SetTenantRequest {
        tenant: TENANT.into(),
        request_id: id(number),
        version,
        settings: Some(settings),
        age_ms: 0,
    };
    let response = server.tenants().set_tenant(with_deadline(request)).await?.into_inner();
    Ok(response.tenant.expect("a tenant"))
}

fn grace_settings(ms: u64) -> admin::TenantSettings {
    admin::TenantSettings { grace_default_ms: Some(ms), ..admin::TenantSettings::default() }
}

fn burst_settings(rotations: u32) -> admin::TenantSettings {
    admin::TenantSettings { rotation_burst: Some(rotations), ..admin::TenantSettings::default() }
}

fn version_and_settings(tenant: &admin::Tenant) -> (u64, Option<u64>, Option<u32>) {
    let settings = tenant.settings.as_ref().expect("settings");
    (tenant.version, settings.grace_default_ms, settings.rotation_burst)
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_tenant_update_does_not_overwrite_updates_made_in_between() {
    let server = TestServer::start().await;
    let first_update = set_tenant(&server, 1, None, grace_settings(1_000)).await.expect("set");
    assert_eq!(version_and_settings(&first_update), (2, Some(1_000), Some(16)));

    set_tenant(&server, 2, None, burst_settings(3)).await.expect("a later change");
    set_tenant(&server, 3, None, grace_settings(7_000)).await.expect("a later change");

    // Retry the first request. It must not be applied again, because that would overwrite the
    // settings that were changed since.
    let retried_update =
        set_tenant(&server, 1, None, grace_settings(1_000)).await.expect("the same request");
    assert_eq!(
        version_and_settings(&retried_update),
        (4, Some(7_000), Some(3)),
        "the retry returns the current settings"
    );

    // The same request id with different settings is refused.
    let status =
        set_tenant(&server, 1, None, grace_settings(2_000)).await.expect_err("another request");
    assert_eq!(Failure::from(&status).reason, "NAME_REUSED");

    // A conditional change must specify the current version, which is 4. A retry of that change
    // succeeds, too, although the version is 5 by then.
    let version_error =
        set_tenant(&server, 4, Some(3), burst_settings(5)).await.expect_err("a stale version");
    assert_eq!(version_error.code(), Code::Aborted);
    let conditional_update = set_tenant(&server, 5, Some(4), burst_settings(5)).await.expect("set");
    assert_eq!(version_and_settings(&conditional_update), (5, Some(7_000), Some(5)));
    let retried_conditional_update =
        set_tenant(&server, 5, Some(4), burst_settings(5)).await.expect("the same request");
    assert_eq!(version_and_settings(&retried_conditional_update), (5, Some(7_000), Some(5)));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_does_not_exist_can_not_be_changed() {
    let server = TestServer::start().await;
    let request = admin::SetTenantRequest {
        tenant: "nobody".into(),
        request_id: id(1),
        settings: Some(grace_settings(1_000)),
        ..admin::SetTenantRequest::default()
    };
    let status =
        server.tenants().set_tenant(with_deadline(request)).await.expect_err("no such tenant");
    assert_eq!(status.code(), Code::NotFound, "{status:?}");
    assert!(Failure::from(&status).not_executed);
    server.stop().await;
}
