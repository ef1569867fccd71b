//! An empty library. The system tests are in the neighbouring folders, one per subject.

/// Compiles the examples in the Rust client's manual page as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/clients/rust.md")]
struct RustClientDoctests;
