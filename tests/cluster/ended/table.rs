//! The test matrix: the kinds of access, the methods that end them, and the events that can follow.
//!
//! The expected results are parsed from the manual's table, so that test and manual can't diverge.

const MANUAL: &str = include_str!("../../../docs/reference/ended.md");

/// Defines an enum, the list of its values, and the name that each has in the manual.
macro_rules! named_enum {
    ($(#[$doc:meta])* $list:ident { $($value:ident $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $list { $($value),* }

        impl $list {
            pub const ALL: &[Self] = &[$(Self::$value),*];

            fn name(self) -> &'static str {
                match self { $(Self::$value => $name),* }
            }
        }
    };
}

named_enum! {
    /// A token, session or credential that grants access.
    AccessKind {
        RefreshToken "refresh token",
        OpaqueToken "refresh token",
        Session "session",
        AccessToken "access token",
        Code "code",
        ReferenceToken "reference token",
        PythonSession "record of a user",
        KeycloakSession "record of a user",
        AuthJsSession "record of a user",
        VaultEntry "record of a user",
        ExpressSession "record with an end",
        BetterAuthSession "record with an end",
        LastingRecord "lasting record",
        RedisSession "Redis session",
        ApiKey "API key",
        ClientSecret "client secret",
        Stream "stream",
        NewLogin "new login",
    }
}

named_enum! {
    /// A method of ending access.
    EndMethod {
        RevokeToken "revoke the token",
        RevokeFamily "revoke the family",
        Reuse "reuse a spent token",
        Cap "exceed a cap",
        ReplayCode "replay the code",
        DenyJti "deny the `jti`",
        EndSession "end the session",
        RevokeSubject "revoke the subject",
        RevokeClient "revoke the client",
        RevokeDevice "revoke the device",
        RevokeGrant "revoke the grant",
        RevokeAddress "revoke the address",
        LogOutAllUsers "log out all users",
        RevokeTenant "revoke the tenant",
        Reauthenticate "require reauthentication",
        GlobalRevocation "Global Token Revocation",
        Erase "erase the subject",
        SuspendSubject "suspend the subject",
        SuspendClient "suspend the client",
        DeleteRecord "delete or consume the record",
        DeleteByIndex "delete by an index key",
        DeleteKey "`DEL`",
        Flush "`FLUSHDB`",
        EndCredential "end the credential",
        RemoveOwner "remove its owner",
        Expire "let it expire",
    }
}

/// An event that happens after access has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// Requests that began before the access ended write their data back, and nothing else happens.
    /// Such late writes also follow most other events.
    LateWrite,
    /// The node is killed and restarted.
    Restart,
    /// The node is restored from a backup in which the access is still valid.
    Restore,
    /// The node is restored with `--end-credentials`, from a backup in which the access is still
    /// valid.
    RestoreWithoutCredentials,
    /// The node is restored with `--keep`, from a backup in which the access has already ended.
    RestoreAndKeep,
    /// The tenant is restored with `--replace`, from a backup in which the access is still valid.
    RestoreTenant,
    /// `jeton recover` creates a new data directory from the node's old one.
    Recover,
    /// The user whose access has ended is erased.
    Erasure,
    /// The subject, client, family and tenant are resumed.
    Resume,
    /// The clock jumps after the access ended, and is then set back.
    ClockSetBack,
    /// The clock jumps before the access ends, and is set back afterwards.
    ClockWasWrong,
    /// Tokens are imported from another store, which exported them while the access was still
    /// valid.
    Import,
    /// A released binary ends the access, and the node is then upgraded.
    Upgrade,
    /// Days pass, so that the sweep removes cached replies and ended logins.
    DaysPass,
    /// Years pass, so that the sweep removes the revocations themselves.
    YearsPass,
}

impl EndMethod {
    /// Returns whether this method ends `access_kind`, according to the manual.
    pub fn ends(self, access_kind: AccessKind) -> bool {
        let row = |name: &str| {
            let line = MANUAL.lines().find(|line| line.starts_with(&format!("| {name} |")));
            line.unwrap_or_else(|| panic!("the manual has no row {name}")).split('|').map(str::trim)
        };

        // The table's header row begins with "way", and names the access kind of each column.
        match row("way").zip(row(self.name())).find(|(column, _)| *column == access_kind.name()) {
            Some((_, "ends")) => true,
            Some((_, "–")) => false,
            other => panic!("the cell of {self:?} and {access_kind:?} is {other:?}"),
        }
    }

    /// Returns whether this method also ends the user's tokens that have not been imported yet.
    pub fn ends_unknown_tokens(self) -> bool {
        use EndMethod::{Cap, EndSession, Expire, ReplayCode, Reuse, RevokeFamily, RevokeGrant};
        let needs_family = [RevokeFamily, Reuse, Cap, ReplayCode, EndSession, RevokeGrant, Expire];
        self.ends(AccessKind::OpaqueToken) && !needs_family.contains(&self)
    }

    /// Returns whether this method ends the access of all users of the tenant. The test must then
    /// log in a new bystander.
    pub fn affects_all_users(self) -> bool {
        matches!(self, Self::LogOutAllUsers | Self::RevokeTenant | Self::Flush)
    }
}

impl AccessKind {
    pub fn is_credential(self) -> bool {
        matches!(self, Self::ApiKey | Self::ClientSecret | Self::Stream)
    }

    /// Returns whether this kind of access is permanent, unlike a user's logins.
    fn is_permanent(self) -> bool {
        self.is_credential() || matches!(self, Self::LastingRecord | Self::NewLogin)
    }

    /// Returns whether the manual lists an exception for this case: a request that was in flight
    /// can make the access valid again by writing it back.
    pub fn is_revived_by_late_write(self, method: EndMethod, event: Event) -> bool {
        match self {
            // Released binaries leave no tombstone when they erase a key.
            Self::RedisSession if method == EndMethod::Erase => event == Event::Upgrade,
            Self::RedisSession => {
                matches!(method, EndMethod::DeleteKey | EndMethod::Flush | EndMethod::Expire)
            }
            Self::AuthJsSession | Self::ExpressSession | Self::BetterAuthSession => {
                method == EndMethod::Expire
            }
            _ => false,
        }
    }
}

impl Event {
    /// Returns whether this event is meant to end `access_kind` for all users.
    pub fn ends(self, access_kind: AccessKind) -> bool {
        match self {
            Self::Restore => !access_kind.is_permanent(),
            Self::RestoreWithoutCredentials => {
                !access_kind.is_permanent() || access_kind.is_credential()
            }
            Self::YearsPass => {
                !access_kind.is_permanent() && access_kind != AccessKind::RedisSession
            }
            _ => false,
        }
    }

    /// Returns whether the manual documents that this event revives access that `method` has ended.
    pub fn revives(self, access_kind: AccessKind, method: EndMethod) -> bool {
        // A credential's expiry is set at its creation, so the backup contains it.
        let has_expired = access_kind.is_credential() && method == EndMethod::Expire;
        match self {
            Self::Restore | Self::RestoreWithoutCredentials => {
                !self.ends(access_kind) && !has_expired
            }
            Self::RestoreTenant => {
                access_kind == AccessKind::LastingRecord && method != EndMethod::RevokeTenant
            }
            Self::Resume => matches!(method, EndMethod::SuspendSubject | EndMethod::SuspendClient),
            _ => false,
        }
    }

    /// Returns whether a request can stay in flight across this event.
    pub fn has_late_writes(self) -> bool {
        !matches!(self, Self::DaysPass | Self::YearsPass)
    }
}

#[allow(dead_code, reason = "only the table is needed")]
#[path = "../../../crates/core/src/rows/kinds.rs"]
mod kinds;

/// Defines an enum from the state machine's table of row kinds.
macro_rules! row_kinds {
    ($($(#[$doc:meta])* $number:literal $name:ident $called:ident $key:tt $value:tt
        clock $clock:tt person $person:tt backup $backup:tt due $due:tt)*) => {
        #[allow(non_camel_case_types)]
        #[derive(Clone, Copy)]
        enum RowKind { $($called),* }

        const ROW_KINDS: &[RowKind] = &[$(RowKind::$called),*];
    };
}
kinds::every_kind!(row_kinds);

/// How a row kind affects access.
enum RowRole {
    /// The row stores or refers to these kinds of access.
    Grants(&'static [AccessKind]),
    /// The row records that one of these methods has ended access.
    KeepsEnded(&'static [EndMethod]),
    /// The row neither grants nor ends access. Examples are settings, indexes, counters and locks.
    Neither,
}

/// Classifies a row kind. The match is exhaustive on purpose: if a new kind grants or ends access,
/// give it an [`AccessKind`] or an [`EndMethod`].
fn role(kind: RowKind) -> RowRole {
    use RowKind as Row;
    use {AccessKind::*, EndMethod::*};
    match kind {
        Row::tenant => RowRole::Grants(&[NewLogin]),
        Row::family | Row::ancestor => RowRole::Grants(&[RefreshToken, OpaqueToken]),
        Row::session => RowRole::Grants(&[Session]),
        Row::tracked => RowRole::Grants(&[AccessToken]),
        Row::record => RowRole::Grants(&[
            Code,
            ReferenceToken,
            PythonSession,
            KeycloakSession,
            AuthJsSession,
            VaultEntry,
            ExpressSession,
            BetterAuthSession,
            LastingRecord,
        ]),
        Row::redis_key | Row::redis_page => RowRole::Grants(&[RedisSession]),
        Row::identity => RowRole::Grants(&[ApiKey]),
        Row::oauth_client => RowRole::Grants(&[ClientSecret]),
        Row::stream => RowRole::Grants(&[Stream]),
        Row::cutoff => {
            RowRole::KeepsEnded(&[RevokeSubject, RevokeClient, RevokeDevice, RevokeTenant])
        }
        Row::grant_cut => RowRole::KeepsEnded(&[RevokeGrant, ReplayCode]),
        Row::predicate | Row::revocation => RowRole::KeepsEnded(&[RevokeAddress]),
        Row::reauthentication => RowRole::KeepsEnded(&[Reauthenticate]),
        Row::suspension => RowRole::KeepsEnded(&[SuspendSubject, SuspendClient]),
        Row::denied => RowRole::KeepsEnded(&[DenyJti]),
        Row::erased => RowRole::KeepsEnded(&[Erase]),
        Row::record_cut => RowRole::KeepsEnded(&[DeleteByIndex]),
        Row::redis_ended => RowRole::KeepsEnded(&[RevokeSubject, Erase]),
        Row::unknown_tokens => RowRole::KeepsEnded(&[RevokeToken]),
        Row::deleted_tenant => RowRole::KeepsEnded(&[RevokeTenant]),
        Row::redis_flush => RowRole::KeepsEnded(&[Flush]),
        Row::level
        | Row::local_checks
        | Row::tenant_keys
        | Row::clock_jump
        | Row::outages
        | Row::resumed
        | Row::record_kind
        | Row::member_name
        | Row::audit
        | Row::issuer
        | Row::reply
        | Row::expiry
        | Row::family_index
        | Row::session_index
        | Row::record_index
        | Row::attempts
        | Row::seen
        | Row::lock
        | Row::lock_waiter
        | Row::lock_result
        | Row::feed
        | Row::lease_due
        | Row::heard
        | Row::subject_index
        | Row::subject_backfill
        | Row::redis_dropped
        | Row::trail_page
        | Row::report
        | Row::feed_start
        | Row::exchange
        | Row::exchange_index
        | Row::device_session
        | Row::replaced_cutoff => RowRole::Neither,
    }
}

#[test]
fn manual_lists_an_end_method_for_every_kind_of_access() {
    let mut granted = Vec::new();
    for role in ROW_KINDS.iter().copied().map(role) {
        match role {
            RowRole::Grants(access_kinds) => granted.extend(access_kinds),
            RowRole::KeepsEnded(methods) => {
                assert!(methods.iter().all(|method| {
                    AccessKind::ALL.iter().any(|access_kind| method.ends(*access_kind))
                }));
            }
            RowRole::Neither => {}
        }
    }

    for access_kind in AccessKind::ALL {
        assert!(granted.contains(&access_kind), "no row kind grants {access_kind:?}");
        assert_ne!(
            EndMethod::ALL.iter().filter(|method| method.ends(*access_kind)).count(),
            0,
            "{access_kind:?}"
        );
    }

    let rows = MANUAL.lines().filter(|line| line.contains("| ends |")).count();
    assert_eq!(rows, EndMethod::ALL.len(), "the manual lists a method that the test doesn't try");
}
