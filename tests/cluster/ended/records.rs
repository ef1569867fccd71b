//! Imitates how the adapters in `packages/` use records: how they create them, remove them at a
//! logout, and write them back at the end of a request.

use anyhow::Result;
use jeton_client::{
    Consistency, Consumed, Consumption, NewRecord, Position, RecordUpdate, Tenant, digest,
};

use super::table::AccessKind;
use super::user::{LIFETIME, User, unless_refused};
use crate::world::CALL_TIMEOUT;

/// A record that an adapter has stored. It also holds the data with which the test imitates a
/// request that saves the record again after a logout.
pub struct Record {
    pub access_kind: AccessKind,
    pub kind: &'static str,
    new: NewRecord,
    name: String,
    created: Position,
}

impl Record {
    /// Creates the record for `access_kind`. Returns `None` if that kind is not stored in a record.
    pub async fn create(
        tenant: &Tenant,
        user: &User,
        access_kind: AccessKind,
    ) -> Result<Option<Self>> {
        let name = user.name.as_str();
        let permanent_record = |kind| (kind, NewRecord::new(kind, digest(name)).value("sealed"));
        let expiring_record = |kind| (kind, permanent_record(kind).1.lifetime(LIFETIME));
        let user_record = |kind| (kind, expiring_record(kind).1.subject(name));
        let login_record =
            |kind| (kind, user_record(kind).1.device(name).login(Some(user.address)));
        let bound_record =
            |kind| user_record(kind).1.client(name).device(name).session(name).grant(name);

        let (kind, new) = match access_kind {
            AccessKind::Code => ("code", bound_record("code")),
            AccessKind::ReferenceToken => {
                ("token", bound_record("token").family_root(user.family).index_key(digest(name)))
            }
            AccessKind::PythonSession => login_record("web/session"),
            AccessKind::KeycloakSession => user_record("keycloak"),
            AccessKind::AuthJsSession => login_record("auth-js:session"),
            AccessKind::VaultEntry => user_record("vault"),
            AccessKind::ExpressSession => ("session", permanent_record("session").1.idle(LIFETIME)),
            AccessKind::BetterAuthSession => expiring_record("better-auth"),
            AccessKind::LastingRecord => {
                ("client", permanent_record("client").1.index_key(digest(name)))
            }
            _ => return Ok(None),
        };

        let created = tenant.put_record(new.clone(), CALL_TIMEOUT).await?.position;
        Ok(Some(Self { access_kind, kind, new, name: name.to_owned(), created }))
    }

    pub fn update(&self) -> RecordUpdate {
        RecordUpdate::new(self.kind, digest(&self.name))
    }

    pub async fn grants_access(&self, tenant: &Tenant) -> Result<bool> {
        let read = tenant.get_record(
            self.kind,
            digest(&self.name),
            Consistency::Linearizable,
            CALL_TIMEOUT,
        );
        Ok(unless_refused(read.await)?.is_some_and(|read| read.value.consumed_at.is_none()))
    }

    /// Removes the record in the same way as the imitated adapter does at a logout. Some adapters
    /// save a session at the end of a request without checking that it still exists. Those adapters
    /// consume the record instead of deleting it, because a consumed record blocks later writes to
    /// its key.
    pub async fn end(&self, tenant: &Tenant) -> Result<()> {
        match self.access_kind {
            AccessKind::Code
            | AccessKind::AuthJsSession
            | AccessKind::ExpressSession
            | AccessKind::BetterAuthSession => self.consume(tenant).await?,
            _ => tenant.delete_record(self.kind, digest(&self.name), None, CALL_TIMEOUT).await?,
        };
        Ok(())
    }

    async fn consume(&self, tenant: &Tenant) -> Result<bool> {
        let consumed =
            tenant.consume(Consumption::new(self.kind, digest(&self.name)), CALL_TIMEOUT);
        Ok(matches!(unless_refused(consumed.await)?, Some(Consumed::First { .. })))
    }

    /// Writes the record back, like a request that read it before the logout. Returns whether the
    /// node accepted the write.
    pub async fn write_late(&self, tenant: &Tenant) -> Result<bool> {
        let new = match self.access_kind {
            AccessKind::Code => return self.consume(tenant).await,
            AccessKind::PythonSession => self.new.clone().at_version(1),
            AccessKind::KeycloakSession => self.new.clone().at_version(1).created_at(self.created),
            AccessKind::AuthJsSession
            | AccessKind::ExpressSession
            | AccessKind::BetterAuthSession => self.new.clone().authenticated_at(self.created),
            _ => {
                let update = self.update().value("late").lifetime(LIFETIME);
                return Ok(
                    unless_refused(tenant.update_record(update, CALL_TIMEOUT).await)?.is_some()
                );
            }
        };

        Ok(unless_refused(tenant.put_record(new, CALL_TIMEOUT).await)?.is_some())
    }
}
