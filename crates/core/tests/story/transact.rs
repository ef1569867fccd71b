//! Story commands for transactions. ` & ` separates operations, and `else` starts the second
//! branch.
//!
//! ```text
//! transact if=absent:consent/c,alive:f & put consent/c value=yes & rotate f.0 & else & touch f.0
//! transact if=version:consent/c:1:2.0,held:l:3.0 & delete consent/c
//! ```

use std::fmt::Write as _;

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::reply::*;

use super::words::{self, StoryCommand, parse_position};
use super::{Store, Story, id_from_name, records};

fn parse_record_name(text: &str) -> (RecordKind, KeyDigest) {
    let (kind, key) = text.split_once('/').expect("kind/key");
    (RecordKind::new(kind).unwrap(), records::digest(key))
}

/// Parses one comparison, such as `absent:consent/c` or `held:l:3.0`.
fn parse_comparison(text: &str) -> Comparison {
    let (verb, noun) = text.split_once(':').expect("a comparison has the form type:target");
    match verb {
        "absent" => {
            let (kind, key) = parse_record_name(noun);
            Comparison::RecordAbsent { kind, key }
        }
        "exists" => {
            let (kind, key) = parse_record_name(noun);
            Comparison::RecordExists { kind, key }
        }
        "version" => {
            let mut fields = noun.split(':');
            let (kind, key) = parse_record_name(fields.next().expect("a record"));
            let version = fields.next().expect("a version").parse().unwrap();
            Comparison::RecordVersion {
                kind,
                key,
                version,
                created: fields.next().map(parse_position),
            }
        }
        "alive" => Comparison::FamilyAlive { family: FamilyId(id_from_name(noun)) },
        "held" => {
            let (lock, fence) = noun.split_once(':').expect("a fence");
            let lock = LockName::new(lock).unwrap();
            Comparison::LockHeld { lock, fence: parse_position(fence).into() }
        }
        other => panic!("unknown comparison: {other}"),
    }
}

impl<S: Store> Story<S> {
    pub(super) fn transact(
        &mut self,
        words: &StoryCommand,
        request: Option<RequestName>,
    ) -> Operation {
        let compare = words.get("if").into_iter().flat_map(|all| all.split(','));
        let compare = compare.map(parse_comparison).collect();

        let mut then = Vec::new();
        let mut otherwise = Vec::new();
        let mut is_then_branch = true;
        for words in words.parts() {
            if words.verb() == "else" {
                is_then_branch = false;
                continue;
            }
            let part = Part::try_from(self.build_operation(words, request)).unwrap();
            if is_then_branch { then.push(part) } else { otherwise.push(part) }
        }

        Operation::Transact(Box::new(Transact { compare, then, otherwise }))
    }

    /// Records the tokens that a transaction issued.
    pub(super) fn record_transaction_tokens(
        &mut self,
        transacted: &Transacted,
        words: &StoryCommand,
        command: &Command,
    ) {
        let (TransactionRun::Completed(replies), Operation::Transact(operation)) =
            (&transacted.ran, &command.operation)
        else {
            return;
        };

        // Match each reply with its story command in the branch that was executed.
        let is_then_branch = transacted.unmet.is_none();
        let subcommands = words.parts();
        let mut branches = subcommands.split(|words| words.verb() == "else");
        let branch_commands = branches.nth(usize::from(!is_then_branch)).unwrap_or_default();

        for ((reply, words), part) in
            replies.iter().zip(branch_commands).zip(operation.branch(is_then_branch))
        {
            let operation = part.clone().into();
            self.record_token(reply, words, &Command { operation, ..command.clone() });
        }
    }
}

pub fn write_result(out: &mut String, transacted: &Transacted) -> std::fmt::Result {
    match transacted.unmet {
        None => write!(out, "THEN")?,
        Some(index) => write!(out, "OTHERWISE, comparison {index} did not hold")?,
    }

    // Buffer the replies of the transaction's operations, so that they can be indented below the
    // transaction's own output line.
    let mut part_output = String::new();
    match &transacted.ran {
        TransactionRun::Completed(replies) => {
            writeln!(out)?;
            replies.iter().for_each(|reply| words::reply(&mut part_output, reply));
        }
        TransactionRun::Stopped { operation, answer } => {
            writeln!(out, ", STOPPED by operation {operation}")?;
            words::reply(&mut part_output, answer);
        }
    }
    part_output.lines().try_for_each(|line| writeln!(out, "    {line}"))
}
