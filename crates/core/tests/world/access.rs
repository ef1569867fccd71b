//! What the world asks of access tokens.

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
    /// What an access token of this family says of itself.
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
    /// Whether an access token may be used.
    pub(super) fn access(&self, tenant: u8, claims: AccessClaims) -> Access {
        let tenant = tenant_id(tenant);
        let answers = read::check_access(&self.tables, self.now, &tenant, &[claims]);
        answers.unwrap()[0]
    }

    /// What is answered of all access tokens: with and without their family.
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

/// Access tokens with places in the lists of both tenants, and those lists: the first of older
/// releases, and the first with a secret order.
pub struct Lists {
    lists: [[StatusList; 2]; 2],
    /// When each token was made, by its family: one that was rotated has another.
    made: BTreeMap<(u8, FamilyId), Position>,
}

impl Lists {
    /// Both tenants have an issuer that signs.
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

    /// Gives new tokens their places: of each family, and of what it hangs on without it.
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

    /// Each bit is what a caller that checks the token gets as answer.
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
