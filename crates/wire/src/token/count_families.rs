//! Encodes and decodes the messages of `CountFamilies`.

use jeton_types::read::FamilyQuery;

use crate::field::{Wire as _, message};
use crate::pb::v1::count_families_response::Outcome;
use crate::query::Query;
use crate::request::read_request;
use crate::response::read_response;

/// The number of families.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Count {
    /// The number of matching families. A lower bound if `at_least` is set.
    pub families: u64,
    /// Whether counting stopped early, so that `families` is only a lower bound.
    pub at_least: bool,
}

message!(Count = FamilyCount { families: families, at_least: at_least });
read_request!(CountFamiliesRequest { filter: &FamilyQuery } => Query::FamilyCount);
read_response!(
    /// Decodes the number of families.
    CountFamiliesResponse::Count(Count)
);
