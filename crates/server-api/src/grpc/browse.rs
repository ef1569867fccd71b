//! `BrowseService`: the queries that the web console uses. The node computes each login's state,
//! the cause of its revocation, and the order of events, because the console only sees partial
//! lists.

mod events;
mod lists;
pub mod overview;
mod reader;
mod summaries;
mod timeline;

use super::method_table::MethodTable;

pub fn methods(table: MethodTable) -> MethodTable {
    table
        .method(overview::get_viewer)
        .method(overview::get_overview)
        .method_in_tenant(|request| Some(&request.tenant), lists::find_subjects)
        .method_in_tenant(|request| Some(&request.tenant), lists::list_logins)
        .method_in_tenant(|request| Some(&request.tenant), lists::list_locks)
        .method_in_tenant(|request| Some(&request.tenant), events::list_events)
        .method_in_tenant(|request| Some(&request.tenant), timeline::get_timeline)
}
