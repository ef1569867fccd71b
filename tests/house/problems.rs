//! Checks that the manual's table of health problems is the one in `jeton-types`. To write it:
//!
//! ```sh
//! JETON_EXAMPLES=write cargo test --test house problems
//! ```

use jeton_core::health::ProblemKind;

use crate::root;

const PAGE: &str = "docs/reference/health.md";
const TABLE_HEAD: &str =
    "| problem | severity | ready | what is wrong, and what to do |\n|---|---|---|---|\n";

fn manual_row(kind: ProblemKind) -> String {
    let row = kind.row();
    let link = row.page.replace(PAGE, "").replace("docs/reference/", "").replace("docs/", "../");
    assert!(row.manual.contains("](PAGE)"), "{kind:?} doesn't link to its page");
    let ready = if row.ready { "yes" } else { "no" };
    let text = row.manual.replace("](PAGE)", &format!("]({link})"));
    format!("| `{}` | {} | {ready} | {text} |\n", kind.name(), row.severity.name())
}

#[test]
fn manual_lists_each_health_problem_as_it_is_declared() {
    let page = std::fs::read_to_string(root().join(PAGE)).unwrap();
    let (before, rest) = page.split_once(TABLE_HEAD).expect("the page has the table");
    let (_, after) = rest.split_once("\n\n").expect("text follows the table");
    let rows: String = ProblemKind::ALL.iter().copied().map(manual_row).collect();
    let expected = format!("{before}{TABLE_HEAD}{rows}\n{after}");

    if std::env::var("JETON_EXAMPLES").is_ok_and(|mode| mode == "write") {
        std::fs::write(root().join(PAGE), expected).unwrap();
    } else {
        assert!(page == expected, "run JETON_EXAMPLES=write cargo test --test house problems");
    }
}
