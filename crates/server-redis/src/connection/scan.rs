//! Handles `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`, which read key names page by page. Each page
//! has its own work budget, and expensive pages are throttled.

use bytes::Bytes;
use jeton_core::budget::{Budget, Work};
use jeton_core::command::RedisError;
use jeton_core::ids::TenantId;
use jeton_core::redis::{self, pattern};
use jeton_core::reply::RedisReply;
use jeton_core::tables::ReadTables as _;
use jeton_server_base::calls::failures;
use tokio::time::timeout;

use super::key_commands::KeyReader;
use super::{CommandResult, RedisConnectionState};
use crate::command_table::to_lowercase;
use crate::errors::failure_to_error;
use crate::pinned_memory::PinnedMemoryReservation;
use crate::proposal::{COMMAND_TIMEOUT, random};

/// Maximum rows per page. It is low because the node can't apply commands while it reads a page.
const PAGE_ROWS_MAX: usize = 64;
/// Upper limit for the `COUNT` option of `SCAN`.
const COUNT_MAX: usize = 1_000;

/// Matching a pattern against a key name may take this many steps per byte of the name for free.
/// Further steps are charged to a budget that all keys of the command share.
const FREE_STEPS_PER_BYTE: usize = 3;
/// A shorter key name gets as many free steps as a name of this length.
const ASSUMED_NAME_BYTES_MIN: usize = 1_024;

/// The filters of a scan.
#[derive(Default)]
struct ScanOptions<'a> {
    pattern: Option<&'a Bytes>,
    /// The `TYPE` option, such as `hash`.
    kind: Option<String>,
    /// Set by `INCLUDE suspended`, an option that Redis doesn't have.
    includes_suspended: bool,
}

/// Reads the keys of one database page by page.
struct KeyScanner<'a> {
    reader: KeyReader<'a>,
    db: u8,
    /// The work that the whole command may spend on pattern matching, in addition to the free steps
    /// for each key name (see [`FREE_STEPS_PER_BYTE`]).
    excess_budget: Budget,
}

impl KeyScanner<'_> {
    /// Returns the matching names in the next page, and the next cursor, which is 0 at the end.
    async fn next_page(
        &mut self,
        cursor: u64,
        rows_max: usize,
        filter: &ScanOptions<'_>,
    ) -> Result<(Vec<RedisReply>, u64), RedisError> {
        let tenant = self.reader.reads.tenant;
        let db = self.db;
        let page = self.reader.read_rows(|rows, now| {
            let page =
                redis::page(rows, now, tenant, db, cursor, rows_max, filter.includes_suspended)?;

            let bytes: usize =
                page.keys.iter().map(|(name, _)| name.len().max(ASSUMED_NAME_BYTES_MIN)).sum();
            let allowance = Work::pattern(FREE_STEPS_PER_BYTE * bytes);
            let budget = Budget::new(Work::STEP.max(allowance));

            let is_match = |(name, kind): &(Bytes, redis::KeyType)| {
                filter.pattern.is_none_or(|filter| pattern::matches(filter, name, &budget))
                    && filter.kind.as_ref().is_none_or(|filter| filter == kind.name())
            };
            let names =
                page.keys.into_iter().filter(is_match).map(|(name, _)| RedisReply::Text(name));
            let names = names.collect();
            rows.spend(budget.spent());
            Ok((names, page.next, budget, allowance))
        });
        let (names, next, budget, allowance) = page.await?;

        self.excess_budget.spend(budget.spent() - allowance);
        if budget.is_spent() || self.excess_budget.is_spent() {
            return Err(RedisError::TooCostly);
        }

        if next != 0 {
            tokio::task::yield_now().await;
        }
        Ok((names, next))
    }
}

impl RedisConnectionState {
    pub(crate) async fn scan(
        &mut self,
        tenant: &TenantId,
        name: &str,
        args: &[Bytes],
    ) -> CommandResult {
        let _permit = self.admit_operation(tenant).await?;

        // `KEYS` and `DBSIZE` read the whole database, so only a few of them may run at once for a
        // tenant. Wait for a permit.
        let _scan_permit = if matches!(name, "keys" | "dbsize") {
            let permit = timeout(COMMAND_TIMEOUT, self.server.full_scans.acquire(tenant, 1)).await;
            Some(permit.map_err(|_| failure_to_error(failures::reads_too_costly()))?)
        } else {
            None
        };

        let reader = self.key_reader(tenant, "redis scan").await?;
        let mut scanner =
            KeyScanner { reader, db: self.db, excess_budget: Budget::new(Work::STEP) };

        match (name, args) {
            ("scan", [cursor, options @ ..]) => scan(&mut scanner, cursor, options).await,
            ("keys", [pattern]) => {
                let memory = self.server.pinned_memory.new_reservation(Some(tenant));
                list_keys(&mut scanner, pattern, memory).await
            }
            ("dbsize", []) => count_keys(&mut scanner).await,
            ("randomkey", []) => random_key(&mut scanner).await,
            (name, _) => Err(RedisError::arity(name)),
        }
    }
}

/// Handles `KEYS`. The collected names count towards the memory limit through `memory`.
async fn list_keys(
    scanner: &mut KeyScanner<'_>,
    pattern: &Bytes,
    mut memory: PinnedMemoryReservation,
) -> CommandResult {
    let filter = ScanOptions { pattern: Some(pattern), ..ScanOptions::default() };
    let mut names = Vec::new();
    let mut cursor = 0;
    loop {
        let (page, next) = scanner.next_page(cursor, PAGE_ROWS_MAX, &filter).await?;
        memory.add(page.iter().map(|key| size_of_val(key) + key.estimated_size()).sum())?;
        names.extend(page);
        cursor = next;
        if cursor == 0 {
            return Ok(RedisReply::List(names));
        }
    }
}

/// Handles `DBSIZE`.
async fn count_keys(scanner: &mut KeyScanner<'_>) -> CommandResult {
    let no_filter = ScanOptions::default();
    let mut count = 0;
    let mut cursor = 0;
    loop {
        let (page, next) = scanner.next_page(cursor, PAGE_ROWS_MAX, &no_filter).await?;
        count += page.len();
        cursor = next;
        if cursor == 0 {
            return Ok(RedisReply::count(count));
        }
    }
}

/// Handles `RANDOMKEY`: takes the first key after a random cursor, wrapping around at the end.
async fn random_key(scanner: &mut KeyScanner<'_>) -> CommandResult {
    let no_filter = ScanOptions::default();
    // A cursor is the 48-bit hash of a key name.
    let random_cursor = random() >> 16;
    for mut cursor in [random_cursor, 0] {
        loop {
            let (page, next) = scanner.next_page(cursor, PAGE_ROWS_MAX, &no_filter).await?;
            if let Some(name) = page.into_iter().next() {
                return Ok(name);
            }
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
    }
    Ok(RedisReply::Nil)
}

/// Handles `SCAN`.
async fn scan(scanner: &mut KeyScanner<'_>, cursor: &[u8], options: &[Bytes]) -> CommandResult {
    let parse_number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
    let mut cursor = parse_number(cursor).ok_or_else(|| RedisError::new("ERR invalid cursor"))?;

    let mut filter = ScanOptions::default();
    // Redis' default for `COUNT`.
    let mut count = 10;
    let (pairs, rest) = options.as_chunks::<2>();
    for [option, value] in pairs {
        match &*option.to_ascii_lowercase() {
            b"match" => filter.pattern = Some(value),
            b"type" => filter.kind = Some(to_lowercase(value)),
            b"include" if to_lowercase(value) == "suspended" => filter.includes_suspended = true,
            b"count" => {
                let number = parse_number(value).ok_or(RedisError::NotInteger)?;
                count = usize::try_from(number).unwrap_or(COUNT_MAX);
                if count == 0 {
                    return Err(RedisError::Syntax);
                }
            }
            _ => return Err(RedisError::Syntax),
        }
    }
    if !rest.is_empty() {
        return Err(RedisError::Syntax);
    }

    let mut names = Vec::new();
    let mut remaining_count = count.min(COUNT_MAX);
    while remaining_count > 0 {
        let rows = remaining_count.min(PAGE_ROWS_MAX);
        let (page, next) = scanner.next_page(cursor, rows, &filter).await?;
        cursor = next;
        remaining_count -= rows;
        names.extend(page);
        if cursor == 0 {
            break;
        }
    }

    let cursor = RedisReply::Text(cursor.to_string().into());
    Ok(RedisReply::List(vec![cursor, RedisReply::List(names)]))
}
