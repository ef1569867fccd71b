//! Checks the style rules for source files.

const COLUMNS_MAX: usize = 100;

#[test]
fn source_files_have_module_docs_and_short_lines() {
    let mut violations = Vec::new();
    for folder in ["crates", "fuzz", "tests"] {
        for path in super::files(&super::root().join(folder), "rs") {
            let text = std::fs::read_to_string(&path).expect("source is text");
            let name = super::relative_path(&path);
            if !text.starts_with("//!") {
                violations.push(format!("{name}: does not start with a //! module comment"));
            }
            for (number, line) in text.lines().enumerate() {
                if line.chars().count() > COLUMNS_MAX {
                    violations.push(format!("{name}:{}: over {COLUMNS_MAX} columns", number + 1));
                }
            }
        }
    }

    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn no_file_has_a_generic_name() {
    for path in super::files(&super::root(), "rs") {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        assert!(
            !["util", "utils", "common", "helpers", "misc"].contains(&stem.as_str()),
            "{}: name it for what it holds",
            super::relative_path(&path)
        );
    }
}

#[test]
fn no_file_name_has_a_space() {
    for extension in ["rs", "txt", "md", "json"] {
        for path in super::files(&super::root(), extension) {
            let name = super::relative_path(&path);
            assert!(!name.contains(' '), "{name}: use hyphens, which need no quotes in a shell");
        }
    }
}

#[test]
fn sources_contain_no_unfinished_work_markers() {
    // The markers are split, so that this file doesn't match itself.
    let markers = [["TO", "DO"].concat(), ["FIX", "ME"].concat(), ["unimple", "mented!"].concat()];
    for path in super::files(&super::root(), "rs") {
        let text = std::fs::read_to_string(&path).expect("source is text");
        for (number, line) in text.lines().enumerate() {
            for marker in &markers {
                assert!(
                    !line.contains(marker.as_str()),
                    "{}:{}: {marker}",
                    super::relative_path(&path),
                    number + 1
                );
            }
        }
    }
}

#[test]
fn every_field_of_the_api_is_described() {
    let mut violations = Vec::new();
    // Only the public API is checked. The peer protocol is internal, so its fields need no
    // comments.
    let public_api_dirs = ["proto/jeton/v1", "proto/jeton/admin/v1"];
    for path in
        public_api_dirs.iter().flat_map(|dir| super::files(&super::root().join(dir), "proto"))
    {
        let text = std::fs::read_to_string(&path).expect("proto is text");
        let mut follows_comment = false;
        for (number, line) in text.lines().map(str::trim).enumerate() {
            if line.starts_with("//") {
                follows_comment = true;
                continue;
            }

            let is_field = line.ends_with(';')
                && line.contains(" = ")
                && !["syntax", "option", "reserved"].iter().any(|word| line.starts_with(word));
            let is_declaration =
                ["message ", "service ", "rpc ", "enum "].iter().any(|word| line.starts_with(word));
            if (is_field || is_declaration) && !follows_comment {
                violations.push(format!("{}:{}: {line}", super::relative_path(&path), number + 1));
            }
            follows_comment = false;
        }
    }

    assert!(violations.is_empty(), "without a comment:\n{}", violations.join("\n"));
}

/// Returns each quoted name that begins a line of `source`, and is followed by `suffix`.
fn quoted_names_before<'a>(source: &'a str, suffix: &str) -> Vec<&'a str> {
    let names: Vec<&str> = source
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix('"')?.split_once('"'))
        .filter_map(|(name, rest)| rest.starts_with(suffix).then_some(name))
        .collect();
    assert!(!names.is_empty(), "no name before `{suffix}`: has the notation changed?");
    names
}

/// The codec recognises some types by their serde name, so each must fix its name with
/// `#[serde(rename)]`. Otherwise, renaming the type would change its stored form without a compile
/// error.
#[test]
fn type_names_used_by_the_codec_are_pinned_with_serde_rename() {
    let core = super::root().join("crates/core/src");
    let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("source is text");

    // Extract the type names from the codec's tables.
    let since_rs_source = read(&core.join("codec/since.rs"));
    let old_rs_source = read(&core.join("codec/old.rs"));
    let mut names = quoted_names_before(&since_rs_source, " {");
    names.extend(quoted_names_before(&old_rs_source, " => AlternateTags"));

    let folders = [core, super::root().join("crates/types/src")];
    let files = folders.iter().flat_map(|folder| super::files(folder, "rs"));
    let source: String = files.map(|path| read(&path)).collect();
    for name in names {
        let rename_attribute = format!("#[serde(rename = \"{name}\")]");
        assert_eq!(
            source.matches(&rename_attribute).count(),
            1,
            "exactly one type needs {rename_attribute}"
        );
    }
}
