//! Finds and erases the events of subjects (users) in the login history's encrypted blocks.

use std::collections::BTreeMap;
use std::io;

use jeton_core::ids::{Position, UnixMs};
use jeton_core::personal_data::Erasure;
use jeton_storage::history;
use jeton_wire::pb::v1;
use prost::Message as _;

use super::block::{SubjectHash, append, events, prefixes};
use super::secrets::HistoryKeys;
use super::{EVENTS_MAX, HistoryQuery};

/// Returns the newest matching events, and the time since which the history is complete.
pub(super) fn find_events(
    store: &mut history::HistoryStore,
    history_keys: &HistoryKeys,
    (tenant, subject): &HistoryQuery,
) -> (Vec<v1::LoginEvent>, Option<UnixMs>) {
    let hashes = history_keys.hashes(tenant, subject.as_ref());

    // The map sorts events by log position, and removes the duplicates that a crash may have left.
    let mut matching_events = BTreeMap::new();
    let complete_since = store.find(&prefixes(hashes.iter()), |entries| {
        for (key, value) in entries {
            let Some(block) = history_keys.open(&key, &value) else { continue };
            for (subject_hash, event) in events(&block) {
                let is_match = hashes.iter().any(|hash| hash.as_slice() == subject_hash);
                if is_match && let Ok(decoded) = v1::LoginEvent::decode(event) {
                    matching_events.insert((decoded.position, event.to_vec()), decoded);
                }
            }
        }
        // Continue the search until there are enough events.
        matching_events.len() < EVENTS_MAX
    });

    (matching_events.into_values().rev().take(EVENTS_MAX).collect(), complete_since)
}

/// Removes each erased subject's events, up to the position of its erasure, by rewriting the blocks
/// that contain them. The old versions of the blocks remain in the files until the next compaction.
///
/// The caller must first make the `BlockWriter` sort its buffered events. Otherwise the writer
/// would store erased events again.
pub(super) fn erase(
    store: &mut history::HistoryStore,
    history_keys: &HistoryKeys,
    erasures: &[Erasure],
) -> io::Result<()> {
    let mut erase_up_to = BTreeMap::<SubjectHash, Position>::new();
    for ((tenant, subject), up_to) in erasures {
        for hash in history_keys.hashes(tenant, Some(subject)) {
            let last_erased_position = erase_up_to.entry(hash).or_default();
            *last_erased_position = (*last_erased_position).max(*up_to);
        }
    }

    let is_retained = |(subject_hash, event): &(&[u8], &[u8])| {
        let Some(up_to) = erase_up_to.get(*subject_hash) else { return true };
        v1::LoginEvent::decode(*event).is_ok_and(|event| event.position > up_to.0)
    };

    // The closure returns a block's new content, or `None` to leave the block unchanged.
    store.rewrite(&prefixes(erase_up_to.keys()), |(key, value)| {
        // If a block can't be decrypted, discard its content, because it could contain events of an
        // erased subject.
        let Some(block) = history_keys.open(key, value) else {
            return if value.is_empty() { None } else { Some(Vec::new()) };
        };

        if events(&block).all(|event| is_retained(&event)) {
            return None;
        }

        let mut retained_events = Vec::new();
        for (subject_hash, event) in events(&block).filter(is_retained) {
            append(&mut retained_events, subject_hash, event);
        }
        // Encryption fails if no random nonce is available. Discard the whole block in that case,
        // so that the erased events are still removed.
        Some(history_keys.seal(key, retained_events).unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jeton_core::ids::{SubjectId, TenantId};
    use jeton_storage::disk::{Disk, RealDisk};

    use super::super::block::UNSORTED_PREFIX;
    use super::*;

    #[test]
    fn events_of_several_erased_subjects_are_removed_in_one_pass_over_the_history() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let history_keys = HistoryKeys::create(&disk, dir.path()).expect("a key");
        let mut store = history::HistoryStore::new(dir.path().to_owned(), 2, Box::new(|| 0));
        let subject_key = |name: &str| {
            let tenant = TenantId::new("acme").expect("a tenant");
            (tenant, SubjectId::new(name).expect("a subject"))
        };

        // Store events at the positions 1 and 2 for each subject.
        let mut block = Vec::new();
        for name in ["ann", "ben", "eve"] {
            for position in 1..=2 {
                let event = v1::LoginEvent { position, ..v1::LoginEvent::default() };
                let (tenant, subject) = subject_key(name);
                let hash = history_keys.hash(&tenant, Some(&subject));
                append(&mut block, &hash, &event.encode_to_vec());
            }
        }
        let key = [&UNSORTED_PREFIX[..], b"1"].concat();
        let block = history_keys.seal(&key, block).expect("encryption succeeds");
        store.put(UnixMs(1), vec![(key, block)], Vec::new()).expect("the block is written");

        let erasures = [(subject_key("ann"), Position(2)), (subject_key("ben"), Position(1))];
        erase(&mut store, &history_keys, &erasures).expect("the erasure succeeds");

        let mut remaining_events = |name| {
            let (tenant, subject) = subject_key(name);
            find_events(&mut store, &history_keys, &(tenant, Some(subject))).0.len()
        };
        assert_eq!(
            [remaining_events("ann"), remaining_events("ben"), remaining_events("eve")],
            [0, 1, 2]
        );
    }
}
