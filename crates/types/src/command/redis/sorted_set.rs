//! Parses the Redis commands on sorted sets. Here, `name` is the name of a key.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::float;
use super::{Args, MemberScan, ParseResult, RedisCommandSpec, RedisError, SetOperation, commands};

// Values for the `reverse` and `reversed` parameters.
const DESCENDING: bool = true;
const ASCENDING: bool = false;

// Values for the `has_destination` parameter.
const STORE_RESULT: bool = true;
const RETURN_RESULT: bool = false;

// Values for the `max` parameter of `parse_pop`.
const HIGHEST_SCORES: bool = true;
const LOWEST_SCORES: bool = false;

/// The random seed for parsing `ZRANGE`, which chooses nothing at random.
const UNUSED_SEED: u64 = 0;

/// Commands on sorted sets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "SortedCommand")]
pub enum SortedSetCommand {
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
    /// A `ZSCAN` that starts at cursor 0 and returns both members and scores. This is the only form
    /// of `ZSCAN` that clusters below `Level::OF_PAGED_COLLECTIONS` support.
    Scan { name: Bytes, pattern: Option<Bytes> },
    /// `ZADD`. With `changes` (`CH`), the reply counts changed scores as well as new members.
    Add { name: Bytes, pairs: Vec<(f64, Bytes)>, when: ScoreWhen, changes: bool },
    /// `ZINCRBY`, and `ZADD` with `INCR`.
    AddTo { name: Bytes, member: Bytes, by: f64, when: ScoreWhen },
    /// `ZREM`.
    Remove { name: Bytes, members: Vec<Bytes> },
    /// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`.
    RemoveRange { name: Bytes, span: SortedSpan },
    /// `ZPOPMIN`, or `ZPOPMAX` if `max` is set.
    Pop { name: Bytes, count: Option<u64>, max: bool },
    /// The general form of `ZSCAN`, which can continue from a non-zero cursor. The simple form is
    /// [`Self::Scan`].
    ScanFrom(MemberScan),
    /// `ZRANK` and `ZREVRANK` with `WITHSCORE`.
    RankAndScore { name: Bytes, member: Bytes, reverse: bool },
    /// `ZINTER`, `ZUNION`, `ZDIFF`, and their `STORE` variants.
    Combine(SortedCombination),
}

/// The arguments of [`SortedSetCommand::Combine`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SortedCombination {
    /// The input keys with their weights.
    pub weighted: Vec<(Bytes, f64)>,
    pub how: SetOperation,
    pub aggregate: Aggregate,
    /// The destination key of a `STORE` variant. `None` if the result is returned instead.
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

/// The arguments of [`SortedSetCommand::Range`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SortedRange {
    pub name: Bytes,
    pub span: SortedSpan,
    /// Whether members are returned from the highest score to the lowest.
    pub reverse: bool,
    /// The number of members to skip: the offset of `LIMIT`.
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
    /// A lexicographical range (`BYLEX`), for sets whose members all have the same score.
    Names(Bound<Bytes>, Bound<Bytes>),
    /// The empty range.
    Nothing,
}

/// The conditions for setting a score: `NX`, `XX`, `GT`, `LT`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoreWhen {
    /// `NX`: only add new members.
    pub absent: bool,
    /// `XX`: only update existing members.
    pub present: bool,
    /// `GT`: update a member only if its score would increase.
    pub greater: bool,
    /// `LT`: update a member only if its score would decrease.
    pub less: bool,
}

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
commands! {
    "zcard" 2 reads [1 1 1] |args| Ok(SortedSetCommand::Count { name: args.text()? }.into());
    "zscore" 3 reads [1 1 1] |args| {
        Ok(SortedSetCommand::Score { name: args.text()?, member: args.text()? }.into())
    };
    "zmscore" -3 reads [1 1 1] |args| {
        Ok(SortedSetCommand::Scores { name: args.text()?, members: args.take_remaining() }.into())
    };
    "zrank" -3 reads [1 1 1] |args| parse_rank(args, ASCENDING);
    "zrevrank" -3 reads [1 1 1] |args| parse_rank(args, DESCENDING);
    "zcount" 4 reads [1 1 1] |args| {
        let name = args.text()?;
        Ok(SortedSetCommand::CountRange { name, span: score_span(args, ASCENDING)? }.into())
    };
    "zlexcount" 4 reads [1 1 1] |args| {
        let name = args.text()?;
        Ok(SortedSetCommand::CountRange { name, span: lex_span(args, ASCENDING)? }.into())
    };
    "zrange" -4 reads [1 1 1] parse_range;
    "zrevrange" -4 reads [1 1 1] |args| {
        parse_range_options(args.text()?, rank_span(args)?, DESCENDING, args)
    };
    "zrangebyscore" -4 reads [1 1 1] |args| {
        parse_range_options(args.text()?, score_span(args, ASCENDING)?, ASCENDING, args)
    };
    "zrevrangebyscore" -4 reads [1 1 1] |args| {
        parse_range_options(args.text()?, score_span(args, DESCENDING)?, DESCENDING, args)
    };
    "zrangebylex" -4 reads [1 1 1] |args| {
        parse_range_options(args.text()?, lex_span(args, ASCENDING)?, ASCENDING, args)
    };
    "zrevrangebylex" -4 reads [1 1 1] |args| {
        parse_range_options(args.text()?, lex_span(args, DESCENDING)?, DESCENDING, args)
    };
    "zscan" -3 reads [1 1 1] |args| match args.scan()? {
        MemberScan { name, pattern, cursor: 0, with_values: true } => {
            Ok(SortedSetCommand::Scan { name, pattern }.into())
        }
        other => Ok(SortedSetCommand::ScanFrom(other).into()),
    };
    "zinter" -3 reads [0 0 0] |args| parse_combine(args, SetOperation::Intersection, RETURN_RESULT);
    "zinterstore" -4 writes [1 1 1] |args| {
        parse_combine(args, SetOperation::Intersection, STORE_RESULT)
    };
    "zunion" -3 reads [0 0 0] |args| parse_combine(args, SetOperation::Union, RETURN_RESULT);
    "zunionstore" -4 writes [1 1 1] |args| {
        parse_combine(args, SetOperation::Union, STORE_RESULT)
    };
    "zdiff" -3 reads [0 0 0] |args| parse_combine(args, SetOperation::Difference, RETURN_RESULT);
    "zdiffstore" -4 writes [1 1 1] |args| {
        parse_combine(args, SetOperation::Difference, STORE_RESULT)
    };
    "zadd" -4 writes [1 1 1] parse_add;
    "zincrby" 4 writes [1 1 1] |args| {
        let name = args.text()?;
        let by = args.float()?;
        let member = args.text()?;
        Ok(SortedSetCommand::AddTo { name, member, by, when: ScoreWhen::default() }.into())
    };
    "zrem" -3 writes [1 1 1] |args| {
        Ok(SortedSetCommand::Remove { name: args.text()?, members: args.take_remaining() }.into())
    };
    "zremrangebyrank" 4 writes [1 1 1] |args| {
        Ok(SortedSetCommand::RemoveRange { name: args.text()?, span: rank_span(args)? }.into())
    };
    "zremrangebyscore" 4 writes [1 1 1] |args| {
        let name = args.text()?;
        Ok(SortedSetCommand::RemoveRange { name, span: score_span(args, ASCENDING)? }.into())
    };
    "zremrangebylex" 4 writes [1 1 1] |args| {
        let name = args.text()?;
        Ok(SortedSetCommand::RemoveRange { name, span: lex_span(args, ASCENDING)? }.into())
    };
    "zpopmin" -2 writes [1 1 1] |args| parse_pop(args, LOWEST_SCORES);
    "zpopmax" -2 writes [1 1 1] |args| parse_pop(args, HIGHEST_SCORES);
}

fn parse_rank(args: &mut Args<'_>, reverse: bool) -> ParseResult {
    let name = args.text()?;
    let member = args.text()?;
    Ok(if args.skip_keyword("WITHSCORE") {
        SortedSetCommand::RankAndScore { name, member, reverse }.into()
    } else {
        SortedSetCommand::Rank { name, member, reverse }.into()
    })
}

fn parse_combine(args: &mut Args<'_>, how: SetOperation, has_destination: bool) -> ParseResult {
    let into = if has_destination { Some(args.text()?) } else { None };
    let mut weighted = Vec::from_iter(args.counted_names()?.into_iter().map(|name| (name, 1.0)));

    let mut aggregate = Aggregate::Sum;
    let mut with_scores = false;
    while let Some(option) = args.next_option() {
        match &*option {
            "WITHSCORES" if !has_destination => with_scores = true,
            "WEIGHTS" if how != SetOperation::Difference => {
                for (_, weight) in &mut weighted {
                    let invalid_weight = || RedisError::new("ERR weight value is not a float");
                    *weight = float(&args.text()?).ok_or_else(invalid_weight)?;
                }
            }
            "AGGREGATE" if how != SetOperation::Difference => {
                use Aggregate::{Max, Min, Sum};
                let parsed = args.one_of([("SUM", Sum), ("MIN", Min), ("MAX", Max)]);
                aggregate = parsed.ok_or(RedisError::Syntax)?;
            }
            _ => return Err(RedisError::Syntax),
        }
    }

    let combination = SortedCombination { weighted, how, aggregate, into, with_scores };
    Ok(SortedSetCommand::Combine(combination).into())
}

fn parse_pop(args: &mut Args<'_>, max: bool) -> ParseResult {
    Ok(SortedSetCommand::Pop { name: args.text()?, count: args.optional_count()?, max }.into())
}

fn rank_span(args: &mut Args<'_>) -> Result<SortedSpan, RedisError> {
    Ok(SortedSpan::Ranks(args.int()?, args.int()?))
}

/// Parses a score range. If `reversed`, the upper bound comes first.
fn score_span(args: &mut Args<'_>, reversed: bool) -> Result<SortedSpan, RedisError> {
    let first_bound = score_bound(&args.text()?)?;
    let second_bound = score_bound(&args.text()?)?;
    Ok(if reversed {
        SortedSpan::Scores(second_bound, first_bound)
    } else {
        SortedSpan::Scores(first_bound, second_bound)
    })
}

/// Parses one end of a score range. A leading `(` makes the bound exclusive.
fn score_bound(text: &[u8]) -> Result<Bound<f64>, RedisError> {
    let bound = match text.strip_prefix(b"(") {
        Some(score) => float(score).map(Bound::Excluded),
        None => float(text).map(Bound::Included),
    };
    bound.ok_or_else(|| RedisError::new("ERR min or max is not a float"))
}

/// Parses a lexicographical range. If `reversed`, the upper bound comes first.
fn lex_span(args: &mut Args<'_>, reversed: bool) -> Result<SortedSpan, RedisError> {
    let first = args.text()?;
    let second = args.text()?;
    let (from, to) = if reversed { (second, first) } else { (first, second) };

    let parse_bound = |text: &Bytes| match text.first() {
        Some(b'(') => Ok(Bound::Excluded(text.slice(1..))),
        Some(b'[') => Ok(Bound::Included(text.slice(1..))),
        Some(b'-' | b'+') if text.len() == 1 => Ok(Bound::Unbounded),
        _ => Err(RedisError::new("ERR min or max not valid string range item")),
    };
    let begin = parse_bound(&from)?;
    let end = parse_bound(&to)?;

    // `+` is greater than every member and `-` is less than every member, so a range that starts at
    // `+` or ends at `-` is empty.
    let is_empty = &*from == b"+" || &*to == b"-";
    Ok(if is_empty { SortedSpan::Nothing } else { SortedSpan::Names(begin, end) })
}

/// Parses `ZRANGE`, whose options determine the type of its bounds.
fn parse_range(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let bounds = args.take(2)?;
    let rest = args.take_remaining();

    // `BYSCORE`, `BYLEX` and `REV` determine how the range's bounds are parsed, but they come after
    // the bounds. So search for these options first.
    let has_option = |word: &str| rest.iter().any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    let by_score = has_option("BYSCORE");
    let by_lex = has_option("BYLEX");
    let reverse = has_option("REV");

    if has_option("LIMIT") && !by_score && !by_lex {
        return Err(RedisError::new(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if has_option("WITHSCORES") && by_lex {
        return Err(RedisError::new(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }

    if by_score && by_lex {
        return Err(RedisError::Syntax);
    }

    let mut bound_args = Args::new("zrange", &bounds, UNUSED_SEED);
    let span = if by_score {
        score_span(&mut bound_args, reverse)?
    } else if by_lex {
        lex_span(&mut bound_args, reverse)?
    } else {
        rank_span(&mut bound_args)?
    };

    // `BYSCORE`, `BYLEX` and `REV` are already handled. Remove them, and parse the remaining
    // options, `LIMIT` and `WITHSCORES`.
    let is_range_mode = |arg: &&Bytes| {
        ["BYSCORE", "BYLEX", "REV"].iter().any(|mode| arg.eq_ignore_ascii_case(mode.as_bytes()))
    };
    let remaining_options: Vec<Bytes> =
        rest.iter().filter(|arg| !is_range_mode(arg)).cloned().collect();
    let mut option_args = Args::new("zrange", &remaining_options, UNUSED_SEED);
    parse_range_options(name, span, reverse, &mut option_args)
}

fn parse_range_options(
    name: Bytes,
    span: SortedSpan,
    reverse: bool,
    args: &mut Args<'_>,
) -> ParseResult {
    let mut range = SortedRange { name, span, reverse, skip: 0, max: None, with_scores: false };
    let allows_limit = !matches!(range.span, SortedSpan::Ranks(..));

    while let Some(option) = args.next_option() {
        match &*option {
            "WITHSCORES" => range.with_scores = true,
            "LIMIT" if allows_limit => {
                // Redis returns nothing for a negative offset, and everything for a negative count.
                let skip = args.int()?;
                let max = args.int()?;
                range.skip = u64::try_from(skip).unwrap_or(u64::MAX);
                range.max = u64::try_from(max).ok();
            }
            _ => return Err(RedisError::Syntax),
        }
    }

    Ok(SortedSetCommand::Range(range).into())
}

fn parse_add(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let mut when = ScoreWhen::default();
    let mut changes = false;
    let mut increments = false;

    // Parse the options of `ZADD`, such as `NX`. They come before the scores and members, in any
    // order.
    loop {
        if args.skip_keyword("NX") {
            when.absent = true;
        } else if args.skip_keyword("XX") {
            when.present = true;
        } else if args.skip_keyword("GT") {
            when.greater = true;
        } else if args.skip_keyword("LT") {
            when.less = true;
        } else if args.skip_keyword("CH") {
            changes = true;
        } else if args.skip_keyword("INCR") {
            increments = true;
        } else {
            break;
        }
    }

    let pairs = args.pairs().map_err(|_| RedisError::Syntax)?;
    check_conditions(when)?;

    let parse_pair = |(score, member): &(Bytes, Bytes)| Some((float(score)?, member.clone()));
    let pairs: Option<Vec<_>> = pairs.iter().map(parse_pair).collect();
    let mut pairs = pairs.ok_or(RedisError::NotFloat)?;

    if !increments {
        return Ok(SortedSetCommand::Add { name, pairs, when, changes }.into());
    }

    // With `INCR`, the command behaves like `ZINCRBY`.
    if pairs.len() != 1 {
        return Err(RedisError::new("ERR INCR option supports a single increment-element pair"));
    }
    let (by, member) = pairs.remove(0);
    Ok(SortedSetCommand::AddTo { name, member, by, when }.into())
}

/// Refuses options of `ZADD` that contradict each other.
fn check_conditions(when: ScoreWhen) -> Result<(), RedisError> {
    if when.absent && when.present {
        let message = "ERR XX and NX options at the same time are not compatible";
        return Err(RedisError::new(message));
    }
    let compares_scores = when.greater || when.less;
    if (when.greater && when.less) || (when.absent && compares_scores) {
        let message = "ERR GT, LT, and/or NX options at the same time are not compatible";
        return Err(RedisError::new(message));
    }
    Ok(())
}
