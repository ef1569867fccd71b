//! The timers of consensus: a setting gives all three, and one that is set by itself wins.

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
    /// The timers that are set, and the others as `timing` has them.
    pub(crate) fn timers(&self) -> Timers {
        let Timers { heartbeat, election_min, election_max } = self.timing.timers();
        let chosen = |set: Option<u64>, given| set.map_or(given, Duration::from_millis);
        Timers {
            heartbeat: chosen(self.heartbeat_ms, heartbeat),
            election_min: chosen(self.election_min_ms, election_min),
            election_max: chosen(self.election_max_ms, election_max),
        }
    }

    /// The same with all three set: what the default file shows.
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
        // Where a value comes from that nobody has written down.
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

    /// Timers that are set to less than the distance between the nodes needs, in words.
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
