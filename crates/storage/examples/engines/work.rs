//! The commands that every engine gets, and the state machine that applies them.

use std::sync::Arc;

use jeton_core::command::{
    Binding, Command, CreateFamily, CreateTenant, Entry, KeyMaterial, Losers, Operation, Origin,
    PresentedToken, RequestName, Rotate, TenantSettings,
};
use jeton_core::ids::{
    ClientId, DeviceId, DurationMs, FamilyId, Generation, Kid, LogIndex, RequestId, SecretDigest,
    SubjectId, TenantId, UnixMs,
};
use jeton_core::machine::Machine;
use jeton_core::reply::{Done, Event, Replies, Reply};
use jeton_core::tables::Tables;
use jeton_storage::state::Marker;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::Result;

#[derive(Default)]
pub struct Work {
    machine: Machine,
    index: u64,
}

impl Work {
    /// Applies the next entry.
    pub fn apply(
        &mut self,
        tables: &mut impl Tables,
        operations: Vec<Operation>,
    ) -> Result<Marker> {
        self.index += 1;
        let (index, tenant) = (self.index, TenantId::new("jeton-bench")?);
        let commands = operations.into_iter().zip(0..).map(|(operation, nth)| {
            let request = RequestName { id: RequestId(random(nth, !index)), age: DurationMs(0) };
            Arc::new(Command { tenant: Some(tenant.clone()), request: Some(request), operation })
        });
        let stamp = UnixMs(1_800_000_000_000 + index);
        let entry = Entry { stamp, lease_advance: DurationMs(0), commands: commands.collect() };
        self.machine.apply(tables, LogIndex(index), &entry, &mut Successes)?;
        Ok(Marker { index, rows: self.machine.meta().rows, opaque: bytes::Bytes::new() })
    }
}

/// Ends the benchmark if a command fails, since the engine has then lost a row.
struct Successes;

impl Replies for Successes {
    fn wanted(&self) -> bool {
        true
    }

    fn reply(&mut self, _: usize, reply: Reply) {
        assert!(!matches!(reply.outcome, Err(_) | Ok(Done::Superseded { .. })), "{reply:?}");
    }

    fn event(&mut self, _: Event) {}
}

fn random(number: u64, seed: u64) -> [u8; 16] {
    xxh3_128_with_seed(&number.to_le_bytes(), seed).to_le_bytes()
}

fn digest(family: u64, generation: u64) -> SecretDigest {
    SecretDigest(random(family, generation + 1))
}

pub fn tenant() -> Operation {
    let settings = TenantSettings { rotations_per_s: 0, ..TenantSettings::default() };
    Operation::CreateTenant(CreateTenant { settings, key: KeyMaterial([7; 32]), reuse_name: false })
}

pub fn creation(family: u64) -> Result<Operation> {
    let (subject, client) = (SubjectId::new(&format!("user-{family}"))?, ClientId::new("bench")?);
    let mut new =
        CreateFamily::new(FamilyId(random(family, 0)), digest(family, 0), subject, client);
    new.device = Some(DeviceId::new("bench")?);
    Ok(new.into())
}

pub fn rotation(family: u64, generation: u64) -> Result<Operation> {
    let token = PresentedToken {
        kid: Kid(1),
        family: FamilyId(random(family, 0)),
        generation: Generation(generation),
        digest: digest(family, generation),
    };
    let seal = [1, 2, 3, 4].map(|part| random(family, part << 32 | generation));
    Ok(Operation::Rotate(Box::new(Rotate {
        token: token.into(),
        successor: digest(family, generation + 1),
        seal: seal.concat().into(),
        losers: Losers::Replay,
        client: ClientId::new("bench")?,
        binding: Binding::default(),
        origin: Origin::default(),
    })))
}
