//! The client. Create one for the whole process. It is cheap to clone.

pub(crate) mod hold;
mod renewer;
mod repeatable;
pub(crate) mod tenant;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_types::ids::{RequestId, TenantId};
use tokio::time::Instant;

use crate::client::renewer::Renewer;
use crate::client::tenant::Tenant;
use crate::config::Config;
use crate::error::Error;
use crate::id::{IntoId, checked};
use crate::transport::call::{Attempt, CallError, Stamp};
use crate::transport::node::Node;
use crate::transport::retry::{Next, Repeat, Retry};
use crate::transport::router::{Router, Toward};
use crate::transport::unary;

/// The future of a call. It is boxed so that it is compiled once, here, and not at every place that
/// awaits it.
pub(crate) type Calling<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// Encodes the request for each attempt.
pub(crate) type Make<'a> = Box<dyn Fn(Stamp) -> Bytes + Send + Sync + 'a>;

/// The time by which a call must end. Every call has one. Pass a `Duration` from now, or an
/// [`Instant`] that several calls share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(Instant);

impl Deadline {
    /// The maximum duration of a call. After this time the cluster forgets the call's request id.
    pub const MAX: Duration = Duration::from_secs(10 * 60);

    /// Returns the deadline that is `duration` from now, but at most [`Deadline::MAX`].
    #[must_use]
    pub fn after(duration: Duration) -> Self {
        Self(Instant::now() + duration.min(Self::MAX))
    }

    /// Returns the deadline as an instant.
    #[must_use]
    pub fn at(self) -> Instant {
        self.0
    }
}

impl From<Duration> for Deadline {
    fn from(duration: Duration) -> Self {
        Self::after(duration)
    }
}

impl From<Instant> for Deadline {
    fn from(instant: Instant) -> Self {
        Self(instant.min(Instant::now() + Self::MAX))
    }
}

/// A client of one cluster. Clones share its connections, which close when the last clone is
/// dropped.
/// All operations that are outstanding at the same time share one stream. So use one client for the
/// whole process, and call it from as many tasks as you like.
#[derive(Clone)]
pub struct Client {
    pub(crate) router: Arc<Router>,
    /// The task that renews this client's leases.
    pub(crate) renewer: Arc<Renewer>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("config", self.router.config()).finish_non_exhaustive()
    }
}

impl Client {
    /// Connects to any of the configured endpoints. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the configuration is wrong, [`Error::Unavailable`] if no
    /// endpoint responds in time.
    pub fn connect(config: Config) -> Calling<'static, Self> {
        Box::pin(async move {
            let config = config.checked()?;
            let router = Router::connect(config).await.map_err(|why| Error::Unavailable { why })?;
            Ok(Self { router, renewer: Arc::default() })
        })
    }

    /// Returns a handle to a tenant, without checking that the tenant exists. New programs should
    /// call [`Tenant::strict`] on the handle.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the name is not valid for a tenant.
    pub fn tenant(&self, tenant: impl IntoId<TenantId>) -> Result<Tenant, Error> {
        let tenant = checked("tenant", tenant)?;
        Ok(Tenant { client: self.clone(), tenant, is_strict: false, repeated: None })
    }

    /// Returns the configuration.
    pub(crate) fn config(&self) -> &Config {
        self.router.config()
    }

    /// Fills `bytes` with random bytes.
    pub(crate) fn fill(&self, bytes: &mut [u8]) -> Result<(), Error> {
        Ok(self.router.config().entropy.fill(bytes)?)
    }

    /// Generates a request id for a mutation.
    pub(crate) fn new_request_id(&self) -> Result<RequestId, Error> {
        self.random().map(RequestId)
    }

    /// Generates non-secret random bytes. Secrets use [`Self::fill_random`], which leaves no copy.
    pub(crate) fn random<const N: usize>(&self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// Makes a unary call outside the pipeline, and retries it as `policy` allows. The first
    /// attempt goes to `target`, and `encode` builds the request for each attempt.
    pub(crate) fn ask<'a>(
        &'a self,
        path: &'static str,
        toward: Toward,
        repeat: Repeat,
        deadline: Deadline,
        make: Make<'a>,
    ) -> Calling<'a, Bytes> {
        Box::pin(async move {
            let attempt = |node: Arc<Node>, attempt: Attempt| {
                let stamp = attempt.stamp_now();
                let message = make(stamp);
                async move { unary::ask(&node.channel, path, message, stamp.left, attempt).await }
            };
            // A call that is never retried may use its whole deadline for one attempt.
            let pace =
                if repeat == Repeat::Never { Duration::MAX } else { self.config().attempt_timeout };
            self.repeat(toward, repeat, pace, deadline, attempt).await
        })
    }

    /// Runs `attempt` on one node after another, as `policy` allows, until a node responds or the
    /// deadline passes. The first attempt goes to `target` and is limited by `attempt_timeout`.
    async fn repeat<T, F, A>(
        &self,
        toward: Toward,
        repeat: Repeat,
        pace: Duration,
        deadline: Deadline,
        attempt: F,
    ) -> Result<T, Error>
    where
        F: Fn(Arc<Node>, Attempt) -> A,
        A: Future<Output = Result<T, CallError>>,
    {
        let mut retry = Retry::new(self.config(), repeat, pace, deadline.0);
        let first = Instant::now();
        let mut now = first;
        let mut place = self.router.first(toward);
        loop {
            let times = Attempt { first, deadline: retry.begin(now) };
            let reached = match place.take() {
                Some(leader) => self.router.node_at(&leader, times.deadline).await,
                None => self.router.node(times.deadline).await,
            };
            let (node, result) = match reached {
                Ok(node) => {
                    let result = attempt(Arc::clone(&node), times).await;
                    (Some(node), result)
                }
                Err(why) => (None, Err(CallError::NotSent(why.into()))),
            };
            let error = match result {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            tracing::debug!(?error, "an attempt gave no answer");
            let (leader, pause) = self.turn(&mut retry, error, node.as_ref(), deadline).await?;
            place = leader;
            tokio::time::sleep(pause).await;
            now = Instant::now();
        }
    }

    /// Handles a failed attempt, and switches away from its node if necessary. Returns the leader's
    /// address if the call is redirected, and the delay before the next attempt.
    async fn turn(
        &self,
        retry: &mut Retry<'_>,
        error: CallError,
        node: Option<&Arc<Node>>,
        deadline: Deadline,
    ) -> Result<(Option<Arc<str>>, Duration), Error> {
        let why = error.to_string();
        let decision = retry.decide_retry(error, Instant::now());
        if let (Some(hop), Some(node)) = (decision.hop, node)
            && let Some(leader) = self.router.follow(&hop.address, node, deadline.0).await
        {
            retry.followed();
            if hop.leave {
                self.router.leave(node, &why);
            }
            return Ok((Some(leader), hop.pause));
        }
        if let Some(node) = node.filter(|_| decision.leave) {
            self.router.leave(node, &why);
        }
        match decision.next {
            Next::Stop(error) => Err(self.router.explain(error)),
            Next::Again(pause) => Ok((None, pause)),
        }
    }
}
