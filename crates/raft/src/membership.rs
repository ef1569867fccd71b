//! The cluster's members: how they are added, promoted and removed, how they move to other
//! addresses, and which certificates identify them.

pub(crate) mod changes;
pub(crate) mod introductions;
pub(crate) mod resume_changes;
