//! Which refusal comes first, where several apply: `ladders/*.txt`, in the words of `story`.
//!
//! A paragraph begins with a command that is wrong in all ways at once, and puts one after the
//! other right. So each answer shows that its cause comes before those that are still there. What
//! is answered is kept in `order.txt`, which a test of the server holds against the order of the
//! operations' pages. To write both anew:
//!
//! ```text
//! JETON_TRANSCRIPTS=write cargo test --test rules precedence
//! ```

use std::path::Path;

use crate::story::store::Memory;
use crate::story::{Story, run};

const HEAD: &str = "\
# Answers in order of precedence, as the ladders show them. Made together with these:
# JETON_TRANSCRIPTS=write cargo test --test rules precedence
";

/// The answers of the operation that a paragraph is about, its last one's, in order.
fn order(replies: &[(String, String)]) -> Option<String> {
    let (operation, _) = replies.last()?;
    let own = replies.iter().filter(|(name, _)| name == operation);
    let mut answers: Vec<&str> = own.map(|(_, answer)| answer.as_str()).collect();
    answers.dedup();
    (answers.len() > 1).then(|| format!("{operation}: {}\n", answers.join(", ")))
}

/// Climbs the ladders of a file, and returns them as they were answered, and the orders shown.
fn climb(text: &str) -> (String, String) {
    let mut story = Story::over(Memory::default());
    let mut output = Vec::new();
    let mut orders = String::new();
    for paragraph in text.trim_end().split("\n\n") {
        output.push(run(paragraph, &mut story));
        orders.extend(order(&story.take_replies()));
    }
    (output.join("\n"), orders)
}

#[test]
fn of_several_refusals_the_first_of_the_page_is_answered() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let writes = std::env::var("JETON_TRANSCRIPTS").is_ok_and(|how| how == "write");
    let found = std::fs::read_dir(tests.join("ladders")).unwrap();
    let mut paths: Vec<_> = found.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "the ladders have moved");
    let mut orders = HEAD.to_owned();
    for path in paths {
        let text = std::fs::read_to_string(&path).unwrap();
        let (output, shown) = climb(&text);
        orders.push_str(&shown);
        if writes {
            std::fs::write(&path, output).unwrap();
            continue;
        }
        for (line, (want, got)) in text.lines().zip(output.lines()).enumerate() {
            assert_eq!(want, got, "{}, line {}", path.display(), line + 1);
        }
        assert_eq!(text, output, "{} ends elsewhere", path.display());
    }
    let path = tests.join("order.txt");
    if writes {
        std::fs::write(&path, &orders).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), orders, "write order.txt anew");
}
