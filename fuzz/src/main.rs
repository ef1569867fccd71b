//! The libFuzzer binary for `scripts/fuzz`. Writes the seed corpus to the directory `FUZZ_INPUTS`,
//! and then fuzzes the target that `FUZZ_TARGET` names.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use jeton_fuzz::FuzzTarget;

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    FuzzTarget::by_name(&name).unwrap_or_else(|| panic!("there is no target {name:?}"))
});

#[allow(clippy::disallowed_methods)] // the files belong to this program alone
fn write_seeds() {
    let seeds = TARGET.init_seeds();
    let Some(dir) = std::env::var_os("FUZZ_INPUTS") else { return };
    for (number, seed) in seeds.iter().enumerate() {
        let path = Path::new(&dir).join(format!("seed-{number}"));
        std::fs::write(&path, seed).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| {
    TARGET.run(input);
});
