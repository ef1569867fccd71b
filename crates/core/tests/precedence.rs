//! Tests which refusal takes precedence when several apply. The scripts are `ladders/*.txt`, in the
//! language of the `story` module.
//!
//! A *ladder* is a paragraph that starts with a command that has every error at once, and repeats
//! it with one error after another fixed. Each refusal thus proves that its cause takes precedence
//! over the errors that remain. The resulting order is stored in `order.txt`, which a server test
//! compares with the operations' reference pages. To regenerate the scripts and the order:
//!
//! ```text
//! JETON_TRANSCRIPTS=write cargo test --test rules precedence
//! ```

use std::path::Path;

use crate::story::store::Memory;
use crate::story::{Story, run};

const ORDER_FILE_HEADER: &str = "\
# Answers in order of precedence, as the ladders show them. Made together with these:
# JETON_TRANSCRIPTS=write cargo test --test rules precedence
";

/// Formats one line of `order.txt`, which lists the outcomes of an operation in their order of
/// precedence. `replies` holds the operation name and outcome of each command in one paragraph of a
/// script. The paragraph's last operation is the operation under test. Returns `None` if that
/// operation had fewer than two different outcomes.
fn format_order(replies: &[(String, String)]) -> Option<String> {
    let (operation, _) = replies.last()?;
    let operation_replies = replies.iter().filter(|(name, _)| name == operation);
    let mut outcomes: Vec<&str> = operation_replies.map(|(_, outcome)| outcome.as_str()).collect();
    outcomes.dedup();
    (outcomes.len() > 1).then(|| format!("{operation}: {}\n", outcomes.join(", ")))
}

/// Runs the paragraphs of a file. Returns the transcript and the observed precedence orders.
fn run_ladders(text: &str) -> (String, String) {
    let mut story = Story::over(Memory::default());
    let mut output = Vec::new();
    let mut precedence_text = String::new();
    for paragraph in text.trim_end().split("\n\n") {
        output.push(run(paragraph, &mut story));
        precedence_text.extend(format_order(&story.take_replies()));
    }
    (output.join("\n"), precedence_text)
}

#[test]
fn refusals_follow_the_documented_precedence() {
    let tests_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let should_write = std::env::var("JETON_TRANSCRIPTS").is_ok_and(|mode| mode == "write");
    let entries = std::fs::read_dir(tests_dir.join("ladders")).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "no scripts found in tests/ladders");

    let mut precedence_text = ORDER_FILE_HEADER.to_owned();
    for path in paths {
        let text = std::fs::read_to_string(&path).unwrap();
        let (output, file_orders) = run_ladders(&text);
        precedence_text.push_str(&file_orders);

        if should_write {
            std::fs::write(&path, output).unwrap();
            continue;
        }

        for (line, (want, got)) in text.lines().zip(output.lines()).enumerate() {
            assert_eq!(want, got, "{}, line {}", path.display(), line + 1);
        }
        assert_eq!(text, output, "{} differs in length", path.display());
    }

    let path = tests_dir.join("order.txt");
    if should_write {
        std::fs::write(&path, &precedence_text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), precedence_text, "regenerate order.txt");
}
