//! Metrics of active logins.

use super::list;
use super::page::Page;
use crate::logins::counts::Counts;

/// Writes the counts by tenant and client, or only totals without `include_names`.
pub(super) fn show(page: &mut Page, counts: Option<&Counts>, names: bool) {
    let counted = || counts.into_iter().flatten();
    let families = |page: &mut Page, tenant, client, count: u64| {
        page.sample(&list::ACTIVE_FAMILIES, &[tenant, client], count);
    };
    page.begin(&list::ACTIVE_FAMILIES);
    if names {
        for (tenant, logins) in counted() {
            let mut others = logins.families;
            for (client, count) in &logins.clients {
                families(page, tenant.as_str(), client.as_str(), *count);
                others = others.saturating_sub(*count);
            }
            families(page, tenant.as_str(), "", others);
        }
    } else if counts.is_some() {
        families(page, "", "", counted().map(|(_, logins)| logins.families).sum());
    }
    page.begin(&list::ACTIVE_SESSIONS);
    if names {
        for (tenant, logins) in counted() {
            page.sample(&list::ACTIVE_SESSIONS, &[tenant.as_str()], logins.sessions);
        }
    } else if counts.is_some() {
        let all: u64 = counted().map(|(_, logins)| logins.sessions).sum();
        page.sample(&list::ACTIVE_SESSIONS, &[""], all);
    }
    page.optional(&list::LOGINS_TIME, counted().next().map(|(_, logins)| logins.at.0 / 1_000));
}
