//! Commands on sorted sets. Members with the same score are in the order of their names.

use std::ops::RangeBounds as _;

use bytes::Bytes;

use super::draft::{CommandResult, Draft, KeySource, Stop, growth};
use super::hash::{fits, page};
use super::list::span;
use super::row::Sorted;
use crate::budget::{Budget, Work};
use crate::command::{RedisError, ScoreWhen, SortedCommand, SortedRange, SortedSpan};
use crate::reply::{RedisAnswer, float_text};

/// Members with their scores.
type Members<'a> = Vec<(&'a Bytes, f64)>;

/// The members that are `meant`, in their order. It pays for sorting them.
fn ranked<'a>(
    sorted: &'a Sorted,
    budget: &Budget,
    meant: impl Fn(&Bytes, f64) -> bool,
) -> Members<'a> {
    let all = sorted.iter().map(|(member, score)| (member, *score));
    let mut found: Members<'_> = all.filter(|(member, score)| meant(member, *score)).collect();
    budget.spend(Work::built(found.len()));
    // Stable, and the names are in order already.
    found.sort_by(|(_, one), (_, other)| one.total_cmp(other));
    found
}

/// The first `count` members in their order, or in reverse. It sorts only these.
fn first<'a>(sorted: &'a Sorted, count: usize, reverse: bool, budget: &Budget) -> Members<'a> {
    let order = |one: &(&Bytes, f64), other: &(&Bytes, f64)| {
        let order = one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0));
        if reverse { order.reverse() } else { order }
    };
    let mut all: Members<'_> = sorted.iter().map(|(member, score)| (member, *score)).collect();
    budget.spend(Work::visited(all.len()));
    if count < all.len() {
        all.select_nth_unstable_by(count, order);
        all.truncate(count);
    }
    budget.spend(Work::built(all.len()));
    all.sort_unstable_by(order);
    all
}

impl SortedSpan {
    /// Whether a member may be meant: ranks are only known after sorting.
    fn admits(&self, member: &Bytes, score: f64) -> bool {
        match self {
            Self::Ranks(..) => true,
            Self::Scores(from, to) => (*from, *to).contains(&score),
            Self::Names(from, to) => (from.as_ref(), to.as_ref()).contains(&member),
            Self::Nothing => false,
        }
    }

    /// The members that are meant, in their order or in reverse. Ranks then count from the other
    /// end, scores and names don't.
    fn of<'a>(&self, sorted: &'a Sorted, reverse: bool, budget: &Budget) -> Members<'a> {
        if let Self::Ranks(from, to) = self {
            let ranks = span(*from, *to, sorted.len());
            return first(sorted, ranks.end, reverse, budget).split_off(ranks.start);
        }
        let mut found = ranked(sorted, budget, |member, score| self.admits(member, score));
        if reverse {
            found.reverse();
        }
        found
    }

    /// The number of members that are meant.
    fn count(&self, sorted: &Sorted) -> usize {
        match self {
            Self::Ranks(from, to) => span(*from, *to, sorted.len()).len(),
            _ => sorted.iter().filter(|(member, score)| self.admits(member, **score)).count(),
        }
    }
}

/// The number of members before this one, if it is a member.
fn rank(sorted: &Sorted, member: &Bytes) -> Option<usize> {
    let own = sorted.get(member)?;
    let is_before = |(other, score): &(&Bytes, &f64)| {
        score.total_cmp(own).then_with(|| (*other).cmp(member)).is_lt()
    };
    Some(sorted.iter().filter(is_before).count())
}

/// Removes the members that `choose` returns, and returns them with their scores.
fn take<S: KeySource>(
    keys: &mut Draft<S>,
    name: &Bytes,
    choose: impl for<'a> FnOnce(&'a Sorted, &Budget) -> Members<'a>,
) -> Result<Vec<(Bytes, f64)>, Stop> {
    keys.delete_ended(name)?;
    let (Some(sorted), budget) = keys.all_of(name, Work::visited)? else { return Ok(Vec::new()) };
    let taken = choose(sorted, budget).into_iter().map(|(member, score)| (member.clone(), score));
    let taken: Vec<_> = taken.collect();
    keys.edit(name, 0, |sorted: &mut Sorted| {
        for (member, _) in &taken {
            sorted.remove(member);
        }
        Ok(((), !taken.is_empty()))
    })?;
    Ok(taken)
}

impl ScoreWhen {
    /// Whether a new score replaces the old one.
    fn sets(self, old: Option<f64>, new: f64) -> bool {
        match old {
            None => !self.present,
            Some(old) => !self.absent && (!self.greater || new > old) && (!self.less || new < old),
        }
    }
}

fn scored(member: &Bytes, score: f64) -> (RedisAnswer, RedisAnswer) {
    (RedisAnswer::Text(member.clone()), RedisAnswer::Float(score))
}

impl SortedCommand {
    pub(super) fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        let none = Sorted::new();
        let score = |sorted: &Sorted, member| {
            sorted.get(member).map_or(RedisAnswer::Nil, |score| RedisAnswer::Float(*score))
        };
        Ok(match self {
            Self::Count { name } => RedisAnswer::count(keys.value(name)?.unwrap_or(&none).len()),
            Self::Score { name, member } => score(keys.value(name)?.unwrap_or(&none), member),
            Self::Scores { name, members } => {
                let sorted = keys.value(name)?.unwrap_or(&none);
                RedisAnswer::List(members.iter().map(|member| score(sorted, member)).collect())
            }
            Self::Rank { name, member, reverse } => {
                let sorted = keys.all_of(name, Work::visited)?.0.unwrap_or(&none);
                match rank(sorted, member) {
                    Some(at) if *reverse => RedisAnswer::count(sorted.len() - 1 - at),
                    Some(at) => RedisAnswer::count(at),
                    None => RedisAnswer::Nil,
                }
            }
            Self::CountRange { name, span } => {
                RedisAnswer::count(span.count(keys.all_of(name, Work::visited)?.0.unwrap_or(&none)))
            }
            Self::Range(range) => {
                let (sorted, budget) = keys.all_of(&range.name, Work::visited)?;
                range.run(sorted.unwrap_or(&none), budget)
            }
            Self::Scan { name, pattern } => {
                let (sorted, budget) = keys.all_of(name, Work::visited)?;
                let fitting = |member: &Bytes, _| fits(pattern.as_ref(), member, budget);
                let found = ranked(sorted.unwrap_or(&none), budget, fitting).into_iter();
                page(found.flat_map(|(it, score)| {
                    [it.clone(), float_text(score).into()].map(RedisAnswer::Text)
                }))
            }
            Self::Add { name, pairs, when, changes } => {
                if when.present && keys.value::<Sorted>(name)?.is_none() {
                    return Ok(RedisAnswer::Int(0));
                }
                let added = growth(pairs.iter().map(|(_, member)| member));
                keys.edit(name, added, |sorted: &mut Sorted| {
                    let (mut new, mut changed) = (0, 0);
                    for (score, member) in pairs {
                        let old = sorted.get(member).copied();
                        if old == Some(*score) || !when.sets(old, *score) {
                            continue;
                        }
                        sorted.insert(member.clone(), *score);
                        changed += 1;
                        new += usize::from(old.is_none());
                    }
                    Ok((RedisAnswer::count(if *changes { changed } else { new }), changed > 0))
                })?
            }
            Self::AddTo { name, member, by, when } => {
                keys.edit(name, growth([member]), |sorted: &mut Sorted| {
                    let old = sorted.get(member).copied();
                    let new = old.unwrap_or_default() + by + 0.0;
                    if new.is_nan() {
                        return Err(RedisError::ScoreNotNumber);
                    }
                    if !when.sets(old, new) {
                        return Ok((RedisAnswer::Nil, false));
                    }
                    sorted.insert(member.clone(), new);
                    Ok((RedisAnswer::Float(new), true))
                })?
            }
            Self::Remove { name, members } => keys.edit(name, 0, |sorted: &mut Sorted| {
                let count = members.iter().filter(|it| sorted.remove(*it).is_some()).count();
                Ok((RedisAnswer::count(count), count > 0))
            })?,
            Self::RemoveRange { name, span } => {
                let gone = take(keys, name, |sorted, budget| span.of(sorted, false, budget))?;
                RedisAnswer::count(gone.len())
            }
            Self::Pop { name, count, max } => {
                let taken = take(keys, name, |sorted, budget| {
                    first(sorted, count.unwrap_or(1) as usize, *max, budget)
                })?;
                let answers = taken.iter().map(|(member, score)| scored(member, *score));
                match count {
                    Some(_) => RedisAnswer::Pairs(answers.collect()),
                    None => {
                        RedisAnswer::List(answers.flat_map(|(it, score)| [it, score]).collect())
                    }
                }
            }
        })
    }
}

impl SortedRange {
    fn run(&self, sorted: &Sorted, budget: &Budget) -> RedisAnswer {
        let mut found = self.span.of(sorted, self.reverse, budget);
        found.drain(..found.len().min(usize::try_from(self.skip).unwrap_or(usize::MAX)));
        found.truncate(self.max.map_or(usize::MAX, |max| max as usize));
        match self.with_scores {
            true => RedisAnswer::Pairs(
                found.into_iter().map(|(name, score)| scored(name, score)).collect(),
            ),
            false => RedisAnswer::texts(found.into_iter().map(|(member, _)| member)),
        }
    }
}
