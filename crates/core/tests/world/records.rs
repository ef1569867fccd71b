//! The model of records, which checks these invariants:
//!
//! - Each stored record is consumed at most once, and its tombstone is never overwritten.
//! - Each change increments the version.
//! - Deleted records stay deleted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read;
use jeton_core::reply::*;
use proptest::prelude::*;

use super::{Action, Step, World, name_from_bit, tenant_id, unwrap_refusal};

const KEY_COUNT: u8 = 3;
/// `Action::Record(CONSUME)` consumes a record. Lower values select record operations that the
/// tests run less often.
const CONSUME: u8 = 6;
/// `Action::Record(PUT)` stores a record.
pub(super) const PUT: u8 = 7;

/// The state of a record, derived only from replies.
#[derive(Default)]
struct ModelRecord {
    /// The last reported version. It restarts at 1 when the record is created again.
    version: u64,
    /// The values that were consumed.
    consumed_values: BTreeSet<Bytes>,
}

#[derive(Default)]
pub struct RecordModel {
    records: BTreeMap<(TenantId, RecordKind, KeyDigest), ModelRecord>,
    /// The expiry time of each one-time proof that `SeenOnce` has accepted.
    accepted_proofs: BTreeMap<(TenantId, KeyDigest), UnixMs>,
}

pub(super) fn record_action() -> impl Strategy<Value = Action> {
    prop_oneof![4 => Just(PUT), 3 => Just(CONSUME), 6 => 0..CONSUME].prop_map(Action::Record)
}

/// Returns whether retrying this record operation may change the state. That is true only for a
/// lookup: its retry is executed again, and counts as a failed attempt if the record is now
/// missing.
pub(super) fn retry_may_write(operation: &Operation) -> bool {
    matches!(operation, Operation::LookUpRecord(_))
}

fn kind(step: &Step) -> RecordKind {
    RecordKind::new(&name_from_bit("kind", step.name_bits, 3)).unwrap()
}

fn key(step: &Step) -> KeyDigest {
    KeyDigest([step.family.wrapping_add(step.selector) % KEY_COUNT; 16])
}

fn index(step: &Step) -> KeyDigest {
    KeyDigest([0x10 + (step.name_bits >> 4) % 2; 16])
}

fn preconditions(step: &Step) -> Vec<Precondition> {
    let digest = KeyDigest([(step.name_bits >> 1) % 2; 16]);
    vec![Precondition { name: "client".into(), digest }]
}

pub(super) fn consume(step: &Step, family: Option<FamilyId>) -> Consume {
    Consume {
        kind: kind(step),
        key: key(step),
        preconditions: preconditions(step),
        guesser: Some(KeyDigest([step.selector; 16])),
        family,
        revoke_on_replay: step.selector & 2 != 0,
        keep_value: false,
    }
}

impl World {
    pub(super) fn record_operation(&mut self, step: &Step, action: u8) -> Operation {
        let kind = kind(step);
        let key = key(step);
        let subject = SubjectId::new(&name_from_bit("subject", step.name_bits, 1)).unwrap();

        match action {
            0 => Operation::SetRecordKind(SetRecordKind {
                kind,
                logins: None,
                settings: RecordKindSettings {
                    on_expiry: if step.selector & 1 == 0 { OnExpiry::Hide } else { OnExpiry::Keep },
                    attempts: (step.selector & 4 != 0).then_some(AttemptLimits {
                        misses_per_guesser: 1,
                        misses_per_tenant: 3,
                        window: DurationMs(60_000),
                    }),
                },
            }),
            1 => Operation::DeleteRecord(DeleteRecord {
                kind,
                key,
                version: (step.name_bits & 1 != 0).then_some(1),
                created: None,
                reused_from: None,
            }),
            2 => Operation::DeleteRecords(DeleteRecords { kind, index: index(step) }),
            3 => Operation::CollectExpired(CollectExpired {
                kind,
                before: UnixMs(u64::MAX),
                rows_max: 1_000,
            }),
            4 => Operation::LookUpRecord(LookUpRecord {
                kind,
                by: match step.name_bits & 1 {
                    0 => RecordName::Key(key),
                    _ => RecordName::Index(index(step)),
                },
                guesser: KeyDigest([step.selector; 16]),
            }),
            5 => Operation::SeenOnce(SeenOnce {
                kind,
                issuer: IssuerId::new("issuer").unwrap(),
                issued_at: None,
                key,
                expires_at: self.now.plus(DurationMs(u64::from(step.selector) * 20_000)).into(),
            }),
            CONSUME => Operation::Consume(Box::new(consume(step, Some(self.family_id(step))))),
            _ => Operation::PutRecord(Box::new(PutRecord {
                kind,
                key,
                when: match step.selector % 5 {
                    0 => PutCondition::Always,
                    1 | 2 => PutCondition::Absent,
                    version => PutCondition::Version(u64::from(version) - 2),
                },
                // Every value is unique, so a reply shows which write it returns.
                value: Bytes::from(self.request_count.to_be_bytes().to_vec()),
                lifetime: Some(DurationMs(1 + 30_000 * u64::from(step.selector))),
                index: (step.name_bits & 64 != 0).then(|| index(step)).into_iter().collect(),
                roots: RecordRoots {
                    subject: (step.name_bits & 4 == 0).then_some(subject),
                    ..RecordRoots::default()
                },
                family: None,
                preconditions: preconditions(step),
                authenticated_at: None,
                ends_at: None,
                idle: None,
                made_from: None,
                created: None,
                login: None,
            })),
        }
    }

    /// Checks the reply to a record operation against the earlier replies.
    pub(super) fn check_record(&mut self, command: &Command, reply: &Reply) {
        let is_new = reply.position == self.machine.meta().position;
        let tenant = command.tenant.clone().unwrap();

        match (&command.operation, &reply.outcome) {
            (Operation::PutRecord(operation), Ok(Success::RecordPut { version })) if is_new => {
                let key = (tenant, operation.kind.clone(), operation.key);
                let model = self.records.records.entry(key).or_default();
                assert!(*version == 1 || *version == model.version + 1, "unexpected version");
                assert!(
                    *version == 1 || operation.when != PutCondition::Absent,
                    "record overwritten"
                );
                model.version = *version;
            }
            (Operation::Consume(operation), Ok(Success::Consumed(consumed))) => {
                let key = (tenant, operation.kind.clone(), operation.key);
                let model = self.records.records.entry(key).or_default();
                let is_first_use = model.consumed_values.insert(consumed.value.clone());
                assert_eq!(is_first_use, is_new, "only a retry may return a consumed value again");
            }
            (Operation::SeenOnce(operation), Ok(Success::Fresh)) if is_new => {
                // One-time proofs of different record kinds are independent. So include the kind in
                // the model's lookup key, as the last character of `kind0` or `kind1`.
                let mut proof_key = operation.key;
                proof_key.0[0] = operation.kind.as_str().as_bytes()[4];
                let previous_expiry = self
                    .records
                    .accepted_proofs
                    .insert((tenant, proof_key), operation.expires_at.to_unix());
                assert!(
                    previous_expiry.is_none_or(|previous_expiry| previous_expiry <= reply.at),
                    "a one-time proof was accepted twice before it expired"
                );
            }
            (Operation::DeleteRecord(operation), Ok(Success::RecordDeleted { .. })) if is_new => {
                let kind = &operation.kind;
                let key = &operation.key;
                let read = read::record(&self.tables, self.now, &tenant, kind, key);
                assert!(read.is_err(), "a deleted record is still readable");
            }
            (Operation::DeleteRecords(operation), Ok(Success::Cut)) if is_new => {
                let kind = &operation.kind;
                let index = &operation.index;
                let tables = &self.tables;
                let now = self.now;
                let page = read::records(tables, now, &tenant, kind, index, None, 10);
                assert!(
                    page.is_ok_and(|page| page.records.is_empty())
                        || self.has_attempt_limits(&tenant, kind)
                );
            }
            _ => {}
        }
    }

    fn has_attempt_limits(&self, tenant: &TenantId, kind: &RecordKind) -> bool {
        let settings = read::record_kind(&self.tables, tenant, kind);
        settings.is_ok_and(|settings| settings.attempts.is_some())
    }

    /// Reads all records by key and by index key.
    pub fn records(&self) -> Vec<Result<RecordView, Refusal>> {
        let tables = &self.tables;
        let now = self.now;
        let mut views = Vec::new();

        // Bit 3 of `name_bits` selects the second record kind.
        for (tenant, name_bits) in [(0, 0), (0, 8), (1, 0)] {
            let tenant = tenant_id(tenant);
            let kind = kind(&Step { name_bits, ..Step::baseline() });
            for byte in 0..KEY_COUNT {
                let key = KeyDigest([byte; 16]);
                views.push(read::record(tables, now, &tenant, &kind, &key).map_err(unwrap_refusal));
            }

            for byte in [0x10, 0x11] {
                let index = KeyDigest([byte; 16]);
                let page = read::records(tables, now, &tenant, &kind, &index, None, 10);
                match page {
                    Ok(page) => views.extend(page.records.into_iter().map(Ok)),
                    Err(error) => views.push(Err(unwrap_refusal(error))),
                }
            }
        }
        views
    }
}
