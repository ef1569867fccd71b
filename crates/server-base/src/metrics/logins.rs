//! Metrics of active logins.

use super::list;
use super::page::MetricsPage;
use crate::logins::counts::ActiveLoginsByTenant;

/// Writes the numbers of active logins by tenant and client. If `include_names` is false, writes
/// only the totals.
pub(super) fn render(
    page: &mut MetricsPage,
    counts: Option<&ActiveLoginsByTenant>,
    include_names: bool,
) {
    let tenants = || counts.into_iter().flatten();
    let write_families = |page: &mut MetricsPage, tenant, client, count: u64| {
        page.write_sample(&list::ACTIVE_FAMILIES, &[tenant, client], count);
    };

    page.write_header(&list::ACTIVE_FAMILIES);
    if include_names {
        for (tenant, logins) in tenants() {
            let mut unlisted_families = logins.families;
            for (client, count) in &logins.clients {
                write_families(page, tenant.as_str(), client.as_str(), *count);
                unlisted_families = unlisted_families.saturating_sub(*count);
            }
            // Only the OAuth clients with the most families get their own series. The families of
            // all other clients are reported under an empty client label.
            write_families(page, tenant.as_str(), "", unlisted_families);
        }
    } else if counts.is_some() {
        write_families(page, "", "", tenants().map(|(_, logins)| logins.families).sum());
    }

    page.write_header(&list::ACTIVE_SESSIONS);
    if include_names {
        for (tenant, logins) in tenants() {
            page.write_sample(&list::ACTIVE_SESSIONS, &[tenant.as_str()], logins.sessions);
        }
    } else if counts.is_some() {
        let total: u64 = tenants().map(|(_, logins)| logins.sessions).sum();
        page.write_sample(&list::ACTIVE_SESSIONS, &[""], total);
    }

    // All tenants are counted at the same time, so any tenant's timestamp will do.
    page.write_optional(
        &list::LOGINS_TIME,
        tenants().next().map(|(_, logins)| logins.at.0 / 1_000),
    );
}
