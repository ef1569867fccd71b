//! An LRU cache of script sources, by tenant and digest.
//!
//! When the cache is full, it evicts the least recently used script of the largest tenant. Clients
//! then send that script again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::ids::TenantId;

/// Maximum cached scripts per tenant.
const TENANT_SCRIPTS_MAX: usize = 1_000;
/// Maximum cached bytes per tenant.
const TENANT_BYTES_MAX: usize = 16 << 20;
/// Bytes of the scripts of all tenants.
const BYTES_MAX: usize = 64 << 20;
/// Bytes that a script takes besides its text.
const ENTRY_BYTES: usize = 256;

/// The texts of each tenant's scripts, by their digest.
#[derive(Default)]
pub(crate) struct ScriptCache {
    tenants: HashMap<TenantId, Texts>,
    /// Tenants ordered by cached bytes.
    by_bytes: BTreeSet<(usize, TenantId)>,
    bytes: usize,
    uses: u64,
}

/// The scripts of one tenant.
#[derive(Default)]
struct Texts {
    /// Each script's source, with the sequence number of its last use.
    by_digest: HashMap<Arc<str>, (u64, Bytes)>,
    by_use: BTreeMap<u64, Arc<str>>,
    bytes: usize,
}

impl Texts {
    fn drop_oldest(&mut self) {
        let oldest = self.by_use.pop_first().and_then(|(_, it)| self.by_digest.remove(&it));
        self.bytes -= oldest.map_or(0, |(_, text)| text.len() + ENTRY_BYTES);
    }
}

impl ScriptCache {
    pub(crate) fn get(&mut self, tenant: &TenantId, digest: &str) -> Option<Bytes> {
        let texts = self.tenants.get_mut(tenant)?;
        let (used, text) = texts.by_digest.get_mut(digest)?;
        self.uses += 1;
        let digest = texts.by_use.remove(&std::mem::replace(used, self.uses))?;
        texts.by_use.insert(self.uses, digest);
        Some(text.clone())
    }

    /// Caches a script, and returns the cached copy.
    pub(crate) fn put(&mut self, tenant: &TenantId, digest: &Arc<str>, text: &[u8]) -> Bytes {
        if let Some(known) = self.get(tenant, digest) {
            return known;
        }
        self.uses += 1;
        let used = self.uses;
        let text = Bytes::copy_from_slice(text);
        self.change(tenant, |texts| {
            texts.by_digest.insert(Arc::clone(digest), (used, text.clone()));
            texts.by_use.insert(used, Arc::clone(digest));
            texts.bytes += text.len() + ENTRY_BYTES;
            while texts.by_use.len() > TENANT_SCRIPTS_MAX || texts.bytes > TENANT_BYTES_MAX {
                texts.drop_oldest();
            }
        });
        while self.bytes > BYTES_MAX
            && let Some((_, largest)) = self.by_bytes.last().cloned()
        {
            self.change(&largest, Texts::drop_oldest);
        }
        text
    }

    pub(crate) fn flush(&mut self, tenant: &TenantId) {
        self.change(tenant, |texts| *texts = Texts::default());
    }

    fn change(&mut self, tenant: &TenantId, change: impl FnOnce(&mut Texts)) {
        let mut texts = self.tenants.remove(tenant).unwrap_or_default();
        self.by_bytes.remove(&(texts.bytes, tenant.clone()));
        self.bytes -= texts.bytes;
        change(&mut texts);
        if texts.bytes > 0 {
            self.bytes += texts.bytes;
            self.by_bytes.insert((texts.bytes, tenant.clone()));
            self.tenants.insert(tenant.clone(), texts);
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
    fn thousands_of_tenants_with_large_scripts_leave_small_ones_alone() {
        let mut cache = ScriptCache::default();
        let large = vec![b' '; 100_000];
        cache.put(&tenant(0), &"lock".into(), b"return 1");
        for number in 1..4_096 {
            cache.put(&tenant(number), &"large".into(), &large);
            assert!(cache.bytes <= BYTES_MAX);
        }
        assert_eq!(cache.bytes, cache.tenants.values().map(|texts| texts.bytes).sum::<usize>());
        assert_eq!(cache.get(&tenant(0), "lock").unwrap(), "return 1");
        assert_eq!(cache.get(&tenant(1), "lock"), None);
    }

    #[test]
    fn a_tenant_with_too_many_scripts_loses_those_that_it_does_not_call() {
        let mut cache = ScriptCache::default();
        for number in 0..=TENANT_SCRIPTS_MAX {
            cache.put(&tenant(0), &number.to_string().into(), b"return 1");
            assert!(cache.get(&tenant(0), "0").is_some());
        }
        assert!(cache.get(&tenant(0), "1").is_none() && cache.get(&tenant(0), "2").is_some());
        cache.flush(&tenant(0));
        assert_eq!((cache.bytes, cache.tenants.len(), cache.by_bytes.len()), (0, 0, 0));
    }
}
