//! Generates random histories of requests to one tenant. Each history also records the events that
//! watchers must receive, and the access tokens that were issued during it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::access::AccessClaims;
use jeton_core::command::*;
use jeton_core::feed::Change;
use jeton_core::ids::*;
use jeton_core::machine::Machine;
use jeton_core::reply::{
    ApplyObserver, Event, Refusal, Reply, RevocationCause, StateDigest, Success,
};
use jeton_core::tables::MemTables;

/// The time at which every history begins.
const START_TIME: UnixMs = UnixMs(1_800_000_000_000);
/// The lifetime of access tokens in these tests.
const ACCESS_TTL: DurationMs = DurationMs::from_secs(60 * 60);

pub(super) fn tenant() -> TenantId {
    TenantId::new("acme").unwrap()
}

/// The random input from which `History::operation` builds a request. `kind` and `target` are taken
/// modulo the number of available choices, so every value is valid.
#[derive(Debug, Clone, Copy)]
pub(super) struct Action {
    /// Selects the type of operation.
    pub(super) kind: u8,
    /// Bits that select the subject, client and device, and the optional fields to set.
    pub(super) flags: u8,
    /// Selects the session, family or token to which the operation applies.
    pub(super) target: u8,
}

/// An access token, the position at which it was issued, and its expiry.
#[derive(Clone)]
pub(super) struct Token {
    pub(super) claims: AccessClaims,
    pub(super) issued_position: Position,
    pub(super) expires_at: UnixMs,
}

#[derive(Clone)]
struct Session {
    id: SessionId,
    subject: SubjectId,
    device: Option<DeviceId>,
}

struct Family {
    id: FamilyId,
    subject: SubjectId,
    client: ClientId,
    device: Option<DeviceId>,
    session: Option<SessionId>,
    /// Digests of the tokens of every generation.
    digests: Vec<SecretDigest>,
}

/// A state machine that applies a prefix of the committed entries.
#[derive(Default)]
pub(super) struct Replica {
    pub(super) machine: Machine,
    pub(super) tables: MemTables,
    applied_count: usize,
}

impl Replica {
    /// Applies at most `entries_max` more committed entries.
    pub(super) fn apply(&mut self, committed: &[Entry], entries_max: usize) {
        for entry in committed.iter().skip(self.applied_count).take(entries_max) {
            self.applied_count += 1;
            let index = LogIndex(self.applied_count as u64);
            self.machine
                .apply(&mut self.tables, index, entry, &mut CollectedReplies::default())
                .unwrap();
        }
    }
}

#[derive(Default)]
struct CollectedReplies(Vec<Reply>);

impl ApplyObserver for CollectedReplies {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.0.push(reply);
    }
    fn event(&mut self, _: Event) {}
    fn digest(&mut self, _: Position, _: StateDigest) {}
}

/// The committed entries of a test, with the resulting state, events and tokens.
#[derive(Default)]
pub(super) struct History {
    pub(super) committed_entries: Vec<Entry>,
    /// The events that every watcher must receive, in order. They are derived from the commands'
    /// replies, so they are independent of the revocation feed that is being tested.
    pub(super) expected_events: Vec<(Position, Change)>,
    pub(super) tokens: Vec<Token>,
    pub(super) machine: Machine,
    pub(super) tables: MemTables,
    /// The time that has passed since `START_TIME`.
    pub(super) elapsed: DurationMs,
    sessions: Vec<Session>,
    families: Vec<Family>,
    /// Revoked access tokens, and until when they are denied.
    denied_access_tokens: BTreeMap<(Jti, ClientId), UnixMs>,
    id_counter: u64,
}

impl History {
    pub(super) fn new() -> Self {
        let mut history = Self::default();
        let settings = TenantSettings {
            access_ttl_max: ACCESS_TTL,
            rotations_per_s: 0,
            ..TenantSettings::default()
        };
        let key = KeyMaterial([7; 32]);
        let operation = Operation::CreateTenant(CreateTenant { settings, key, reuse_name: false });

        let replies = history.commit(vec![operation]);
        assert!(replies[0].outcome.is_ok());
        history
    }

    /// Advances the clock by `delay`, then applies several requests in one entry.
    pub(super) fn step(&mut self, actions: &[Action], delay: DurationMs) {
        self.elapsed = DurationMs(self.elapsed.0 + delay.0);
        let operations: Vec<_> = actions.iter().map(|action| self.operation(*action)).collect();
        let replies = self.commit(operations.clone());
        for (operation, reply) in operations.into_iter().zip(replies) {
            self.record_reply(operation, &reply);
        }
    }

    /// Applies `operations` as one log entry, and returns their replies.
    pub(super) fn commit(&mut self, operations: Vec<Operation>) -> Vec<Reply> {
        let commands = operations.into_iter().map(|operation| {
            let is_maintenance = matches!(operation, Operation::Sweep(_));
            self.id_counter += 1;
            let mut id = [0; 16];
            id[..8].copy_from_slice(&self.id_counter.to_le_bytes());
            let request = RequestName { id: RequestId(id), age: DurationMs(0) };
            let (tenant, request) =
                if is_maintenance { (None, None) } else { (Some(tenant()), Some(request)) };
            Arc::new(Command { tenant, request, operation, caller: None })
        });

        let commands = commands.collect();
        let timestamp = START_TIME.plus(self.elapsed);
        let entry = Entry::new(timestamp, DurationMs(0), commands);

        let index = LogIndex(self.committed_entries.len() as u64 + 1);
        let mut replies = CollectedReplies::default();
        self.machine.apply(&mut self.tables, index, &entry, &mut replies).unwrap();
        self.committed_entries.push(entry);
        replies.0
    }

    fn next_digest(&mut self) -> SecretDigest {
        self.id_counter += 1;
        let mut digest = [0xd1; 16];
        digest[..8].copy_from_slice(&self.id_counter.to_le_bytes());
        SecretDigest(digest)
    }

    /// Builds the operation that `action` selects.
    pub(super) fn operation(&mut self, action: Action) -> Operation {
        let Action { kind, flags, target } = action;
        let subject = SubjectId::new(["alice", "bob"][usize::from(flags & 1)]).unwrap();
        let client = ClientId::new(["web", "app"][usize::from(flags >> 1 & 1)]).unwrap();
        let device = DeviceId::new(["phone", "desk"][usize::from(flags >> 2 & 1)]).unwrap();

        // While no family or session exists yet, fall back to ids that the tenant doesn't know.
        let family = self.families.get(usize::from(target) % self.families.len().max(1));
        let family_id = family.map_or(FamilyId([0xff; 16]), |family| family.id);
        let session = self.sessions.get(usize::from(target) % self.sessions.len().max(1)).cloned();
        let session_id =
            session.as_ref().map_or(SessionId::new("none").unwrap(), |session| session.id.clone());

        let root = match target % 8 {
            0 => Suspendable::Tenant,
            1 | 2 => Suspendable::Subject(subject.clone()),
            3 | 4 => Suspendable::Client(client.clone()),
            _ => Suspendable::Family(family_id),
        };

        match kind % 20 {
            0 | 1 => Operation::CreateSession(Box::new(CreateSession {
                session: SessionId::new(&format!("session {}", self.id_counter)).unwrap(),
                subject,
                device: (flags & 8 != 0).then_some(device),
                attributes: Vec::new(),
                payload: Bytes::new(),
                lifetime: None,
                idle: None,
                authenticated_at: None,
                proof: None,
            })),
            2..=6 => {
                let session = session.filter(|_| flags & 16 != 0);
                let session_device = session.as_ref().map(|session| session.device.clone());
                let requested_device = (flags & 8 != 0).then_some(device);
                // A family that is bound to a session must not name a different device than the
                // session.
                let device = session_device
                    .map_or(requested_device.clone(), |device| device.and(requested_device));

                let mut id = [1; 16];
                id[..8].copy_from_slice(&self.id_counter.to_le_bytes());
                let cap = FamilyCap {
                    max: 3,
                    scope: CapScope::SubjectClient,
                    policy: CapPolicy::EvictOldest,
                };

                Operation::CreateFamily(Box::new(CreateFamily {
                    device: match &session {
                        Some(session) => device.and(session.device.clone()),
                        None => device,
                    },
                    grace: Some(DurationMs(0).into()),
                    cap: (flags & 32 != 0).then_some(cap),
                    session: session.as_ref().map(|session| session.id.clone()),
                    ..CreateFamily::new(
                        FamilyId(id),
                        self.next_digest(),
                        session.as_ref().map_or(subject, |session| session.subject.clone()),
                        client,
                    )
                }))
            }
            7..=9 => {
                let successor = self.next_digest();
                let family = self.families.get(usize::from(target) % self.families.len().max(1));
                let Some(family) = family else {
                    // There is no family to rotate yet, so create one.
                    return self.operation(Action { kind: 2, ..action });
                };

                // Occasionally present a spent token, which revokes the family for reuse.
                let generations_back = if kind % 20 == 9 && flags & 192 == 0 { 1 } else { 0 };
                let generation = (family.digests.len() - 1).saturating_sub(generations_back);
                let token = PresentedNativeToken {
                    kid: Kid(1),
                    family: family.id,
                    generation: Generation(generation as u64),
                    digest: family.digests[generation],
                };

                Operation::Rotate(Box::new(Rotate {
                    token: token.into(),
                    successor,
                    seal: Bytes::new(),
                    losers: Losers::Replay,
                    client: family.client.clone(),
                    binding: Binding::default(),
                    origin: Origin::default(),
                }))
            }
            10 => Operation::RevokeFamily(RevokeFamily {
                family: family_id,
                reason: None,
                reused_from: None,
            }),
            11 => Operation::EndSession(EndSession { session: session_id, reason: None }),
            12 | 13 => Operation::RevokeWhere(Box::new(RevokeWhere {
                all_users: false,
                matching: Criteria {
                    subject: (target & 1 != 0).then_some(subject),
                    client: (target & 2 != 0).then_some(client),
                    device: (target & 4 != 0).then_some(device),
                    session: (target & 8 != 0).then(|| session_id.clone()),
                    ..Criteria::default()
                },
                except: Except {
                    families: (target & 16 != 0).then_some(family_id).into_iter().collect(),
                    sessions: (target & 48 == 32).then_some(session_id).into_iter().collect(),
                },
                reason: None,
            })),
            14 => Operation::RequireReauthentication(RequireReauthentication {
                subject,
                reason: None,
            }),
            15 | 16 => {
                let token = self.tokens.get(usize::from(target) % self.tokens.len().max(1));
                let Some(token) = token else {
                    // There is no access token to revoke yet. Creating a family issues one.
                    return self.operation(Action { kind: 2, ..action });
                };

                // Occasionally name a random client. Unless it is the token's own client, the
                // revocation doesn't affect the token.
                let token_client = token.claims.client.clone().unwrap();
                Operation::RevokeAccessToken(RevokeAccessToken {
                    jti: token.claims.jti.clone().unwrap(),
                    client: if flags & 192 == 0 { client } else { token_client },
                    expires_at: (flags & 8 != 0).then_some(token.expires_at.into()),
                })
            }
            17 => Operation::Suspend(Suspend { what: root, reason: None }),
            18 => Operation::Resume(Resume { what: root }),
            _ => Operation::Sweep(Sweep { rows_max: 100 }),
        }
    }

    /// Derives from a reply the events that watchers must receive, and the new access tokens.
    pub(super) fn record_reply(&mut self, operation: Operation, reply: &Reply) {
        let family_revoked = |family, cause| Change::FamilyRevoked { family, cause };
        let change = match (operation, &reply.outcome) {
            (Operation::CreateSession(command), Ok(_)) => {
                let id = command.session;
                let subject = command.subject;
                let device = command.device;
                self.sessions.push(Session { id, subject, device });
                let session = self.sessions.len() - 1;
                return self.issue_for_session(session, reply);
            }
            (Operation::CreateFamily(command), Ok(Success::FamilyCreated(created))) => {
                let evicted_families = created.evicted.iter();
                let revocations = evicted_families
                    .map(|family| family_revoked(*family, RevocationCause::Evicted));
                self.expected_events.extend(revocations.map(|change| (reply.position, change)));

                self.families.push(Family {
                    id: command.family,
                    subject: command.subject,
                    client: command.client,
                    device: command.device,
                    session: command.session,
                    digests: vec![command.digest],
                });
                return self.issue_for_family(self.families.len() - 1, reply);
            }
            (Operation::Rotate(command), outcome) => {
                let PresentedRefreshToken::Native(token) = command.token else {
                    unreachable!("these histories use only native tokens")
                };
                match outcome {
                    Ok(Success::Rotated(_)) => {
                        let family =
                            self.families.iter().position(|family| family.id == token.family);
                        let family = family.unwrap();
                        self.families[family].digests.push(command.successor);
                        return self.issue_for_family(family, reply);
                    }
                    Err(Refusal::Reused(_)) => family_revoked(token.family, RevocationCause::Reuse),
                    _ => return,
                }
            }
            (Operation::RevokeFamily(command), Ok(Success::Revoked { already: false })) => {
                family_revoked(command.family, RevocationCause::Family)
            }
            (Operation::EndSession(command), Ok(Success::SessionEnded(ended)))
                if !ended.already =>
            {
                Change::SessionEnded { session: command.session }
            }
            (Operation::RevokeWhere(command), Ok(Success::RevokedWhere(revoked))) => {
                let Criteria { subject, client, device, session, .. } = command.matching;
                let except = revoked.kept.clone();
                Change::Cutoff { subject, client, device, session, except }
            }
            (Operation::RequireReauthentication(command), Ok(Success::Cut)) => {
                Change::Reauthentication { subject: command.subject }
            }
            (Operation::RevokeAccessToken(command), Ok(Success::Revoked { .. })) => {
                let denied_until =
                    command.expires_at.map_or(reply.at.plus(ACCESS_TTL), |at| at.to_unix());
                let token_key = (command.jti, command.client);
                // Revoking a token again produces a new event only if it extends the time for which
                // the token is denied.
                let existing_denial = self
                    .denied_access_tokens
                    .get(&token_key)
                    .filter(|existing_denial| denied_until <= **existing_denial);
                if existing_denial.is_some() {
                    return;
                }

                self.denied_access_tokens.insert(token_key.clone(), denied_until);
                Change::AccessTokenRevoked { jti: token_key.0, client: token_key.1 }
            }
            (Operation::Suspend(command), Ok(Success::Suspended { already: false })) => {
                Change::Suspended { what: command.what }
            }
            (Operation::Resume(command), Ok(Success::Resumed { already: false })) => {
                Change::Resumed { what: command.what }
            }
            _ => return,
        };

        self.expected_events.push((reply.position, change));
    }

    /// Issues an access token for a family, as the documentation describes.
    fn issue_for_family(&mut self, family: usize, reply: &Reply) {
        let family = &self.families[family];
        let session =
            self.sessions.iter().find(|session| Some(&session.id) == family.session.as_ref());
        let session_device = session.and_then(|session| session.device.clone());

        let claims = AccessClaims {
            subject: Some(family.subject.clone()),
            client: Some(family.client.clone()),
            device: family.device.clone().or(session_device),
            session: family.session.clone(),
            family: Some(family.id),
            ..AccessClaims::default()
        };
        self.record_token(claims, reply);
    }

    /// Issues an access token that belongs to a session, but not to a family.
    fn issue_for_session(&mut self, session: usize, reply: &Reply) {
        let session = &self.sessions[session];
        let claims = AccessClaims {
            subject: Some(session.subject.clone()),
            client: Some(ClientId::new("web").unwrap()),
            device: session.device.clone(),
            session: Some(session.id.clone()),
            ..AccessClaims::default()
        };
        self.record_token(claims, reply);
    }

    fn record_token(&mut self, claims: AccessClaims, reply: &Reply) {
        let jti = Jti::new(&format!("jti {}", self.tokens.len())).unwrap();
        let claims = AccessClaims {
            jti: Some(jti),
            position: Some(reply.position),
            issued_at: Some(reply.at.into()),
            ..claims
        };

        let issued_position = reply.position;
        let expires_at = reply.at.plus(ACCESS_TTL);
        self.tokens.push(Token { claims, issued_position, expires_at });
    }
}
