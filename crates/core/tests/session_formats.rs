//! Tests the parsers that extract the user from a serialized session. `sessions/values.txt` was
//! written by the real libraries, through the two programs in that directory.

use jeton_core::command::{OwnerRule, OwnerRuleError};
use jeton_core::ids::SubjectId;
use jeton_core::redis::owner::{PlaceContent, read_place};
use jeton_core::text::hex;
use proptest::prelude::*;
use serde_json::json;

fn user(name: &str) -> PlaceContent {
    PlaceContent::Subject(SubjectId::new(name).unwrap())
}

fn read(value: impl AsRef<[u8]>, place: &str) -> PlaceContent {
    read_place(value.as_ref(), &place.split('.').collect::<Vec<_>>())
}

/// Returns each sample's name, field path, expected content and serialized bytes.
fn real_sessions() -> impl Iterator<Item = (&'static str, &'static str, PlaceContent, Vec<u8>)> {
    include_str!("sessions/values.txt").lines().map(|line| {
        let [name, place, subject, bytes] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let content = if subject == "-" { PlaceContent::Nothing } else { user(subject) };
        (name, place, content, hex::decode(bytes).unwrap())
    })
}

/// Most samples also contain the decoy `mallory`, in nested fields of the same name and in user
/// input.
#[test]
fn sessions_of_real_libraries_name_their_user_and_no_other() {
    for (name, place, content, bytes) in real_sessions() {
        assert_eq!(read(&bytes, place), content, "{name}");
    }
    for library in ["django-2", "django-redis", "flask", "php_serialize", "laravel", "symfony"] {
        assert!(real_sessions().any(|(name, ..)| name == library), "{library} is missing");
    }
}

#[test]
fn a_session_that_is_cut_off_names_no_other_user_and_does_not_pass_for_a_logout() {
    for (name, place, content, bytes) in real_sessions() {
        // An empty value is PHP's empty session, and one byte is msgpack's.
        for end in 2..bytes.len() {
            let found = read(&bytes[..end], place);
            let is_doubt = matches!(found, PlaceContent::Malformed | PlaceContent::OtherFormat);
            // PHP's session format has no terminator.
            let is_whole = ["php", "symfony"].contains(&name)
                && (found == content || found == PlaceContent::Nothing);
            assert!(is_doubt || is_whole, "{name}, {end} bytes: {found:?}");
        }
    }
}

#[test]
fn json_is_read_as_apps_read_it() {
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
        (r#"{"form":{"id":"bob"}}"#, PlaceContent::Nothing),
        (r#"{"id":"alice","id":null}"#, PlaceContent::Nothing),
        (r#"{"id":""}"#, PlaceContent::Nothing),
        ("{}", PlaceContent::Nothing),
        (r#"{"id":{"name":"alice"}}"#, PlaceContent::NoId),
        (r#"{"id":"half\ud83d"}"#, PlaceContent::NoId),
        (r#"{"id":"alice"}{"id":"bob"}"#, PlaceContent::Malformed),
        (r#"{"id":"alice""#, PlaceContent::Malformed),
        ("\0\0\0\x02|N;id|s:3:\"bob\";", PlaceContent::OtherFormat),
        (r#"x{"id":"bob"}"#, PlaceContent::OtherFormat),
    ] {
        assert_eq!(read(value, "id"), content, "{value}");
    }
    let typed = r#"{"passport":"{\"user\":\"bob\"}"}"#;
    assert_eq!(read(typed, "passport.user"), PlaceContent::Nothing);
}

#[test]
fn no_depth_hides_the_user() {
    let times = |part: &[u8]| part.repeat(100_000);
    for parts in [
        [&b"{\"a\":"[..], &times(b"["), &times(b"]"), b",\"id\":\"alice\"}"],
        [b"\x82\xa1a", &times(b"\x91"), b"\xc0", b"\xa2id\xa5alice"],
        [b"\x80\x04}(\x8c\x01a", &times(b"("), &times(b"t"), b"\x8c\x02id\x8c\x05aliceu."],
        [b"a|", &times(b"a:1:{i:0;"), &[&b"N;"[..], &times(b"}")].concat(), b"id|s:5:\"alice\";"],
    ] {
        assert_eq!(read(parts.concat(), "id"), user("alice"), "{:?}", parts[0]);
    }
}

proptest! {
    #![proptest_config(crate::properties::config())]

    #[test]
    fn no_typed_text_changes_the_user(typed in r#"([{}\[\]",:;|\\ ]|id|bob|s:3:|\PC){0,30}"#) {
        let json = json!({ "a": [&typed], "id": "alice", format!("z{typed}"): &typed });
        let string = format!("s:{}:\"{typed}\";", typed.len());
        let php = format!("a|{string}id|s:5:\"alice\";z|a:1:{{{string}{string}}}");
        for value in [json.to_string(), php] {
            prop_assert_eq!(read(&value, "id"), user("alice"), "{}", value);
        }
    }
}

#[test]
fn entries_of_the_setting_are_parsed_or_explained() {
    let (tenant, rule) = OwnerRule::parse("tenant=acme  prefix=s: names=reused a.b").unwrap();
    assert_eq!(tenant, Some(crate::fixture::acme()));
    assert_eq!((&*rule.prefix, &*rule.place), ("s:", "a.b"));
    assert!(rule.reuses_names && !rule.closes_names);
    let unique = OwnerRule { reuses_names: false, closes_names: true, ..rule };
    assert_eq!(unique.to_string(), "prefix=s: names=unique a.b");
    assert_eq!(OwnerRule::parse(&unique.to_string()), Ok((None, unique)));
    let plain = OwnerRule {
        prefix: "".into(),
        place: "user id".into(),
        reuses_names: false,
        closes_names: false,
    };
    assert_eq!(OwnerRule::parse("user id"), Ok((None, plain)));
    let option = |word: &str| OwnerRuleError::Option(word.to_owned());
    for (entry, error) in [
        ("prefix=s:", OwnerRuleError::NoPlace),
        ("tenant=acme .", OwnerRuleError::NoPrefix),
        ("names=unique id", OwnerRuleError::UniqueWithoutPrefix),
        ("prefix=s: names=unique names=reused id", option("names=reused")),
        ("prefx=s: id", option("prefx=s:")),
        ("prefix= id", option("prefix=")),
        ("prefix=a prefix=b id", option("prefix=b")),
        ("id prefix=s:", option("prefix=s:")),
    ] {
        assert_eq!(OwnerRule::parse(entry), Err(error), "{entry}");
    }
}
