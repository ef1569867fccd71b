//! Commands on lists.

use std::ops::Range;

use bytes::Bytes;

use super::draft::{CommandResult, Draft, KeySource, growth};
use super::row::List;
use crate::budget::Work;
use crate::command::{ListCommand, RedisError};
use crate::reply::RedisAnswer;

/// The indexes from one to another, both included. Negative ones count from the end.
pub(super) fn span(from: i64, to: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let place = |index: i64| if index < 0 { index.saturating_add(len) } else { index };
    let (from, to) = (place(from).max(0), place(to).min(len - 1));
    if from > to { 0..0 } else { from as usize..to as usize + 1 }
}

fn index(index: i64, len: usize) -> Option<usize> {
    let place = if index < 0 { index.saturating_add(len as i64) } else { index };
    usize::try_from(place).ok().filter(|place| *place < len)
}

fn take(list: &mut List, front: bool) -> Option<Bytes> {
    if front { list.pop_front() } else { list.pop_back() }
}

fn push(list: &mut List, value: Bytes, front: bool) {
    if front { list.push_front(value) } else { list.push_back(value) }
}

impl ListCommand {
    pub(super) fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        let none = List::new();
        Ok(match self {
            Self::Count { name } => RedisAnswer::count(keys.value(name)?.unwrap_or(&none).len()),
            Self::Get { name, index: at } => {
                let list = keys.value(name)?.unwrap_or(&none);
                RedisAnswer::text(index(*at, list.len()).and_then(|at| list.get(at)))
            }
            Self::Range { name, from, to } => {
                let list = keys.value(name)?.unwrap_or(&none);
                RedisAnswer::texts(list.range(span(*from, *to, list.len())))
            }
            Self::Find { name, value, rank, count, looks_max } => {
                let list = keys.all_of(name, Work::visited)?.0.unwrap_or(&none);
                find(list, value, *rank, *count, *looks_max)
            }
            Self::Push { name, values, front, only_existing } => {
                if *only_existing && keys.value::<List>(name)?.is_none() {
                    return Ok(RedisAnswer::Int(0));
                }
                keys.edit(name, growth(values), |list: &mut List| {
                    values.iter().for_each(|value| push(list, value.clone(), *front));
                    Ok((RedisAnswer::count(list.len()), true))
                })?
            }
            Self::Pop { name, count, front } => {
                if keys.value::<List>(name)?.is_none() {
                    return Ok(if count.is_some() {
                        RedisAnswer::NilList
                    } else {
                        RedisAnswer::Nil
                    });
                }
                keys.edit(name, 0, |list: &mut List| {
                    let many = count.unwrap_or(1).min(list.len() as u64);
                    let taken: Vec<_> = (0..many).filter_map(|_| take(list, *front)).collect();
                    let answer = match count {
                        Some(_) => RedisAnswer::texts(&taken),
                        None => RedisAnswer::text(taken.first()),
                    };
                    Ok((answer, many > 0))
                })?
            }
            Self::Move { from, to, from_front, to_front } => {
                if keys.value::<List>(from)?.is_none() {
                    return Ok(RedisAnswer::Nil);
                }
                if from == to {
                    return keys.edit(from, 0, |list: &mut List| {
                        let moved = take(list, *from_front);
                        moved.iter().for_each(|moved| push(list, moved.clone(), *to_front));
                        Ok((RedisAnswer::text(moved.as_ref()), true))
                    });
                }
                let list = keys.value::<List>(from)?.unwrap_or(&none);
                let moved = if *from_front { list.front() } else { list.back() }.cloned();
                if let Some(moved) = &moved {
                    // First what may be refused: the other key may be full, or of another type.
                    keys.edit(to, growth([moved]), |list: &mut List| {
                        push(list, moved.clone(), *to_front);
                        Ok(((), true))
                    })?;
                    keys.edit(from, 0, |list: &mut List| Ok((take(list, *from_front), true)))?;
                }
                RedisAnswer::text(moved.as_ref())
            }
            Self::Set { name, index: at, value } => {
                if keys.value::<List>(name)?.is_none() {
                    return Err(RedisError::NoSuchKey.into());
                }
                keys.edit(name, growth([value]), |list: &mut List| {
                    let at = index(*at, list.len()).ok_or(RedisError::NoSuchIndex)?;
                    list[at] = value.clone();
                    Ok((RedisAnswer::Ok, true))
                })?
            }
            Self::Insert { name, before, pivot, value } => {
                if keys.value::<List>(name)?.is_none() {
                    return Ok(RedisAnswer::Int(0));
                }
                keys.pay_for_pass(name, Work::visited)?;
                keys.edit(name, growth([value]), |list: &mut List| {
                    let Some(at) = list.iter().position(|it| it == pivot) else {
                        return Ok((RedisAnswer::Int(-1), false));
                    };
                    list.insert(if *before { at } else { at + 1 }, value.clone());
                    Ok((RedisAnswer::count(list.len()), true))
                })?
            }
            Self::Remove { name, count, value } => {
                keys.pay_for_pass(name, Work::visited)?;
                keys.edit(name, 0, |list: &mut List| {
                    let (len, most) = (list.len(), count.unsigned_abs());
                    let mut left = if most == 0 { u64::MAX } else { most };
                    let mut stays = |it: &Bytes| {
                        let goes = left > 0 && it == value;
                        left -= u64::from(goes);
                        !goes
                    };
                    if *count < 0 {
                        let kept: Vec<_> = list.drain(..).rev().filter(|it| stays(it)).collect();
                        list.extend(kept.into_iter().rev());
                    } else {
                        list.retain(|it| stays(it));
                    }
                    let gone = len - list.len();
                    Ok((RedisAnswer::count(gone), gone > 0))
                })?
            }
            Self::Trim { name, from, to } => keys.edit(name, 0, |list: &mut List| {
                let (len, kept) = (list.len(), span(*from, *to, list.len()));
                list.truncate(kept.end);
                list.drain(..kept.start);
                Ok((RedisAnswer::Ok, list.len() < len))
            })?,
        })
    }
}

fn find(list: &List, value: &Bytes, rank: i64, count: Option<u64>, looks: u64) -> RedisAnswer {
    let looks = if looks == 0 { list.len() } else { looks as usize };
    let all: Box<dyn Iterator<Item = (usize, &Bytes)>> = match rank < 0 {
        true => Box::new(list.iter().enumerate().rev()),
        false => Box::new(list.iter().enumerate()),
    };
    let found =
        all.take(looks).filter(|(_, it)| *it == value).map(|(at, _)| RedisAnswer::count(at));
    let mut found = found.skip(rank.unsigned_abs() as usize - 1);
    match count {
        None => found.next().unwrap_or(RedisAnswer::Nil),
        Some(0) => RedisAnswer::List(found.collect()),
        Some(count) => RedisAnswer::List(found.take(count as usize).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_cut_to_what_there_is() {
        assert_eq!(span(0, -1, 5), 0..5);
        assert_eq!(span(-3, -2, 5), 2..4);
        assert_eq!(span(1, 99, 5), 1..5);
        assert_eq!(span(-99, 0, 5), 0..1);
        assert_eq!(span(3, 1, 5), 0..0);
        assert_eq!(span(5, 9, 5), 0..0);
        assert_eq!(span(0, -1, 0), 0..0);
        assert_eq!(span(i64::MIN, i64::MAX, 5), 0..5);
    }
}
