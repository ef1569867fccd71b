//! Converts messages and enumerations into JSON Schema, with the comments of the .proto files.

use std::collections::BTreeMap;

use prost_reflect::{EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};

use super::schema_reference;

/// The comments of one .proto file, keyed by descriptor path: the field numbers and indexes by
/// which protobuf's `SourceCodeInfo` locates a declaration. Used to generate documentation.
pub struct Comments(BTreeMap<Vec<i32>, String>);

impl Comments {
    /// Collects the comments of `file`.
    #[must_use]
    pub fn from_file(file: &FileDescriptor) -> Self {
        let proto = file.file_descriptor_proto();
        let locations = proto.source_code_info.iter().flat_map(|info| &info.location);
        let comments = locations.filter_map(|location| {
            let lines = location.leading_comments.as_deref()?.lines().map(str::trim);
            Some((location.path.clone(), lines.collect::<Vec<_>>().join(" ").trim().to_owned()))
        });
        Self(comments.collect())
    }

    /// Returns the comment before the declaration at `path`, or an empty string if there is none.
    #[must_use]
    pub fn at(&self, path: &[i32]) -> &str {
        self.0.get(path).map_or("", String::as_str)
    }
}

/// Schemas of all referenced messages and enumerations.
#[derive(Default)]
pub(super) struct Schemas(Map<String, Value>);

impl Schemas {
    pub(super) fn insert(&mut self, name: &str, schema: Value) {
        self.0.insert(name.to_owned(), schema);
    }

    pub(super) fn into_value(self) -> Value {
        Value::Object(self.0)
    }

    /// Returns a `$ref` to a message's schema, and generates the schema on first use.
    pub(super) fn message(&mut self, message: &MessageDescriptor) -> Value {
        let name = message.full_name();
        if !self.0.contains_key(name) {
            // Insert a placeholder first, so that a message that contains itself doesn't recurse
            // forever.
            self.insert(name, Value::Null);

            let comments = Comments::from_file(&message.parent_file());
            let mut properties = Map::new();
            for field in message.fields() {
                properties
                    .insert(field.json_name().to_owned(), self.field_schema(&field, &comments));
            }

            let schema = json!({
                "type": "object",
                "description": comments.at(message.path()),
                "properties": properties,
            });
            self.insert(name, schema);
        }
        schema_reference(name)
    }

    fn enum_schema(&mut self, descriptor: &EnumDescriptor) -> Value {
        let name = descriptor.full_name();
        if !self.0.contains_key(name) {
            let comments = Comments::from_file(&descriptor.parent_file());
            let mut description = comments.at(descriptor.path()).to_owned();
            let mut names = Vec::new();
            for value in descriptor.values() {
                description.push_str(&format!(
                    "\n- `{}`: {}",
                    value.name(),
                    comments.at(value.path())
                ));
                names.push(value.name().to_owned());
            }

            let schema = json!({ "type": "string", "enum": names, "description": description });
            self.insert(name, schema);
        }
        schema_reference(name)
    }

    fn field_schema(&mut self, field: &FieldDescriptor, comments: &Comments) -> Value {
        let mut schema = if field.is_map() {
            let Kind::Message(entry) = field.kind() else { return Value::Null };
            let value = self.type_schema(&entry.map_entry_value_field().kind());
            json!({ "type": "object", "additionalProperties": value })
        } else if field.is_list() {
            json!({ "type": "array", "items": self.type_schema(&field.kind()) })
        } else {
            self.type_schema(&field.kind())
        };

        let mut description = comments.at(field.path()).to_owned();
        // proto3 represents an `optional` field as a oneof with one field, which needs no remark.
        if let Some(oneof) = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1) {
            description.push_str(&format!(" At most one of `{}`.", oneof.name()));
        }
        schema["description"] = json!(description);
        schema
    }

    /// Returns the schema of a field type in protobuf's JSON form.
    fn type_schema(&mut self, kind: &Kind) -> Value {
        let string_integer = |format: &str| json!({ "type": "string", "format": format });
        match kind {
            Kind::Message(message) => self.message(message),
            Kind::Enum(descriptor) => self.enum_schema(descriptor),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::Double | Kind::Float => json!({ "type": "number" }),
            Kind::Uint32 | Kind::Fixed32 => json!({ "type": "integer", "minimum": 0 }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({ "type": "integer" }),
            Kind::Uint64 | Kind::Fixed64 => string_integer("uint64"),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => string_integer("int64"),
        }
    }
}
