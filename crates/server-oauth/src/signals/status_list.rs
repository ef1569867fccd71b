//! Token Status Lists (draft-ietf-oauth-status-list-20): one bit for each access token with an
//! index in a list, set if `CheckAccess` denies the token.
//!
//! A list is made on request, at most ten times a second, and after a read barrier. So it is never
//! older than its `iat`.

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
use jeton_server_base::calls::failures::not_created;
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::services::Services;
use jeton_wire::Failure;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::jwt::sign;

/// Minimum interval between two builds of a list.
const MADE_EVERY: Duration = Duration::from_millis(100);
/// Tokens checked per scan. A scan blocks the applying of commands.
const TOKENS_A_LOOK: usize = 64;
/// Maximum cached lists. The least recently requested list is evicted first.
const LISTS_MAX: usize = 256;
/// A list is evicted after this many TTLs without a request.
const FORGOTTEN_AFTER: u32 = 10;
/// A signed list expires after this many TTLs.
const LIVES: u64 = 5;

/// This node's cache of status lists.
pub(crate) struct StatusLists {
    /// Each list with the time of its last request.
    lists: Mutex<HashMap<(TenantId, u64), (Slot, Instant)>>,
    /// Lists whose tokens are all unknown are built one at a time, and are not cached.
    lost: Semaphore,
    /// How long a client may keep a list, in seconds.
    ttl_s: u64,
}

type Slot = Arc<tokio::sync::Mutex<Option<Ready>>>;

/// The last version of a list.
struct Ready {
    made: Instant,
    list: StatusList,
    signed: Signed,
}

/// A signed list with the inputs that it was built from.
#[derive(Clone)]
struct Signed {
    token: Bytes,
    gzipped: Bytes,
    /// The `iat` claim.
    at: UnixMs,
    changes: u64,
    issuer: Issuer,
}

/// A list and its caching time.
pub(crate) struct Served {
    pub(crate) token: Bytes,
    /// The token, compressed for transport (§8.1).
    pub(crate) gzipped: Bytes,
    /// How long HTTP caches may keep the list.
    pub(crate) keep_s: u64,
}

impl StatusLists {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { lists: Mutex::default(), lost: Semaphore::new(1), ttl_s: ttl.as_secs().max(1) }
    }

    /// Returns a list that is at most [`REBUILD_INTERVAL`] old, or `None` if it doesn't exist.
    pub(crate) async fn get(
        &self,
        services: &Arc<Services>,
        tenant: &TenantId,
        number: u64,
        until: Instant,
    ) -> Result<Option<Served>, Failure> {
        // Lists that don't exist must take no memory.
        let places = read_state(&services.node, |rows, _| tracked::places(rows, tenant))?;
        if !places.has_list(number) {
            return Ok(None);
        }
        let mut one = None;
        let slot = if places.has_lost(number) {
            one = self.lost.acquire().await.ok();
            Slot::default()
        } else {
            self.slot(tenant, number)
        };
        let ttl_s = self.ttl_s;
        let services = Arc::clone(services);
        let tenant = tenant.clone();
        // Build in a separate task that survives cancellation: other callers may wait for the same
        // list, and its checks are reused.
        let making = tokio::spawn(async move {
            // Callers that arrive meanwhile wait here, and get the same list.
            let mut ready = slot.lock().await;
            let is_new = |ready: &&Ready| ready.made.elapsed() < MADE_EVERY;
            if let Some(ready) = ready.as_ref().filter(is_new) {
                return Ok(Some(ready.signed.clone()));
            }
            let made = Instant::now();
            let now = catch_up(&services.node, until).await?;
            let before = ready.take().map(|ready| (ready.list, ready.signed));
            let node = services.node.clone();
            let own = tenant.clone();
            let making = move || make(&node, &own, number, before, now, ttl_s);
            let Some((list, signed)) = services.threads.run(&tenant, making).await?? else {
                return Ok(None);
            };
            *ready = Some(Ready { made, list, signed: signed.clone() });
            Ok::<_, Failure>(Some(signed))
        });
        let signed = making.await.map_err(|error| not_created(&error))??;
        drop(one);
        let keep_s = cached_s(ttl_s);
        Ok(signed.map(|Signed { token, gzipped, .. }| Served { token, gzipped, keep_s }))
    }

    fn slot(&self, tenant: &TenantId, number: u64) -> Slot {
        let mut lists = self.lists.lock();
        let now = Instant::now();
        let key = (tenant.clone(), number);
        let kept = Duration::from_secs(self.ttl_s) * FORGOTTEN_AFTER;
        lists.retain(|_, (slot, asked)| Arc::strong_count(slot) > 1 || *asked + kept > now);
        if lists.len() >= LISTS_MAX && !lists.contains_key(&key) {
            let idle = lists.iter().filter(|(_, (slot, _))| Arc::strong_count(slot) == 1);
            let oldest = idle.min_by_key(|(_, (_, asked))| *asked).map(|(key, _)| key.clone());
            oldest.map(|key| lists.remove(&key));
        }
        let (slot, asked) = lists.entry(key).or_insert_with(|| (Slot::default(), now));
        *asked = now;
        Arc::clone(slot)
    }
}

/// Returns the share of a list's TTL that HTTP caches may use. The remainder is for their clients.
fn cached_s(ttl_s: u64) -> u64 {
    ttl_s / 3
}

fn make(
    node: &Node,
    tenant: &TenantId,
    number: u64,
    before: Option<(StatusList, Signed)>,
    now: UnixMs,
    ttl_s: u64,
) -> Result<Option<(StatusList, Signed)>, Failure> {
    let (kept, places) = read_state(node, |rows, _| {
        Ok((issuer::of(rows, tenant)?, tracked::places(rows, tenant)?))
    })?;
    let Some(kept) = kept else { return Ok(None) };
    let (list, signed) = before.unzip();
    let mut list = list.unwrap_or_else(|| StatusList::new(number));
    while !read_state(node, |rows, meta| list.part(rows, meta, tenant, TOKENS_A_LOOK))? {}
    // An unchanged list is signed anew only after half of its TTL. So clients that have it need not
    // fetch it again.
    let is_same = |signed: &Signed| {
        let of = (signed.changes, &signed.issuer);
        of == (list.changes(), &kept.issuer) && now.since(signed.at).0 < ttl_s * 500
    };
    if let Some(signed) = signed.filter(is_same) {
        return Ok(Some((list, signed)));
    }
    let seconds = now.0 / 1_000;
    let claims = json!({
        "sub": places.uri(tenant, number, &kept.issuer.endpoints),
        "iat": seconds,
        "exp": seconds + LIVES * ttl_s,
        "ttl": ttl_s - cached_s(ttl_s),
        "status_list": { "bits": 1, "lst": packed(list.bits()) },
    });
    let token = sign::sign(&kept.issuer, now, "statuslist+jwt", &claims);
    let token: Bytes = token.map_err(|error| not_created(&error))?.into();
    let mut gzipped = GzEncoder::new(Vec::new(), Compression::fast());
    // Writing to memory can't fail.
    let _ = gzipped.write_all(&token);
    let gzipped = gzipped.finish().unwrap_or_default().into();
    let changes = list.changes();
    let issuer = kept.issuer;
    Ok(Some((list, Signed { token, gzipped, at: now, changes, issuer })))
}

/// Compresses and encodes the bits for the `lst` claim (§4.1).
fn packed(bits: &[u8]) -> String {
    let mut packed = ZlibEncoder::new(Vec::new(), Compression::best());
    // Writing to memory can't fail.
    let _ = packed.write_all(bits);
    URL_SAFE_NO_PAD.encode(packed.finish().unwrap_or_default())
}
