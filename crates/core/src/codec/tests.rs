//! Tests of compatibility between releases. They use one structure as the first release defined it,
//! and as the current release defines it, with a field of level 5 and several newer fields.

use serde::{Deserialize, Serialize};

use super::*;

/// The test structure, as the first release would have defined it.
mod first {
    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Outer {
        pub(super) number: u64,
        pub(super) inner: Option<Inner>,
        pub(super) choice: Choice,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Inner {
        pub(super) text: String,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) enum Choice {
        Nothing,
        Something(u32),
    }
}

/// The test structure, with the fields that newer releases have added.
mod now {
    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Outer {
        pub(super) number: u64,
        pub(super) inner: Option<Inner>,
        pub(super) choice: Choice,
        pub(super) older: Option<u32>,
        pub(super) newer: bool,
        pub(super) list: Vec<u64>,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Inner {
        pub(super) text: String,
        pub(super) more: u64,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) enum Choice {
        Nothing,
        Something(u32),
        More,
    }
}

fn old_value() -> first::Outer {
    let inner = Some(first::Inner { text: "größe".to_owned() });
    first::Outer { number: 70_000, inner, choice: first::Choice::Something(300) }
}

fn current_value() -> now::Outer {
    let inner = Some(now::Inner { text: "größe".to_owned(), more: 0 });
    let choice = now::Choice::Something(300);
    now::Outer { number: 70_000, inner, choice, older: None, newer: false, list: Vec::new() }
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode(bytes, 1_000)
}

#[test]
fn encoding_is_unchanged_if_no_new_field_is_set() {
    let bincode_bytes = bincode::serde::encode_to_vec(old_value(), BINCODE_CONFIG).unwrap();
    assert_eq!(encode(&old_value()), [&[1][..], &bincode_bytes].concat());
    assert_eq!(encode(&current_value()), encode(&old_value()));
    assert_eq!(read::<now::Outer>(&encode(&old_value())).unwrap(), current_value());
    assert_eq!(read::<first::Outer>(&encode(&current_value())).unwrap(), old_value());
}

#[test]
fn legacy_extension_fields_are_encoded_after_the_original_fields() {
    let extended_value = now::Outer { older: Some(7), ..current_value() };
    // Form 2 is the body of form 1, followed by `Some(7)`.
    let body = [&encode(&old_value())[1..], &[1, 7]].concat();
    assert_eq!(encode(&extended_value), [&[2][..], &body].concat());
    assert_eq!(read::<now::Outer>(&encode(&extended_value)).unwrap(), extended_value);
}

#[test]
fn new_fields_round_trip_and_old_decoder_rejects_them() {
    let build_inner = |more| Some(now::Inner { text: String::new(), more });
    let choice = now::Choice::More;

    for extended in [
        now::Outer { newer: true, ..current_value() },
        now::Outer { list: vec![0, 1, 300], older: Some(0), ..current_value() },
        now::Outer { inner: build_inner(9), ..current_value() },
        now::Outer {
            inner: build_inner(9),
            list: vec![0],
            choice: choice.clone(),
            ..current_value()
        },
    ] {
        let bytes = encode(&extended);
        assert_eq!(bytes[0], 3, "{extended:?}");
        assert_eq!(read::<now::Outer>(&bytes).unwrap(), extended);
        assert!(matches!(read::<first::Outer>(&bytes), Err(DecodeError::Unknown)), "{extended:?}");
    }

    // The old decoder also rejects a new enum variant.
    let bytes = encode(&now::Outer { choice, ..current_value() });
    assert!(matches!(read::<first::Outer>(&bytes), Err(DecodeError::Unknown)));
}

#[test]
fn trailing_default_fields_are_omitted() {
    let bytes = encode(&now::Outer { inner: None, newer: true, ..current_value() });
    // The field count 5, then `number` (5 bytes), `inner` (1), `choice` (4), `older` (1) and
    // `newer` (1). The empty `list` is omitted.
    let fields = [5, 252, 112, 17, 1, 0, 0, 1, 251, 44, 1, 0, 1];
    assert_eq!(bytes, [&[3][..], &fields].concat());
}

#[test]
fn value_requires_the_highest_level_among_its_non_default_fields() {
    let required_level = |value: &now::Outer| {
        let counter_output = write::write::<ByteCounter>(value, 0);
        let buffer_output = write::write::<Vec<u8>>(value, 0);
        assert_eq!(
            (counter_output.bytes.bytes, counter_output.form),
            (buffer_output.bytes.len(), buffer_output.form)
        );
        assert_eq!(counter_output.level, buffer_output.level);
        counter_output.level
    };

    assert_eq!(required_level(&current_value()), Level::FIRST);
    assert_eq!(required_level(&now::Outer { older: Some(0), ..current_value() }), Level::OF_GRANTS);
    assert_eq!(
        required_level(&now::Outer { older: Some(0), newer: true, ..current_value() }),
        Level::OF_CREATED
    );
    assert_eq!(
        required_level(&now::Outer { list: vec![0, 1], ..current_value() }),
        Level::OF_CREATED
    );
}

#[test]
fn truncated_or_corrupt_input_never_panics() {
    let inner = Some(now::Inner { text: "text".to_owned(), more: 9 });
    let values = [
        current_value(),
        now::Outer { older: Some(7), ..current_value() },
        now::Outer { inner, list: vec![1, 2], ..current_value() },
    ];

    for bytes in values.iter().map(encode) {
        for len in 0..bytes.len() {
            assert!(read::<now::Outer>(&bytes[..len]).is_err(), "{len} of {bytes:?}");

            // Check only that decoding doesn't panic. Corrupt input may happen to be a valid value.
            for corrupt_byte in [0, 1, 2, 3, 127, 250, 251, 252, 253, 255] {
                let mut corrupted = bytes.clone();
                corrupted[len] = corrupt_byte;
                let _ = read::<now::Outer>(&corrupted);
            }
        }

        assert!(matches!(
            read::<now::Outer>(&[&bytes[..], &[0]].concat()),
            Err(DecodeError::Trailing { excess: 1 })
        ));
    }
}

#[test]
fn list_nesting_depth_is_limited() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Nested(Vec<Nested>);

    let nested_list = |depth| (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]));
    assert!(read::<Nested>(&encode(&nested_list(15))).is_ok());
    let error = read::<Nested>(&encode(&nested_list(16))).unwrap_err();
    assert!(matches!(error, DecodeError::Malformed(_)), "{error}");
}
