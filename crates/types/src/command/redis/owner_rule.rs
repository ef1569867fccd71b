//! Rules that locate the user id in the value of a Redis key: the entries of `redis_subjects`.
//! For example, `prefix=sess: passport.user` means that keys starting with `sess:` hold web
//! sessions, whose user id is in the nested field `passport.user`.
//!
//! The setting is local to a node. Each command therefore carries the rules of its tenant, so that
//! all replicas apply the same rules.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::TenantId;

/// A rule that tells where the user id is stored in the value of a Redis key. It applies to all
/// keys with a given prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "OwnerRule")]
pub struct OwnerRule {
    /// The key prefix that the rule applies to. If empty, any key may be a session.
    pub prefix: Arc<str>,
    /// The path to the user id within a session's value, as the names of nested fields separated by
    /// dots. The path `.` means that the whole value is the user id.
    pub place: Arc<str>,
    /// Whether a later login may reuse the key name of an ended session (`names=reused`).
    pub reuses_names: bool,
    /// Whether the app gives every login a new Redis key name (`names=unique`). If so, writes to a
    /// session's key are blocked not only after a revocation, but also after the key was deleted or
    /// has expired.
    pub closes_names: bool,
}

/// An error from parsing an entry of `redis_subjects`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OwnerRuleError {
    /// The `redis_subjects` entry has options, but lacks the path of the field that holds the user
    /// id.
    #[error("names no field: end it with the field that contains the user, such as `userId`")]
    NoFieldPath,
    /// An option is unknown, empty, repeated or in the wrong place.
    #[error(
        "has an invalid option `{0}`: write `tenant=NAME`, `prefix=TEXT`, and `names=unique` or \
         `names=reused`, at most once each, before the field"
    )]
    Option(String),
    /// The rule has the field path `.` but no key prefix, so it would treat the whole value of
    /// every Redis key as a user id.
    #[error("would treat every value as a user id: add `prefix=` to select the session keys")]
    NoPrefix,
    /// The `redis_subjects` entry has `names=unique` but no key prefix. Such a rule would block
    /// writes to every deleted Redis key, including keys that are not sessions.
    #[error("has `names=unique` for all keys: add `prefix=` with the beginning of the names")]
    UniqueWithoutPrefix,
}

/// Formats the rule in the syntax that [`OwnerRule::parse`] accepts.
impl fmt::Display for OwnerRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.prefix.is_empty() {
            write!(f, "prefix={} ", self.prefix)?;
        }
        if self.reuses_names {
            f.write_str("names=reused ")?;
        } else if self.closes_names {
            f.write_str("names=unique ")?;
        }
        f.write_str(&self.place)
    }
}

impl OwnerRule {
    /// The field path which means that a Redis key's whole value is the user id.
    pub const WHOLE_VALUE: &str = ".";

    /// Parses `[tenant=NAME] [prefix=TEXT] [names=unique|reused] FIELD_PATH`. Without a tenant, the
    /// rule is for all tenants.
    ///
    /// # Errors
    /// Returns an [`OwnerRuleError`] if the entry is invalid. Print its message after the entry to
    /// form a sentence.
    pub fn parse(entry: &str) -> Result<(Option<TenantId>, Self), OwnerRuleError> {
        let mut tenant = None;
        let mut prefix = "";
        let mut names_option = None;
        let mut path = entry.trim();

        // Consume the leading `name=value` options. The remaining text is the field path.
        loop {
            let (word, rest) = path.split_once(' ').unwrap_or((path, ""));
            let invalid_option = || OwnerRuleError::Option(word.to_owned());
            match word.split_once('=') {
                Some(("tenant", name)) if tenant.is_none() => {
                    tenant = Some(TenantId::new(name).map_err(|_| invalid_option())?);
                }
                Some(("prefix", text)) if prefix.is_empty() && !text.is_empty() => prefix = text,
                Some(("names", value @ ("unique" | "reused"))) if names_option.is_none() => {
                    names_option = Some(value);
                }
                // A known option is repeated, or has an invalid value.
                Some(("tenant" | "prefix" | "names", _)) => return Err(invalid_option()),
                // An unknown option. Only the last word may contain `=` and still be the field
                // path.
                Some(_) if !rest.is_empty() => return Err(invalid_option()),
                _ => break,
            }
            path = rest.trim_start();
        }

        // Options are not allowed after the field path.
        if let Some(misplaced) = path.split(' ').skip(1).find(|word| word.contains('=')) {
            return Err(OwnerRuleError::Option(misplaced.to_owned()));
        }

        let rule = Self {
            prefix: prefix.into(),
            place: path.into(),
            reuses_names: names_option == Some("reused"),
            closes_names: names_option == Some("unique"),
        };

        // Options without a field path are an error. But a completely empty `redis_subjects` entry
        // is accepted, because earlier releases accepted it.
        if path.is_empty() && !entry.trim().is_empty() {
            return Err(OwnerRuleError::NoFieldPath);
        }
        if path == Self::WHOLE_VALUE && prefix.is_empty() {
            return Err(OwnerRuleError::NoPrefix);
        }
        if rule.closes_names && prefix.is_empty() {
            return Err(OwnerRuleError::UniqueWithoutPrefix);
        }
        Ok((tenant, rule))
    }
}
