//! Decodes what callers send, for the fuzz targets in `fuzz/`. Nothing else uses this.

use jeton_server_base::connections::proxies;

use super::form::Form;
use super::json::to_json;
use super::transcode;

/// Decodes operations from JSON, and returns their message; `None` if the JSON is refused.
///
/// # Panics
/// If the message would be another one after it was printed and read again.
#[must_use]
pub fn message_of(json: &[u8]) -> Option<Vec<u8>> {
    let shape = transcode::shape("jeton.v1.PipelineRequest");
    let read = |json: &[u8]| Some(transcode::parse(shape, json).ok()?.bytes);
    let print = |message: &[u8]| to_json(shape, message).expect("what was read can be printed");
    let message = read(json)?;
    let printed = print(&message);
    let again = read(&printed).expect("what was printed can be read");
    assert!(print(&again) == printed, "{}", String::from_utf8_lossy(&printed));
    Some(message)
}

/// Decodes a form of the OAuth endpoints. Returns whether it is accepted.
#[must_use]
pub fn form(bytes: &[u8]) -> bool {
    Form::parse(bytes).is_ok()
}

/// Decodes the header that a proxy sends. Returns whether it is accepted.
#[must_use]
pub fn proxy(bytes: &[u8]) -> bool {
    proxies::has_header(bytes)
}
