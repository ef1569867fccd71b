//! Refuses a revocation if one of its criteria was sent with an empty value. That typically happens
//! when a shell script uses an unset variable.
//!
//! In the decoded message an empty criterion looks like an absent one, so the revocation could
//! match the whole tenant. Therefore the original JSON is checked. Empty values are accepted only
//! if the JSON contains all criteria, because protobuf's JSON printers produce that form when they
//! include default values.

use jeton_wire::Violation;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The criteria of type string. Criteria of other types can't be sent with an empty value.
const STRING_CRITERIA: [&str; 6] = ["subject", "client", "device", "session", "region", "ip"];

type Criteria = Map<String, Value>;

/// The part of a JSON `PipelineRequest` that this check needs. All other fields are ignored.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Batch {
    operations: Vec<Operation>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Operation {
    #[serde(alias = "revokeWhere")]
    revoke_where: Option<Criteria>,
}

/// Checks that a request has no empty revocation criterion. `json` is the request's original body.
///
/// # Errors
/// A [`Violation`] with the name of a criterion that is present but empty.
pub(super) fn check(request: &Request, json: &[u8]) -> Result<(), Violation> {
    if !may_match_whole_tenant(request) {
        return Ok(());
    }
    // The body has already been parsed as a request, so malformed JSON is reported elsewhere.
    let Ok(criteria) = serde_json::from_slice::<Criteria>(json) else { return Ok(()) };
    check_criteria(&criteria)
}

/// Checks every operation of a batch that was sent as `json`.
///
/// # Errors
/// A [`Violation`] with the name of a criterion that is present but empty.
pub(super) fn check_all(operations: &[v1::Operation], json: &[u8]) -> Result<(), Violation> {
    let mut requests = operations.iter().filter_map(|operation| operation.request.as_ref());
    if !requests.any(may_match_whole_tenant) {
        return Ok(());
    }

    let batch: Batch = serde_json::from_slice(json).unwrap_or_default();
    let mut criteria =
        batch.operations.iter().filter_map(|operation| operation.revoke_where.as_ref());
    criteria.try_for_each(check_criteria)
}

/// Returns whether the request could revoke a whole tenant if its criteria are empty. That is true
/// only for `RevokeWhere`.
fn may_match_whole_tenant(request: &Request) -> bool {
    matches!(request, Request::RevokeWhere(_))
}

fn check_criteria(criteria: &Criteria) -> Result<(), Violation> {
    // If every criterion is present, the JSON probably comes from a protobuf library that prints
    // unset fields as empty strings. Accept the empty values in that case.
    if STRING_CRITERIA.iter().all(|name| criteria.contains_key(*name)) {
        return Ok(());
    }

    for name in STRING_CRITERIA {
        let Some(value) = criteria.get(name) else { continue };
        if value.is_null() || value.as_str() == Some("") {
            return Err(Violation::new(
                name,
                "was sent without a value, which would revoke everything of the tenant: give it a \
                 value, or leave it out",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revoke_where() -> Request {
        Request::RevokeWhere(v1::RevokeWhereRequest::default())
    }

    fn rejected_field(request: &Request, json: &str) -> Option<String> {
        check(request, json.as_bytes()).err().map(|violation| violation.field)
    }

    #[test]
    fn explicitly_empty_revocation_criterion_is_rejected() {
        let rejected_field = |json| rejected_field(&revoke_where(), json);
        assert_eq!(rejected_field(r#"{"subject":"","client":"web"}"#).as_deref(), Some("subject"));
        assert_eq!(rejected_field(r#"{"client":"web","device":null}"#).as_deref(), Some("device"));
        assert_eq!(
            rejected_field(r#"{"region":"","wholeTenant":true}"#).as_deref(),
            Some("region")
        );
        assert_eq!(rejected_field(r#"{"subject":"a\u0062","reason":""}"#), None);
        assert_eq!(rejected_field(r#"{"wholeTenant":true}"#), None);

        let json_with_all_fields = r#"{"subject":"","client":"web","device":"","session":"",
            "region":"","ip":"","attributes":{},"exceptSessions":[]}"#;
        assert_eq!(
            rejected_field(json_with_all_fields),
            None,
            "printed default values must be accepted"
        );
    }

    #[test]
    fn empty_revocation_criterion_is_also_rejected_within_a_batch_of_operations() {
        let operation = v1::Operation { request: Some(revoke_where()), ..v1::Operation::default() };
        let operations = [v1::Operation::default(), operation];
        let rejected_field = |json: &str| {
            check_all(&operations, json.as_bytes()).err().map(|violation| violation.field)
        };
        for name in ["revokeWhere", "revoke_where"] {
            let json = format!(r#"{{"operations":[{{"tag":"1"}},{{"{name}":{{"client":""}}}}]}}"#);
            assert_eq!(rejected_field(&json).as_deref(), Some("client"));
        }
        assert_eq!(rejected_field(r#"{"operations":[{"revokeWhere":{"client":"web"}}]}"#), None);
    }

    #[test]
    fn methods_other_than_revoke_where_accept_empty_fields() {
        let validate = Request::Validate(v1::ValidateRequest::default());
        assert_eq!(rejected_field(&validate, r#"{"client":"","subject":""}"#), None);
    }
}
