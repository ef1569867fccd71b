//! Seeded random sizes, counts and strings, biased towards the limits.

use std::cell::RefCell;
use std::sync::LazyLock;

use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

/// A long random text from which all generated strings are taken as substrings. Random text is used
/// because the nodes can hardly compress it.
static TEXT_POOL: LazyLock<String> =
    LazyLock::new(|| Alphanumeric.sample_string(&mut SmallRng::seed_from_u64(0), 512 * 1024));

/// The source of all random choices in a phase.
pub struct InputRng {
    rng: RefCell<SmallRng>,
    /// Whether this is the short version of the test, which runs in the ordinary test suite and
    /// uses fewer and smaller inputs than the soak test.
    pub is_short_run: bool,
}

impl InputRng {
    pub fn new(seed: u64, is_short_run: bool) -> Self {
        Self { rng: RefCell::new(SmallRng::seed_from_u64(seed)), is_short_run }
    }

    /// Derives an independent generator from this one.
    pub fn split(&self) -> Self {
        Self::new(self.rng.borrow_mut().random(), self.is_short_run)
    }

    pub fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().random_range(0..end)
    }

    pub fn shuffle<T>(&self, items: &mut [T]) {
        items.shuffle(&mut *self.rng.borrow_mut());
    }

    /// Returns `limit`, or sometimes a random value between three quarters of `limit` and `limit`.
    pub fn near(&self, limit: usize) -> usize {
        if self.below(3) == 0 { limit - self.below(limit / 4 + 1) } else { limit }
    }

    /// Returns the request sizes to try: `limit + 1`, `limit`, and decreasing sizes down to 1. The
    /// short version of the test tries only 1 and `limit`.
    ///
    /// The most expensive request is the largest one that a node's budget still allows, but the
    /// test doesn't know that size. Each returned size is at least a third of the previous size, so
    /// one of them comes close to it.
    pub fn sizes_up_to(&self, limit: usize) -> Vec<usize> {
        if self.is_short_run {
            return vec![1, limit];
        }

        let mut sizes = vec![limit + 1];
        let mut size = limit;
        while size > 1 {
            sizes.push(size);
            size = size * (34 + self.below(33)) / 100;
        }
        sizes.push(1);
        sizes
    }

    /// Returns `count` in the soak test. Returns a fiftieth of `count` in the short version of the
    /// test, which has no time to store much data.
    pub fn scaled(&self, count: usize) -> usize {
        if self.is_short_run { count.div_ceil(50) } else { count }
    }

    /// Returns a random alphanumeric string of at most 512 KiB.
    pub fn text(&self, bytes: usize) -> &'static str {
        &TEXT_POOL[self.below(TEXT_POOL.len() - bytes + 1)..][..bytes]
    }

    /// Returns `bytes` random bytes, base64-encoded for JSON.
    pub fn base64(&self, bytes: usize) -> String {
        // Any four alphanumeric characters encode three bytes. The suffix adds the remainder.
        [self.text(bytes / 3 * 4), ["", "AA==", "AAA="][bytes % 3]].concat()
    }
}
