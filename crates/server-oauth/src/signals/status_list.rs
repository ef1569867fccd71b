//! Builds Token Status Lists (draft-ietf-oauth-status-list-20). A list has one bit for each access
//! token that was given an index in it. The bit is set if `CheckAccess` denies the token.
//!
//! A list is built on request, at most ten times a second. Each build follows a read barrier, so
//! the list includes every revocation before its `iat`.

use std::collections::HashMap;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use jeton_core::ids::{TenantId, UnixMs};
use jeton_core::issuer::{self, Issuer};
use jeton_core::status_list::StatusList;
use jeton_core::tracked;
use jeton_raft::Node;
use jeton_server_base::calls::failures::response_build_failure;
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::services::Services;
use jeton_wire::Failure;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::jwt::sign;

/// Minimum interval between two builds of a list.
const REBUILD_INTERVAL: Duration = Duration::from_millis(100);
/// Tokens checked per scan. The number is low because the node can't apply commands during a scan.
const TOKENS_PER_SCAN: usize = 64;
/// Maximum cached lists. The least recently requested list is evicted first.
const LISTS_MAX: usize = 256;
/// A status list is evicted from the cache if it isn't requested for this multiple of the setting
/// `status_list_ttl_s`.
const EVICT_AFTER_TTLS: u32 = 10;
/// A signed status list expires after this multiple of the setting `status_list_ttl_s`.
const LIFETIME_TTLS: u64 = 5;

/// This node's cache of status lists.
pub(crate) struct StatusLists {
    /// The lists by tenant and list number.
    lists: Mutex<HashMap<(TenantId, u64), CacheEntry>>,
    /// A status list is "lost" if the cluster no longer knows any of its tokens. Such lists are not
    /// cached, so this semaphore lets only one be built at a time.
    lost_list_permit: Arc<Semaphore>,
    /// How long a client may keep a list, in seconds.
    ttl_s: u64,
}

struct CacheEntry {
    slot: CacheSlot,
    requested_at: Instant,
}

impl CacheEntry {
    /// Returns whether a request is using the list, so that it must not be evicted.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.slot) > 1
    }
}

/// Holds one list. Its lock is held while the list is built.
type CacheSlot = Arc<tokio::sync::Mutex<Option<CachedList>>>;

/// The most recent build of a list.
struct CachedList {
    built_at: Instant,
    list: StatusList,
    signed_list: SignedList,
}

/// A signed list with the inputs that it was built from.
#[derive(Clone)]
struct SignedList {
    token: Bytes,
    gzipped_token: Bytes,
    /// The `iat` claim.
    issued_at: UnixMs,
    /// The value of `StatusList::changes` at signing. The token is reused only while that counter
    /// stays the same.
    change_count: u64,
    issuer: Issuer,
}

/// A signed status list, ready to be sent as an HTTP response.
pub(crate) struct StatusListResponse {
    pub(crate) token: Bytes,
    /// The token, compressed for transport (§8.1).
    pub(crate) gzipped_token: Bytes,
    /// How long HTTP caches may keep the list.
    pub(crate) max_age_s: u64,
}

impl StatusLists {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self {
            lists: Mutex::default(),
            lost_list_permit: Arc::new(Semaphore::new(1)),
            ttl_s: ttl.as_secs().max(1),
        }
    }

    /// Returns a list that is at most [`REBUILD_INTERVAL`] old, or `None` if it doesn't exist.
    pub(crate) async fn get(
        &self,
        services: &Arc<Services>,
        tenant: &TenantId,
        number: u64,
        deadline: Instant,
    ) -> Result<Option<StatusListResponse>, Failure> {
        // Check that the list exists first, so that requests for arbitrary numbers can't fill the
        // cache.
        let index_allocation =
            read_state(&services.node, |rows, _| tracked::load_slots(rows, tenant))?;
        if !index_allocation.has_list(number) {
            return Ok(None);
        }

        let mut permit = None;
        let slot = if index_allocation.has_lost(number) {
            permit = Arc::clone(&self.lost_list_permit).acquire_owned().await.ok();
            CacheSlot::default()
        } else {
            self.cache_slot(tenant, number)
        };

        let ttl_s = self.ttl_s;
        let services = Arc::clone(services);
        let tenant = tenant.clone();
        // Build the list in a separate task, which continues if this request is cancelled. The work
        // isn't wasted: other callers may be waiting for the same list, and the next build reuses
        // the results for the tokens already checked.
        let build_task = tokio::spawn(async move {
            // The task holds the permit, so that a cancelled request doesn't admit another build.
            let _permit = permit;

            // Requests that arrive while the list is being built wait for this lock, and then reuse
            // the result.
            let mut cached_list = slot.lock().await;
            if let Some(cached) = cached_list.as_ref()
                && cached.built_at.elapsed() < REBUILD_INTERVAL
            {
                return Ok(Some(cached.signed_list.clone()));
            }

            let built_at = Instant::now();
            let now = catch_up(&services.node, deadline).await?;
            let previous_list = cached_list.take().map(|cached| (cached.list, cached.signed_list));
            let node = services.node.clone();
            let task_tenant = tenant.clone();
            let build = move || build_list(&node, &task_tenant, number, previous_list, now, ttl_s);
            let Some((list, signed)) = services.threads.run(&tenant, build).await?? else {
                return Ok(None);
            };

            *cached_list = Some(CachedList { built_at, list, signed_list: signed.clone() });
            Ok::<_, Failure>(Some(signed))
        });

        let signed_list = build_task.await.map_err(|error| response_build_failure(&error))??;
        let max_age_s = cache_ttl_s(ttl_s);
        Ok(signed_list.map(|SignedList { token, gzipped_token, .. }| StatusListResponse {
            token,
            gzipped_token,
            max_age_s,
        }))
    }

    /// Returns a list's cache slot, creating it if needed. Also evicts expired and excess lists.
    fn cache_slot(&self, tenant: &TenantId, number: u64) -> CacheSlot {
        let mut lists = self.lists.lock();
        let now = Instant::now();
        let key = (tenant.clone(), number);

        let retention = Duration::from_secs(self.ttl_s) * EVICT_AFTER_TTLS;
        lists.retain(|_, entry| entry.is_in_use() || entry.requested_at + retention > now);
        if lists.len() >= LISTS_MAX && !lists.contains_key(&key) {
            let unused_entries = lists.iter().filter(|(_, entry)| !entry.is_in_use());
            let oldest = unused_entries
                .min_by_key(|(_, entry)| entry.requested_at)
                .map(|(key, _)| key.clone());
            if let Some(oldest) = oldest {
                lists.remove(&oldest);
            }
        }

        let entry = lists
            .entry(key)
            .or_insert_with(|| CacheEntry { slot: CacheSlot::default(), requested_at: now });
        entry.requested_at = now;
        Arc::clone(&entry.slot)
    }
}

/// Returns how long HTTP caches may keep a list: a third of its TTL. Clients may keep it for the
/// remaining two thirds.
fn cache_ttl_s(ttl_s: u64) -> u64 {
    ttl_s / 3
}

/// Updates the bits of a list, and signs it. Returns `None` if the tenant has no issuer.
fn build_list(
    node: &Node,
    tenant: &TenantId,
    list_number: u64,
    previous_list: Option<(StatusList, SignedList)>,
    now: UnixMs,
    ttl_s: u64,
) -> Result<Option<(StatusList, SignedList)>, Failure> {
    let (stored_issuer, index_allocation) = read_state(node, |rows, _| {
        Ok((issuer::load(rows, tenant)?, tracked::load_slots(rows, tenant)?))
    })?;
    let Some(stored_issuer) = stored_issuer else { return Ok(None) };

    let (list, signed) = previous_list.unzip();
    let mut list = list.unwrap_or_else(|| StatusList::new(list_number));
    // Update the bits in short steps, until the list is complete.
    let mut is_complete = false;
    while !is_complete {
        is_complete =
            read_state(node, |rows, meta| list.update_step(rows, meta, tenant, TOKENS_PER_SCAN))?;
    }

    // If the list is unchanged, reuse its signed JWT for half of the TTL. The ETag then stays the
    // same, so clients need not download the list again.
    let half_ttl_ms = ttl_s * 500;
    if let Some(signed) = signed
        && signed.change_count == list.changes()
        && signed.issuer == stored_issuer.issuer
        && now.since(signed.issued_at).0 < half_ttl_ms
    {
        return Ok(Some((list, signed)));
    }

    let now_s = now.0 / 1_000;
    let claims = json!({
        "sub": index_allocation.uri(tenant, list_number, &stored_issuer.issuer.endpoints),
        "iat": now_s,
        "exp": now_s + LIFETIME_TTLS * ttl_s,
        "ttl": ttl_s - cache_ttl_s(ttl_s),
        "status_list": { "bits": 1, "lst": encode_bits(list.bits()) },
    });
    let token = sign::sign(&stored_issuer.issuer, now, "statuslist+jwt", &claims);
    let token: Bytes = token.map_err(|error| response_build_failure(&error))?.into();

    let gzipped_token = gzip(&token);
    let change_count = list.changes();
    let issuer = stored_issuer.issuer;
    Ok(Some((list, SignedList { token, gzipped_token, issued_at: now, change_count, issuer })))
}

fn gzip(bytes: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    // Writing to memory can't fail.
    let _ = encoder.write_all(bytes);
    encoder.finish().unwrap_or_default().into()
}

/// Compresses and encodes the bits for the `lst` claim (§4.1).
fn encode_bits(bits: &[u8]) -> String {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
    // Writing to memory can't fail.
    let _ = encoder.write_all(bits);
    URL_SAFE_NO_PAD.encode(encoder.finish().unwrap_or_default())
}
