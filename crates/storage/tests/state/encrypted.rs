//! Runs the crash, corruption and index tests against an encrypted state.

use super::world::run_encrypted;
use super::{crash, damage, indexes};

#[test]
fn encrypted_state_loses_no_durable_data_in_power_cuts() {
    run_encrypted(crash::a_crash_at_any_call_of_the_disk_loses_nothing);
    run_encrypted(crash::recovered_state_survives_a_later_power_cut);
}

#[test]
fn corruption_of_encrypted_state_files_is_detected_and_repaired() {
    run_encrypted(damage::every_bit_flip_in_a_base_is_detected_and_repaired);
    run_encrypted(damage::every_bit_flip_in_a_redo_file_is_detected);
    run_encrypted(damage::reading_a_corrupt_frame_returns_an_error);
}

#[test]
fn encrypted_state_uses_index_files_and_stays_intact_after_power_cuts() {
    run_encrypted(indexes::startup_uses_the_index_file_and_verifies_the_base_afterwards);
    run_encrypted(indexes::power_cut_at_any_disk_call_loses_at_most_the_index_file);
}
