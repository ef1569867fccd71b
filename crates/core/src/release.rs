//! The release of this program.

use std::sync::OnceLock;

static BUILD_COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Sets the Git commit that the program was built from. Call it before the first call of [`name`].
///
/// The binary passes the commit in at run time. If this library embedded it, every commit would
/// recompile all crates that depend on the library.
pub fn set_build_commit(commit: &'static str) {
    // Only the first call has an effect.
    let _ = BUILD_COMMIT.set(commit);
}

/// Returns the version number, followed by `+` and the commit, if known.
#[must_use]
pub fn name() -> &'static str {
    static NAME: OnceLock<String> = OnceLock::new();
    NAME.get_or_init(|| {
        let version = env!("CARGO_PKG_VERSION");
        match BUILD_COMMIT.get() {
            Some(commit) if !commit.is_empty() => format!("{version}+{commit}"),
            _ => version.to_owned(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_name_includes_the_commit() {
        set_build_commit("0123456789ab");
        assert_eq!(name(), concat!(env!("CARGO_PKG_VERSION"), "+0123456789ab"));
    }
}
