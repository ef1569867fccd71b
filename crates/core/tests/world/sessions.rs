//! The model of sessions and suspensions: their operations and invariants.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read;
use jeton_core::reply::*;

use super::{ModelFamily, Step, World, name_from_bit, tenant_id};

/// The model of a current or former session.
pub struct ModelSession {
    subject: String,
    device: Option<String>,
    origin: Position,
    /// Whether the session was revoked. Expiry doesn't count.
    is_revoked: bool,
}

/// The model of all sessions and suspensions.
#[derive(Default)]
pub struct SessionModel {
    by_id: BTreeMap<(u8, SessionId), ModelSession>,
    suspended_targets: BTreeSet<(u8, String)>,
}

/// Returns the id of the session that a random step acts on. The test uses two sessions per
/// subject.
pub fn session_id(step: &Step) -> SessionId {
    SessionId::new(&format!("s{}-{}", (step.name_bits >> 1) % 2, step.family)).unwrap()
}

fn suspension_target(step: &Step, family: FamilyId) -> Suspendable {
    match step.selector % 8 {
        7 => Suspendable::Tenant,
        5 | 6 => {
            Suspendable::Client(ClientId::new(&name_from_bit("client", step.name_bits, 0)).unwrap())
        }
        0 | 3 | 4 => Suspendable::Family(family),
        _ => Suspendable::Subject(
            SubjectId::new(&name_from_bit("subject", step.name_bits, 1)).unwrap(),
        ),
    }
}

/// An operation on sessions or suspensions.
#[derive(Debug, Clone, Copy)]
pub enum SessionAction {
    Create,
    Touch,
    End,
    Suspend,
    Resume,
    Reauthenticate,
}

pub fn operation(action: SessionAction, step: &Step, family: FamilyId) -> Operation {
    let session = session_id(step);
    let subject = SubjectId::new(&name_from_bit("subject", step.name_bits, 1)).unwrap();
    match action {
        SessionAction::Create => Operation::CreateSession(Box::new(CreateSession {
            session,
            subject,
            device: (step.name_bits & 32 != 0)
                .then(|| DeviceId::new(&name_from_bit("device", step.name_bits, 2)).unwrap()),
            attributes: vec![("acr".into(), "2".into())],
            payload: vec![step.selector; 3].into(),
            lifetime: Some(DurationMs::from_secs(9_600 * (1 + u64::from(step.selector)))),
            idle: Some(DurationMs::from_secs(900 * (1 + u64::from(step.selector)))),
            authenticated_at: (step.name_bits & 64 != 0)
                .then(|| Position::new(0, LogIndex(u64::from(step.name_bits)), 0)),
            proof: None,
        })),
        SessionAction::Touch => Operation::TouchSession(Box::new(TouchSession {
            session,
            version: (step.selector & 1 != 0).then_some(1 + u64::from(step.selector % 4)),
            attributes: None,
            payload: (step.selector & 3 == 3).then(|| vec![step.name_bits; 2].into()),
            client: None,
            proof: None,
        })),
        SessionAction::End => Operation::EndSession(EndSession { session, reason: None }),
        SessionAction::Suspend => {
            Operation::Suspend(Suspend { what: suspension_target(step, family), reason: None })
        }
        SessionAction::Resume => {
            Operation::Resume(Resume { what: suspension_target(step, family) })
        }
        SessionAction::Reauthenticate => {
            Operation::RequireReauthentication(RequireReauthentication { subject, reason: None })
        }
    }
}

fn suspension_key(target: &Suspendable) -> String {
    format!("{target:?}")
}

impl World {
    /// Checks a reply against the invariants of sessions and suspensions, and updates the model.
    pub(super) fn check_sessions(&mut self, step: &Step, command: &Command, reply: &Reply) {
        let tenant = step.tenant;
        let position = self.machine.meta().position;
        let is_new = reply.position == position;

        match (&command.operation, &reply.outcome) {
            (Operation::CreateSession(operation), Ok(_)) if is_new => {
                let origin = operation.authenticated_at.unwrap_or(position);
                let device = operation.device.as_ref().map(ToString::to_string);
                let subject = operation.subject.to_string();
                let model = ModelSession { subject, device, origin, is_revoked: false };
                self.sessions.by_id.insert((tenant, operation.session.clone()), model);
            }
            (Operation::TouchSession(operation), Ok(_)) => {
                let model = &self.sessions.by_id[&(tenant, operation.session.clone())];
                assert!(!model.is_revoked, "a revoked session was touched");
            }
            (Operation::EndSession(operation), Ok(Success::SessionEnded(ended)))
                if is_new && !ended.already =>
            {
                self.end_session(tenant, &operation.session, position);
            }
            (Operation::RequireReauthentication(operation), Ok(_)) if is_new => {
                self.reauthenticate(tenant, operation.subject.as_str(), position);
            }
            (Operation::Suspend(operation), Ok(_)) if is_new => {
                self.sessions.suspended_targets.insert((tenant, suspension_key(&operation.what)));
            }
            (Operation::Resume(operation), Ok(_)) if is_new => {
                self.sessions.suspended_targets.remove(&(tenant, suspension_key(&operation.what)));
            }
            // A new family may reuse the id of a removed family. The new family is not suspended,
            // even if the removed family was.
            (Operation::CreateFamily(operation), Ok(_)) if is_new => {
                let target = Suspendable::Family(operation.family);
                self.sessions.suspended_targets.remove(&(tenant, suspension_key(&target)));
            }
            _ => {}
        }

        self.assert_ended_logins_are_inactive(tenant);
    }

    fn assert_ended_logins_are_inactive(&self, tenant: u8) {
        let id = tenant_id(tenant);
        for ((_, session), model) in self.sessions.by_id.iter().filter(|(key, _)| key.0 == tenant) {
            let view = read::session(&self.tables, self.now, &id, session);
            let is_active = view.is_ok_and(|view| view.dead.is_none());
            let subject = Some(model.subject.as_str());
            let is_revoked = model.is_revoked;
            let is_suspended = self.is_suspended(tenant, subject, None, None);
            assert!(
                !(is_active && (is_revoked || is_suspended)),
                "an ended or suspended session is active"
            );
        }

        for ((_, family), model) in self.families.iter().filter(|(key, _)| key.0 == tenant) {
            let view = read::family(&self.tables, self.now, &id, *family);
            let is_active = view.is_ok_and(|view| view.dead.is_none());
            assert!(
                !(is_active && self.is_family_suspended(tenant, *family, model)),
                "a suspended family is active"
            );

            let Some(session) = &model.session else { continue };
            let view = read::session(&self.tables, self.now, &id, session);
            let is_session_active = view.is_ok_and(|view| view.dead.is_none());
            assert!(!is_active || is_session_active, "a family outlived its session");
        }
    }

    /// Returns whether the family or one of its roots is suspended.
    fn is_family_suspended(&self, tenant: u8, family: FamilyId, model: &ModelFamily) -> bool {
        let (subject, client, _) = &model.roots;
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
        roots.any(|target| {
            self.sessions.suspended_targets.contains(&(tenant, suspension_key(&target)))
        })
    }

    /// Returns the session's origin, which is the position at which it began, and asserts that the
    /// session is not revoked. The origin of a family that is bound to the session is at most this
    /// position.
    pub(super) fn session_origin(
        &self,
        tenant: u8,
        session: Option<&SessionId>,
    ) -> Option<Position> {
        let model = &self.sessions.by_id[&(tenant, session?.clone())];
        assert!(!model.is_revoked, "a family was created in a revoked session");
        Some(model.origin)
    }

    fn end_session(&mut self, tenant: u8, session: &SessionId, position: Position) {
        let model = self.sessions.by_id.get_mut(&(tenant, session.clone())).unwrap();
        assert!(!model.is_revoked, "a session was revoked twice");
        model.is_revoked = true;
        self.revoke_bound_families(tenant, session, position);
    }

    fn revoke_bound_families(&mut self, tenant: u8, session: &SessionId, position: Position) {
        for ((tenant_number, _), model) in &mut self.families {
            if *tenant_number == tenant && model.session.as_ref() == Some(session) {
                model.revoked_position = model.revoked_position.or(Some(position));
            }
        }
    }

    /// Revokes the subject's sessions and families that were authenticated before `position`.
    fn reauthenticate(&mut self, tenant: u8, subject: &str, position: Position) {
        self.revoke_sessions(tenant, position, |model| model.subject == subject);
        for ((tenant_number, _), model) in &mut self.families {
            let predates_revocation =
                model.authenticated_at.is_some_and(|authenticated_at| authenticated_at < position);
            if *tenant_number == tenant && model.roots.0 == subject && predates_revocation {
                model.revoked_position = model.revoked_position.or(Some(position));
            }
        }
    }

    /// Marks as revoked, in the model, each session that satisfies `is_match` and began before
    /// `position`. Also marks the families that are bound to those sessions.
    fn revoke_sessions(
        &mut self,
        tenant_number: u8,
        position: Position,
        is_match: impl Fn(&ModelSession) -> bool,
    ) {
        let mut revoked_sessions = Vec::new();
        for ((tenant, session), model) in &mut self.sessions.by_id {
            if *tenant == tenant_number && is_match(model) && model.origin < position {
                model.is_revoked = true;
                revoked_sessions.push(session.clone());
            }
        }

        revoked_sessions
            .iter()
            .for_each(|session| self.revoke_bound_families(tenant_number, session, position));
    }

    /// Applies a cutoff to the model's sessions.
    pub(super) fn apply_cutoff_to_sessions(
        &mut self,
        tenant: u8,
        criteria: &Criteria,
        position: Position,
    ) {
        // In the model, a cutoff whose criteria include a client or a session revokes only
        // families, so no session changes.
        if criteria.client.is_some() || criteria.session.is_some() {
            return;
        }

        self.revoke_sessions(tenant, position, |model| {
            criteria.subject.as_ref().is_none_or(|name| name.as_str() == model.subject)
                && criteria
                    .device
                    .as_ref()
                    .is_none_or(|name| Some(name.as_str()) == model.device.as_deref())
        });
    }

    /// Returns the formatted results of all session reads and listings.
    pub fn session_views(&self) -> Vec<String> {
        let mut results = Vec::new();
        for (tenant, session) in self.sessions.by_id.keys() {
            let tables = &self.tables;
            let now = self.now;
            let id = tenant_id(*tenant);
            results.push(format!("{:?}", read::session(tables, now, &id, session)));
            let clients = read::session_clients(tables, now, &id, session, None, 1);
            results.push(format!("{clients:?}"));
        }

        for subject in ["subject0", "subject1"] {
            let subject = SubjectId::new(subject).unwrap();
            let mut cursor = None;
            for include_ended in [false, true] {
                loop {
                    let page = read::sessions(
                        &self.tables,
                        self.now,
                        &tenant_id(0),
                        &subject,
                        cursor.as_ref(),
                        1,
                        include_ended,
                    );
                    let page = page.unwrap();
                    assert!(page.rows.len() <= 1, "the page exceeds the requested size");
                    results.push(format!("{page:?}"));
                    cursor = page.next;
                    if cursor.is_none() {
                        break;
                    }
                }
            }
        }
        results
    }
}
