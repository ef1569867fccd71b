//! Converts between JSON and encoded protobuf messages in one pass. It uses a schema for each
//! message, built once from the protobuf descriptors.
//!
//! ```text
//!  JSON ──parse──▶ bytes ──prost──▶ message        message ──prost──▶ bytes ──print──▶ JSON
//! ```
//!
//! The conversion builds no dynamically typed intermediate value, because creating such a value
//! costs more than everything else that a node does for a call. The tests compare both directions
//! with `prost-reflect`, which does build one.

mod field_names;
mod parse;
mod print;

use std::collections::HashMap;
use std::sync::LazyLock;

use jeton_server_base::calls::descriptors::API;
use prost_reflect::{DescriptorPool, EnumDescriptor, FieldDescriptor, MessageDescriptor};

pub(super) use self::field_names::as_json_names;
pub(super) use self::parse::{EncodedMessage, parse};
pub(super) use self::print::{MalformedMessage, print};

/// Prefix of the API's message names.
const API_PREFIX: &str = "jeton.";
/// Maximum number of fields in a message: the width of the parser's bit set of seen fields.
const FIELDS_MAX: usize = 128;

/// The schemas of all messages of the API, built on first use.
static TABLES: LazyLock<SchemaRegistry> = LazyLock::new(|| SchemaRegistry::new(&API));

struct SchemaRegistry {
    schemas: Vec<MessageSchema>,
    by_name: HashMap<String, usize>,
    /// Maps a field's name in the `.proto` files to its JSON name, if the two names differ.
    json_names: HashMap<String, String>,
}

/// The schema of a message, used for both parsing and printing.
pub(super) struct MessageSchema {
    name: String,
    /// Sorted by field number.
    fields: Vec<Field>,
    /// Indexes into `fields`, by JSON name and by protobuf name.
    by_name: HashMap<String, usize>,
}

struct Field {
    number: u32,
    /// The field's JSON key, ready for printing with quotes and colon, such as `"familyId":`.
    json_key: String,
    repeated: bool,
    /// Whether protobuf distinguishes an absent field from its default value. Fields without
    /// presence are printed even if they are 0 or empty.
    has_presence: bool,
    /// Index of the field's oneof. Only one field of a oneof may be present.
    oneof: Option<usize>,
    kind: FieldType,
}

enum FieldType {
    Bool,
    Int32,
    Uint32,
    Uint64,
    Sint64,
    Text,
    Bytes,
    Enum(Enum),
    /// Index into [`SchemaRegistry::schemas`].
    Message(usize),
    /// `map<string, string>`, the only kind of map in the API.
    StringMap,
}

struct Enum {
    /// Maps each variant's number to its name, already enclosed in quotes for printing as JSON.
    names: HashMap<i32, String>,
    numbers: HashMap<String, i32>,
}

/// Returns the schema of the message with this full name.
///
/// # Panics
/// If the API has no such message.
pub(super) fn schema(name: &str) -> &'static MessageSchema {
    let index = TABLES.by_name.get(name);
    &TABLES.schemas[*index.expect("the API has a message with this name")]
}

impl SchemaRegistry {
    fn new(pool: &DescriptorPool) -> Self {
        let messages =
            pool.all_messages().filter(|message| message.full_name().starts_with(API_PREFIX));
        let messages: Vec<_> = messages.collect();
        let by_name: HashMap<_, _> = messages
            .iter()
            .zip(0..)
            .map(|(message, index)| (message.full_name().to_owned(), index))
            .collect();

        let schemas =
            messages.iter().map(|message| MessageSchema::new(message, &by_name)).collect();

        let fields = messages.iter().flat_map(MessageDescriptor::fields);
        let json_names = fields
            .filter(|field| field.name() != field.json_name())
            .map(|field| (field.name().to_owned(), field.json_name().to_owned()))
            .collect();

        Self { schemas, by_name, json_names }
    }
}

impl MessageSchema {
    fn new(message: &MessageDescriptor, schema_indexes: &HashMap<String, usize>) -> Self {
        let mut fields: Vec<_> = message.fields().collect();
        fields.sort_by_key(FieldDescriptor::number);
        assert!(fields.len() <= FIELDS_MAX, "{} has too many fields", message.full_name());

        let by_name = fields.iter().zip(0..).flat_map(|(field, index)| {
            [(field.json_name().to_owned(), index), (field.name().to_owned(), index)]
        });
        Self {
            name: message.full_name().to_owned(),
            by_name: by_name.collect(),
            fields: fields.iter().map(|field| Field::new(field, schema_indexes)).collect(),
        }
    }

    /// Returns the index of the field with this protobuf field number, or `None` if there is no
    /// such field. That happens when a newer release sends a field that it has added.
    fn field_index(&self, number: u32) -> Option<usize> {
        self.fields.binary_search_by_key(&number, |field| field.number).ok()
    }

    /// Returns the message's full name, such as `jeton.v1.Operation`.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of the field `name`, if the schema has that field and `parsed` omits it.
    pub(super) fn missing_field_number(&self, parsed: &EncodedMessage, name: &str) -> Option<u32> {
        let index = self.by_name.get(name).filter(|index| !parsed.has_field(**index));
        index.map(|index| self.fields[*index].number)
    }
}

impl Field {
    fn new(field: &FieldDescriptor, schema_indexes: &HashMap<String, usize>) -> Self {
        use prost_reflect::Kind as ProtoKind;
        let oneof = field.containing_oneof();
        let oneofs = field.parent_message().oneofs().collect::<Vec<_>>();

        let kind = match field.kind() {
            ProtoKind::Message(entry) if entry.is_map_entry() => {
                let value = entry.map_entry_value_field().kind();
                assert!(value == ProtoKind::String, "{}: not a string map", field.full_name());
                FieldType::StringMap
            }
            ProtoKind::Message(message) => FieldType::Message(schema_indexes[message.full_name()]),
            ProtoKind::Enum(values) => FieldType::Enum(Enum::new(&values)),
            ProtoKind::Bool => FieldType::Bool,
            ProtoKind::Int32 => FieldType::Int32,
            ProtoKind::Uint32 => FieldType::Uint32,
            ProtoKind::Uint64 => FieldType::Uint64,
            ProtoKind::Sint64 => FieldType::Sint64,
            ProtoKind::String => FieldType::Text,
            ProtoKind::Bytes => FieldType::Bytes,
            other => panic!("{}: {other:?} is not supported in JSON", field.full_name()),
        };

        Self {
            number: field.number(),
            json_key: format!("\"{}\":", field.json_name()),
            repeated: field.is_list(),
            has_presence: field.supports_presence(),
            oneof: oneof.and_then(|oneof| oneofs.iter().position(|candidate| *candidate == oneof)),
            kind,
        }
    }
}

impl Enum {
    fn new(values: &EnumDescriptor) -> Self {
        Self {
            names: values
                .values()
                .map(|value| (value.number(), format!("\"{}\"", value.name())))
                .collect(),
            numbers: values
                .values()
                .map(|value| (value.name().to_owned(), value.number()))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests;
