//! Value parsers for flags that several commands share.

use jeton_client::FamilyId;
use jeton_core::text::hex;

/// Parses an advertised `HOST:PORT`. Rejects addresses that other hosts can't connect to.
pub fn host_port(text: &str) -> Result<String, String> {
    match jeton_server::config::address_problem(text) {
        Some(problem) => Err(problem),
        None => Ok(text.to_owned()),
    }
}

/// Parses a node setting as `KEY=VALUE`, where `KEY` is a configuration key.
pub fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) =
        text.split_once('=').ok_or("write KEY=VALUE; `jeton config default` prints all keys")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses NAME=VALUE.
pub fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses a family's id: 32 hexadecimal digits.
pub fn family_id(text: &str) -> Result<FamilyId, String> {
    let bytes = hex::decode_array(text);
    bytes.map(FamilyId).ok_or_else(|| "a family's id has 32 hexadecimal digits".to_owned())
}
