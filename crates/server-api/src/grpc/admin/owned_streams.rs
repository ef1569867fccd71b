//! Releases Shared Signals streams whose owner has lost access to them. Releasing a stream clears
//! its owner, so that a later identity or client of the same name doesn't inherit the stream.
//!
//! Each stream is released by a separate command, so a crash may leave some streams unreleased.
//! Such streams deliver no events ([`has_owner_lost_access`]), and are released before their
//! owner's name is granted a role again.

use futures::future::try_join_all;
use jeton_core::command::{Operation, SetStream};
use jeton_core::identity;
use jeton_core::ids::{ClientId, IdentityName, TenantId};
use jeton_core::stream::{self, NamedStream, Status, StoredStream, Stream};
use jeton_core::tables::TablesError;
use jeton_server_base::access::stream_owners::has_owner_lost_access;
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_storage::state::StateView;
use jeton_wire::Failure;
use jeton_wire::pb::admin_v1::ReleasedStream;
use jeton_wire::rpc::client::UnaryRequest;

use crate::grpc::method_table::Call;

/// Number of streams that one scan step reads. It is small, because each step blocks the thread
/// that applies Raft entries.
const SCAN_BATCH_ROWS: usize = 64;

/// Removes an identity as the owner of the Shared Signals streams to which it has lost access. If
/// the identity was deleted, that applies to all its streams.
pub(super) async fn release_identity_streams<Q: UnaryRequest>(
    call: &Call<Q>,
    name: &IdentityName,
) -> Result<Vec<ReleasedStream>, Failure> {
    release_matching(call, |rows, ((tenant, id), stored)| {
        if *stored.stream.owner != *name.as_str() {
            return Ok(false);
        }
        let is_deleted = identity::get(rows, name)?.is_none();
        Ok(is_deleted || has_owner_lost_access(rows, tenant, id, &stored.stream)?)
    })
    .await
}

/// Removes an OAuth client as the owner of all its Shared Signals streams.
pub async fn release_client_streams<Q: UnaryRequest>(
    call: &Call<Q>,
    tenant: &TenantId,
    client: &ClientId,
) -> Result<Vec<ReleasedStream>, Failure> {
    let owner = format!("{}{client}", Stream::CLIENT_OWNER_PREFIX);
    release_matching(call, |_, ((stream_tenant, _), stored)| {
        Ok(stream_tenant == tenant && *stored.stream.owner == *owner)
    })
    .await
}

/// Scans the Shared Signals streams of all tenants, and clears the owner of each stream for which
/// `should_release` returns true.
async fn release_matching<Q: UnaryRequest>(
    call: &Call<Q>,
    should_release: impl Fn(&StateView<'_>, &NamedStream) -> Result<bool, TablesError>,
) -> Result<Vec<ReleasedStream>, Failure> {
    let node = &call.services.node;
    catch_up(node, call.deadline).await?;

    let mut released_streams = Vec::new();
    let mut cursor = None;
    loop {
        let (to_release, next_cursor) = read_state(node, |rows, _| {
            let page = stream::page(rows, cursor.as_ref(), SCAN_BATCH_ROWS)?;
            let mut to_release = Vec::new();
            // If the page is full, more streams may follow, so continue the scan after its last
            // stream.
            let next_cursor =
                page.get(SCAN_BATCH_ROWS - 1).map(|(tenant_and_id, _)| tenant_and_id.clone());
            for entry in page {
                if should_release(rows, &entry)? {
                    to_release.push(entry);
                }
            }
            Ok((to_release, next_cursor))
        })?;

        released_streams.extend(
            try_join_all(to_release.into_iter().map(|entry| release_stream(call, entry))).await?,
        );

        if next_cursor.is_none() {
            return Ok(released_streams);
        }
        cursor = next_cursor;
        tokio::task::yield_now().await;
    }
}

/// Clears the owner of a Shared Signals stream. Also disables the stream if the owner, rather than
/// an operator, created it or changed its push URL.
async fn release_stream<Q: UnaryRequest>(
    call: &Call<Q>,
    ((tenant, id), StoredStream { stream, version }): NamedStream,
) -> Result<ReleasedStream, Failure> {
    let disabled = stream.depends_on_owner(&id);
    let released_stream =
        ReleasedStream { tenant: tenant.to_string(), id: id.to_string(), disabled };

    let status = if disabled { Status::Disabled } else { stream.status };
    let stream = Some(Stream { owner: "".into(), status, redirected: false, ..stream });
    call.change(Operation::SetStream(Box::new(SetStream { tenant, id, stream, version }))).await?;
    Ok(released_stream)
}
