//! Builds transactions for the model, and inspects the state that aborted transactions leave.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::reply::*;

use super::{Step, World};

/// The key prefix of cached replies.
const REPLY: u8 = 0x41;
/// The key prefix of the expiry index. In such a key, the target row's key follows the timestamp.
const DUE: u8 = 0x42;

impl World {
    /// Returns those operations of the steps that a transaction may contain.
    pub fn parts(&mut self, steps: &[Step]) -> Vec<Part> {
        let operations = steps.iter().map(|step| self.operation(step)).collect::<Vec<_>>();
        let parts = operations.into_iter().zip(0_u64..).filter_map(|(operation, at)| {
            let mut part = Part::try_from(operation).ok()?;
            // No step runs between the parts, so their new digests would otherwise be equal.
            match &mut part {
                Part::Rotate(operation) => operation.successor.0[8] ^= at as u8,
                Part::CreateFamily(operation) => operation.digest.0[8] ^= at as u8,
                _ => {}
            }
            Some(part)
        });
        parts.collect()
    }

    /// Builds a transaction command. Its `otherwise` branch is the first operation of `then`.
    pub fn transaction(&mut self, compare: Vec<Comparison>, then: Vec<Part>) -> Arc<Command> {
        let otherwise = then.iter().take(1).cloned().collect();
        let operation = Operation::Transact(Box::new(Transact { compare, then, otherwise }));
        Arc::new(self.command(&Step::calm(), operation))
    }

    /// Derives comparisons of every type from the objects that the steps refer to.
    pub fn comparisons(&mut self, steps: &[Step]) -> Vec<Comparison> {
        let operations = steps.iter().map(|step| self.operation(step)).collect::<Vec<_>>();
        let compared = operations.into_iter().filter_map(|operation| {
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
        compared.collect()
    }

    /// Applies commands in one entry, and returns their replies and events.
    pub fn apply(&mut self, commands: Vec<Arc<Command>>) -> (Vec<Reply>, Vec<Event>) {
        let replies = self.said.replies.len();
        let events = self.said.events.len();
        self.enter(commands);
        (self.said.replies[replies..].to_vec(), self.said.events[events..].to_vec())
    }

    /// Converts a part of a transaction to a standalone command with the transaction's request id.
    pub fn alone(command: &Command, part: &Part) -> Arc<Command> {
        Arc::new(Command { operation: part.clone().into(), ..command.clone() })
    }

    /// Converts a part of a transaction to a standalone command with a new request id.
    pub fn named_alone(&mut self, part: &Part) -> Arc<Command> {
        Arc::new(self.command(&Step::calm(), part.clone().into()))
    }

    /// Returns all rows except for the reply cache.
    pub fn rows_without_replies(&self) -> BTreeMap<Bytes, Bytes> {
        let remembers = |key: &[u8]| key[0] == REPLY || (key[0] == DUE && key[11] == REPLY);
        let rows = self.tables.rows().filter(|(key, _)| !remembers(key));
        rows.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the versions and values of all records and the states of all families, without
    /// positions.
    pub fn shown(&self) -> Vec<String> {
        let records = self.records().into_iter().map(|found| {
            let found = found.map(|it| (it.value, it.version, it.consumed_at, it.family));
            format!("{:?}", found.map_err(|refusal| format!("{refusal:?}").len()))
        });
        let families = self.views().into_iter().map(|found| {
            let found = found
                .map(|it| (it.generation, it.version, it.payload, it.grace, it.dead.is_some()));
            format!("{:?}", found.map_err(drop))
        });
        records.chain(families).collect()
    }
}
