//! Finds the owners of keys by the cluster's session rules, and checks whether they have logged
//! out.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use jeton_client::{Access, Basis, Claims, Consistency, SubjectId, Tenant, UnixMs};
use jeton_core::budget::{Budget, Work};
use jeton_core::command::OwnerRule;
use jeton_core::limits::{ACCESS_CHECKS_MAX, ACCESS_SKEW};
use jeton_core::redis::KeyValue;
use jeton_core::redis::owner::{KeyRules, OwnerFinding, PathContent};
use jeton_core::reply::RedisAnswer;

use super::target::ClusterTarget;

/// The tenant's `redis_subjects` rules.
pub struct Owners {
    pub rules: Vec<OwnerRule>,
    tenant: Tenant,
    timeout: Duration,
}

impl Owners {
    /// Fetches the rules from a node. A node of release 0.2 returns none.
    pub async fn fetch(
        target: &mut ClusterTarget,
        tenant: Tenant,
        timeout: Duration,
    ) -> Result<Self> {
        let entries = match target.pipeline(&[vec!["JETON.SUBJECTS"]]).await?.pop() {
            Some(RedisAnswer::List(entries)) => entries,
            Some(RedisAnswer::Error(error)) if error.to_string().contains("unknown command") => {
                vec![]
            }
            other => bail!("the node did not return its redis_subjects: {other:?}"),
        };
        let mut rules = Vec::new();
        for entry in entries {
            let RedisAnswer::Text(entry) = entry else { bail!("the node answered {entry:?}") };
            rules.push(OwnerRule::parse(&String::from_utf8_lossy(&entry))?.1);
        }
        Ok(Self { rules, tenant, timeout })
    }

    pub fn find(&self, name: &Bytes, value: &KeyValue) -> OwnerFinding {
        KeyRules::new(&self.rules, name).find(value, &Budget::new(Work::UNLIMITED))
    }

    pub fn subject(&self, name: &Bytes, value: &KeyValue) -> Option<SubjectId> {
        match self.find(name, value) {
            OwnerFinding::Read(PathContent::Subject(subject)) => Some(subject),
            _ => None,
        }
    }

    /// Returns, for each session, whether its user was revoked after its earliest possible start.
    pub async fn are_logged_out(&self, sessions: &[(&SubjectId, UnixMs)]) -> Result<Vec<bool>> {
        let mut logged_out = Vec::with_capacity(sessions.len());
        for sessions in sessions.chunks(ACCESS_CHECKS_MAX) {
            let claims = sessions.iter().map(|(subject, since)| Claims {
                subject: Some(subject.as_str()),
                // Compensate for the clock skew that the check subtracts.
                issued_at: Some(since.plus(ACCESS_SKEW)),
                ..Claims::default()
            });
            let claims: Vec<_> = claims.collect();
            // A local check could miss a logout that is in flight.
            let consistency = Consistency::Bounded(Duration::ZERO);
            let read = self.tenant.check_access(&claims, consistency, self.timeout);
            // A suspension masks revocations here, so `JETON.ADOPT` checks such sessions later.
            let is_revoked =
                |access| matches!(access, Access::Denied(by) if by.basis != Basis::Suspension);
            logged_out.extend(read.await?.value.into_iter().map(is_revoked));
        }
        Ok(logged_out)
    }
}
