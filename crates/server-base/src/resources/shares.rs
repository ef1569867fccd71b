//! Equal shares of a scarce resource. An owner that has exhausted its share waits without blocking
//! other owners.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One semaphore per active owner, all of the same size.
pub struct Shares<Owner> {
    each: u32,
    used: Mutex<BTreeMap<Owner, Weak<Semaphore>>>,
}

impl<Owner: Ord + Clone> Shares<Owner> {
    /// Creates shares of `share_size` units each.
    pub fn new(each: u32) -> Self {
        Self { each, used: Mutex::default() }
    }

    /// Acquires `units` from the owner's share, or the whole share if it is smaller.
    pub async fn take(&self, owner: &Owner, units: u32) -> OwnedSemaphorePermit {
        let permit = self.of(owner).acquire_many_owned(units.min(self.each)).await;
        permit.expect("nobody closes a share")
    }

    fn of(&self, owner: &Owner) -> Arc<Semaphore> {
        let mut used = self.used.lock();
        used.get(owner).and_then(Weak::upgrade).unwrap_or_else(|| {
            used.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(self.each as usize));
            used.insert(owner.clone(), Arc::downgrade(&share));
            share
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_owner_waits_only_for_itself_and_is_forgotten_afterwards() {
        let shares = Shares::new(3);
        let held = shares.take(&"loud", 100).await;
        assert!(shares.take(&"loud", 1).now_or_never().is_none());
        assert!(shares.take(&"quiet", 3).now_or_never().is_some());
        drop(held);
        let _held = shares.take(&"third", 1).await;
        assert_eq!(shares.used.lock().keys().collect::<Vec<_>>(), [&"third"]);
    }
}
