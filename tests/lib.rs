//! Whole-system tests live beside this file, one folder a subject; the library itself is empty.

/// The examples on the page of the Rust client compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/clients/rust.md")]
struct PageOfTheRustClient;
