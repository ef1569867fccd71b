//! Commands on sorted sets. Members with the same score are in the order of their names.

use std::ops::{Bound, Range, RangeBounds as _};

use bytes::Bytes;

use super::collection::{Member, Members, decode_score, encode_score};
use super::combine::combine_sorted_sets;
use super::draft::{CommandAbort, CommandResult, Draft, RunnableCommand};
use super::hash::{reply_for_each, scan_reply};
use super::list::resolve_range;
use super::row::KeyType::Sorted;
use super::row::KeyValue;
use crate::command::{MemberScan, RedisError, ScoreWhen, SortedCommand, SortedRange, SortedSpan};
use crate::reply::{RedisAnswer, format_float};

/// Members with their scores.
type ScoredMembers = Vec<(Bytes, f64)>;

/// The members that a range selects, in ascending score order.
enum SelectedMembers {
    Ranks(Range<usize>),
    /// The result of selecting a range of member names in a sorted set whose scores differ. Such
    /// members need not be adjacent in score order, so they are listed individually.
    Scattered(ScoredMembers),
}

fn members_at_ranks(
    sorted: &Members<'_>,
    ranks: Range<usize>,
) -> Result<ScoredMembers, CommandAbort> {
    Ok(sorted
        .ranked(ranks)?
        .iter()
        .map(|member| (member.name.clone(), decode_score(member.order)))
        .collect())
}

/// Converts two score or name bounds to a range of ranks. `rank(value, inclusive)` must return the
/// number of members below `value`, plus the members equal to it if `inclusive` is set.
fn ranks_between<T>(
    (from, to): (&Bound<T>, &Bound<T>),
    len: usize,
    rank: impl Fn(&T, bool) -> Result<usize, CommandAbort>,
) -> Result<Range<usize>, CommandAbort> {
    let bound_rank = |bound: &Bound<T>, is_end: bool| match bound {
        Bound::Included(value) => rank(value, is_end),
        Bound::Excluded(value) => rank(value, !is_end),
        Bound::Unbounded => Ok(if is_end { len } else { 0 }),
    };
    let start = bound_rank(from, false)?;
    Ok(start..bound_rank(to, true)?.max(start))
}

/// Converts a range that counts from the end of `len` members into a range that counts from the
/// start, if `reverse` is set. Otherwise returns `indexes` unchanged.
fn mirrored(indexes: Range<usize>, len: usize, reverse: bool) -> Range<usize> {
    if reverse { len - indexes.end..len - indexes.start } else { indexes }
}

/// Selects the members of a sorted set within `bounds`. If `reverse` is set, a range of ranks
/// counts from the highest score. Ranges of scores or names ignore `reverse`.
fn select(
    bounds: &SortedSpan,
    sorted: &Members<'_>,
    reverse: bool,
) -> Result<SelectedMembers, CommandAbort> {
    let len = sorted.len()?;
    Ok(SelectedMembers::Ranks(match bounds {
        SortedSpan::Nothing => 0..0,
        SortedSpan::Ranks(from, to) => mirrored(resolve_range(*from, *to, len), len, reverse),
        SortedSpan::Scores(from, to) => ranks_between((from, to), len, |score, inclusive| {
            sorted.rank(encode_score(*score).saturating_add(inclusive.into()), b"")
        })?,
        SortedSpan::Names(from, to) => {
            // The tree is only sorted by name if all scores are equal. Otherwise filter all
            // members.
            let Some((order, _)) = sorted.order_bounds()?.filter(|(low, high)| low == high) else {
                let mut all = members_at_ranks(sorted, 0..len)?;
                all.retain(|(name, _)| (from.as_ref(), to.as_ref()).contains(&name));
                return Ok(SelectedMembers::Scattered(all));
            };
            ranks_between((from, to), len, |name, inclusive| {
                Ok(sorted.rank(order, name)? + usize::from(inclusive && sorted.has(name)?))
            })?
        }
    }))
}

impl SelectedMembers {
    fn len(&self) -> usize {
        match self {
            Self::Ranks(ranks) => ranks.len(),
            Self::Scattered(members) => members.len(),
        }
    }

    /// Skips `skip` selected members from one end, and returns up to `max` of the rest.
    fn read(
        &self,
        sorted: &Members<'_>,
        (skip, max): (u64, u64),
        reverse: bool,
    ) -> Result<ScoredMembers, CommandAbort> {
        let [from, to] = [skip, skip.saturating_add(max)].map(|at| self.len().min(at as usize));
        let part = mirrored(from..to, self.len(), reverse);
        let mut selected = match self {
            Self::Ranks(ranks) => {
                members_at_ranks(sorted, ranks.start + part.start..ranks.start + part.end)?
            }
            Self::Scattered(members) => members[part].to_vec(),
        };

        if reverse {
            selected.reverse();
        }
        Ok(selected)
    }

    fn remove(&self, sorted: &mut Members<'_>) -> Result<usize, CommandAbort> {
        let len = sorted.len()?;
        // If more than half of the members are removed, it is cheaper to rebuild the sorted set
        // from the remaining members.
        if let Self::Ranks(removed) = self
            && 2 * removed.len() > len
        {
            let retained = [
                members_at_ranks(sorted, 0..removed.start)?,
                members_at_ranks(sorted, removed.end..len)?,
            ];
            sorted.replace(retained.into_iter().flatten().map(Member::scored).collect());
            return Ok(removed.len());
        }

        let removed = self.read(sorted, (0, u64::MAX), false)?;
        sorted.remove_all(removed.iter().map(|(name, _)| name))
    }
}

/// Returns whether a new score replaces the old one.
fn replaces_score(when: ScoreWhen, old: Option<f64>, new: f64) -> bool {
    match old {
        None => !when.present,
        Some(old) => !when.absent && (!when.greater || new > old) && (!when.less || new < old),
    }
}

fn pair_reply((member, score): (Bytes, f64)) -> [RedisAnswer; 2] {
    [RedisAnswer::Text(member), RedisAnswer::Float(score)]
}

fn members_reply(members: ScoredMembers, with_scores: bool) -> RedisAnswer {
    if with_scores {
        RedisAnswer::Pairs(members.into_iter().map(|member| pair_reply(member).into()).collect())
    } else {
        RedisAnswer::texts(members.iter().map(|(member, _)| member))
    }
}

fn score_reply(sorted: &Members<'_>, member: &[u8]) -> CommandResult {
    Ok(sorted.score(member)?.map_or(RedisAnswer::Nil, RedisAnswer::Float))
}

fn rank_reply(sorted: &Members<'_>, member: &[u8], reverse: bool) -> CommandResult {
    let Some(found) = sorted.get(member)? else { return Ok(RedisAnswer::Nil) };
    let rank = sorted.rank(found.number, member)?;
    Ok(RedisAnswer::count(if reverse { sorted.len()? - 1 - rank } else { rank }))
}

impl RunnableCommand for SortedCommand {
    fn run(&self, keys: &mut Draft<'_>) -> CommandResult {
        Ok(match self {
            Self::Count { name } => RedisAnswer::count(keys.members(name, Sorted)?.len()?),
            Self::Score { name, member } => score_reply(&keys.members(name, Sorted)?, member)?,
            Self::Scores { name, members } => {
                let sorted = keys.members(name, Sorted)?;
                reply_for_each(members, |member| score_reply(&sorted, member))?
            }
            Self::Rank { name, member, reverse } => {
                rank_reply(&keys.members(name, Sorted)?, member, *reverse)?
            }
            Self::RankAndScore { name, member, reverse } => {
                let sorted = keys.members(name, Sorted)?;
                match rank_reply(&sorted, member, *reverse)? {
                    RedisAnswer::Nil => RedisAnswer::NilList,
                    rank => RedisAnswer::List(vec![rank, score_reply(&sorted, member)?]),
                }
            }
            Self::CountRange { name, span } => {
                RedisAnswer::count(select(span, &keys.members(name, Sorted)?, false)?.len())
            }
            Self::Range(SortedRange { name, span, reverse, skip, max, with_scores }) => {
                let sorted = keys.members(name, Sorted)?;
                let limit = (*skip, max.unwrap_or(u64::MAX));
                members_reply(
                    select(span, &sorted, *reverse)?.read(&sorted, limit, *reverse)?,
                    *with_scores,
                )
            }
            Self::Scan { name, pattern } => {
                Self::ScanFrom(MemberScan::first(name, pattern)).run(keys)?
            }
            Self::ScanFrom(MemberScan { name, pattern, cursor, .. }) => {
                let sorted = keys.members(name, Sorted)?;
                let (mut members, next_cursor) = sorted.scan(*cursor, pattern.as_ref())?;
                members.sort_by_key(|member| member.number);
                let texts = |member: &Member| {
                    [member.name.clone(), format_float(decode_score(member.number)).into()]
                };
                scan_reply(
                    next_cursor,
                    members.into_iter().flat_map(texts).map(RedisAnswer::Text).collect(),
                )
            }
            Self::Combine(combination) => {
                let scores = combine_sorted_sets(combination, keys)?;
                if let Some(into) = &combination.into {
                    return keys.store(into, KeyValue::Sorted(scores));
                }

                let mut members = ScoredMembers::from_iter(scores);
                members.sort_by_key(|(_, score)| encode_score(*score));
                members_reply(members, combination.with_scores)
            }
            Self::Add { name, pairs, when, changes } => {
                keys.edit(name, Sorted, pairs.iter().map(|(_, member)| member), |sorted| {
                    let mut count = 0;
                    for (score, member) in pairs {
                        let old = sorted.score(member)?;
                        if old != Some(*score) && replaces_score(*when, old, *score) {
                            let is_new = sorted.put(Member::scored((member.clone(), *score)))?;
                            count += usize::from(is_new || *changes);
                        }
                    }
                    Ok(RedisAnswer::count(count))
                })?
            }
            Self::AddTo { name, member, by, when } => {
                keys.edit(name, Sorted, [member], |sorted| {
                    let old = sorted.score(member)?;
                    // Adding 0.0 turns -0.0 into 0.0.
                    let new = old.unwrap_or_default() + by + 0.0;
                    if new.is_nan() {
                        return Err(RedisError::ScoreNotNumber.into());
                    }
                    if !replaces_score(*when, old, new) {
                        return Ok(RedisAnswer::Nil);
                    }

                    sorted.put(Member::scored((member.clone(), new)))?;
                    Ok(RedisAnswer::Float(new))
                })?
            }
            Self::Remove { name, members } => {
                RedisAnswer::count(
                    keys.edit(name, Sorted, [], |sorted| sorted.remove_all(members))?,
                )
            }
            Self::RemoveRange { name, span } => keys.edit(name, Sorted, [], |sorted| {
                select(span, sorted, false)?.remove(sorted).map(RedisAnswer::count)
            })?,
            Self::Pop { name, count, max } => keys.edit(name, Sorted, [], |sorted| {
                let all = SelectedMembers::Ranks(0..sorted.len()?);
                let popped = all.read(sorted, (0, count.unwrap_or(1)), *max)?;
                sorted.remove_all(popped.iter().map(|(member, _)| member))?;
                Ok(match count {
                    Some(_) => members_reply(popped, true),
                    None => RedisAnswer::List(popped.into_iter().flat_map(pair_reply).collect()),
                })
            })?,
        })
    }
}
