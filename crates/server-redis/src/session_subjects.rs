//! Implements the setting `redis_subjects`, whose rules determine which subject (user) owns a Redis
//! key. The node attaches these rules to each command.

use bytes::Bytes;
use jeton_core::budget::{Budget, Work};
use jeton_core::command::{HashCommand, OwnerRule, RedisCommand, RunKeys, StringCommand};
use jeton_core::ids::TenantId;
use jeton_core::level::{self, Level};
use jeton_core::redis::KeyValue;
use jeton_core::redis::owner::{KeyRules, OwnerFinding, PathContent};
use jeton_core::reply::RedisReply;
use jeton_raft::Node;

/// The configured owner rules. A rule without a tenant applies to all tenants.
pub(crate) struct SessionSubjects(Vec<(Option<TenantId>, OwnerRule)>);

impl SessionSubjects {
    /// Parses the entries of `redis_subjects`, which must already be validated.
    pub(crate) fn new(entries: &[String]) -> Self {
        Self(entries.iter().filter_map(|entry| OwnerRule::parse(entry).ok()).collect())
    }

    pub(crate) fn rules_for(&self, tenant: &TenantId) -> Vec<OwnerRule> {
        let rules = self.0.iter().filter(|(scope, _)| scope.as_ref().is_none_or(|id| id == tenant));
        rules.map(|(_, rule)| rule.clone()).collect()
    }

    /// Returns the reply to `JETON.SUBJECTS`: the tenant's rules in the syntax of the setting.
    pub(crate) fn subjects_reply(&self, tenant: &TenantId) -> RedisReply {
        let entry = |rule: &OwnerRule| RedisReply::Text(rule.to_string().into());
        RedisReply::List(self.rules_for(tenant).iter().map(entry).collect())
    }

    /// Returns whether a rule with `names=unique` matches this key name in any tenant.
    pub(crate) fn matches_unique_name_rule(&self, name: &[u8]) -> bool {
        self.0.iter().any(|(_, rule)| rule.closes_names && name.starts_with(rule.prefix.as_bytes()))
    }

    /// Adds the tenant's `redis_subjects` rules to `run`, so that the written keys are linked to
    /// their users. Uses only what the cluster's feature level supports.
    pub(crate) fn attach_rules(&self, run: &mut RunKeys, node: &Node, tenant: &TenantId) {
        let mut rules = self.rules_for(tenant);
        if rules.is_empty() {
            return;
        }

        // If the cluster's level can't be read, assume the highest level that this node supports. A
        // wrong guess is harmless, because a cluster at a lower level refuses a command that
        // carries `redis_subjects` rules.
        let level = node.view(|rows, _| level::in_force(rows)).unwrap_or(Level::KNOWN);
        for rule in &mut rules {
            // `closes_names` is the option `names=unique`. Turn it off until all members have it.
            rule.closes_names &= level >= Level::OF_CLOSED_NAMES;
        }

        if level < Level::OF_OWNER_RULES {
            resolve_owners(run, &rules);
        } else {
            run.owner_rules = rules;
        }
    }
}

/// Finds the user named in each value that the commands write, and adds that user to `run.owners`.
/// Normally the state machine does this. During an upgrade, the node that received the commands
/// does it instead, because older members can't parse the values.
fn resolve_owners(run: &mut RunKeys, rules: &[OwnerRule]) {
    let budget = Budget::new(Work::UNLIMITED);
    for (name, value) in run.steps.iter().flat_map(written_values) {
        if let OwnerFinding::Read(PathContent::Subject(subject)) =
            KeyRules::new(rules, name).find(&value, &budget)
        {
            run.owners.push((name.clone(), subject));
        }
    }
}

/// Returns the key name and the value that a command sets, if it sets a string or hash fields.
fn written_values(step: &RedisCommand) -> Vec<(&Bytes, KeyValue)> {
    match step {
        RedisCommand::Text(StringCommand::Set(set)) => vec![(&set.name, set.value.clone().into())],
        RedisCommand::Hash(HashCommand::Set { name, pairs, .. }) => {
            vec![(name, KeyValue::Hash(pairs.iter().cloned().collect()))]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::command::RedisCommandSpec;

    use super::*;

    /// Parses a Redis command, and returns the owners that are found in the values it writes.
    fn resolved_owners(line: &[&str]) -> Vec<String> {
        let setting = SessionSubjects::new(&["passport.user".to_owned(), "userId".to_owned()]);
        let args: Vec<_> = line.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        let step = RedisCommandSpec::find(line[0]).expect("a command").parse(&args[1..], 0);
        let mut run = RunKeys { steps: vec![step.expect("valid syntax")], ..RunKeys::default() };

        resolve_owners(&mut run, &setting.rules_for(&TenantId::new("acme").expect("a good name")));
        run.owners.into_iter().map(|(_, subject)| subject.to_string()).collect()
    }

    #[test]
    fn user_is_extracted_from_a_written_web_session() {
        let session = r#"{"cookie":{"maxAge":null},"passport":{"user":"alice"}}"#;
        assert_eq!(resolved_owners(&["set", "s", session]), ["alice"]);
        assert_eq!(resolved_owners(&["set", "s", r#"{"userId":7}"#]), ["7"]);
        assert_eq!(resolved_owners(&["hset", "s", "data", session]), ["alice"]);
        assert_eq!(resolved_owners(&["hset", "s", "userId", "alice"]), ["alice"]);

        for other in ["", "alice", "{", r#"{"user":"alice"}"#, r#"{"userId":{"id":7}}"#] {
            assert!(resolved_owners(&["set", "s", other]).is_empty(), "{other}");
        }
        assert!(resolved_owners(&["get", "s"]).is_empty());
    }
}
