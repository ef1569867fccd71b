//! Embeds the Git commit in release builds. Other builds omit it, to avoid relinking after every
//! commit.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=JETON_COMMIT");
    println!("cargo:rerun-if-changed=build.rs");
    let commit = std::env::var("JETON_COMMIT").ok().or_else(read_git_commit).unwrap_or_default();
    println!("cargo:rustc-env=JETON_COMMIT={}", commit.trim());
}

/// Returns the checked-out commit, or `None` outside a release build or a Git checkout.
fn read_git_commit() -> Option<String> {
    let root = Path::new("../..");
    if std::env::var("PROFILE").as_deref() != Ok("release") || !root.join(".git").exists() {
        return None;
    }

    // Rerun this script when the reflog changes, which happens on every commit, pull and checkout.
    let reflog_path = run_git(root, &["rev-parse", "--git-path", "logs/HEAD"])?;
    println!("cargo:rerun-if-changed={}", root.join(reflog_path).display());
    run_git(root, &["rev-parse", "--short=12", "HEAD"])
}

fn run_git(dir: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(dir).args(args).output().ok()?;
    let stdout = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| stdout.trim().to_owned())
}
