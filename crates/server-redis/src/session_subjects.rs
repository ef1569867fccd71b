//! Finds out to whom a session belongs, if its value is JSON: by the places that the setting
//! `redis_subjects` names, such as `passport.user`.

use bytes::Bytes;
use jeton_core::command::{HashCommand, RedisCommand, TextCommand};
use jeton_core::ids::SubjectId;
use serde_json::Value;

/// The places in a value that may name the subject, as the names of nested fields.
pub(crate) struct SessionSubjects(Vec<Vec<String>>);

impl SessionSubjects {
    pub(crate) fn new(places: &[String]) -> Self {
        let fields = |place: &String| place.split('.').map(str::to_owned).collect();
        Self(places.iter().map(fields).collect())
    }

    /// The subjects of the keys that these commands write.
    pub(crate) fn of(&self, steps: &[RedisCommand]) -> Vec<(Bytes, SubjectId)> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let mut owners = Vec::new();
        for step in steps {
            match step {
                RedisCommand::Text(TextCommand::Set(set)) => {
                    owners.extend(self.find(&set.value).map(|it| (set.name.clone(), it)));
                }
                RedisCommand::Hash(HashCommand::Set { name, pairs, .. }) => {
                    let subject = pairs.iter().find_map(|(field, value)| {
                        self.named(field, value).or_else(|| self.find(value))
                    });
                    owners.extend(subject.map(|it| (name.clone(), it)));
                }
                _ => {}
            }
        }
        owners
    }

    /// The field of a hash that is the subject itself.
    fn named(&self, field: &[u8], value: &[u8]) -> Option<SubjectId> {
        let is_place = self.0.iter().any(|place| place.join(".").as_bytes() == field);
        let text = std::str::from_utf8(value).ok().filter(|_| is_place)?;
        SubjectId::new(text.trim_matches('"')).ok()
    }

    fn find(&self, value: &[u8]) -> Option<SubjectId> {
        // Most other values don't begin like this.
        if !value.starts_with(b"{") {
            return None;
        }
        let value: Value = serde_json::from_slice(value).ok()?;
        self.0.iter().find_map(|place| {
            let found = place.iter().try_fold(&value, |value, field| value.get(field))?;
            match found {
                Value::String(text) => SubjectId::new(text).ok(),
                Value::Number(number) => SubjectId::new(&number.to_string()).ok(),
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::command::RedisCommandSpec;

    use super::*;

    fn subjects(line: &[&str]) -> Vec<String> {
        let places = SessionSubjects::new(&["passport.user".to_owned(), "userId".to_owned()]);
        let words: Vec<_> = line.iter().map(|it| Bytes::copy_from_slice(it.as_bytes())).collect();
        let step = RedisCommandSpec::find(line[0]).expect("a command").parse(&words[1..], 0);
        let found = places.of(&[step.expect("it is right")]);
        found.into_iter().map(|(_, subject)| subject.to_string()).collect()
    }

    #[test]
    fn a_session_names_its_subject_where_the_setting_says() {
        let session = r#"{"cookie":{"maxAge":null},"passport":{"user":"alice"}}"#;
        assert_eq!(subjects(&["set", "s", session]), ["alice"]);
        assert_eq!(subjects(&["set", "s", r#"{"userId":7}"#]), ["7"]);
        assert_eq!(subjects(&["hset", "s", "data", session]), ["alice"]);
        assert_eq!(subjects(&["hset", "s", "userId", "alice"]), ["alice"]);
        for other in ["", "alice", "{", r#"{"user":"alice"}"#, r#"{"userId":{"id":7}}"#] {
            assert!(subjects(&["set", "s", other]).is_empty(), "{other}");
        }
        assert!(subjects(&["get", "s"]).is_empty());
    }
}
