//! Converts an error and its causes to text, for logs, reports and users.

use std::error::Error;

/// Formats an error and its causes as one line, separated by colons. Skips a cause whose message
/// the preceding error already ends with.
pub fn error_chain(error: &dyn Error) -> String {
    let mut message = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause_message = cause.to_string();
        if !message.ends_with(&cause_message) {
            message.push_str(": ");
            message.push_str(&cause_message);
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Failure(&'static str, #[source] Option<Box<Failure>>);

    #[test]
    fn error_chain_does_not_repeat_a_cause() {
        let disk = Failure("no space left", None);
        let file = Failure("cannot write a: no space left", Some(Box::new(disk)));
        let outer_error = Failure("not saved", Some(Box::new(file)));
        assert_eq!(error_chain(&outer_error), "not saved: cannot write a: no space left");
    }
}
