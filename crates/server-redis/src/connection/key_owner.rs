//! `JETON.OWNER key`: reports a key's owner, or why it has none.
//!
//! The owner is the user whose session the key stores: revoking that user invalidates the key.
//! Operators use this command to check that the setting `redis_subjects` finds the user in their
//! sessions.

use bytes::Bytes;
use jeton_core::command::RedisError;
use jeton_core::ids::{SubjectId, TenantId};
use jeton_core::redis::owner::{self, OwnerFinding, OwnerReport, PathContent};
use jeton_core::reply::RedisReply;

use super::RedisConnectionState;

impl RedisConnectionState {
    /// Handles `JETON.OWNER`. The reply is a map with the key's `state`, the `subject` that owns
    /// it, and a `reason` that explains both.
    pub(crate) async fn key_owner(
        &self,
        tenant: &TenantId,
        args: &[Bytes],
    ) -> Result<RedisReply, RedisError> {
        let [name] = args else { return Err(RedisError::arity("jeton.owner")) };
        let _permit = self.admit_operation(tenant).await?;

        let rules = self.server.subjects.rules_for(tenant);
        let db = self.db;
        let reader = self.key_reader(tenant, "redis").await?;
        let report =
            reader.read_rows(|rows, now| owner::report(rows, now, tenant, db, name, &rules));

        let (state, subject, reason) = match report.await? {
            OwnerReport::Absent => ("ABSENT", None, "There is no such key.".to_owned()),
            OwnerReport::Ended => {
                let reason = "The session has ended, and its name is closed to its user.";
                ("ENDED", None, reason.to_owned())
            }
            OwnerReport::Stored { subject, is_suspended, finding } => {
                let state = match (&subject, is_suspended) {
                    (None, _) => "NO_OWNER",
                    (Some(_), false) => "OWNED",
                    (Some(_), true) => "SUSPENDED",
                };
                let reason = explain_finding(subject.as_ref(), &finding);
                (state, subject, reason)
            }
        };

        let text = |text: &str| RedisReply::Text(text.to_owned().into());
        Ok(RedisReply::Map(vec![
            (text("state"), text(state)),
            (text("subject"), subject.map_or(RedisReply::Nil, |subject| text(subject.as_str()))),
            (text("reason"), text(&reason)),
        ]))
    }
}

/// Builds the `reason` of the reply. `owner` is the user that is recorded for the key. `finding` is
/// what this node's `redis_subjects` rules find in its value now, which may differ.
fn explain_finding(owner: Option<&SubjectId>, finding: &OwnerFinding) -> String {
    let explanation = match finding {
        OwnerFinding::Read(PathContent::Subject(named)) if Some(named) == owner => {
            return "Its value names this user.".to_owned();
        }
        OwnerFinding::Read(PathContent::Subject(named)) => {
            return format!(
                "Its value names {named}, but it was written before the setting said so, or at a \
                 node with another `redis_subjects`. Its next change gives it to that user."
            );
        }
        OwnerFinding::NoRule => "No entry of `redis_subjects` is for this tenant and this name.",
        OwnerFinding::NoSessionName => {
            "It is named like a deny-list or a lock. If it is a session, add its `prefix=` to \
             `redis_subjects`."
        }
        OwnerFinding::Collection => {
            "Lists, sets and sorted sets belong to no user. Nor does a hash above 256 KiB."
        }
        OwnerFinding::Shared => {
            "Its fields name different users. If one field is the session, begin the place in \
             `redis_subjects` with that field."
        }
        OwnerFinding::Read(PathContent::Nothing) => {
            "Its value has no user at the places in `redis_subjects`."
        }
        OwnerFinding::Read(PathContent::NoId) => {
            "The place in `redis_subjects` contains a value other than a text or an integer of up \
             to 256 bytes. If that is an object, add the field with the id to the place."
        }
        OwnerFinding::Read(PathContent::Malformed) => "Its value is incomplete or damaged.",
        OwnerFinding::Read(PathContent::OtherFormat) => {
            "Its value is not an object in JSON, pickle, msgpack or PHP's formats. It may be \
             compressed or encrypted."
        }
    };

    let suffix = if owner.is_some() { " It has kept the user that it had before." } else { "" };
    format!("{explanation}{suffix}")
}
