//! Implements each method of ending a user's access.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::admin::{Identity, OauthClient};
use jeton_client::{
    ApiKey, CapPolicy, CapScope, ClientId, Consumption, Cut, FamilyCap, NewFamily, NewSession,
    OauthSecret, OpaqueRotation, OsEntropy, RotateContext, Rotation, SubjectId, Suspendable,
    digest,
};

use super::node::{Node, wait_until};
use super::table::{AccessKind, EndMethod};
use super::user::{User, opaque_token};
use crate::world::CALL_TIMEOUT;

/// The lifetime of logins, records and credentials that must expire during the test.
const SHORT_LIFETIME: Duration = Duration::from_secs(1);

impl User {
    /// Revokes, suspends, deletes or expires the user's access, as `method` specifies.
    pub async fn end_access(&mut self, node: &Node, method: EndMethod) -> Result<()> {
        let store = self.store(node)?;
        let admin = node.client().admin();
        let name = &*self.name.clone();
        let tenant = &*self.tenant.clone();
        let revoke = async |cut| store.revoke_where(cut, CALL_TIMEOUT).await.map(drop);
        let suspend = async |target| store.suspend(target, None, CALL_TIMEOUT).await.map(drop);

        match method {
            EndMethod::RevokeToken => {
                store.revoke_token(&self.token, name, CALL_TIMEOUT).await?;
                store.revoke_token(&self.opaque, name, CALL_TIMEOUT).await?;
            }
            EndMethod::RevokeFamily => {
                store.revoke_family(self.family, None, CALL_TIMEOUT).await?;
                store.revoke_family(self.opaque_family, None, CALL_TIMEOUT).await?;
            }
            EndMethod::Reuse => self.reuse_spent_tokens(node).await?,
            EndMethod::Cap => {
                let scope = CapScope::Subject;
                let policy = CapPolicy::EvictOldest;
                let new = NewFamily::new(name, name).cap(FamilyCap { max: 1, scope, policy });
                store.create_family(new, CALL_TIMEOUT).await?;
            }
            EndMethod::ReplayCode => {
                let replay = Consumption::new("exchanged", digest(name)).revoke_on_replay();
                store.consume(replay, CALL_TIMEOUT).await?;
            }
            EndMethod::DenyJti => {
                store
                    .revoke_access_token(name, name, Some(self.access_expires_at), CALL_TIMEOUT)
                    .await?;
            }
            EndMethod::EndSession => drop(store.end_session(name, None, CALL_TIMEOUT).await?),
            EndMethod::RevokeSubject => revoke(Cut::of_subject(name)).await?,
            EndMethod::RevokeClient => revoke(Cut::of_client(name)).await?,
            EndMethod::RevokeDevice => revoke(Cut::of_device(name)).await?,
            EndMethod::RevokeGrant => revoke(Cut::of_grant(name)).await?,
            EndMethod::RevokeAddress => revoke(Cut::of_whole_tenant().ip(self.address)).await?,
            EndMethod::LogOutAllUsers => {
                store.log_out_all_users(None, CALL_TIMEOUT).await?;
            }
            EndMethod::RevokeTenant => revoke(Cut::of_whole_tenant()).await?,
            EndMethod::Reauthenticate => {
                store.require_reauthentication(name, None, CALL_TIMEOUT).await?;
            }
            EndMethod::GlobalRevocation => {
                let request = format!("POST /t/{tenant}/oauth2/global-token-revocation");
                let body = format!(r#"{{"sub_id":{{"format":"opaque","id":"{name}"}}}}"#);
                let status = node.http(&request, node.key.reveal(), &body).await?;
                ensure!(status == 204, "Global Token Revocation returned {status}");
            }
            EndMethod::Erase => {
                admin.erase_subject(tenant, name, CALL_TIMEOUT).await?;
            }
            EndMethod::SuspendSubject => {
                suspend(Suspendable::Subject(SubjectId::new(name)?)).await?
            }
            EndMethod::SuspendClient => suspend(Suspendable::Client(ClientId::new(name)?)).await?,
            EndMethod::DeleteRecord => {
                for record in &self.records {
                    record.end(&store).await?;
                }
            }
            EndMethod::DeleteByIndex => {
                for record in &self.records {
                    store.delete_records(record.kind, digest(name), CALL_TIMEOUT).await?;
                }
            }
            EndMethod::DeleteKey => drop(self.redis(node, &["DEL", &self.redis_key()]).await?),
            EndMethod::Flush => drop(self.redis(node, &["FLUSHDB"]).await?),
            EndMethod::EndCredential => {
                let (identity, client) = self.without_credentials(node).await?;
                admin.set_identity(&identity, None, CALL_TIMEOUT).await?;
                admin.set_oauth_client(&client, None, CALL_TIMEOUT).await?;

                let streams = admin.streams(tenant, CALL_TIMEOUT).await?;
                let user_stream = streams.iter().find(|stream| stream.owner == identity.name);
                admin
                    .remove_stream(tenant, &user_stream.context("no stream")?.id, CALL_TIMEOUT)
                    .await?;
            }
            EndMethod::RemoveOwner => {
                let (identity, client) = self.without_credentials(node).await?;
                admin.remove_identity(&identity, CALL_TIMEOUT).await?;
                admin.remove_oauth_client(&client, CALL_TIMEOUT).await?;
            }
            EndMethod::Expire => {
                for record in &self.records {
                    store
                        .update_record(record.update().lifetime(SHORT_LIFETIME), CALL_TIMEOUT)
                        .await?;
                }
                self.redis(node, &["EXPIRE", &self.redis_key(), "1"]).await?;

                let records = self.records.iter().map(|record| record.access_kind);
                self.wait_for_expiry(node, records.chain([AccessKind::RedisSession])).await?;
            }
        }
        Ok(())
    }

    /// Rotates the native and the opaque token, and then presents the spent tokens again, which
    /// revokes both families.
    async fn reuse_spent_tokens(&mut self, node: &Node) -> Result<()> {
        let store = self.store(node)?;
        let context = RotateContext::new(&*self.name);
        let rotate_native = async || store.rotate(&self.token, context.clone(), CALL_TIMEOUT).await;
        let rotate_opaque = async |next| {
            store.rotate_opaque(&self.opaque, &next, context.clone(), CALL_TIMEOUT).await
        };

        let (Rotation::Rotated(new_native), OpaqueRotation::Rotated(new_opaque)) =
            (rotate_native().await?, rotate_opaque(opaque_token()?).await?)
        else {
            bail!("the tokens don't refresh");
        };

        // The families have no grace, so the second rotation with the same token is a reuse.
        rotate_native().await?;
        rotate_opaque(opaque_token()?).await?;
        (self.token, self.opaque) = (new_native.token, new_opaque.token);
        Ok(())
    }

    /// Gives the user a new session, tokens and credentials with a short lifetime, and waits until
    /// they have expired. The user's existing ones can't be made to expire, because their expiry
    /// time was fixed when they were created.
    pub async fn replace_with_expired(&mut self, node: &Node) -> Result<()> {
        let store = self.store(node)?;
        let admin = node.client().admin();
        let name = &*self.name;

        self.session = format!("{name}-short");
        store
            .create_session(
                NewSession::new(&*self.session, name).lifetime(SHORT_LIFETIME),
                CALL_TIMEOUT,
            )
            .await?;

        let new = NewFamily::new(name, name).lifetime(SHORT_LIFETIME);
        self.token = store.create_family(new.clone(), CALL_TIMEOUT).await?.token;
        self.opaque = store.create_opaque_family(new, &opaque_token()?, CALL_TIMEOUT).await?.token;

        let (identity, client) = self.without_credentials(node).await?;
        (self.key, self.secret) = (ApiKey::random(&OsEntropy)?, OauthSecret::random(&OsEntropy)?);
        let expires_at = || Some(node.time_in(SHORT_LIFETIME));
        admin.set_identity(&identity, Some((&self.key, expires_at())), CALL_TIMEOUT).await?;
        admin
            .set_oauth_client(&client, Some((self.secret.hash(), expires_at())), CALL_TIMEOUT)
            .await?;

        let logins = [AccessKind::Session, AccessKind::RefreshToken, AccessKind::OpaqueToken];
        self.wait_for_expiry(
            node,
            logins.into_iter().chain([AccessKind::ApiKey, AccessKind::ClientSecret]),
        )
        .await
    }

    async fn wait_for_expiry(
        &self,
        node: &Node,
        access_kinds: impl Iterator<Item = AccessKind>,
    ) -> Result<()> {
        for access_kind in access_kinds {
            let has_expired = async || Ok(!self.has_access(node, access_kind).await?);
            wait_until(&format!("{access_kind:?} expires"), has_expired).await?;
        }
        Ok(())
    }

    /// Returns the user's stored identity and OAuth client, without keys and secrets.
    async fn without_credentials(&self, node: &Node) -> Result<(Identity, OauthClient)> {
        let admin = node.client().admin();
        let mut identities = admin.identities(CALL_TIMEOUT).await?.into_iter();
        let mut identity =
            identities.find(|identity| identity.name == self.identity()).context("no identity")?;

        let mut clients = admin.oauth_clients(CALL_TIMEOUT).await?.into_iter();
        let belongs_to_user =
            |client: &OauthClient| client.tenant == self.tenant && client.id == self.name;
        let mut client = clients.find(belongs_to_user).context("no OAuth client")?;

        identity.keys.clear();
        client.secrets.clear();
        Ok((identity, client))
    }
}
