//! Writes settings as TOML text: for a joining node, and into an operator's file.

use std::ops::Range;

use toml::de::DeTable;

use super::{Config, Copied, KEYS, SHARING};

impl Config {
    /// Returns a TOML line for each setting for joining nodes that differs from its default. The
    /// joining node has none of this node's files, so entries that name one are left out.
    pub(crate) fn settings_for_joiners(&self) -> String {
        let defaults = Self::default();
        let mut lines = String::new();
        for sharing in SHARING.iter().filter(|sharing| sharing.copied.is_at_join()) {
            let value = (sharing.portable_value)(self);
            if value != (sharing.portable_value)(&defaults) {
                lines.push_str(&format!("{} = {value}\n", sharing.name));
            }
        }
        lines
    }

    /// Returns the name and the TOML value of each setting that is different in `other`.
    pub(super) fn differences_from(&self, other: &Self) -> Vec<(&'static str, String)> {
        let keys = KEYS.iter().map(|key| key.name);
        keys.filter(|key| self.shown(key) != other.shown(key))
            .filter_map(|key| Some((key, self.shown(key)?)))
            .collect()
    }
}

/// Applies the cluster's `settings` wherever `config` has the default. Ignores any setting that
/// is not meant for joining nodes.
///
/// # Errors
/// Fails if this release can't read the settings.
pub fn apply_join_settings(config: &mut Config, settings: &str) -> Result<(), String> {
    let advice = "join with the release that the cluster runs";
    let table: toml::Table =
        settings.parse().map_err(|_| format!("the cluster's settings are not TOML: {advice}"))?;
    let defaults = Config::default();
    for (key, value) in &table {
        if Copied::of(key).is_at_join()
            && config.shown(key) == defaults.shown(key)
            && let Some(Err(error)) = config.set_toml(key, value)
        {
            return Err(format!("the cluster's {key} {error}: {advice}"));
        }
    }
    Ok(())
}

/// Edits the text of a settings file so that it loads as `config`. Keeps its comments.
///
/// # Errors
/// Fails if the file is invalid, or if a `[[table]]` would have to change.
pub fn merge_settings(file_text: &str, config: &Config) -> Result<String, String> {
    let stored =
        parse(file_text).ok_or("the settings are invalid: jeton config check shows why")?;
    let mut text = file_text.to_owned();
    for (key, value) in config.differences_from(&stored) {
        text = with_setting(text, key, &value)
            .ok_or_else(|| format!("{key} can't be changed in the settings: edit the file"))?;
    }
    if parse(&text).as_ref() != Some(config) {
        return Err("a flag or variable can't be saved: write it into the settings".to_owned());
    }
    Ok(text)
}

/// Replaces or adds one setting. Returns `None` if the result would be invalid.
fn with_setting(mut text: String, key: &str, value: &str) -> Option<String> {
    if let Some(span) = find_value(&text, key) {
        text.replace_range(span, value);
    } else if text.lines().any(|line| line.trim_start().starts_with('[')) {
        // At the end of the file, the key would belong to the last table.
        text.insert_str(0, &format!("{key} = {value}\n"));
    } else {
        let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        text.push_str(&format!("{separator}{key} = {value}\n"));
    }
    parse(&text).is_some().then_some(text)
}

fn find_value(text: &str, key: &str) -> Option<Range<usize>> {
    let table = DeTable::parse(text).ok()?.into_inner();
    let (_, value) = table.iter().find(|(name, _)| *name.get_ref() == key)?;
    Some(value.span())
}

/// Parses a settings file, without checking the constraints between its settings.
pub(super) fn parse(text: &str) -> Option<Config> {
    let table: toml::Table = text.parse().ok()?;
    let mut config = Config::default();
    for (key, value) in &table {
        config.set_toml(key, value)?.ok()?;
    }
    Some(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_keeps_comments_and_tables_and_can_be_repeated() {
        for file in [
            "",
            "# No line end",
            "# Mine\nbootstrap_expect = 3 # Three\njoin = [\n  \"a:1\",\n]\n",
            "console = true\n# Limits\n[[limits]]\ntenant = \"acme\"\nper_second = 5\n",
            Config::default_file().as_str(),
        ] {
            let config = Config {
                keys_dir: "/my \"keys\"".into(),
                bootstrap_expect: 0,
                join: Vec::new(),
                ..parse(file).unwrap()
            };
            let merged = merge_settings(file, &config).unwrap();
            assert_eq!(merged.matches('#').count(), file.matches('#').count());
            assert_eq!(merge_settings(&merged, &config).unwrap(), merged);
            assert_eq!(parse(&merged), Some(config));
        }
    }

    #[test]
    fn joiner_takes_only_shared_settings_and_keeps_its_own() {
        let cluster = parse("backup_keep = 3\nheartbeat_ms = 50\ndrain_ms = 1").unwrap();
        let settings = cluster.settings_for_joiners();
        assert_eq!(settings, "backup_keep = 3\nheartbeat_ms = 50\n");

        let mut joiner = parse("backup_keep = 9").unwrap();
        apply_join_settings(&mut joiner, &format!("{settings}data_dir = \"other\"")).unwrap();
        assert_eq!(Some(joiner), parse("backup_keep = 9\nheartbeat_ms = 50"));
    }

    #[test]
    fn joiner_gets_the_oauth_settings_except_entries_with_a_local_file() {
        let portable = "subject_issuers = [{ tenant = 'a', issuer = 'https://idp' }]\n\
                        gateway_clients = [{ tenant = 'a', id = 'app', kind = 'public' }";
        let cluster = format!(
            "{portable}, {{ tenant = 'a', id = 'web', keys = '/web.json' }}]\n\
             access_token_keys = [{{ tenant = 'a', file = '/jwks.json' }}]\n\
             audit_log = '/audit.jsonl'"
        );
        let mut joiner = Config::default();
        apply_join_settings(&mut joiner, &parse(&cluster).unwrap().settings_for_joiners()).unwrap();
        assert_eq!(Some(joiner), parse(&format!("{portable}]")));
    }
}
