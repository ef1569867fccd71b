//! The Raft timers. `timing` selects a preset for all three, and each can be overridden.

use std::time::Duration;

use jeton_raft::Timers;

use super::Config;
use super::check::Faults;
use super::setting::words;
use jeton_core::ids::millis;

/// How far apart the nodes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Timing {
    /// All nodes are in one region.
    #[default]
    Local,
    /// Nodes are in several regions: round trips of up to 200 ms.
    Regions,
}

impl Timing {
    pub(super) fn timers(self) -> Timers {
        match self {
            Self::Local => Timers::LOCAL,
            Self::Regions => Timers::REGIONS,
        }
    }
}

words!(Timing: "local" = Local, "regions" = Regions);

impl Config {
    /// Returns the effective timers: the `timing` preset with any overrides.
    pub(crate) fn timers(&self) -> Timers {
        let Timers { heartbeat, election_min, election_max } = self.timing.timers();
        let chosen = |set: Option<u64>, given| set.map_or(given, Duration::from_millis);
        Timers {
            heartbeat: chosen(self.heartbeat_ms, heartbeat),
            election_min: chosen(self.election_min_ms, election_min),
            election_max: chosen(self.election_max_ms, election_max),
        }
    }

    /// Fills in unset timers from the `timing` preset.
    pub(super) fn with_timers_set(mut self) -> Self {
        let Timers { heartbeat, election_min, election_max } = self.timers();
        self.heartbeat_ms = Some(millis(heartbeat));
        self.election_min_ms = Some(millis(election_min));
        self.election_max_ms = Some(millis(election_max));
        self
    }

    pub(super) fn check_timers(&self, faults: &mut Faults) {
        let Timers { heartbeat, election_min, election_max } = self.timers();
        let heartbeat = millis(heartbeat);
        let election_min = millis(election_min);
        let election_max = millis(election_max);
        // Tells the operator when a value comes from the preset.
        let source = |set: Option<u64>| match set {
            Some(_) => String::new(),
            None => format!(" (as timing = \"{}\" has it)", self.timing),
        };
        faults.range("heartbeat_ms", heartbeat, 10, 10_000);
        let min = heartbeat.saturating_mul(3);
        if election_min < min {
            let source = source(self.election_min_ms);
            let problem =
                format!("is {election_min}{source}: it must be at least three heartbeats, {min}");
            faults.add("election_min_ms", problem);
        }
        if election_max <= election_min {
            let problem = format!(
                "is {election_max}{}: it must be above election_min_ms, {election_min}{}",
                source(self.election_max_ms),
                source(self.election_min_ms)
            );
            faults.add("election_max_ms", problem);
        }
        faults.range("election_max_ms", election_max, 0, 600_000);
    }

    /// Returns a warning for each timer that is set below the multi-region preset.
    pub(crate) fn impatient_timers(&self) -> Vec<String> {
        if self.timing == Timing::Local {
            return Vec::new();
        }
        let needed = Self { timing: self.timing, ..Self::default() }.with_timers_set();
        let timers = [
            ("heartbeat_ms", self.heartbeat_ms, needed.heartbeat_ms),
            ("election_min_ms", self.election_min_ms, needed.election_min_ms),
            ("election_max_ms", self.election_max_ms, needed.election_max_ms),
        ];
        let too_short = timers.into_iter().filter_map(|(key, set, needed)| {
            let set = set?;
            let needed = needed?;
            (set < needed).then(|| {
                format!(
                    "{key} is set to {set} and wins over timing = \"{}\", which has {needed}: \
                     remove {key} unless round trips are short",
                    self.timing
                )
            })
        });
        too_short.collect()
    }
}
