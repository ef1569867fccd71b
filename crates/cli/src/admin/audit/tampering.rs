//! Determines how an audit log was tampered with. The evidence is the log's genuine lines, which
//! are exactly as a node wrote them, and the last sequence number that the cluster has recorded.
//!
//! The sequence numbers of genuine lines can be trusted. If numbers are missing between two genuine
//! lines, each forged line in that gap counts as a changed version of a missing line. If the gap
//! has more forged lines than missing numbers, the surplus lines were inserted.
//!
//! For example, with `x` for a forged line (one without a valid MAC):
//!
//! ```text
//! 1 2 x 4      line 3 was changed
//! 1 2 x 3      x was inserted
//! 1 2 5        lines 3 and 4 are missing
//! 1 2          lines 3 and 4 were cut off, if the cluster has recorded 4 lines
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;

use jeton_client::admin::AuditChain;
use jeton_core::audit::ChainId;
use jeton_core::ids::Mac;

/// A line of an audit log.
#[derive(Debug, Clone, Copy)]
pub struct LogLine {
    /// The index of the source, a file or a member, from which the line was read.
    pub file: usize,
    pub line_number: u64,
    /// The MAC chain to which the line claims to belong. This field and `sequence` can be trusted
    /// only if the line is genuine.
    pub chain: Option<ChainId>,
    pub sequence: Option<u64>,
    /// The MAC of this line. `previous_mac` is the MAC that this line records for its predecessor.
    pub mac: Option<Mac>,
    pub previous_mac: Option<Mac>,
    /// The sequence number of the last line that the node has deleted from its log. `None` unless
    /// this line reports such a deletion.
    pub removed_up_to: Option<u64>,
    /// Whether the line's MAC is valid, which proves that a node wrote the line and nobody has
    /// changed it.
    pub genuine: bool,
}

impl LogLine {
    fn location(&self) -> Location {
        (self.file, self.line_number)
    }

    /// Returns the sequence number if the line is genuine.
    fn trusted_sequence(&self) -> Option<u64> {
        if self.genuine { self.sequence } else { None }
    }
}

/// The file index and line number of a line.
pub type Location = (usize, u64);

/// Evidence of tampering with an audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tampering {
    /// The line with this sequence number was modified.
    Changed { location: Location, sequence: u64 },
    /// No node wrote the line at this location.
    Inserted { location: Location },
    /// The line with this sequence number is duplicated or out of order.
    Repeated { location: Location, sequence: u64 },
    /// A node wrote two different lines with this sequence number, and the line at `location` is
    /// not the version from which the MAC chain continues. That happens if the log was truncated,
    /// and the node then used the number again.
    Rewritten { location: Location, sequence: u64 },
    /// The lines with the sequence numbers `first..=last` are missing from the log of `node`.
    Missing { node: u64, first: u64, last: u64 },
    /// The log of `node` is truncated: the lines `first..=last` are missing at its end.
    CutOff { node: u64, first: u64, last: u64 },
}

impl Tampering {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Changed { .. } => "CHANGED",
            Self::Inserted { .. } => "INSERTED",
            Self::Repeated { .. } => "REPEATED",
            Self::Rewritten { .. } => "REWRITTEN",
            Self::Missing { .. } => "MISSING",
            Self::CutOff { .. } => "CUT_OFF",
        }
    }

    pub fn location(&self) -> Option<Location> {
        match self {
            Self::Changed { location, .. }
            | Self::Inserted { location }
            | Self::Rewritten { location, .. }
            | Self::Repeated { location, .. } => Some(*location),
            Self::Missing { .. } | Self::CutOff { .. } => None,
        }
    }

    /// Returns the first and last sequence number of the affected lines, or `None` for an inserted
    /// line.
    pub fn sequence_range(&self) -> Option<(u64, u64)> {
        match self {
            Self::Changed { sequence, .. }
            | Self::Rewritten { sequence, .. }
            | Self::Repeated { sequence, .. } => Some((*sequence, *sequence)),
            Self::Missing { first, last, .. } | Self::CutOff { first, last, .. } => {
                Some((*first, *last))
            }
            Self::Inserted { .. } => None,
        }
    }
}

impl fmt::Display for Tampering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe_lines = |first: &u64, last: &u64| {
            if first == last {
                format!("line {first} is")
            } else {
                format!("lines {first} to {last} are")
            }
        };

        match self {
            Self::Changed { sequence, .. } => {
                write!(f, "this was line {sequence}, and was changed")
            }
            Self::Inserted { .. } => f.write_str("no node wrote this line: it was inserted"),
            Self::Repeated { sequence, .. } => {
                write!(f, "line {sequence} is duplicated or out of order")
            }
            Self::Rewritten { sequence, .. } => {
                write!(
                    f,
                    "the log did not continue after this line {sequence}: its end was cut off"
                )
            }
            Self::Missing { node, first, last } => {
                write!(f, "{} missing from the log of node {node}", describe_lines(first, last))
            }
            Self::CutOff { node, first, last } => {
                write!(
                    f,
                    "{} missing at the end of the log of node {node}, unless this copy is older",
                    describe_lines(first, last)
                )
            }
        }
    }
}

/// A run of lines from one log and one file, with increasing sequence numbers.
struct LineRun<'l> {
    first_sequence: u64,
    lines: Vec<&'l LogLine>,
}

impl<'l> LineRun<'l> {
    fn new(lines: Vec<&'l LogLine>) -> Self {
        let first_genuine = lines.iter().find(|line| line.genuine).and_then(|line| line.sequence);
        let lowest_claimed = lines.iter().filter_map(|line| line.sequence).min();
        Self { first_sequence: first_genuine.or(lowest_claimed).unwrap_or(u64::MAX), lines }
    }

    /// Splits lines into runs with increasing sequence numbers. There can be several runs, because
    /// log files may have been concatenated out of order.
    fn split(lines: Vec<&'l LogLine>) -> Vec<Self> {
        let mut runs = Vec::new();
        let mut run = Vec::new();
        let mut last_sequence = 0;
        for line in lines {
            if let Some(sequence) = line.trusted_sequence() {
                if sequence < last_sequence {
                    runs.push(Self::new(std::mem::take(&mut run)));
                }
                last_sequence = sequence;
            }
            run.push(line);
        }

        runs.push(Self::new(run));
        runs
    }
}

/// Returns all evidence of tampering in `lines`, given the cluster's record of each log in
/// `chains`. With `allow_missing_prefix`, a log may begin at any sequence number, or be absent.
pub fn find_faults(
    lines: &[LogLine],
    chains: &[AuditChain],
    allow_missing_prefix: bool,
) -> Vec<Tampering> {
    let mut faults = Vec::new();
    let mut runs_by_chain = group_by_chain(lines, &mut faults);

    for chain in chains {
        let runs = runs_by_chain.remove(&chain.chain).unwrap_or_default();
        if runs.is_empty() && allow_missing_prefix {
            continue;
        }

        check_chain(chain, runs, allow_missing_prefix, &mut faults);
    }

    // The remaining lines claim to belong to audit logs that the cluster has never recorded, so
    // report them as inserted.
    for line in runs_by_chain.into_values().flatten().flat_map(|run| run.lines) {
        faults.push(Tampering::Inserted { location: line.location() });
    }

    faults
}

/// Groups lines by MAC chain, that is, by the log that they belong to. The chain id in a forged
/// line can't be trusted, so such a line joins the chain of the preceding genuine line.
fn group_by_chain<'a>(
    lines: &'a [LogLine],
    faults: &mut Vec<Tampering>,
) -> BTreeMap<ChainId, Vec<LineRun<'a>>> {
    let mut runs_by_chain: BTreeMap<ChainId, Vec<LineRun<'_>>> = BTreeMap::new();
    for file in lines.chunk_by(|one, other| one.file == other.file) {
        let first_genuine_chain = file.iter().find(|line| line.genuine).and_then(|line| line.chain);
        let mut current_chain =
            first_genuine_chain.or_else(|| file.iter().find_map(|line| line.chain));
        let mut lines_by_chain: BTreeMap<ChainId, Vec<&LogLine>> = BTreeMap::new();
        for line in file {
            if line.genuine {
                current_chain = line.chain;
            }
            match current_chain {
                Some(chain) => lines_by_chain.entry(chain).or_default().push(line),
                None => faults.push(Tampering::Inserted { location: line.location() }),
            }
        }

        for (chain, part) in lines_by_chain {
            runs_by_chain.entry(chain).or_default().extend(LineRun::split(part));
        }
    }

    runs_by_chain
}

/// Checks the lines of one chain that the cluster knows, in the order of their sequence numbers.
fn check_chain(
    chain: &AuditChain,
    mut runs: Vec<LineRun<'_>>,
    allow_missing_prefix: bool,
    faults: &mut Vec<Tampering>,
) {
    runs.sort_by_key(|run| run.first_sequence);
    let first_sequence = runs.first().map_or(1, |run| run.first_sequence);

    // If a genuine line reports that the node has deleted old lines, don't report the old lines
    // as missing. If they still exist, check them like any other line.
    let genuine_lines = runs.iter().flat_map(|run| &run.lines).filter(|line| line.genuine);
    let last_removed = genuine_lines.filter_map(|line| line.removed_up_to).max().unwrap_or(0);
    let next_sequence =
        if allow_missing_prefix { first_sequence } else { first_sequence.min(last_removed + 1) };

    let mut checker = ChainCheck {
        chain,
        next_sequence,
        last_genuine: None,
        forged_lines: VecDeque::new(),
        faults,
    };
    for line in runs.into_iter().flat_map(|run| run.lines) {
        checker.check_line(line);
    }

    // If the cluster has recorded more lines than this log contains, report the lines that are
    // missing at the end.
    checker.report_gaps((chain.sequence + 1).max(checker.next_sequence), GapKind::AtEnd);
}

/// Where in a log lines are missing. Lines that are missing at its end count as a truncation.
#[derive(Clone, Copy)]
enum GapKind {
    BeforeGenuineLine,
    AtEnd,
}

/// Checks the lines of one node's log in order, and collects the faults.
struct ChainCheck<'f> {
    chain: &'f AuditChain,
    /// The sequence number that the next genuine line should have.
    next_sequence: u64,
    /// The last genuine line.
    last_genuine: Option<LogLine>,
    /// The forged lines seen since the last genuine line. It is not yet decided whether they were
    /// changed or inserted.
    forged_lines: VecDeque<LogLine>,
    faults: &'f mut Vec<Tampering>,
}

impl ChainCheck<'_> {
    fn check_line(&mut self, line: &LogLine) {
        let Some(sequence) = line.trusted_sequence() else {
            self.forged_lines.push_back(*line);
            return;
        };
        if sequence < self.next_sequence {
            self.faults.push(Tampering::Repeated { location: line.location(), sequence });
            return;
        }

        self.report_gaps(sequence, GapKind::BeforeGenuineLine);
        self.next_sequence = sequence + 1;

        // Each line records the MAC of the preceding line. If both lines are genuine and that MAC
        // doesn't match, the node must have written two versions of the preceding line.
        let is_predecessor = |before: &LogLine| before.sequence == Some(sequence - 1);
        if let Some(predecessor) = self.last_genuine.filter(is_predecessor)
            && predecessor.mac != line.previous_mac
        {
            self.report_rewritten(&predecessor);
        }

        // The cluster stores the MAC of the last line that the node reported. If this line has the
        // same sequence number but another MAC, the node wrote two versions of it.
        if sequence == self.chain.sequence && line.mac != Some(self.chain.code) {
            self.report_rewritten(line);
        }

        self.last_genuine = Some(*line);
    }

    fn report_rewritten(&mut self, line: &LogLine) {
        let location = line.location();
        let sequence = line.sequence.unwrap_or_default();
        self.faults.push(Tampering::Rewritten { location, sequence });
    }

    /// Reports a fault for each sequence number in `next_sequence..end`, for which the log has no
    /// genuine line. The line counts as changed if a forged line takes its place, and otherwise as
    /// missing. Leftover forged lines count as inserted.
    fn report_gaps(&mut self, end: u64, gap_kind: GapKind) {
        let mut first_unreported = self.next_sequence;
        while self.next_sequence < end && !self.forged_lines.is_empty() {
            let sequence = self.next_sequence;
            if let Some(line) = self.take_changed_line(sequence..end) {
                self.report_missing(first_unreported..sequence, gap_kind);
                self.faults.push(Tampering::Changed { location: line.location(), sequence });
                first_unreported = sequence + 1;
            }
            self.next_sequence += 1;
        }

        // No forged line can be a changed version of the remaining lines, so they are missing.
        self.report_missing(first_unreported..end, gap_kind);
        self.next_sequence = self.next_sequence.max(end);

        for line in self.forged_lines.drain(..) {
            self.faults.push(Tampering::Inserted { location: line.location() });
        }
    }

    /// Removes and returns the forged line that replaces the first line of `gap`.
    fn take_changed_line(&mut self, gap: Range<u64>) -> Option<LogLine> {
        // A changed line usually keeps its sequence number, so prefer a line with the expected
        // number. Otherwise take a line that doesn't claim another of the missing numbers.
        let matching = self.forged_lines.iter().position(|line| line.sequence == Some(gap.start));
        let fallback = self
            .forged_lines
            .iter()
            .position(|line| line.sequence.is_none_or(|claimed| !gap.contains(&claimed)));
        let index = matching.or(fallback)?;
        self.forged_lines.remove(index)
    }

    fn report_missing(&mut self, gap: Range<u64>, gap_kind: GapKind) {
        if gap.is_empty() {
            return;
        }

        let node = self.chain.node;
        let first = gap.start;
        let last = gap.end - 1;
        self.faults.push(match gap_kind {
            GapKind::BeforeGenuineLine => Tampering::Missing { node, first, last },
            GapKind::AtEnd => Tampering::CutOff { node, first, last },
        });
    }
}

#[cfg(test)]
mod tests {
    use jeton_client::UnixMs;

    use super::*;

    const CHAIN: ChainId = ChainId([7; 8]);

    fn test_mac(sequence: u64) -> Mac {
        Mac([sequence as u8; 16])
    }

    fn chain_ending_at(sequence: u64) -> AuditChain {
        AuditChain { chain: CHAIN, node: 3, sequence, told_at: UnixMs(1), code: test_mac(sequence) }
    }

    /// Notation: `5` is line 5; `5!` is another genuine line with this number; `x5` claims to be
    /// line 5 but isn't genuine; `x` claims nothing; `7-5` is line 7, which reports that lines up
    /// to 5 were removed; `|` begins the next file.
    fn faults_in(log: &str, last_known_sequence: u64) -> Vec<String> {
        faults_with_prefix_option(log, last_known_sequence, false)
    }

    fn faults_with_prefix_option(
        log: &str,
        last_known_sequence: u64,
        allow_missing_prefix: bool,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        let mut file = 0;
        let mut line_number = 0;
        for word in log.split_whitespace() {
            if word == "|" {
                (file, line_number) = (file + 1, 0);
                continue;
            }

            line_number += 1;
            let is_second_version = word.ends_with('!');
            let (word, removed_up_to) = match word.trim_end_matches('!').split_once('-') {
                Some((word, removed)) => (word, removed.parse().ok()),
                None => (word.trim_end_matches('!'), None),
            };
            let (genuine, sequence) = match word.strip_prefix('x') {
                Some(claim) => (false, claim.parse().ok()),
                None => (true, word.parse().ok()),
            };

            let chain = (genuine || sequence.is_some()).then_some(CHAIN);
            let line_mac =
                |sequence: u64| test_mac(if is_second_version { sequence + 100 } else { sequence });
            let previous_mac =
                sequence.filter(|sequence| *sequence > 1).map(|sequence| test_mac(sequence - 1));
            let mac = sequence.map(line_mac);

            lines.push(LogLine {
                file,
                line_number,
                chain,
                sequence,
                mac,
                previous_mac,
                removed_up_to,
                genuine,
            });
        }

        let faults =
            find_faults(&lines, &[chain_ending_at(last_known_sequence)], allow_missing_prefix);
        let location =
            |fault: &Tampering| fault.location().map(|(file, line)| format!(" {file}:{line}"));
        let format_range =
            |fault: &Tampering| fault.sequence_range().map(|(a, b)| format!(" {a}-{b}"));
        let describe = |fault: &Tampering| {
            let location = location(fault);
            let range_text = format_range(fault);
            fault.name().to_owned()
                + &location.unwrap_or_default()
                + &range_text.unwrap_or_default()
        };
        faults.iter().map(describe).collect()
    }

    #[test]
    fn intact_log_has_no_faults() {
        assert_eq!(faults_in("1 2 3", 3), [""; 0]);
        assert_eq!(faults_in("3 4 | 1 2", 4), [""; 0], "files come in any order");
        assert_eq!(faults_in("5 6 1 2 3 4", 6), [""; 0], "files may be joined in any order");
        assert_eq!(faults_in("1 2 3 4", 2), [""; 0], "the cluster learns of lines a little later");
        assert_eq!(faults_in("", 0), [""; 0]);
    }

    #[test]
    fn each_kind_of_tampering_is_identified() {
        for (log, fault) in [
            ("1 x2 3 4", "CHANGED 0:2 2-2"),
            ("1 x 3 4", "CHANGED 0:2 2-2"),
            ("1 x9 3 4", "CHANGED 0:2 2-2"),
            ("x 2 3 4", "CHANGED 0:1 1-1"),
            ("1 2 3 x4", "CHANGED 0:4 4-4"),
            ("1 3 4", "MISSING 2-2"),
            ("1 4", "MISSING 2-3"),
            ("2 3 4", "MISSING 1-1"),
            ("1 2 x2 3 4", "INSERTED 0:3"),
            ("1 2 x 3 4", "INSERTED 0:3"),
            ("1 2 3 4 x5", "INSERTED 0:5"),
            ("1 2 2 3 4", "REPEATED 0:3 2-2"),
            ("1 2", "CUT_OFF 3-4"),
            ("", "CUT_OFF 1-4"),
            ("1 | 3 4", "MISSING 2-2"),
            ("1 2! 3 4", "REWRITTEN 0:2 2-2"),
            ("1 2 3 4!", "REWRITTEN 0:4 4-4"),
        ] {
            assert_eq!(faults_in(log, 4), [fault], "{log}");
        }
    }

    #[test]
    fn each_manipulation_of_an_audit_log_is_reported() {
        assert_eq!(
            faults_in("1 x3 4 x 5", 7),
            ["MISSING 2-2", "CHANGED 0:2 3-3", "INSERTED 0:4", "CUT_OFF 6-7"]
        );
        assert_eq!(faults_in("1 3 2 4", 4), ["MISSING 2-2", "REPEATED 0:3 2-2"]);
        assert_eq!(faults_in("1 2 | x3 x4 | 5", 5), ["CHANGED 1:1 3-3", "CHANGED 1:2 4-4"]);
        assert_eq!(faults_in("x1 x2", 0), ["INSERTED 0:1", "INSERTED 0:2"]);
    }

    #[test]
    fn deliberate_removal_of_the_oldest_audit_lines_is_accepted() {
        assert_eq!(faults_with_prefix_option("7 8 9", 9, true), [""; 0]);
        assert_eq!(faults_with_prefix_option("7 9", 9, true), ["MISSING 8-8"]);

        // The log's first lines may also be missing if a genuine line reports that the node has
        // deleted them.
        assert_eq!(faults_in("6 7-5 8", 8), [""; 0]);
        assert_eq!(
            faults_in("4 5 6 7-5 8", 8),
            [""; 0],
            "the node logged the removal, but crashed before it deleted the file"
        );
        assert_eq!(faults_in("7-5 8", 8), ["MISSING 6-6"]);
        assert_eq!(faults_in("6 x7-5 8", 8), ["MISSING 1-5", "CHANGED 0:2 7-7"], "forged removal");
    }
}
