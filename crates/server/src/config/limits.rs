//! How much an identity, or a tenant, may ask of a node, as it is configured.

use jeton_server_base::limits::{Limit, Limited};
use toml::{Table, Value};

use super::setting::{Entry, SettingError};

/// Stands for everybody who has no entry of its own.
const EVERY: &str = "*";

impl Entry for Limit {
    const WANT: &'static str = "an array of tables { identity, per_second, in_flight, \
                                connections } or { tenant, per_second, in_flight }, with \"*\" \
                                for each that has none of its own";

    fn from_table(place: usize, table: &Table) -> Result<Self, SettingError> {
        let wrong = |what: &str| {
            let found = format!("one whose entry {place} {what}");
            SettingError { want: Self::WANT, found }
        };
        let name = |value: &Value| match value.as_str() {
            None | Some("") => Err(wrong("names nobody")),
            Some(name) => Ok(Some(name.to_owned()).filter(|name| name != EVERY)),
        };
        let number = |value: &Value| {
            let number = value.as_integer().and_then(|number| u32::try_from(number).ok());
            let number = number.filter(|number| *number > 0);
            number.ok_or_else(|| wrong("has a limit that is no whole number from 1")).map(Some)
        };
        let (mut of, mut limit) = (None, (None, None, None));
        for (key, value) in table {
            match key.as_str() {
                "identity" | "tenant" if of.is_some() => {
                    return Err(wrong("names both an identity and a tenant: write two entries"));
                }
                "identity" => of = Some(Limited::Identity(name(value)?)),
                "tenant" => of = Some(Limited::Tenant(name(value)?)),
                "per_second" => limit.0 = number(value)?,
                "in_flight" => limit.1 = number(value)?,
                "connections" => limit.2 = number(value)?,
                _ => return Err(wrong("has another key")),
            }
        }
        let (per_second, in_flight, connections) = limit;
        match of {
            None => Err(wrong("names nobody")),
            Some(Limited::Tenant(_)) if connections.is_some() => {
                Err(wrong("limits the connections of a tenant: that works for identities only"))
            }
            Some(_) if limit == (None, None, None) => Err(wrong("sets no limit")),
            Some(of) => Ok(Self { of, per_second, in_flight, connections }),
        }
    }

    fn to_toml(&self) -> String {
        let (kind, name) = match &self.of {
            Limited::Identity(name) => ("identity", name),
            Limited::Tenant(name) => ("tenant", name),
        };
        let name = Value::String(name.as_deref().unwrap_or(EVERY).to_owned());
        let limits = [
            ("per_second", self.per_second),
            ("in_flight", self.in_flight),
            ("connections", self.connections),
        ];
        let set =
            limits.iter().filter_map(|(key, value)| value.map(|it| format!(", {key} = {it}")));
        format!("{{ {kind} = {name}{} }}", set.collect::<String>())
    }
}

/// What is wrong with them, for [`super::Config::check`].
pub(super) fn problems(all: &[Limit]) -> impl Iterator<Item = String> {
    all.iter().enumerate().filter_map(|(place, limit)| {
        let twice = all[..place].iter().any(|earlier| earlier.of == limit.of);
        let entry = place + 1;
        twice.then(|| format!("entry {entry} has the same name as an earlier one: merge them"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Setting;

    #[test]
    fn what_is_written_is_read_again() {
        let text = "[{ identity = \"*\", per_second = 500, in_flight = 64, connections = 8 }, \
                    { tenant = \"a b\", in_flight = 9 }]";
        let limits = Vec::<Limit>::from_text(text).expect("good");
        assert_eq!(limits[0].of, Limited::Identity(None));
        assert_eq!(limits[1].of, Limited::Tenant(Some("a b".to_owned())));
        assert_eq!(Setting::to_toml(&limits), text);
        assert_eq!(problems(&limits).count(), 0);
        let twice = [limits.clone(), limits].concat();
        assert_eq!(problems(&twice).count(), 2);
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (entry, words) in [
            ("{ per_second = 5 }", "names nobody"),
            ("{ identity = \"\", per_second = 5 }", "names nobody"),
            ("{ identity = \"web\" }", "sets no limit"),
            ("{ identity = \"web\", per_second = 0 }", "no whole number from 1"),
            ("{ identity = \"web\", per_second = \"5\" }", "no whole number from 1"),
            ("{ identity = \"web\", tenant = \"a\", per_second = 5 }", "write two entries"),
            ("{ tenant = \"a\", connections = 5 }", "for identities only"),
            ("{ tenant = \"a\", rate = 5 }", "another key"),
        ] {
            let error = Vec::<Limit>::from_text(&format!("[{entry}]")).expect_err(entry);
            assert!(error.to_string().contains(words), "{entry}: {error}");
        }
    }
}
