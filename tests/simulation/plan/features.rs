//! The features that each seed draws, and a log of those that were in effect at the same time.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::world::chance;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    Regions,
    LocalChecks,
    MemberChanges,
    OlderReleases,
    PartialFailures,
    Outages,
}

impl Feature {
    pub const ALL: [Self; 6] = [
        Self::Regions,
        Self::LocalChecks,
        Self::MemberChanges,
        Self::OlderReleases,
        Self::PartialFailures,
        Self::Outages,
    ];

    /// Draws each feature, independently of the others.
    pub fn draw() -> BTreeSet<Self> {
        Self::ALL.into_iter().filter(|feature| chance(feature.percent())).collect()
    }

    /// Returns the share of the seeds that have this feature.
    fn percent(self) -> u32 {
        match self {
            Self::Regions | Self::Outages => 50,
            _ => 33,
        }
    }
}

/// Records which features have *met*: they were in effect at the same moment.
#[derive(Default)]
pub struct FeatureLog {
    in_effect: RefCell<BTreeSet<Feature>>,
    met: RefCell<BTreeSet<[Feature; 2]>>,
}

impl FeatureLog {
    pub fn set(&self, feature: Feature, is_in_effect: bool) {
        let mut in_effect = self.in_effect.borrow_mut();
        if !is_in_effect {
            in_effect.remove(&feature);
        } else if in_effect.insert(feature) {
            let others = in_effect.iter().filter(|other| **other != feature);
            let pairs = others.map(|&other| [feature.min(other), feature.max(other)]);
            self.met.borrow_mut().extend(pairs);
        }
    }

    /// Records that `feature` is in effect while `work` runs.
    pub async fn during<T>(&self, feature: Feature, work: impl Future<Output = T>) -> T {
        self.set(feature, true);
        let result = work.await;
        self.set(feature, false);
        result
    }

    /// Returns every pair of features, and whether it has met.
    pub fn pairs(&self) -> Vec<([Feature; 2], bool)> {
        let pairs = Feature::ALL.into_iter().flat_map(|a| Feature::ALL.map(|b| [a, b]));
        let pairs = pairs.filter(|[a, b]| a < b);
        pairs.map(|pair| (pair, self.met.borrow().contains(&pair))).collect()
    }
}
