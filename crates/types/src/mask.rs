//! Masks of cutoffs: each bit states that a cutoff names a subject, client, device or session.

/// The cutoff names a subject.
pub const SUBJECT: u8 = 1;
/// The cutoff names a client.
pub const CLIENT: u8 = 2;
/// The cutoff names a device.
pub const DEVICE: u8 = 4;
/// The cutoff names a session.
pub const SESSION: u8 = 8;
/// The name of each bit of a mask, in the order of the names in a key.
pub const BIT_NAMES: [(u8, &str); 4] =
    [(SUBJECT, "subject"), (CLIENT, "client"), (DEVICE, "device"), (SESSION, "session")];
/// The number of masks.
pub const MASK_COUNT: u8 = 16;

/// Returns the names that a mask selects; `None` if one of them is missing.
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
