//! Checks every reply against the guarantees of semantics §1, with a model built only from replies.

use jeton_core::access::*;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read;
use jeton_core::reply::*;

use super::{ModelFamily, Step, World, tenant_id};

impl World {
    /// Checks a reply against the guarantees of semantics §1, and updates the model.
    pub(super) fn check_reply(&mut self, step: &Step, command: &Command, reply: &Reply) {
        let key = (step.tenant, self.family_id(step));
        let position = self.machine.meta().position;
        match (&command.operation, &reply.outcome) {
            (Operation::CreateFamily(operation), Ok(_)) if reply.position == position => {
                let of_session = self.origin_of(step.tenant, operation.session.as_ref());
                let authenticated_at =
                    operation.authenticated_at.into_iter().chain(of_session).min();
                let origin = authenticated_at.unwrap_or(position);
                let device = operation.device.as_ref().map(ToString::to_string);
                let who = (operation.subject.to_string(), operation.client.to_string(), device);
                let tokens = vec![operation.digest];
                let session = operation.session.clone();
                self.check_cap(step.tenant, operation, reply);
                let known = ModelFamily {
                    origin,
                    who,
                    tokens,
                    minted: position,
                    session,
                    authenticated_at,
                    opaque: operation.opaque,
                    ..ModelFamily::default()
                };
                self.known.insert(key, known);
            }
            (Operation::RevokeAccessToken(operation), Ok(Done::Revoked { .. }))
                if reply.position == position =>
            {
                let jti = Some(operation.jti.clone());
                let client = Some(operation.client.clone());
                let access = self.access(key.0, AccessClaims { jti, client, ..Default::default() });
                assert!(matches!(access, Access::Denied(by) if by.basis == Basis::Jti));
            }
            (Operation::RevokeWhere(operation), Ok(_)) if reply.position == position => {
                self.cut(step.tenant, &operation.matching, position);
            }
            (Operation::RevokeFamily(_) | Operation::RevokeToken(_), Ok(Done::Revoked { .. }))
            | (_, Err(Refusal::Reused(Reuse { revoked: true, .. }))) => {
                let known = self.known.get_mut(&key).unwrap();
                known.dead = known.dead.or(Some(position));
            }
            (Operation::Rotate(operation), Ok(Done::Rotated(rotated))) => {
                let known = self.known.get_mut(&key).unwrap();
                assert_eq!(known.dead, None, "nothing succeeds after a revocation");
                assert_eq!(rotated.generation.0, known.tokens.len() as u64, "one chain");
                known.tokens.push(operation.successor);
                known.minted = position;
            }
            (Operation::Rotate(_), Ok(Done::Replayed(replayed))) => {
                let known = &self.known[&key];
                assert_eq!(known.dead, None, "nothing succeeds after a revocation");
                let generation = replayed.rotated.generation.0 as usize;
                assert_eq!(known.tokens[generation], replayed.successor, "one successor");
                assert_eq!(replayed.seal, replayed.successor.0[..], "its own seal");
            }
            (Operation::Rotate(operation), Ok(Done::Adopted(adopted))) => {
                let known = self.known.get_mut(&key).unwrap();
                assert_eq!(known.dead, None, "nothing succeeds after a revocation");
                let generation = adopted.rotated.generation.0;
                assert_eq!(generation, known.tokens.len() as u64 - 1, "it stands for the head");
                known.aliases.push((generation, operation.successor));
            }
            (Operation::Rotate(_) | Operation::Touch(_), Ok(_)) => {
                assert_eq!(self.known[&key].dead, None, "nothing succeeds after a revocation");
            }
            (Operation::UpdateFamily(_), Ok(_)) => {
                assert_eq!(self.known[&key].dead, None, "nothing succeeds after a revocation");
            }
            _ => {}
        }
        let tenant = tenant_id(step.tenant);
        for (family, known) in self.known.range((step.tenant, FamilyId([0; 16]))..) {
            let dead = family.0 == step.tenant && known.dead.is_some();
            let view = read::family(&self.tables, self.now, &tenant, family.1);
            let alive = view.is_ok_and(|view| view.dead.is_none());
            assert!(!(dead && alive), "a revoked family stays revoked");
            if family.0 == step.tenant {
                let access = self.access(step.tenant, known.claims(Some(family.1)));
                let seen = read::family(&self.tables, self.now, &tenant, family.1);
                // The expiry of a family doesn't invalidate its access tokens.
                let revoked = |by: &RevokedBy| by.position != Position(0);
                let ended = matches!(seen.map(|view| view.dead),
                    Ok(Some(Refusal::Revoked(by) | Refusal::Suspended(by))) if revoked(&by));
                let anew = |by: Denied| by.cause == RevocationCause::Reauthentication;
                let older = matches!(access, Access::Denied(by) if anew(by));
                let spared = access == Access::Active || !alive || older;
                assert!(spared, "an active family's token is denied: {access:?}");
                assert!(!ended || access != Access::Active, "access ends with the family");
            }
        }
        self.check_sessions(step, command, reply);
    }

    fn cut(&mut self, tenant: u8, operation: &Criteria, position: Position) {
        for ((_, _), known) in self.known.iter_mut().filter(|((of, _), _)| *of == tenant) {
            let (subject, client, device) = &known.who;
            let hit = operation.subject.as_ref().is_none_or(|name| name.as_str() == subject)
                && operation.client.as_ref().is_none_or(|name| name.as_str() == client)
                && operation
                    .device
                    .as_ref()
                    .is_none_or(|name| Some(name.as_str()) == device.as_deref())
                && operation
                    .session
                    .as_ref()
                    .is_none_or(|name| known.session.as_ref() == Some(name));
            if hit && known.origin < position {
                known.dead = known.dead.or(Some(position));
            }
        }
        self.cut_where(tenant, operation, position);
    }
}
