//! Random bytes for secrets and request ids.

use jeton_wire::{Failure, reply};

/// Returns cryptographically secure random bytes.
pub fn random<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    match getrandom::fill(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(_) => {
            Err(reply::internal_error("the operating system returned no random bytes")
                .not_executed())
        }
    }
}
