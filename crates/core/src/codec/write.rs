//! Encodes a value: serde describes its content, and bincode encodes the single numbers.

use serde::ser::{self, Impossible, Serialize};

use super::output::Output;
use super::since::{FIRST_FORM, later_fields};
use super::{Form, FormError, NUMBERS, old};
use crate::command::level::Level;

/// An encoded value.
pub(super) struct Written<O> {
    pub(super) form: Form,
    /// The bytes after the number of the form.
    pub(super) bytes: O,
    /// The highest level of the fields that are set.
    pub(super) level: Level,
}

/// Encodes a value after `header_len` zero bytes, in the lowest form that can represent it.
pub(super) fn write<O: Output>(value: &(impl Serialize + ?Sized), head: usize) -> Written<O> {
    let mut writer = Writer::<O>::new(head, false);
    let mut said = value.serialize(&mut writer);
    if let Err(FormError::Later) = said {
        writer = Writer::new(head, true);
        said = value.serialize(&mut writer);
    }
    said.expect("our types hold nothing that can't be written");
    let Writer { mut bytes, later, counted, level } = writer;
    let form = if counted {
        Form::Counted
    } else if says_nothing(&later) {
        Form::First
    } else {
        bytes.append(&later, O::Mark::default());
        Form::Grown
    };
    Written { form, bytes, level }
}

struct Writer<O> {
    bytes: O,
    /// In forms 1 and 2, buffers the fields that were added later until the enclosing value ends.
    later: O,
    counted: bool,
    level: Level,
}

/// Returns whether all bytes are zero, which is the encoding of a default value.
fn says_nothing(bytes: &impl Output) -> bool {
    bytes.zeros(Default::default()).is_some()
}

/// Adapts an [`Output`] to bincode's writer trait.
struct Numbers<'a, O>(&'a mut O);

impl<O: Output> bincode::enc::write::Writer for Numbers<'_, O> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend(bytes);
        Ok(())
    }
}

impl<O: Output> Writer<O> {
    fn new(head: usize, counted: bool) -> Self {
        let mut bytes = O::roomy();
        (0..head).for_each(|_| bytes.push(0));
        Self { bytes, later: O::default(), counted, level: Level::FIRST }
    }

    fn number(&mut self, value: impl bincode::Encode) -> Result<(), FormError> {
        bincode::encode_into_writer(value, Numbers(&mut self.bytes), NUMBERS)
            .map_err(ser::Error::custom)
    }

    fn fields(&mut self, structure: &'static str) -> Fields<'_, O> {
        let count_at = self.bytes.end();
        if self.counted {
            self.bytes.push(0);
        }
        let end = self.bytes.end();
        let later = later_fields(structure);
        Fields { writer: self, structure, later, count_at, fields: 0, end }
    }
}

macro_rules! numbers {
    ($($method:ident $type:ty),*) => {$(
        fn $method(self, value: $type) -> Result<(), FormError> {
            self.number(value)
        }
    )*};
}

impl<'a, O: Output> ser::Serializer for &'a mut Writer<O> {
    type Ok = ();
    type Error = FormError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Impossible<(), FormError>;
    type SerializeStruct = Fields<'a, O>;
    type SerializeStructVariant = Fields<'a, O>;

    numbers!(
        serialize_bool bool, serialize_i8 i8, serialize_i16 i16, serialize_i32 i32,
        serialize_i64 i64, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64,
        serialize_u128 u128, serialize_f32 f32, serialize_f64 f64, serialize_char char
    );

    fn serialize_u8(self, value: u8) -> Result<(), FormError> {
        self.bytes.push(value);
        Ok(())
    }

    fn serialize_str(self, value: &str) -> Result<(), FormError> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), FormError> {
        self.number(value.len() as u64)?;
        self.bytes.extend(value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), FormError> {
        self.serialize_u8(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), FormError> {
        self.bytes.push(1);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), FormError> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), FormError> {
        Ok(())
    }

    fn serialize_unit_variant(
        self,
        enumeration: &'static str,
        place: u32,
        _: &'static str,
    ) -> Result<(), FormError> {
        self.number(old::doubled(enumeration).number(place))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), FormError> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        enumeration: &'static str,
        place: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), FormError> {
        let doubled = old::doubled(enumeration);
        let at = self.bytes.end();
        self.number(doubled.number(place))?;
        let Some(second) = doubled.second(variant).filter(|_| !self.counted) else {
            return value.serialize(self);
        };
        let outer = std::mem::take(&mut self.later);
        value.serialize(&mut *self)?;
        let later = std::mem::replace(&mut self.later, outer);
        if !says_nothing(&later) {
            self.bytes.replace(at, second);
            self.bytes.append(&later, O::Mark::default());
        }
        Ok(())
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self, FormError> {
        let len = len.ok_or(FormError::Said("a list of unknown length".to_owned()))?;
        self.number(len as u64)?;
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, FormError> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, FormError> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        enumeration: &'static str,
        place: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, FormError> {
        self.serialize_unit_variant(enumeration, place, variant)?;
        Ok(self)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, FormError> {
        Err(FormError::Said("maps are stored as lists of pairs".to_owned()))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Fields<'a, O>, FormError> {
        Ok(self.fields(name))
    }

    fn serialize_struct_variant(
        self,
        enumeration: &'static str,
        place: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'a, O>, FormError> {
        self.serialize_unit_variant(enumeration, place, variant)?;
        Ok(self.fields(variant))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! elements {
    ($($list:ident $method:ident),*) => {$(
        impl<O: Output> ser::$list for &mut Writer<O> {
            type Ok = ();
            type Error = FormError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), FormError> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), FormError> {
                Ok(())
            }
        }
    )*};
}
elements!(
    SerializeSeq serialize_element, SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field
);

/// Encodes the fields of a structure.
struct Fields<'a, O: Output> {
    writer: &'a mut Writer<O>,
    structure: &'static str,
    later: &'static [(&'static str, Level)],
    /// In form 3, the offset of the byte that holds the field count.
    count_at: O::Mark,
    fields: u8,
    /// The end of the last field that is set.
    end: O::Mark,
}

impl<O: Output> Fields<'_, O> {
    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), FormError> {
        let writer = &mut *self.writer;
        let at = writer.bytes.end();
        value.serialize(&mut *writer)?;
        self.fields += 1;
        let since = self.later.iter().find(|(field, _)| *field == name);
        if since.is_none() && !writer.counted {
            let holds = !self.later.is_empty() && old::holds_a_later_field(self.structure, name);
            if holds && writer.bytes.zeros(at) == Some(1) {
                writer.later.push(0);
            }
            return Ok(());
        }
        let says_something = writer.bytes.zeros(at).is_none();
        if says_something && let Some((_, level)) = since {
            writer.level = writer.level.max(*level);
        }
        if writer.counted {
            if says_something {
                writer.bytes.replace(self.count_at, self.fields);
                self.end = writer.bytes.end();
            }
            return Ok(());
        }
        if since.is_some_and(|(_, level)| *level <= FIRST_FORM) {
            writer.later.append(&writer.bytes, at);
        } else if says_something {
            return Err(FormError::Later);
        }
        writer.bytes.truncate(at);
        Ok(())
    }

    fn close(self) {
        if self.writer.counted {
            self.writer.bytes.truncate(self.end);
        }
    }
}

macro_rules! structures {
    ($($structure:ident),*) => {$(
        impl<O: Output> ser::$structure for Fields<'_, O> {
            type Ok = ();
            type Error = FormError;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), FormError> {
                self.field(name, value)
            }

            fn end(self) -> Result<(), FormError> {
                self.close();
                Ok(())
            }
        }
    )*};
}
structures!(SerializeStruct, SerializeStructVariant);
