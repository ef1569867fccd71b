//! Sizes, counts and texts from a seed. They prefer the limits.

use std::cell::RefCell;
use std::sync::LazyLock;

use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

/// All texts are parts of this one. It is random, so that the nodes can hardly compress it.
static LETTERS: LazyLock<String> =
    LazyLock::new(|| Alphanumeric.sample_string(&mut SmallRng::seed_from_u64(0), 512 * 1024));

/// The source of all choices of a phase.
pub struct Dice {
    rng: RefCell<SmallRng>,
    pub is_slice: bool,
}

impl Dice {
    pub fn new(seed: u64, is_slice: bool) -> Self {
        Self { rng: RefCell::new(SmallRng::seed_from_u64(seed)), is_slice }
    }

    /// Dice whose numbers don't depend on how often these are used afterwards.
    pub fn split(&self) -> Self {
        Self::new(self.rng.borrow_mut().random(), self.is_slice)
    }

    pub fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().random_range(0..end)
    }

    pub fn shuffle<T>(&self, items: &mut [T]) {
        items.shuffle(&mut *self.rng.borrow_mut());
    }

    /// The limit, or sometimes up to a quarter less.
    pub fn near(&self, limit: usize) -> usize {
        if self.below(3) == 0 { limit - self.below(limit / 4 + 1) } else { limit }
    }

    /// The limit, one more, and ever smaller numbers down to 1. A slice has only 1 and the limit.
    ///
    /// A node refuses what exceeds its budget, so the most expensive request is the largest one
    /// that it accepts. Wherever that is, one of these numbers is at least a third of it.
    pub fn ladder(&self, limit: usize) -> Vec<usize> {
        if self.is_slice {
            return vec![1, limit];
        }
        let mut numbers = vec![limit + 1];
        let mut number = limit;
        while number > 1 {
            numbers.push(number);
            number = number * (34 + self.below(33)) / 100;
        }
        numbers.push(1);
        numbers
    }

    /// How many things to store before a phase. A slice has no time for all of them.
    pub fn stock(&self, count: usize) -> usize {
        if self.is_slice { count.div_ceil(50) } else { count }
    }

    /// Letters and digits, at most 512 KiB.
    pub fn text(&self, bytes: usize) -> &'static str {
        &LETTERS[self.below(LETTERS.len() - bytes + 1)..][..bytes]
    }

    /// This many bytes in base64, as JSON has them.
    pub fn base64(&self, bytes: usize) -> String {
        [self.text(bytes / 3 * 4), ["", "AA==", "AAA="][bytes % 3]].concat()
    }
}
