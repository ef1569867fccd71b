//! The kinds of expensive requests. Each kind is a function that stores its test data, and returns
//! the requests to repeat. The function's comment explains why they are expensive.

mod keys;
mod operations;
mod scripts;
pub mod web;

use anyhow::{Result, ensure};
use futures::future::LocalBoxFuture;

use super::phase::{RepeatedRequests, Setup};

#[derive(Clone, Copy)]
pub struct Kind {
    /// The module and function name, such as `keys/copy`.
    pub name: &'static str,
    pub build: for<'a> fn(&'a Setup<'a>) -> LocalBoxFuture<'a, Result<RepeatedRequests>>,
}

impl Kind {
    pub fn uses_redis_keys(self) -> bool {
        self.name.starts_with("keys/") || self.name.starts_with("scripts/")
    }
}

macro_rules! kinds {
    ($($file:ident: $($function:ident)*;)*) => {
        &[$($(Kind {
            name: concat!(stringify!($file), "/", stringify!($function)),
            build: |setup| Box::pin($file::$function(setup)),
        },)*)*]
    };
}

const ALL: &[Kind] = kinds! {
    keys: copy rename append setrange combine match_members match_names walk ranks edits repeats
        delete watch getset expiry flush long unread publish;
    scripts: loops memory patterns arguments calls json results compile abandoned;
    operations: create touch records replies transactions caps evictions listings counts find
        collect predicates revocations sessions access waiters flights watches export erase
        messages;
    web: bodies forms tokens logout signals status_lists;
};

/// Returns the kinds of expensive requests whose names start with one of the comma-separated
/// `prefixes`.
pub fn matching_prefixes(prefixes: &str) -> Result<Vec<Kind>> {
    for prefix in prefixes.split(',') {
        let names: Vec<_> = ALL.iter().map(|kind| kind.name).collect();
        let is_known = names.iter().any(|name| name.starts_with(prefix));
        ensure!(is_known, "no kind begins with {prefix}: choose among {}", names.join(", "));
    }

    let is_selected =
        |kind: &&Kind| prefixes.split(',').any(|prefix| kind.name.starts_with(prefix));
    Ok(ALL.iter().filter(is_selected).copied().collect())
}
