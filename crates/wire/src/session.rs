//! Converts the messages of session operations, with one file for each operation.
//!
//! A page token is the hex-encoded id of the last session or client on the previous page. It needs
//! no protection, because a caller that is allowed to list may start at any point.

pub mod create_session;
pub mod end_session;
pub mod get_session;
pub mod list_session_clients;
pub mod list_sessions;
pub mod touch_session;
mod view;

use jeton_types::command::Proof;
use jeton_types::ids::{ClientId, UnixMs};
use jeton_types::text::hex;

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;

/// Returns the page token that resumes a listing after the session or client id `last`.
#[must_use]
pub fn encode_page_token(last: &str) -> String {
    hex::encode(last.as_bytes())
}

fn parse_page_token<T, E>(
    token: &str,
    parse_id: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, Violation> {
    if token.is_empty() {
        return Ok(None);
    }

    let text = hex::decode(token).and_then(|bytes| String::from_utf8(bytes).ok());
    let last_id = text.and_then(|text| parse_id(&text).ok());
    last_id.map(Some).ok_or_else(|| {
        Violation::new("page_token", "is invalid: send the last page's next_page_token")
    })
}

fn decode_client(name: String) -> Result<ClientId, Violation> {
    decode_field("client", name)
}

fn decode_clients(names: Vec<String>) -> Result<Vec<ClientId>, Violation> {
    names.into_iter().map(decode_client).collect()
}

/// Converts the details of an authentication without validating them. The authorization server
/// chooses the values, and Jeton doesn't interpret them.
impl ProtoConvert<v1::Proof> for Proof {
    fn to_wire(&self) -> v1::Proof {
        v1::Proof {
            methods: self.methods.iter().map(|method| method.to_string()).collect(),
            context: self.context.to_wire(),
            at_unix_ms: self.at.to_wire(),
        }
    }

    fn from_wire(v1::Proof { methods, context, at_unix_ms }: v1::Proof) -> Result<Self, Violation> {
        Ok(Self {
            methods: methods.into_iter().map(Into::into).collect(),
            context: (!context.is_empty()).then(|| context.into()),
            at: at_unix_ms.map(UnixMs),
        })
    }
}
