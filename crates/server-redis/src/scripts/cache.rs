//! An LRU cache of script sources, by tenant and digest.
//!
//! When the cache is full, it evicts the least recently used script of the tenant with the most
//! cached bytes. A client then gets `NOSCRIPT`, and sends the script again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::ids::TenantId;

/// Maximum cached scripts per tenant.
const TENANT_SCRIPTS_MAX: usize = 1_000;
/// Maximum cached bytes per tenant.
const TENANT_BYTES_MAX: usize = 16 << 20;
/// Maximum cached bytes for all tenants together.
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// The estimated memory use of a cache entry, not counting the script's source.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// The texts of each tenant's scripts, by their digest.
#[derive(Default)]
pub(crate) struct ScriptCache {
    tenants: HashMap<TenantId, TenantScripts>,
    /// Tenants ordered by cached bytes.
    by_bytes: BTreeSet<(usize, TenantId)>,
    bytes: usize,
    /// The sequence number of the latest use of any script.
    use_counter: u64,
}

/// The scripts of one tenant.
#[derive(Default)]
struct TenantScripts {
    /// Each script's source, with the sequence number of its last use.
    by_digest: HashMap<Arc<str>, (u64, Bytes)>,
    /// The digests by the sequence number of their last use, so least recently used first.
    by_use: BTreeMap<u64, Arc<str>>,
    bytes: usize,
}

impl TenantScripts {
    fn evict_oldest(&mut self) {
        if let Some((_, digest)) = self.by_use.pop_first()
            && let Some((_, text)) = self.by_digest.remove(&digest)
        {
            self.bytes -= text.len() + ENTRY_OVERHEAD_BYTES;
        }
    }
}

impl ScriptCache {
    pub(crate) fn get(&mut self, tenant: &TenantId, digest: &str) -> Option<Bytes> {
        let scripts = self.tenants.get_mut(tenant)?;
        let (last_use, text) = scripts.by_digest.get_mut(digest)?;
        self.use_counter += 1;
        let previous_use = std::mem::replace(last_use, self.use_counter);
        let digest = scripts.by_use.remove(&previous_use)?;
        scripts.by_use.insert(self.use_counter, digest);
        Some(text.clone())
    }

    /// Caches a script, and returns the cached copy.
    pub(crate) fn put(&mut self, tenant: &TenantId, digest: &Arc<str>, text: &[u8]) -> Bytes {
        if let Some(cached) = self.get(tenant, digest) {
            return cached;
        }

        self.use_counter += 1;
        let last_use = self.use_counter;
        let text = Bytes::copy_from_slice(text);
        self.update_tenant_scripts(tenant, |scripts| {
            scripts.by_digest.insert(Arc::clone(digest), (last_use, text.clone()));
            scripts.by_use.insert(last_use, Arc::clone(digest));
            scripts.bytes += text.len() + ENTRY_OVERHEAD_BYTES;
            while scripts.by_use.len() > TENANT_SCRIPTS_MAX || scripts.bytes > TENANT_BYTES_MAX {
                scripts.evict_oldest();
            }
        });

        while self.bytes > TOTAL_BYTES_MAX
            && let Some((_, largest)) = self.by_bytes.last().cloned()
        {
            self.update_tenant_scripts(&largest, TenantScripts::evict_oldest);
        }
        text
    }

    pub(crate) fn flush(&mut self, tenant: &TenantId) {
        self.update_tenant_scripts(tenant, |scripts| *scripts = TenantScripts::default());
    }

    /// Applies `change` to a tenant's scripts, and updates the byte counts.
    fn update_tenant_scripts(
        &mut self,
        tenant: &TenantId,
        change: impl FnOnce(&mut TenantScripts),
    ) {
        let mut scripts = self.tenants.remove(tenant).unwrap_or_default();
        self.by_bytes.remove(&(scripts.bytes, tenant.clone()));
        self.bytes -= scripts.bytes;

        change(&mut scripts);

        if scripts.bytes > 0 {
            self.bytes += scripts.bytes;
            self.by_bytes.insert((scripts.bytes, tenant.clone()));
            self.tenants.insert(tenant.clone(), scripts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(number: usize) -> TenantId {
        TenantId::new(&format!("t{number}")).unwrap()
    }

    #[test]
    fn full_cache_keeps_the_scripts_of_a_tenant_that_uses_little_space() {
        let mut cache = ScriptCache::default();
        let large_script = vec![b' '; 100_000];
        cache.put(&tenant(0), &"lock".into(), b"return 1");
        for number in 1..4_096 {
            cache.put(&tenant(number), &"large".into(), &large_script);
            assert!(cache.bytes <= TOTAL_BYTES_MAX);
        }

        assert_eq!(cache.bytes, cache.tenants.values().map(|scripts| scripts.bytes).sum::<usize>());
        assert_eq!(cache.get(&tenant(0), "lock").unwrap(), "return 1");
        assert_eq!(cache.get(&tenant(1), "lock"), None);
    }

    #[test]
    fn least_recently_used_script_is_evicted() {
        let mut cache = ScriptCache::default();
        for number in 0..=TENANT_SCRIPTS_MAX {
            cache.put(&tenant(0), &number.to_string().into(), b"return 1");
            // Keep using script 0, so that script 1 becomes the least recently used.
            assert!(cache.get(&tenant(0), "0").is_some());
        }

        assert!(cache.get(&tenant(0), "1").is_none() && cache.get(&tenant(0), "2").is_some());

        cache.flush(&tenant(0));
        assert_eq!((cache.bytes, cache.tenants.len(), cache.by_bytes.len()), (0, 0, 0));
    }
}
