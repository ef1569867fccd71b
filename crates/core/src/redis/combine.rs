//! Unions, intersections and differences of sets and sorted sets.
//!
//! An intersection reads all of its smallest set, and a difference all of its first one. The other
//! sets are only probed for those members, so they may have any size.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::collection::{Member, score_of};
use super::draft::{Draft, Stop};
use super::row::KeyType;
use crate::command::{Aggregate, Combination, SortedCombination};

/// Members with their scores.
type Scores = BTreeMap<Bytes, f64>;

/// One of the combined keys.
struct Operand<'a> {
    name: &'a Bytes,
    kind: KeyType,
    weight: f64,
    len: usize,
}

impl Operand<'_> {
    fn score(&self, member: &Member) -> f64 {
        let score = if self.kind == KeyType::Set { 1.0 } else { score_of(member.number) };
        or_zero(score * self.weight)
    }
}

/// Redis counts infinity minus infinity, and infinity times zero, as zero.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

fn aggregate_scores(aggregate: Aggregate, one: f64, other: f64) -> f64 {
    match aggregate {
        Aggregate::Sum => or_zero(one + other),
        Aggregate::Min => one.min(other),
        Aggregate::Max => one.max(other),
    }
}

/// Combines plain sets. The returned scores are meaningless.
pub(super) fn combine_sets(
    keys: &mut Draft<'_>,
    names: &[Bytes],
    how: Combination,
) -> Result<Scores, Stop> {
    let mut rest = Vec::from_iter(names.iter().skip(1));
    rest.sort_unstable();
    rest.dedup();
    let mut operands = Vec::new();
    let kind = KeyType::Set;
    for name in names.first().into_iter().chain(rest) {
        operands.push(Operand { name, kind, weight: 1.0, len: keys.members(name, kind)?.len()? });
    }
    combine(keys, operands, how, Aggregate::Min)
}

/// Combines sorted sets, and sets whose members count with a score of 1.
pub(super) fn combine_sorted_sets(
    combination: &SortedCombination,
    keys: &mut Draft<'_>,
) -> Result<Scores, Stop> {
    let mut operands = Vec::new();
    for (name, weight) in &combination.weighted {
        let is_set = keys.get(name)?.is_some_and(|key| key.value.kind() == KeyType::Set);
        let kind = if is_set { KeyType::Set } else { KeyType::Sorted };
        let len = keys.members(name, kind)?.len()?;
        operands.push(Operand { name, kind, weight: *weight, len });
    }
    combine(keys, operands, combination.how, combination.aggregate)
}

fn combine(
    keys: &mut Draft<'_>,
    mut operands: Vec<Operand<'_>>,
    how: Combination,
    aggregate: Aggregate,
) -> Result<Scores, Stop> {
    if how != Combination::Difference {
        // Redis adds scores in this order, too.
        operands.sort_by_key(|operand| operand.len);
    }
    let mut all = Scores::new();
    for (nth, operand) in operands.iter().enumerate() {
        let set = keys.members(operand.name, operand.kind)?;
        if nth == 0 || how == Combination::Union {
            for member in set.all()? {
                let entry = all.entry(member.name.clone());
                let score = operand.score(member);
                entry
                    .and_modify(|old| *old = aggregate_scores(aggregate, *old, score))
                    .or_insert(score);
            }
        } else if how == Combination::Difference && operand.len < all.len() {
            for member in set.all()? {
                all.remove(&member.name);
            }
        } else {
            let mut kept = Vec::new();
            for (name, old) in all {
                match (set.get(&name)?, how == Combination::Intersection) {
                    (Some(it), true) => {
                        kept.push((name, aggregate_scores(aggregate, old, operand.score(it))))
                    }
                    (None, false) => kept.push((name, old)),
                    _ => {}
                }
            }
            all = kept.into_iter().collect();
        }
    }
    Ok(all)
}
