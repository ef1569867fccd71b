//! The plan of one simulation: a cluster, and the steps that its callers take. A seed draws its
//! plan at random, unless it runs a [script](scripts).

mod features;
pub mod scripts;
mod steps;

use std::collections::BTreeSet;

use jeton_core::level::Level;
use jeton_server::config::Timing;
use rand::Rng as _;

pub use features::{Feature, FeatureLog};
pub use steps::Step;

use crate::invariants::local_checks::FollowerFault;
use crate::node::ClusterConfig;
use crate::partial_failures::Scenario;
use crate::regions::RegionRoundTrips;
use crate::world::{chance, choose, pick};

/// The choices for the minimum number of calls under random faults. Most plans are short, because
/// a new seed tries more than a longer run does.
const OPERATIONS_MIN_CHOICES: [usize; 4] = [500, 500, 1_000, 2_000];
/// The longest latency of a message for which the timers of one data centre suffice.
const LOCAL_DELAY_MS_MAX: u64 = 20;

#[derive(Debug)]
pub struct Plan {
    pub cluster: ClusterConfig,
    /// The longest latency of a message, unless the nodes are in regions.
    pub delay_ms: u64,
    /// The level of the release with which each node starts. The default is this release.
    pub levels: Vec<Level>,
    /// The setting `leader_priority` of each node. The default is 1.
    pub priorities: Vec<u32>,
    pub steps: Vec<Step>,
}

impl Plan {
    /// Returns a plan for three voters in one data centre.
    fn new(steps: impl Into<Vec<Step>>) -> Self {
        let cluster = ClusterConfig::PLAIN;
        Self {
            cluster,
            delay_ms: 1,
            levels: Vec::new(),
            priorities: Vec::new(),
            steps: steps.into(),
        }
    }

    pub fn random() -> Self {
        Self::with_features(&Feature::draw(), pick(&OPERATIONS_MIN_CHOICES))
    }

    /// Draws everything about a plan except its features.
    fn with_features(features: &BTreeSet<Feature>, operations_min: usize) -> Self {
        let has = |feature| features.contains(&feature);
        let mut plan = Self::new(random_steps(features, operations_min));
        let scenario = plan.scenario();

        // Five voters survive two broken nodes.
        let has_two_faults = scenario.is_some_and(|scenario| scenario.second_fault.is_some());
        plan.cluster.voters = if chance(if has_two_faults { 40 } else { 20 }) { 5 } else { 3 };
        plan.cluster.has_spare_node = has(Feature::MemberChanges);
        plan.cluster.local_checks = has(Feature::LocalChecks);
        plan.cluster.has_host_names = chance(50);
        plan.cluster.treats_bases_as_large = chance(50);

        if scenario.is_none() {
            // With such jitter the check rightly warns, so it can't be judged in partial failures.
            plan.delay_ms = pick(&[1, 5, 20, 75, 150]);
        } else if chance(50) {
            plan.priorities = (0..plan.cluster.voters).map(|_| pick(&[0, 1, 2])).collect();
        }
        if plan.delay_ms > LOCAL_DELAY_MS_MAX {
            plan.cluster.timing = Timing::Regions;
        }
        if has(Feature::OlderReleases) {
            plan.start_with_older_release(features);
        }
        if has(Feature::Regions) { plan.in_regions() } else { plan }
    }

    /// Gives some voters an older release that supports `features`.
    fn start_with_older_release(&mut self, features: &BTreeSet<Feature>) {
        let level_min = if features.contains(&Feature::Outages) {
            Level::OF_INTERRUPTED_GRACE
        } else if features.contains(&Feature::LocalChecks) {
            Level::OF_LOCAL_CHECKS
        } else {
            Level(0)
        };
        let level = Level(choose(|rng| rng.random_range(level_min.0..Level::KNOWN.0)));
        let voters = self.cluster.voters;
        self.levels = (0..voters).map(|_| pick(&[level, Level::KNOWN])).collect();
        self.levels[choose(|rng| rng.random_range(0..voters))] = level;
        self.cluster.supports_redis = level >= Level::OF_KEYS;
        // Without upgrades, the older release also takes part in the last steps.
        self.cluster.upgrade_percent = pick(&[0, 50, 50]);
    }

    /// Spreads the nodes over three regions.
    fn in_regions(mut self) -> Self {
        self.cluster.timing = Timing::Regions;
        self.cluster.regions = Some(RegionRoundTrips::random());
        self
    }

    /// Returns the plan's partial failure.
    pub fn scenario(&self) -> Option<Scenario> {
        self.steps.iter().find_map(|step| match step {
            Step::PartialFailure(scenario) => Some(*scenario),
            _ => None,
        })
    }

    /// Returns the length of the simulation's ticks, to which all delays are rounded up.
    pub fn tick_ms(&self) -> u64 {
        let measures_latency = self.steps.iter().any(|step| matches!(step, Step::Latency));
        // Long ticks save much CPU time, above all in a partial failure, where nodes are mostly
        // idle.
        match (self.scenario(), self.cluster.regions) {
            _ if measures_latency => 2,
            (Some(_), Some(_)) => 10,
            (None, None) => (self.delay_ms / 5).clamp(2, 5),
            _ => 5,
        }
    }
}

/// Returns steps in which all `features` occur, and in which each pair of them can meet.
fn random_steps(features: &BTreeSet<Feature>, operations_min: usize) -> Vec<Step> {
    let has = |feature| features.contains(&feature);
    let mut steps = Vec::new();

    if has(Feature::PartialFailures) {
        steps.push(Step::PartialFailure(Scenario {
            changes_members: has(Feature::MemberChanges) && chance(50),
            has_outage: has(Feature::Outages),
            ..Scenario::random()
        }));
    }

    // The first step that changes the members uses up the spare node.
    let changes_in_outage = has(Feature::Outages) && chance(50);
    let changes_members = has(Feature::MemberChanges) && !changes_in_outage;
    steps.extend([Step::RandomFaults { operations_min, changes_members }, Step::DelayedRequests]);

    // The latencies are known only with the initial voters, equal priorities and short ticks.
    if has(Feature::Regions) && !has(Feature::MemberChanges) && !has(Feature::PartialFailures) {
        steps.push(Step::Latency);
    }
    steps.extend([Step::Visibility, Step::Durability, Step::MinorityReads]);

    if has(Feature::Outages) {
        steps.push(Step::Outage {
            spares_leader: chance(50),
            changes_members: has(Feature::MemberChanges),
        });
    }
    steps.push(Step::Replicas);
    if has(Feature::LocalChecks) {
        steps.push(Step::Revocations(FollowerFault::ALL));
    }
    steps
}
