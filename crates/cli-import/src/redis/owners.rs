//! Whose the keys are, by the cluster's own rules, and whether these users have logged out there.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use jeton_client::{Access, Basis, Claims, Consistency, SubjectId, Tenant, UnixMs};
use jeton_core::budget::{Budget, Work};
use jeton_core::command::OwnerRule;
use jeton_core::limits::{ACCESS_CHECKS_MAX, ACCESS_SKEW};
use jeton_core::redis::KeyValue;
use jeton_core::redis::owner::{KeyRules, OwnerFinding, PlaceContent};
use jeton_core::reply::RedisAnswer;

use super::target::ClusterTarget;

/// The tenant's entries of `redis_subjects`.
pub struct Owners {
    pub rules: Vec<OwnerRule>,
    tenant: Tenant,
    timeout: Duration,
}

impl Owners {
    /// Asks a node. One of release 0.2 names no rules.
    pub async fn ask(
        target: &mut ClusterTarget,
        tenant: Tenant,
        timeout: Duration,
    ) -> Result<Self> {
        let entries = match target.ask(&[vec!["JETON.SUBJECTS"]]).await?.pop() {
            Some(RedisAnswer::List(entries)) => entries,
            Some(RedisAnswer::Error(it)) if it.to_string().contains("unknown command") => vec![],
            other => bail!("the node doesn't name its redis_subjects: {other:?}"),
        };
        let mut rules = Vec::new();
        for entry in entries {
            let RedisAnswer::Text(entry) = entry else { bail!("the node answered {entry:?}") };
            rules.push(OwnerRule::parse(&String::from_utf8_lossy(&entry))?.1);
        }
        Ok(Self { rules, tenant, timeout })
    }

    pub fn find(&self, name: &Bytes, value: &KeyValue) -> OwnerFinding {
        KeyRules::of(&self.rules, name).find(value, &Budget::new(Work::UNLIMITED))
    }

    pub fn subject(&self, name: &Bytes, value: &KeyValue) -> Option<SubjectId> {
        match self.find(name, value) {
            OwnerFinding::Read(PlaceContent::Subject(subject)) => Some(subject),
            _ => None,
        }
    }

    /// For each session: whether its user was revoked after the time when it may have begun.
    pub async fn are_logged_out(&self, sessions: &[(&SubjectId, UnixMs)]) -> Result<Vec<bool>> {
        let mut answers = Vec::with_capacity(sessions.len());
        for sessions in sessions.chunks(ACCESS_CHECKS_MAX) {
            let claims = sessions.iter().map(|(subject, since)| Claims {
                subject: Some(subject.as_str()),
                // The check subtracts this again.
                issued_at: Some(since.plus(ACCESS_SKEW)),
                ..Claims::default()
            });
            let claims: Vec<_> = claims.collect();
            // A local check could miss a logout that is under way.
            let newest = Consistency::Bounded(Duration::ZERO);
            let read = self.tenant.check_access(&claims, newest, self.timeout);
            // A suspension hides revocations here. `JETON.ADOPT` compares such a session with them.
            let is_revoked = |it| matches!(it, Access::Denied(by) if by.basis != Basis::Suspension);
            answers.extend(read.await?.value.into_iter().map(is_revoked));
        }
        Ok(answers)
    }
}
