//! Decides from a key's name and value whose it is.
//!
//! A rule with a prefix says that these keys are sessions. A rule without one must guess. It leaves
//! out what a logout must never remove, as far as name and value show it: deny-lists, locks, and
//! hashes with entries of several users. Lists, sets and sorted sets never belong to a user.

use bytes::Bytes;

use super::formats::{PlaceContent, read_place};
use crate::budget::{Budget, Work};
use crate::command::OwnerRule;
use crate::context::clock;
use crate::ids::SubjectId;
use crate::limits;
use crate::redis::collection::Member;
use crate::redis::draft::Stop;
use crate::redis::key::Key;
use crate::redis::read::DatabaseRows;
use crate::redis::row::{Hash, KeyValue};

/// Words in the names of deny-lists. Removing an entry would make a denied token valid.
const DENYING_WORDS: [&str; 10] = [
    "banned",
    "blacklist",
    "blacklisted",
    "blocked",
    "blocklist",
    "denied",
    "deny",
    "denylist",
    "revocation",
    "revoked",
];
/// Words in the names of locks.
const LOCKING_WORDS: [&str; 5] = ["lock", "locks", "mutex", "redlock", "semaphore"];
/// The fields in which libraries store a session in a hash. Its other fields may contain anything.
const SESSION_FIELDS: [&str; 3] = ["data", "session", "sessionAttr:SPRING_SECURITY_CONTEXT"];
/// Values by which apps clear a session, in JSON, PHP's format and msgpack.
const CLEARED_VALUES: [&[u8]; 6] = [b"null", b"false", b"[]", b"\"\"", b"N;", b"\xc0"];

/// Whose a key is, or why it is nobody's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerFinding {
    /// No rule is for its name.
    NoRule,
    /// Only rules without a prefix are, and it is named like a deny-list or a lock.
    NoSessionName,
    /// It is a list, a set, a sorted set, or a hash that is too large to search.
    Collection,
    /// It is a hash whose fields name different users.
    Shared,
    /// What its value contains at the places of the rules.
    Read(PlaceContent),
}

/// The rules that are for one key.
pub struct KeyRules<'a> {
    name: &'a [u8],
    /// Those with a prefix come first.
    rules: Vec<&'a OwnerRule>,
    is_excluded: bool,
}

impl<'a> KeyRules<'a> {
    /// Chooses among the rules of a tenant.
    #[must_use]
    pub fn of(all: &'a [OwnerRule], name: &'a [u8]) -> Self {
        let fits = all.iter().filter(|rule| name.starts_with(rule.prefix.as_bytes()));
        let (plain, mut rules): (Vec<_>, Vec<_>) = fits.partition(|rule| rule.prefix.is_empty());
        let is_excluded = !plain.is_empty() && is_deny_list_or_lock(name);
        if !is_excluded {
            rules.extend(plain);
        }
        Self { name, rules, is_excluded }
    }

    /// Whether a prefix says that the key is a session.
    pub(super) fn has_prefix(&self) -> bool {
        self.rules.first().is_some_and(|rule| !rule.prefix.is_empty())
    }

    /// Whether the app's own logout and an expiry close this name.
    pub(in crate::redis) fn closes_name(&self) -> bool {
        self.rules.first().is_some_and(|rule| rule.closes_names)
    }

    /// Whether each login gets a new name, so that this name is over once its session has ended.
    /// If the name is made of the subject, the rule must declare that.
    pub(super) fn has_unique_name(&self, subject: Option<&SubjectId>) -> bool {
        let Some(rule) = self.rules.first().filter(|_| self.has_prefix()) else { return false };
        let mut parts = self.name[rule.prefix.len()..].split(|byte| *byte == b':');
        let is_subject = |subject: &SubjectId| {
            let subject = subject.as_str().as_bytes();
            self.name[rule.prefix.len()..] == *subject || parts.any(|part| part == subject)
        };
        rule.closes_names || !rule.reuses_names && !subject.is_some_and(is_subject)
    }

    /// Reads a value. The first rule that finds a user decides. The result means nothing if the
    /// budget is spent.
    #[must_use]
    pub fn find(&self, value: &KeyValue, budget: &Budget) -> OwnerFinding {
        if self.rules.is_empty() {
            return if self.is_excluded {
                OwnerFinding::NoSessionName
            } else {
                OwnerFinding::NoRule
            };
        }
        match value {
            KeyValue::Text(text) => {
                let contents = self.rules.iter().map(|rule| in_text(text, &rule.place, budget));
                OwnerFinding::Read(match best(contents) {
                    user @ PlaceContent::Subject(_) => user,
                    _ if self.closes_name() && CLEARED_VALUES.contains(&&text[..]) => {
                        PlaceContent::Nothing
                    }
                    content => content,
                })
            }
            KeyValue::Hash(hash) => self
                .in_known_fields(hash, budget)
                .unwrap_or_else(|| self.in_any_field(hash.values(), budget)),
            KeyValue::List(_) | KeyValue::Set(_) | KeyValue::Sorted(_) => OwnerFinding::Collection,
        }
    }

    /// The same for a key whose value may be in pages. It reads only the fields that it needs.
    pub(super) fn find_in_key(
        &self,
        key: &mut Key,
        database: DatabaseRows<'_>,
        budget: &Budget,
    ) -> Result<OwnerFinding, Stop> {
        let (KeyValue::Hash(_), Some(hash), [_, ..]) =
            (&key.value, &mut key.collection, &self.rules[..])
        else {
            return Ok(self.find(&key.value, budget));
        };
        // A field that only a jump of the clock has ended may return.
        let surely = clock::surely(database.rows.tables, database.rows.now)?;
        let hash = hash.open(&database, budget, surely);
        let pair = |field: &Member| (field.name.clone(), field.value.clone());
        let places = self.rules.iter().map(|rule| &*rule.place);
        let starts = places.clone().filter_map(|place| Some(place.split_once('.')?.0));
        let mut known = Hash::new();
        for field in places.chain(starts).chain(SESSION_FIELDS) {
            known.extend(hash.get(field.as_bytes())?.map(pair));
        }
        Ok(match self.in_known_fields(&known, budget) {
            Some(found) => found,
            None if hash.bytes() > limits::KEY_VALUE_BYTES_MAX => OwnerFinding::Collection,
            None => self.in_any_field(hash.all()?.iter().map(|it| &it.value), budget),
        })
    }

    /// `None`: the other fields must be searched.
    fn in_known_fields(&self, hash: &Hash, budget: &Budget) -> Option<OwnerFinding> {
        let known = self.rules.iter().filter_map(|rule| in_known_field(hash, &rule.place, budget));
        let found = best(known);
        (found != PlaceContent::Nothing || self.has_prefix()).then_some(OwnerFinding::Read(found))
    }

    /// Any field may be the session, or each field a session of its own.
    fn in_any_field<'v>(
        &self,
        values: impl Iterator<Item = &'v Bytes>,
        budget: &Budget,
    ) -> OwnerFinding {
        let mut found = PlaceContent::Nothing;
        for value in values {
            let contents = self.rules.iter().map(|rule| in_text(value, &rule.place, budget));
            match (best(contents), &found) {
                (PlaceContent::Subject(one), PlaceContent::Subject(other)) if one != *other => {
                    return OwnerFinding::Shared;
                }
                (PlaceContent::OtherFormat, _) => {}
                (content, _) => found = best([found, content]),
            }
            if budget.is_spent() {
                break;
            }
        }
        OwnerFinding::Read(found)
    }
}

fn is_deny_list_or_lock(name: &[u8]) -> bool {
    // Capitals begin words only before the last colon. Random ids follow it, and contain any word.
    let prefix = &name[..name.iter().rposition(|byte| *byte == b':').unwrap_or(0)];
    let is_one_word = |one: &u8, next: &u8| !one.is_ascii_lowercase() || !next.is_ascii_uppercase();
    let parts = || prefix.chunk_by(is_one_word).chain([name]);
    let words = || parts().flat_map(|part| part.split(|byte| !byte.is_ascii_alphanumeric()));
    let has = |list: &[&str]| {
        words().any(|word| list.iter().any(|listed| word.eq_ignore_ascii_case(listed.as_bytes())))
    };
    // An app or a user may be called "lock".
    has(&DENYING_WORDS) || has(&LOCKING_WORDS) && !has(&["sess", "session", "sessions"])
}

/// The first user. Without one, a doubt counts more than the certainty that one place is empty.
fn best(contents: impl IntoIterator<Item = PlaceContent>) -> PlaceContent {
    let mut best = PlaceContent::Nothing;
    for content in contents {
        match content {
            PlaceContent::Subject(_) => return content,
            _ if best == PlaceContent::Nothing => best = content,
            _ => {}
        }
    }
    best
}

fn in_text(text: &[u8], place: &str, budget: &Budget) -> PlaceContent {
    // Readers pass over a value once for each name in the place.
    budget.spend(Work::built(1) + Work::visited(text.len() * (1 + place.matches('.').count())));
    if budget.is_spent() {
        return PlaceContent::Malformed;
    }
    match place {
        OwnerRule::WHOLE_VALUE => PlaceContent::of_text(text),
        _ => read_place(text, &place.split('.').collect::<Vec<_>>()),
    }
}

/// Reads the field that the place is, or begins with, or else that in which libraries store a
/// session. `None`: the hash has none of these.
fn in_known_field(hash: &Hash, place: &str, budget: &Budget) -> Option<PlaceContent> {
    if let Some(value) = hash.get(place.as_bytes()) {
        // Some libraries store each field as JSON.
        let unquoted = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
        return Some(PlaceContent::of_text(unquoted.unwrap_or(value)));
    }
    let named = place.split_once('.').into_iter();
    let mut fields = named.chain(SESSION_FIELDS.map(|field| (field, place)));
    fields.find_map(|(field, place)| Some(in_text(hash.get(field.as_bytes())?, place, budget)))
}
