//! Reads a field path in Python's pickle, protocols 2 to 5, as Django writes it.
//!
//! A pickle is a program for a stack machine. This reader only tracks the items on the stack and in
//! the memo. It executes no Python code, and keeps only the dictionary entries whose keys occur in
//! the path.

use super::{PathContent, RemainingInput, decode_integer};

/// An item on the stack or in the memo, reduced to what the path lookup needs.
#[derive(Clone, Copy)]
enum PickleItem<'a> {
    Nothing,
    Text(&'a [u8]),
    /// An integer: its bytes, the least significant first, and whether it is signed.
    Number(&'a [u8], bool),
    /// A dictionary, with its unique id.
    Dict(usize),
    /// An instance of a class, which may have entries like a dictionary.
    Object(usize),
    Other,
}

/// An entry of the dictionary or object with the id `dict`.
struct DictEntry<'a> {
    dict: usize,
    key: &'a [u8],
    value: PickleItem<'a>,
}

#[derive(Default)]
struct PickleMachine<'a> {
    path: &'a [&'a str],
    stack: Vec<PickleItem<'a>>,
    /// The height of the stack at each `MARK` opcode that has not been popped yet.
    mark_stack_offsets: Vec<usize>,
    /// The items that the pickle has saved, so that later opcodes can refer to them by index.
    memo: Vec<PickleItem<'a>>,
    /// The dictionary entries, in the order in which they were set.
    entries: Vec<DictEntry<'a>>,
}

const STOP: u8 = b'.';

/// Returns whether the value starts with the `PROTO` opcode and a supported protocol version.
pub(super) fn matches_format(value: &[u8]) -> bool {
    matches!(value, [0x80, 2..=5, ..])
}

pub(super) fn read(value: &[u8], path: &[&str]) -> Option<PathContent> {
    let mut input = RemainingInput(value);
    let mut machine = PickleMachine { path, ..PickleMachine::default() };
    loop {
        match input.read_byte()? {
            STOP => return machine.content(),
            opcode => machine.execute_opcode(opcode, &mut input)?,
        }
    }
}

impl<'a> PickleMachine<'a> {
    /// Returns the content of the unpickled item at the path.
    fn content(&self) -> Option<PathContent> {
        let mut item = *self.stack.last()?;
        for name in self.path {
            // Search backwards, because the last assignment to a key wins.
            let find_entry = |dict| {
                let mut entries = self.entries.iter().rev();
                entries
                    .find(|entry| entry.dict == dict && entry.key == name.as_bytes())
                    .map(|entry| entry.value)
            };
            item = match item {
                PickleItem::Dict(dict) => find_entry(dict).unwrap_or(PickleItem::Nothing),
                PickleItem::Object(object) => find_entry(object).unwrap_or(PickleItem::Other),
                PickleItem::Other => PickleItem::Other,
                PickleItem::Nothing | PickleItem::Text(_) | PickleItem::Number(..) => {
                    PickleItem::Nothing
                }
            };
        }

        Some(match item {
            PickleItem::Nothing => PathContent::Nothing,
            PickleItem::Text(text) => PathContent::from_text(text),
            PickleItem::Number(bytes, is_signed) => decode_integer(bytes.iter().rev(), is_signed)
                .map_or(PathContent::NoId, PathContent::from_number),
            PickleItem::Dict(_) | PickleItem::Object(_) | PickleItem::Other => PathContent::NoId,
        })
    }

    /// Interprets one opcode. The comments use the names from Python's `pickletools`.
    fn execute_opcode(&mut self, opcode: u8, input: &mut RemainingInput<'a>) -> Option<()> {
        // The remaining input length is unique to each instruction, so it serves as an id.
        let id = input.0.len();
        let item = match opcode {
            0x80 => return input.take(1).map(drop), // PROTO
            0x95 => return input.take(8).map(drop), // FRAME
            0x98 => return Some(()),                // READONLY_BUFFER
            b'(' => {
                self.mark_stack_offsets.push(self.stack.len()); // MARK
                return Some(());
            }
            b'0' | b'a' | b'b' => return self.pop(1), // POP, APPEND, BUILD
            b'1' | b'e' | 0x90 => return self.pop_mark(), // POP_MARK, APPENDS, ADDITEMS
            b's' => return self.set_items(self.stack.len().checked_sub(2)?), // SETITEM
            // SETITEMS
            b'u' => return self.mark_stack_offsets.pop().and_then(|mark| self.set_items(mark)),
            b'q' => return self.memoize(read_length(input, 1)?), // BINPUT
            b'r' => return self.memoize(read_length(input, 4)?), // LONG_BINPUT
            0x94 => return self.memoize(self.memo.len()),        // MEMOIZE
            b'h' => *self.memo.get(read_length(input, 1)?)?,     // BINGET
            b'j' => *self.memo.get(read_length(input, 4)?)?,     // LONG_BINGET
            b'2' => *self.stack.last()?,                         // DUP
            b'}' => PickleItem::Dict(id),                        // EMPTY_DICT
            b'R' | 0x81 => self.pop(2).map(|()| PickleItem::Object(id))?, // REDUCE, NEWOBJ
            0x92 => self.pop(3).map(|()| PickleItem::Object(id))?, // NEWOBJ_EX
            0x85 | b'Q' => self.pop(1).map(|()| PickleItem::Other)?, // TUPLE1, BINPERSID
            0x86 | 0x93 => self.pop(2).map(|()| PickleItem::Other)?, // TUPLE2, STACK_GLOBAL
            0x87 => self.pop(3).map(|()| PickleItem::Other)?,    // TUPLE3
            // TUPLE and others
            b't' | b'l' | b'o' | 0x91 => self.pop_mark().map(|()| PickleItem::Other)?,
            _ => read_constant(opcode, input)?,
        };

        self.stack.push(item);
        Some(())
    }

    fn pop(&mut self, items: usize) -> Option<()> {
        self.stack.truncate(self.stack.len().checked_sub(items)?);
        Some(())
    }

    fn pop_mark(&mut self) -> Option<()> {
        self.stack.truncate(self.mark_stack_offsets.pop()?);
        Some(())
    }

    /// Pops the key-value pairs above the stack height `height`, and adds them to the dictionary or
    /// object directly below them.
    fn set_items(&mut self, height: usize) -> Option<()> {
        let (below, pairs) = self.stack.split_at_checked(height)?;
        if let PickleItem::Dict(dict) | PickleItem::Object(dict) = *below.last()? {
            for pair in pairs.chunks_exact(2) {
                if let PickleItem::Text(key) = pair[0]
                    && self.path.iter().any(|name| name.as_bytes() == key)
                {
                    self.entries.push(DictEntry { dict, key, value: pair[1] });
                }
            }
        }

        self.stack.truncate(height);
        Some(())
    }

    /// Stores the top item in the memo. Picklers number their memo without gaps, from 0 or 1.
    fn memoize(&mut self, index: usize) -> Option<()> {
        if index > self.memo.len() + 1 {
            return None;
        }
        self.memo.resize(self.memo.len().max(index + 1), PickleItem::Other);
        self.memo[index] = *self.stack.last()?;
        Some(())
    }
}

/// Interprets an opcode that pushes an item without reading the stack.
fn read_constant<'a>(opcode: u8, input: &mut RemainingInput<'a>) -> Option<PickleItem<'a>> {
    Some(match opcode {
        b'N' | 0x89 => PickleItem::Nothing, // NONE, NEWFALSE
        0x88 | b']' | b')' | 0x8f | 0x97 => PickleItem::Other, // NEWTRUE, EMPTY_LIST … NEXT_BUFFER
        // SHORT_BINUNICODE and others
        0x8c | b'C' | b'U' => PickleItem::Text(read_prefixed(input, 1)?),
        // BINUNICODE, BINBYTES, BINSTRING
        b'X' | b'B' | b'T' => PickleItem::Text(read_prefixed(input, 4)?),
        // BINUNICODE8, BINBYTES8, BYTEARRAY8
        0x8d | 0x8e | 0x96 => PickleItem::Text(read_prefixed(input, 8)?),
        b'K' => PickleItem::Number(input.take(1)?, false), // BININT1
        b'M' => PickleItem::Number(input.take(2)?, false), // BININT2
        b'J' => PickleItem::Number(input.take(4)?, true),  // BININT
        0x8a => PickleItem::Number(read_prefixed(input, 1)?, true), // LONG1
        0x8b => PickleItem::Number(read_prefixed(input, 4)?, true), // LONG4
        b'I' => PickleItem::Text(input.take_until(b'\n')?), // INT
        b'G' => input.take(8).map(|_| PickleItem::Other)?, // BINFLOAT
        // EXT1, EXT2, EXT4
        0x82..=0x84 => input.take(1 << (opcode - 0x82)).map(|_| PickleItem::Other)?,
        // GLOBAL
        b'c' => input.take_until(b'\n').and(input.take_until(b'\n')).map(|_| PickleItem::Other)?,
        _ => return None,
    })
}

fn read_length(input: &mut RemainingInput<'_>, bytes: usize) -> Option<usize> {
    usize::try_from(decode_integer(input.take(bytes)?.iter().rev(), false)?).ok()
}

/// Reads a byte string with a length prefix of `length_bytes` bytes.
fn read_prefixed<'a>(input: &mut RemainingInput<'a>, length_bytes: usize) -> Option<&'a [u8]> {
    let bytes = read_length(input, length_bytes)?;
    input.take(bytes)
}
