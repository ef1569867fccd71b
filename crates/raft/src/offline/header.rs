//! Builds the header of a backup from the metadata (the marker) of a snapshot (base) file.

use std::path::Path;

use jeton_core::backup::BackupHeader;
use jeton_core::ids::UnixMs;
use jeton_storage::state::{StateError, StateMarker};

use crate::peer::handler::NodeIdentity;
use crate::store::state_machine::MarkerMetadata;
use crate::types::encoding::FormatError;

/// Builds the header for a backup of a base file, from that file's `marker`. Fails if the marker
/// can't be decoded. `path` is only used in the error.
pub(crate) fn build_header(
    marker: &StateMarker,
    path: &Path,
    identity: NodeIdentity,
    made_at: UnixMs,
    rows: u64,
) -> Result<BackupHeader, StateError> {
    let damage =
        |error: FormatError| StateError::Damaged { path: path.into(), reason: error.to_string() };
    let decoded_marker = MarkerMetadata::decode(&marker.opaque).map_err(damage)?;
    let membership = decoded_marker.membership().map_err(damage)?;
    let addresses = membership.membership().nodes().map(|(_, member)| member.client_addr.clone());
    Ok(BackupHeader {
        cluster: identity.cluster,
        node: identity.node,
        meta: decoded_marker.meta().clone(),
        made_at,
        rows,
        release: jeton_core::release::name().to_owned(),
        members: addresses.filter(|address| !address.is_empty()).collect(),
    })
}
