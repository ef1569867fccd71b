//! The model of sessions and suspensions: their operations and invariants.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read;
use jeton_core::reply::*;

use super::{ModelFamily, Step, World, name, tenant_id};

/// The model of a current or former session.
pub struct KnownSession {
    subject: String,
    device: Option<String>,
    origin: Position,
    /// Whether the session was revoked. Expiry doesn't count.
    dead: bool,
}

/// The model of all sessions and suspensions.
#[derive(Default)]
pub struct Sessions {
    known: BTreeMap<(u8, SessionId), KnownSession>,
    suspended: BTreeSet<(u8, String)>,
}

/// Returns the id of the step's session. Each subject has two sessions.
pub fn session_id(step: &Step) -> SessionId {
    SessionId::new(&format!("s{}-{}", (step.who >> 1) % 2, step.family)).unwrap()
}

fn suspendable(step: &Step, family: FamilyId) -> Suspendable {
    match step.back % 8 {
        7 => Suspendable::Tenant,
        5 | 6 => Suspendable::Client(ClientId::new(&name("client", step.who, 0)).unwrap()),
        0 | 3 | 4 => Suspendable::Family(family),
        _ => Suspendable::Subject(SubjectId::new(&name("subject", step.who, 1)).unwrap()),
    }
}

/// An operation on sessions or suspensions.
#[derive(Debug, Clone, Copy)]
pub enum Ask {
    Create,
    Touch,
    End,
    Suspend,
    Resume,
    Reauthenticate,
}

pub fn operation(ask: Ask, step: &Step, family: FamilyId) -> Operation {
    let session = session_id(step);
    let subject = SubjectId::new(&name("subject", step.who, 1)).unwrap();
    match ask {
        Ask::Create => Operation::CreateSession(Box::new(CreateSession {
            session,
            subject,
            device: (step.who & 32 != 0)
                .then(|| DeviceId::new(&name("device", step.who, 2)).unwrap()),
            attributes: vec![("acr".into(), "2".into())],
            payload: vec![step.back; 3].into(),
            lifetime: Some(DurationMs::from_secs(9_600 * (1 + u64::from(step.back)))),
            idle: Some(DurationMs::from_secs(900 * (1 + u64::from(step.back)))),
            authenticated_at: (step.who & 64 != 0)
                .then(|| Position::new(0, LogIndex(u64::from(step.who)), 0)),
            proof: None,
        })),
        Ask::Touch => Operation::TouchSession(Box::new(TouchSession {
            session,
            version: (step.back & 1 != 0).then_some(1 + u64::from(step.back % 4)),
            attributes: None,
            payload: (step.back & 3 == 3).then(|| vec![step.who; 2].into()),
            client: None,
            proof: None,
        })),
        Ask::End => Operation::EndSession(EndSession { session, reason: None }),
        Ask::Suspend => {
            Operation::Suspend(Suspend { what: suspendable(step, family), reason: None })
        }
        Ask::Resume => Operation::Resume(Resume { what: suspendable(step, family) }),
        Ask::Reauthenticate => {
            Operation::RequireReauthentication(RequireReauthentication { subject, reason: None })
        }
    }
}

fn suspension(what: &Suspendable) -> String {
    format!("{what:?}")
}

impl World {
    /// Checks a reply against the invariants of sessions and suspensions, and updates the model.
    pub(super) fn check_sessions(&mut self, step: &Step, command: &Command, reply: &Reply) {
        let tenant = step.tenant;
        let position = self.machine.meta().position;
        let fresh = reply.position == position;
        match (&command.operation, &reply.outcome) {
            (Operation::CreateSession(operation), Ok(_)) if fresh => {
                let origin = operation.authenticated_at.unwrap_or(position);
                let device = operation.device.as_ref().map(ToString::to_string);
                let subject = operation.subject.to_string();
                let known = KnownSession { subject, device, origin, dead: false };
                self.sessions.known.insert((tenant, operation.session.clone()), known);
            }
            (Operation::TouchSession(operation), Ok(_)) => {
                let known = &self.sessions.known[&(tenant, operation.session.clone())];
                assert!(!known.dead, "nothing succeeds after a revocation");
            }
            (Operation::EndSession(operation), Ok(Done::SessionEnded(ended)))
                if fresh && !ended.already =>
            {
                self.end_session(tenant, &operation.session, position);
            }
            (Operation::RequireReauthentication(operation), Ok(_)) if fresh => {
                self.reauthenticate(tenant, operation.subject.as_str(), position);
            }
            (Operation::Suspend(operation), Ok(_)) if fresh => {
                self.sessions.suspended.insert((tenant, suspension(&operation.what)));
            }
            (Operation::Resume(operation), Ok(_)) if fresh => {
                self.sessions.suspended.remove(&(tenant, suspension(&operation.what)));
            }
            // A recreated family doesn't inherit the suspension of the removed one.
            (Operation::CreateFamily(operation), Ok(_)) if fresh => {
                let what = Suspendable::Family(operation.family);
                self.sessions.suspended.remove(&(tenant, suspension(&what)));
            }
            _ => {}
        }
        self.nothing_dead_is_shown_alive(tenant);
    }

    fn nothing_dead_is_shown_alive(&self, tenant: u8) {
        let id = tenant_id(tenant);
        for ((_, session), known) in self.sessions.known.iter().filter(|(key, _)| key.0 == tenant) {
            let view = read::session(&self.tables, self.now, &id, session);
            let alive = view.is_ok_and(|view| view.dead.is_none());
            let subject = Some(known.subject.as_str());
            let dead = known.dead;
            let suspended = self.is_suspended(tenant, subject, None, None);
            assert!(!(alive && (dead || suspended)), "an ended or suspended session is active");
        }
        for ((_, family), known) in self.known.iter().filter(|(key, _)| key.0 == tenant) {
            let view = read::family(&self.tables, self.now, &id, *family);
            let alive = view.is_ok_and(|view| view.dead.is_none());
            assert!(!(alive && self.holds(tenant, *family, known)), "active though suspended");
            let Some(session) = &known.session else { continue };
            let view = read::session(&self.tables, self.now, &id, session);
            let bound = view.is_ok_and(|view| view.dead.is_none());
            assert!(!alive || bound, "nothing that is bound outlives its session");
        }
    }

    /// Returns whether the family or one of its roots is suspended.
    fn holds(&self, tenant: u8, family: FamilyId, known: &ModelFamily) -> bool {
        let (subject, client, _) = &known.who;
        self.is_suspended(tenant, Some(subject), Some(client), Some(family))
    }

    fn is_suspended(
        &self,
        tenant: u8,
        subject: Option<&str>,
        client: Option<&str>,
        family: Option<FamilyId>,
    ) -> bool {
        let roots = [
            Some(Suspendable::Tenant),
            subject.map(|name| Suspendable::Subject(SubjectId::new(name).unwrap())),
            client.map(|name| Suspendable::Client(ClientId::new(name).unwrap())),
            family.map(Suspendable::Family),
        ];
        let mut roots = roots.into_iter().flatten();
        roots.any(|what| self.sessions.suspended.contains(&(tenant, suspension(&what))))
    }

    /// Returns the session's origin, which is the upper bound for the origins of its families.
    pub(super) fn origin_of(&self, tenant: u8, session: Option<&SessionId>) -> Option<Position> {
        let known = &self.sessions.known[&(tenant, session?.clone())];
        assert!(!known.dead, "nothing is made from a dead session");
        Some(known.origin)
    }

    fn end_session(&mut self, tenant: u8, session: &SessionId, position: Position) {
        let known = self.sessions.known.get_mut(&(tenant, session.clone())).unwrap();
        assert!(!known.dead, "a session dies once");
        known.dead = true;
        self.kill_bound(tenant, session, position);
    }

    fn kill_bound(&mut self, tenant: u8, session: &SessionId, position: Position) {
        for ((of, _), known) in &mut self.known {
            if *of == tenant && known.session.as_ref() == Some(session) {
                known.dead = known.dead.or(Some(position));
            }
        }
    }

    fn reauthenticate(&mut self, tenant: u8, subject: &str, position: Position) {
        self.cut_sessions(tenant, position, |known| known.subject == subject);
        for ((of, _), known) in &mut self.known {
            let older = known.authenticated_at.is_some_and(|read| read < position);
            if *of == tenant && known.who.0 == subject && older {
                known.dead = known.dead.or(Some(position));
            }
        }
    }

    /// Revokes the matching sessions that began before `position`, and their families.
    fn cut_sessions(&mut self, of: u8, position: Position, hit: impl Fn(&KnownSession) -> bool) {
        let mut cut = Vec::new();
        for ((tenant, session), known) in &mut self.sessions.known {
            if *tenant == of && hit(known) && known.origin < position {
                known.dead = true;
                cut.push(session.clone());
            }
        }
        cut.iter().for_each(|session| self.kill_bound(of, session, position));
    }

    /// Applies a cutoff to the model's sessions.
    pub(super) fn cut_where(&mut self, tenant: u8, operation: &Criteria, position: Position) {
        if operation.client.is_some() || operation.session.is_some() {
            return;
        }
        self.cut_sessions(tenant, position, |known| {
            operation.subject.as_ref().is_none_or(|name| name.as_str() == known.subject)
                && operation
                    .device
                    .as_ref()
                    .is_none_or(|name| Some(name.as_str()) == known.device.as_deref())
        });
    }

    /// Returns the formatted results of all session reads and listings.
    pub fn session_views(&self) -> Vec<String> {
        let mut seen = Vec::new();
        for (tenant, session) in self.sessions.known.keys() {
            let tables = &self.tables;
            let now = self.now;
            let id = tenant_id(*tenant);
            seen.push(format!("{:?}", read::session(tables, now, &id, session)));
            let clients = read::session_clients(tables, now, &id, session, None, 1);
            seen.push(format!("{clients:?}"));
        }
        for subject in ["subject0", "subject1"] {
            let subject = SubjectId::new(subject).unwrap();
            let mut after = None;
            for ended in [false, true] {
                loop {
                    let page = read::sessions(
                        &self.tables,
                        self.now,
                        &tenant_id(0),
                        &subject,
                        after.as_ref(),
                        1,
                        ended,
                    );
                    let page = page.unwrap();
                    assert!(page.rows.len() <= 1, "a page is as long as was asked for");
                    seen.push(format!("{page:?}"));
                    after = page.next;
                    if after.is_none() {
                        break;
                    }
                }
            }
        }
        seen
    }
}
