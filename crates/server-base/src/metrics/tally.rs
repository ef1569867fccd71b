//! Named counters behind a mutex, for rare occurrences such as failures and security events.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::list::Metric;
use super::page::MetricsPage;

/// The maximum number of distinct names. Further names share one counter, to bound the number of
/// series.
const NAMES_MAX: usize = 64;
/// The label for all names beyond [`NAMES_MAX`].
const OVERFLOW_LABEL: &str = "other";

/// Counters by name. The names come from the program, never from callers.
#[derive(Debug, Default)]
pub struct NamedCounters(Mutex<BTreeMap<String, u64>>);

impl NamedCounters {
    /// Initializes the named counters to 0. Otherwise a series would first appear with the value 1,
    /// and a Prometheus alert would miss that first increase.
    pub fn register(&self, names: &[&str]) {
        let mut counts = self.0.lock();
        for name in names {
            counts.entry((*name).to_owned()).or_default();
        }
    }

    pub fn add(&self, name: &str) {
        let mut counts = self.0.lock();
        if let Some(count) = counts.get_mut(name) {
            *count += 1;
            return;
        }

        let name = if counts.len() < NAMES_MAX { name } else { OVERFLOW_LABEL };
        *counts.entry(name.to_owned()).or_default() += 1;
    }

    /// The sum of all counts.
    pub(crate) fn total(&self) -> u64 {
        self.0.lock().values().sum()
    }

    /// Writes all counts as samples of `metric`. The name is its only label.
    pub(crate) fn render(&self, page: &mut MetricsPage, metric: &Metric) {
        page.write_labeled(metric, self.0.lock().iter());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_excess_of_the_limit_are_counted_together_as_other() {
        let tally = NamedCounters::default();
        for number in 0..2 * NAMES_MAX {
            tally.add(&format!("name{number}"));
        }
        tally.add("name0");

        let counts = tally.0.lock();
        assert_eq!(counts["name0"], 2);
        assert_eq!(counts[OVERFLOW_LABEL], NAMES_MAX as u64);
        assert_eq!(counts.len(), NAMES_MAX + 1);
    }
}
