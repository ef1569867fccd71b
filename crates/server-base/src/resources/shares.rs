//! Gives each owner, such as a tenant or caller, the same allowance of a scarce resource. An owner
//! that has used up its allowance waits, without blocking other owners.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits each owner, such as a tenant or caller, to the same number of permits, with one semaphore
/// per active owner.
pub struct PerOwnerSemaphores<Owner> {
    permits_per_owner: u32,
    by_owner: Mutex<BTreeMap<Owner, Weak<Semaphore>>>,
}

impl<Owner: Ord + Clone> PerOwnerSemaphores<Owner> {
    /// Allows each owner `permits_per_owner` permits. An owner's semaphore is created on first use.
    pub fn new(permits_per_owner: u32) -> Self {
        Self { permits_per_owner, by_owner: Mutex::default() }
    }

    /// Acquires `units` permits from the owner's semaphore. If `units` exceeds the semaphore's
    /// size, acquires all of its permits.
    pub async fn acquire(&self, owner: &Owner, units: u32) -> OwnedSemaphorePermit {
        let permit =
            self.semaphore(owner).acquire_many_owned(units.min(self.permits_per_owner)).await;
        permit.expect("the semaphore is never closed")
    }

    fn semaphore(&self, owner: &Owner) -> Arc<Semaphore> {
        let mut by_owner = self.by_owner.lock();
        if let Some(share) = by_owner.get(owner).and_then(Weak::upgrade) {
            return share;
        }

        // Forget the owners that neither hold nor wait for a permit.
        by_owner.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.permits_per_owner as usize));
        by_owner.insert(owner.clone(), Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn each_owner_has_its_own_semaphore_and_unused_semaphores_are_removed() {
        let shares = PerOwnerSemaphores::new(3);
        let permit = shares.acquire(&"loud", 100).await;
        assert!(shares.acquire(&"loud", 1).now_or_never().is_none());
        assert!(shares.acquire(&"quiet", 3).now_or_never().is_some());

        // Creating a semaphore for a new owner removes the semaphores that have no permits in use.
        drop(permit);
        let _permit = shares.acquire(&"third", 1).await;
        assert_eq!(shares.by_owner.lock().keys().collect::<Vec<_>>(), [&"third"]);
    }
}
