//! The commands of test scripts that only read the state, and so need no log entry.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use jeton_core::feed::{self, FeedSnapshotCursor};
use jeton_core::ids::*;
use jeton_core::read::{self, FamilyQuery};
use jeton_core::reply::Refusal;

use super::store::unwrap_refusal;
use super::words::{self, StoryCommand};
use super::{Store, Story, id_from_name, parse_binding, records, signals};

impl<S: Store> Story<S> {
    /// Executes a command that needs no log entry, and returns its output. Returns `None` for
    /// writes.
    pub(super) fn execute_read(&mut self, words: &StoryCommand) -> Option<String> {
        let mut out = String::new();
        match words.verb() {
            "clock" => {
                let duration = words::parse_duration(words.noun());
                self.now = self.now.plus(duration);
                self.pending_lease_time.0 += duration.0;
                writeln!(out, "now {}", words::format_time(self.now)).unwrap();
            }
            "hosts" => {
                let ms = |name| words.get(name).map_or(0, |span| words::parse_duration(span).0);
                self.hosts_ahead_ms = ms("ahead").cast_signed() - ms("behind").cast_signed();
            }
            "disk" => self.is_disk_full = words.noun() == "full",
            "in" => self.tenant = TenantId::new(words.noun()).unwrap(),
            "show-trust" => {
                let row = jeton_core::trust::read(&self.store).unwrap();
                super::trust::write_row(&mut out, &row).unwrap();
            }
            "show" => {
                let store = &self.store;
                let tenant = &self.tenant;
                let view = if words.noun().contains('.') {
                    read::family_by_token(store, self.now, tenant, &self.token(words))
                } else {
                    read::family(store, self.now, tenant, FamilyId(id_from_name(words.noun())))
                };
                let view = view.map_err(unwrap_refusal);
                self.coverage.record_read("GetFamily", "FamilyView", &view);
                words::write_family(&mut out, view);
            }
            "validate" => {
                let token = self.token(words);
                let client = words.get("client").map(|name| ClientId::new(name).unwrap());
                let binding = words.get("jkt").map(|_| parse_binding(words));

                let result = read::validate(
                    &self.store,
                    self.now,
                    &self.tenant,
                    &token,
                    client.as_ref(),
                    binding.as_ref(),
                );

                let result = result.map_err(unwrap_refusal);
                self.coverage.record_read("Validate", "Active", &result);
                match result {
                    Ok(view) => writeln!(out, "active {}", view.subject).unwrap(),
                    Err(refusal) => words::refusal(&mut out, &refusal),
                }
            }
            "streams" | "issuers" | "tracked" => {
                let text = signals::execute_read(words, &self.store, &self.tenant);
                out.push_str(&text.unwrap());
            }
            "failover" => self.pending_lease_time = DurationMs(0),
            "get" | "newest" | "find" | "more" => self.read_records(words, &mut out),
            "lock" | "await" => self.read_lock(words, &mut out),
            "list" => self.list_families(&mut out, words),
            "check" => {
                let claims = words.claims(id_from_name);
                let store = &self.store;
                let tenant = &self.tenant;
                let repeat_count = words.number("times").unwrap_or(1) as usize;
                let result =
                    read::check_access(store, self.now, tenant, &vec![claims; repeat_count]);
                match result.map_err(unwrap_refusal) {
                    Ok(results) => results.iter().for_each(|access| {
                        self.coverage.record_access(access);
                        words::access(&mut out, access);
                    }),
                    Err(refusal) => {
                        self.coverage.record_refusal("CheckAccess", &refusal);
                        words::refusal(&mut out, &refusal);
                    }
                }
            }
            "feed" => {
                let after = words.get("after").map_or(Position(0), words::parse_position);
                let entries = feed::entries(&self.store, &self.tenant, after, 100).unwrap();
                entries.iter().for_each(|entry| words::write_feed_entry(&mut out, entry));
                self.coverage.record_listing("Watch", "FeedEntry", !entries.is_empty());
            }
            "suspended" => {
                let suspensions = feed::suspensions(&self.store, &self.tenant, None, 100).unwrap();
                suspensions.0.iter().for_each(|entry| words::write_feed_entry(&mut out, entry));
            }
            "snapshot" => self.snapshot(&mut out),
            "show-tenant" | "tenants" | "kinds" => self.read_tenants(words, &mut out),
            "rows" => self.write_row_counts(&mut out),
            "sealed" => {
                // Search all rows for the seal that the rotation of this token has stored.
                let seal = format!("seal of {}", words.noun());
                let is_stored = self.store.rows().iter().any(|(_, value)| {
                    value.windows(seal.len()).any(|part| part == seal.as_bytes())
                });
                writeln!(out, "{}", if is_stored { "kept" } else { "erased" }).unwrap();
            }
            "keys" => {
                let keys = read::tenant_keys(&self.store, &self.tenant).unwrap().unwrap();
                writeln!(out, "current {}", keys.current().0).unwrap();
            }
            "count" | "hits" | "revocation" | "next-sweep" => {
                self.read_revocations(words, &mut out);
            }
            "show-session" | "sessions" | "clients" => self.read_sessions(words, &mut out),
            _ => return None,
        }
        Some(out)
    }

    /// Writes the snapshot of the tenant's revocations, reading it in small parts.
    fn snapshot(&mut self, out: &mut String) {
        let mut snapshot = FeedSnapshotCursor::default();
        let mut is_last_part = false;
        while !is_last_part {
            let store = &self.store;
            let meta = self.store.meta();
            let snapshot_chunk = snapshot.next_part(store, meta, &self.tenant, 2).unwrap();
            snapshot_chunk.0.iter().for_each(|entry| words::write_feed_entry(out, entry));
            self.coverage.record_listing(
                "SnapshotRevocations",
                "FeedEntry",
                !snapshot_chunk.0.is_empty(),
            );
            is_last_part = snapshot_chunk.1;
        }
    }

    /// Executes `show-tenant`, `tenants` or `kinds`.
    fn read_tenants(&mut self, words: &StoryCommand, out: &mut String) {
        let store = &self.store;
        let tenant = &self.tenant;
        match words.verb() {
            "show-tenant" => {
                let view = read::tenant(store, tenant).unwrap().ok_or(Refusal::TenantUnknown);
                self.coverage.record_read("GetTenant", "TenantView", &view);
                match view {
                    Ok(view) => words::write_tenant(out, &view),
                    Err(refusal) => words::refusal(out, &refusal),
                }
            }
            "tenants" => {
                let after = words.get("after").map(|name| TenantId::new(name).unwrap());
                let max = words.number("max").unwrap_or(100) as usize;
                let views = read::tenants(store, after.as_ref(), max).unwrap();
                views.iter().for_each(|view| words::write_tenant(out, view));
                self.coverage.record_listing("ListTenants", "TenantViews", !views.is_empty());
            }
            _ => {
                let tenant_view =
                    read::tenant(store, tenant).unwrap().ok_or(Refusal::TenantUnknown);
                self.coverage.record_read("ListRecordKinds", "RecordKinds", &tenant_view);
                if let Err(refusal) = tenant_view {
                    return words::refusal(out, &refusal);
                }
                for (kind, settings, _) in read::record_kinds(store, tenant).unwrap() {
                    records::write_kind_settings(out, &kind, &settings);
                }
            }
        }
    }

    /// Writes all pages of a family listing, using the families' names in the story.
    fn list_families(&mut self, out: &mut String, words: &StoryCommand) {
        let query = FamilyQuery {
            subject: words.get("subject").map(|name| SubjectId::new(name).unwrap()),
            client: words.get("client").map(|name| ClientId::new(name).unwrap()),
            device: words.get("device").map(|name| DeviceId::new(name).unwrap()),
            session: words.get("session").map(|name| SessionId::new(name).unwrap()),
            attributes: words.attributes().unwrap_or_default(),
            include_dead: words.get("dead").is_some(),
            grant: words.get("grant").map(|name| GrantId::new(name).unwrap()),
        };
        let rows_max = words.number("by").unwrap_or(64) as usize;

        let mut after = None;
        let mut count = 0;
        loop {
            let store = &self.store;
            let tenant = &self.tenant;
            let family_page = read::families(store, self.now, tenant, &query, after, rows_max)
                .map_err(unwrap_refusal);
            self.coverage.record_read("ListFamilies", "FamilySlice", &family_page);
            // `CountFamilies` uses the same scan as `ListFamilies`, so this read counts as test
            // coverage for both operations.
            self.coverage.record_read("CountFamilies", "Count", &family_page);

            let family_page = match family_page {
                Ok(slice) => slice,
                Err(refusal) => return words::refusal(out, &refusal),
            };

            for view in family_page.families {
                let name = self.tokens.keys().find(|(name, _)| view.family.0 == id_from_name(name));
                let ended_suffix = if view.dead.is_some() { " (dead)" } else { "" };
                write!(out, "{}{ended_suffix} ", name.unwrap().0).unwrap();
                assert!(view.payload.is_empty(), "payloads are not listed");
                count += 1;
            }

            after = family_page.next;
            if after.is_none() {
                return writeln!(out, "= {count}").unwrap();
            }
            write!(out, "| ").unwrap();
        }
    }

    /// Executes `rows`: writes the number of rows of each kind.
    fn write_row_counts(&self, out: &mut String) {
        let mut counts = BTreeMap::new();
        for (key, _) in self.store.rows() {
            // The first byte of a row's key is the row kind. In the family index (0x44), a subtype
            // byte follows the tenant's name. Subtypes from 0x10 on are rosters, which list the
            // families that count towards a cap. Count the rosters separately.
            let subtype = if key[0] == 0x44 { key[3 + usize::from(key[2])] } else { 0 };
            *counts.entry((key[0], subtype >= 0x10)).or_insert(0) += 1;
        }

        let row_kind_label = |(row_kind_label, roster): &(u8, bool)| match row_kind_label {
            0 => "levels",
            1 => "tenants",
            2 => "keys",
            3 => "cutoffs",
            4 => "suspensions",
            5 => "reauthentications",
            0x0a => "predicates",
            0x51 => "revocations",
            0x40 => "families",
            0x41 => "replies",
            0x42 => "due",
            0x08 => "record cuts",
            0x09 => "kinds",
            0x47 => "records",
            0x48 => "index",
            0x49 => "misses",
            0x4a => "seen",
            0x4b => "locks",
            0x4c => "waiters",
            0x4d => "results",
            0x50 => "leases due",
            0x45 => "ancestors",
            0x44 if *roster => "rosters",
            0x44 => "index",
            0x43 => "sessions",
            0x46 => "indexed",
            0x4e => "denials",
            0x4f => "feed",
            0x06 => "jumps",
            0x14 => "outages",
            0x62 => "resumed",
            0x11 => "flushes",
            0x56 => "redis keys",
            0x57 => "by subject",
            0x5c => "replaced cutoffs",
            _ => "others",
        };

        let counts = counts.iter().map(|(byte, count)| format!("{}={count}", row_kind_label(byte)));
        let counts = counts.collect::<Vec<_>>().join(" ");
        writeln!(out, "{}", if counts.is_empty() { "none" } else { &counts }).unwrap();
    }
}
