//! Limits "pinned" memory, which a client can keep allocated for a long time: incomplete requests,
//! open transactions, watched keys, subscriptions, and waiting scripts with their replies. Each
//! such use holds a [`PinnedMemoryReservation`].
//!
//! Each use has its own limit, but a tenant can have thousands of connections, so large
//! reservations also count towards a node-wide limit. A tenant may use at most half of the memory
//! that other tenants leave free, so some always remains for the next tenant. Small reservations
//! are never refused, because `connections_max` bounds their total.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::RedisError;
use jeton_core::ids::TenantId;
use parking_lot::Mutex;

/// Maximum pinned bytes per node. On a node with little memory the limit is lower, down to a
/// quarter of this value.
const PINNED_BYTES_MAX: usize = 256 << 20;
/// Memory reservations up to this size always succeed, and don't count towards the node's limit.
const SMALL_RESERVATION_BYTES: usize = 16 * 1024;

/// Tracks the memory that each tenant's Redis connections keep allocated on this node, such as for
/// open transactions and subscriptions.
pub(crate) struct PinnedMemory {
    bytes_max: usize,
    usage: Mutex<MemoryUsage>,
}

#[derive(Default)]
struct MemoryUsage {
    /// Pinned bytes by tenant. `None` stands for clients that have not logged in.
    by_tenant: HashMap<Option<TenantId>, usize>,
    bytes: usize,
}

/// Counts memory that a connection keeps allocated towards the node's limit. Dropping the
/// reservation releases the bytes.
pub(crate) struct PinnedMemoryReservation {
    memory_pool: Arc<PinnedMemory>,
    tenant: Option<TenantId>,
    bytes: usize,
}

impl PinnedMemory {
    /// Creates the tracker for a node whose state may use `memory_bytes`.
    pub(crate) fn new(memory_bytes: usize) -> Arc<Self> {
        let bytes_max = (memory_bytes / 2).clamp(PINNED_BYTES_MAX / 4, PINNED_BYTES_MAX);
        Arc::new(Self { bytes_max, usage: Mutex::default() })
    }

    /// Creates a memory reservation of zero bytes for `tenant`, which can grow later.
    pub(crate) fn new_reservation(
        self: &Arc<Self>,
        tenant: Option<&TenantId>,
    ) -> PinnedMemoryReservation {
        PinnedMemoryReservation { memory_pool: Arc::clone(self), tenant: tenant.cloned(), bytes: 0 }
    }
}

impl MemoryUsage {
    /// Counts a reservation of `bytes`, unless it is small. So `charge` and `release` must be given
    /// a reservation's whole size, never a difference.
    fn charge(&mut self, tenant: &Option<TenantId>, bytes: usize) {
        if bytes > SMALL_RESERVATION_BYTES {
            *self.by_tenant.entry(tenant.clone()).or_default() += bytes;
            self.bytes += bytes;
        }
    }

    fn release(&mut self, tenant: &Option<TenantId>, bytes: usize) {
        if bytes > SMALL_RESERVATION_BYTES
            && let Some(tenant_bytes) = self.by_tenant.get_mut(tenant)
        {
            *tenant_bytes -= bytes;
            self.bytes -= bytes;
            if *tenant_bytes == 0 {
                self.by_tenant.remove(tenant);
            }
        }
    }
}

impl PinnedMemoryReservation {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn add(&mut self, added_bytes: usize) -> Result<(), RedisError> {
        self.resize(self.tenant.clone().as_ref(), self.bytes + added_bytes)
    }

    pub(crate) fn release(&mut self, released_bytes: usize) {
        let mut usage = self.memory_pool.usage.lock();
        usage.release(&self.tenant, self.bytes);
        self.bytes -= released_bytes;
        usage.charge(&self.tenant, self.bytes);
    }

    /// Sets the reservation's size to `bytes`, and assigns it to `tenant`. Fails, and changes
    /// nothing, if the tenant would then exceed its share of the node's memory limit.
    pub(crate) fn resize(
        &mut self,
        tenant: Option<&TenantId>,
        bytes: usize,
    ) -> Result<(), RedisError> {
        let tenant = tenant.cloned();
        if bytes.max(self.bytes) > SMALL_RESERVATION_BYTES {
            let mut usage = self.memory_pool.usage.lock();
            usage.release(&self.tenant, self.bytes);

            // A tenant may use at most half of the memory that other tenants leave free. In other
            // words, its new total must not exceed the memory that would remain free.
            let tenant_bytes = usage.by_tenant.get(&tenant).copied().unwrap_or_default();
            let new_tenant_bytes = tenant_bytes + bytes;
            let remaining_bytes = self.memory_pool.bytes_max.saturating_sub(usage.bytes + bytes);
            if bytes > SMALL_RESERVATION_BYTES && new_tenant_bytes > remaining_bytes {
                // Restore the charge that was released above.
                usage.charge(&self.tenant, self.bytes);
                let message = format!(
                    "ERR this node cannot reserve {bytes} more bytes, because large requests, \
                     open transactions and waiting scripts of this tenant hold {tenant_bytes} \
                     (PINNED_BYTES_MAX). Nothing was changed: send fewer of them at once, or use \
                     another node"
                );
                return Err(RedisError::over_limit("PINNED_BYTES_MAX", &message));
            }
            usage.charge(&tenant, bytes);
        }

        self.tenant = tenant;
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for PinnedMemoryReservation {
    fn drop(&mut self) {
        if self.bytes > SMALL_RESERVATION_BYTES {
            self.memory_pool.usage.lock().release(&self.tenant, self.bytes);
        }
    }
}

/// Copies arguments, so that they don't pin their read buffer.
pub(crate) fn copy_arguments(words: &[Bytes]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

/// Returns the memory that copies of these arguments take.
pub(crate) fn argument_bytes(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + size_of::<Bytes>()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_cannot_reserve_all_memory() {
        let memory_pool = PinnedMemory::new(1 << 30);
        let reserve = |name: &str, bytes: usize| {
            let mut reservation = memory_pool.new_reservation(TenantId::new(name).ok().as_ref());
            reservation.add(bytes).map(|()| reservation)
        };
        let reserve_until_refused =
            |name| std::iter::from_fn(|| reserve(name, 1 << 20).ok()).collect::<Vec<_>>();

        // The limit is 256 MiB. The first tenant can reserve half of it, and the second tenant half
        // of the remainder.
        let first_tenant_reservations = reserve_until_refused("first");
        let mut second_tenant_reservations = reserve_until_refused("second");
        assert_eq!((first_tenant_reservations.len(), second_tenant_reservations.len()), (128, 64));

        let refusal = second_tenant_reservations[0].add(1).unwrap_err();
        assert_eq!(
            (refusal.limit(), second_tenant_reservations[0].bytes()),
            (Some("PINNED_BYTES_MAX"), 1 << 20)
        );
        assert!(reserve("first", SMALL_RESERVATION_BYTES).is_ok());

        drop((first_tenant_reservations, second_tenant_reservations));
        let usage = memory_pool.usage.lock();
        assert_eq!((usage.bytes, usage.by_tenant.len()), (0, 0));
    }
}
