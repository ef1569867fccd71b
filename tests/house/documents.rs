//! Checks the paths, links and wording in the documentation.

use std::collections::BTreeMap;
use std::path::Path;

/// Top-level folders that a path in a document may begin with.
const FOLDERS: &[&str] = &[
    "crates/",
    "proto/",
    "docs/",
    "tests/",
    "scripts/",
    "packages/",
    "packaging/",
    "examples/",
    "deploy/",
    "conformance/",
    ".ci/",
];

/// Returns the lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_block = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_block ^= is_fence;
        !in_block && !is_fence
    })
}

/// Returns the inline code spans outside code blocks.
fn code_spans(text: &str) -> Vec<String> {
    let words = prose(text).flat_map(|line| line.split('`').skip(1).step_by(2));
    words.map(str::to_owned).collect()
}

/// Returns a heading's link anchor: lower case, with hyphens for spaces.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let anchor_chars = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    anchor_chars.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[test]
fn paths_in_the_documents_exist() {
    let mut checked_count = 0;
    let root = super::root();
    let mut documents: Vec<_> = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"]
        .iter()
        .map(|name| root.join(name))
        .collect();
    documents.extend(super::files(&root.join("docs"), "md"));

    for document in documents {
        let text = std::fs::read_to_string(&document).expect("a readable document");
        for name in code_spans(&text) {
            let is_path = FOLDERS.iter().any(|folder| name.starts_with(folder));
            if !is_path || name.contains(['*', '<', ' ', '{']) {
                continue;
            }

            // A reference such as `crates/core/src/lib.rs::name` points to an item inside a file.
            // Only the file is checked.
            let path = name.split("::").next().unwrap_or(&name);
            assert!(
                root.join(path).exists(),
                "{} names `{name}`, which does not exist",
                super::relative_path(&document)
            );
            checked_count += 1;
        }
    }

    assert!(checked_count >= 20, "only {checked_count} paths found: has the notation changed?");
}

/// Each "How to add" section of `extending.md` ends with an example identifier and a list of files.
/// Checks that each of those files contains the identifier.
#[test]
fn examples_in_the_extension_guide_exist_in_the_code() {
    let root = super::root();
    let text = std::fs::read_to_string(root.join("docs/contributors/extending.md"))
        .expect("a readable document");
    let sections: Vec<&str> = text.split("\n## How to add ").skip(1).collect();
    assert!(sections.len() >= 4, "{} sections: has the notation changed?", sections.len());

    for section in sections {
        let title = section.lines().next().unwrap_or_default();
        let section = section.split("\n## ").next().unwrap_or_default();
        let example = section.split("\nExample: ").nth(1);
        let example = example.unwrap_or_else(|| panic!("\"How to add {title}\" has no example"));
        let spans = code_spans(example.split("\n\n").next().unwrap_or_default());
        let [identifier, files @ ..] = &spans[..] else {
            panic!("the example of {title} is empty")
        };
        // Some changes take a single declaration. The others go through several layers.
        let files_min = if section.contains("\nAdd one ") { 1 } else { 3 };
        assert!(files.len() >= files_min, "{title}: {files:?}");

        for file in files {
            let source = std::fs::read_to_string(root.join(file)).expect("a readable file");
            assert!(
                source.contains(identifier),
                "adding {title}: {file} does not mention {identifier}"
            );
        }
    }
}

#[test]
fn documentation_links_resolve() {
    let root = super::root();
    let read = |path: &Path| std::fs::read_to_string(path).expect("a readable document");
    let mut anchors = BTreeMap::new();
    let mut checked_count = 0;

    for document in super::files(&root, "md") {
        let text = prose(&read(&document)).collect::<Vec<_>>().join("\n");
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") || link.contains(' ') {
                continue;
            }

            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match target {
                "" => document.clone(),
                _ => document.parent().unwrap_or(&root).join(target),
            };
            let display_name = super::relative_path(&document);
            assert!(target.exists(), "{display_name} links to {link}, which does not exist");

            // If the link names a heading of a Markdown page, check that the heading exists.
            if heading.is_empty() || target.extension().is_none_or(|kind| kind != "md") {
                continue;
            }
            let known_anchors: &Vec<String> = anchors.entry(target).or_insert_with_key(|target| {
                prose(&read(target)).filter(|line| line.starts_with('#')).map(anchor).collect()
            });
            assert!(
                known_anchors.iter().any(|known| known == heading),
                "{display_name} links to {link}, but that page has no such heading"
            );
            checked_count += 1;
        }
    }

    assert!(
        checked_count >= 50,
        "only {checked_count} headings are linked: has the notation changed?"
    );
}

/// The paths below `docs/` that released binaries and packages mention in messages, help texts and
/// comments. These pages must keep existing.
const RELEASED_DOC_PATHS: &str = include_str!("released_addresses.txt");

#[test]
fn pages_referenced_from_code_exist() {
    let root = super::root();
    let read = |path: &Path| std::fs::read_to_string(path).expect("a readable text");
    let sources: String =
        super::files(&root.join("crates"), "rs").iter().map(|path| read(path)).collect();
    let is_path_char = |c: char| c.is_ascii_alphanumeric() || "/-_.#".contains(c);
    let words = sources.split(|c| !is_path_char(c)).map(|word| word.trim_end_matches('.'));
    let referenced_pages = words.filter_map(|word| word.strip_prefix("docs/"));

    for address in
        referenced_pages.filter(|path| path.contains(".md")).chain(RELEASED_DOC_PATHS.lines())
    {
        let (page, heading) = address.split_once('#').unwrap_or((address, ""));
        let page = root.join("docs").join(page);
        assert!(page.exists(), "the code refers to docs/{address}, which does not exist");

        let text = read(&page);
        let mut headings = prose(&text).filter(|line| line.starts_with('#')).map(anchor);
        assert!(
            heading.is_empty() || headings.any(|candidate| candidate == heading),
            "docs/{address} names a heading that does not exist"
        );
    }
}

#[test]
fn commit_hashes_appear_only_in_the_table_of_releases() {
    for document in super::files(&super::root(), "md") {
        let text = std::fs::read_to_string(&document).expect("a readable document");
        // A short commit hash has 7 or 8 hex digits. Plain numbers don't count.
        let is_commit = |word: &String| {
            (7..=8).contains(&word.len())
                && word.chars().all(|c| c.is_ascii_hexdigit())
                && word.parse::<u32>().is_err()
        };
        let commits: Vec<String> = code_spans(&text).into_iter().filter(is_commit).collect();

        let is_table = document.ends_with("docs/reference/releases.md");
        assert_eq!(
            !commits.is_empty(),
            is_table,
            "{}: {commits:?}",
            super::relative_path(&document)
        );
    }
}

#[test]
fn every_failure_reason_is_documented() {
    let root = super::root();
    let source = std::fs::read_to_string(root.join("crates/wire/src/failure.rs"));
    let source = source.expect("the reasons' source");
    let reference = std::fs::read_to_string(root.join("docs/reference/requests.md"));
    let reference = reference.expect("the reference of requests");

    let reasons: Vec<&str> = source
        .split_once("mod reason")
        .expect("reasons have a module")
        .1
        .split("pub const ")
        .skip(1)
        .filter_map(|rest| rest.split_once(": &str").map(|(name, _)| name))
        .collect();
    assert!(reasons.len() > 15, "only {reasons:?}: has the notation changed?");

    for reason in reasons {
        assert!(reference.contains(&format!("`{reason}`")), "{reason} is not explained");
    }
}

/// Words that the documentation must not use, because they hide the actor or the action. "The
/// leader sends the event to the receiver" is clearer than "the receiver is told".
const VAGUE_WORDS: &[&str] = &["told", "hears", "heard", "whoever", "somebody", "anybody"];

#[test]
fn documentation_contains_no_vague_words() {
    let root = super::root();
    let mut violations = Vec::new();
    let apis = ["proto/jeton/v1", "proto/jeton/admin/v1"].map(|dir| root.join(dir));
    let texts = apis.iter().flat_map(|dir| super::files(dir, "proto"));
    for path in super::files(&root, "md").into_iter().chain(texts) {
        let text = std::fs::read_to_string(&path).expect("a readable text");
        let is_api = path.extension().is_some_and(|kind| kind == "proto");
        // Check only the comments of proto files, and skip indented code in Markdown.
        let is_text = |line: &&str| {
            if is_api { line.trim_start().starts_with("//") } else { !line.starts_with("    ") }
        };

        for line in prose(&text).filter(is_text) {
            // Remove inline code spans.
            let text_without_code: String = line.split('`').step_by(2).collect();
            let vague_word = text_without_code
                .split(|c: char| !c.is_alphabetic())
                .find(|word| VAGUE_WORDS.contains(word));
            violations.extend(
                vague_word
                    .map(|word| format!("{}: \"{word}\": {line}", super::relative_path(&path))),
            );
        }
    }

    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn the_manual_names_every_limit_that_refuses_a_call() {
    let root = super::root();
    let manual = std::fs::read_to_string(root.join("docs/reference/limits.md")).expect("a page");
    let mut limits = Vec::new();
    for path in super::files(&root.join("crates"), "rs") {
        let source = std::fs::read_to_string(&path).expect("source is text");
        let names =
            source.split("Refusal::limit(\"").skip(1).filter_map(|rest| rest.split_once('"'));
        limits.extend(names.map(|(name, _)| name.to_owned()));
    }
    assert!(limits.len() > 15, "the search has found only {limits:?}");

    // No caller can fill a log entry beyond `BATCH_COMMANDS_MAX`, or use up all key ids.
    limits.retain(|name| !["BATCH_COMMANDS_MAX", "Kid"].contains(&name.as_str()));
    limits.retain(|name| !manual.contains(&format!("`{name}`")));
    assert!(limits.is_empty(), "add these to docs/reference/limits.md: {limits:?}");
}
