//! Tests with one structure in three releases: the first one, one with a field of level 5, and the
//! current one.

use serde::{Deserialize, Serialize};

use super::*;

/// The structure in the first release.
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

/// The structure in this release.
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

fn was() -> first::Outer {
    let inner = Some(first::Inner { text: "größe".to_owned() });
    first::Outer { number: 70_000, inner, choice: first::Choice::Something(300) }
}

fn is() -> now::Outer {
    let inner = Some(now::Inner { text: "größe".to_owned(), more: 0 });
    let choice = now::Choice::Something(300);
    now::Outer { number: 70_000, inner, choice, older: None, newer: false, list: Vec::new() }
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode(bytes, 1_000)
}

#[test]
fn what_uses_no_new_field_has_the_bytes_that_it_always_had() {
    let bincode = bincode::serde::encode_to_vec(was(), NUMBERS).unwrap();
    assert_eq!(encode(&was()), [&[1][..], &bincode].concat());
    assert_eq!(encode(&is()), encode(&was()));
    assert_eq!(read::<now::Outer>(&encode(&was())).unwrap(), is());
    assert_eq!(read::<first::Outer>(&encode(&is())).unwrap(), was());
}

#[test]
fn fields_up_to_level_8_stand_behind_all_else() {
    let grown = now::Outer { older: Some(7), ..is() };
    let behind = [&encode(&was())[1..], &[1, 7]].concat();
    assert_eq!(encode(&grown), [&[2][..], &behind].concat());
    assert_eq!(read::<now::Outer>(&encode(&grown)).unwrap(), grown);
}

#[test]
fn every_new_field_arrives_and_is_refused_by_who_does_not_know_it() {
    let inner = |more| Some(now::Inner { text: String::new(), more });
    let choice = now::Choice::More;
    for grown in [
        now::Outer { newer: true, ..is() },
        now::Outer { list: vec![0, 1, 300], older: Some(0), ..is() },
        now::Outer { inner: inner(9), ..is() },
        now::Outer { inner: inner(9), list: vec![0], choice: choice.clone(), ..is() },
    ] {
        let bytes = encode(&grown);
        assert_eq!(bytes[0], 3, "{grown:?}");
        assert_eq!(read::<now::Outer>(&bytes).unwrap(), grown);
        assert!(matches!(read::<first::Outer>(&bytes), Err(DecodeError::Unknown)), "{grown:?}");
    }
    let bytes = encode(&now::Outer { choice, ..is() });
    assert!(matches!(read::<first::Outer>(&bytes), Err(DecodeError::Unknown)));
}

#[test]
fn fields_that_say_nothing_take_no_bytes() {
    let bytes = encode(&now::Outer { inner: None, newer: true, ..is() });
    let fields = [5, 252, 112, 17, 1, 0, 0, 1, 251, 44, 1, 0, 1];
    assert_eq!(bytes, [&[3][..], &fields].concat());
}

#[test]
fn the_highest_level_of_what_is_used_is_known() {
    let needs = |value: &now::Outer| {
        let counted = write::write::<Count>(value, 0);
        let written = write::write::<Vec<u8>>(value, 0);
        assert_eq!((counted.bytes.bytes, counted.form), (written.bytes.len(), written.form));
        assert_eq!(counted.level, written.level);
        counted.level
    };
    assert_eq!(needs(&is()), Level::FIRST);
    assert_eq!(needs(&now::Outer { older: Some(0), ..is() }), Level::OF_GRANTS);
    assert_eq!(needs(&now::Outer { older: Some(0), newer: true, ..is() }), Level::OF_CREATED);
    assert_eq!(needs(&now::Outer { list: vec![0, 1], ..is() }), Level::OF_CREATED);
}

#[test]
fn what_is_cut_off_or_changed_never_panics() {
    let inner = Some(now::Inner { text: "text".to_owned(), more: 9 });
    let values = [
        is(),
        now::Outer { older: Some(7), ..is() },
        now::Outer { inner, list: vec![1, 2], ..is() },
    ];
    for bytes in values.iter().map(encode) {
        for len in 0..bytes.len() {
            assert!(read::<now::Outer>(&bytes[..len]).is_err(), "{len} of {bytes:?}");
            for wrong in [0, 1, 2, 3, 127, 250, 251, 252, 253, 255] {
                let mut changed = bytes.clone();
                changed[len] = wrong;
                let _ = read::<now::Outer>(&changed);
            }
        }
        assert!(matches!(
            read::<now::Outer>(&[&bytes[..], &[0]].concat()),
            Err(DecodeError::Trailing { excess: 1 })
        ));
    }
}

#[test]
fn lists_in_lists_end_somewhere() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Nested(Vec<Nested>);
    let deep = |depth| (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]));
    assert!(read::<Nested>(&encode(&deep(15))).is_ok());
    let refused = read::<Nested>(&encode(&deep(16))).unwrap_err();
    assert!(matches!(refused, DecodeError::Malformed(_)), "{refused}");
}
