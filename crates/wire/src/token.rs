//! Operations on families of refresh tokens. As in the other services, each operation has a module
//! with four conversions:
//!
//! 1. `encode_request`: the client converts a command or query to a protobuf request.
//! 2. `decode_request`: the server validates the request, and converts it back.
//! 3. `encode_response`: the server converts the state machine's reply to a protobuf response.
//! 4. `decode_response`: the client converts the response to the `DecodedResponse` that its caller
//!    gets.

pub mod count_families;
pub mod create_family;
pub mod family;
mod filter;
pub mod get_family;
pub mod list_families;
pub mod rotate;
pub mod touch;
pub mod update_family;
pub mod validate;
