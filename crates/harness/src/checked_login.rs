//! A login that resource servers check at every node. Once a call that ends it has returned, no
//! check may find it active, whether or not the nodes check locally.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{FutureExt as _, join_all, join3, select_ok, try_join};
use jeton_client::{
    Access, CapPolicy, CapScope, Claims, Client, Consistency, Consumption, Cut, FamilyCap, Issued,
    NewFamily, NewRecord, NewSession, RotateContext, Rotation, Step, SubjectId, Suspendable,
    Tenant, digest,
};

/// Timeout for one call, long enough to span elections.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longer than the test, so that nothing ends by itself.
const LIFETIME: Duration = Duration::from_secs(3_600);
/// A kind of records that local checks cover.
const KIND: &str = "web/session";
/// The credentials that are checked for each login.
const THINGS: [&str; 3] = ["access token", "session", "web session"];

/// A way to end a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    RevokeFamily,
    RevokeToken,
    Reuse,
    Cap,
    ReplayCode,
    DenyJti,
    EndSession,
    LogOut,
    Erase,
    Suspend,
    Transaction,
    DeleteRecord,
}

impl Way {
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

    /// Returns which of the [`CREDENTIALS`] stay active.
    fn spares(self) -> [bool; 3] {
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

/// A user's access token, session and web session. The user's name also serves as all their ids.
pub struct CheckedLogin {
    tenant: &'static str,
    name: String,
    way: Way,
    first: Issued,
}

impl CheckedLogin {
    /// Logs in a new user, whose login will later be ended by `method`.
    pub async fn new(at: &Client, tenant: &'static str, number: u64, way: Way) -> Result<Self> {
        let store = at.tenant(tenant)?;
        let name = &*format!("checked-{number}");
        let record = |kind| NewRecord::new(kind, digest(name)).lifetime(LIFETIME);
        let session = store.create_session(NewSession::new(name, name), PATIENCE);
        try_join(session, store.put_record(record("code"), PATIENCE)).await?;
        let new = NewFamily::new(name, name).session(name).grace(Duration::ZERO);
        let code = Consumption::new("code", digest(name));
        let first = store.create_family(new.code(code), PATIENCE).await?;
        store.rotate(&first.token, RotateContext::new(name), PATIENCE).await?;
        store.put_record(record(KIND).subject(name).family_root(first.family), PATIENCE).await?;
        Ok(Self { tenant, name: name.to_owned(), way, first })
    }

    /// Ends the login through all `enders` concurrently, so that most calls are duplicates. As soon
    /// as the first call returns, checks the login at all `nodes`. Returns the number of responses
    /// that arrived within `timeout`.
    ///
    /// # Errors
    /// Fails if a response is incorrect, or with a [`jeton_client::Error`] if no call to end the
    /// login succeeded.
    pub async fn end_and_check(
        &self,
        enders: &[Client],
        nodes: &[Client],
        within: Duration,
    ) -> Result<usize> {
        select_ok(enders.iter().map(|ender| self.end(ender).boxed_local())).await?;
        let nodes = nodes.iter().map(|node| node.tenant(self.tenant));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let answers = join_all(nodes.iter().map(|node| self.check(node, within))).await;
        let Self { name, way, .. } = self;
        for (node, answers) in (1..).zip(&answers) {
            for ((thing, is_spared), answer) in THINGS.iter().zip(way.spares()).zip(answers) {
                let is = if is_spared { "has ended" } else { "is active" };
                ensure!(
                    *answer != Some(!is_spared),
                    "after {way:?}, the {thing} of {name} {is} at node {node}"
                );
            }
        }
        Ok(answers.iter().flatten().flatten().count())
    }

    async fn end(&self, at: &Client) -> Result<()> {
        let store = at.tenant(self.tenant)?;
        let name = &*self.name;
        let first = &self.first;
        match self.way {
            Way::RevokeFamily => _ = store.revoke_family(first.family, None, PATIENCE).await?,
            Way::RevokeToken => _ = store.revoke_token(&first.token, name, PATIENCE).await?,
            Way::Reuse => {
                let present = || store.rotate(&first.token, RotateContext::new(name), PATIENCE);
                let mut reuse = present().await?;
                // After all nodes restart, the cluster may use a clock that is behind. A request
                // that waited through the outage then seems older than the rotation.
                for _ in 0..PATIENCE.as_secs() {
                    let Rotation::Replayed(_) = reuse else { break };
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    reuse = present().await?;
                }
                ensure!(matches!(reuse, Rotation::Refused(_)), "a spent token gets {reuse:?}");
            }
            Way::Cap => {
                let scope = CapScope::Subject;
                let policy = CapPolicy::EvictOldest;
                let new = NewFamily::new(name, name).cap(FamilyCap { max: 1, scope, policy });
                store.create_family(new, PATIENCE).await?;
            }
            Way::ReplayCode => {
                let again = Consumption::new("code", digest(name)).revoke_on_replay();
                store.consume(again, PATIENCE).await?;
            }
            Way::DenyJti => _ = store.revoke_access_token(name, name, None, PATIENCE).await?,
            Way::EndSession => _ = store.end_session(name, None, PATIENCE).await?,
            Way::LogOut => _ = store.revoke_where(Cut::of_subject(name), PATIENCE).await?,
            Way::Erase => _ = at.admin().erase_subject(self.tenant, name, PATIENCE).await?,
            Way::Suspend => {
                store.suspend(Suspendable::Subject(SubjectId::new(name)?), None, PATIENCE).await?;
            }
            Way::Transaction => {
                store.transact().then(Step::end_session(name, None)).send(PATIENCE).await?;
            }
            Way::DeleteRecord => {
                _ = store.delete_record(KIND, digest(name), None, PATIENCE).await?
            }
        }
        Ok(())
    }

    /// Returns whether each of the [`CREDENTIALS`] is active, or `None` if the node doesn't
    /// respond.
    async fn check(&self, node: &Tenant, within: Duration) -> [Option<bool>; 3] {
        let name = &*self.name;
        let usual = Consistency::default();
        let claims = [Claims {
            subject: Some(name),
            client: Some(name),
            jti: Some(name),
            family: Some(self.first.family),
            position: Some(self.first.position),
            ..Claims::default()
        }];
        let (token, session, record) = join3(
            node.check_access(&claims, usual, within),
            node.get_session(name, usual, within),
            node.get_record(KIND, digest(name), usual, within),
        )
        .await;
        let answers = [
            token.map(|read| read.value == [Access::Active]),
            session.map(|read| read.value.dead.is_none()),
            record.map(|_| true),
        ];
        answers.map(|answer| answer.map_or_else(|error| error.refusal().map(|_| false), Some))
    }
}
