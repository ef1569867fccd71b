//! The data types that Jeton's nodes and clients share, with their validation.
//!
//! The rules that apply a [`command`] and produce a [`mod@reply`] are in `jeton-core`. Like that
//! crate, this one uses no clock, no randomness and no I/O. Nodes store many of these types, so the
//! order of fields and variants must not change: the golden files of `jeton-core` check it.

#![forbid(unsafe_code)]
#![deny(missing_docs)]

// The modules below are grouped into layers, separated by blank lines. A module may import only
// from its own layer and from layers listed before it. `tests/house/layers.rs` reads the layers
// from this file.

// Basic values.
pub mod budget;
pub mod health;
pub mod ids;
pub mod limits;
pub mod mask;
pub mod text;

// Writes and their results.
pub mod command;
pub mod reply;
pub mod token;

// Reads and their results.
pub mod access;
pub mod feed;
pub mod read;

pub use command::admin::{audit, identity, oauth_client};
pub use command::level;
pub use command::signals::{issuer, signal, stream};
pub use ids::ip;
