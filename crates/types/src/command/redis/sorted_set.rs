//! Commands on sorted sets.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::float;
use super::{Args, Combination, MemberScan, Parsed, RedisCommandSpec, RedisError, commands};

/// Commands on sorted sets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SortedCommand {
    /// `ZCARD`.
    Count { name: Bytes },
    /// `ZSCORE`.
    Score { name: Bytes, member: Bytes },
    /// `ZMSCORE`.
    Scores { name: Bytes, members: Vec<Bytes> },
    /// `ZRANK`, `ZREVRANK`.
    Rank { name: Bytes, member: Bytes, reverse: bool },
    /// `ZCOUNT`, `ZLEXCOUNT`.
    CountRange { name: Bytes, span: SortedSpan },
    /// `ZRANGE` and its variants.
    Range(SortedRange),
    /// `ZSCAN` from cursor 0, with scores. Older levels support only this form.
    Scan { name: Bytes, pattern: Option<Bytes> },
    /// `ZADD`. With `changes` (`CH`), the reply counts changed scores as well as new members.
    Add { name: Bytes, pairs: Vec<(f64, Bytes)>, when: ScoreWhen, changes: bool },
    /// `ZINCRBY`, and `ZADD` with `INCR`.
    AddTo { name: Bytes, member: Bytes, by: f64, when: ScoreWhen },
    /// `ZREM`.
    Remove { name: Bytes, members: Vec<Bytes> },
    /// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`.
    RemoveRange { name: Bytes, span: SortedSpan },
    /// `ZPOPMIN`, `ZPOPMAX`.
    Pop { name: Bytes, count: Option<u64>, max: bool },
    /// Any `ZSCAN` that [`Self::Scan`] can't represent.
    ScanFrom(MemberScan),
    /// `ZRANK` and `ZREVRANK` with `WITHSCORE`.
    RankAndScore { name: Bytes, member: Bytes, reverse: bool },
    /// `ZINTER`, `ZUNION`, `ZDIFF`, and their `STORE` variants.
    Combine(SortedCombination),
}

/// See [`SortedCommand::Combine`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SortedCombination {
    /// The input keys with their weights.
    pub weighted: Vec<(Bytes, f64)>,
    pub how: Combination,
    pub aggregate: Aggregate,
    pub into: Option<Bytes>,
    pub with_scores: bool,
}

/// How to combine the scores of a member that occurs in several keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
}

/// See [`SortedCommand::Range`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SortedRange {
    pub name: Bytes,
    pub span: SortedSpan,
    /// From the highest score to the lowest.
    pub reverse: bool,
    pub skip: u64,
    /// The maximum number of members to return; `None` for no limit.
    pub max: Option<u64>,
    pub with_scores: bool,
}

/// A range of members of a sorted set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SortedSpan {
    /// The first and last rank. Negative ranks count from the end.
    Ranks(i64, i64),
    Scores(Bound<f64>, Bound<f64>),
    /// By name, among members with the same score.
    Names(Bound<Bytes>, Bound<Bytes>),
    /// No member.
    Nothing,
}

/// The conditions for setting a score: `NX`, `XX`, `GT`, `LT`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoreWhen {
    pub absent: bool,
    pub present: bool,
    pub greater: bool,
    pub less: bool,
}

commands! {
    "zcard" 2 reads [1 1 1] |it| Ok(SortedCommand::Count { name: it.text()? }.into());
    "zscore" 3 reads [1 1 1] |it| {
        Ok(SortedCommand::Score { name: it.text()?, member: it.text()? }.into())
    };
    "zmscore" -3 reads [1 1 1] |it| {
        Ok(SortedCommand::Scores { name: it.text()?, members: it.all() }.into())
    };
    "zrank" -3 reads [1 1 1] |it| rank(it, false);
    "zrevrank" -3 reads [1 1 1] |it| rank(it, true);
    "zcount" 4 reads [1 1 1] |it| {
        let name = it.text()?;
        Ok(SortedCommand::CountRange { name, span: scores(it, false)? }.into())
    };
    "zlexcount" 4 reads [1 1 1] |it| {
        Ok(SortedCommand::CountRange { name: it.text()?, span: names(it, false)? }.into())
    };
    "zrange" -4 reads [1 1 1] range;
    "zrevrange" -4 reads [1 1 1] |it| {
        options(it.text()?, ranks(it)?, true, it)
    };
    "zrangebyscore" -4 reads [1 1 1] |it| {
        options(it.text()?, scores(it, false)?, false, it)
    };
    "zrevrangebyscore" -4 reads [1 1 1] |it| {
        options(it.text()?, scores(it, true)?, true, it)
    };
    "zrangebylex" -4 reads [1 1 1] |it| {
        options(it.text()?, names(it, false)?, false, it)
    };
    "zrevrangebylex" -4 reads [1 1 1] |it| {
        options(it.text()?, names(it, true)?, true, it)
    };
    "zscan" -3 reads [1 1 1] |it| match it.scan()? {
        MemberScan { name, pattern, cursor: 0, with_values: true } => {
            Ok(SortedCommand::Scan { name, pattern }.into())
        }
        other => Ok(SortedCommand::ScanFrom(other).into()),
    };
    "zinter" -3 reads [0 0 0] |it| combine(it, Combination::Intersection, false);
    "zinterstore" -4 writes [1 1 1] |it| combine(it, Combination::Intersection, true);
    "zunion" -3 reads [0 0 0] |it| combine(it, Combination::Union, false);
    "zunionstore" -4 writes [1 1 1] |it| combine(it, Combination::Union, true);
    "zdiff" -3 reads [0 0 0] |it| combine(it, Combination::Difference, false);
    "zdiffstore" -4 writes [1 1 1] |it| combine(it, Combination::Difference, true);
    "zadd" -4 writes [1 1 1] add;
    "zincrby" 4 writes [1 1 1] |it| {
        let name = it.text()?;
        let by = it.float()?;
        let member = it.text()?;
        Ok(SortedCommand::AddTo { name, member, by, when: ScoreWhen::default() }.into())
    };
    "zrem" -3 writes [1 1 1] |it| {
        Ok(SortedCommand::Remove { name: it.text()?, members: it.all() }.into())
    };
    "zremrangebyrank" 4 writes [1 1 1] |it| {
        Ok(SortedCommand::RemoveRange { name: it.text()?, span: ranks(it)? }.into())
    };
    "zremrangebyscore" 4 writes [1 1 1] |it| {
        Ok(SortedCommand::RemoveRange { name: it.text()?, span: scores(it, false)? }.into())
    };
    "zremrangebylex" 4 writes [1 1 1] |it| {
        Ok(SortedCommand::RemoveRange { name: it.text()?, span: names(it, false)? }.into())
    };
    "zpopmin" -2 writes [1 1 1] |it| pop(it, false);
    "zpopmax" -2 writes [1 1 1] |it| pop(it, true);
}

fn rank(it: &mut Args<'_>, reverse: bool) -> Parsed {
    let name = it.text()?;
    let member = it.text()?;
    Ok(if it.skip("WITHSCORE") {
        SortedCommand::RankAndScore { name, member, reverse }.into()
    } else {
        SortedCommand::Rank { name, member, reverse }.into()
    })
}

fn combine(it: &mut Args<'_>, how: Combination, stores: bool) -> Parsed {
    let into = if stores { Some(it.text()?) } else { None };
    let mut weighted = Vec::from_iter(it.counted_names()?.into_iter().map(|name| (name, 1.0)));
    let mut aggregate = Aggregate::Sum;
    let mut with_scores = false;
    while let Some(option) = it.option() {
        match &*option {
            "WITHSCORES" if !stores => with_scores = true,
            "WEIGHTS" if how != Combination::Difference => {
                for (_, weight) in &mut weighted {
                    let wrong = || RedisError::new("ERR weight value is not a float");
                    *weight = float(&it.text()?).ok_or_else(wrong)?;
                }
            }
            "AGGREGATE" if how != Combination::Difference => {
                use Aggregate::{Max, Min, Sum};
                let named = it.one_of([("SUM", Sum), ("MIN", Min), ("MAX", Max)]);
                aggregate = named.ok_or(RedisError::Syntax)?;
            }
            _ => return Err(RedisError::Syntax),
        }
    }
    let combination = SortedCombination { weighted, how, aggregate, into, with_scores };
    Ok(SortedCommand::Combine(combination).into())
}

fn pop(it: &mut Args<'_>, max: bool) -> Parsed {
    Ok(SortedCommand::Pop { name: it.text()?, count: it.optional_count()?, max }.into())
}

fn ranks(it: &mut Args<'_>) -> Result<SortedSpan, RedisError> {
    Ok(SortedSpan::Ranks(it.int()?, it.int()?))
}

/// Parses a score range. If `reversed`, the upper bound comes first.
fn scores(it: &mut Args<'_>, reversed: bool) -> Result<SortedSpan, RedisError> {
    let mut bound = || {
        let text = it.text()?;
        let excluded = text.strip_prefix(b"(");
        let number = float(excluded.unwrap_or(&text));
        let number = number.ok_or_else(|| RedisError::new("ERR min or max is not a float"))?;
        let bound = if excluded.is_some() { Bound::Excluded } else { Bound::Included };
        Ok::<_, RedisError>(bound(number))
    };
    let one = bound()?;
    let other = bound()?;
    Ok(if reversed { SortedSpan::Scores(other, one) } else { SortedSpan::Scores(one, other) })
}

/// Parses a lexicographical range. If `reversed`, the upper bound comes first.
fn names(it: &mut Args<'_>, reversed: bool) -> Result<SortedSpan, RedisError> {
    let one = it.text()?;
    let other = it.text()?;
    let (from, to) = if reversed { (other, one) } else { (one, other) };
    let bound = |text: &Bytes| match text.first() {
        Some(b'(') => Ok(Bound::Excluded(text.slice(1..))),
        Some(b'[') => Ok(Bound::Included(text.slice(1..))),
        Some(b'-' | b'+') if text.len() == 1 => Ok(Bound::Unbounded),
        _ => Err(RedisError::new("ERR min or max not valid string range item")),
    };
    let begin = bound(&from)?;
    let end = bound(&to)?;
    // A range that starts at `+` or ends at `-` is empty.
    let is_empty = &*from == b"+" || &*to == b"-";
    Ok(if is_empty { SortedSpan::Nothing } else { SortedSpan::Names(begin, end) })
}

/// Parses `ZRANGE`, whose options determine the type of its bounds.
fn range(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let bounds = it.some(2)?;
    let rest = it.all();
    let has = |word: &str| rest.iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let by_score = has("BYSCORE");
    let by_name = has("BYLEX");
    let reverse = has("REV");
    if has("LIMIT") && !by_score && !by_name {
        return Err(RedisError::new(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if has("WITHSCORES") && by_name {
        return Err(RedisError::new(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let mut bounds = Args::new("zrange", &bounds, 0);
    let span = match (by_score, by_name) {
        (true, true) => return Err(RedisError::Syntax),
        (true, _) => scores(&mut bounds, reverse)?,
        (_, true) => names(&mut bounds, reverse)?,
        _ => ranks(&mut bounds)?,
    };
    let is_way = |it: &&Bytes| {
        ["BYSCORE", "BYLEX", "REV"].iter().any(|way| it.eq_ignore_ascii_case(way.as_bytes()))
    };
    let rest: Vec<Bytes> = rest.iter().filter(|it| !is_way(it)).cloned().collect();
    let mut rest = Args::new("zrange", &rest, 0);
    options(name, span, reverse, &mut rest)
}

fn options(name: Bytes, span: SortedSpan, reverse: bool, it: &mut Args<'_>) -> Parsed {
    let mut range = SortedRange { name, span, reverse, skip: 0, max: None, with_scores: false };
    let has_limit = !matches!(range.span, SortedSpan::Ranks(..));
    while let Some(option) = it.option() {
        match &*option {
            "WITHSCORES" => range.with_scores = true,
            "LIMIT" if has_limit => {
                // Redis returns nothing for a negative offset, and everything for a negative count.
                let skip = it.int()?;
                let max = it.int()?;
                range.skip = u64::try_from(skip).unwrap_or(u64::MAX);
                range.max = u64::try_from(max).ok();
            }
            _ => return Err(RedisError::Syntax),
        }
    }
    Ok(SortedCommand::Range(range).into())
}

fn add(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let mut when = ScoreWhen::default();
    let mut changes = false;
    let mut adds = false;
    loop {
        let flag = [
            ("NX", &mut when.absent),
            ("XX", &mut when.present),
            ("GT", &mut when.greater),
            ("LT", &mut when.less),
            ("CH", &mut changes),
            ("INCR", &mut adds),
        ]
        .into_iter()
        .find_map(|(word, flag)| it.skip(word).then_some(flag));
        match flag {
            Some(flag) => *flag = true,
            None => break,
        }
    }
    let pairs = it.pairs().map_err(|_| RedisError::Syntax)?;
    if when.absent && when.present {
        let words = "ERR XX and NX options at the same time are not compatible";
        return Err(RedisError::new(words));
    }
    if when.greater && when.less || when.absent && (when.greater || when.less) {
        let words = "ERR GT, LT, and/or NX options at the same time are not compatible";
        return Err(RedisError::new(words));
    }
    let scored = |(score, member): &(Bytes, Bytes)| Some((float(score)?, member.clone()));
    let pairs: Option<Vec<_>> = pairs.iter().map(scored).collect();
    let mut pairs = pairs.ok_or(RedisError::NotFloat)?;
    if !adds {
        return Ok(SortedCommand::Add { name, pairs, when, changes }.into());
    }
    if pairs.len() != 1 {
        return Err(RedisError::new("ERR INCR option supports a single increment-element pair"));
    }
    let (by, member) = pairs.remove(0);
    Ok(SortedCommand::AddTo { name, member, by, when }.into())
}
