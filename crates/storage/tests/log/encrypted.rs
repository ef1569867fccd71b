//! Runs the crash and corruption tests against an encrypted log.

use super::{crash, damage, encrypted};

#[test]
fn power_cuts_lose_nothing_that_was_acknowledged() {
    encrypted(crash::power_cut_at_every_call_keeps_what_was_acknowledged);
    encrypted(crash::power_cut_while_recovering_from_a_power_cut_loses_nothing_more);
}

#[test]
fn torn_tails_are_cut_off_and_lost_and_damaged_files_are_noticed() {
    encrypted(damage::torn_tail_of_every_length_is_cut_and_everything_before_it_kept);
    encrypted(damage::lost_files_are_noticed);
    encrypted(damage::shortened_swapped_and_emptied_files_are_noticed);
}
