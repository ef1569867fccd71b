//! The work budget of each operation, and the limits that bound its work.
//!
//! The comments below use *loading a login* as a unit of work. It means reading a family, session
//! or record with all its roots. That is usually a handful of rows. The worst case is a chain of
//! [`PARENTS_MAX`] families with their sessions and cutoffs, which is 9 MiB.
//!
//! The budgets of reads are listed in `docs/reference/limits.md`.
//!
//! [`PARENTS_MAX`]: crate::limits::PARENTS_MAX

use crate::budget::Work;

use super::Operation;

impl Operation {
    /// Returns the operation's budget. List each new operation here, and explain what bounds its
    /// work.
    #[must_use]
    pub fn budget(&self) -> Work {
        match self {
            // Each of these operations is one step of a longer job. A step visits at most
            // `SWEEP_ROWS_MAX` rows, stops after the row that exhausts the budget, and reports
            // whether work remains.
            Self::Sweep(_)
            | Self::SweepRevocation(_)
            | Self::ExpireLeases(_)
            | Self::CollectExpired(_)
            | Self::DeleteTenant(_)
            | Self::EraseSubject(_) => Work::STEP,

            // These operations are refused if they exhaust the budget, and then change nothing.
            // Redis commands are also charged for collection elements and pattern matching. A
            // transaction checks the budget after each comparison and operation. A creation checks
            // it after each family that its cap counts, and a lookup after each record.
            Self::RunKeys(_)
            | Self::Transact(_)
            | Self::CreateFamily(_)
            | Self::LookUpRecord(_)
            // Revocations are never refused because of their cost. Each one writes one cutoff, and
            // loads at most twice `EXCEPTIONS_MAX` logins. It lists the revoked logins for event
            // streams only until the budget is exhausted.
            | Self::RevokeWhere(_)
            | Self::RequireReauthentication(_)
            // These operations may revoke a grant, which has at most `GRANT_FAMILIES_MAX` families.
            // They rewrite the families' rows until the budget is exhausted, and only emit events
            // for the remaining families.
            | Self::RevokeGrant(_)
            | Self::Consume(_)
            // These operations load one login and rewrite its row. For opaque tokens, they also
            // handle two generations of at most `ALIASES_MAX` digests. Ending a session lists up to
            // `NOTIFIED_CLIENTS_MAX` clients.
            | Self::Rotate(_)
            | Self::Touch(_)
            | Self::UpdateFamily(_)
            | Self::RevokeFamily(_)
            | Self::RevokeToken(_)
            | Self::CreateSession(_)
            | Self::TouchSession(_)
            | Self::EndSession(_)
            | Self::Suspend(_)
            | Self::Resume(_)
            | Self::TrackAccessToken(_)
            // These operations load at most three logins, and write one record with up to
            // `INDEX_KEYS_MAX` index entries.
            | Self::PutRecord(_)
            | Self::UpdateRecord(_)
            | Self::DeleteRecord(_)
            // These operations touch a few rows of bounded size, however many records or tokens
            // they affect.
            | Self::DeleteRecords(_)
            | Self::SeenOnce(_)
            | Self::RevokeAccessToken(_)
            | Self::SendSignal(_)
            | Self::AcknowledgeEvents(_)
            | Self::DigestAt
            // These operations touch one lock, or up to `RENEW_LEASES_MAX` locks for a renewal.
            // Handing a lock to the next waiter skips the waiters that have timed out since the
            // last `ExpireLeases`, of which there are at most `LOCK_WAITERS_MAX`.
            | Self::Acquire(_)
            | Self::Renew(_)
            | Self::Release(_)
            | Self::Publish(_)
            | Self::Withdraw(_)
            // These operations change settings. Each reads at most all rows of one kind, and the
            // number of those rows is limited.
            | Self::CreateTenant(_)
            | Self::SetTenant(_)
            | Self::RotateTenantKey(_)
            | Self::MarkKeyCompromised(_)
            | Self::SetRecordKind(_)
            | Self::SetIdentity(_)
            | Self::SetOauthClient(_)
            | Self::SetIssuer(_)
            | Self::SetStream(_)
            | Self::SetLocalChecks(_)
            | Self::NameMember(_)
            | Self::NoteAudit(_)
            | Self::RaiseLevel(_) => Work::COMMAND,

            // Setting the clock back must correct all rows atomically, so it reads the whole state.
            // Only the leader proposes this operation, after a jump of the cluster's clock.
            Self::SetClockBack(_) => Work::UNLIMITED,
        }
    }
}
