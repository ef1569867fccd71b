//! Proptest strategies that generate weighted random steps for the model.

use proptest::prelude::*;

use super::records;
use super::sessions::SessionAction;

const FAMILY_COUNT: u8 = 2;

/// One step of a random history. Any value of its numeric fields is valid, because the model maps
/// them to the choices that exist.
#[derive(Debug, Clone)]
pub struct Step {
    pub action: Action,
    pub tenant: u8,
    pub family: u8,
    /// Bits that select the subject, client, device, binding and address.
    pub name_bits: u8,
    /// Selects the token to present: 0 is the newest token, 1 its predecessor, and so on. The value
    /// after that of the oldest token selects a token that was never issued. Actions that present
    /// no token use the bits of this field to choose their options.
    pub selector: u8,
    /// The delay before the step, in ms.
    pub delay_ms: u64,
    /// The request's age on arrival, in ms.
    pub age: u64,
    /// Selects one of a few request ids that several steps share, to test the reuse of ids. With
    /// `None`, the step gets a unique request id.
    pub shared_request_id: Option<u8>,
    /// If set, the command is retried after this many ms.
    pub retry_after_ms: Option<u64>,
}

/// The kind of operation that a step performs.
#[derive(Debug, Clone, Copy)]
pub enum Action {
    CreateTenant,
    SetTenant,
    RotateTenantKey,
    MarkKeyCompromised,
    Create,
    Rotate,
    Touch,
    Update,
    Revoke,
    RevokeToken,
    RevokeWhere,
    Acquire,
    Renew,
    Release,
    Publish,
    Withdraw,
    ExpireLeases,
    RevokeAccessToken,
    Session(SessionAction),
    /// An operation on records. `World::record_operation` interprets the number.
    Record(u8),
}

impl Step {
    /// Returns whether the step has the same effect on native and opaque tokens. Opaque tokens have
    /// no key that could be compromised.
    pub fn applies_to_both_token_kinds(&self) -> bool {
        !matches!(self.action, Action::MarkKeyCompromised)
    }

    /// Returns a step that creates the first family of the first tenant, without delays or retries.
    pub fn baseline() -> Self {
        let action = Action::Create;
        let tenant = 0;
        let family = 0;
        let name_bits = 0;
        Self {
            action,
            tenant,
            family,
            name_bits,
            selector: 0,
            delay_ms: 0,
            age: 0,
            shared_request_id: None,
            retry_after_ms: None,
        }
    }
}

fn delay_ms() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => 0_u64..200,
        4 => 200_u64..4_000,
        3 => 4_000_u64..90_000,
        1 => 90_000_u64..1_500_000,
        1 => 1_500_000_u64..200_000_000,
    ]
}

fn arbitrary_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        1 => Just(Action::CreateTenant),
        1 => Just(Action::SetTenant),
        1 => Just(Action::RotateTenantKey),
        1 => Just(Action::MarkKeyCompromised),
        9 => Just(Action::Create),
        60 => Just(Action::Rotate),
        3 => Just(Action::Touch),
        3 => Just(Action::Update),
        1 => Just(Action::Revoke),
        1 => Just(Action::RevokeToken),
        1 => Just(Action::RevokeWhere),
        4 => lock_action(),
        2 => records::record_action(),
    ]
}

fn lock_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        8 => Just(Action::Acquire),
        3 => Just(Action::Renew),
        3 => Just(Action::Release),
        2 => Just(Action::Publish),
        1 => Just(Action::Withdraw),
        3 => Just(Action::ExpireLeases),
        4 => Just(Action::Session(SessionAction::Create)),
        2 => Just(Action::Session(SessionAction::Touch)),
        1 => Just(Action::Session(SessionAction::End)),
        1 => Just(Action::Session(SessionAction::Suspend)),
        3 => Just(Action::Session(SessionAction::Resume)),
        1 => Just(Action::Session(SessionAction::Reauthenticate)),
    ]
}

/// Generates fewer than `max` steps of all kinds, most of which are rotations.
pub fn steps(max: usize) -> impl Strategy<Value = Vec<Step>> {
    steps_with_actions(arbitrary_action(), max)
}

/// Generates random sequences of lock operations, mixed with session operations.
pub fn lock_steps(max: usize) -> impl Strategy<Value = Vec<Step>> {
    steps_with_actions(lock_action(), max)
}

/// Generates steps that mostly operate on records.
pub fn record_steps(max: usize) -> impl Strategy<Value = Vec<Step>> {
    let action = prop_oneof![
        12 => records::record_action(),
        1 => Just(Action::RevokeWhere),
        1 => Just(Action::Create),
        1 => Just(Action::Session(SessionAction::Create)),
        1 => Just(Action::Session(SessionAction::Suspend)),
        2 => Just(Action::Session(SessionAction::Resume)),
    ];
    steps_with_actions(action, max)
}

/// Generates random steps from which to build a transaction. Most of their operations are allowed
/// inside a transaction, but not all.
pub fn part_steps(max: usize) -> impl Strategy<Value = Vec<Step>> {
    let action = prop_oneof![
        4 => Just(Action::Create),
        10 => Just(Action::Rotate),
        2 => Just(Action::Touch),
        2 => Just(Action::Update),
        1 => Just(Action::Revoke),
        10 => records::record_action(),
        2 => Just(Action::Session(SessionAction::Create)),
        1 => Just(Action::Session(SessionAction::Touch)),
        1 => Just(Action::Session(SessionAction::End)),
        1 => Just(Action::Acquire),
        1 => Just(Action::Release),
    ];
    steps_with_actions(action, max)
}

fn steps_with_actions(
    action: impl Strategy<Value = Action>,
    max: usize,
) -> impl Strategy<Value = Vec<Step>> {
    // Make 0 the most likely value, so that most steps use the same subject, client and device, and
    // therefore succeed.
    let name_bits = prop_oneof![6 => Just(0_u8), 1 => any::<u8>()];
    let selector = prop_oneof![4 => Just(0_u8), 3 => Just(1_u8), 3 => any::<u8>()];
    let age = prop_oneof![4 => Just(0_u64), 2 => 0_u64..40_000, 1 => 0_u64..700_000];
    let shared_request_id = prop_oneof![6 => Just(None), 1 => (0_u8..4).prop_map(Some)];
    let retry_after_ms =
        prop_oneof![3 => Just(None), 1 => Just(Some(0)), 1 => (0_u64..700_000).prop_map(Some)];

    let step = (
        action,
        prop_oneof![5 => Just(0_u8), 1 => Just(1_u8)],
        0..FAMILY_COUNT,
        name_bits,
        selector,
        delay_ms(),
        age,
        shared_request_id,
        retry_after_ms,
    )
        .prop_map(
            |(
                action,
                tenant,
                family,
                name_bits,
                selector,
                delay_ms,
                age,
                shared_request_id,
                retry_after_ms,
            )| Step {
                action,
                tenant,
                family,
                name_bits,
                selector,
                delay_ms,
                age,
                shared_request_id,
                retry_after_ms,
            },
        );

    prop::collection::vec(step, 1..max)
}
