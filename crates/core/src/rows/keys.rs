//! Keys of rows.
//!
//! ```text
//!  kind (1) │ length of tenant (2, big endian) │ tenant │ rest
//! ```
//!
//! The length makes every key unambiguous, so kinds and tenants never share a namespace.
//! [`crate::rows::kinds`] lists all kinds. The store keeps the
//! [`crate::tables::PINNED_KINDS`] in memory. Rows without a tenant have the length 0, which no
//! tenant has.
//!
//! A function with a noun as its name, such as `family`, builds the key of that kind of row.
//! `[kind, 0, 0]` is the header of a key without a tenant. Ranges exclude their end.

pub(crate) mod record;
pub(crate) mod redis;
pub(crate) mod revocation;
pub(crate) mod subject;

use crate::command::admin::audit::ChainId;
use crate::ids::{
    ClientId, FamilyId, Generation, GrantId, IdentityName, IssuerId, Jti, KeyDigest, LeaseMs,
    LockName, Position, RecordKind, RequestId, SecretDigest, SessionId, StreamId, SubjectId,
    TenantId, UnixMs,
};
use crate::rows::kinds::every_kind;
use crate::tables::{COLD_KINDS, EXPIRY_KIND, LOGIN_KINDS, PINNED_KINDS};

pub(crate) use crate::rows::kinds::kind;

// The `tables` module repeats some kind numbers for the storage engine. Check that they match.
const _: () = assert!(PINNED_KINDS[0].end == kind::CUTOFF);
const _: () = assert!(PINNED_KINDS[1].start == kind::CLOCK_JUMP);
const _: () = assert!(PINNED_KINDS[1].end == kind::FAMILY);
const _: () = assert!(kind::EXPIRY == EXPIRY_KIND);
const _: () = assert!(matches!(LOGIN_KINDS, [kind::FAMILY, kind::SESSION, kind::RECORD]));
const _: () = assert!(matches!(
    COLD_KINDS,
    [
        kind::REPLY,
        kind::EXPIRY,
        kind::FAMILY_INDEX,
        kind::SESSION_INDEX,
        kind::RECORD_INDEX,
        kind::FEED,
        kind::SUBJECT_INDEX,
        kind::TRAIL_PAGE
    ]
));

/// The size of a key's kind and tenant length.
const HEADER_BYTES: usize = 3;

/// Starts a row key with its kind and tenant, and reserves `extra_bytes` for the rest.
///
/// `extra_bytes` is only a capacity hint, and doesn't affect the key.
fn start(kind: u8, tenant: &TenantId, extra_bytes: usize) -> Vec<u8> {
    let tenant = tenant.as_str().as_bytes();
    let mut key = Vec::with_capacity(HEADER_BYTES + tenant.len() + extra_bytes);
    key.push(kind);
    push_text(&mut key, tenant);
    key
}

/// Appends `text` with a two-byte length prefix, which is enough for identifiers of up to 256
/// bytes.
fn push_text(key: &mut Vec<u8>, text: &[u8]) {
    key.extend_from_slice(&(text.len() as u16).to_be_bytes());
    key.extend_from_slice(text);
}

/// A value that can be encoded into a row key.
pub(crate) trait KeyPart {
    fn push(self, key: &mut Vec<u8>);
}

impl KeyPart for &str {
    fn push(self, key: &mut Vec<u8>) {
        push_text(key, self.as_bytes());
    }
}

/// Implements [`KeyPart`] for identifiers that are text.
macro_rules! text_parts {
    ($($id:ty),*) => {$(
        impl KeyPart for &$id {
            fn push(self, key: &mut Vec<u8>) {
                self.as_str().push(key);
            }
        }
    )*};
}
text_parts!(ClientId, GrantId, IssuerId, Jti, LockName, RecordKind, SessionId, StreamId, SubjectId);

impl KeyPart for &KeyDigest {
    fn push(self, key: &mut Vec<u8>) {
        key.extend_from_slice(&self.0);
    }
}

impl KeyPart for u64 {
    fn push(self, key: &mut Vec<u8>) {
        key.extend_from_slice(&self.to_be_bytes());
    }
}

impl KeyPart for Position {
    fn push(self, key: &mut Vec<u8>) {
        key.extend_from_slice(&self.0.to_be_bytes());
    }
}

/// Defines the key constructor of a row kind whose fields are strings, numbers and digests. The
/// other constructors are written out below.
macro_rules! key {
    ($kind:ident $constructor:ident [tenant $(, $type:ident $field:ident)*]) => {
        pub(crate) fn $constructor(tenant: &TenantId $(, $field: impl KeyPart)*) -> Vec<u8> {
            #[allow(unused_mut, reason = "some keys end with the tenant")]
            let mut key = start(kind::$kind, tenant, 64);
            $($field.push(&mut key);)*
            key
        }
    };
    ($kind:ident $constructor:ident $fields:tt) => {};
}

/// Generates the key constructors from the table of row kinds.
macro_rules! keys {
    ($(
        $(#[$doc:meta])* $number:literal $name:ident $constructor:ident $key:tt $value:tt
            clock $clock:tt person $person:tt backup $backup:tt due $due:tt
    )*) => {
        $(key!($name $constructor $key);)*
    };
}
every_kind!(keys);

/// Returns the range of all keys that start with `prefix`.
pub(crate) fn range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    // The end is the prefix plus one. Trailing 0xff bytes would overflow, so drop them first.
    let mut end = prefix.clone();
    while end.pop_if(|byte| *byte == 0xff).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    (prefix, end)
}

/// Returns the range of all rows of a kind.
pub(crate) fn all(kind: u8) -> (Vec<u8>, Vec<u8>) {
    range(vec![kind])
}

/// Returns the range of a tenant's rows of a kind.
pub(crate) fn tenant_range(kind: u8, tenant: &TenantId) -> (Vec<u8>, Vec<u8>) {
    range(start(kind, tenant, 0))
}

/// Returns the smallest key that sorts after `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Splits a length-prefixed string off `bytes`, and returns it with the remainder.
pub(crate) fn take_text(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<2>()?;
    let (text, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*len)))?;
    Some((std::str::from_utf8(text).ok()?, rest))
}

fn take_number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the tenant of a key, and the rest of the key.
pub(crate) fn split_tenant(key: &[u8]) -> Option<(TenantId, &[u8])> {
    let (tenant, rest) = take_text(key.get(1..)?)?;
    Some((TenantId::new(tenant).ok()?, rest))
}

/// Parses the tenant id from a row key.
pub(crate) fn parse_tenant(key: &[u8]) -> Option<TenantId> {
    split_tenant(key).map(|(tenant, _)| tenant)
}

/// Parses the tenant and the length-prefixed name that follows it from a row key.
pub(crate) fn parse_name(key: &[u8]) -> Option<(TenantId, &str)> {
    let (tenant, rest) = split_tenant(key)?;
    Some((tenant, take_text(rest)?.0))
}

/// Returns the key of the only row of kind [`kind::LEVEL`].
pub(crate) fn level() -> [u8; 3] {
    [kind::LEVEL, 0, 0]
}

pub(crate) fn local_checks() -> [u8; 3] {
    [kind::LOCAL_CHECKS, 0, 0]
}

pub(crate) fn trust() -> [u8; 3] {
    [kind::TRUST, 0, 0]
}

pub(crate) fn outages() -> [u8; 3] {
    [kind::OUTAGES, 0, 0]
}

pub(crate) fn clock_offset() -> [u8; 3] {
    [kind::CLOCK_OFFSET, 0, 0]
}

pub(crate) fn clock_jump() -> [u8; 3] {
    [kind::CLOCK_JUMP, 0, 0]
}

/// Returns the key of the row that tracks changes to identities. It is also the prefix of each
/// identity's key.
pub(crate) fn identity_changes() -> [u8; 3] {
    [kind::IDENTITY, 0, 0]
}

pub(crate) fn identity(name: &IdentityName) -> Vec<u8> {
    [&identity_changes()[..], name.as_str().as_bytes()].concat()
}

/// Returns the range of row keys that contains all identities.
pub(crate) fn all_identities() -> (Vec<u8>, Vec<u8>) {
    (successor(&identity_changes()), vec![kind::IDENTITY + 1])
}

/// Parses an identity's name from its row key.
pub(crate) fn parse_identity(key: &[u8]) -> Option<IdentityName> {
    let name = key.strip_prefix(&identity_changes())?;
    IdentityName::new(std::str::from_utf8(name).ok()?).ok()
}

pub(crate) fn member_name(member: u64) -> Vec<u8> {
    [&[kind::MEMBER_NAME, 0, 0][..], &member.to_be_bytes()].concat()
}

/// Parses the id of a cluster member from a row key of kind [`kind::MEMBER_NAME`].
pub(crate) fn parse_member(key: &[u8]) -> Option<u64> {
    take_number(key.strip_prefix(&[kind::MEMBER_NAME, 0, 0])?)
}

pub(crate) fn audit_chain(chain: ChainId) -> Vec<u8> {
    [&[kind::AUDIT, 0, 0][..], &chain.0].concat()
}

/// Parses the id of an audit log's chain from a row key of kind [`kind::AUDIT`].
pub(crate) fn parse_audit_chain(key: &[u8]) -> Option<ChainId> {
    let id = key.strip_prefix(&[kind::AUDIT, 0, 0])?;
    id.try_into().ok().map(ChainId)
}

/// Returns the key of the row that counts OAuth clients.
///
/// It is also the prefix of each client's key, in which the client id precedes the tenant.
pub(crate) fn oauth_client_count() -> [u8; 3] {
    [kind::OAUTH_CLIENT, 0, 0]
}

/// Returns the key prefix of the OAuth clients that have the client id `id`, in all tenants.
pub(crate) fn oauth_id(id: &ClientId) -> Vec<u8> {
    let mut key = oauth_client_count().to_vec();
    push_text(&mut key, id.as_str().as_bytes());
    key
}

pub(crate) fn oauth_client(tenant: &TenantId, id: &ClientId) -> Vec<u8> {
    [&oauth_id(id)[..], tenant.as_str().as_bytes()].concat()
}

/// Returns the range of row keys that contains all OAuth clients.
pub(crate) fn all_oauth_clients() -> (Vec<u8>, Vec<u8>) {
    (successor(&oauth_client_count()), vec![kind::OAUTH_CLIENT + 1])
}

/// Returns the tenant and the id of an OAuth client from its key.
pub(crate) fn parse_oauth_client(key: &[u8]) -> Option<(TenantId, ClientId)> {
    let (id, tenant) = take_text(key.strip_prefix(&oauth_client_count())?)?;
    let tenant = std::str::from_utf8(tenant).ok()?;
    Some((TenantId::new(tenant).ok()?, ClientId::new(id).ok()?))
}

/// Returns the row key of a cutoff. `names` are its subject, client, device and session, and `mask`
/// has one bit for each name that is set.
pub(crate) fn cutoff(tenant: &TenantId, mask: u8, names: [Option<&str>; 4]) -> Vec<u8> {
    let mut key = start(kind::CUTOFF, tenant, 64);
    key.push(mask);
    for name in names.into_iter().flatten() {
        push_text(&mut key, name.as_bytes());
    }
    key
}

/// The key of the tenant-wide cutoff, which names no subject, client, device or session.
pub(crate) fn tenant_cutoff(tenant: &TenantId) -> Vec<u8> {
    let empty_mask = 0;
    let no_names = [None; 4];
    cutoff(tenant, empty_mask, no_names)
}

/// Returns the names in the key of a cutoff, in the order subject, client, device, session.
pub(crate) fn parse_cutoff_names(key: &[u8]) -> Option<[Option<&str>; 4]> {
    let (mask, mut rest) = split_tenant(key)?.1.split_first()?;
    let mut names = [None; 4];
    for (bit, name) in names.iter_mut().enumerate() {
        if mask & (1 << bit) == 0 {
            continue;
        }
        let (text, remainder) = take_text(rest)?;
        *name = Some(text);
        rest = remainder;
    }
    Some(names)
}

/// Returns the tenant and the subject in a key of kind [`kind::ERASED`].
pub(crate) fn parse_erased(key: &[u8]) -> Option<(TenantId, SubjectId)> {
    let (tenant, subject) = parse_name(key)?;
    Some((tenant, SubjectId::new(subject).ok()?))
}

/// Parses the stream id from a row key of kind [`kind::STREAM`].
pub(crate) fn parse_stream(key: &[u8]) -> Option<StreamId> {
    StreamId::new(parse_name(key)?.1).ok()
}

/// Returns the key of the row that counts a tenant's access tokens in status lists.
pub(crate) fn tracked_count(tenant: &TenantId) -> Vec<u8> {
    start(kind::TRACKED, tenant, 0)
}

/// Returns the key of the access token at a status list index. Keys sort by index.
pub(crate) fn tracked(tenant: &TenantId, index: u64) -> Vec<u8> {
    [&tracked_count(tenant)[..], &index.to_be_bytes()].concat()
}

/// Returns the status list index in a tracked token's key, or `None` for the counter's key.
pub(crate) fn tracked_index(key: &[u8]) -> Option<u64> {
    take_number(split_tenant(key)?.1)
}

/// Returns the row key of a suspension. `tag` specifies whether a subject, a client or the tenant
/// is suspended, and `name` is its id.
pub(crate) fn suspension(tenant: &TenantId, tag: u8, name: &str) -> Vec<u8> {
    let mut key = start(kind::SUSPENSION, tenant, 64);
    key.push(tag);
    push_text(&mut key, name.as_bytes());
    key
}

/// Parses the row key of a suspension. Returns the tag for the kind of root (subject, client or
/// tenant), and the root's id.
pub(crate) fn parse_suspension(key: &[u8]) -> Option<(u8, &str)> {
    let (tag, name) = split_tenant(key)?.1.split_first()?;
    Some((*tag, take_text(name)?.0))
}

pub(crate) fn family(tenant: &TenantId, family: FamilyId) -> Vec<u8> {
    let mut key = start(kind::FAMILY, tenant, 16);
    key.extend_from_slice(&family.0);
    key
}

pub(crate) fn trail_page(tenant: &TenantId, family: FamilyId, page: u64) -> Vec<u8> {
    let mut key = start(kind::TRAIL_PAGE, tenant, 24);
    key.extend_from_slice(&family.0);
    key.extend_from_slice(&page.to_be_bytes());
    key
}

/// Returns the tenant and the family in a key of kind [`kind::FAMILY`].
pub(crate) fn parse_family(key: &[u8]) -> Option<(TenantId, FamilyId)> {
    let (tenant, rest) = split_tenant(key)?;
    Some((tenant, FamilyId::from_slice(rest).ok()?))
}

/// Parses the session id from a row key of kind [`kind::SESSION`].
pub(crate) fn parse_session(key: &[u8]) -> Option<SessionId> {
    SessionId::new(parse_name(key)?.1).ok()
}

/// The tags that distinguish rows of kind [`kind::FAMILY_INDEX`]. A row key consists of the tag and
/// the indexed names. An index entry's key then ends with the family's creation position and id.
pub(crate) mod index {
    /// The tag of the row that counts the tenant's family rows.
    pub(crate) const COUNT: u8 = 0;
    pub(crate) const SUBJECT: u8 = 1;
    pub(crate) const CLIENT: u8 = 2;
    pub(crate) const SUBJECT_CLIENT: u8 = 3;
    pub(crate) const DEVICE: u8 = 4;
    pub(crate) const SESSION: u8 = 5;
    pub(crate) const GRANT: u8 = 6;
    /// The tag of a *roster*: the row that lists the families that count towards a subject's caps.
    pub(crate) const ROSTER: u8 = 0x10;
    /// The tag of the row that lists the families that count towards a subject's caps for one
    /// client.
    pub(crate) const ROSTER_CLIENT: u8 = 0x11;
}

/// Parses the [`index`] tag from a key of kind [`kind::FAMILY_INDEX`].
pub(crate) fn parse_family_index(key: &[u8]) -> Option<u8> {
    split_tenant(key)?.1.first().copied()
}

/// Returns the key prefix of a family index's entries for `names`. If `tag` selects a roster (the
/// list of families that count towards a cap), the result is that row's complete key.
pub(crate) fn family_index(tenant: &TenantId, tag: u8, names: &[&str]) -> Vec<u8> {
    let extra_bytes = names.iter().map(|name| 2 + name.len()).sum::<usize>();
    let mut key = start(kind::FAMILY_INDEX, tenant, 1 + extra_bytes + INDEX_SUFFIX_BYTES);
    key.push(tag);
    names.iter().for_each(|name| push_text(&mut key, name.as_bytes()));
    key
}

/// The length of an index key's suffix: the creation position and the family id.
const INDEX_SUFFIX_BYTES: usize = 24;

/// Appends a family to the key prefix `index`, and returns the entry's key. Entries sort by the
/// position at which their families were created.
pub(crate) fn index_entry(mut index: Vec<u8>, created: Position, family: FamilyId) -> Vec<u8> {
    index.extend_from_slice(&created.0.to_be_bytes());
    index.extend_from_slice(&family.0);
    index
}

/// Parses a family's creation position and id from the key of its index entry.
pub(crate) fn index_target(entry: &[u8]) -> Option<(Position, FamilyId)> {
    let tail = entry.last_chunk::<INDEX_SUFFIX_BYTES>()?;
    let (created, family) = tail.split_first_chunk::<8>()?;
    Some((Position(u64::from_be_bytes(*created)), FamilyId::from_slice(family).ok()?))
}

/// An index of sessions.
#[derive(Clone, Copy)]
pub(crate) enum SessionIndex {
    /// The sessions of a subject.
    BySubject = 1,
    /// The clients of a session.
    Clients = 2,
}

/// Returns the key prefix of the entries that a session index has for `name`. Depending on `index`,
/// `name` is a subject or a session id.
pub(crate) fn session_index(tenant: &TenantId, index: SessionIndex, name: &str) -> Vec<u8> {
    let mut key = start(kind::SESSION_INDEX, tenant, 128);
    key.push(index as u8);
    push_text(&mut key, name.as_bytes());
    key
}

/// Returns the key of an entry in a session index: `entry` is a session or a client.
pub(crate) fn session_entry(mut prefix: Vec<u8>, entry: &str) -> Vec<u8> {
    push_text(&mut prefix, entry.as_bytes());
    prefix
}

/// Parses the session id or client id that follows `prefix` in the key of a session index entry.
pub(crate) fn parse_session_entry<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a str> {
    Some(take_text(key.strip_prefix(prefix)?)?.0)
}

/// The tags that distinguish the rows of kind [`kind::ANCESTOR`], which link opaque tokens to their
/// families.
mod ancestor {
    /// The tag of the rows that map an opaque token's digest to its family and generation.
    pub(crate) const BY_DIGEST: u8 = 0;
    /// The tag of the rows that map a family and generation to an opaque token's digest. They let
    /// the sweep find and remove a family's digests.
    pub(crate) const BY_FAMILY: u8 = 1;
    /// The row that the sweep visits in order to remove all token digests of a family.
    pub(crate) const CHAIN: u8 = 2;
}

/// Returns the key of the row that leads from an opaque token to its family.
pub(crate) fn ancestor(tenant: &TenantId, digest: SecretDigest) -> Vec<u8> {
    let mut key = start(kind::ANCESTOR, tenant, 17);
    key.push(ancestor::BY_DIGEST);
    key.extend_from_slice(&digest.0);
    key
}

/// Returns whether a key of kind [`kind::ANCESTOR`] maps a token digest to its family.
pub(crate) fn is_ancestor(key: &[u8]) -> bool {
    split_tenant(key).is_some_and(|(_, rest)| rest.first() == Some(&ancestor::BY_DIGEST))
}

/// Returns the key of the row that the sweep visits in order to remove the digests of a family's
/// opaque tokens. `created` distinguishes families that had the same id one after the other.
pub(crate) fn chain(tenant: &TenantId, family: FamilyId, created: Position) -> Vec<u8> {
    family_instance_key(ancestor::CHAIN, tenant, family, created)
}

/// Parses the tenant, the family and its creation position from a key that [`chain`] built.
pub(crate) fn parse_chain(key: &[u8]) -> Option<(TenantId, FamilyId, Position)> {
    let (tenant, rest) = split_tenant(key)?;
    let (family, created) = rest.get(1..)?.split_at_checked(16)?;
    Some((tenant, FamilyId::from_slice(family).ok()?, Position(take_number(created)?)))
}

fn family_instance_key(tag: u8, tenant: &TenantId, family: FamilyId, created: Position) -> Vec<u8> {
    let mut key = start(kind::ANCESTOR, tenant, 49);
    key.push(tag);
    key.extend_from_slice(&family.0);
    key.extend_from_slice(&created.0.to_be_bytes());
    key
}

/// Returns the prefix of the keys of all digests of a family that was created at `created`.
pub(crate) fn links(tenant: &TenantId, family: FamilyId, created: Position) -> Vec<u8> {
    family_instance_key(ancestor::BY_FAMILY, tenant, family, created)
}

/// Returns the key prefix of the rows that list the token digests of one generation of a family.
/// `links` is the key prefix for all generations of that family.
pub(crate) fn generation_links(mut links: Vec<u8>, generation: Generation) -> Vec<u8> {
    links.extend_from_slice(&generation.0.to_be_bytes());
    links
}

/// Returns the key of the row that links one generation of a family to a token digest. `prefix`
/// is the key prefix that [`generation_links`] returned.
pub(crate) fn link(mut prefix: Vec<u8>, digest: SecretDigest) -> Vec<u8> {
    prefix.extend_from_slice(&digest.0);
    prefix
}

/// Parses the token digest from a key that [`link`] built.
pub(crate) fn link_target(key: &[u8]) -> Option<SecretDigest> {
    Some(SecretDigest(*key.last_chunk::<16>()?))
}

pub(crate) fn reply(tenant: &TenantId, request: RequestId) -> Vec<u8> {
    let mut key = start(kind::REPLY, tenant, 16);
    key.extend_from_slice(&request.0);
    key
}

/// Parses the request id from a key that [`reply`] built.
pub(crate) fn parse_reply(key: &[u8]) -> Option<RequestId> {
    Some(RequestId(*key.last_chunk()?))
}

/// Returns the key of the row that denies all access tokens of a family that was never created. It
/// has an empty client name, so it can't collide with the denial of a real client's `jti`.
pub(crate) fn denied_family(tenant: &TenantId, family: FamilyId) -> Vec<u8> {
    denied(tenant, family.to_string().as_str(), "")
}

/// Returns the key that denies all access tokens of an ended family or session whose row is gone.
/// It can't collide with the denial of a `jti`, or of a family that was never created.
pub(crate) fn denied_root(tenant: &TenantId, root: Root<'_>) -> Vec<u8> {
    match root {
        Root::Family(family) => denied(tenant, format!("family {family}").as_str(), ""),
        Root::Session(session) => denied(tenant, format!("session {session}").as_str(), ""),
    }
}

/// The family or session that an access token is bound to.
#[derive(Clone, Copy)]
pub(crate) enum Root<'a> {
    Family(FamilyId),
    Session(&'a SessionId),
}

/// Parses the position from the row key of an entry in the revocation feed.
pub(crate) fn feed_position(key: &[u8]) -> Option<Position> {
    take_number(split_tenant(key)?.1).map(Position)
}

/// Returns the lowest key of the entries that are due at `due` or later. `kind` selects the index,
/// which must be sorted by due time.
fn due_from(kind: u8, due: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(HEADER_BYTES + size_of::<u64>() + 64);
    key.extend_from_slice(&[kind, 0, 0]);
    key.extend_from_slice(&due.to_be_bytes());
    key
}

/// Returns the due time and the target row key of an entry in an index by due time.
pub(crate) fn due_target(key: &[u8]) -> Option<(u64, &[u8])> {
    let (due, target) = key.get(HEADER_BYTES..)?.split_first_chunk::<8>()?;
    (!target.is_empty()).then_some((u64::from_be_bytes(*due), target))
}

/// Returns the key of an entry in the expiry index: the sweep visits the row `target` at `due`.
/// Sorted by due time.
pub(crate) fn expiry(due: UnixMs, target: &[u8]) -> Vec<u8> {
    let mut key = expiry_from(due);
    key.extend_from_slice(target);
    key
}

/// Returns the lower bound of the expiry index's keys that are due at `due` or later.
pub(crate) fn expiry_from(due: UnixMs) -> Vec<u8> {
    due_from(kind::EXPIRY, due.0)
}

/// Returns the key of the row that an entry of the expiry index leads to.
pub(crate) fn expiry_target(key: &[u8]) -> Option<&[u8]> {
    due_target(key).map(|(_, target)| target)
}

/// Returns the key of an entry in the expiry index for locks. The entry schedules a visit to the
/// row `target` for when the monotonic lease clock reaches `due`.
pub(crate) fn lease_due(due: LeaseMs, target: &[u8]) -> Vec<u8> {
    let mut key = lease_due_from(due);
    key.extend_from_slice(target);
    key
}

/// Returns the lower bound of the lease index's keys that are due at `due` or later.
pub(crate) fn lease_due_from(due: LeaseMs) -> Vec<u8> {
    due_from(kind::LEASE_DUE, due.0)
}

/// Parses the tenant and the lock's name from the key of any lock row. For a waiter's row, also
/// returns the waiter's position.
pub(crate) fn parse_lock(key: &[u8]) -> Option<(TenantId, LockName, Option<Position>)> {
    let (tenant, rest) = split_tenant(key)?;
    let (lock, rest) = take_text(rest)?;
    Some((tenant, LockName::new(lock).ok()?, take_number(rest).map(Position)))
}

#[cfg(test)]
mod tests {
    use super::range;

    /// Covers prefixes that end with 0xff, as one in 256 digests does.
    #[test]
    fn prefix_range_ends_before_the_next_prefix() {
        let range_end = |prefix: &[u8]| range(prefix.to_vec()).1;
        assert_eq!(range_end(&[0x47, 0x01]), [0x47, 0x02]);
        assert_eq!(range_end(&[0x47, 0x01, 0xff, 0xff]), [0x47, 0x02]);
        assert_eq!(range_end(&[0x47, 0xff]), [0x48]);
    }
}
