//! A family of refresh tokens: each token has one successor, and a revoked family has no new ones.
//!
//! Written from the table "Rotate" of the manual, for a grace period longer than the test. A retry
//! is answered according to the state at that time. So a caller that receives "superseded" or
//! "revoked" may have rotated the token before.

use std::fmt;

use jeton_core::ids::SecretDigest;
use serde::Serialize;

use super::Operation;

/// Operations on the tokens of a family. Tokens are identified by their generation.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Family {
    /// Exchanges a token for its successor.
    Rotate {
        /// The token that was presented.
        presented: u64,
        /// The response.
        answer: Option<RotateOutcome>,
    },
    /// Checks whether a token is the newest token of an active family.
    Validate {
        /// The token that was presented.
        presented: u64,
        /// Whether it is valid.
        #[serde(rename = "answer")]
        valid: bool,
    },
    /// Revokes the family.
    Revoke,
}

/// The response to a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "is", content = "of")]
pub enum RotateOutcome {
    /// This caller's successor is the newest token.
    Rotated(SecretDigest),
    /// Another caller's successor is the newest token.
    Replayed(SecretDigest),
    /// A newer token than the successor exists.
    Superseded {
        /// The newest token.
        newest: u64,
    },
    /// The family was revoked.
    Revoked,
}

/// State of a family.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct FamilyState {
    newest: u64,
    /// Digest of the newest token; `None`: no caller has seen it.
    digest: Option<SecretDigest>,
    revoked: bool,
}

impl Operation for Family {
    type Object = FamilyState;

    fn apply(&self, chain: &FamilyState) -> Vec<FamilyState> {
        let unchanged_if = |possible: bool| if possible { vec![chain.clone()] } else { Vec::new() };
        let with_head = |newest, digest| vec![FamilyState { newest, digest, revoked: false }];
        match *self {
            Self::Revoke => vec![FamilyState { revoked: true, ..chain.clone() }],
            Self::Validate { presented, valid } => {
                unchanged_if(valid == (presented == chain.newest && !chain.revoked))
            }
            Self::Rotate { answer, .. } if chain.revoked => {
                unchanged_if(matches!(answer, None | Some(RotateOutcome::Revoked)))
            }
            Self::Rotate { presented, answer } if presented == chain.newest => match answer {
                None | Some(RotateOutcome::Superseded { .. } | RotateOutcome::Revoked) => {
                    with_head(presented + 1, None)
                }
                Some(RotateOutcome::Rotated(digest)) => with_head(presented + 1, Some(digest)),
                Some(_) => Vec::new(),
            },
            Self::Rotate { presented, answer } if presented + 1 == chain.newest => match answer {
                None => unchanged_if(true),
                Some(RotateOutcome::Replayed(digest))
                    if chain.digest.is_none_or(|known| known == digest) =>
                {
                    with_head(chain.newest, Some(digest))
                }
                Some(_) => Vec::new(),
            },
            Self::Rotate { answer, .. } => unchanged_if(match answer {
                None => true,
                Some(RotateOutcome::Superseded { newest }) => newest == chain.newest,
                Some(_) => false,
            }),
        }
    }

    fn without_response(&self) -> Option<Self> {
        match *self {
            Self::Rotate { presented, .. } => Some(Self::Rotate { presented, answer: None }),
            Self::Validate { .. } => None,
            Self::Revoke => Some(Self::Revoke),
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rotate { presented, answer } => write!(f, "rotate {presented}: {answer:?}"),
            Self::Validate { presented, valid } => write!(f, "validate {presented}: {valid}"),
            Self::Revoke => f.write_str("revoke"),
        }
    }
}
