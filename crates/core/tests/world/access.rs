//! Access token checks and status lists in the model.

use std::collections::BTreeMap;
use std::sync::Arc;

use jeton_core::access::{Access, AccessClaims};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::issuer::{Hidden, Issuer, SigningKey};
use jeton_core::level::Level;
use jeton_core::status_list::StatusList;
use jeton_core::{read, tracked};

use super::{ModelFamily, Step, World, name, tenant_id};

impl ModelFamily {
    /// Returns the claims of this family's newest access token.
    pub(super) fn claims(&self, family: Option<FamilyId>) -> AccessClaims {
        let (subject, client, device) = &self.who;
        AccessClaims {
            subject: Some(SubjectId::new(subject).unwrap()),
            client: Some(ClientId::new(client).unwrap()),
            device: device.as_ref().map(|name| DeviceId::new(name).unwrap()),
            session: self.session.clone(),
            family,
            position: Some(self.minted),
            ..AccessClaims::default()
        }
    }
}

impl World {
    /// Checks whether an access token is active.
    pub(super) fn access(&self, tenant: u8, claims: AccessClaims) -> Access {
        let tenant = tenant_id(tenant);
        let answers = read::check_access(&self.tables, self.now, &tenant, &[claims]);
        answers.unwrap()[0]
    }

    /// Checks all access tokens, both with and without their family claim.
    pub fn accesses(&self) -> Vec<Access> {
        let claims = self.known.iter().flat_map(|((tenant, family), known)| {
            [(*tenant, known.claims(Some(*family))), (*tenant, known.claims(None))]
        });
        let denied = (0..8).map(|who| {
            let jti = Some(Jti::new(&name("jti", who, 1)).unwrap());
            let client = Some(ClientId::new(&name("client", who, 0)).unwrap());
            (who >> 2, AccessClaims { jti, client, ..Default::default() })
        });
        claims.chain(denied).map(|(tenant, claims)| self.access(tenant, claims)).collect()
    }
}

/// The status lists of both tenants. Each tenant has two: the first sequential list of older
/// releases, and the first shuffled list.
pub struct Lists {
    lists: [[StatusList; 2]; 2],
    /// The issue position of each family's last tracked token. A rotation changes it.
    made: BTreeMap<(u8, FamilyId), Position>,
}

impl Lists {
    /// Configures an issuer for both tenants and creates their empty lists.
    pub fn new(world: &mut World) -> Self {
        world.maintain(Operation::RaiseLevel(Level::OF_KEYS));
        for tenant in 0..2 {
            let key = SigningKey {
                id: "k".into(),
                private: Hidden(vec![1]),
                signs_from: UnixMs(0),
                ends_at: None,
            };
            let url = "https://i".into();
            let endpoints = "https://j".into();
            let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
            let set = SetIssuer { tenant: tenant_id(tenant), issuer, version: 0 };
            world.maintain(Operation::SetIssuer(Box::new(set)));
        }
        let lists = [0, 1].map(|_| [0, 1].map(StatusList::new));
        Self { lists, made: BTreeMap::new() }
    }

    /// Tracks new access tokens for each created or rotated family, with and without the family
    /// claim.
    pub fn track(&mut self, world: &mut World) {
        let known = world.known.iter();
        let new: Vec<_> = known
            .filter(|(key, known)| self.made.get(key) != Some(&known.minted))
            .map(|((tenant, family), known)| (*tenant, *family, known.clone()))
            .collect();
        for (tenant, family, known) in new {
            self.made.insert((tenant, family), known.minted);
            let jti = Jti::new(&name("jti", family.0[1], 1)).ok();
            for claims in [
                known.claims(None),
                AccessClaims { jti, ..known.claims(Some(family)) },
                AccessClaims { family: Some(family), ..AccessClaims::default() },
            ] {
                let track = TrackAccessToken { claims, expires_at: None };
                let step = Step { tenant, ..Step::calm() };
                let command = world.command(&step, Operation::TrackAccessToken(Box::new(track)));
                world.enter(vec![Arc::new(command)]);
            }
        }
    }

    /// Asserts that each token's status bit agrees with `CheckAccess`.
    pub fn check(&mut self, world: &World) {
        for (tenant, lists) in (0..).zip(&mut self.lists) {
            let id = tenant_id(tenant);
            for list in &mut *lists {
                while !list.part(&world.tables, world.machine.meta(), &id, 3).unwrap() {}
            }
            let places = tracked::places(&world.tables, &id).unwrap();
            let tokens = tracked::page(&world.tables, &id, 0..2 << 20, 2 << 20).unwrap();
            for (place, token) in tokens {
                let (list, index) = places.index(place);
                let list = &lists[list as usize];
                let asked = [token.claims.clone()];
                let now = world.machine.meta().clock;
                let access = read::check_access(&world.tables, now, &id, &asked).unwrap()[0];
                let bit = list.bits()[index as usize / 8] & (1 << (index % 8)) != 0;
                assert!(bit == (access != Access::Active) || token.until <= now, "{token:?}");
            }
        }
    }
}
