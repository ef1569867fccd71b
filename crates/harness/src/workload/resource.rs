//! Simulates a resource server. The server keeps a local view of revocations, and checks that each
//! acknowledged revocation reaches that view, and how long that takes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use jeton_client::{Claims, RevocationView, Verdict, ViewOptions};
use jeton_core::ids::{Position, SubjectId};
use tokio::time::{Instant, sleep};

use super::{TENANTS, Workload};
use crate::history::{Tick, ViewDelay};

/// Interval between two checks of the view.
const VIEW_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Timeout for a revocation to reach the view. It is longer than the time that a cluster is given
/// to recover from killed nodes.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(80);
/// A user who is never revoked, and whose tokens the view must therefore never deny.
const BYSTANDER: &str = "bystander";

/// A resource server, with a view of each tenant.
pub(crate) struct ResourceServer {
    views: Vec<RevocationView>,
}

impl ResourceServer {
    pub(crate) fn new(workload: &Workload) -> Result<Arc<Self>> {
        let views = (0..TENANTS.len()).map(|tenant| {
            let client = &workload.clients[tenant % workload.clients.len()];
            client.tenant(&workload.tenants[tenant])?.view(ViewOptions::default())
        });
        Ok(Arc::new(Self { views: views.collect::<Result<_, _>>()? }))
    }

    /// Polls the tenant's view until it denies a token of `subject` that was issued just before the
    /// revocation's log `position`. Call this as soon as the revocation is acknowledged, because
    /// the delay is measured from this call.
    pub(crate) async fn await_denial(
        &self,
        workload: &Workload,
        tenant: usize,
        subject: SubjectId,
        position: Position,
    ) -> ViewDelay {
        let acknowledged_at = Instant::now();
        let acknowledged_tick = Tick::now();
        let view = &self.views[tenant];

        let issue_position = Position(position.0.saturating_sub(1));
        let claims_for_subject =
            |subject| Claims { subject, position: Some(issue_position), ..Claims::default() };
        let revoked_claims = claims_for_subject(Some(subject.as_str()));
        let bystander_claims = claims_for_subject(Some(BYSTANDER));

        let mut wrongly_allowed = 0;
        let denied_after = loop {
            // A staleness of `age` promises that the view includes every revocation acknowledged
            // before `now - age`. Read it before checking the token: the view can only get fresher
            // in between, so the promise still holds for the check.
            let now = Instant::now();
            let view_claims_to_include_revocation =
                view.staleness().is_some_and(|age| now - age > acknowledged_at);
            match view.check(&revoked_claims) {
                Verdict::Denied(_) => break Some(acknowledged_at.elapsed()),
                Verdict::Active => wrongly_allowed += u64::from(view_claims_to_include_revocation),
                Verdict::Stale(_) => {}
            }

            if acknowledged_at.elapsed() > PROPAGATION_TIMEOUT {
                break None;
            }
            sleep(VIEW_POLL_INTERVAL).await;
        };

        let wrongly_denied = matches!(view.check(&bystander_claims), Verdict::Denied(_));
        let tenant = workload.tenants[tenant].clone();
        ViewDelay {
            tenant,
            subject,
            position,
            acknowledged: acknowledged_tick,
            denied_after,
            wrongly_allowed,
            wrongly_denied,
        }
    }
}
