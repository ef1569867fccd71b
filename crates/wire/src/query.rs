//! The decoded and validated queries of reads.

use jeton_types::access::AccessClaims;
use jeton_types::command::{Binding, PresentedRefreshToken, RecordName, RevokeWhere};
use jeton_types::ids::{
    ClientId, DurationMs, FamilyId, Fence, KeyDigest, LockName, Mac, Position, RecordKind,
    SessionId, SubjectId,
};
use jeton_types::read::{FamilyCursor, FamilyQuery};

/// The query of a read.
#[derive(Debug, Clone, PartialEq)]
pub enum Query {
    /// Checks whether a token is the newest token of an active family.
    Validate {
        /// The token.
        token: PresentedRefreshToken,
        /// The MAC of a native token, which the node must verify before it runs the query.
        mac: Option<Mac>,
        /// The client that the token must belong to, if set.
        client: Option<ClientId>,
        /// The key thumbprints that the caller presents. They must match the family's binding.
        binding: Binding,
    },
    /// A family, whether it is active, revoked or expired.
    Family(FamilyId),
    /// The family of a token.
    FamilyByToken {
        /// The token, which may be the newest or an old one.
        token: PresentedRefreshToken,
        /// The MAC of a native token, which the node must verify before it runs the query.
        mac: Option<Mac>,
    },
    /// A page of families.
    Families(FamilyPageQuery),
    /// The number of families that match.
    FamilyCount(FamilyQuery),
    /// Whether access tokens may still be used.
    Access(Vec<AccessClaims>),
    /// A session, whether it is active or has ended.
    Session(SessionId),
    /// A page of a subject's sessions.
    Sessions(SessionPageQuery),
    /// A page of a session's clients.
    SessionClients(ClientPageQuery),
    /// The result that a lock's holder publishes for the callers that wait for its work (a *single
    /// flight*).
    Flight(FlightQuery),
    /// The holder of a lock.
    Lock(LockName),
    /// The numbers of families, sessions, records and Redis keys that a revocation would match.
    /// This is the revocation's dry run.
    Matching(Box<RevokeWhere>),
    /// The state of a revocation, which is identified by its log position.
    Revocation(Position),
    /// A record.
    Record {
        /// The record's kind.
        kind: RecordKind,
        /// Selects the record: either by its primary key, or by an index key. If several records
        /// share the index key, the newest is selected.
        by: RecordName,
        /// Whether to return the record even if it belongs to a suspended subject, client, family
        /// or tenant.
        include_suspended: bool,
    },
    /// One page of the records that are indexed under a given index key.
    Records(RecordPageQuery),
}

/// A query for one page of families.
#[derive(Debug, Clone, PartialEq)]
pub struct FamilyPageQuery {
    /// The criteria.
    pub query: FamilyQuery,
    /// The last family of the previous page; `None` for the first page.
    pub after: Option<FamilyCursor>,
    /// Maximum number of families in the page: 1 to [`jeton_types::limits::PAGE_ROWS_MAX`].
    pub families_max: u32,
}

/// A query for one page of a subject's sessions.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionPageQuery {
    /// The subject.
    pub subject: SubjectId,
    /// Whether to include ended sessions.
    pub ended: bool,
    /// The last session of the previous page; `None` for the first page.
    pub after: Option<SessionId>,
    /// Maximum number of sessions in the page: 1 to [`jeton_types::limits::PAGE_ROWS_MAX`].
    pub rows_max: u32,
}

/// A query for one page of a session's clients.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientPageQuery {
    /// The session.
    pub session: SessionId,
    /// The last client of the previous page; `None` for the first page.
    pub after: Option<ClientId>,
    /// Maximum number of clients in the page: 1 to [`jeton_types::limits::PAGE_ROWS_MAX`].
    pub rows_max: u32,
}

/// A query for one page of the records that are indexed under a given index key.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordPageQuery {
    /// The kind of the records.
    pub kind: RecordKind,
    /// The index key.
    pub index: KeyDigest,
    /// The key of the last record of the previous page; `None` for the first page.
    pub after: Option<KeyDigest>,
    /// Maximum number of records in the page: 1 to [`jeton_types::limits::PAGE_ROWS_MAX`].
    pub records_max: u32,
    /// Whether to include records of a suspended subject, client, family or tenant.
    pub include_suspended: bool,
}

/// A query for the result of a *single flight*: work that one caller does under a lock, and whose
/// result it shares with all callers that wait for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlightQuery {
    /// The lock whose holder computes the result.
    pub lock: LockName,
    /// The query accepts a result only if the lock holder that published it had a higher fencing
    /// token than this value.
    pub after: Fence,
    /// How long to wait for the lock's holder to publish the result.
    pub wait: DurationMs,
}
