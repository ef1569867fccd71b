//! Rewrites field names in error messages for callers that use JSON.

use std::borrow::Cow;

use super::TABLES;

/// Replaces the protobuf field names in an error message with their JSON names, such as `family_id`
/// with `familyId`. A word that follows a quote is a value from the request, and is left unchanged.
pub(in super::super) fn as_json_names(text: &str) -> Cow<'_, str> {
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    // Only names with an underscore are spelled differently in JSON.
    if !text.contains('_') {
        return Cow::Borrowed(text);
    }

    let mut renamed_text = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find(is_word_char) {
        let (before, tail) = rest.split_at(start);
        let (word, after) = tail.split_at(tail.find(|c| !is_word_char(c)).unwrap_or(tail.len()));
        renamed_text.push_str(before);

        let is_quoted = before.ends_with(['\'', '"']);
        match TABLES.json_names.get(word) {
            Some(json_name) if !is_quoted => renamed_text.push_str(json_name),
            _ => renamed_text.push_str(word),
        }
        rest = after;
    }

    renamed_text.push_str(rest);
    Cow::Owned(renamed_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_gets_json_field_names_but_keeps_quoted_values_unchanged() {
        for (text, renamed) in [
            ("family_id: has 3 bytes", "familyId: has 3 bytes"),
            ("operations[2].touch.token.family_id", "operations[2].touch.token.familyId"),
            (
                "attributes 'family_id' and \"family_id\"",
                "attributes 'family_id' and \"family_id\"",
            ),
            ("not_a_field stays, FAMILY_ID too", "not_a_field stays, FAMILY_ID too"),
            ("", ""),
        ] {
            assert_eq!(as_json_names(text), renamed);
        }
    }
}
