//! The source of secrets, ids, nonces and jitter. All randomness in this crate comes from here, so
//! that a simulation can replay it.

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};

/// A source of cryptographically secure random bytes.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `bytes` with random bytes.
    ///
    /// # Errors
    /// [`EntropyError`] if no random bytes are available. The client then generates no token.
    fn fill(&self, bytes: &mut [u8]) -> Result<(), EntropyError>;
}

/// The error of an [`Entropy`] source that could not provide random bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the operating system returned no random bytes: {why}")]
pub struct EntropyError {
    /// The source's error message.
    pub why: String,
}

/// The operating system's random generator.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), EntropyError> {
        getrandom::fill(bytes).map_err(|error| EntropyError { why: error.to_string() })
    }
}

/// A generator whose whole output follows from a seed. For simulations and tests only: anyone with
/// the seed knows every secret, and two clients with the same seed mint the same tokens.
pub struct SeededEntropy(Mutex<StdRng>);

impl SeededEntropy {
    /// Returns the generator for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

// Not derived, so that no secret reaches a log.
impl std::fmt::Debug for SeededEntropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SeededEntropy(…)")
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), EntropyError> {
        self.0.lock().fill_bytes(bytes);
        Ok(())
    }
}

/// Returns a random integer below `bound`, for jitter. Returns 0 if the entropy source fails,
/// because the client also works without jitter.
pub(crate) fn random_below(entropy: &dyn Entropy, bound: u64) -> u64 {
    let mut bytes = [0; 8];
    match entropy.fill(&mut bytes) {
        // Modulo bias doesn't matter for jitter.
        Ok(()) if bound > 0 => u64::from_le_bytes(bytes) % bound,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_bytes() {
        let bytes_from_seed = |seed| {
            let mut bytes = [0; 32];
            SeededEntropy::new(seed).fill(&mut bytes).unwrap();
            bytes
        };
        assert_eq!(bytes_from_seed(7), bytes_from_seed(7));
        assert_ne!(bytes_from_seed(7), bytes_from_seed(8));
    }

    #[test]
    fn os_entropy_returns_different_bytes_each_time() {
        let mut first = [0; 32];
        let mut second = [0; 32];
        OsEntropy.fill(&mut first).unwrap();
        OsEntropy.fill(&mut second).unwrap();
        assert_ne!(first, second);
    }

    #[test]
    fn jitter_stays_below_its_bound() {
        let entropy = SeededEntropy::new(1);
        assert!((0..1_000).all(|_| random_below(&entropy, 10) < 10));
        assert_eq!(random_below(&entropy, 0), 0);
    }
}
