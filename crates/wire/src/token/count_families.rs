//! Converts the messages of `CountFamilies`, which counts the refresh token families (logins) that
//! match a filter.

use std::borrow::Borrow;

use jeton_types::ids::TenantId;
use jeton_types::read::FamilyQuery;

use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::count_families_response::Outcome;
use crate::query::Query;
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<Count>;

/// The number of families.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Count {
    /// The number of matching families. A lower bound if `at_least` is set.
    pub families: u64,
    /// Whether counting stopped early, so that `families` is only a lower bound.
    pub at_least: bool,
}

impl ProtoConvert<v1::FamilyCount> for Count {
    fn to_wire(&self) -> v1::FamilyCount {
        v1::FamilyCount { families: self.families.to_wire(), at_least: self.at_least.to_wire() }
    }

    fn from_wire(pb: v1::FamilyCount) -> Result<Self, Violation> {
        Ok(Self {
            families: decode_field("families", pb.families)?,
            at_least: decode_field("at_least", pb.at_least)?,
        })
    }
}

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    filter: &FamilyQuery,
    consistency: Consistency,
) -> v1::CountFamiliesRequest {
    v1::CountFamiliesRequest {
        tenant: tenant.to_wire(),
        filter: filter.to_wire(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::CountFamiliesRequest) -> Result<Query, Violation> {
    let filter = decode_field("filter", request.filter)?;
    Ok(Query::FamilyCount(filter))
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(read: v1::ReadMark, count: impl Borrow<Count>) -> v1::CountFamiliesResponse {
    let count: &Count = count.borrow();
    v1::CountFamiliesResponse { read: Some(read), outcome: Some(Outcome::Count(count.to_wire())) }
}

/// Decodes the number of families.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::CountFamiliesResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Count(pb) => Ok(Count::from_wire(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
