//! Encodes and decodes the messages of `UpdateFamily`.

use jeton_types::command::UpdateFamily;
use jeton_types::reply::Done;

use crate::check::Violation;
use crate::pb::v1;
use crate::request::request;
use crate::response::response;

request!(UpdateFamily = UpdateFamilyRequest {
    family: family_id,
    version: version,
    attributes: attributes,
    payload: payload,
    grace: grace_ms + grace_until_used,
}, checked by check_has_changes);

fn check_has_changes(request: &v1::UpdateFamilyRequest) -> Result<(), Violation> {
    if request.attributes.is_none()
        && request.payload.is_none()
        && request.grace_ms.is_none()
        && !request.grace_until_used
    {
        let problem = "changes nothing: set attributes, payload or grace_ms";
        return Err(Violation::new("attributes", problem));
    }
    Ok(())
}

response!(
    /// Decodes the family's new version.
    Done::FamilyUpdated { version } => UpdateFamilyResponse { version } -> u64
);
