//! Runs the crash, corruption and index tests against an encrypted state.

use super::world::encrypted;
use super::{crash, damage, indexes};

#[test]
fn power_cuts_lose_nothing() {
    encrypted(crash::a_crash_at_any_call_of_the_disk_loses_nothing);
    encrypted(crash::recovered_state_survives_a_later_power_cut);
}

#[test]
fn corruption_is_detected_and_repaired() {
    encrypted(damage::every_bit_flip_in_a_base_is_detected_and_repaired);
    encrypted(damage::every_flipped_bit_of_a_redo_is_noticed);
    encrypted(damage::reading_a_corrupt_frame_returns_an_error);
}

#[test]
fn indexes_are_used_and_survive_power_cuts() {
    encrypted(indexes::a_start_uses_the_index_and_checks_the_base_later);
    encrypted(indexes::a_power_cut_at_any_call_loses_at_most_the_index);
}
