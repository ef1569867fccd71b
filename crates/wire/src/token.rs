//! Operations on families of refresh tokens. As in the other services, each operation has a module
//! with four conversions:
//!
//! ```text
//! client  command ──encode_request───▶ request  ═══▶ decode_request ──▶ command  server
//!         outcome ◀──decode_response── response ◀═══ encode_response ◀─ reply
//! ```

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
