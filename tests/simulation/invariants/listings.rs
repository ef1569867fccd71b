//! Checks that a listing by index key returns exactly the records that have that index key.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use jeton_client::{NewRecord, digest};
use jeton_core::ids::KeyDigest;
use jeton_harness::uphold;
use rand::Rng;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::world::choose;

const RECORDS: usize = 4;
const INDEX_KEYS: usize = 3;
const CHANGES: usize = 60;

pub async fn verify(callers: &Callers) -> Result<()> {
    let tenant = callers.tenant()?;
    let numbered_key = |label: &str, nth: usize| digest(format!("listed-{label}-{nth}"));
    let mut model: BTreeMap<KeyDigest, BTreeSet<KeyDigest>> = BTreeMap::new();

    for nth in 0..CHANGES {
        // Delete a random record, or rewrite it with random index keys.
        let key = numbered_key("record", choose(|rng| rng.random_range(0..RECORDS)));
        if choose(|rng| rng.random_bool(0.3)) {
            tenant.delete_record("listed", key, None, CALL_TIMEOUT).await?;
            model.remove(&key);
        } else {
            let chosen_indexes = (0..INDEX_KEYS).filter(|_| choose(|rng| rng.random_bool(0.5)));
            let index: BTreeSet<_> = chosen_indexes.map(|nth| numbered_key("index", nth)).collect();
            let new = NewRecord::new("listed", key);
            let new = index.iter().fold(new, |new, key| new.index_key(*key));
            tenant.put_record(new, CALL_TIMEOUT).await?;
            model.insert(key, index);
        }

        // List the records under one index key, and compare the result with the records that the
        // test expects there.
        let queried_key = numbered_key("index", nth % INDEX_KEYS);
        let page = tenant.find_records("listed", queried_key, None, 100, CALL_TIMEOUT).await?;
        let listed_keys: BTreeSet<_> = page.value.records.iter().map(|record| record.key).collect();
        let expected = model.iter().filter(|(_, index)| index.contains(&queried_key));
        let expected: BTreeSet<_> = expected.map(|(key, _)| *key).collect();
        uphold!(
            Listings,
            listed_keys == expected,
            "after {nth} changes: listed {listed_keys:?}, not {expected:?}"
        );
    }
    Ok(())
}
