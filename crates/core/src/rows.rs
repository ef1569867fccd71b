//! The layout of the state: the [kinds] of rows, their [keys], and the counters beside them. The
//! type of each row is next to the rule that writes it.

pub(crate) mod keys;
pub(crate) mod kinds;
pub(crate) mod meta;
