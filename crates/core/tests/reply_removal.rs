//! Tests when, and in which order, the sweep removes stored replies.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::inspect;
use jeton_core::level::Level;
use jeton_core::reply::Success;
use jeton_core::tables::digest::row_digest;

use crate::fixture::{self, State, T0, acme, number};

const SECOND: DurationMs = DurationMs::from_secs(1);
const RETENTION_S: u64 = 20 * 60;
const PASS_S: u64 = 5 * 60;
const REPLY_COUNT: u64 = 600;

/// Returns a state at level 14 with replies under random ids, which were stored over ten minutes.
/// Also returns when each id was used.
fn state_with_replies() -> (State, Vec<(RequestId, UnixMs)>) {
    let mut state = State { now: T0, ..State::default() };
    state.execute(Operation::RaiseLevel(Level::OF_ORDERED_REPLY_REMOVAL)).unwrap();

    let mut requests = Vec::new();
    for index in 0..REPLY_COUNT {
        let id = RequestId(row_digest(b"request", &number(index)).to_be_bytes());
        let request = Some(RequestName { id, age: DurationMs(0) });
        // All but the first request are refused. A refusal is stored like any other reply.
        let operation = fixture::tenant();
        let command = Command { tenant: Some(acme()), request, operation, caller: None };
        state.now = state.now.plus(SECOND);
        state.apply_entry(vec![Arc::new(command)]);
        requests.push((id, state.now));
    }
    (state, requests)
}

fn reply_keys(state: &State) -> BTreeSet<Bytes> {
    let keys = state.tables.rows().map(|(key, _)| key);
    keys.filter(|key| inspect::kind_name(key) == "reply").cloned().collect()
}

/// Sweeps once a second, row by row. Returns the keys of the removed replies in the order of their
/// removal, with its time.
fn sweep_all_replies(state: &mut State) -> Vec<(Bytes, UnixMs)> {
    let mut keys = reply_keys(state);
    let mut removals = Vec::new();
    for _ in 0..=RETENTION_S + PASS_S {
        state.now = state.now.plus(SECOND);
        while let Ok(Success::Swept { visited: 1, .. }) =
            state.execute(Operation::Sweep(Sweep { rows_max: 1 }))
        {
            let remaining_keys = reply_keys(state);
            removals.extend(keys.difference(&remaining_keys).map(|key| (key.clone(), state.now)));
            keys = remaining_keys;
        }
    }
    assert_eq!(removals.len() as u64, REPLY_COUNT);
    removals
}

fn count_ascending_runs(removals: &[(Bytes, UnixMs)]) -> usize {
    removals.chunk_by(|(key, _), (next_key, _)| key < next_key).count()
}

#[test]
fn replies_are_removed_in_key_order_within_one_pass_of_their_expiry() {
    let (mut state, requests) = state_with_replies();
    let removals = sweep_all_replies(&mut state);
    assert_eq!(count_ascending_runs(&removals), 3, "ten minutes of replies take three passes");

    for (id, stored_at) in requests {
        let (_, removed_at) = removals.iter().find(|(key, _)| key.ends_with(&id.0)).unwrap();
        let age_s = removed_at.since(stored_at).0 / SECOND.0;
        assert!((RETENTION_S..=RETENTION_S + PASS_S).contains(&age_s), "removed after {age_s} s");
    }
}

#[test]
fn replies_that_expire_together_after_an_outage_are_spread_over_a_pass() {
    let (mut state, _) = state_with_replies();
    state.now = state.now.plus(DurationMs::from_secs(3_600));
    state.execute(Operation::DigestAt).unwrap();
    let expires_at = state.now.plus(DurationMs::from_secs(RETENTION_S));

    let removals = sweep_all_replies(&mut state);
    assert_eq!(count_ascending_runs(&removals), 1);
    assert!(removals.iter().all(|(_, removed_at)| *removed_at >= expires_at));
    for burst in removals.chunk_by(|(_, at), (_, next_at)| at == next_at) {
        assert!(burst.len() <= 12, "{} replies were due in one second", burst.len());
    }
}
