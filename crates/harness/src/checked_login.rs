//! Tests that a logout is visible at every node at once. After the logout call has returned, no
//! node may report the login as active, even if nodes answer from their own state (local checks).

use std::time::Duration;

use anyhow::Result;
use futures::future::{FutureExt as _, join_all, join3, select_ok, try_join};
use jeton_client::{
    Access, CapPolicy, CapScope, Claims, Client, Consistency, Consumption, Cut, FamilyCap, Issued,
    NewFamily, NewRecord, NewSession, RotateContext, Rotation, Step, SubjectId, Suspendable,
    Tenant, digest,
};

use crate::uphold;

/// Timeout for one call, long enough to span elections.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Lifetime of the test's records. It is longer than the test, so that no record expires.
const RECORD_LIFETIME: Duration = Duration::from_secs(3_600);
/// The record kind of web sessions. If local checks are enabled, each node answers reads of these
/// records from its own state.
const RECORD_KIND: &str = "web/session";
/// The credentials that are checked for each login.
const CREDENTIALS: [&str; 3] = ["access token", "session", "web session"];

/// A way to end a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogoutMethod {
    RevokeFamily,
    RevokeToken,
    /// Presents an already used refresh token.
    Reuse,
    /// Evicts the login by exceeding the user's limit of token families.
    Cap,
    /// Presents the authorization code a second time.
    ReplayCode,
    /// Revokes only the access token.
    DenyJti,
    EndSession,
    /// Revokes all logins of the user.
    LogOut,
    Erase,
    Suspend,
    /// Ends the session within a transaction.
    Transaction,
    /// Deletes only the web session.
    DeleteRecord,
}

impl LogoutMethod {
    /// All variants.
    pub const ALL: [Self; 12] = [
        Self::RevokeFamily,
        Self::RevokeToken,
        Self::Reuse,
        Self::Cap,
        Self::ReplayCode,
        Self::DenyJti,
        Self::EndSession,
        Self::LogOut,
        Self::Erase,
        Self::Suspend,
        Self::Transaction,
        Self::DeleteRecord,
    ];

    /// Returns which credentials stay active, as `[access token, session, web session]`.
    fn surviving_credentials(self) -> [bool; 3] {
        match self {
            Self::DenyJti => [false, true, true],
            Self::DeleteRecord => [true, true, false],
            Self::RevokeFamily | Self::RevokeToken | Self::Reuse | Self::Cap | Self::ReplayCode => {
                [false, true, false]
            }
            Self::EndSession | Self::LogOut | Self::Erase | Self::Suspend | Self::Transaction => {
                [false; 3]
            }
        }
    }
}

/// A user's access token, session and web session. The user's name is also used as the client id,
/// session id, `jti` and record key.
pub struct CheckedLogin {
    tenant: &'static str,
    name: String,
    method: LogoutMethod,
    issued: Issued,
}

impl CheckedLogin {
    /// Logs in a new user, whose login will later be ended by `method`.
    pub async fn new(
        client: &Client,
        tenant: &'static str,
        number: u64,
        method: LogoutMethod,
    ) -> Result<Self> {
        let store = client.tenant(tenant)?;
        let name = &*format!("checked-{number}");
        let record = |kind| NewRecord::new(kind, digest(name)).lifetime(RECORD_LIFETIME);

        let session = store.create_session(NewSession::new(name, name), CALL_TIMEOUT);
        try_join(session, store.put_record(record("code"), CALL_TIMEOUT)).await?;

        // Create the family from the authorization code, and rotate its first refresh token. The
        // test can later revoke the family by presenting the code or the spent token again.
        let new_family = NewFamily::new(name, name).session(name).grace(Duration::ZERO);
        let code = Consumption::new("code", digest(name));
        let issued = store.create_family(new_family.code(code), CALL_TIMEOUT).await?;
        store.rotate(&issued.token, RotateContext::new(name), CALL_TIMEOUT).await?;

        // The web session is bound to the family, and is revoked with it.
        store
            .put_record(record(RECORD_KIND).subject(name).family_root(issued.family), CALL_TIMEOUT)
            .await?;
        Ok(Self { tenant, name: name.to_owned(), method, issued })
    }

    /// Sends the logout through all `logout_clients` concurrently, so that most calls are
    /// duplicates. As soon as one call succeeds, checks the login at all `nodes`. Returns the
    /// number of checks that got a response within `timeout`.
    ///
    /// # Errors
    /// Fails if a response is incorrect, or with a [`jeton_client::Error`] if no call to end the
    /// login succeeded.
    pub async fn end_and_check(
        &self,
        logout_clients: &[Client],
        nodes: &[Client],
        timeout: Duration,
    ) -> Result<usize> {
        select_ok(logout_clients.iter().map(|client| self.end(client).boxed_local())).await?;

        let nodes = nodes.iter().map(|node| node.tenant(self.tenant));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let responses = join_all(nodes.iter().map(|node| self.check(node, timeout))).await;

        let Self { name, method, .. } = self;
        for (node, responses) in (1..).zip(&responses) {
            let surviving_credentials = method.surviving_credentials();
            for (index, credential) in CREDENTIALS.iter().enumerate() {
                // A missing response is not a violation.
                let Some(is_active) = responses[index] else { continue };
                let must_stay_active = surviving_credentials[index];
                let unexpected_state = if must_stay_active { "has ended" } else { "is active" };
                uphold!(
                    LocalChecks,
                    is_active == must_stay_active,
                    "after {method:?}, the {credential} of {name} {unexpected_state} at node {node}"
                );
            }
        }

        Ok(responses.iter().flatten().flatten().count())
    }

    async fn end(&self, client: &Client) -> Result<()> {
        let store = client.tenant(self.tenant)?;
        let name = &*self.name;
        let issued = &self.issued;

        match self.method {
            LogoutMethod::RevokeFamily => {
                store.revoke_family(issued.family, None, CALL_TIMEOUT).await?;
            }
            LogoutMethod::RevokeToken => {
                store.revoke_token(&issued.token, name, CALL_TIMEOUT).await?;
            }
            LogoutMethod::Reuse => {
                let present_token =
                    || store.rotate(&issued.token, RotateContext::new(name), CALL_TIMEOUT);
                let mut reuse = present_token().await?;
                // After all nodes restart, the cluster's clock may be behind. A request that waited
                // through the outage then seems to have been sent before the token was spent, and
                // is treated as a replay. Present the spent token again until the cluster treats it
                // as reuse.
                for _ in 0..CALL_TIMEOUT.as_secs() {
                    let Rotation::Replayed(_) = reuse else { break };
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    reuse = present_token().await?;
                }
                uphold!(
                    ReuseDetection,
                    matches!(reuse, Rotation::Refused(_)),
                    "a spent token gets {reuse:?}"
                );
            }
            LogoutMethod::Cap => {
                // A second family with a cap of one evicts the first family.
                let scope = CapScope::Subject;
                let policy = CapPolicy::EvictOldest;
                let new = NewFamily::new(name, name).cap(FamilyCap { max: 1, scope, policy });
                store.create_family(new, CALL_TIMEOUT).await?;
            }
            LogoutMethod::ReplayCode => {
                let replay = Consumption::new("code", digest(name)).revoke_on_replay();
                store.consume(replay, CALL_TIMEOUT).await?;
            }
            LogoutMethod::DenyJti => {
                store.revoke_access_token(name, name, None, CALL_TIMEOUT).await?;
            }
            LogoutMethod::EndSession => {
                store.end_session(name, None, CALL_TIMEOUT).await?;
            }
            LogoutMethod::LogOut => {
                store.revoke_where(Cut::of_subject(name), CALL_TIMEOUT).await?;
            }
            LogoutMethod::Erase => {
                client.admin().erase_subject(self.tenant, name, CALL_TIMEOUT).await?;
            }
            LogoutMethod::Suspend => {
                store
                    .suspend(Suspendable::Subject(SubjectId::new(name)?), None, CALL_TIMEOUT)
                    .await?;
            }
            LogoutMethod::Transaction => {
                store.transact().then(Step::end_session(name, None)).send(CALL_TIMEOUT).await?;
            }
            LogoutMethod::DeleteRecord => {
                store.delete_record(RECORD_KIND, digest(name), None, CALL_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    /// Returns whether each of the [`CREDENTIALS`] is active, or `None` if the node doesn't
    /// respond.
    async fn check(&self, node: &Tenant, timeout: Duration) -> [Option<bool>; 3] {
        let name = &*self.name;
        let consistency = Consistency::default();
        let claims = [Claims {
            subject: Some(name),
            client: Some(name),
            jti: Some(name),
            family: Some(self.issued.family),
            position: Some(self.issued.position),
            ..Claims::default()
        }];

        let (token, session, record) = join3(
            node.check_access(&claims, consistency, timeout),
            node.get_session(name, consistency, timeout),
            node.get_record(RECORD_KIND, digest(name), consistency, timeout),
        )
        .await;

        let responses = [
            token.map(|read| read.value == [Access::Active]),
            session.map(|read| read.value.dead.is_none()),
            record.map(|_| true),
        ];
        responses.map(|response| match response {
            Ok(is_active) => Some(is_active),
            Err(jeton_client::Error::Refused(_)) => Some(false),
            // The node gave no decision.
            Err(_) => None,
        })
    }
}
