//! Reads a field path in Python's pickle, protocols 2 to 5, as Django writes it.
//!
//! A pickle is a program for a stack machine. This reader only tracks the items on the stack and in
//! the memo. It executes no Python code, and keeps only the dictionary entries whose keys occur in
//! the path.

use super::{PathContent, RemainingInput, decode_integer};

/// An item on the stack or in the memo, reduced to what the path lookup needs.
#[derive(Clone, Copy)]
enum PickleItem<'a> {
    /// `None`, `False` or a missing entry. Each means that no user is logged in.
    NoValue,
    Text(&'a [u8]),
    /// An integer: its bytes, the least significant first, and whether it is signed.
    Number {
        bytes: &'a [u8],
        is_signed: bool,
    },
    /// A dictionary, with its unique id.
    Dict(usize),
    /// An instance of a class, which may have entries like a dictionary.
    Object(usize),
    /// An item that this reader doesn't look into, such as a list, a float or `True`. A user may be
    /// logged in, but the item doesn't identify one.
    Opaque,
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

/// The opcodes, named as in Python's `pickletools`.
mod op {
    pub(super) const INT: u8 = b'I';
    pub(super) const BININT: u8 = b'J';
    pub(super) const BININT1: u8 = b'K';
    pub(super) const BININT2: u8 = b'M';
    pub(super) const LONG1: u8 = 0x8a;
    pub(super) const LONG4: u8 = 0x8b;
    pub(super) const BINSTRING: u8 = b'T';
    pub(super) const SHORT_BINSTRING: u8 = b'U';
    pub(super) const BINBYTES: u8 = b'B';
    pub(super) const SHORT_BINBYTES: u8 = b'C';
    pub(super) const BINBYTES8: u8 = 0x8e;
    pub(super) const BYTEARRAY8: u8 = 0x96;
    pub(super) const NEXT_BUFFER: u8 = 0x97;
    pub(super) const READONLY_BUFFER: u8 = 0x98;
    pub(super) const NONE: u8 = b'N';
    pub(super) const NEWTRUE: u8 = 0x88;
    pub(super) const NEWFALSE: u8 = 0x89;
    pub(super) const SHORT_BINUNICODE: u8 = 0x8c;
    pub(super) const BINUNICODE: u8 = b'X';
    pub(super) const BINUNICODE8: u8 = 0x8d;
    pub(super) const BINFLOAT: u8 = b'G';
    pub(super) const EMPTY_LIST: u8 = b']';
    pub(super) const APPEND: u8 = b'a';
    pub(super) const APPENDS: u8 = b'e';
    pub(super) const LIST: u8 = b'l';
    pub(super) const EMPTY_TUPLE: u8 = b')';
    pub(super) const TUPLE: u8 = b't';
    pub(super) const TUPLE1: u8 = 0x85;
    pub(super) const TUPLE2: u8 = 0x86;
    pub(super) const TUPLE3: u8 = 0x87;
    pub(super) const EMPTY_DICT: u8 = b'}';
    pub(super) const SETITEM: u8 = b's';
    pub(super) const SETITEMS: u8 = b'u';
    pub(super) const EMPTY_SET: u8 = 0x8f;
    pub(super) const ADDITEMS: u8 = 0x90;
    pub(super) const FROZENSET: u8 = 0x91;
    pub(super) const POP: u8 = b'0';
    pub(super) const DUP: u8 = b'2';
    pub(super) const MARK: u8 = b'(';
    pub(super) const POP_MARK: u8 = b'1';
    pub(super) const BINGET: u8 = b'h';
    pub(super) const LONG_BINGET: u8 = b'j';
    pub(super) const BINPUT: u8 = b'q';
    pub(super) const LONG_BINPUT: u8 = b'r';
    pub(super) const MEMOIZE: u8 = 0x94;
    pub(super) const EXT1: u8 = 0x82;
    pub(super) const EXT4: u8 = 0x84;
    pub(super) const GLOBAL: u8 = b'c';
    pub(super) const STACK_GLOBAL: u8 = 0x93;
    pub(super) const REDUCE: u8 = b'R';
    pub(super) const BUILD: u8 = b'b';
    pub(super) const OBJ: u8 = b'o';
    pub(super) const NEWOBJ: u8 = 0x81;
    pub(super) const NEWOBJ_EX: u8 = 0x92;
    pub(super) const PROTO: u8 = 0x80;
    pub(super) const STOP: u8 = b'.';
    pub(super) const FRAME: u8 = 0x95;
    pub(super) const BINPERSID: u8 = b'Q';
}

/// Returns whether the value starts with the `PROTO` opcode and a supported protocol version.
pub(super) fn matches_format(value: &[u8]) -> bool {
    matches!(value, [op::PROTO, 2..=5, ..])
}

/// Returns the content of a pickle at `path`, or `None` if the pickle is malformed.
pub(super) fn read(value: &[u8], path: &[&str]) -> Option<PathContent> {
    let mut input = RemainingInput(value);
    let mut machine = PickleMachine { path, ..PickleMachine::default() };
    loop {
        match input.read_byte()? {
            op::STOP => return machine.content(),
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
                PickleItem::Dict(dict) => find_entry(dict).unwrap_or(PickleItem::NoValue),
                // Attributes set by `BUILD` aren't tracked, so the object may still have the field.
                PickleItem::Object(object) => find_entry(object).unwrap_or(PickleItem::Opaque),
                PickleItem::Opaque => PickleItem::Opaque,
                PickleItem::NoValue | PickleItem::Text(_) | PickleItem::Number { .. } => {
                    PickleItem::NoValue
                }
            };
        }

        Some(match item {
            PickleItem::NoValue => PathContent::Nothing,
            PickleItem::Text(text) => PathContent::from_text(text),
            PickleItem::Number { bytes, is_signed } => {
                decode_integer(bytes.iter().rev(), is_signed)
                    .map_or(PathContent::NoId, PathContent::from_number)
            }
            PickleItem::Dict(_) | PickleItem::Object(_) | PickleItem::Opaque => PathContent::NoId,
        })
    }

    /// Interprets one opcode. Returns `None` if it is unsupported or the pickle is malformed.
    fn execute_opcode(&mut self, opcode: u8, input: &mut RemainingInput<'a>) -> Option<()> {
        // The remaining input length is unique to each instruction, so it serves as an id.
        let id = input.0.len();
        let item = match opcode {
            op::PROTO => return input.take(1).map(drop),
            op::FRAME => return input.take(8).map(drop),
            op::READONLY_BUFFER => return Some(()),
            op::MARK => {
                self.mark_stack_offsets.push(self.stack.len());
                return Some(());
            }
            op::POP | op::APPEND | op::BUILD => return self.pop(1),
            op::POP_MARK | op::APPENDS | op::ADDITEMS => return self.pop_mark(),
            op::SETITEM => return self.set_items(self.stack.len().checked_sub(2)?),
            op::SETITEMS => {
                return self.mark_stack_offsets.pop().and_then(|mark| self.set_items(mark));
            }
            op::BINPUT => return self.memoize(read_length(input, 1)?),
            op::LONG_BINPUT => return self.memoize(read_length(input, 4)?),
            op::MEMOIZE => return self.memoize(self.memo.len()),
            op::BINGET => *self.memo.get(read_length(input, 1)?)?,
            op::LONG_BINGET => *self.memo.get(read_length(input, 4)?)?,
            op::DUP => *self.stack.last()?,
            op::EMPTY_DICT => PickleItem::Dict(id),
            op::REDUCE | op::NEWOBJ => self.pop(2).map(|()| PickleItem::Object(id))?,
            op::NEWOBJ_EX => self.pop(3).map(|()| PickleItem::Object(id))?,
            op::TUPLE1 | op::BINPERSID => self.pop(1).map(|()| PickleItem::Opaque)?,
            op::TUPLE2 | op::STACK_GLOBAL => self.pop(2).map(|()| PickleItem::Opaque)?,
            op::TUPLE3 => self.pop(3).map(|()| PickleItem::Opaque)?,
            op::TUPLE | op::LIST | op::OBJ | op::FROZENSET => {
                self.pop_mark().map(|()| PickleItem::Opaque)?
            }
            _ => read_constant(opcode, input)?,
        };

        self.stack.push(item);
        Some(())
    }

    fn pop(&mut self, items: usize) -> Option<()> {
        self.stack.truncate(self.stack.len().checked_sub(items)?);
        Some(())
    }

    /// Pops all items that were pushed since the last `MARK`.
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
        self.memo.resize(self.memo.len().max(index + 1), PickleItem::Opaque);
        self.memo[index] = *self.stack.last()?;
        Some(())
    }
}

/// Interprets an opcode that pushes an item without reading the stack.
fn read_constant<'a>(opcode: u8, input: &mut RemainingInput<'a>) -> Option<PickleItem<'a>> {
    Some(match opcode {
        op::NONE | op::NEWFALSE => PickleItem::NoValue,
        op::NEWTRUE | op::EMPTY_LIST | op::EMPTY_TUPLE | op::EMPTY_SET | op::NEXT_BUFFER => {
            PickleItem::Opaque
        }
        op::SHORT_BINUNICODE | op::SHORT_BINBYTES | op::SHORT_BINSTRING => {
            PickleItem::Text(read_prefixed(input, 1)?)
        }
        op::BINUNICODE | op::BINBYTES | op::BINSTRING => PickleItem::Text(read_prefixed(input, 4)?),
        op::BINUNICODE8 | op::BINBYTES8 | op::BYTEARRAY8 => {
            PickleItem::Text(read_prefixed(input, 8)?)
        }
        op::BININT1 => PickleItem::Number { bytes: input.take(1)?, is_signed: false },
        op::BININT2 => PickleItem::Number { bytes: input.take(2)?, is_signed: false },
        op::BININT => PickleItem::Number { bytes: input.take(4)?, is_signed: true },
        op::LONG1 => PickleItem::Number { bytes: read_prefixed(input, 1)?, is_signed: true },
        op::LONG4 => PickleItem::Number { bytes: read_prefixed(input, 4)?, is_signed: true },
        op::INT => PickleItem::Text(input.take_until(b'\n')?),
        op::BINFLOAT => input.take(8).map(|_| PickleItem::Opaque)?,
        op::EXT1..=op::EXT4 => input.take(1 << (opcode - op::EXT1)).map(|_| PickleItem::Opaque)?,
        // Skip two lines: the module and the name within it.
        op::GLOBAL => {
            input.take_until(b'\n').and(input.take_until(b'\n')).map(|_| PickleItem::Opaque)?
        }
        _ => return None,
    })
}

/// Reads a length or a memo index: an unsigned little-endian integer of `bytes` bytes.
fn read_length(input: &mut RemainingInput<'_>, bytes: usize) -> Option<usize> {
    usize::try_from(decode_integer(input.take(bytes)?.iter().rev(), false)?).ok()
}

/// Reads a byte string with a length prefix of `length_bytes` bytes.
fn read_prefixed<'a>(input: &mut RemainingInput<'a>, length_bytes: usize) -> Option<&'a [u8]> {
    let bytes = read_length(input, length_bytes)?;
    input.take(bytes)
}
