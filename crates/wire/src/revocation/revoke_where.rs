//! Encodes and decodes the messages of `RevokeWhere`. One request message has three uses:
//!
//! * It revokes everything that matches its criteria, such as all logins of a user on one device.
//! * With `dry_run`, it only counts the matches. The server runs this form as a read.
//! * With `grant`, it revokes one OAuth grant, which is a separate command of the state machine.

use jeton_types::command::{Criteria, Operation, RevokeGrant, RevokeWhere};
use jeton_types::ids::{GrantId, Mac, TenantId};
use jeton_types::reply::{MatchCount, RevokedWhere, Success};

use super::{decode_except, decode_spared, encode_criteria, encode_except};
use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::{self, Violation};
use crate::decode::{self, CheckedRequest, Consistency, ReadRequest, WriteRequest};
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::query::Query;
use crate::reply::reply_mismatch;

/// The decoded response.
pub type DecodedResponse = WriteOutcome<RevokeWhereResult>;

/// The result of a revocation or a dry run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeWhereResult {
    /// The revocation and its exceptions. It has only default values for a dry run.
    pub revoked: RevokedWhere,
    /// The number of matches; `None` if they could not be counted.
    pub matched: Option<MatchCount>,
}

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, revoke: &RevokeWhere) -> v1::RevokeWhereRequest {
    v1::RevokeWhereRequest {
        tenant: header.tenant(),
        request: header.request(),
        reason: revoke.reason.to_wire(),
        ..encode_selection(revoke)
    }
}

/// Encodes the criteria and exceptions of a revocation.
///
/// A request with `all_users` must not also set `whole_tenant`. A node of an older release ignores
/// `all_users`, so with `whole_tenant` it would revoke the whole tenant. Without `whole_tenant`,
/// that node safely rejects the request.
fn encode_selection(revoke: &RevokeWhere) -> v1::RevokeWhereRequest {
    let (except_family_ids, except_sessions) = encode_except(&revoke.except);
    v1::RevokeWhereRequest {
        all_users: revoke.all_users,
        whole_tenant: !revoke.all_users && !revoke.matching.names_any(),
        except_family_ids,
        except_sessions,
        ..encode_criteria(&revoke.matching)
    }
}

/// Builds the request that revokes a grant.
#[must_use]
pub fn encode_grant(header: WriteHeader<'_>, revoke: &RevokeGrant) -> v1::RevokeWhereRequest {
    v1::RevokeWhereRequest {
        tenant: header.tenant(),
        request: header.request(),
        reason: revoke.reason.to_wire(),
        grant: revoke.grant.to_wire(),
        ..v1::RevokeWhereRequest::default()
    }
}

/// Builds the request for a dry run, which counts the families, sessions, records and Redis keys
/// that the revocation would match, without revoking them.
#[must_use]
pub fn encode_dry_run(tenant: &TenantId, revoke: &RevokeWhere) -> v1::RevokeWhereRequest {
    v1::RevokeWhereRequest { tenant: tenant.to_wire(), dry_run: true, ..encode_selection(revoke) }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(pb: v1::RevokeWhereRequest) -> Result<CheckedRequest, Violation> {
    let tenant = check::tenant(&pb.tenant)?;
    // A dry run is a read, so it has no request id.
    let id_and_age = if pb.dry_run { None } else { Some(decode::name(pb.request.clone())?) };
    let reason = decode_field("reason", pb.reason.clone())?;
    let except = decode_except(&pb.except_family_ids, &pb.except_sessions, "except_family_ids")?;
    let whole_tenant = pb.whole_tenant;
    let all_users = pb.all_users;

    // Revoking a grant is a separate command, which allows no other criteria or options.
    let grant: Option<GrantId> = decode_field("grant", pb.grant.clone())?;
    if let Some(grant) = grant {
        if let Some(id_and_age) = id_and_age
            && selects_only_grant(&pb)
        {
            let write = WriteRequest::new(Operation::RevokeGrant(RevokeGrant { grant, reason }));
            return Ok(CheckedRequest::Write(write.with_header(tenant, id_and_age)));
        }
        let problem = "can't be combined with other criteria, exceptions or a dry run";
        return Err(Violation::new("grant", problem));
    }

    let matching = Criteria::from_wire(pb)?;
    check_scope(&matching, whole_tenant, all_users)?;
    let revoke = Box::new(RevokeWhere { matching, except, reason, all_users });

    if let Some(id_and_age) = id_and_age {
        let write = WriteRequest::new(Operation::RevokeWhere(revoke));
        return Ok(CheckedRequest::Write(write.with_header(tenant, id_and_age)));
    }

    // `operation::decode` checks the limits only for writes, so check the dry run here.
    revoke.matching.check()?;
    revoke.except.check()?;
    let query = Query::Matching(revoke);
    Ok(CheckedRequest::Read(ReadRequest { tenant, query, consistency: Consistency::default() }))
}

/// Returns whether the request has no criteria, exceptions or options other than `grant`.
fn selects_only_grant(pb: &v1::RevokeWhereRequest) -> bool {
    let grant_only = v1::RevokeWhereRequest {
        tenant: pb.tenant.clone(),
        request: pb.request.clone(),
        reason: pb.reason.clone(),
        grant: pb.grant.clone(),
        ..v1::RevokeWhereRequest::default()
    };
    *pb == grant_only
}

/// Checks that the request has exactly one of these: criteria, `whole_tenant` or `all_users`.
fn check_scope(matching: &Criteria, whole_tenant: bool, all_users: bool) -> Result<(), Violation> {
    let has_criteria = matching.names_any();
    if all_users && (has_criteria || whole_tenant) {
        let problem = "can't be combined with criteria or with whole_tenant";
        return Err(Violation::new("all_users", problem));
    }
    if has_criteria && whole_tenant {
        let problem = "is true although the request has criteria: leave one of them out";
        return Err(Violation::new("whole_tenant", problem));
    }
    if !has_criteria && !whole_tenant && !all_users {
        return Err(Violation::new(
            "whole_tenant",
            "is false and nothing is named: name a subject, client, device or session, or \
             something else that must match, or set it to revoke everything of the tenant",
        ));
    }
    Ok(())
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RevokeWhereResponse, Failure> {
    let Success::RevokedWhere(revoked) = success else { return Err(reply_mismatch()) };
    // The position 0 is a placeholder, which `operation::reply` overwrites.
    Ok(encode_counted_response(0, &revoked, None))
}

/// Builds the response to a revocation at `position`, with its match counts.
#[must_use]
pub fn encode_counted_response(
    position: u64,
    revoked: &RevokedWhere,
    matched: Option<MatchCount>,
) -> v1::RevokeWhereResponse {
    let (kept_family_ids, kept_sessions) = encode_except(&revoked.kept);
    v1::RevokeWhereResponse {
        position,
        refusal: None,
        matched: matched.to_wire(),
        predicate: revoked.predicate,
        kept_family_ids,
        kept_sessions,
    }
}

/// Builds the response to a dry run.
#[must_use]
pub fn encode_dry_run_response(read: v1::ReadMark, matched: MatchCount) -> v1::RevokeWhereResponse {
    let position = read.position;
    let matched = Some(matched.to_wire());
    v1::RevokeWhereResponse { position, matched, ..v1::RevokeWhereResponse::default() }
}

impl ProtoConvert<v1::MatchCount> for MatchCount {
    fn to_wire(&self) -> v1::MatchCount {
        v1::MatchCount {
            families: self.families.to_wire(),
            sessions: self.sessions.to_wire(),
            exact: self.exact.to_wire(),
            records: self.records.to_wire(),
            redis_keys: self.redis_keys.to_wire(),
            others_exact: self.others_exact.to_wire(),
        }
    }

    fn from_wire(pb: v1::MatchCount) -> Result<Self, Violation> {
        Ok(Self {
            families: decode_field("families", pb.families)?,
            sessions: decode_field("sessions", pb.sessions)?,
            exact: decode_field("exact", pb.exact)?,
            records: decode_field("records", pb.records)?,
            redis_keys: decode_field("redis_keys", pb.redis_keys)?,
            others_exact: decode_field("others_exact", pb.others_exact)?,
        })
    }
}

/// Decodes the response to a revocation or a dry run.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::RevokeWhereResponse) -> Result<DecodedResponse, Violation> {
    let kept = decode_spared(&response.kept_family_ids, &response.kept_sessions)?;
    let revoked = RevokedWhere { predicate: response.predicate, kept };
    decode_write_outcome(
        response.position,
        response.refusal,
        RevokeWhereResult { revoked, matched: decode_field("matched", response.matched)? },
    )
}
