//! Runs the crash, corruption and index tests against an encrypted state.

use super::world::encrypted;
use super::{crash, damage, indexes};

#[test]
fn power_cuts_lose_nothing() {
    encrypted(crash::a_crash_at_any_call_of_the_disk_loses_nothing);
    encrypted(crash::what_was_found_once_is_found_again);
}

#[test]
fn damage_is_noticed_and_made_good() {
    encrypted(damage::every_flipped_bit_of_a_base_is_noticed_and_made_good);
    encrypted(damage::every_flipped_bit_of_a_redo_is_noticed);
    encrypted(damage::damage_that_is_met_by_a_read_is_an_error_and_no_missing_row);
}

#[test]
fn indexes_are_used_and_survive_power_cuts() {
    encrypted(indexes::a_start_uses_the_index_and_checks_the_base_later);
    encrypted(indexes::a_power_cut_at_any_call_loses_at_most_the_index);
}
