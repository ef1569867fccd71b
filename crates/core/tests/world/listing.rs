//! Checks family listings in the model: caps are enforced, and sweeps change no listing.

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read::{self, FamilyQuery};
use jeton_core::reply::*;

use super::{Step, World, name_from_bit, tenant_id};

/// Derives the cap for a new family from the step's random bits. The result is either no cap, one
/// family per subject, or one family per pair of subject and client.
pub(super) fn cap(step: &Step) -> Option<FamilyCap> {
    let scope = if step.selector & 1 == 0 { CapScope::Subject } else { CapScope::SubjectClient };
    let policy = if step.selector & 2 == 0 { CapPolicy::EvictOldest } else { CapPolicy::Deny };
    (step.name_bits & 128 != 0).then_some(FamilyCap { max: 1, scope, policy })
}

impl World {
    /// Lists all matching families in pages of `rows_max`.
    pub fn list_families(&self, tenant: u8, query: &FamilyQuery, rows_max: usize) -> Vec<FamilyId> {
        let mut cursor = None;
        let mut family_ids = Vec::new();
        loop {
            let tenant = tenant_id(tenant);
            let family_page =
                read::families(&self.tables, self.now, &tenant, query, cursor, rows_max);
            let family_page = family_page.unwrap();
            family_ids.extend(family_page.families.iter().map(|view| view.family));
            cursor = family_page.next;
            if cursor.is_none() {
                return family_ids;
            }
        }
    }

    /// Lists families by every combination of roots, with and without ended families. Asserts that
    /// three page sizes give the same result.
    pub fn listings(&self) -> Vec<Vec<FamilyId>> {
        let mut listings = Vec::new();
        for (tenant, bits) in [(0, 0), (0, 3), (1, 0)] {
            let subject = Some(SubjectId::new(&name_from_bit("subject", bits, 1)).unwrap());
            let client = Some(ClientId::new(&name_from_bit("client", bits, 0)).unwrap());
            let device = Some(DeviceId::new(&name_from_bit("device", bits, 2)).unwrap());

            // The three bits of `roots` select which of the subject, client and device are queried.
            for roots in 1..8 {
                let query = FamilyQuery {
                    subject: subject.clone().filter(|_| roots & 1 != 0),
                    client: client.clone().filter(|_| roots & 2 != 0),
                    device: device.clone().filter(|_| roots & 4 != 0),
                    session: None,
                    attributes: Vec::new(),
                    include_dead: bits == 0,
                    grant: None,
                };

                let family_ids = self.list_families(tenant, &query, 64);
                for rows_max in [1, 2] {
                    assert_eq!(
                        self.list_families(tenant, &query, rows_max),
                        family_ids,
                        "the listing depends on the page size"
                    );
                }
                listings.push(family_ids);
            }
        }
        listings
    }

    /// Asserts that each listing by subject and client contains exactly the model's active
    /// families.
    pub fn check_listings(&self) {
        for tenant in [0, 1] {
            for bits in 0..4 {
                let subject = SubjectId::new(&name_from_bit("subject", bits, 1)).unwrap();
                let client = ClientId::new(&name_from_bit("client", bits, 0)).unwrap();

                let keys = self.families.keys().filter(|key| key.0 == tenant);
                let known_families = keys.map(|(_, family)| *family);
                let mut active_views: Vec<_> = known_families
                    .filter_map(|family| {
                        let view = read::family(&self.tables, self.now, &tenant_id(tenant), family);
                        view.ok().filter(|view| view.dead.is_none())
                    })
                    .filter(|view| view.subject == subject && view.client == client)
                    .collect();
                active_views.sort_by_key(|view| view.created);
                let active_ids: Vec<_> = active_views.into_iter().map(|view| view.family).collect();

                let subject = Some(subject);
                let client = Some(client);
                let query = FamilyQuery { subject, client, ..FamilyQuery::default() };
                assert_eq!(self.list_families(tenant, &query, 2), active_ids);
            }
        }
    }

    /// Asserts that the cap is not exceeded, and marks evicted families as revoked in the model.
    pub(super) fn check_cap(&mut self, tenant: u8, command: &CreateFamily, reply: &Reply) {
        let Ok(Success::FamilyCreated(created)) = &reply.outcome else { return };
        for family in &created.evicted {
            let evicted_family = self.families.get_mut(&(tenant, *family)).unwrap();
            assert_eq!(evicted_family.revoked_position, None, "only active families are evicted");
            evicted_family.revoked_position = Some(reply.position);
        }

        let Some(cap) = command.cap else { return };
        let client = Some(command.client.clone()).filter(|_| cap.scope == CapScope::SubjectClient);
        let subject = Some(command.subject.clone());
        let query = FamilyQuery { subject, client, ..FamilyQuery::default() };
        let active_count = self.list_families(tenant, &query, 64).len();
        assert!(
            active_count <= cap.max as usize,
            "{active_count} families exceed the cap of {}",
            cap.max
        );
    }
}
