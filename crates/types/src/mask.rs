//! Bit masks that record which fields a cutoff matches on: subject, client, device and session.
//!
//! A *cutoff* revokes all earlier logins that match it. For example, logging a user out on one
//! device writes a cutoff with the mask `SUBJECT | DEVICE`.

/// The bit that is set in a cutoff's mask if the cutoff applies to a specific subject.
pub const SUBJECT: u8 = 1;
/// The bit that is set in a cutoff's mask if the cutoff applies to a specific OAuth client.
pub const CLIENT: u8 = 2;
/// The bit that is set in a cutoff's mask if the cutoff applies to a specific device.
pub const DEVICE: u8 = 4;
/// The bit that is set in a cutoff's mask if the cutoff applies to a specific session.
pub const SESSION: u8 = 8;
/// Each bit of a cutoff's mask, with the name of the field that it stands for. The order is that of
/// the fields in the storage key of a cutoff's row.
pub const BIT_NAMES: [(u8, &str); 4] =
    [(SUBJECT, "subject"), (CLIENT, "client"), (DEVICE, "device"), (SESSION, "session")];
/// The number of possible cutoff masks: all combinations of the bits for subject, client, device
/// and session.
pub const MASK_COUNT: u8 = 16;

/// Keeps the entries of `names` (subject, client, device, session) whose bit is set in `mask`, and
/// clears the other entries. Returns `None` if a selected entry is missing.
///
/// For example, with the mask `SUBJECT | DEVICE`, a login's `[alice, web, phone, -]` becomes
/// `[alice, -, phone, -]`. A login without a device gives `None`: no such cutoff can match it.
#[inline]
pub fn masked(names: [Option<&str>; 4], mask: u8) -> Option<[Option<&str>; 4]> {
    let mut selected_names = [None; 4];
    for (index, bit) in [SUBJECT, CLIENT, DEVICE, SESSION].into_iter().enumerate() {
        if mask & bit != 0 {
            selected_names[index] = Some(names[index]?);
        }
    }
    Some(selected_names)
}
