//! Rules that only apply to the first forms of stored values. Add nothing here.
//!
//! Releases before level 9 could not add a field to a structure. They wrote newer fields after
//! everything else, and gave operations with such fields an alternate tag.
//!
//! The names in this file are those that serde reports. The enumerations pin their names with
//! `#[serde(rename)]`. A variant or a field that is named here needs the same if you rename it.

/// The variants of an enum that have two tags: the normal one, and an alternate that is used if a
/// newer field is set.
pub(super) struct Doubled {
    first: u32,
    variants: &'static [&'static str],
}

/// Returns the variants of an enum that have an alternate tag.
pub(super) fn doubled(enumeration: &str) -> Doubled {
    const COMMANDS: &[&str] =
        &["CreateFamily", "CreateSession", "TouchSession", "PutRecord", "Consume"];
    match enumeration {
        "Operation" => Doubled { first: 40, variants: COMMANDS },
        "Part" => Doubled { first: 13, variants: COMMANDS },
        "Done" => Doubled { first: 40, variants: &["RecordFound"] },
        _ => Doubled { first: u32::MAX, variants: &[] },
    }
}

impl Doubled {
    fn len(&self) -> u32 {
        self.variants.len() as u32
    }

    /// Returns the normal tag of the variant at `index`, skipping the range of alternate tags.
    pub(super) fn number(&self, place: u32) -> u32 {
        if place < self.first { place } else { place + self.len() }
    }

    /// Returns the alternate tag of a variant, if it has one.
    pub(super) fn second(&self, variant: &str) -> Option<u8> {
        let at = self.variants.iter().position(|doubled| *doubled == variant)?;
        Some((self.first as usize + at) as u8)
    }

    /// Returns the index in `all` of the variant with this tag, and whether the tag is its
    /// alternate.
    pub(super) fn place(&self, number: u32, all: &[&str]) -> Option<(u32, bool)> {
        let place = match number.checked_sub(self.first) {
            None => number,
            Some(behind) if behind >= self.len() => number - self.len(),
            Some(second) => {
                let variant = self.variants[second as usize];
                let place = all.iter().position(|name| *name == variant)?;
                return Some((place as u32, true));
            }
        };
        ((place as usize) < all.len()).then_some((place, false))
    }
}

/// Whether a field contains a structure that has a newer field. If the field is `None`, a zero is
/// written for the newer field.
pub(super) fn holds_a_later_field(structure: &str, field: &str) -> bool {
    (structure, field) == ("CreateFamily", "code")
}
