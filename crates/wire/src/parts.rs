//! Limits the number of *parts* in a request, which are the entries of all its lists and maps.
//!
//! An empty entry takes two bytes on the wire, but hundreds of bytes after decoding. A message
//! within the size limit could hold a million entries, and exhaust a node's memory before
//! validation rejects it. The server therefore counts the entries in the raw bytes before it
//! decodes a request. The scan skips fields that can't contain lists or maps.

use bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Maximum number of list and map entries in a request, at all nesting levels together. An
/// operation in a pipeline or transaction counts as eight entries.
pub const PARTS_MAX: usize = 131_072;

/// The recursion limit of the scan. No message of this protocol is nested deeper.
const DEPTH_MAX: usize = 16;

/// A protobuf field that is a list or map, or that contains one at some depth.
struct CountedField {
    number: u32,
    /// How much each entry counts towards [`PARTS_MAX`]; 0 if the field is not a list or map.
    weight: usize,
    /// The index in `MESSAGES` of the field's message type, if that type contains lists or maps.
    nested: Option<usize>,
}

// Defines the `MESSAGES` table, sorted by name. `build.rs` generates it from the .proto files.
include!(concat!(env!("OUT_DIR"), "/parts.rs"));

/// Returns whether an encoded request stays within [`PARTS_MAX`] list and map entries. Also returns
/// `true` for a malformed request, so that the decoder reports the actual error.
pub(crate) fn is_within_limit(package: &str, name: &str, request: &[u8]) -> bool {
    let full_name = || package.bytes().chain([b'.']).chain(name.bytes());
    let search_result = MESSAGES.binary_search_by(|(known, _)| known.bytes().cmp(full_name()));

    let mut remaining_entries = Some(PARTS_MAX);
    if let Ok(index) = search_result {
        count_parts(index, request, DEPTH_MAX, &mut remaining_entries);
    }
    remaining_entries.is_some()
}

/// Counts the list and map entries of an encoded message, and subtracts each entry's weight from
/// the allowance in `remaining_entries`.
///
/// Returns `None` if the message is malformed or the allowance is exceeded. To distinguish the two
/// cases, `remaining_entries` is set to `None` only if the allowance is exceeded.
fn count_parts(
    message_index: usize,
    mut bytes: &[u8],
    depth: usize,
    remaining_entries: &mut Option<usize>,
) -> Option<()> {
    let fields = MESSAGES[message_index].1;
    while bytes.has_remaining() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let field = fields.iter().find(|field| field.number == number);
        let Some(field) = field.filter(|_| wire_type == WireType::LengthDelimited) else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).ok()?;
            continue;
        };

        let len = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
        let (part, rest) = bytes.split_at_checked(len)?;
        bytes = rest;

        // Count this entry, and stop as soon as the limit is exceeded.
        *remaining_entries =
            remaining_entries.and_then(|remaining| remaining.checked_sub(field.weight));
        (*remaining_entries)?;

        if let Some(nested) = field.nested
            && depth > 0
        {
            count_parts(nested, part, depth - 1, remaining_entries)?;
        }
    }
    Some(())
}
