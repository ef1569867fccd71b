//! Rules that only apply to the first forms of stored values. Add nothing here.
//!
//! Releases before level 9 could not add a field to a structure. They wrote newer fields after
//! everything else, and gave operations with such fields an alternate tag.
//!
//! The names in this file are those that serde reports. The enumerations pin their names with
//! `#[serde(rename)]`. A variant or a field that is named here needs the same if you rename it.

/// The variants of an enum that have two tags: the normal one, and an alternate that is used if a
/// newer field is set.
pub(super) struct AlternateTags {
    first_tag: u32,
    variants: &'static [&'static str],
}

/// Returns the variants of an enum that have an alternate tag.
pub(super) fn alternate_tags(enumeration: &str) -> AlternateTags {
    const COMMANDS: &[&str] =
        &["CreateFamily", "CreateSession", "TouchSession", "PutRecord", "Consume"];
    match enumeration {
        "Operation" => AlternateTags { first_tag: 40, variants: COMMANDS },
        "Part" => AlternateTags { first_tag: 13, variants: COMMANDS },
        "Done" => AlternateTags { first_tag: 40, variants: &["RecordFound"] },
        _ => AlternateTags { first_tag: u32::MAX, variants: &[] },
    }
}

impl AlternateTags {
    fn len(&self) -> u32 {
        self.variants.len() as u32
    }

    /// Returns the normal tag of the variant at `index`, skipping the range of alternate tags.
    pub(super) fn tag(&self, index: u32) -> u32 {
        if index < self.first_tag { index } else { index + self.len() }
    }

    /// Returns the alternate tag of a variant, if it has one.
    pub(super) fn alternate_tag(&self, variant: &str) -> Option<u8> {
        let offset = self.variants.iter().position(|name| *name == variant)?;
        Some((self.first_tag as usize + offset) as u8)
    }

    /// Returns the index in `all` of the variant with this tag, and whether the tag is its
    /// alternate.
    pub(super) fn variant_index(&self, tag: u32, all: &[&str]) -> Option<(u32, bool)> {
        let index = match tag.checked_sub(self.first_tag) {
            None => tag,
            Some(offset) if offset >= self.len() => tag - self.len(),
            Some(offset) => {
                let variant = self.variants[offset as usize];
                let index = all.iter().position(|name| *name == variant)?;
                return Some((index as u32, true));
            }
        };
        ((index as usize) < all.len()).then_some((index, false))
    }
}

/// Whether a field contains a structure that has a newer field. If the field is `None`, a zero is
/// written for the newer field.
pub(super) fn contains_later_field(structure: &str, field: &str) -> bool {
    (structure, field) == ("CreateFamily", "code")
}
