//! The Raft timers: the heartbeat interval, and the minimum and maximum election timeout. The
//! setting `timing` selects a preset, and each timer can be overridden.

use std::time::Duration;

use jeton_raft::Timers;

use super::Config;
use super::check::ValidationErrors;
use super::setting::keyword_enum;
use jeton_core::ids::millis;

/// A preset for the Raft timers, chosen by the network distance between the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Timing {
    /// All nodes are in one region.
    #[default]
    Local,
    /// Nodes are in several regions: round trips of up to 200 ms.
    Regions,
}

impl Timing {
    /// Returns the timers of this preset.
    #[must_use]
    pub fn timers(self) -> Timers {
        match self {
            Self::Local => Timers::LOCAL,
            Self::Regions => Timers::REGIONS,
        }
    }
}

keyword_enum!(Timing: "local" = Local, "regions" = Regions);

impl Config {
    /// Returns the effective timers: the `timing` preset with any overrides.
    pub(crate) fn timers(&self) -> Timers {
        let Timers { heartbeat, election_min, election_max } = self.timing.timers();
        let configured_or_preset =
            |configured: Option<u64>, preset| configured.map_or(preset, Duration::from_millis);
        Timers {
            heartbeat: configured_or_preset(self.heartbeat_ms, heartbeat),
            election_min: configured_or_preset(self.election_min_ms, election_min),
            election_max: configured_or_preset(self.election_max_ms, election_max),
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

    pub(super) fn check_timers(&self, errors: &mut ValidationErrors) {
        let Timers { heartbeat, election_min, election_max } = self.timers();
        let heartbeat = millis(heartbeat);
        let election_min = millis(election_min);
        let election_max = millis(election_max);

        // Returns a note for error messages if a timer's value comes from the `timing` preset
        // instead of its own setting.
        let describe_source = |configured: Option<u64>| match configured {
            Some(_) => String::new(),
            None => format!(" (from timing = \"{}\")", self.timing),
        };

        errors.check_range("heartbeat_ms", heartbeat, 10, 10_000);
        let three_heartbeats = heartbeat.saturating_mul(3);
        if election_min < three_heartbeats {
            let source = describe_source(self.election_min_ms);
            let problem = format!(
                "is {election_min}{source}: it must be at least three heartbeats, \
                 {three_heartbeats}"
            );
            errors.add("election_min_ms", problem);
        }

        if election_max <= election_min {
            let problem = format!(
                "is {election_max}{}: it must be above election_min_ms, {election_min}{}",
                describe_source(self.election_max_ms),
                describe_source(self.election_min_ms)
            );
            errors.add("election_max_ms", problem);
        }
        errors.check_range("election_max_ms", election_max, 0, 600_000);
    }

    /// Returns a warning for each Raft timer that is configured to be shorter than in the
    /// multi-region preset.
    pub(crate) fn short_timer_warnings(&self) -> Vec<String> {
        if self.timing == Timing::Local {
            return Vec::new();
        }

        let preset = Self { timing: self.timing, ..Self::default() }.with_timers_set();
        let timers = [
            ("heartbeat_ms", self.heartbeat_ms, preset.heartbeat_ms),
            ("election_min_ms", self.election_min_ms, preset.election_min_ms),
            ("election_max_ms", self.election_max_ms, preset.election_max_ms),
        ];

        let mut warnings = Vec::new();
        for (key, configured, preset) in timers {
            if let (Some(configured), Some(preset)) = (configured, preset)
                && configured < preset
            {
                warnings.push(format!(
                    "{key} is set to {configured} and wins over timing = \"{}\", which has \
                     {preset}: remove {key} unless round trips are short",
                    self.timing
                ));
            }
        }
        warnings
    }
}
