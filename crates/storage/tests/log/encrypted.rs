//! Runs the crash and corruption tests against an encrypted log.

use super::{crash, damage, growth, run_encrypted};

#[test]
fn encrypted_log_keeps_all_acknowledged_writes_after_power_cuts() {
    run_encrypted(crash::power_cut_at_every_call_keeps_what_was_acknowledged);
    run_encrypted(crash::power_cut_while_recovering_from_a_power_cut_loses_nothing_more);
}

#[test]
fn torn_tails_are_truncated_and_missing_or_corrupt_segments_are_detected() {
    run_encrypted(damage::torn_tail_of_any_length_is_truncated_and_earlier_entries_survive);
    run_encrypted(damage::missing_segment_is_detected);
    run_encrypted(damage::resized_zeroed_and_duplicated_segments_are_detected);
}

#[test]
fn largest_entry_fits_into_the_first_encrypted_segments() {
    run_encrypted(growth::largest_entry_fits_into_the_first_segments);
}
