//! Limits the number of parts in a request. They are counted before any of them takes memory.
//!
//! An empty part has two bytes in the message, but hundreds after decoding. Within the size limit
//! of a message, a million of them could take all of a node's memory, only to be refused. So the
//! server scans the bytes of a request before it decodes them. The scan skips fields that can't
//! contain many parts.

use bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Maximum number of list and map entries in a request, across all depths. Each operation counts as
/// eight.
pub const PARTS_MAX: usize = 131_072;

/// Messages of this protocol are never nested deeper.
const DEPTH_MAX: usize = 16;

/// A field that may contain many parts.
struct Field {
    number: u32,
    /// The weight of each entry; 0 if the field is not a list or map.
    weight: usize,
    /// The index of the field's message in `MESSAGES`, if that message has such fields.
    nested: Option<usize>,
}

// Generated from the .proto files by the build, and sorted by name.
include!(concat!(env!("OUT_DIR"), "/parts.rs"));

/// Returns whether a request of this type has few enough parts. Accepts a request that can't be
/// decoded: the decoder then reports the error.
pub(crate) fn is_within_limit(package: &str, name: &str, request: &[u8]) -> bool {
    let name = || package.bytes().chain([b'.']).chain(name.bytes());
    let found = MESSAGES.binary_search_by(|(known, _)| known.bytes().cmp(name()));
    let mut remaining = Some(PARTS_MAX);
    if let Ok(index) = found {
        count_parts(index, request, DEPTH_MAX, &mut remaining);
    }
    remaining.is_some()
}

/// Subtracts the parts of a message from `remaining`. Returns `None` if the message is malformed or
/// exceeds the limit. Exceeding the limit also sets `remaining` to `None`.
fn count_parts(
    message: usize,
    mut bytes: &[u8],
    depth: usize,
    remaining: &mut Option<usize>,
) -> Option<()> {
    let fields = MESSAGES[message].1;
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
        *remaining = remaining.and_then(|remaining| remaining.checked_sub(field.weight));
        (*remaining)?;
        if let Some(nested) = field.nested
            && depth > 0
        {
            count_parts(nested, part, depth - 1, remaining)?;
        }
    }
    Some(())
}
