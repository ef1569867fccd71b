//! Tenants, their keys, and their kinds of records.

use bytes::Bytes;
use jeton_types::command::RecordKindSettings;
use jeton_types::ids::{Kid, RecordKind, TenantId};
use jeton_types::reply::TenantView;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::UnaryRequest;

use super::{Admin, SettingsChange};
use crate::client::{CallFuture, Deadline};
use crate::error::Error;
use crate::id::{IntoId, validate_id};
use crate::transport::retry::RetryPolicy;

/// One page of tenants, in order of name.
#[derive(Debug, Clone, PartialEq)]
pub struct TenantPage {
    /// The tenants.
    pub tenants: Vec<TenantView>,
    /// The token of the next page, or `None` on the last page.
    pub next: Option<String>,
}

impl Admin {
    /// Creates a tenant and the first key for its tokens' MACs, and returns the tenant. Omitted
    /// settings get their defaults.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ALREADY_EXISTS`, and the [common errors](Error#common-errors).
    pub async fn create_tenant(
        &self,
        tenant: impl IntoId<TenantId>,
        settings: SettingsChange,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantView, Error> {
        let tenant = validate_tenant_name(tenant)?;
        let reuse_name = false;
        self.send_create_tenant(tenant, settings, reuse_name, deadline.into()).await
    }

    /// Creates and returns a tenant, even if a deleted tenant had the same name. The new tenant is
    /// empty, and rejects tokens and requests that date from the deleted tenant.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ALREADY_EXISTS`, [`Error::InvalidArgument`] while the old tenant is
    /// still being deleted, and the [common errors](Error#common-errors).
    pub async fn create_tenant_reusing_name(
        &self,
        tenant: impl IntoId<TenantId>,
        settings: SettingsChange,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantView, Error> {
        let tenant = validate_tenant_name(tenant)?;
        let reuse_name = true;
        self.send_create_tenant(tenant, settings, reuse_name, deadline.into()).await
    }

    async fn send_create_tenant(
        &self,
        tenant: String,
        settings: SettingsChange,
        reuse_name: bool,
        deadline: Deadline,
    ) -> Result<TenantView, Error> {
        let request = pb::CreateTenantRequest {
            tenant,
            request_id: self.new_request_id()?,
            reuse_name,
            settings: Some(settings.encode()),
            age_ms: 0,
        };

        let response =
            self.call_idempotent(deadline, request, |request| &mut request.age_ms).await?;
        decode_tenant(response.tenant)
    }

    /// Changes a tenant's settings, and returns the updated tenant. Omitted settings are unchanged.
    /// If `version` is given, it must equal the tenant's current version.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, or `ABORTED` if the version has changed, and the [common
    /// errors](Error#common-errors).
    pub async fn set_tenant(
        &self,
        tenant: impl IntoId<TenantId>,
        version: Option<u64>,
        settings: SettingsChange,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantView, Error> {
        let tenant = validate_tenant_name(tenant)?;
        let request_id = self.new_request_id()?;
        let request = pb::SetTenantRequest {
            tenant,
            request_id,
            version,
            settings: Some(settings.encode()),
            age_ms: 0,
        };

        let response =
            self.call_idempotent(deadline, request, |request| &mut request.age_ms).await?;
        decode_tenant(response.tenant)
    }

    /// Revokes all tokens and sessions of a tenant, and deletes the tenant with all of its data.
    /// Only [`Admin::create_tenant_reusing_name`] can use its name again.
    ///
    /// The deletion may take several requests, and `request_timeout` is the timeout of each
    /// request. Returns the number of rows that were removed.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors). The call
    /// is safe to retry.
    pub async fn delete_tenant(
        &self,
        tenant: impl IntoId<TenantId>,
        request_timeout: std::time::Duration,
    ) -> Result<u64, Error> {
        let request =
            pb::DeleteTenantRequest { tenant: validate_tenant_name(tenant)?, forever: true };

        let mut rows = 0;
        loop {
            let step_response =
                self.call(RetryPolicy::Idempotent, request_timeout, request.clone()).await?;
            rows += step_response.removed;
            if !step_response.more {
                return Ok(rows);
            }
        }
    }

    /// Returns one tenant, without its keys.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn get_tenant(
        &self,
        tenant: impl IntoId<TenantId>,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantView, Error> {
        let request = pb::GetTenantRequest { tenant: validate_tenant_name(tenant)? };
        let response = self.read(deadline, request).await?;
        decode_tenant(response.tenant)
    }

    /// Returns a page of up to `size_max` tenants (at most 1,000). Pass `None` as `page` for the
    /// first page, and [`TenantPage::next`] for each following page.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn list_tenants(
        &self,
        size_max: u32,
        page: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantPage, Error> {
        let request = pb::ListTenantsRequest {
            page_size: size_max,
            page_token: page.unwrap_or_default().to_owned(),
        };
        let response = self.read(deadline, request).await?;

        let tenants = response.tenants.into_iter().map(|tenant| decode_tenant(Some(tenant)));
        let next = Some(response.next_page_token).filter(|token| !token.is_empty());
        Ok(TenantPage { tenants: tenants.collect::<Result<_, _>>()?, next })
    }

    /// Creates a new key for authenticating the tenant's native tokens, and returns the key's id.
    /// Tokens that were issued with older keys stay valid.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn rotate_tenant_key(
        &self,
        tenant: impl IntoId<TenantId>,
        deadline: impl Into<Deadline>,
    ) -> Result<Kid, Error> {
        let tenant = validate_tenant_name(tenant)?;
        let request_id = self.new_request_id()?;
        let request = pb::RotateTenantKeyRequest { tenant, request_id, age_ms: 0 };
        let response =
            self.call_idempotent(deadline, request, |request| &mut request.age_ms).await?;
        u16::try_from(response.kid)
            .map(Kid)
            .map_err(|_| Error::protocol(format!("the key number {} is above 65535", response.kid)))
    }

    /// Marks one of the keys that authenticate the tenant's native tokens as compromised. An
    /// attacker could use that key to forge already rotated tokens, and present them to trigger
    /// reuse detection and log users out. So from then on, reuse of a token that was issued with
    /// the key no longer revokes the token's family.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn mark_key_compromised(
        &self,
        tenant: impl IntoId<TenantId>,
        kid: Kid,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let tenant = validate_tenant_name(tenant)?;
        let request_id = self.new_request_id()?;
        let request =
            pb::MarkKeyCompromisedRequest { tenant, request_id, kid: u32::from(kid.0), age_ms: 0 };
        self.call_idempotent(deadline, request, |request| &mut request.age_ms).await.map(|_| ())
    }

    /// Configures a record kind. The settings determine whether failed look-ups are counted, and
    /// how reads treat expired records. The expiry setting applies only to records that are written
    /// after this call.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, [`Error::InvalidArgument`], and the [common
    /// errors](Error#common-errors).
    pub async fn set_record_kind(
        &self,
        tenant: impl IntoId<TenantId>,
        kind: impl IntoId<RecordKind>,
        settings: RecordKindSettings,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        self.set_record_kind_with_logins(tenant, kind, settings, None, deadline).await
    }

    /// Configures a record kind like [`Admin::set_record_kind`]. In addition, `logins` declares
    /// whether the records are logins, so that a logout of all users revokes them. `None` keeps the
    /// current declaration.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, [`Error::InvalidArgument`], and the [common
    /// errors](Error#common-errors).
    pub async fn set_record_kind_with_logins(
        &self,
        tenant: impl IntoId<TenantId>,
        kind: impl IntoId<RecordKind>,
        settings: RecordKindSettings,
        logins: Option<bool>,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let tenant = validate_tenant_name(tenant)?;
        let request_id = self.new_request_id()?;
        let kind = validate_id("kind", kind)?;
        let request = pb::SetRecordKindRequest {
            tenant,
            request_id,
            age_ms: 0,
            kind: Some(jeton_wire::admin::record_kind_to_pb(&kind, &settings, logins)),
        };
        self.call_idempotent(deadline, request, |request| &mut request.age_ms).await.map(|_| ())
    }

    /// Returns up to 256 configured record kinds with their settings. Shorter names come first.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn record_kinds(
        &self,
        tenant: impl IntoId<TenantId>,
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<(RecordKind, RecordKindSettings)>, Error> {
        let kinds = self.record_kinds_with_logins(tenant, deadline).await?;
        Ok(kinds.into_iter().map(|(kind, settings, _)| (kind, settings)).collect())
    }

    /// Returns up to 256 configured record kinds with their settings. The third element is whether
    /// the kind holds logins, or `None` if that was not declared.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn record_kinds_with_logins(
        &self,
        tenant: impl IntoId<TenantId>,
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<(RecordKind, RecordKindSettings, Option<bool>)>, Error> {
        let request = pb::ListRecordKindsRequest { tenant: validate_tenant_name(tenant)? };
        let response = self.read(deadline, request).await?;

        let kinds = response.kinds.iter().map(|entry| {
            let decoded = jeton_wire::admin::record_kind_from_pb(entry);
            decoded.map(|(kind, settings)| (kind, settings, entry.logins))
        });
        let kinds = kinds.collect::<Result<_, _>>();
        kinds.map_err(Error::protocol)
    }

    /// Sends a write that has a request id, and so is safe to retry. `age_field` returns the
    /// request's age field, which each attempt sets to the time since the first attempt.
    fn call_idempotent<M: UnaryRequest + Clone + 'static>(
        &self,
        deadline: impl Into<Deadline>,
        request: M,
        age_field: fn(&mut M) -> &mut u64,
    ) -> CallFuture<'_, M::Response> {
        self.call_with_timing(RetryPolicy::Idempotent, deadline, move |timing| {
            let mut request = request.clone();
            *age_field(&mut request) = timing.age_ms;
            request
        })
    }

    fn new_request_id(&self) -> Result<Bytes, Error> {
        Ok(Bytes::copy_from_slice(&self.client.new_request_id()?.0))
    }
}

fn validate_tenant_name(tenant: impl IntoId<TenantId>) -> Result<String, Error> {
    validate_id("tenant", tenant).map(|tenant| tenant.as_str().to_owned())
}

fn decode_tenant(tenant: Option<pb::Tenant>) -> Result<TenantView, Error> {
    let tenant = tenant.ok_or_else(|| Error::protocol("the response contains no tenant"))?;
    jeton_wire::admin::tenant_from_pb(&tenant).map_err(Error::protocol)
}
