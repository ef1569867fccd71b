//! Refuses a revocation if one of its criteria was sent without a value. A script does so if a
//! variable is unset.
//!
//! In the decoded message an empty criterion looks like an absent one, so the revocation would
//! match the whole tenant. Therefore the original JSON is checked. Empty counts as absent only if
//! the JSON contains all criteria, as protobuf's printers write it when they print defaults.

use jeton_wire::Violation;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The criteria that are strings. The others have a value if they are present.
const TEXTS: [&str; 6] = ["subject", "client", "device", "session", "region", "ip"];

type Criteria = Map<String, Value>;

/// A request with several operations.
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

/// Checks a request that was sent as `json`.
///
/// # Errors
/// A [`Violation`] with the name of a criterion that is present but empty.
pub(super) fn check(request: &Request, json: &[u8]) -> Result<(), Violation> {
    if !may_hit_everybody(request) {
        return Ok(());
    }
    serde_json::from_slice(json).map_or(Ok(()), |sent| check_criteria(&sent))
}

/// Checks every operation of a batch that was sent as `json`.
///
/// # Errors
/// A [`Violation`] with the name of a criterion that is present but empty.
pub(super) fn check_all(operations: &[v1::Operation], json: &[u8]) -> Result<(), Violation> {
    if !operations.iter().filter_map(|it| it.request.as_ref()).any(may_hit_everybody) {
        return Ok(());
    }
    let batch: Batch = serde_json::from_slice(json).unwrap_or_default();
    let mut sent = batch.operations.iter().filter_map(|one| one.revoke_where.as_ref());
    sent.try_for_each(check_criteria)
}

/// Whether empty criteria would match the whole tenant. True only for `RevokeWhere`.
fn may_hit_everybody(request: &Request) -> bool {
    matches!(request, Request::RevokeWhere(_))
}

fn check_criteria(sent: &Criteria) -> Result<(), Violation> {
    let is_empty = |name: &&&str| matches!(&sent[**name], Value::Null) || sent[**name] == "";
    if TEXTS.iter().all(|name| sent.contains_key(*name)) {
        return Ok(());
    }
    match TEXTS.iter().filter(|name| sent.contains_key(**name)).find(is_empty) {
        Some(name) => Err(Violation::new(
            name,
            "was sent without a value, which would revoke everything of the tenant: give it a \
             value, or leave it out",
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revoke_where() -> Request {
        Request::RevokeWhere(v1::RevokeWhereRequest::default())
    }

    fn refused(request: &Request, json: &str) -> Option<String> {
        check(request, json.as_bytes()).err().map(|it| it.field)
    }

    #[test]
    fn an_empty_criterion_is_named_unless_all_are_there() {
        let refused = |json| refused(&revoke_where(), json);
        assert_eq!(refused(r#"{"subject":"","client":"web"}"#).as_deref(), Some("subject"));
        assert_eq!(refused(r#"{"client":"web","device":null}"#).as_deref(), Some("device"));
        assert_eq!(refused(r#"{"region":"","wholeTenant":true}"#).as_deref(), Some("region"));
        assert_eq!(refused(r#"{"subject":"a\u0062","reason":""}"#), None);
        assert_eq!(refused(r#"{"wholeTenant":true}"#), None);
        let printed = r#"{"subject":"","client":"web","device":"","session":"","region":"","ip":"",
                          "attributes":{},"exceptSessions":[]}"#;
        assert_eq!(refused(printed), None, "a printer wrote all that there is");
    }

    #[test]
    fn an_empty_criterion_is_named_among_several_operations_too() {
        let operation = v1::Operation { request: Some(revoke_where()), ..v1::Operation::default() };
        let operations = [v1::Operation::default(), operation];
        let refused = |json: &str| {
            check_all(&operations, json.as_bytes()).err().map(|violation| violation.field)
        };
        for name in ["revokeWhere", "revoke_where"] {
            let json = format!(r#"{{"operations":[{{"tag":"1"}},{{"{name}":{{"client":""}}}}]}}"#);
            assert_eq!(refused(&json).as_deref(), Some("client"));
        }
        assert_eq!(refused(r#"{"operations":[{"revokeWhere":{"client":"web"}}]}"#), None);
    }

    #[test]
    fn other_methods_keep_their_meaning_of_empty() {
        let validate = Request::Validate(v1::ValidateRequest::default());
        assert_eq!(refused(&validate, r#"{"client":"","subject":""}"#), None);
    }
}
