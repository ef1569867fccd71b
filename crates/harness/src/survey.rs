//! After a run, queries every node for each token family, and for the digests of its whole state.
//!
//! Each node is queried directly, and must first have applied the highest acknowledged log
//! position. So its responses must reflect every acknowledged write.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt};
use jeton_client::{Check, Client, Consistency, Error, RefreshToken, Refusal, Validation};
use jeton_core::ids::Position;
use jeton_nodes::cluster::Cluster;
use tokio::time::{Instant, sleep};

use crate::check::common_position;
use crate::history::{EndReason, FamilyKey, History, NodeView, ObservedFamily};

/// Number of concurrent queries to one node.
const CONCURRENCY: usize = 256;
/// Timeout for one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for all nodes to report a state digest at the same position. Each node computes a digest
/// once per second.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(20);
const DIGEST_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Queries every node for the state of each family in `history`, and for its state digests. Also
/// validates `newest_tokens`, the latest token that each family's owner received.
pub async fn survey(
    cluster: &Cluster,
    history: &History,
    newest_tokens: &HashMap<FamilyKey, RefreshToken>,
) -> Result<Vec<NodeView>> {
    let position = newest_position(history);
    let mut nodes = Vec::new();
    for node in 0..cluster.len() {
        let name = cluster.name(node);
        let client = cluster.client(node)?;
        let families = query_families(client, history, newest_tokens, position)
            .await
            .with_context(|| format!("{name} did not answer"))?;
        nodes.push(NodeView { node: name.to_owned(), families, digests: BTreeMap::new() });
    }

    wait_for_digests(cluster, &mut nodes, position).await?;
    Ok(nodes)
}

/// Returns the highest log position in any response that a caller received.
pub fn newest_position(history: &History) -> Position {
    let mut newest = Position::default();
    for family in history.families.values() {
        if let Some(creation) = &family.creation {
            newest = newest.max(creation.position);
        }
        for rotation in &family.rotations {
            if let Some(successor) = rotation.seen.successor() {
                newest = newest.max(successor.position);
            }
        }
    }
    for revocation in &history.revocations {
        if let Some(position) = revocation.acknowledged {
            newest = newest.max(position);
        }
    }
    newest
}

async fn query_families(
    client: &Client,
    history: &History,
    newest_tokens: &HashMap<FamilyKey, RefreshToken>,
    position: Position,
) -> Result<HashMap<FamilyKey, ObservedFamily>> {
    let queries = history.families.keys().map(|key| async move {
        let observed_family = query_family(client, key, newest_tokens.get(key), position).await?;
        Ok::<_, Error>((key.clone(), observed_family))
    });
    Ok(futures::stream::iter(queries).buffer_unordered(CONCURRENCY).try_collect().await?)
}

async fn query_family(
    client: &Client,
    key: &FamilyKey,
    token: Option<&RefreshToken>,
    position: Position,
) -> Result<ObservedFamily, Error> {
    let tenant = client.tenant(&key.tenant)?;
    let at_least = Consistency::AtLeast(position);
    let family = match tenant.get_family(key.family, at_least, QUERY_TIMEOUT).await {
        Ok(read) => read.value,
        Err(Error::Refused(Refusal::NotFound | Refusal::TenantUnknown)) => {
            return Ok(ObservedFamily::Missing);
        }
        Err(error) => return Err(error),
    };

    let newest_generation = family.generation;
    let end_reason = family.dead.map(|refusal| match refusal {
        Refusal::Revoked(by) => EndReason::Revoked { cause: by.cause, position: by.position },
        other => EndReason::Other(format!("{other:?}")),
    });

    let newest_valid = match token {
        Some(token) if end_reason.is_none() => {
            let check = Check::new().consistency(at_least);
            let response = tenant.validate(token, check, QUERY_TIMEOUT).await?;
            Some(matches!(response, Validation::Active(_)))
        }
        _ => None,
    };

    Ok(ObservedFamily::Present { head: newest_generation, dead: end_reason, newest_valid })
}

/// Polls the nodes until all have reported a state digest for one common position that is later
/// than `after`. Also returns `Ok` after a timeout, because the history checker reports the lack of
/// a common position.
async fn wait_for_digests(
    cluster: &Cluster,
    nodes: &mut [NodeView],
    after: Position,
) -> Result<()> {
    let deadline = Instant::now() + DIGEST_TIMEOUT;
    while common_position(nodes).is_none() && Instant::now() < deadline {
        for (index, view) in nodes.iter_mut().enumerate() {
            let Ok(status) = cluster.probe(index).await else { continue };
            let recent_digests =
                status.digests.into_iter().filter(|(position, _)| *position > after);
            view.digests.extend(recent_digests);
        }
        sleep(DIGEST_POLL_INTERVAL).await;
    }
    Ok(())
}
