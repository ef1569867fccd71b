//! The linearizability model of a family, the chain of refresh tokens of one login. Each token has
//! one successor, and a revoked family issues no more tokens.
//!
//! The model follows the manual's table "Rotate". It assumes that the grace period, in which a used
//! token may be presented again, outlasts the test. The response to a retry reflects the state at
//! the time of the retry. So a call that returns "superseded" or "revoked" may still have rotated
//! the token in an earlier attempt.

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
        /// The generation of the presented token.
        presented: u64,
        /// The response, or `None` if the outcome is unknown.
        answer: Option<RotateOutcome>,
    },
    /// Checks whether a token is the newest token of an active family.
    Validate {
        /// The generation of the presented token.
        presented: u64,
        /// Whether the cluster reported the presented token as valid.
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
    /// This call rotated the token. Contains the digest of the successor.
    Rotated(SecretDigest),
    /// Another call had already rotated the token. Contains the digest of that call's successor.
    Replayed(SecretDigest),
    /// The presented token's successor has been rotated too.
    Superseded {
        /// The generation of the family's newest token.
        newest: u64,
    },
    /// The family was revoked.
    Revoked,
}

/// State of a family.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct FamilyState {
    newest_generation: u64,
    /// The digest of the newest token, or `None` if no response has revealed it yet.
    digest: Option<SecretDigest>,
    revoked: bool,
}

impl Operation for Family {
    type Object = FamilyState;

    fn apply(&self, family: &FamilyState) -> Vec<FamilyState> {
        let unchanged_if =
            |possible: bool| if possible { vec![family.clone()] } else { Vec::new() };
        let with_newest_token = |newest, digest| {
            vec![FamilyState { newest_generation: newest, digest, revoked: false }]
        };

        match *self {
            Self::Revoke => vec![FamilyState { revoked: true, ..family.clone() }],
            Self::Validate { presented, valid } => {
                unchanged_if(valid == (presented == family.newest_generation && !family.revoked))
            }
            Self::Rotate { answer, .. } if family.revoked => {
                unchanged_if(matches!(answer, None | Some(RotateOutcome::Revoked)))
            }
            Self::Rotate { presented, answer } if presented == family.newest_generation => {
                match answer {
                    // The caller received no successor. Model the case in which the call's first
                    // attempt rotated the token, and the response to that attempt was lost.
                    None | Some(RotateOutcome::Superseded { .. } | RotateOutcome::Revoked) => {
                        with_newest_token(presented + 1, None)
                    }
                    Some(RotateOutcome::Rotated(digest)) => {
                        with_newest_token(presented + 1, Some(digest))
                    }
                    Some(_) => Vec::new(),
                }
            }
            // The presented token is the predecessor of the newest token, so the only valid
            // response is a replay that returns the newest token.
            Self::Rotate { presented, answer } if presented + 1 == family.newest_generation => {
                match answer {
                    None => vec![family.clone()],
                    Some(RotateOutcome::Replayed(digest))
                        if family.digest.is_none_or(|known| known == digest) =>
                    {
                        with_newest_token(family.newest_generation, Some(digest))
                    }
                    Some(_) => Vec::new(),
                }
            }
            // A token that is two or more generations older than the newest token must be reported
            // as superseded.
            Self::Rotate { answer, .. } => unchanged_if(match answer {
                None => true,
                Some(RotateOutcome::Superseded { newest }) => newest == family.newest_generation,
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
