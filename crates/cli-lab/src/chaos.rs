//! `jeton chaos`: injects faults into a cluster of real processes, and verifies its guarantees.
//!
//! As root, the command first re-executes itself in new network and mount namespaces (`unshare`),
//! keeping its process id. This isolates the nodes' networks and disks from the host's, and the
//! kernel removes them when the last process exits, even after SIGKILL.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use jeton_core::ids::millis;
use jeton_harness::chaos::{self, Fault, FaultCount, Plan, Report};
use jeton_nodes::distances::RoundTrips;
use parking_lot::Mutex;

use crate::demo::random_seed;
use crate::demo::view::ProgressDisplay;
use jeton_cli_base::input::parse::{combine_lists, setting};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, print_stderr};
use jeton_cli_base::runtime::CommandFuture;
use jeton_cli_base::runtime::interrupt::unless_interrupted;
use jeton_cli_base::runtime::progress::with_timer_bar;

/// The symlink that identifies this process's network namespace.
const NETWORK_NAMESPACE_PATH: &str = "/proc/self/ns/net";
/// The maximum number of violations to print.
const PRINTED_VIOLATIONS_MAX: usize = 20;

const HELP: &str = "\
While callers rotate tokens, redeem codes, hold locks, save sessions, log users out, erase them, and
use the Redis protocol, faults are injected one by one. The run fails if a fault has no effect:

  kill       SIGKILL to the leader, another node, or all at once
  pause      nodes are frozen, and resume as if no time had passed
  outage     quorum is lost past the refresh grace period; retries and reuse detection must work
  clock      a node's clock is up to a day wrong
  member     a node loses its disk, and is replaced by a new member
  bit        bits flip in a node's files: each must be reported
  upgrade    each node is upgraded to this build; needs --from
  partition  links between nodes are cut, in one direction or both; needs root
  full-disk  one disk, or all, run out of space; needs root
  slow-disk  a disk stalls repeatedly; needs root
  power      one node or all nodes lose power, which discards unsynced writes; needs root

The following faults need root, and last from 20 seconds to minutes. Writes must keep working,
and a leadership transfer must not reduce the number of serving nodes. If the cluster's health check
reports OK, a node is killed to verify that the cluster can really lose one:

  hung-disk      the leader's disk completes no write
  disk-error     the leader's disk returns EIO
  large-packets  the leader's large packets are lost
  slow-link      a follower receives 2 Mbit/s
  cut-link       one link is cut
  packet-loss    all links lose 1 % of their packets
  double         a disk hangs during a fault of the network

With --faults none, or with packet-loss alone, any election or critical problem is a false alarm,
and fails the run.

With --set backup_changes_every_s=1, the change files must lead from each full backup to the next.

Finally, every login is read from every node, and their states are compared. All traffic stays on
this machine. Everything that this command creates is removed when it ends. If a guarantee was
violated or the run failed, it keeps the operation history and the logs, and prints their location.

Exit codes: 0 every promise was kept, 1 one was broken, 3 the run itself failed.";

/// The arguments of `jeton chaos`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ChaosArgs {
    /// How long to inject faults, in seconds. Each fault is injected at least once.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// The seed of every random choice. Default: random.
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// Number of nodes.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(3..=9))]
    pub nodes: u8,
    /// Put the nodes into regions with these round trips, as `jeton bench regions` does.
    #[arg(long, value_name = "MS,…")]
    pub round_trips: Option<RoundTrips>,
    /// Let nodes check tokens without a quorum (local checks), and verify that every node enforces
    /// a revocation as soon as it is acknowledged.
    #[arg(long, conflicts_with = "from")]
    pub local_checks: bool,
    /// Number of concurrent callers.
    #[arg(long, value_name = "COUNT", default_value_t = 32)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub callers: u32,
    /// Only these faults.
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',', value_parser = Fault::from_name)]
    pub faults: Vec<Fault>,
    /// The `jeton` program to attack. Default: this one.
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// Start the nodes with this older `jeton` program, and upgrade them while faults are injected.
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Hold the upgrade open with `level_max`, and finally return all nodes to the older program.
    #[arg(long, requires = "from")]
    pub rollback: bool,
    /// Keep the history and the nodes' data and logs, and print where they are. As root, the data
    /// is in the file systems `disk-N.image`.
    #[arg(long)]
    pub keep: bool,
    /// A setting for all nodes, by its name in the configuration; may be repeated. For a single
    /// node, put its number first: `2:state_engine=sled`.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
    /// The network namespace that this process had before `unshare`.
    #[arg(long, hide = true)]
    pub isolated: Option<PathBuf>,
}

/// Runs the command.
pub fn run(args: ChaosArgs, format: OutputFormat) -> CommandFuture<'static> {
    Box::pin(run_chaos(args, format))
}

async fn run_chaos(args: ChaosArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    // `--isolated` names the network namespace in which the command ran before it re-executed
    // itself. The process is isolated only if its current namespace is a different one.
    let namespace = std::fs::read_link(NETWORK_NAMESPACE_PATH).ok();
    let is_isolated =
        args.isolated.is_some_and(|former| namespace.is_some_and(|current| current != former));
    if !is_isolated && rustix::process::geteuid().is_root() {
        reexec_in_new_namespaces()?;
    }

    let resolve_program = |path: PathBuf| {
        path.canonicalize().with_context(|| format!("can't find the program {}", path.display()))
    };
    let seed = match args.seed {
        Some(seed) => seed,
        None => random_seed()?,
    };
    let binary = match args.binary {
        Some(binary) => binary,
        None => std::env::current_exe()?,
    };
    let mut faults = if args.faults.is_empty() { Fault::ALL.into() } else { args.faults };
    faults.extend(args.from.is_some().then_some(Fault::Upgrade));
    faults.extend(args.rollback.then_some(Fault::Rollback));
    let plan = Plan {
        binary: resolve_program(binary)?,
        from: args.from.map(resolve_program).transpose()?,
        nodes: usize::from(args.nodes),
        round_trips: args.round_trips,
        local_checks: args.local_checks,
        seed,
        duration: Duration::from_secs(args.seconds),
        callers: args.callers as usize,
        faults: faults.into_iter().collect(),
        isolated: is_isolated,
        keep: args.keep,
        settings: combine_lists(&args.settings),
    };

    let progress_display = Mutex::new(ProgressDisplay::new());
    let run = chaos::run(&plan, |message| progress_display.lock().print_event(message));
    let result = unless_interrupted(with_timer_bar("attacking", plan.duration, run)).await;
    let report = result.with_context(|| format!("the run failed (--seed {seed})"))?;

    for violation in report.violations.iter().take(PRINTED_VIOLATIONS_MAX) {
        print_stderr(violation);
    }
    format.print(&output(&report, &plan))?;
    Ok(if report.ok() { Exit::Ok } else { Exit::Refused })
}

/// Replaces this process with a copy of itself in new network and mount namespaces, and then never
/// returns. Returns `Ok` if namespaces are unavailable, so that the run continues without them.
fn reexec_in_new_namespaces() -> anyhow::Result<()> {
    const NAMESPACES: [&str; 3] = ["--net", "--mount", "--"];
    let unshare_command = || {
        let mut command = Command::new("unshare");
        command.args(NAMESPACES);
        command
    };

    // First check with a harmless command that `unshare` and `ip` work here.
    match unshare_command().args(["ip", "link", "set", "lo", "up"]).output() {
        Ok(trial) if trial.status.success() => {
            let program = std::env::current_exe().context("can't find this program")?;
            let arguments = std::env::args_os().skip(1);
            let original_namespace = std::fs::read_link(NETWORK_NAMESPACE_PATH)?;
            let mut reexec = unshare_command();
            reexec.arg(program).args(arguments).arg("--isolated").arg(original_namespace);
            Err(reexec.exec().into())
        }
        _ => Ok(()),
    }
}

fn output(report: &Report, plan: &Plan) -> CliOutput {
    let Report { operations, objects, faults, skipped, violations, .. } = report;
    let mut output = CliOutput::default()
        .field("seed", plan.seed)
        .field("nodes", plan.nodes)
        .field("operations", *operations)
        .labelled("objects", "histories judged", *objects);

    let mut injected_faults = CliOutput::default();
    for (fault, FaultCount { times, on_all_nodes }) in faults {
        let suffix = match on_all_nodes {
            0 => String::new(),
            count => format!(", {count} on all nodes at once"),
        };
        injected_faults = injected_faults.row(fault.name(), format!("{times} ×{suffix}")).json(
            fault.name(),
            CliOutput::default().json("times", *times).json("on_all_nodes", *on_all_nodes),
        );
    }

    let mut skipped_part = CliOutput::default();
    for (fault, reason) in skipped {
        skipped_part =
            skipped_part.labelled(fault.name(), fault.name(), format!("left out: {reason}"));
    }
    output = output.part("faults", injected_faults).part("left_out", skipped_part);

    if let Some((write_gap, preceding_fault)) = report.longest_gap {
        let write_gap_ms = millis(write_gap);
        output = output
            .row(
                "longest time without a write",
                format!("{write_gap_ms} ms after {preceding_fault} had ended"),
            )
            .json("longest_gap_ms", write_gap_ms)
            .json("longest_gap_after", preceding_fault.name());
    }

    let artifacts = if plan.keep { "data and logs" } else { "history and logs" };
    output
        .field("violations", violations.len())
        .json_if("kept", report.evidence_dir.as_ref().map(|dir| dir.display().to_string()))
        .notes(report.evidence_dir.as_ref().map(|dir| format!("{artifacts}: {}", dir.display())))
        .json("ok", report.ok())
        .note(if report.ok() {
            "ok: every promise was kept"
        } else {
            "NOT OK: a promise was broken, or nothing happened"
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_lists_injected_and_skipped_faults() {
        let plan = Plan {
            binary: "jeton".into(),
            from: None,
            nodes: 3,
            round_trips: None,
            local_checks: false,
            seed: 7,
            duration: Duration::from_secs(1),
            callers: 1,
            faults: Fault::ALL.into(),
            isolated: false,
            keep: false,
            settings: Vec::new(),
        };
        let mut report = Report {
            operations: 9,
            objects: 1,
            faults: [(Fault::Kill, FaultCount { times: 4, on_all_nodes: 1 })].into(),
            skipped: [(Fault::Power, "needs root".to_owned())].into(),
            longest_gap: Some((Duration::from_millis(812), Fault::Kill)),
            ..Report::default()
        };

        assert_eq!(
            serde_json::to_string(&output(&report, &plan)).unwrap(),
            "{\"seed\":7,\"nodes\":3,\"operations\":9,\"objects\":1,\
             \"faults\":{\"kill\":{\"times\":4,\"on_all_nodes\":1}},\
             \"left_out\":{\"power\":\"left out: needs root\"},\"longest_gap_ms\":812,\
             \"longest_gap_after\":\"kill\",\"violations\":0,\"ok\":true}"
        );

        report.violations.push("lost".into());
        assert!(!report.ok());

        report = Report { operations: 9, ..Report::default() };
        assert!(!report.ok(), "a run without faults or histories must fail");
    }
}
