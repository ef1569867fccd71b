//! Counts the outcomes of operations when their results are sent. Counting an operation takes at
//! most two atomic additions, and no lock or allocation. Failures are rare, and are counted in a
//! [`NamedCounters`].
//!
//! A *refusal* is a negative outcome under the state machine's rules, such as "not found". A
//! *failure* is an error of the call itself, such as a timeout. The API calls the responses to a
//! transaction's operations `answers`.

use std::sync::atomic::{AtomicU64, Ordering};

use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::pb::v1::refusal::Code;
use jeton_wire::pb::v1::transact_answer::Answer as PartResponse;

use super::list;
use super::page::MetricsPage;
use super::tally::NamedCounters;

/// The number of counters for each kind of operation. Counter 0 counts successes, and counter n
/// counts refusals with the code n. Higher codes share the last counter.
const COUNTERS_PER_KIND: usize = 96;
const SUCCESS_OUTCOME: usize = 0;
/// The metric labels for the outcomes of a `Rotate` operation that was not refused.
const ROTATION_OUTCOMES: [&str; 4] = ["rotated", "replayed", "adopted", "superseded"];

/// Counts of operations, by their kind and outcome.
pub struct OperationCounters {
    outcome_counters: Vec<AtomicU64>,
    /// One counter for each entry of [`ROTATION_OUTCOMES`], in the same order.
    rotations: [AtomicU64; ROTATION_OUTCOMES.len()],
    failures: NamedCounters,
}

impl Default for OperationCounters {
    fn default() -> Self {
        let outcome_counters = (0..OperationKind::ALL.len() * COUNTERS_PER_KIND)
            .map(|_| AtomicU64::default())
            .collect();
        Self { outcome_counters, rotations: Default::default(), failures: NamedCounters::default() }
    }
}

impl OperationCounters {
    /// Counts results that are sent.
    pub(crate) fn count(&self, results: &[v1::OperationResult]) {
        for response in results.iter().filter_map(|result| result.response.as_ref()) {
            self.count_one(response);
        }
    }

    /// Returns the number of operations that have succeeded or were refused by the rules.
    pub(super) fn completed(&self) -> u64 {
        self.outcome_counters.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.total()
    }

    /// Returns the counter for `outcome`, which is [`SUCCESS_OUTCOME`] or a refusal's code.
    fn counter(&self, kind: OperationKind, outcome: usize) -> &AtomicU64 {
        &self.outcome_counters
            [kind as usize * COUNTERS_PER_KIND + outcome.min(COUNTERS_PER_KIND - 1)]
    }

    fn count_one(&self, response: &Response) {
        let Some((kind, refusal)) = operation::outcome(response) else {
            if let Response::Failure(failure) = response {
                self.failures.add(&failure.reason);
            }
            return;
        };

        let outcome = match refusal {
            None => SUCCESS_OUTCOME,
            Some(refusal) => usize::try_from(refusal.code).unwrap_or(COUNTERS_PER_KIND),
        };
        self.counter(kind, outcome).fetch_add(1, Ordering::Relaxed);

        self.count_rotations_in(response);
    }

    /// Counts the outcomes of a response's rotations, including those within a transaction.
    fn count_rotations_in(&self, response: &Response) {
        match response {
            Response::Rotate(rotated) => self.count_rotation(rotated),
            Response::Transact(transacted) => {
                use v1::transact_response::Outcome;
                let answers = match &transacted.outcome {
                    Some(Outcome::Done(done)) => done.answers.as_slice(),
                    Some(Outcome::Stopped(stopped)) => stopped.answer.as_slice(),
                    Some(Outcome::Refusal(_)) | None => &[],
                };
                for answer in answers.iter().filter_map(|part| part.answer.as_ref()) {
                    if let PartResponse::Rotate(rotated) = answer {
                        self.count_rotation(rotated);
                    }
                }
            }
            _ => {}
        }
    }

    fn count_rotation(&self, rotated: &v1::RotateResponse) {
        use v1::rotate_response::Outcome;
        // The numbers are indexes into `ROTATION_OUTCOMES`.
        let index = match &rotated.outcome {
            Some(Outcome::Rotated(_)) => 0,
            Some(Outcome::Replayed(_)) => 1,
            Some(Outcome::Adopted(_)) => 2,
            Some(Outcome::Superseded(_)) => 3,
            Some(Outcome::Refusal(_)) | None => return,
        };
        self.rotations[index].fetch_add(1, Ordering::Relaxed);
    }

    /// Writes the operation counters. Success counters are always written, and refusal counters
    /// only if they are above 0.
    pub(super) fn render(&self, page: &mut MetricsPage) {
        page.write_header(&list::OPERATIONS);
        for kind in OperationKind::ALL {
            for outcome in 0..COUNTERS_PER_KIND {
                let count = self.counter(*kind, outcome).load(Ordering::Relaxed);
                if count > 0 || outcome == SUCCESS_OUTCOME {
                    page.write_sample(
                        &list::OPERATIONS,
                        &[kind.label(), &outcome_name(outcome)],
                        count,
                    );
                }
            }
        }

        let counts = self.rotations.iter().map(|count| count.load(Ordering::Relaxed));
        page.write_labeled(&list::ROTATIONS, ROTATION_OUTCOMES.into_iter().zip(counts));
        self.failures.render(page, &list::FAILURES);
    }
}

/// Returns the label for an outcome, such as `revoked` for `CODE_REVOKED`.
fn outcome_name(outcome: usize) -> String {
    if outcome == SUCCESS_OUTCOME {
        return "ok".to_owned();
    }
    let code = i32::try_from(outcome).ok().and_then(|code| Code::try_from(code).ok());
    match code {
        Some(code) => code.as_str_name().trim_start_matches("CODE_").to_ascii_lowercase(),
        None => "other".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(response: Response) -> v1::OperationResult {
        v1::OperationResult { tag: 1, response: Some(response) }
    }

    #[test]
    fn responses_are_counted_by_kind_and_outcome() {
        let operations = OperationCounters::default();
        let revoked_refusal = v1::Refusal { code: Code::Revoked.into(), ..v1::Refusal::default() };
        let unknown_refusal = v1::Refusal { code: 9_999, ..v1::Refusal::default() };
        let rotate = |outcome| {
            result(Response::Rotate(v1::RotateResponse {
                position: 1,
                outcome: Some(outcome),
                ..Default::default()
            }))
        };
        use v1::rotate_response::Outcome;
        let failure = v1::Failure { reason: "NOT_PROPOSED".to_owned(), ..v1::Failure::default() };

        operations.count(&[
            rotate(Outcome::Rotated(v1::IssuedToken::default())),
            rotate(Outcome::Rotated(v1::IssuedToken::default())),
            rotate(Outcome::Replayed(v1::ReplayedToken::default())),
            rotate(Outcome::Refusal(revoked_refusal.clone())),
            result(Response::Touch(v1::TouchResponse {
                position: 1,
                refusal: Some(unknown_refusal),
            })),
            result(Response::Failure(failure)),
        ]);

        let mut page = MetricsPage::default();
        operations.render(&mut page);
        let text = page.into_text();
        for line in [
            "jeton_operations_total{operation=\"rotate\",outcome=\"ok\"} 3",
            "jeton_operations_total{operation=\"rotate\",outcome=\"revoked\"} 1",
            "jeton_operations_total{operation=\"touch\",outcome=\"ok\"} 0",
            "jeton_operations_total{operation=\"touch\",outcome=\"other\"} 1",
            "jeton_rotations_total{outcome=\"rotated\"} 2",
            "jeton_rotations_total{outcome=\"replayed\"} 1",
            "jeton_rotations_total{outcome=\"superseded\"} 0",
            "jeton_failures_total{reason=\"NOT_PROPOSED\"} 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn every_refusal_code_has_a_counter() {
        let highest_code = (0..).take_while(|code| Code::try_from(*code).is_ok()).last();
        assert!(
            highest_code.is_some_and(|code| (code as usize) < COUNTERS_PER_KIND - 1),
            "{highest_code:?}"
        );
    }
}
