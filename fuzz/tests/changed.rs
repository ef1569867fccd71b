//! Decodes the seed inputs of every target, and thousands of mutations of them. The mutations are
//! deterministic; `scripts/fuzz` tries others.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jeton_core::text::hex;
use jeton_fuzz::{TARGETS, Target};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

/// The number of mutated inputs per target.
const MUTATIONS_PER_TARGET: usize = 3_000;

/// Boundary values for lengths and counters.
const BOUNDARY_VALUES: [u64; 8] =
    [0, 1, 0x7f, 0xff, 0xffff, i32::MAX as u64, u32::MAX as u64, u64::MAX];

/// Applies one random mutation to `input`.
fn mutate(input: &mut Vec<u8>, others: &[Vec<u8>], rng: &mut StdRng) {
    let offset = rng.random_range(0..=input.len());
    let end = (offset + rng.random_range(1..=16)).min(input.len());
    match rng.random_range(0..6) {
        0 if offset < end => input[offset] ^= 1 << rng.random_range(0..8),
        1 if offset < end => input[offset] = rng.random(),
        2 => drop(input.drain(offset..end)),
        3 => {
            let repeated = input[offset..end].to_vec();
            input.splice(offset..offset, repeated);
        }
        4 => {
            let edge = BOUNDARY_VALUES.choose(rng).expect("there are some");
            let mut bytes = edge.to_le_bytes();
            if rng.random() {
                bytes.reverse();
            }
            let len = (input.len() - offset).min(1 << rng.random_range(0..4));
            input[offset..offset + len].copy_from_slice(&bytes[..len]);
        }
        _ => {
            let other = others.choose(rng).expect("there are some");
            let from = rng.random_range(0..=other.len());
            let to = (from + rng.random_range(1..=64)).min(other.len());
            input.splice(offset..end, other[from..to].iter().copied());
        }
    }
}

fn try_changed_inputs(name: &str) {
    let target = Target::by_name(name).expect("there is such a target");
    let seeds = target.init_seeds();
    let run = |input: &[u8]| {
        let result = catch_unwind(AssertUnwindSafe(|| target.run(input)));
        result.unwrap_or_else(|_| panic!("{name} failed with the input {}", hex::encode(input)))
    };
    let accepted = seeds.iter().filter(|seed| run(seed)).count();
    assert!(2 * accepted >= seeds.len(), "of {} good inputs, {accepted} are good", seeds.len());
    let mut rng = StdRng::seed_from_u64(7);
    for _ in 0..MUTATIONS_PER_TARGET {
        let mut input = seeds.choose(&mut rng).expect("there are some").clone();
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
            try_changed_inputs(stringify!($name));
        })*

        #[test]
        fn every_target_has_a_test() {
            let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}
targets!(token request json form proxy settings import session peer entry row log state backup);

#[test]
fn entry_with_a_million_empty_commands_is_refused_before_allocation() {
    let target = Target::by_name("entry").expect("there is such a target");
    let _ = target.init_seeds();
    // The encoding version, then three fields: stamp, lease advance and command count.
    let mut entry = vec![3, 3, 0, 0, 252];
    entry.extend(1_000_000_u32.to_le_bytes());
    entry.resize(1_000_009, 0);
    assert!(!target.run(&entry));
}
