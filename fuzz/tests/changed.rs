//! Decodes the seed inputs of every target, and thousands of mutations of them. The mutations are
//! deterministic; `scripts/fuzz` tries others.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jeton_core::text::hex;
use jeton_fuzz::{FuzzTarget, TARGETS};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

/// The number of mutated inputs per target.
const MUTATIONS_PER_TARGET: usize = 3_000;

/// Boundary values for lengths and counters.
const BOUNDARY_VALUES: [u64; 8] =
    [0, 1, 0x7f, 0xff, 0xffff, i32::MAX as u64, u32::MAX as u64, u64::MAX];

/// Applies one random mutation to `input`. The mutation may copy bytes from one of the `seeds`.
fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], rng: &mut StdRng) {
    let offset = rng.random_range(0..=input.len());
    let end = (offset + rng.random_range(1..=16)).min(input.len());

    match rng.random_range(0..6) {
        // Flip a bit, replace a byte, or delete a range.
        0 if offset < end => input[offset] ^= 1 << rng.random_range(0..8),
        1 if offset < end => input[offset] = rng.random(),
        2 => drop(input.drain(offset..end)),
        // Duplicate a range.
        3 => {
            let repeated = input[offset..end].to_vec();
            input.splice(offset..offset, repeated);
        }
        // Overwrite up to 8 bytes with a boundary value, in either byte order.
        4 => {
            let boundary_value = BOUNDARY_VALUES.choose(rng).expect("the list is not empty");
            let mut bytes = boundary_value.to_le_bytes();
            if rng.random() {
                bytes.reverse();
            }
            let len = (input.len() - offset).min(1 << rng.random_range(0..4));
            input[offset..offset + len].copy_from_slice(&bytes[..len]);
        }
        // Replace a range with a piece of a seed input.
        _ => {
            let seed = seeds.choose(rng).expect("every target has seeds");
            let from = rng.random_range(0..=seed.len());
            let to = (from + rng.random_range(1..=64)).min(seed.len());
            input.splice(offset..end, seed[from..to].iter().copied());
        }
    }
}

/// Runs the target `name` on its seeds and on mutations of them. Fails if the target panics.
fn run_mutated_inputs(name: &str) {
    let target = FuzzTarget::by_name(name).expect("the target exists");
    let seeds = target.init_seeds();
    let run = |input: &[u8]| {
        let result = catch_unwind(AssertUnwindSafe(|| target.run(input)));
        result.unwrap_or_else(|_| panic!("{name} failed with the input {}", hex::encode(input)))
    };

    // At least half of the target's sample inputs must be valid, so that their mutations get past
    // the decoder's first checks.
    let accepted_count = seeds.iter().filter(|seed| run(seed)).count();
    assert!(
        2 * accepted_count >= seeds.len(),
        "only {accepted_count} of {} seeds are valid",
        seeds.len()
    );

    let mut rng = StdRng::seed_from_u64(7);
    for _ in 0..MUTATIONS_PER_TARGET {
        let mut input = seeds.choose(&mut rng).expect("every target has seeds").clone();
        for _ in 0..rng.random_range(1..=4) {
            mutate(&mut input, &seeds, &mut rng);
        }
        run(&input);
    }
}

/// Defines one test per target, so that the targets run in parallel.
macro_rules! targets {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            run_mutated_inputs(stringify!($name));
        })*

        #[test]
        fn every_fuzz_target_has_a_test_with_mutated_inputs() {
            let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}
targets!(token request json form proxy settings import session peer entry row log state backup);

#[test]
fn entry_with_a_million_empty_commands_is_refused_before_allocation() {
    let target = FuzzTarget::by_name("entry").expect("the target exists");
    let _ = target.init_seeds();

    // Encode the start of a log entry by hand. The bytes are the encoding version (3), the number
    // of fields (3), the timestamp (0) and the advance of the lease clock (0). The final 252 means
    // that the third field, the number of commands, follows as a `u32`.
    let mut entry = vec![3, 3, 0, 0, 252];
    entry.extend(1_000_000_u32.to_le_bytes());
    entry.resize(1_000_009, 0);

    assert!(!target.run(&entry));
}
