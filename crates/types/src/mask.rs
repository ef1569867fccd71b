//! Bit masks that record which fields a cutoff matches on: subject, client, device and session.

/// The cutoff names a subject.
pub const SUBJECT: u8 = 1;
/// The cutoff names a client.
pub const CLIENT: u8 = 2;
/// The cutoff names a device.
pub const DEVICE: u8 = 4;
/// The cutoff names a session.
pub const SESSION: u8 = 8;
/// Each bit with the name of its field, in the order in which the fields appear in a row's key.
pub const BIT_NAMES: [(u8, &str); 4] =
    [(SUBJECT, "subject"), (CLIENT, "client"), (DEVICE, "device"), (SESSION, "session")];
/// The number of possible masks: all combinations of the four bits.
pub const MASK_COUNT: u8 = 16;

/// Keeps the entries of `names` (subject, client, device, session) whose bit is set in `mask`, and
/// clears the other entries. Returns `None` if a selected entry is missing.
#[inline]
pub fn masked(names: [Option<&str>; 4], mask: u8) -> Option<[Option<&str>; 4]> {
    let mut selected = [None; 4];
    for (index, bit) in [SUBJECT, CLIENT, DEVICE, SESSION].into_iter().enumerate() {
        if mask & bit != 0 {
            selected[index] = Some(names[index]?);
        }
    }
    Some(selected)
}
