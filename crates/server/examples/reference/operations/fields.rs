//! Renders message fields as Markdown tables, with the names and comments of the .proto files.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use jeton_server::Comments;
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};

/// The refusal message, which any response may contain. It has its own page.
const REFUSAL: &str = "jeton.v1.Refusal";

/// Messages and enumerations that a page must explain below its tables.
#[derive(Default)]
pub(super) struct ReferencedTypes {
    seen_type_names: BTreeSet<String>,
    types_to_render: Vec<Kind>,
}

impl ReferencedTypes {
    /// Renders a type as a link to its documentation. `operations` maps request and response
    /// messages to their pages.
    fn link(&mut self, kind: &Kind, operations: &[(String, String)]) -> String {
        let (full_name, short_name) = match kind {
            Kind::Message(message) => (message.full_name().to_owned(), message.name().to_owned()),
            Kind::Enum(kind) => (kind.full_name().to_owned(), kind.name().to_owned()),
            plain => return format!("{plain:?}").to_ascii_lowercase(),
        };

        if full_name == REFUSAL {
            return format!("[`{short_name}`](refusal.md)");
        }
        if let Some((_, page)) = operations.iter().find(|(message, _)| *message == full_name) {
            return format!("[`{short_name}`]({page}.md)");
        }
        let in_refusal = full_name.starts_with("jeton.v1.Refusal.");
        if in_refusal {
            return format!("[`{short_name}`](refusal.md)");
        }

        // Any other type is documented at the end of the page being generated. Add it there only
        // once.
        if self.seen_type_names.insert(full_name) {
            self.types_to_render.push(kind.clone());
        }
        format!("[`{short_name}`](#{})", short_name.to_ascii_lowercase())
    }
}

fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|")
}

/// Renders a message's fields. With `expand_nested`, includes one level of nested fields.
pub(super) fn render_table(
    message: &MessageDescriptor,
    types: &mut ReferencedTypes,
    operations: &[(String, String)],
    expand_nested: bool,
) -> String {
    if message.fields().len() == 0 {
        return "No fields.\n".to_owned();
    }

    let mut out = "| field | type | meaning |\n|---|---|---|\n".to_owned();
    write_rows(message, "", types, operations, expand_nested, &mut out);
    out
}

fn write_rows(
    message: &MessageDescriptor,
    prefix: &str,
    types: &mut ReferencedTypes,
    operations: &[(String, String)],
    expand_nested: bool,
    out: &mut String,
) {
    let comments = Comments::from_file(&message.parent_file());
    for field in message.fields() {
        let nested_message = if expand_nested { inline_message(&field, operations) } else { None };
        let type_name = match &nested_message {
            // The nested fields follow directly, so the type needs no link.
            Some(inner) => format!("`{}`", inner.name()),
            None => render_field_type(&field, types, operations),
        };

        let mut description = comments.at(field.path()).to_owned();
        if let Some(choice) = field.containing_oneof().filter(|choice| choice.fields().len() > 1) {
            let _ = write!(description, " One of `{}`.", choice.name());
        }

        let name = format!("{prefix}{}", field.name());
        let type_name = type_name.trim();
        let _ = writeln!(out, "| `{name}` | {type_name} | {} |", escape_cell(description.trim()));

        if let Some(inner) = nested_message {
            let list_suffix = if field.is_list() { "[]" } else { "" };
            write_rows(&inner, &format!("{name}{list_suffix}."), types, operations, false, out);
        }
    }
}

/// Returns the field's message type if it should be expanded inline.
fn inline_message(
    field: &FieldDescriptor,
    operations: &[(String, String)],
) -> Option<MessageDescriptor> {
    let Kind::Message(message) = field.kind() else { return None };
    let has_own_page = message.full_name() == REFUSAL
        || operations.iter().any(|(name, _)| name == message.full_name());
    (!field.is_map() && !has_own_page).then_some(message)
}

fn render_field_type(
    field: &FieldDescriptor,
    types: &mut ReferencedTypes,
    operations: &[(String, String)],
) -> String {
    if field.is_map()
        && let Kind::Message(entry) = field.kind()
    {
        let key = types.link(&entry.map_entry_key_field().kind(), operations);
        let value = types.link(&entry.map_entry_value_field().kind(), operations);
        return format!("map of {key} to {value}");
    }

    let type_link = types.link(&field.kind(), operations);
    if field.is_list() {
        return format!("list of {type_link}");
    }

    let is_optional = field.supports_presence() && !matches!(field.kind(), Kind::Message(_));
    // Protobuf represents an `optional` field as a `oneof` with a single member.
    let is_standalone = field.containing_oneof().is_none_or(|choice| choice.fields().len() == 1);
    if is_optional && is_standalone { format!("{type_link}, optional") } else { type_link }
}

/// Renders all types that the page references, directly or transitively.
pub(super) fn render_types(types: &mut ReferencedTypes, operations: &[(String, String)]) -> String {
    let mut out = String::new();
    while !types.types_to_render.is_empty() {
        let next_type = types.types_to_render.remove(0);
        match &next_type {
            Kind::Message(message) => {
                let comments = Comments::from_file(&message.parent_file());
                let description = comments.at(message.path());
                let fields = render_table(message, types, operations, false);
                let _ = write!(out, "\n### {}\n\n{description}\n\n{fields}", message.name());
            }
            Kind::Enum(kind) => out.push_str(&render_enum(kind)),
            _ => {}
        }
    }
    out
}

/// Renders the values of an enum as a table.
pub(super) fn render_enum(kind: &EnumDescriptor) -> String {
    let comments = Comments::from_file(&kind.parent_file());
    let description = comments.at(kind.path());
    let mut out =
        format!("\n### {}\n\n{description}\n\n| value | meaning |\n|---|---|\n", kind.name());
    for value in kind.values() {
        let _ =
            writeln!(out, "| `{}` | {} |", value.name(), escape_cell(comments.at(value.path())));
    }
    out
}
