//! A test user who has every kind of token, session and credential, and the checks of whether each
//! of them is still accepted.
//!
//! The user's name also serves as the id of their OAuth client, device, session, grant and access
//! token (`jti`).

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::admin::{Identity, OauthClient};
use jeton_client::{
    Access, ApiKey, Check, Claims, Consistency, Consumption, Error, FamilyId, NewFamily, NewRecord,
    NewSession, OauthReach, OauthSecret, OpaqueRotation, OpaqueToken, OsEntropy, Position,
    RedisConnection, RefreshToken, Role, RotateContext, Rotation, SessionChange, StreamStatus,
    Tenant, Token, UnixMs, Validation, digest,
};
use jeton_core::reply::RedisReply;

use super::node::Node;
use super::records::Record;
use super::table::AccessKind;
use crate::restored_node::path_str;
use crate::world::CALL_TIMEOUT;

pub const DAY: Duration = Duration::from_secs(86_400);
/// The lifetime of records and access tokens, and of logins unless a test needs a shorter one.
pub const LIFETIME: Duration = Duration::from_secs(20 * 86_400);

pub struct User {
    pub tenant: String,
    pub name: String,
    pub address: &'static str,
    pub session: String,
    pub family: FamilyId,
    pub token: RefreshToken,
    pub opaque_family: FamilyId,
    pub opaque: OpaqueToken,
    /// The position at which the user's access token was issued.
    access_position: Position,
    pub access_expires_at: UnixMs,
    pub records: Vec<Record>,
    pub key: ApiKey,
    pub secret: OauthSecret,
}

/// Maps a refusal to `None`, and passes other errors on.
pub fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>> {
    match result {
        Err(Error::Refused(_)) => Ok(None),
        result => Ok(Some(result?)),
    }
}

pub fn opaque_token() -> Result<OpaqueToken> {
    Ok(OpaqueToken::new(&format!("opaque-{:032x}", rand::random::<u128>()))?)
}

impl User {
    /// Creates a user who has every kind of token, session and credential that the test covers. The
    /// user's session and families expire after `lifetime`.
    pub async fn log_in(
        node: &Node,
        tenant: &str,
        name: &str,
        address: &'static str,
        lifetime: Duration,
    ) -> Result<Self> {
        let store = node.client().tenant(tenant)?;
        let session = NewSession::new(name, name).device(name).attribute("ip", address);
        let session = store.create_session(session.lifetime(lifetime).idle(lifetime), CALL_TIMEOUT);
        let origin = session.await?.position;

        // Create an opaque and a native family. The native one consumes an authorization code.
        let code = NewRecord::new("exchanged", digest(name)).grant(name).lifetime(LIFETIME);
        store.put_record(code, CALL_TIMEOUT).await?;
        let new_family =
            NewFamily::new(name, name).device(name).session(name).grant(name).ip(address);
        let new_family = new_family.lifetime(lifetime).idle(lifetime).grace(Duration::ZERO);
        let new_family = new_family.authenticated_at(origin);
        let opaque_family =
            store.create_opaque_family(new_family.clone(), &opaque_token()?, CALL_TIMEOUT).await?;
        let code = Consumption::new("exchanged", digest(name));
        let native_family = store.create_family(new_family.code(code), CALL_TIMEOUT).await?;

        let mut user = Self {
            tenant: tenant.to_owned(),
            name: name.to_owned(),
            address,
            session: name.to_owned(),
            family: native_family.family,
            token: native_family.token,
            opaque_family: opaque_family.family,
            opaque: opaque_family.token,
            access_position: native_family.position,
            access_expires_at: node.time_in(LIFETIME),
            records: Vec::new(),
            key: ApiKey::random(&OsEntropy)?,
            secret: OauthSecret::random(&OsEntropy)?,
        };

        for access_kind in AccessKind::ALL {
            let record = Record::create(&store, &user, *access_kind).await?;
            user.records.extend(record);
        }
        ensure!(user.save_in_redis(node).await?, "Redis has refused a session");
        user.create_credentials(node).await?;
        Ok(user)
    }

    /// Creates an API key, an OAuth client secret and a Shared Signals stream for the user.
    async fn create_credentials(&self, node: &Node) -> Result<()> {
        let admin = node.client().admin();
        let mut identity = Identity::new(self.identity());
        identity.grant(Role::ResourceServer, Some(self.store(node)?.id().clone()));
        admin.set_identity(&identity, Some((&self.key, None)), CALL_TIMEOUT).await?;

        let mut client = OauthClient::new(&self.tenant, &self.name);
        client.introspect = OauthReach::Own;
        admin.set_oauth_client(&client, Some((self.secret.hash(), None)), CALL_TIMEOUT).await?;

        let request = format!("POST /t/{}/ssf/stream", self.tenant);
        let status = node.http(&request, self.key.reveal(), "{}").await?;
        ensure!(status == 201, "a stream was not created: {status}");
        Ok(())
    }

    /// Imports the user's opaque token and `other` from a CSV file, as in a migration from another
    /// token store.
    pub async fn import(&self, node: &Node, other: &OpaqueToken, issued_at_ms: u64) -> Result<()> {
        let Self { tenant, name, address, opaque, .. } = self;
        let row = |token: &OpaqueToken| {
            format!("{},{name},{name},{name},{address},{issued_at_ms}", token.expose())
        };
        let header = "token,subject,client,device,attribute.ip,issued_at";
        let file = node.file(&format!("{}.csv", self.identity()));
        std::fs::write(&file, [header, &row(opaque), &row(other)].join("\n"))?;

        let args = ["token", "import", path_str(&file), "--tenant", tenant, "--lifetime", "1d"];
        node.command(&args).await.map(drop)
    }

    pub fn identity(&self) -> String {
        format!("{}-of-{}", self.name, self.tenant)
    }

    pub fn store(&self, node: &Node) -> Result<Tenant> {
        Ok(node.client().tenant(&*self.tenant)?)
    }

    pub async fn redis(&self, node: &Node, command: &[&str]) -> Result<RedisReply> {
        let mut redis = RedisConnection::log_in(&node.config(), self.store(node)?.id()).await?;
        redis.ask(&[command.to_vec()]).await?.pop().context("no reply")
    }

    async fn save_in_redis(&self, node: &Node) -> Result<bool> {
        let value = format!(r#"{{"cookie":{{}},"userId":"{}"}}"#, self.name);
        Ok(self.redis(node, &["SET", &self.redis_key(), &value]).await? == RedisReply::Ok)
    }

    pub fn redis_key(&self) -> String {
        // If the subject is a whole segment of a key's name, as in `sess:alice`, a logout blocks
        // writes to that key for only ten seconds. The prefix `of-` avoids that case, so that
        // writes stay blocked.
        format!("sess:of-{}", self.name)
    }

    fn record(&self, access_kind: AccessKind) -> Result<&Record> {
        self.records
            .iter()
            .find(|record| record.access_kind == access_kind)
            .context("this kind of access is not stored in a record")
    }

    /// Returns whether the user's token, session or credential of the kind `access_kind` is
    /// currently accepted.
    pub async fn has_access(&self, node: &Node, access_kind: AccessKind) -> Result<bool> {
        let store = self.store(node)?;
        let name = Some(&*self.name);

        Ok(match access_kind {
            AccessKind::RefreshToken => is_active(&store, &self.token).await?,
            AccessKind::OpaqueToken => is_active(&store, &self.opaque).await?,
            AccessKind::Session => {
                let read =
                    store.get_session(&*self.session, Consistency::Linearizable, CALL_TIMEOUT);
                unless_refused(read.await)?.is_some_and(|read| read.value.dead.is_none())
            }
            AccessKind::AccessToken => {
                let claims = [Claims {
                    subject: name,
                    client: name,
                    device: name,
                    session: name,
                    jti: name,
                    family: Some(self.family),
                    position: Some(self.access_position),
                    ..Claims::default()
                }];
                let read =
                    store.check_access(&claims, Consistency::Linearizable, CALL_TIMEOUT).await?;
                read.value == [Access::Active]
                    && node.time_in(Duration::ZERO) < self.access_expires_at
            }
            AccessKind::RedisSession => {
                match self.redis(node, &["GET", &self.redis_key()]).await? {
                    RedisReply::Text(_) => true,
                    RedisReply::Nil => false,
                    other => bail!("GET returned {other:?}"),
                }
            }
            AccessKind::ApiKey => {
                let body =
                    format!(r#"{{"tenant":"{}","tokens":[{{"subject":"a"}}]}}"#, self.tenant);
                let request = "POST /v1/RevocationService/CheckAccess";
                is_authenticated(node.http(request, self.key.reveal(), &body).await?)?
            }
            AccessKind::ClientSecret => {
                let request = format!("POST /t/{}/oauth2/introspect", self.tenant);
                let id = &self.name;
                let secret = self.secret.reveal();
                let form = format!("token=unknown&client_id={id}&client_secret={secret}");
                is_authenticated(node.http(&request, "", &form).await?)?
            }
            AccessKind::Stream => {
                let streams = node.client().admin().streams(&self.tenant, CALL_TIMEOUT).await?;
                let mut user_streams =
                    streams.iter().filter(|stream| stream.owner == self.identity());
                user_streams.any(|stream| {
                    stream.status == StreamStatus::Enabled && stream.problem.is_none()
                })
            }
            AccessKind::NewLogin => {
                let new = NewFamily::new(&*self.name, &*self.name).lifetime(DAY);
                unless_refused(store.create_family(new, CALL_TIMEOUT).await)?.is_some()
            }
            record => self.record(record)?.grants_access(&store).await?,
        })
    }

    /// Imitates the final write of a request that began before the user's access ended, such as
    /// saving a session. Returns whether the write was accepted or has made `access_kind` valid
    /// again.
    pub async fn write_late(&self, node: &Node, access_kind: AccessKind) -> Result<bool> {
        let store = self.store(node)?;
        let context = RotateContext::new(&*self.name);

        let is_accepted = match access_kind {
            AccessKind::RefreshToken => {
                let rotated = store.rotate(&self.token, context, CALL_TIMEOUT).await?;
                !matches!(rotated, Rotation::Refused(_))
            }
            AccessKind::OpaqueToken => {
                let rotated = store
                    .rotate_opaque(&self.opaque, &opaque_token()?, context, CALL_TIMEOUT)
                    .await?;
                !matches!(rotated, OpaqueRotation::Refused(_))
            }
            AccessKind::Session => {
                let touch =
                    store.touch_session(&*self.session, SessionChange::none(), CALL_TIMEOUT);
                let session_bound_family =
                    NewFamily::new(&*self.name, "late").session(&*self.session);
                unless_refused(touch.await)?.is_some()
                    || unless_refused(
                        store.create_family(session_bound_family, CALL_TIMEOUT).await,
                    )?
                    .is_some()
            }
            // After a logout, the node ignores a `SET` of the session's key but still returns OK,
            // so that the application sees no error. Only the read below shows whether the `SET`
            // took effect.
            AccessKind::RedisSession => self.save_in_redis(node).await.map(|_| false)?,
            // No request saves these kinds of access again when it finishes, so there is no late
            // write to test.
            AccessKind::AccessToken
            | AccessKind::ApiKey
            | AccessKind::ClientSecret
            | AccessKind::Stream
            | AccessKind::NewLogin => return Ok(false),
            record => self.record(record)?.write_late(&store).await?,
        };

        Ok(is_accepted || self.has_access(node, access_kind).await?)
    }
}

pub async fn is_active(store: &Tenant, token: &impl Token) -> Result<bool> {
    Ok(matches!(store.validate(token, Check::new(), CALL_TIMEOUT).await?, Validation::Active(_)))
}

fn is_authenticated(status: u16) -> Result<bool> {
    ensure!([200, 401].contains(&status), "unexpected HTTP status {status}");
    Ok(status == 200)
}
