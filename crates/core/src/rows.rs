//! The layout of the state: the [kinds] of rows, their [keys], and the counters that are stored
//! outside of rows. Each row's value type is defined in the module that writes the row.

pub(crate) mod keys;
pub(crate) mod kinds;
pub(crate) mod meta;
