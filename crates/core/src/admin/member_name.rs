//! Records the name in each cluster member's TLS certificate. Binding that name to the node id
//! prevents a node with one member's certificate from impersonating another member.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::read_rows;
use crate::context::Context;
use crate::error::ApplyResult;
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, TablesError};

pub use crate::command::admin::member_name::NameMember;

/// Returns the members' certificate names by node id. Members without a name are omitted.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn member_names(tables: &dyn ReadTables) -> Result<BTreeMap<u64, Arc<str>>, TablesError> {
    let range = keys::all(kind::MEMBER_NAME);
    Ok(read_rows(tables, range, limits::MEMBERS_MAX, keys::parse_member)?.into_iter().collect())
}

/// Sets a member's certificate name, or removes it if the command has none. Refuses a name that
/// another member has.
pub(crate) fn set(ctx: &mut Context<'_>, command: &NameMember) -> ApplyResult {
    let key = keys::member_name(command.member);
    let Some(name) = &command.name else {
        ctx.remove(&key)?;
        return Ok(Success::MemberNamed);
    };

    let names = member_names(ctx.tables)?;
    if names.iter().any(|(member, stored_name)| *member != command.member && stored_name == name) {
        return Err(Refusal::AlreadyExists.into());
    }
    if !names.contains_key(&command.member) && names.len() >= limits::MEMBERS_MAX {
        return Err(Refusal::limit("MEMBERS_MAX", limits::MEMBERS_MAX).into());
    }

    ctx.write(key, name)?;
    Ok(Success::MemberNamed)
}
