//! Implements each method of ending a user's access.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::admin::{Identity, OauthClient};
use jeton_client::{
    ApiKey, CapPolicy, CapScope, ClientId, Consumption, Cut, FamilyCap, NewFamily, NewSession,
    OauthSecret, OpaqueRotation, OsEntropy, RotateContext, Rotation, SubjectId, Suspendable,
    digest,
};

use super::node::{Node, until};
use super::table::{Thing, Way};
use super::user::{User, opaque_token};
use crate::world::PATIENCE;

/// The lifetime of logins, records and credentials that must expire during the test.
const SHORT: Duration = Duration::from_secs(1);

impl User {
    pub async fn end(&mut self, node: &Node, way: Way) -> Result<()> {
        let store = self.store(node)?;
        let admin = node.client().admin();
        let name = &*self.name.clone();
        let tenant = &*self.tenant.clone();
        let revoke = async |cut| store.revoke_where(cut, PATIENCE).await.map(drop);
        let suspend = async |what| store.suspend(what, None, PATIENCE).await.map(drop);
        match way {
            Way::RevokeToken => {
                store.revoke_token(&self.token, name, PATIENCE).await?;
                store.revoke_token(&self.opaque, name, PATIENCE).await?;
            }
            Way::RevokeFamily => {
                store.revoke_family(self.family, None, PATIENCE).await?;
                store.revoke_family(self.opaque_family, None, PATIENCE).await?;
            }
            Way::Reuse => self.reuse(node).await?,
            Way::Cap => {
                let scope = CapScope::Subject;
                let policy = CapPolicy::EvictOldest;
                let new = NewFamily::new(name, name).cap(FamilyCap { max: 1, scope, policy });
                store.create_family(new, PATIENCE).await?;
            }
            Way::ReplayCode => {
                let again = Consumption::new("exchanged", digest(name)).revoke_on_replay();
                store.consume(again, PATIENCE).await?;
            }
            Way::DenyJti => {
                store.revoke_access_token(name, name, Some(self.access_ends), PATIENCE).await?;
            }
            Way::EndSession => drop(store.end_session(name, None, PATIENCE).await?),
            Way::RevokeSubject => revoke(Cut::of_subject(name)).await?,
            Way::RevokeClient => revoke(Cut::of_client(name)).await?,
            Way::RevokeDevice => revoke(Cut::of_device(name)).await?,
            Way::RevokeGrant => revoke(Cut::of_grant(name)).await?,
            Way::RevokeAddress => revoke(Cut::of_whole_tenant().ip(self.address)).await?,
            Way::LogOutAllUsers => {
                store.log_out_all_users(None, PATIENCE).await?;
            }
            Way::RevokeTenant => revoke(Cut::of_whole_tenant()).await?,
            Way::Reauthenticate => {
                store.require_reauthentication(name, None, PATIENCE).await?;
            }
            Way::GlobalRevocation => {
                let request = format!("POST /t/{tenant}/oauth2/global-token-revocation");
                let body = format!(r#"{{"sub_id":{{"format":"opaque","id":"{name}"}}}}"#);
                let status = node.http(&request, node.key.reveal(), &body).await?;
                ensure!(status == 204, "Global Token Revocation has answered {status}");
            }
            Way::Erase => {
                admin.erase_subject(tenant, name, PATIENCE).await?;
            }
            Way::SuspendSubject => suspend(Suspendable::Subject(SubjectId::new(name)?)).await?,
            Way::SuspendClient => suspend(Suspendable::Client(ClientId::new(name)?)).await?,
            Way::DeleteRecord => {
                for record in &self.records {
                    record.end(&store).await?;
                }
            }
            Way::DeleteByIndex => {
                for record in &self.records {
                    store.delete_records(record.kind, digest(name), PATIENCE).await?;
                }
            }
            Way::DeleteKey => drop(self.redis(node, &["DEL", &self.redis_key()]).await?),
            Way::Flush => drop(self.redis(node, &["FLUSHDB"]).await?),
            Way::EndCredential => {
                let (identity, client) = self.without_credentials(node).await?;
                admin.set_identity(&identity, None, PATIENCE).await?;
                admin.set_oauth_client(&client, None, PATIENCE).await?;
                let streams = admin.streams(tenant, PATIENCE).await?;
                let own = streams.iter().find(|stream| stream.owner == identity.name);
                admin.remove_stream(tenant, &own.context("a stream")?.id, PATIENCE).await?;
            }
            Way::RemoveOwner => {
                let (identity, client) = self.without_credentials(node).await?;
                admin.remove_identity(&identity, PATIENCE).await?;
                admin.remove_oauth_client(&client, PATIENCE).await?;
            }
            Way::Expire => {
                for record in &self.records {
                    store.update_record(record.update().lifetime(SHORT), PATIENCE).await?;
                }
                self.redis(node, &["EXPIRE", &self.redis_key(), "1"]).await?;
                let records = self.records.iter().map(|record| record.thing);
                self.until_expired(node, records.chain([Thing::RedisSession])).await?;
            }
        }
        Ok(())
    }

    /// Refreshes both tokens, and presents the spent ones again.
    async fn reuse(&mut self, node: &Node) -> Result<()> {
        let store = self.store(node)?;
        let own = RotateContext::new(&*self.name);
        let native = async || store.rotate(&self.token, own.clone(), PATIENCE).await;
        let opaque =
            async |next| store.rotate_opaque(&self.opaque, &next, own.clone(), PATIENCE).await;
        let (Rotation::Rotated(new), OpaqueRotation::Rotated(new_opaque)) =
            (native().await?, opaque(opaque_token()?).await?)
        else {
            bail!("the tokens don't refresh");
        };
        native().await?;
        opaque(opaque_token()?).await?;
        (self.token, self.opaque) = (new.token, new_opaque.token);
        Ok(())
    }

    /// Replaces the logins and credentials whose expiry is fixed at creation with short-lived ones,
    /// and waits until they expire.
    pub async fn expire_from_the_start(&mut self, node: &Node) -> Result<()> {
        let store = self.store(node)?;
        let admin = node.client().admin();
        let name = &*self.name;
        self.session = format!("{name}-short");
        store
            .create_session(NewSession::new(&*self.session, name).lifetime(SHORT), PATIENCE)
            .await?;
        let new = NewFamily::new(name, name).lifetime(SHORT);
        self.token = store.create_family(new.clone(), PATIENCE).await?.token;
        self.opaque = store.create_opaque_family(new, &opaque_token()?, PATIENCE).await?.token;
        let (identity, client) = self.without_credentials(node).await?;
        (self.key, self.secret) = (ApiKey::random(&OsEntropy)?, OauthSecret::random(&OsEntropy)?);
        let end = || Some(node.time_in(SHORT));
        admin.set_identity(&identity, Some((&self.key, end())), PATIENCE).await?;
        admin.set_oauth_client(&client, Some((self.secret.hash(), end())), PATIENCE).await?;
        let logins = [Thing::Session, Thing::RefreshToken, Thing::OpaqueToken];
        self.until_expired(node, logins.into_iter().chain([Thing::ApiKey, Thing::ClientSecret]))
            .await
    }

    async fn until_expired(&self, node: &Node, things: impl Iterator<Item = Thing>) -> Result<()> {
        for thing in things {
            let has_expired = async || Ok(!self.tries(node, thing).await?);
            until(&format!("{thing:?} expires"), has_expired).await?;
        }
        Ok(())
    }

    /// Returns the user's stored identity and OAuth client, without keys and secrets.
    async fn without_credentials(&self, node: &Node) -> Result<(Identity, OauthClient)> {
        let admin = node.client().admin();
        let mut identities = admin.identities(PATIENCE).await?.into_iter();
        let mut identity =
            identities.find(|it| it.name == self.identity()).context("an identity")?;
        let mut clients = admin.oauth_clients(PATIENCE).await?.into_iter();
        let is_own = |it: &OauthClient| it.tenant == self.tenant && it.id == self.name;
        let mut client = clients.find(is_own).context("a client")?;
        identity.keys.clear();
        client.secrets.clear();
        Ok((identity, client))
    }
}
