//! The part of the test model that checks access tokens and status lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use jeton_core::access::{Access, AccessClaims};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::issuer::{Issuer, SecretBytes, SigningKey};
use jeton_core::level::Level;
use jeton_core::status_list::StatusList;
use jeton_core::{read, tracked};

use super::{ModelFamily, Step, World, name_from_bit, tenant_id};

impl ModelFamily {
    /// Returns the claims of this family's newest access token.
    pub(super) fn claims(&self, family: Option<FamilyId>) -> AccessClaims {
        let (subject, client, device) = &self.roots;
        AccessClaims {
            subject: Some(SubjectId::new(subject).unwrap()),
            client: Some(ClientId::new(client).unwrap()),
            device: device.as_ref().map(|name| DeviceId::new(name).unwrap()),
            session: self.session.clone(),
            family,
            position: Some(self.issued_position),
            ..AccessClaims::default()
        }
    }
}

impl World {
    /// Checks whether an access token is active.
    pub(super) fn check_access(&self, tenant: u8, claims: AccessClaims) -> Access {
        let tenant = tenant_id(tenant);
        let results = read::check_access(&self.tables, self.now, &tenant, &[claims]);
        results.unwrap()[0]
    }

    /// Runs `CheckAccess` on each family's newest access token, with and without the claim that
    /// names the family, and on tokens that are identified by `jti`. Returns the results.
    pub fn check_all_access_tokens(&self) -> Vec<Access> {
        let claims = self.families.iter().flat_map(|((tenant, family), model)| {
            [(*tenant, model.claims(Some(*family))), (*tenant, model.claims(None))]
        });

        // Random steps also revoke single access tokens by `jti`. Check all eight combinations of
        // the two tenants, two clients and two `jti` values that they use.
        let jti_claims = (0..8).map(|bits| {
            let jti = Some(Jti::new(&name_from_bit("jti", bits, 1)).unwrap());
            let client = Some(ClientId::new(&name_from_bit("client", bits, 0)).unwrap());
            (bits >> 2, AccessClaims { jti, client, ..Default::default() })
        });

        claims.chain(jti_claims).map(|(tenant, claims)| self.check_access(tenant, claims)).collect()
    }
}

/// Compares the status lists of both tenants with `CheckAccess`. Each tenant has two lists: list 0
/// assigns indices sequentially, as older releases do, and list 1 shuffles them.
pub struct StatusListChecker {
    lists: [[StatusList; 2]; 2],
    /// For each family, the issue position of its latest access token in the status lists. If the
    /// model has a different issue position, the family has issued tokens that must still be added
    /// to the lists.
    tracked_positions: BTreeMap<(u8, FamilyId), Position>,
}

impl StatusListChecker {
    /// Configures an issuer for each of the two test tenants, and creates empty status lists for
    /// them.
    pub fn new(world: &mut World) -> Self {
        world.maintain(Operation::RaiseLevel(Level::OF_KEYS));
        for tenant in 0..2 {
            let key = SigningKey {
                id: "k".into(),
                private: SecretBytes(vec![1]),
                signs_from: UnixMs(0),
                ends_at: None,
            };
            let url = "https://i".into();
            let endpoints = "https://j".into();
            let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
            let set_issuer = SetIssuer { tenant: tenant_id(tenant), issuer, version: 0 };
            world.maintain(Operation::SetIssuer(Box::new(set_issuer)));
        }

        let lists = [0, 1].map(|_| [0, 1].map(StatusList::new));
        Self { lists, tracked_positions: BTreeMap::new() }
    }

    /// Tracks new access tokens for each created or rotated family, with and without the family
    /// claim.
    pub fn track(&mut self, world: &mut World) {
        let model = world.families.iter();
        let changed_families: Vec<_> = model
            .filter(|(key, model)| self.tracked_positions.get(key) != Some(&model.issued_position))
            .map(|((tenant, family), model)| (*tenant, *family, model.clone()))
            .collect();

        for (tenant, family, model) in changed_families {
            self.tracked_positions.insert((tenant, family), model.issued_position);
            let jti = Jti::new(&name_from_bit("jti", family.0[1], 1)).ok();
            for claims in [
                model.claims(None),
                AccessClaims { jti, ..model.claims(Some(family)) },
                AccessClaims { family: Some(family), ..AccessClaims::default() },
            ] {
                let track = TrackAccessToken { claims, expires_at: None };
                let step = Step { tenant, ..Step::baseline() };
                let command = world.command(&step, Operation::TrackAccessToken(Box::new(track)));
                world.apply_entry(vec![Arc::new(command)]);
            }
        }
    }

    /// Asserts that each token's status bit agrees with `CheckAccess`.
    pub fn check(&mut self, world: &World) {
        for (tenant, lists) in (0..).zip(&mut self.lists) {
            let id = tenant_id(tenant);
            for list in &mut *lists {
                while !list.update_step(&world.tables, world.machine.meta(), &id, 3).unwrap() {}
            }

            let allocation = tracked::load_slots(&world.tables, &id).unwrap();

            // Read all access tokens in the tenant's two status lists. Each list has room for 2^20
            // tokens.
            let tokens = tracked::page(&world.tables, &id, 0..2 << 20, 2 << 20).unwrap();
            for (slot, token) in tokens {
                let (list, index) = allocation.index(slot);
                let list = &lists[list as usize];
                let query = [token.claims.clone()];
                let now = world.machine.meta().clock;
                let access = read::check_access(&world.tables, now, &id, &query).unwrap()[0];

                // The bit of an expired token may have either value.
                let is_denied_in_list = list.bits()[index as usize / 8] & (1 << (index % 8)) != 0;
                assert!(
                    is_denied_in_list == (access != Access::Active) || token.until <= now,
                    "{token:?}"
                );
            }
        }
    }
}
