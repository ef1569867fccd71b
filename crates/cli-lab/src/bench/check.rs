//! `jeton bench check`: how much a local check of an access token costs a resource server.
//!
//! The benchmark writes revocations to one node with fsync enabled, builds a view of them as a
//! resource server would, and queries the view in random order. It verifies every result. The
//! baseline is a lookup in a plain hash map.
//!
//! A *view* ([`RevocationView`]) is the client's in-memory copy of the revocations. A *cutoff* of a
//! subject revokes all tokens that were issued to it earlier.

use std::collections::HashMap;
use std::hint::black_box;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use futures::{StreamExt, TryStreamExt};
use jeton_client::{Claims, Cut, FamilyId, Position, RevocationView, Tenant, Verdict, ViewOptions};
use jeton_nodes::footprint::Memory;
use tokio::time::Instant;

use super::nodes::{self, CLIENT, STEP_TIMEOUT, TENANT};
use super::order::spread;
use super::report::{ratio, rounded};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, print_stderr};

/// Timeout for loading the view's snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of concurrent requests while the benchmark writes its revocations.
const CONCURRENCY: usize = 1_024;
/// One in this many revocations is a cutoff of a subject. Each other revocation revokes one access
/// token.
const ENTRIES_PER_CUTOFF: usize = 4;
/// The number of checks between two readings of the clock. It is large, so that reading the clock
/// doesn't distort the result.
const CHECKS_PER_ROUND: usize = 65_536;

/// The arguments of `jeton bench check`.
#[derive(Debug, Clone, Args)]
pub struct CheckArgs {
    /// Number of revocations in the view.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(16..=20_000_000))]
    pub entries: u32,
    /// How long each figure is measured, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: u64,
    /// Keep the node's data in this directory, which must be empty, instead of a temporary one.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// Runs the benchmark.
pub async fn run(args: CheckArgs, format: OutputFormat) -> Result<Exit> {
    let (mut cluster, client) = nodes::start_single(args.dir.clone()).await?;
    let tenant = client.tenant(TENANT)?;

    let started_at = Instant::now();
    write_revocations(&tenant, args.entries as usize).await?;
    let seconds = started_at.elapsed().as_secs_f64();
    print_stderr(&format!("{} revocations in {seconds:.1} s", args.entries));
    // Write one final revocation as a marker. Once the view has reached its log position, the view
    // contains all earlier revocations.
    let last_position = tenant.revoke_where(Cut::of_subject("last"), STEP_TIMEOUT).await?;

    let resident_bytes = || Memory::from_pid(std::process::id()).map(|memory| memory.now_bytes);
    let resident_before = resident_bytes();
    let started_at = Instant::now();
    // Tolerate a long lag, so that checks on a busy machine don't fail because the view is stale.
    let options = ViewOptions { max_staleness: STEP_TIMEOUT, ..ViewOptions::default() };
    let view = tenant.view(options)?;
    // Wait until the view has caught up with the marker.
    view.fresh(last_position, SNAPSHOT_TIMEOUT).await?;
    let load_time = started_at.elapsed();

    let entry_count = view.len();
    ensure!(entry_count == u64::from(args.entries) + 1, "the view holds {entry_count} entries");
    let memory_growth = match (resident_before, resident_bytes()) {
        (Some(before), Some(after)) => Some(after.saturating_sub(before)),
        _ => None,
    };

    let bench = Bench {
        view,
        prepared_claims: PreparedClaims::new(args.entries as usize),
        duration: Duration::from_secs(args.seconds),
        last_position,
    };
    let table_bytes = bench.view.bytes();
    let times = bench.measure().await?;
    cluster.stop_all(Duration::from_secs(20)).await?;

    format.print(&output(&times, entry_count, table_bytes, memory_growth, load_time))?;
    Ok(Exit::Ok)
}

/// The mean duration of each kind of check, in nanoseconds.
#[derive(Debug)]
struct CheckTimes {
    /// The mean time to check an active token that has every claim. The view looks up each claim,
    /// and finds no revocation.
    active_ns: f64,
    /// The mean time to check a token that has every claim, and whose `jti` is revoked.
    denied_ns: f64,
    /// The mean time to check a revoked token by its `jti` alone, which takes one lookup.
    single_lookup_ns: f64,
    /// The mean time to check whether the view is stale. This time is included in `active_ns`.
    staleness_ns: f64,
    /// The baseline: the mean time to look up one of the view's keys in a standard `HashMap`.
    hash_map_ns: f64,
}

/// Formats the results. `table_bytes` is the size of the view's tables. `memory_growth` is the
/// growth of the process's resident memory, which includes leftovers from loading the snapshot.
fn output(
    times: &CheckTimes,
    entries: u64,
    table_bytes: u64,
    memory_growth: Option<u64>,
    load_time: Duration,
) -> CliOutput {
    let one_decimal = |value: f64| (value * 10.0).round() / 10.0;
    let per_entry = |bytes: u64| one_decimal(ratio(u128::from(bytes), u128::from(entries)));
    let snapshot_s = rounded(load_time.as_secs_f64());

    let mut output = CliOutput::default()
        .field("entries", entries)
        .json("snapshot_s", snapshot_s)
        .row("snapshot", format!("{snapshot_s:.2} s"))
        .json("bytes_per_entry", per_entry(table_bytes))
        .row("tables, per entry", format!("{:.0} B", per_entry(table_bytes)))
        .json_if("resident_bytes_per_entry", memory_growth.map(per_entry));

    let figures = [
        ("active_ns", "active token, all claims", times.active_ns),
        ("staleness_ns", "of this, the clock", times.staleness_ns),
        ("denied_ns", "revoked token, all claims", times.denied_ns),
        ("one_look_ns", "revoked token, one lookup", times.single_lookup_ns),
        ("hash_map_ns", "plain hash map, one lookup", times.hash_map_ns),
    ];
    for (name, label, ns) in figures {
        let ns = one_decimal(ns);
        output = output.json(name, ns).row(label, format!("{ns:.1} ns"));
    }
    output.json("one_look_per_hash_map", rounded(times.single_lookup_ns / times.hash_map_ns))
}

async fn write_revocations(tenant: &Tenant, entries: usize) -> Result<()> {
    let revocations = (0..entries).map(|number| async move {
        if number % ENTRIES_PER_CUTOFF == 0 {
            let cut = Cut::of_subject(format!("user-{number}"));
            tenant.revoke_where(cut, STEP_TIMEOUT).await.map(drop)
        } else {
            tenant
                .revoke_access_token(jti_for_number(number), CLIENT, None, STEP_TIMEOUT)
                .await
                .map(drop)
        }
    });
    futures::stream::iter(revocations).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    Ok(())
}

fn jti_for_number(number: usize) -> String {
    format!("{number:016x}-access-token")
}

/// The claims of the tokens that the benchmark checks, in the order of use. They are built in
/// advance, so that the time to format them is not measured.
struct PreparedClaims {
    revoked_jtis: Vec<String>,
    active_jtis: Vec<String>,
    subjects: Vec<String>,
    sessions: Vec<String>,
}

impl PreparedClaims {
    fn new(entries: usize) -> Self {
        // Skip the numbers that were used for cutoffs. For each remaining number, only the `jti`
        // from `jti_for_number` is revoked, and the subject is not.
        let revoked_numbers: Vec<_> =
            spread(entries).filter(|number| number % ENTRIES_PER_CUTOFF != 0).collect();
        let with_prefix = |prefix: &str| -> Vec<_> {
            revoked_numbers.iter().map(|number| format!("{prefix}-{number}")).collect()
        };
        Self {
            active_jtis: with_prefix("other-access-token"),
            subjects: with_prefix("user"),
            sessions: with_prefix("session"),
            revoked_jtis: revoked_numbers.into_iter().map(jti_for_number).collect(),
        }
    }
}

struct Bench {
    view: RevocationView,
    prepared_claims: PreparedClaims,
    duration: Duration,
    /// The log position of the benchmark's last revocation. The checked tokens claim this position,
    /// so that they are not older than any cutoff, and no cutoff revokes them.
    last_position: Position,
}

impl Bench {
    async fn measure(&self) -> Result<CheckTimes> {
        let view = &self.view;
        let prepared_claims = &self.prepared_claims;
        let full_claims = |jti, index: usize| {
            let mut family = [0; 16];
            family[..8].copy_from_slice(&(index as u64).to_le_bytes());
            Claims {
                jti: Some(jti),
                subject: Some(&*prepared_claims.subjects[index]),
                client: Some(CLIENT),
                device: None,
                session: Some(&*prepared_claims.sessions[index]),
                family: Some(FamilyId(family)),
                position: Some(self.last_position),
                issued_at: None,
            }
        };

        let active_ns = self
            .time_calls(|index| {
                view.check(&full_claims(&*prepared_claims.active_jtis[index], index))
                    == Verdict::Active
            })
            .await?;

        let is_denied = |claims: &Claims<'_>| matches!(view.check(claims), Verdict::Denied(_));
        let denied_ns = self
            .time_calls(|index| {
                is_denied(&full_claims(&*prepared_claims.revoked_jtis[index], index))
            })
            .await?;

        let only_jti = |index: usize| Claims {
            jti: Some(&*prepared_claims.revoked_jtis[index]),
            client: Some(CLIENT),
            ..Claims::default()
        };
        let single_lookup_ns = self.time_calls(|index| is_denied(&only_jti(index))).await?;
        let staleness_ns = self.time_calls(|_| view.staleness().is_some()).await?;

        let map: HashMap<&str, usize> = prepared_claims
            .revoked_jtis
            .iter()
            .enumerate()
            .map(|(index, jti)| (&**jti, index))
            .collect();
        let hash_map_ns = self
            .time_calls(|index| map.get(&*prepared_claims.revoked_jtis[index]) == Some(&index))
            .await?;

        Ok(CheckTimes { active_ns, denied_ns, single_lookup_ns, staleness_ns, hash_map_ns })
    }

    /// Returns the mean nanoseconds per call of `check`, which must return `true`. Other runtime
    /// threads update the view meanwhile.
    async fn time_calls(&self, mut check: impl FnMut(usize) -> bool) -> Result<f64> {
        let len = self.prepared_claims.revoked_jtis.len();
        let mut call_count = 0_u64;
        let mut correct_count = 0_u64;
        let mut index = 0;

        let started_at = Instant::now();
        while started_at.elapsed() < self.duration {
            for _ in 0..CHECKS_PER_ROUND {
                correct_count += u64::from(black_box(check(black_box(index))));
                index = if index + 1 == len { 0 } else { index + 1 };
            }
            call_count += CHECKS_PER_ROUND as u64;
            // Yield between rounds, so that the benchmark can react to Ctrl-C.
            tokio::task::yield_now().await;
        }

        let elapsed = started_at.elapsed();
        ensure!(
            correct_count == call_count,
            "{} of {call_count} checks had a wrong result",
            call_count - correct_count
        );
        Ok(ratio(elapsed.as_nanos(), u128::from(call_count)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepared_claims_contain_each_revoked_token_once() {
        for entries in [16, 1_000, 4_096] {
            let prepared_claims = PreparedClaims::new(entries);
            let mut revoked_jtis = prepared_claims.revoked_jtis.clone();
            revoked_jtis.sort();
            revoked_jtis.dedup();
            assert_eq!(revoked_jtis.len(), entries - entries.div_ceil(ENTRIES_PER_CUTOFF));
            assert_eq!(prepared_claims.subjects.len(), revoked_jtis.len());
        }
    }

    #[test]
    fn check_benchmark_reports_memory_and_relative_speed() {
        let times = CheckTimes {
            active_ns: 123.44,
            denied_ns: 80.0,
            single_lookup_ns: 75.0,
            staleness_ns: 20.06,
            hash_map_ns: 100.0,
        };

        let report = output(&times, 10, 1_000, None, Duration::from_millis(1_500));
        assert_eq!(
            serde_json::to_string(&report).unwrap(),
            "{\"entries\":10,\"snapshot_s\":1.5,\"bytes_per_entry\":100.0,\"active_ns\":123.4,\
             \"staleness_ns\":20.1,\"denied_ns\":80.0,\"one_look_ns\":75.0,\
             \"hash_map_ns\":100.0,\"one_look_per_hash_map\":0.75}"
        );
    }
}
