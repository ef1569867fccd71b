//! Tests the parsers that extract the user from a serialized web session. The samples in
//! `sessions/values.txt` come from real session libraries. The two programs in that directory
//! generate them.

use jeton_core::command::{OwnerRule, OwnerRuleError};
use jeton_core::ids::SubjectId;
use jeton_core::redis::owner::{PathContent, read_path};
use jeton_core::text::hex;
use proptest::prelude::*;
use serde_json::json;

fn user(name: &str) -> PathContent {
    PathContent::Subject(SubjectId::new(name).unwrap())
}

fn read(value: impl AsRef<[u8]>, field_path: &str) -> PathContent {
    read_path(value.as_ref(), &field_path.split('.').collect::<Vec<_>>())
}

/// Returns each sample's name, field path, expected content and serialized bytes.
fn real_sessions() -> impl Iterator<Item = (&'static str, &'static str, PathContent, Vec<u8>)> {
    include_str!("sessions/values.txt").lines().map(|line| {
        let [name, field_path, subject, bytes] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let content = if subject == "-" { PathContent::Nothing } else { user(subject) };
        (name, field_path, content, hex::decode(bytes).unwrap())
    })
}

/// Most samples also contain the name `mallory` as a decoy, which the parser must ignore. It occurs
/// in user input, and in nested fields that are named like the user field.
#[test]
fn user_is_extracted_from_sessions_of_real_libraries() {
    for (name, field_path, content, bytes) in real_sessions() {
        assert_eq!(read(&bytes, field_path), content, "{name}");
    }

    for library in ["django-2", "django-redis", "flask", "php_serialize", "laravel", "symfony"] {
        assert!(real_sessions().any(|(name, ..)| name == library), "{library} is missing");
    }
}

#[test]
fn truncated_session_is_not_mistaken_for_another_user_or_a_logout() {
    for (name, field_path, content, bytes) in real_sessions() {
        // Start at two bytes, because an empty session has no bytes in PHP and one byte in
        // MessagePack.
        for end in 2..bytes.len() {
            let parsed = read(&bytes[..end], field_path);
            let is_unparsable = matches!(parsed, PathContent::Malformed | PathContent::OtherFormat);
            // PHP's session format has no terminator, so a session that is truncated between two
            // fields is still valid.
            let looks_complete = ["php", "symfony"].contains(&name)
                && (parsed == content || parsed == PathContent::Nothing);
            assert!(is_unparsable || looks_complete, "{name}, {end} bytes: {parsed:?}");
        }
    }
}

#[test]
fn json_session_parser_handles_edge_cases_like_common_json_libraries() {
    for (value, content) in [
        (r#"{"q":"pizza\ud83d","id":"alice","\udc00":1}"#, user("alice")),
        (r#"{"a":NaN,"b":-Infinity,"c":1e999,"id":"alice"}"#, user("alice")),
        (" \n\t{ \"id\" : \"alice\" } \r\n", user("alice")),
        ("\u{feff}{\"id\":\"alice\"}", user("alice")),
        (r#"{"id":"bob","id":"alice"}"#, user("alice")),
        (r#"{"\u0069d":"al\u0069ce\ud83d\ude00"}"#, user("alice😀")),
        (r#"{"id":123456789012345678901234567890}"#, user("123456789012345678901234567890")),
        (r#"{"id":-7}"#, user("-7")),
        (r#"{"id":"alice","q":"\\","r":"\",\"id\":\"bob"}"#, user("alice")),
        (r#"{"id":"alice","form":{"id":"bob"},"list":["id","bob","]"]}"#, user("alice")),
        (r#"{"form":{"id":"bob"}}"#, PathContent::Nothing),
        (r#"{"id":"alice","id":null}"#, PathContent::Nothing),
        (r#"{"id":""}"#, PathContent::Nothing),
        ("{}", PathContent::Nothing),
        (r#"{"id":{"name":"alice"}}"#, PathContent::NoId),
        (r#"{"id":"half\ud83d"}"#, PathContent::NoId),
        (r#"{"id":"alice"}{"id":"bob"}"#, PathContent::Malformed),
        (r#"{"id":"alice""#, PathContent::Malformed),
        ("\0\0\0\x02|N;id|s:3:\"bob\";", PathContent::OtherFormat),
        (r#"x{"id":"bob"}"#, PathContent::OtherFormat),
    ] {
        assert_eq!(read(value, "id"), content, "{value}");
    }

    // JSON inside a string may be user input, so the parser must not descend into it.
    let json_in_string = r#"{"passport":"{\"user\":\"bob\"}"}"#;
    assert_eq!(read(json_in_string, "passport.user"), PathContent::Nothing);
}

#[test]
fn session_parser_finds_a_user_field_that_follows_deeply_nested_values() {
    let repeat_many_times = |part: &[u8]| part.repeat(100_000);

    // The formats are JSON, MessagePack, pickle and PHP.
    for parts in [
        [
            &b"{\"a\":"[..],
            &repeat_many_times(b"["),
            &repeat_many_times(b"]"),
            b",\"id\":\"alice\"}",
        ],
        [b"\x82\xa1a", &repeat_many_times(b"\x91"), b"\xc0", b"\xa2id\xa5alice"],
        [
            b"\x80\x04}(\x8c\x01a",
            &repeat_many_times(b"("),
            &repeat_many_times(b"t"),
            b"\x8c\x02id\x8c\x05aliceu.",
        ],
        [
            b"a|",
            &repeat_many_times(b"a:1:{i:0;"),
            &[&b"N;"[..], &repeat_many_times(b"}")].concat(),
            b"id|s:5:\"alice\";",
        ],
    ] {
        assert_eq!(read(parts.concat(), "id"), user("alice"), "{:?}", parts[0]);
    }
}

proptest! {
    #![proptest_config(crate::properties::config())]

    #[test]
    fn text_entered_by_a_user_cannot_change_the_user_id_parsed_from_a_session(
        typed in r#"([{}\[\]",:;|\\ ]|id|bob|s:3:|\PC){0,30}"#
    ) {
        let json = json!({ "a": [&typed], "id": "alice", format!("z{typed}"): &typed });
        let string = format!("s:{}:\"{typed}\";", typed.len());
        let php = format!("a|{string}id|s:5:\"alice\";z|a:1:{{{string}{string}}}");
        for value in [json.to_string(), php] {
            prop_assert_eq!(read(&value, "id"), user("alice"), "{}", value);
        }
    }
}

#[test]
fn redis_subjects_rules_parse_or_fail_with_a_specific_error() {
    let (tenant, rule) = OwnerRule::parse("tenant=acme  prefix=s: names=reused a.b").unwrap();
    assert_eq!(tenant, Some(crate::fixture::acme()));
    assert_eq!((&*rule.prefix, &*rule.place), ("s:", "a.b"));
    assert!(rule.reuses_names && !rule.closes_names);

    let unique_names_rule = OwnerRule { reuses_names: false, closes_names: true, ..rule };
    assert_eq!(unique_names_rule.to_string(), "prefix=s: names=unique a.b");
    assert_eq!(OwnerRule::parse(&unique_names_rule.to_string()), Ok((None, unique_names_rule)));

    let plain_rule = OwnerRule {
        prefix: "".into(),
        place: "user id".into(),
        reuses_names: false,
        closes_names: false,
    };
    assert_eq!(OwnerRule::parse("user id"), Ok((None, plain_rule)));

    let option_error = |word: &str| OwnerRuleError::Option(word.to_owned());
    for (entry, error) in [
        ("prefix=s:", OwnerRuleError::NoFieldPath),
        ("tenant=acme .", OwnerRuleError::NoPrefix),
        ("names=unique id", OwnerRuleError::UniqueWithoutPrefix),
        ("prefix=s: names=unique names=reused id", option_error("names=reused")),
        ("prefx=s: id", option_error("prefx=s:")),
        ("prefix= id", option_error("prefix=")),
        ("prefix=a prefix=b id", option_error("prefix=b")),
        ("id prefix=s:", option_error("prefix=s:")),
    ] {
        assert_eq!(OwnerRule::parse(entry), Err(error), "{entry}");
    }
}
