//! Records, as the adapters in `packages/` create them, end them, and save them after a request.

use anyhow::Result;
use jeton_client::{
    Consistency, Consumed, Consumption, NewRecord, Position, RecordUpdate, Tenant, digest,
};

use super::table::Thing;
use super::user::{LIFETIME, User, unless_refused};
use crate::world::PATIENCE;

/// A record that a request has read.
pub struct Record {
    pub thing: Thing,
    pub kind: &'static str,
    new: NewRecord,
    name: String,
    created: Position,
}

impl Record {
    /// Creates the record for `access_kind`. Returns `None` if that kind is not stored in a record.
    pub async fn create(tenant: &Tenant, user: &User, thing: Thing) -> Result<Option<Self>> {
        let name = user.name.as_str();
        let lasting = |kind| (kind, NewRecord::new(kind, digest(name)).value("sealed"));
        let ending = |kind| (kind, lasting(kind).1.lifetime(LIFETIME));
        let of_user = |kind| (kind, ending(kind).1.subject(name));
        let of_login = |kind| of_user(kind).1.client(name).device(name).session(name).grant(name);
        let (kind, new) = match thing {
            Thing::Code => ("code", of_login("code")),
            Thing::ReferenceToken => {
                ("token", of_login("token").family_root(user.family).index_key(digest(name)))
            }
            Thing::PythonSession => of_user("web/session"),
            Thing::KeycloakSession => of_user("keycloak"),
            Thing::AuthJsSession => of_user("auth-js:session"),
            Thing::VaultEntry => of_user("vault"),
            Thing::ExpressSession => ("session", lasting("session").1.idle(LIFETIME)),
            Thing::BetterAuthSession => ending("better-auth"),
            Thing::LastingRecord => ("client", lasting("client").1.index_key(digest(name))),
            _ => return Ok(None),
        };
        let created = tenant.put_record(new.clone(), PATIENCE).await?.position;
        Ok(Some(Self { thing, kind, new, name: name.to_owned(), created }))
    }

    pub fn update(&self) -> RecordUpdate {
        RecordUpdate::new(self.kind, digest(&self.name))
    }

    pub async fn works(&self, tenant: &Tenant) -> Result<bool> {
        let read =
            tenant.get_record(self.kind, digest(&self.name), Consistency::Linearizable, PATIENCE);
        Ok(unless_refused(read.await)?.is_some_and(|read| read.value.consumed_at.is_none()))
    }

    /// Logs out. Adapters that save without a condition consume the record, which uses up its key.
    pub async fn end(&self, tenant: &Tenant) -> Result<()> {
        match self.thing {
            Thing::Code
            | Thing::AuthJsSession
            | Thing::ExpressSession
            | Thing::BetterAuthSession => self.consume(tenant).await?,
            _ => tenant.delete_record(self.kind, digest(&self.name), None, PATIENCE).await?,
        };
        Ok(())
    }

    async fn consume(&self, tenant: &Tenant) -> Result<bool> {
        let consumed = tenant.consume(Consumption::new(self.kind, digest(&self.name)), PATIENCE);
        Ok(matches!(unless_refused(consumed.await)?, Some(Consumed::First { .. })))
    }

    /// Finishes a request that has read the record. Returns whether the store has accepted it.
    pub async fn write_late(&self, tenant: &Tenant) -> Result<bool> {
        let new = match self.thing {
            Thing::Code => return self.consume(tenant).await,
            Thing::PythonSession => self.new.clone().at_version(1),
            Thing::KeycloakSession => self.new.clone().at_version(1).created_at(self.created),
            Thing::AuthJsSession | Thing::ExpressSession | Thing::BetterAuthSession => {
                self.new.clone().authenticated_at(self.created)
            }
            _ => {
                let update = self.update().value("late").lifetime(LIFETIME);
                return Ok(unless_refused(tenant.update_record(update, PATIENCE).await)?.is_some());
            }
        };
        Ok(unless_refused(tenant.put_record(new, PATIENCE).await)?.is_some())
    }
}
