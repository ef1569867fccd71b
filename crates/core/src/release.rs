//! The release of this program.

use std::sync::OnceLock;

static BUILT_FROM: OnceLock<&'static str> = OnceLock::new();

/// Sets the commit that the program was built from. Call it before anything reads the release. Only
/// the binary contains the commit: in a library, every commit would recompile all crates that
/// depend on it.
pub fn built_from(commit: &'static str) {
    let _ = BUILT_FROM.set(commit);
}

/// Returns the version number, followed by `+` and the commit, if known.
#[must_use]
pub fn name() -> &'static str {
    static NAME: OnceLock<String> = OnceLock::new();
    NAME.get_or_init(|| {
        let number = env!("CARGO_PKG_VERSION");
        let commit = BUILT_FROM.get().filter(|commit| !commit.is_empty());
        commit.map_or_else(|| number.to_owned(), |commit| format!("{number}+{commit}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_named_with_its_commit() {
        built_from("0123456789ab");
        assert_eq!(name(), concat!(env!("CARGO_PKG_VERSION"), "+0123456789ab"));
    }
}
