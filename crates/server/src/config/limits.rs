//! Parses `limits`: the rate and concurrency limits of identities and tenants.

use std::num::NonZeroU32;

use jeton_server_base::limits::{Limit, LimitTarget};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::Value;

use super::setting::{Entry, Text};

/// Matches every identity or tenant that has no entry of its own.
const WILDCARD: &str = "*";

/// One table of the setting `limits`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitFields {
    identity: Option<Text>,
    tenant: Option<Text>,
    per_second: Option<Count>,
    in_flight: Option<Count>,
    connections: Option<Count>,
}

/// A positive limit. This wrapper replaces serde's parse error with one that states the valid
/// range.
struct Count(NonZeroU32);

impl<'de> Deserialize<'de> for Count {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let count = NonZeroU32::deserialize(deserializer);
        count.map(Self).map_err(|_| D::Error::custom("not a whole number from 1 to 4294967295"))
    }
}

impl Entry for Limit {
    const EXPECTED: &'static str = "an array of tables { identity, per_second, in_flight, \
                                connections } or { tenant, per_second, in_flight }, with \"*\" \
                                for each that has none of its own";

    type Fields = LimitFields;

    fn from_fields(fields: LimitFields) -> Result<Self, String> {
        // `LimitTarget` represents the wildcard as `None`.
        let unless_wildcard = |name: String| (name != WILDCARD).then_some(name);
        let target = match (fields.identity, fields.tenant) {
            (Some(name), None) => {
                LimitTarget::Identity(unless_wildcard(name.non_empty("identity")?))
            }
            (None, Some(name)) => LimitTarget::Tenant(unless_wildcard(name.non_empty("tenant")?)),
            (None, None) => return Err("has neither an identity nor a tenant".into()),
            (Some(_), Some(_)) => {
                return Err("names both an identity and a tenant: write two entries".into());
            }
        };

        let per_second = fields.per_second.map(|count| count.0.get());
        let in_flight = fields.in_flight.map(|count| count.0.get());
        let connections = fields.connections.map(|count| count.0.get());

        if matches!(target, LimitTarget::Tenant(_)) && connections.is_some() {
            return Err("limits the connections of a tenant: that works for identities only".into());
        }
        if per_second.is_none() && in_flight.is_none() && connections.is_none() {
            return Err("sets no limit".into());
        }
        Ok(Self { target, per_second, in_flight, connections })
    }

    fn to_toml(&self) -> String {
        let (kind, name) = match &self.target {
            LimitTarget::Identity(name) => ("identity", name),
            LimitTarget::Tenant(name) => ("tenant", name),
        };
        let name = Value::String(name.as_deref().unwrap_or(WILDCARD).to_owned());

        let limits = [
            ("per_second", self.per_second),
            ("in_flight", self.in_flight),
            ("connections", self.connections),
        ];
        let pairs = limits
            .iter()
            .filter_map(|(key, value)| value.map(|limit| format!(", {key} = {limit}")));
        format!("{{ {kind} = {name}{} }}", pairs.collect::<String>())
    }
}

/// Reports duplicate entries for [`super::Config::check`].
pub(super) fn validation_errors(limits: &[Limit]) -> impl Iterator<Item = String> {
    limits.iter().enumerate().filter_map(|(index, limit)| {
        let is_duplicate = limits[..index].iter().any(|earlier| earlier.target == limit.target);
        let entry = index + 1;
        is_duplicate
            .then(|| format!("entry {entry} has the same name as an earlier one: merge them"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Setting;

    #[test]
    fn limits_round_trip_through_toml() {
        let text = "[{ identity = \"*\", per_second = 500, in_flight = 64, connections = 8 }, \
                    { tenant = \"a b\", in_flight = 9 }]";
        let limits = Vec::<Limit>::from_text(text).expect("valid limits");
        assert_eq!(limits[0].target, LimitTarget::Identity(None));
        assert_eq!(limits[1].target, LimitTarget::Tenant(Some("a b".to_owned())));
        assert_eq!(Setting::to_toml(&limits), text);
        assert_eq!(validation_errors(&limits).count(), 0);

        let duplicated_limits = [limits.clone(), limits].concat();
        assert_eq!(validation_errors(&duplicated_limits).count(), 2);
    }

    #[test]
    fn invalid_limits_are_reported() {
        for (entry, expected) in [
            ("{ per_second = 5 }", "neither an identity nor a tenant"),
            ("{ identity = \"\", per_second = 5 }", "an empty identity"),
            ("{ identity = \"web\" }", "sets no limit"),
            ("{ identity = \"web\", per_second = 0 }", "not a whole number from 1"),
            ("{ identity = \"web\", per_second = \"5\" }", "not a whole number from 1"),
            ("{ identity = \"web\", tenant = \"a\", per_second = 5 }", "write two entries"),
            ("{ tenant = \"a\", connections = 5 }", "for identities only"),
            ("{ tenant = \"a\", rate = 5 }", "unknown field `rate`"),
        ] {
            let error = Vec::<Limit>::from_text(&format!("[{entry}]")).expect_err(entry);
            assert!(error.to_string().contains(expected), "{entry}: {error}");
        }
    }
}
