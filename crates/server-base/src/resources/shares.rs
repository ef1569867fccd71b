//! Equal shares of a scarce resource. An owner that has exhausted its share waits without blocking
//! other owners.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One semaphore per active owner, all of the same size.
pub struct Shares<Owner> {
    share_size: u32,
    by_owner: Mutex<BTreeMap<Owner, Weak<Semaphore>>>,
}

impl<Owner: Ord + Clone> Shares<Owner> {
    /// Creates shares of `share_size` units each.
    pub fn new(share_size: u32) -> Self {
        Self { share_size, by_owner: Mutex::default() }
    }

    /// Acquires `units` from the owner's share, or the whole share if it is smaller.
    pub async fn acquire(&self, owner: &Owner, units: u32) -> OwnedSemaphorePermit {
        let permit = self.semaphore(owner).acquire_many_owned(units.min(self.share_size)).await;
        permit.expect("the semaphore is never closed")
    }

    fn semaphore(&self, owner: &Owner) -> Arc<Semaphore> {
        let mut by_owner = self.by_owner.lock();
        by_owner.get(owner).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_owner.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(self.share_size as usize));
            by_owner.insert(owner.clone(), Arc::downgrade(&share));
            share
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn owners_do_not_block_each_other_and_idle_shares_are_removed() {
        let shares = Shares::new(3);
        let permit = shares.acquire(&"loud", 100).await;
        assert!(shares.acquire(&"loud", 1).now_or_never().is_none());
        assert!(shares.acquire(&"quiet", 3).now_or_never().is_some());

        // Creating a new share removes the shares that have no permits in use.
        drop(permit);
        let _permit = shares.acquire(&"third", 1).await;
        assert_eq!(shares.by_owner.lock().keys().collect::<Vec<_>>(), [&"third"]);
    }
}
