//! Converts bytes to hexadecimal text, two digits for each byte, and back.

/// Encodes bytes as lower-case hexadecimal.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 0x0f)]).collect()
}

/// Decodes hexadecimal text in either case. Returns `None` if `text` is invalid.
#[must_use]
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let pairs = text.as_bytes().chunks(2).map(|pair| {
        // An odd number of digits leaves an incomplete last pair.
        let &[high, low] = pair else { return None };
        u8::try_from(digit(high)? << 4 | digit(low)?).ok()
    });
    pairs.collect()
}

/// Decodes exactly `N` bytes, like [`decode`].
#[must_use]
pub fn decode_array<const N: usize>(text: &str) -> Option<[u8; N]> {
    decode(text)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_encoding_round_trips_every_byte_value() {
        let all_bytes: Vec<u8> = (0..=255).collect();
        let text = encode(&all_bytes);
        assert!(text.starts_with("000102") && text.ends_with("fdfeff"), "{text}");
        assert_eq!(decode(&text).as_ref(), Some(&all_bytes));
        assert_eq!(decode(&text.to_uppercase()).as_ref(), Some(&all_bytes));
    }

    #[test]
    fn invalid_hex_is_rejected() {
        for text in ["0", "0g", "+1", " 1", "é", "000"] {
            assert_eq!(decode(text), None, "{text}");
        }
        assert_eq!(decode_array::<2>("0a0b"), Some([10, 11]));
        assert_eq!(decode_array::<2>("0a0b0c"), None);
        assert_eq!(decode_array::<0>(""), Some([]));
    }
}
