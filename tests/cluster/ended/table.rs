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
        PythonSession "login record",
        KeycloakSession "record of a user",
        AuthJsSession "login record",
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

/// An event, such as a restart or a restore, that the test triggers after a user's access has been
/// revoked or has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The only event is a *late write*: a request that began before the access ended saves its
    /// data afterwards. The test also makes late writes after most other events.
    LateWrite,
    /// The node is killed and restarted.
    Restart,
    /// The node is restored from a backup that was taken before the user's access ended.
    Restore,
    /// The node is restored with `--end-credentials`, from a backup that was taken before the
    /// user's access ended.
    RestoreWithoutCredentials,
    /// The node is restored with `--keep`, from a backup that was taken after the user's access
    /// ended.
    RestoreAndKeep,
    /// The tenant is restored with `--replace`, from a backup that was taken before the user's
    /// access ended.
    RestoreTenant,
    /// `jeton recover` creates a new data directory from the node's old one.
    Recover,
    /// The user whose access has ended is erased.
    Erasure,
    /// The subject, client, family and tenant are resumed.
    Resume,
    /// The clock jumps after the access ended, and is then set back.
    ClockSetBack,
    /// The node's clock jumps ahead, the user's access is then ended, and finally the clock is set
    /// back.
    ClockWasWrong,
    /// The user's tokens are imported from another token store. That store exported them before the
    /// user's access ended.
    Import,
    /// The user's access is ended on a node that runs the latest release. The node is then upgraded
    /// to the current build.
    Upgrade,
    /// Like [`Self::Upgrade`], but from a release before 0.4.0.
    OldUpgrade,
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

    /// Returns whether this method also revokes the user's opaque tokens that Jeton doesn't know
    /// yet, so that they are refused when they are imported later.
    pub fn ends_unknown_tokens(self) -> bool {
        use EndMethod::{Cap, EndSession, Expire, ReplayCode, Reuse, RevokeFamily, RevokeGrant};
        let needs_family = [RevokeFamily, Reuse, Cap, ReplayCode, EndSession, RevokeGrant, Expire];
        self.ends(AccessKind::OpaqueToken) && !needs_family.contains(&self)
    }

    /// Returns whether this method ends the access of all users of the tenant. The test must then
    /// log in another user, to have one whose access should stay valid.
    pub fn affects_all_users(self) -> bool {
        matches!(self, Self::LogOutAllUsers | Self::RevokeTenant | Self::Flush)
    }
}

impl AccessKind {
    pub fn is_credential(self) -> bool {
        matches!(self, Self::ApiKey | Self::ClientSecret | Self::Stream)
    }

    /// Returns whether this kind of access lasts indefinitely by default, unlike a user's logins.
    /// The permanent kinds are credentials, long-lived records, and the ability to log in again.
    fn is_permanent(self) -> bool {
        self.is_credential() || matches!(self, Self::LastingRecord | Self::NewLogin)
    }

    /// Returns whether the manual allows this kind of access to become valid again after `method`
    /// and `event`, if a request that began earlier saves its session afterwards.
    pub fn is_revived_by_late_write(self, method: EndMethod, event: Event) -> bool {
        match self {
            // When older releases erase a subject, they leave no tombstone for its Redis keys. So a
            // late write can recreate a key that was erased before the upgrade.
            Self::RedisSession if method == EndMethod::Erase => event == Event::OldUpgrade,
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
    /// Returns whether this event itself is expected to end `access_kind` for all users, as a
    /// restore does for logins.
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

    /// Returns whether, according to the manual, this event makes `access_kind` valid again after
    /// `method` has ended it.
    pub fn revives(self, access_kind: AccessKind, method: EndMethod) -> bool {
        // A restore doesn't make an expired credential valid again. The expiry time is fixed when
        // the credential is created, so the backup already contains it.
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

    /// Returns whether a request that began before this event can still write its data after the
    /// event. That is not possible if days or years pass.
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

/// Whether the rows of one kind grant access, record that access has ended, or do neither.
enum RowEffectOnAccess {
    /// Rows of this kind store or refer to the listed kinds of tokens, sessions or credentials.
    Grants(&'static [AccessKind]),
    /// Rows of this kind record that access was ended by one of the listed methods.
    KeepsEnded(&'static [EndMethod]),
    /// The row neither grants nor ends access. Examples are settings, indexes, counters and locks.
    Neither,
}

/// Returns whether rows of `kind` grant access, record its end, or do neither. The match has no
/// wildcard, so that each new row kind must be classified here. If the new kind grants or ends
/// access, also add an [`AccessKind`] or an [`EndMethod`] for it.
fn effect_on_access(kind: RowKind) -> RowEffectOnAccess {
    use RowKind as Row;
    use {AccessKind::*, EndMethod::*};
    match kind {
        Row::tenant => RowEffectOnAccess::Grants(&[NewLogin]),
        Row::family | Row::ancestor => RowEffectOnAccess::Grants(&[RefreshToken, OpaqueToken]),
        Row::session => RowEffectOnAccess::Grants(&[Session]),
        Row::tracked => RowEffectOnAccess::Grants(&[AccessToken]),
        Row::record => RowEffectOnAccess::Grants(&[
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
        Row::redis_key | Row::redis_page => RowEffectOnAccess::Grants(&[RedisSession]),
        Row::identity => RowEffectOnAccess::Grants(&[ApiKey]),
        Row::oauth_client => RowEffectOnAccess::Grants(&[ClientSecret]),
        Row::stream => RowEffectOnAccess::Grants(&[Stream]),
        Row::cutoff => RowEffectOnAccess::KeepsEnded(&[
            RevokeSubject,
            RevokeClient,
            RevokeDevice,
            RevokeTenant,
        ]),
        Row::grant_cut => RowEffectOnAccess::KeepsEnded(&[RevokeGrant, ReplayCode]),
        Row::predicate | Row::revocation => RowEffectOnAccess::KeepsEnded(&[RevokeAddress]),
        Row::reauthentication => RowEffectOnAccess::KeepsEnded(&[Reauthenticate]),
        Row::suspension => RowEffectOnAccess::KeepsEnded(&[SuspendSubject, SuspendClient]),
        Row::denied => RowEffectOnAccess::KeepsEnded(&[DenyJti]),
        Row::erased => RowEffectOnAccess::KeepsEnded(&[Erase]),
        Row::record_cut => RowEffectOnAccess::KeepsEnded(&[DeleteByIndex]),
        Row::redis_ended => RowEffectOnAccess::KeepsEnded(&[RevokeSubject, Erase]),
        Row::unknown_tokens => RowEffectOnAccess::KeepsEnded(&[RevokeToken]),
        Row::deleted_tenant => RowEffectOnAccess::KeepsEnded(&[RevokeTenant]),
        Row::redis_flush => RowEffectOnAccess::KeepsEnded(&[Flush]),
        Row::level
        | Row::local_checks
        | Row::tenant_keys
        | Row::clock_jump
        | Row::clock_offset
        | Row::outages
        | Row::resumed
        | Row::record_kind
        | Row::member_name
        | Row::trust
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
        | Row::revoker
        | Row::replaced_cutoff => RowEffectOnAccess::Neither,
    }
}

#[test]
fn manual_lists_a_way_to_end_every_kind_of_token_session_and_credential() {
    let mut granted_access_kinds = Vec::new();
    for role in ROW_KINDS.iter().copied().map(effect_on_access) {
        match role {
            RowEffectOnAccess::Grants(access_kinds) => granted_access_kinds.extend(access_kinds),
            RowEffectOnAccess::KeepsEnded(methods) => {
                assert!(methods.iter().all(|method| {
                    AccessKind::ALL.iter().any(|access_kind| method.ends(*access_kind))
                }));
            }
            RowEffectOnAccess::Neither => {}
        }
    }

    for access_kind in AccessKind::ALL {
        assert!(granted_access_kinds.contains(&access_kind), "no row kind grants {access_kind:?}");
        assert_ne!(
            EndMethod::ALL.iter().filter(|method| method.ends(*access_kind)).count(),
            0,
            "{access_kind:?}"
        );
    }

    let rows = MANUAL.lines().filter(|line| line.contains("| ends |")).count();
    assert_eq!(rows, EndMethod::ALL.len(), "the manual lists a method that the test doesn't try");
}
