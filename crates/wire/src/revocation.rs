//! Converts the messages for revocations, suspensions and access tokens, with one file for each
//! operation.

use bytes::Bytes;
use jeton_types::command::{Criteria, Except, Suspendable};
use jeton_types::reply::Success;

use crate::Failure;
use crate::answer::Revocation;
use crate::check::{self, Violation};
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::reply::reply_mismatch;

pub mod check_access;
pub mod get_revocation;
pub mod require_reauthentication;
pub mod resume;
pub mod revoke_access_token;
pub mod revoke_family;
pub mod revoke_token;
pub mod revoke_where;
pub mod send_signal;
pub mod suspend;
pub mod track_access_token;

/// Converts the state machine's reply for a revoked token or family to a [`Revocation`].
fn to_revocation(success: &Success) -> Result<Revocation, Failure> {
    Ok(match success {
        Success::Revoked { already: false } => Revocation::Revoked,
        Success::Revoked { already: true } => Revocation::Already,
        Success::NothingToRevoke => Revocation::Unknown,
        _ => return Err(reply_mismatch()),
    })
}

impl ProtoConvert<v1::RevokeWhereRequest> for Criteria {
    fn to_wire(&self) -> v1::RevokeWhereRequest {
        v1::RevokeWhereRequest {
            subject: self.subject.to_wire(),
            client: self.client.to_wire(),
            device: self.device.to_wire(),
            session: self.session.to_wire(),
            region: self.region.to_wire(),
            ip: self.ip.to_wire(),
            attributes: self.attributes.to_wire(),
            created_before_unix_ms: self.created_before.to_wire(),
            // The remaining fields are not criteria, so the caller sets them.
            tenant: String::new(),
            request: None,
            reason: String::new(),
            except_family_ids: Vec::new(),
            except_sessions: Vec::new(),
            whole_tenant: false,
            dry_run: false,
            grant: String::new(),
            all_users: false,
        }
    }

    fn from_wire(pb: v1::RevokeWhereRequest) -> Result<Self, Violation> {
        Ok(Self {
            subject: decode_field("subject", pb.subject)?,
            client: decode_field("client", pb.client)?,
            device: decode_field("device", pb.device)?,
            session: decode_field("session", pb.session)?,
            region: decode_field("region", pb.region)?,
            ip: decode_field("ip", pb.ip)?,
            attributes: decode_field("attributes", pb.attributes)?,
            created_before: decode_field("created_before_unix_ms", pb.created_before_unix_ms)?,
        })
    }
}

/// Builds a request that contains only the criteria. If there are no criteria, it sets
/// `whole_tenant`, which the API requires for revoking everything.
fn encode_criteria(matching: &Criteria) -> v1::RevokeWhereRequest {
    let has_criteria = matching.names_any();
    v1::RevokeWhereRequest { whole_tenant: !has_criteria, ..matching.to_wire() }
}

/// Decodes the families and sessions that a revocation spares. `field` is the path of `families` in
/// error messages.
fn decode_except(
    families: &[Bytes],
    sessions: &[String],
    field: &str,
) -> Result<Except, Violation> {
    let families = families.iter().map(|family| check::family(field, family));
    let sessions = sessions.iter().map(|session| decode_field("session", session.clone()));
    Ok(Except {
        families: families.collect::<Result<_, _>>()?,
        sessions: sessions.collect::<Result<_, _>>()?,
    })
}

/// Decodes the families and sessions that a response reports as spared by a revocation.
pub(crate) fn decode_spared(families: &[Bytes], sessions: &[String]) -> Result<Except, Violation> {
    decode_except(families, sessions, "kept_family_ids")
}

/// Encodes the family ids and session ids that a revocation spares.
pub(crate) fn encode_except(except: &Except) -> (Vec<Bytes>, Vec<String>) {
    let families = except.families.iter().map(ProtoConvert::to_wire);
    let sessions = except.sessions.iter().map(ProtoConvert::to_wire);
    (families.collect(), sessions.collect())
}

/// Converts the target of a `Suspend` or `Resume`, which is a required field.
impl ProtoConvert<Option<v1::Suspendable>> for Suspendable {
    fn to_wire(&self) -> Option<v1::Suspendable> {
        use v1::suspendable::Root;
        let root = match self {
            Self::Subject(subject) => Root::Subject(subject.to_wire()),
            Self::Client(client) => Root::Client(client.to_wire()),
            Self::Family(family) => Root::FamilyId(family.to_wire()),
            Self::Tenant => Root::WholeTenant(true),
        };
        Some(v1::Suspendable { root: Some(root) })
    }

    fn from_wire(pb: Option<v1::Suspendable>) -> Result<Self, Violation> {
        use v1::suspendable::Root;
        let root = check::required("", pb)?.root;
        Ok(match check::required("root", root)? {
            Root::Subject(subject) => Self::Subject(decode_field("subject", subject)?),
            Root::Client(client) => Self::Client(decode_field("client", client)?),
            Root::FamilyId(id) => Self::Family(decode_field("family_id", id)?),
            Root::WholeTenant(true) => Self::Tenant,
            Root::WholeTenant(false) => {
                let problem = "is false: set it to true, or name a subject, client or family";
                return Err(Violation::new("whole_tenant", problem));
            }
        })
    }
}
