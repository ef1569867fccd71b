//! Releases Shared Signals streams whose owner has lost access to them, so that a later identity or
//! client of the same name doesn't inherit them.
//!
//! Each stream is changed by a command of its own, so a crash may leave some with their owner.
//! Those deliver nothing ([`is_cut_off`]), and are released before the name gets a role again.

use futures::future::try_join_all;
use jeton_core::command::{Operation, SetStream};
use jeton_core::identity;
use jeton_core::ids::{ClientId, IdentityName, TenantId};
use jeton_core::stream::{self, KeptStream, NamedStream, Status, Stream};
use jeton_core::tables::TablesError;
use jeton_server_base::access::stream_owners::is_cut_off;
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_storage::state::View;
use jeton_wire::Failure;
use jeton_wire::pb::admin_v1::ReleasedStream;
use jeton_wire::rpc::client::Asks;

use crate::grpc::method_table::Call;

/// Streams read per scan step. Each step blocks the apply thread.
const LOOK_ROWS: usize = 64;

/// Releases the streams that an identity may no longer own, or all its streams if it was removed.
pub(super) async fn release_of_identity<Q: Asks>(
    call: &Call<Q>,
    name: &IdentityName,
) -> Result<Vec<ReleasedStream>, Failure> {
    release(call, |rows, ((tenant, id), kept)| {
        Ok(*kept.stream.owner == *name.as_str()
            && (identity::of(rows, name)?.is_none() || is_cut_off(rows, tenant, id, &kept.stream)?))
    })
    .await
}

/// Releases all streams of an OAuth client.
pub async fn release_of_client<Q: Asks>(
    call: &Call<Q>,
    tenant: &TenantId,
    client: &ClientId,
) -> Result<Vec<ReleasedStream>, Failure> {
    let owner = format!("{}{client}", Stream::OF_CLIENT);
    release(call, |_, ((of, _), kept)| Ok(of == tenant && *kept.stream.owner == *owner)).await
}

async fn release<Q: Asks>(
    call: &Call<Q>,
    is_lost: impl Fn(&View<'_>, &NamedStream) -> Result<bool, TablesError>,
) -> Result<Vec<ReleasedStream>, Failure> {
    let node = &call.services.node;
    catch_up(node, call.until).await?;
    let mut released = Vec::new();
    let mut after = None;
    loop {
        let (lost, last) = read_state(node, |rows, _| {
            let page = stream::page(rows, after.as_ref(), LOOK_ROWS)?;
            let mut lost = Vec::new();
            let last = page.get(LOOK_ROWS - 1).map(|(name, _)| name.clone());
            for named in page {
                if is_lost(rows, &named)? {
                    lost.push(named);
                }
            }
            Ok((lost, last))
        })?;
        released.extend(try_join_all(lost.into_iter().map(|it| release_one(call, it))).await?);
        if last.is_none() {
            return Ok(released);
        }
        after = last;
        tokio::task::yield_now().await;
    }
}

/// Removes a stream's owner, and disables the stream if it depended on that owner.
async fn release_one<Q: Asks>(
    call: &Call<Q>,
    ((tenant, id), KeptStream { stream, version }): NamedStream,
) -> Result<ReleasedStream, Failure> {
    let disabled = stream.depends_on_owner(&id);
    let released = ReleasedStream { tenant: tenant.to_string(), id: id.to_string(), disabled };
    let status = if disabled { Status::Disabled } else { stream.status };
    let stream = Some(Stream { owner: "".into(), status, redirected: false, ..stream });
    call.change(Operation::SetStream(Box::new(SetStream { tenant, id, stream, version }))).await?;
    Ok(released)
}
