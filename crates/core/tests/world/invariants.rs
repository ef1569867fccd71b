//! Checks every reply against the guarantees for families (semantics §1): each token has one
//! successor, and a revoked family stays revoked. The model is built only from replies.

use jeton_core::access::*;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read;
use jeton_core::reply::*;

use super::{ModelFamily, Step, World, tenant_id};

impl World {
    /// Checks a reply against the guarantees for families and sessions, and updates the model.
    pub(super) fn check_reply(&mut self, step: &Step, command: &Command, reply: &Reply) {
        let key = (step.tenant, self.family_id(step));
        let position = self.machine.meta().position;

        // Only a reply at the current position describes a new write. A reply at an earlier
        // position is the cached reply to a retry, whose effect is already in the model.
        match (&command.operation, &reply.outcome) {
            (Operation::CreateFamily(operation), Ok(_)) if reply.position == position => {
                let session_origin = self.session_origin(step.tenant, operation.session.as_ref());
                let authenticated_at =
                    operation.authenticated_at.into_iter().chain(session_origin).min();
                let origin = authenticated_at.unwrap_or(position);
                let device = operation.device.as_ref().map(ToString::to_string);
                let roots = (operation.subject.to_string(), operation.client.to_string(), device);
                let tokens = vec![operation.digest];
                let session = operation.session.clone();

                self.check_cap(step.tenant, operation, reply);
                let model = ModelFamily {
                    origin,
                    roots,
                    tokens,
                    issued_position: position,
                    session,
                    authenticated_at,
                    opaque: operation.opaque,
                    ..ModelFamily::default()
                };
                self.families.insert(key, model);
            }
            (Operation::RevokeAccessToken(operation), Ok(Success::Revoked { .. }))
                if reply.position == position =>
            {
                let jti = Some(operation.jti.clone());
                let client = Some(operation.client.clone());
                let access =
                    self.check_access(key.0, AccessClaims { jti, client, ..Default::default() });
                assert!(matches!(access, Access::Denied(by) if by.basis == Basis::Jti));
            }
            (Operation::RevokeWhere(operation), Ok(_)) if reply.position == position => {
                self.apply_cutoff(step.tenant, &operation.matching, position);
            }
            (
                Operation::RevokeFamily(_) | Operation::RevokeToken(_),
                Ok(Success::Revoked { .. }),
            )
            | (_, Err(Refusal::Reused(Reuse { revoked: true, .. }))) => {
                let model = self.families.get_mut(&key).unwrap();
                model.revoked_position = model.revoked_position.or(Some(position));
            }
            (Operation::Rotate(operation), Ok(Success::Rotated(rotated))) => {
                let model = self.families.get_mut(&key).unwrap();
                assert_eq!(model.revoked_position, None, "a revoked family accepted a write");
                assert_eq!(rotated.generation.0, model.tokens.len() as u64, "wrong generation");
                model.tokens.push(operation.successor);
                model.issued_position = position;
            }
            (Operation::Rotate(_), Ok(Success::Replayed(replayed))) => {
                let model = &self.families[&key];
                assert_eq!(model.revoked_position, None, "a revoked family accepted a write");
                let generation = replayed.rotated.generation.0 as usize;
                assert_eq!(model.tokens[generation], replayed.successor, "a second successor");
                assert_eq!(replayed.seal, replayed.successor.0[..], "the seal of another token");
            }
            (Operation::Rotate(operation), Ok(Success::Adopted(adopted))) => {
                let model = self.families.get_mut(&key).unwrap();
                assert_eq!(model.revoked_position, None, "a revoked family accepted a write");
                let generation = adopted.rotated.generation.0;
                assert_eq!(generation, model.tokens.len() as u64 - 1, "not the newest generation");
                model.aliases.push((generation, operation.successor));
            }
            (Operation::Rotate(_) | Operation::Touch(_), Ok(_)) => {
                assert_eq!(
                    self.families[&key].revoked_position, None,
                    "a revoked family accepted a write"
                );
            }
            (Operation::UpdateFamily(_), Ok(_)) => {
                assert_eq!(
                    self.families[&key].revoked_position, None,
                    "a revoked family accepted a write"
                );
            }
            _ => {}
        }

        // Reads of each family, and checks of its access tokens, must agree with the model.
        let tenant = tenant_id(step.tenant);
        for (family, model) in self.families.range((step.tenant, FamilyId([0; 16]))..) {
            let is_revoked_in_model = family.0 == step.tenant && model.revoked_position.is_some();
            let view = read::family(&self.tables, self.now, &tenant, family.1);
            let is_active = view.is_ok_and(|view| view.dead.is_none());
            assert!(!(is_revoked_in_model && is_active), "a revoked family is active");

            if family.0 == step.tenant {
                let access = self.check_access(step.tenant, model.claims(Some(family.1)));
                let family_view = read::family(&self.tables, self.now, &tenant, family.1);
                // A revocation with position 0 stands for the expiry of the family's session or
                // parent. Unlike an explicit revocation, an expiry leaves the family's access
                // tokens valid.
                let is_explicit_revocation = |by: &RevokedBy| by.position != Position(0);
                let is_revoked_or_suspended = matches!(family_view.map(|view| view.dead),
                    Ok(Some(Refusal::Revoked(by) | Refusal::Suspended(by)))
                        if is_explicit_revocation(&by));

                let is_reauthentication =
                    |by: Denied| by.cause == RevocationCause::Reauthentication;
                let needs_reauthentication =
                    matches!(access, Access::Denied(by) if is_reauthentication(by));
                let is_consistent =
                    access == Access::Active || !is_active || needs_reauthentication;
                assert!(is_consistent, "an active family's token is denied: {access:?}");
                assert!(
                    !is_revoked_or_suspended || access != Access::Active,
                    "a revoked token is active"
                );
            }
        }
        self.check_sessions(step, command, reply);
    }

    /// Marks the matching families and sessions that began before `position` as revoked in the
    /// model.
    fn apply_cutoff(&mut self, tenant: u8, criteria: &Criteria, position: Position) {
        for ((_, _), model) in self.families.iter_mut().filter(|((owner, _), _)| *owner == tenant) {
            let (subject, client, device) = &model.roots;
            let is_match = criteria.subject.as_ref().is_none_or(|name| name.as_str() == subject)
                && criteria.client.as_ref().is_none_or(|name| name.as_str() == client)
                && criteria
                    .device
                    .as_ref()
                    .is_none_or(|name| Some(name.as_str()) == device.as_deref())
                && criteria
                    .session
                    .as_ref()
                    .is_none_or(|name| model.session.as_ref() == Some(name));
            if is_match && model.origin < position {
                model.revoked_position = model.revoked_position.or(Some(position));
            }
        }

        self.apply_cutoff_to_sessions(tenant, criteria, position);
    }
}
