//! The work budget of each operation, and the limits that bound its work.
//!
//! *One login* is the work of loading a family, session or record with all its roots. That is a
//! handful of rows, and at worst a chain of [`PARENTS_MAX`] families with their sessions and
//! cutoffs: 9 MiB. Reads have their list in `docs/reference/limits.md`.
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
            // Steps of a longer job. They visit at most `SWEEP_ROWS_MAX` rows, stop after the row
            // that spends the budget, and report that there is more.
            Self::Sweep(_)
            | Self::SweepRevocation(_)
            | Self::ExpireLeases(_)
            | Self::CollectExpired(_)
            | Self::DeleteTenant(_)
            | Self::EraseSubject(_) => Work::STEP,

            // These operations are refused when the budget is spent, before anything has changed.
            // Redis commands also pay for elements and patterns. A transaction checks the budget
            // after each comparison and operation, a cap after each counted family, a lookup after
            // each record.
            Self::RunKeys(_)
            | Self::Transact(_)
            | Self::CreateFamily(_)
            | Self::LookUpRecord(_)
            // Revocations are never refused for their cost. Each writes one cutoff. It loads at
            // most twice `EXCEPTIONS_MAX` logins, and lists what it ends for event streams while
            // the budget lasts.
            | Self::RevokeWhere(_)
            | Self::RequireReauthentication(_)
            // These may revoke a grant. That rewrites its families while the budget lasts, and only
            // raises events for the others: at most `GRANT_FAMILIES_MAX`.
            | Self::RevokeGrant(_)
            | Self::Consume(_)
            // One login, and a rewrite of its row. Opaque tokens add two generations of at most
            // `ALIASES_MAX` digests; the end of a session lists `NOTIFIED_CLIENTS_MAX` clients.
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
            // At most three logins, and one record with `INDEX_KEYS_MAX` index entries.
            | Self::PutRecord(_)
            | Self::UpdateRecord(_)
            | Self::DeleteRecord(_)
            // A few rows of bounded size, however much they affect.
            | Self::DeleteRecords(_)
            | Self::SeenOnce(_)
            | Self::RevokeAccessToken(_)
            | Self::SendSignal(_)
            | Self::AcknowledgeEvents(_)
            | Self::DigestAt
            // One lock, or `RENEW_LEASES_MAX` of them. Passing a lock on skips waiters whose time
            // has run out since the last `ExpireLeases`: at most `LOCK_WAITERS_MAX`.
            | Self::Acquire(_)
            | Self::Renew(_)
            | Self::Release(_)
            | Self::Publish(_)
            | Self::Withdraw(_)
            // Settings. Each reads at most all rows of its kind, whose number has a limit.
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

            // It must correct all rows at one position, so it reads the whole state. Only the
            // leader proposes it, after a jump of the cluster's clock.
            Self::SetClockBack(_) => Work::UNLIMITED,
        }
    }
}
