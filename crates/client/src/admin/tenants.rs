//! Tenants, their keys, and their kinds of records.

use bytes::Bytes;
use jeton_types::command::RecordKindSettings;
use jeton_types::ids::{Kid, RecordKind, TenantId};
use jeton_types::reply::TenantView;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::Asks;

use super::{Admin, SettingsChange};
use crate::client::{Calling, Deadline};
use crate::error::Error;
use crate::id::{IntoId, checked};
use crate::transport::retry::Repeat;

/// One page of tenants, in order of name.
#[derive(Debug, Clone, PartialEq)]
pub struct TenantPage {
    /// The tenants.
    pub tenants: Vec<TenantView>,
    /// The token of the next page, or `None` on the last page.
    pub next: Option<String>,
}

impl Admin {
    /// Creates a tenant with its first key. Omitted settings get their defaults.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ALREADY_EXISTS`, and the [common errors](Error#common-errors).
    pub async fn create_tenant(
        &self,
        tenant: impl IntoId<TenantId>,
        settings: SettingsChange,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantView, Error> {
        self.send_create_tenant(name(tenant)?, settings, false, deadline.into()).await
    }

    /// Creates a tenant even if a deleted one had its name. The new tenant is empty, and denies the
    /// old one's tokens and requests.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ALREADY_EXISTS`, and the [common errors](Error#common-errors). Also
    /// fails with [`Error::InvalidArgument`] until the deletion has finished.
    pub async fn create_tenant_reusing_name(
        &self,
        tenant: impl IntoId<TenantId>,
        settings: SettingsChange,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantView, Error> {
        self.send_create_tenant(name(tenant)?, settings, true, deadline.into()).await
    }

    async fn send_create_tenant(
        &self,
        tenant: String,
        settings: SettingsChange,
        reuse_name: bool,
        deadline: Deadline,
    ) -> Result<TenantView, Error> {
        let asked = pb::CreateTenantRequest {
            tenant,
            request_id: self.request_id()?,
            reuse_name,
            settings: Some(settings.encode()),
            age_ms: 0,
        };
        let made = self.named(deadline, asked, |it| &mut it.age_ms).await?;
        tenant_view(made.tenant)
    }

    /// Changes a tenant's settings. If `version` is given, the tenant must still be at it. Omitted
    /// settings stay as they are.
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
        let tenant = name(tenant)?;
        let request_id = self.request_id()?;
        let asked = pb::SetTenantRequest {
            tenant,
            request_id,
            version,
            settings: Some(settings.encode()),
            age_ms: 0,
        };
        let set = self.named(deadline, asked, |it| &mut it.age_ms).await?;
        tenant_view(set.tenant)
    }

    /// Revokes everything of a tenant, and deletes it with all of its data. Only
    /// [`Admin::create_tenant_reusing_name`] can use its name again.
    ///
    /// Returns the number of rows that were removed.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors). The call
    /// is safe to retry.
    pub async fn delete_tenant(
        &self,
        tenant: impl IntoId<TenantId>,
        each_call: std::time::Duration,
    ) -> Result<u64, Error> {
        let asked = pb::DeleteTenantRequest { tenant: name(tenant)?, forever: true };
        let mut rows = 0;
        loop {
            let step = self.call(Repeat::Named, each_call, asked.clone()).await?;
            rows += step.removed;
            if !step.more {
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
        let asked = pb::GetTenantRequest { tenant: name(tenant)? };
        let shown = self.read(deadline, asked).await?;
        tenant_view(shown.tenant)
    }

    /// Returns up to `size_max` tenants (at most 1,000), from the beginning or from where the last
    /// page ended.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn list_tenants(
        &self,
        size_max: u32,
        page: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<TenantPage, Error> {
        let asked = pb::ListTenantsRequest {
            page_size: size_max,
            page_token: page.unwrap_or_default().to_owned(),
        };
        let listed = self.read(deadline, asked).await?;
        let tenants = listed.tenants.into_iter().map(|tenant| tenant_view(Some(tenant)));
        let next = Some(listed.next_page_token).filter(|token| !token.is_empty());
        Ok(TenantPage { tenants: tenants.collect::<Result<_, _>>()?, next })
    }

    /// Creates a new key and returns its number. Tokens under old keys stay valid.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn rotate_tenant_key(
        &self,
        tenant: impl IntoId<TenantId>,
        deadline: impl Into<Deadline>,
    ) -> Result<Kid, Error> {
        let tenant = name(tenant)?;
        let request_id = self.request_id()?;
        let asked = pb::RotateTenantKeyRequest { tenant, request_id, age_ms: 0 };
        let made = self.named(deadline, asked, |it| &mut it.age_ms).await?;
        u16::try_from(made.kid)
            .map(Kid)
            .map_err(|_| Error::protocol(format!("the key number {} is above 65535", made.kid)))
    }

    /// Marks a key as compromised. From then on, a replay of a token under this key revokes
    /// nothing.
    ///
    /// # Errors
    /// [`Error::Failed`] with `NOT_FOUND`, and the [common errors](Error#common-errors).
    pub async fn mark_key_compromised(
        &self,
        tenant: impl IntoId<TenantId>,
        kid: Kid,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let tenant = name(tenant)?;
        let request_id = self.request_id()?;
        let asked =
            pb::MarkKeyCompromisedRequest { tenant, request_id, kid: u32::from(kid.0), age_ms: 0 };
        self.named(deadline, asked, |it| &mut it.age_ms).await.map(|_| ())
    }

    /// Configures a kind of records: how reads treat expired records, for records that are put from
    /// now on, and whether misses are counted.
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

    /// Configures a kind like [`Admin::set_record_kind`], and declares whether its records are
    /// logins, which a logout of all users ends. With `None`, an earlier declaration stays.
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
        let tenant = name(tenant)?;
        let request_id = self.request_id()?;
        let kind = checked("kind", kind)?;
        let asked = pb::SetRecordKindRequest {
            tenant,
            request_id,
            age_ms: 0,
            kind: Some(jeton_wire::admin::record_kind(&kind, &settings, logins)),
        };
        self.named(deadline, asked, |it| &mut it.age_ms).await.map(|_| ())
    }

    /// Returns the kinds of records that were configured, shorter names first, at most 256.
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
        let asked = pb::ListRecordKindsRequest { tenant: name(tenant)? };
        let listed = self.read(deadline, asked).await?;
        let kinds = listed.kinds.iter().map(|listed| {
            let decoded = jeton_wire::admin::record_kind_from(listed);
            decoded.map(|(kind, settings)| (kind, settings, listed.logins))
        });
        let kinds = kinds.collect::<Result<_, _>>();
        kinds.map_err(Error::protocol)
    }

    /// Sends a mutation that has a request id, and updates the request's age for each attempt.
    fn named<M: Asks + Clone + 'static>(
        &self,
        deadline: impl Into<Deadline>,
        asked: M,
        age_ms: fn(&mut M) -> &mut u64,
    ) -> Calling<'_, M::Response> {
        self.stamped(Repeat::Named, deadline, move |stamp| {
            let mut asked = asked.clone();
            *age_ms(&mut asked) = stamp.age_ms;
            asked
        })
    }

    fn request_id(&self) -> Result<Bytes, Error> {
        Ok(Bytes::copy_from_slice(&self.client.new_request_id()?.0))
    }
}

fn name(tenant: impl IntoId<TenantId>) -> Result<String, Error> {
    checked("tenant", tenant).map(|tenant| tenant.as_str().to_owned())
}

fn tenant_view(tenant: Option<pb::Tenant>) -> Result<TenantView, Error> {
    let tenant = tenant.ok_or_else(|| Error::protocol("the response contains no tenant"))?;
    jeton_wire::admin::tenant_view(&tenant).map_err(Error::protocol)
}
