//! Builds transactions for the model, and inspects the state that aborted transactions leave.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::reply::*;

use super::{Step, World};

/// The key prefix of cached replies.
const REPLY_PREFIX: u8 = 0x41;
/// The key prefix of the expiry index. In such a key, the target row's key follows the timestamp.
const EXPIRY_PREFIX: u8 = 0x42;

impl World {
    /// Builds the operations of the steps, and returns those that are allowed in a transaction.
    pub fn parts(&mut self, steps: &[Step]) -> Vec<Part> {
        let operations = steps.iter().map(|step| self.operation(step)).collect::<Vec<_>>();
        let parts = operations.into_iter().zip(0_u64..).filter_map(|(operation, index)| {
            let mut part = Part::try_from(operation).ok()?;
            // The digests of new tokens are derived from the request counter, which is the same for
            // all operations of a transaction. Mix in the operation's index to make the digests
            // distinct.
            match &mut part {
                Part::Rotate(operation) => operation.successor.0[8] ^= index as u8,
                Part::CreateFamily(operation) => operation.digest.0[8] ^= index as u8,
                _ => {}
            }
            Some(part)
        });
        parts.collect()
    }

    /// Builds a transaction that runs `then` if all comparisons hold, and otherwise runs only the
    /// first operation of `then`.
    pub fn transaction(&mut self, compare: Vec<Comparison>, then: Vec<Part>) -> Arc<Command> {
        let otherwise = then.iter().take(1).cloned().collect();
        let operation = Operation::Transact(Box::new(Transact { compare, then, otherwise }));
        Arc::new(self.command(&Step::baseline(), operation))
    }

    /// Builds the conditions of a transaction from random steps. Each condition tests the object
    /// that a step acts on, such as a record. Every type of `Comparison` can occur.
    pub fn comparisons(&mut self, steps: &[Step]) -> Vec<Comparison> {
        let operations = steps.iter().map(|step| self.operation(step)).collect::<Vec<_>>();
        let comparisons = operations.into_iter().filter_map(|operation| {
            Some(match operation {
                Operation::PutRecord(operation) => {
                    Comparison::RecordAbsent { kind: operation.kind, key: operation.key }
                }
                Operation::Consume(operation) => {
                    Comparison::RecordExists { kind: operation.kind, key: operation.key }
                }
                Operation::DeleteRecord(operation) => Comparison::RecordVersion {
                    kind: operation.kind,
                    key: operation.key,
                    version: 1,
                    created: None,
                },
                Operation::CreateFamily(operation) => {
                    Comparison::FamilyAlive { family: operation.family }
                }
                Operation::Release(operation) => Comparison::LockHeld {
                    lock: operation.lease.lock,
                    fence: operation.lease.fence,
                },
                _ => return None,
            })
        });
        comparisons.collect()
    }

    /// Applies commands in one entry, and returns their replies and events.
    pub fn apply(&mut self, commands: Vec<Arc<Command>>) -> (Vec<Reply>, Vec<Event>) {
        let first_reply = self.output.replies.len();
        let first_event = self.output.events.len();
        self.apply_entry(commands);
        (self.output.replies[first_reply..].to_vec(), self.output.events[first_event..].to_vec())
    }

    /// Converts one operation of the transaction `command` to a separate command with the same
    /// request id.
    pub fn standalone_with_same_id(command: &Command, part: &Part) -> Arc<Command> {
        Arc::new(Command { operation: part.clone().into(), ..command.clone() })
    }

    /// Converts one operation of a transaction to a separate command with a new request id.
    pub fn standalone_with_new_id(&mut self, part: &Part) -> Arc<Command> {
        Arc::new(self.command(&Step::baseline(), part.clone().into()))
    }

    /// Returns all rows except for the reply cache.
    pub fn rows_without_replies(&self) -> BTreeMap<Bytes, Bytes> {
        let is_reply_cache = |key: &[u8]| {
            key[0] == REPLY_PREFIX || (key[0] == EXPIRY_PREFIX && key[11] == REPLY_PREFIX)
        };
        let rows = self.tables.rows().filter(|(key, _)| !is_reply_cache(key));
        rows.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the versions and values of all records, and the states of all families. Omits
    /// positions, which differ between a transaction and separate commands.
    pub fn observable_state(&self) -> Vec<String> {
        let records = self.records().into_iter().map(|found| {
            let record_summary =
                found.map(|view| (view.value, view.version, view.consumed_at, view.family));
            format!("{:?}", record_summary.map_err(|refusal| format!("{refusal:?}").len()))
        });

        let families = self.family_views().into_iter().map(|found| {
            let family_summary = found.map(|view| {
                (view.generation, view.version, view.payload, view.grace, view.dead.is_some())
            });
            format!("{:?}", family_summary.map_err(drop))
        });

        records.chain(families).collect()
    }
}
