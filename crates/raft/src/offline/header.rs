//! Builds the header of a backup from the metadata (the marker) of a snapshot (base) file.

use std::path::Path;

use jeton_core::backup::Header;
use jeton_core::ids::UnixMs;
use jeton_storage::state::{Marker, StateError};

use crate::peer::handler::Identity;
use crate::store::state_machine::MarkerForm;

/// Builds the header for a backup of a base file, from that file's `marker`. Fails if the marker
/// can't be decoded. `path` is only used in the error.
pub(crate) fn build_header(
    marker: &Marker,
    path: &Path,
    identity: Identity,
    made_at: UnixMs,
    rows: u64,
) -> Result<Header, StateError> {
    let decoded_marker = MarkerForm::decode(&marker.opaque)
        .map_err(|error| StateError::Damaged { path: path.into(), reason: error.to_string() })?;
    Ok(Header {
        cluster: identity.cluster,
        node: identity.node,
        meta: decoded_marker.meta().clone(),
        made_at,
        rows,
        release: jeton_core::release::name().to_owned(),
    })
}
