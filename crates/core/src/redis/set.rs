//! Commands on sets.

use bytes::Bytes;

use crate::budget::Work;
use crate::command::{Combination, SetCommand};
use crate::reply::RedisAnswer;

use super::draft::{CommandResult, Draft, Key, KeySource, Stop, growth};
use super::hash::{fits, page};
use super::number::SeededRandom;
use super::row::Set;

impl SetCommand {
    pub(super) fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        let none = Set::new();
        let text = |text: &Bytes| RedisAnswer::Text(text.clone());
        Ok(match self {
            Self::Members { name } => {
                RedisAnswer::Set(keys.value(name)?.unwrap_or(&none).iter().map(text).collect())
            }
            Self::Has { name, member } => {
                keys.value(name)?.unwrap_or(&none).contains(member).into()
            }
            Self::HasMany { name, members } => {
                let set = keys.value(name)?.unwrap_or(&none);
                RedisAnswer::List(members.iter().map(|it| set.contains(it).into()).collect())
            }
            Self::Count { name } => RedisAnswer::count(keys.value(name)?.unwrap_or(&none).len()),
            Self::Scan { name, pattern } => {
                let (set, budget) = keys.all_of(name, Work::visited)?;
                let set = set.unwrap_or(&none).iter();
                page(set.filter(|it| fits(pattern.as_ref(), it, budget)).map(text))
            }
            Self::Random { name, count, seed } => {
                let set = keys.all_of(name, Work::visited)?.0.unwrap_or(&none);
                let chosen = SeededRandom(*seed).choose(set.iter().collect(), count.unwrap_or(1));
                match count {
                    None => RedisAnswer::text(chosen.first().copied()),
                    Some(_) => RedisAnswer::texts(chosen),
                }
            }
            Self::Combine { names, how, into } => {
                let combined = combine(keys, names, *how)?;
                let Some(into) = into else {
                    return Ok(RedisAnswer::Set(combined.iter().map(text).collect()));
                };
                let count = combined.len();
                if count == 0 {
                    keys.delete(into)?;
                } else {
                    keys.put(into, Key::new(combined.into(), None))?;
                }
                RedisAnswer::count(count)
            }
            Self::CountCommon { names, max } => {
                let count = combine(keys, names, Combination::Intersection)?.len();
                RedisAnswer::count(if *max == 0 { count } else { count.min(*max as usize) })
            }
            Self::Add { name, members } => keys.edit(name, growth(members), |set: &mut Set| {
                let count = members.iter().filter(|it| set.insert((*it).clone())).count();
                Ok((RedisAnswer::count(count), count > 0))
            })?,
            Self::Remove { name, members } => keys.edit(name, 0, |set: &mut Set| {
                let count = members.iter().filter(|it| set.remove(*it)).count();
                Ok((RedisAnswer::count(count), count > 0))
            })?,
            Self::Pop { name, count, seed } => {
                keys.pay_for_pass(name, Work::visited)?;
                keys.edit(name, 0, |set: &mut Set| {
                    let many = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
                    let chosen = SeededRandom(*seed).choose(set.iter().collect(), many);
                    let chosen: Vec<Bytes> = chosen.into_iter().cloned().collect();
                    for member in &chosen {
                        set.remove(member);
                    }
                    let answer = match count {
                        None => RedisAnswer::text(chosen.first()),
                        Some(_) => RedisAnswer::Set(chosen.iter().map(text).collect()),
                    };
                    Ok((answer, !chosen.is_empty()))
                })?
            }
            Self::Move { from, to, member } => {
                let Some(set) = keys.value::<Set>(from)? else { return Ok(false.into()) };
                let has = set.contains(member);
                // Before anything is moved: the other key may have another type.
                keys.value::<Set>(to)?;
                if has && from != to {
                    // First what may be refused: the other set may be full.
                    keys.edit(to, growth([member]), |set: &mut Set| {
                        Ok(((), set.insert(member.clone())))
                    })?;
                    keys.edit(from, 0, |set: &mut Set| Ok(((), set.remove(member))))?;
                }
                has.into()
            }
        })
    }
}

/// Each set costs as many steps as it has members, however often it is named.
fn combine<S: KeySource>(
    keys: &mut Draft<S>,
    names: &[Bytes],
    how: Combination,
) -> Result<Set, Stop> {
    let Some((first, rest)) = names.split_first() else { return Ok(Set::new()) };
    let mut all = keys.all_of::<Set>(first, Work::built)?.0.cloned().unwrap_or_default();
    let (mut rest, none) = (rest.to_vec(), Set::new());
    rest.sort_unstable();
    rest.dedup();
    for name in &rest {
        let set = keys.all_of(name, Work::built)?.0.unwrap_or(&none);
        match how {
            Combination::Union => all.extend(set.iter().cloned()),
            Combination::Intersection => {
                all = set.iter().filter(|it| all.contains(*it)).cloned().collect();
            }
            Combination::Difference => {
                for it in set {
                    all.remove(it);
                }
            }
        }
    }
    Ok(all)
}
