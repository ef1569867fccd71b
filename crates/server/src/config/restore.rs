//! Chooses the settings that outlast the loss of all disks, and applies them at a restore.

use super::{Config, Copied, SHARING, Sharing};

/// The names of the old cluster's settings, without those that the new host has set itself.
#[derive(Debug, Default)]
pub struct RestoredSettings {
    /// The settings that have their old values again.
    pub applied: Vec<String>,
    /// The settings that the operator must repeat.
    pub missing: Vec<String>,
}

impl Config {
    /// Returns a TOML line for each setting that differs from its default. One that a restore
    /// doesn't apply has an empty table in place of its value, which may be secret.
    pub(crate) fn settings_for_restore(&self) -> String {
        let defaults = Self::default();
        let mut lines = String::new();
        for &Sharing { name, copied, .. } in SHARING {
            let Some(value) = self.shown(name) else { continue };
            let is_default = defaults.shown(name).as_ref() == Some(&value);
            if copied == Copied::EvenDefault || (!is_default && copied != Copied::Outdated) {
                let value = if copied.is_at_restore() { value.as_str() } else { "{}" };
                lines.push_str(&format!("{name} = {value}\n"));
            }
        }
        lines
    }

    /// Applies the text of [`Self::settings_for_restore`], except the settings named in `own`.
    pub(crate) fn restore_settings(
        &mut self,
        text: &str,
        own: &[&str],
    ) -> Result<RestoredSettings, String> {
        let advice = "restore with the release that the cluster ran";
        let table: toml::Table =
            text.parse().map_err(|_| format!("the stored settings are not TOML: {advice}"))?;
        let mut restored = RestoredSettings::default();
        for (key, value) in table.into_iter().filter(|(key, _)| !own.contains(&key.as_str())) {
            if !Copied::of(&key).is_at_restore() || value.is_table() {
                restored.missing.push(key);
            } else if let Some(Err(error)) = self.set_toml(&key, &value) {
                return Err(format!("the stored {key} {error}: give it as a flag, or {advice}"));
            } else {
                restored.applied.push(key);
            }
        }
        Ok(restored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_applies_shared_settings_keeps_its_own_and_names_the_others() {
        let expected = Config { redis_subjects: vec!["userId".to_owned()], ..Config::default() };
        let old = Config {
            backup_keep: 3,
            backup_s3_endpoint: "https://gone.example".to_owned(),
            ..expected.clone()
        };
        let text = old.settings_for_restore();
        assert!(!text.contains("gone"), "{text}");

        let mut new = Config { backup_changes_every_s: 5, ..Config::default() };
        let text = format!("{text}data_dir = \"other\"");
        let restored = new.restore_settings(&text, &["backup_keep"]).unwrap();
        assert_eq!(new, expected);
        assert_eq!(restored.applied, ["backup_changes_every_s", "redis_subjects"]);
        assert_eq!(restored.missing, ["backup_s3_endpoint", "data_dir"]);
    }
}
