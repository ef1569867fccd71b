//! Entry points to the request parsers, used only by the fuzz targets in `fuzz/`.

use jeton_server_base::connections::proxies;

use super::form::Form;
use super::json::to_json;
use super::transcode;

/// Parses a JSON `PipelineRequest`, and returns its protobuf encoding, or `None` if the JSON is
/// invalid.
///
/// # Panics
/// Panics if the message changes in a round trip through JSON.
#[must_use]
pub fn message_of(json: &[u8]) -> Option<Vec<u8>> {
    let schema = transcode::schema("jeton.v1.PipelineRequest");
    let parse_json = |json: &[u8]| Some(transcode::parse(schema, json).ok()?.bytes);
    let print = |message: &[u8]| to_json(schema, message).expect("a parsed message is printable");

    let message = parse_json(json)?;
    let printed_json = print(&message);
    let reparsed = parse_json(&printed_json).expect("printed JSON can be parsed again");
    assert!(print(&reparsed) == printed_json, "{}", String::from_utf8_lossy(&printed_json));
    Some(message)
}

/// Decodes a form of the OAuth endpoints. Returns whether it is accepted.
#[must_use]
pub fn form(bytes: &[u8]) -> bool {
    Form::parse(bytes).is_ok()
}

/// Parses a PROXY protocol header. Returns whether it is accepted.
#[must_use]
pub fn proxy(bytes: &[u8]) -> bool {
    proxies::has_header(bytes)
}
