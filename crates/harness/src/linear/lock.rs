//! The linearizability model of a lock: it has one holder at a time, and its fences (fencing
//! tokens) only increase.
//!
//! The model assumes that no lease expires during the test, and that callers don't queue for a held
//! lock.

use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on a lock. Each acquisition uses a new holder name.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Lock {
    /// Tries to acquire the lock.
    Acquire {
        /// The holder.
        holder: u32,
        /// The response, or `None` if the outcome is unknown.
        answer: Option<AcquireOutcome>,
    },
    /// Releases the lock, and returns whether the holder had it.
    Release {
        /// The holder.
        holder: u32,
        /// Whether `holder` held the lock, or `None` if the outcome is unknown.
        #[serde(rename = "answer")]
        held: Option<bool>,
    },
    /// Reads the lock.
    Look {
        /// The lock's holder and that holder's fence, or `None` if the lock was free.
        #[serde(rename = "answer")]
        held: Option<(u32, u64)>,
    },
}

/// The response to an acquisition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "is", content = "of")]
pub enum AcquireOutcome {
    /// The lock was granted with this fence.
    Granted(u64),
    /// Another holder has the lock.
    HeldBy(u32),
}

/// State of a lock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct LockState {
    /// The current holder and its fence. The fence is `None` until a response has revealed it.
    held_by: Option<(u32, Option<u64>)>,
    /// The largest fence seen so far.
    fence: u64,
}

impl Operation for Lock {
    type Object = LockState;

    fn apply(&self, lock: &LockState) -> Vec<LockState> {
        let unchanged_if = |possible: bool| if possible { vec![lock.clone()] } else { Vec::new() };
        let released_state = || vec![LockState { held_by: None, fence: lock.fence }];

        match *self {
            Self::Acquire { holder, answer } => match (answer, lock.held_by) {
                (Some(AcquireOutcome::Granted(fence)), None) if fence > lock.fence => {
                    vec![LockState { held_by: Some((holder, Some(fence))), fence }]
                }
                (Some(AcquireOutcome::HeldBy(reported_holder)), Some((actual_holder, _))) => {
                    unchanged_if(actual_holder == reported_holder)
                }
                (Some(_), _) => Vec::new(),
                // The outcome of the `Acquire` is unknown, and the lock is free. If the call takes
                // effect now, its caller holds the lock with a fence that is not yet known.
                (None, None) => {
                    vec![LockState { held_by: Some((holder, None)), fence: lock.fence }]
                }
                (None, Some(_)) => vec![lock.clone()],
            },
            Self::Release { holder, held } => {
                let is_holder =
                    lock.held_by.is_some_and(|(actual_holder, _)| actual_holder == holder);
                match held {
                    Some(held) if held != is_holder => Vec::new(),
                    _ if is_holder => released_state(),
                    _ => vec![lock.clone()],
                }
            }
            Self::Look { held: None } => unchanged_if(lock.held_by.is_none()),
            Self::Look { held: Some((holder, fence)) } => {
                let Some((current_holder, known_fence)) = lock.held_by else { return Vec::new() };
                let is_fence_possible = match known_fence {
                    Some(known_fence) => fence == known_fence,
                    // No response has reported this holder's fence yet. It must exceed the fences
                    // of all earlier holders.
                    None => fence > lock.fence,
                };
                if holder != current_holder || !is_fence_possible {
                    return Vec::new();
                }
                vec![LockState { held_by: Some((holder, Some(fence))), fence }]
            }
        }
    }

    fn without_response(&self) -> Option<Self> {
        match *self {
            Self::Acquire { holder, .. } => Some(Self::Acquire { holder, answer: None }),
            Self::Release { holder, .. } => Some(Self::Release { holder, held: None }),
            Self::Look { .. } => None,
        }
    }
}

impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquire { holder, answer } => write!(f, "acquire for {holder}: {answer:?}"),
            Self::Release { holder, held } => write!(f, "release of {holder}: {held:?}"),
            Self::Look { held } => write!(f, "look: {held:?}"),
        }
    }
}
