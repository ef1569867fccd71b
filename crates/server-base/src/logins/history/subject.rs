//! Finds and erases the events of subjects.

use std::collections::BTreeMap;
use std::io;

use jeton_core::ids::{Position, UnixMs};
use jeton_core::personal_data::Erasure;
use jeton_storage::history;
use jeton_wire::pb::v1;
use prost::Message as _;

use super::block::{Hash, append, events, prefixes};
use super::secrets::Secrets;
use super::{EVENTS_MAX, Whose};

/// Returns the newest matching events, and the time since which the history is complete.
pub(super) fn find(
    days: &mut history::History,
    secrets: &Secrets,
    (tenant, subject): &Whose,
) -> (Vec<v1::LoginEvent>, Option<UnixMs>) {
    let hashes = secrets.hashes(tenant, subject.as_ref());
    let mut found = BTreeMap::new();
    let since = days.find(&prefixes(hashes.iter()), |entries| {
        for (key, value) in entries {
            let Some(block) = secrets.open(&key, &value) else { continue };
            for (_, event) in events(&block).filter(|(of, _)| hashes.iter().any(|hash| hash == of))
            {
                if let Ok(decoded) = v1::LoginEvent::decode(event) {
                    found.insert((decoded.position, event.to_vec()), decoded);
                }
            }
        }
        found.len() < EVENTS_MAX
    });
    (found.into_values().rev().take(EVENTS_MAX).collect(), since)
}

/// Removes the events of these subjects, up to these positions, from the blocks. The former blocks
/// stay in the files until their days are compacted.
pub(super) fn erase(
    days: &mut history::History,
    secrets: &Secrets,
    erased: &[Erasure],
) -> io::Result<()> {
    let mut ends = BTreeMap::<Hash, Position>::new();
    for ((tenant, subject), until) in erased {
        for hash in secrets.hashes(tenant, Some(subject)) {
            let end = ends.entry(hash).or_default();
            *end = (*end).max(*until);
        }
    }
    let is_left = |(of, event): &(&[u8], &[u8])| {
        let is_later = |end: &Position| {
            v1::LoginEvent::decode(*event).is_ok_and(|event| event.position > end.0)
        };
        ends.get(*of).is_none_or(is_later)
    };
    days.rewrite(&prefixes(ends.keys()), |(key, value)| {
        // Empty an unreadable block, because it could contain erased events.
        let Some(block) = secrets.open(key, value) else {
            return (!value.is_empty()).then(Vec::new);
        };
        if events(&block).all(|event| is_left(&event)) {
            return None;
        }
        let mut left = Vec::new();
        events(&block).filter(is_left).for_each(|(of, event)| append(&mut left, of, event));
        // If no nonce can be generated, drop the whole block.
        Some(secrets.seal(key, left).unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jeton_core::ids::{SubjectId, TenantId};
    use jeton_storage::disk::{Disk, RealDisk};

    use super::super::block::UNSORTED;
    use super::*;

    #[test]
    fn one_pass_erases_all_subjects_that_wait() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let secrets = Secrets::create(&disk, dir.path()).expect("a key");
        let mut days = history::History::new(dir.path().to_owned(), 2, Box::new(|| 0));
        let whose = |name: &str| {
            let tenant = TenantId::new("acme").expect("a tenant");
            (tenant, SubjectId::new(name).expect("a subject"))
        };
        let mut block = Vec::new();
        for name in ["ann", "ben", "eve"] {
            for position in 1..=2 {
                let event = v1::LoginEvent { position, ..v1::LoginEvent::default() };
                let (tenant, subject) = whose(name);
                let hash = secrets.hash(&tenant, Some(&subject));
                append(&mut block, &hash, &event.encode_to_vec());
            }
        }
        let key = [&UNSORTED[..], b"1"].concat();
        let block = secrets.seal(&key, block).expect("it is encrypted");
        days.put(UnixMs(1), vec![(key, block)], Vec::new()).expect("it is written");
        let erased = [(whose("ann"), Position(2)), (whose("ben"), Position(1))];
        erase(&mut days, &secrets, &erased).expect("they are erased");
        let mut left = |name| {
            let (tenant, subject) = whose(name);
            find(&mut days, &secrets, &(tenant, Some(subject))).0.len()
        };
        assert_eq!([left("ann"), left("ben"), left("eve")], [0, 1, 2]);
    }
}
