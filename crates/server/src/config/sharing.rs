//! What a setting declares about other nodes: whether they get its value, and whether members
//! compare it. Joining, comparing and restoring all follow from that.

use jeton_core::ids::millis;
use jeton_server_base::metrics::shared_settings::SharedSettings;
use sha2::{Digest as _, Sha256};

use super::{Config, SHARING};

/// The declaration of one setting.
pub(super) struct Sharing {
    pub(super) name: &'static str,
    pub(super) copied: Copied,
    pub(super) compared: Compared,
    /// Returns the value as TOML, without the entries that name a local file.
    pub(super) portable_value: fn(&Config) -> String,
    /// Returns the entries of a list, without their local paths.
    pub(super) entries: fn(&Config) -> Vec<String>,
}

/// Whether a new node gets a setting from its cluster. A setting that can run a command must not
/// be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copied {
    /// The setting belongs to its host. A restore names it, so that the operator can repeat it.
    Never,
    /// Nobody should repeat the setting in a new cluster, so a restore doesn't even name it.
    Outdated,
    /// A joining node gets it. A restore only names it, because it may not fit the new site, or
    /// may hold credentials that were withdrawn.
    AtJoin,
    /// A joining node and a restored one get it.
    Always,
    /// Like `Always`, but a restored node also gets the default, because `jeton init` has another.
    EvenDefault,
}

impl Copied {
    pub(super) const fn is_at_join(self) -> bool {
        matches!(self, Self::AtJoin) || self.is_at_restore()
    }

    pub(super) const fn is_at_restore(self) -> bool {
        matches!(self, Self::Always | Self::EvenDefault)
    }

    /// Returns the declaration of the setting `name`. One of a newer release is never copied.
    pub(super) fn of(name: &str) -> Self {
        let declaration = SHARING.iter().find(|sharing| sharing.name == name);
        declaration.map_or(Self::Never, |sharing| sharing.copied)
    }
}

/// What the members report of a setting, so that a difference shows as `settings_differ`. Every
/// identity can read that text, and its format must stay the same in all releases.
#[derive(Clone, Copy)]
pub(super) enum Compared {
    /// Members may differ, or another setting's text covers this one.
    No,
    /// The value itself.
    Value,
    /// A hash of the list's entries, whatever their order and their local paths.
    Entries,
    /// The result of this function.
    By(fn(&Config) -> String),
}

impl Config {
    /// Returns the values that this node reports to the other members for comparison.
    pub(crate) fn shared_settings(&self) -> SharedSettings {
        let values = SHARING.iter().filter_map(|sharing| {
            let value = match sharing.compared {
                Compared::No => return None,
                Compared::Value => self.shown(sharing.name)?,
                Compared::Entries => list_fingerprint((sharing.entries)(self)),
                Compared::By(describe) => describe(self),
            };
            Some((sharing.name.to_owned(), value))
        });
        SharedSettings { values: values.collect() }
    }
}

/// Describes the timers that result from `timing` and the three settings after it.
pub(super) fn timers(config: &Config) -> String {
    let timers = config.timers();
    let [heartbeat, election_min, election_max] =
        [timers.heartbeat, timers.election_min, timers.election_max].map(millis);
    format!("{heartbeat}/{election_min}/{election_max} ms")
}

pub(super) fn backup_place(config: &Config) -> String {
    fingerprint(config.backup_to.trim_end_matches('/'))
}

/// Each host has its own file, but a node without one audits nothing.
pub(super) fn has_audit_log(config: &Config) -> String {
    if config.audit_log.as_os_str().is_empty() { "empty" } else { "set" }.to_owned()
}

/// Returns the fingerprint of a list, whatever the order of its entries.
fn list_fingerprint(mut entries: Vec<String>) -> String {
    entries.sort();
    fingerprint(&entries.join("\n"))
}

/// Returns a short hash in place of a value that may be long, or may name hosts and tenants.
fn fingerprint(value: &str) -> String {
    if value.is_empty() {
        return "empty".to_owned();
    }
    let hash = Sha256::digest(value);
    format!("hash {:08x}", u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::setup::parse;

    fn reported(settings: &str, name: &str) -> String {
        parse(settings).unwrap().shared_settings().values[name].clone()
    }

    #[test]
    fn values_that_release_0_4_reports_keep_their_form() {
        let settings = "backup_to = 's3://b/f/'\nreceiver_hosts = ['b', 'a']\nheartbeat_ms = 50";
        for (name, expected) in [
            ("access_control", "false"),
            ("backup_changes_every_s", "0"),
            ("backup_to", "hash b05cb29f"),
            ("receiver_hosts", "hash 7e18f737"),
            ("redis_subjects", "empty"),
            ("timing", "50/250/400 ms"),
        ] {
            assert_eq!(reported(settings, name), expected, "{name}");
        }
    }

    #[test]
    fn members_may_keep_their_files_in_different_places() {
        for (name, settings) in [
            ("audit_log", "audit_log = 'PATH'"),
            ("access_token_keys", "access_token_keys = [{ tenant = 'a', file = 'PATH' }]"),
            ("gateway_clients", "gateway_clients = [{ tenant = 'a', id = 'b', keys = 'PATH' }]"),
        ] {
            let [here, there] =
                ["/here", "/there"].map(|path| reported(&settings.replace("PATH", path), name));
            assert_eq!(here, there, "{name}");
            assert_ne!(here, reported("", name), "{name}");
        }
    }

    #[test]
    fn key_commands_are_never_copied() {
        assert_eq!(Copied::of("encryption_keys"), Copied::Never);
    }

    #[test]
    fn manual_lists_each_compared_setting() {
        let page = include_str!("../../../../docs/reference/health.md");
        for name in Config::default().shared_settings().values.keys() {
            assert!(page.contains(&format!("\n| `{name}`")), "health.md lacks {name}");
        }
    }
}
