//! The table: what grants access, the ways to end it, and the events that can follow.
//!
//! Which way ends what is read from the manual, so that the two can't differ.

const MANUAL: &str = include_str!("../../../docs/reference/ended.md");

/// Defines an enum, the list of its values, and the name that each has in the manual.
macro_rules! listed {
    ($(#[$says:meta])* $list:ident { $($value:ident $name:literal,)* }) => {
        $(#[$says])*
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

listed! {
    /// Everything that grants access.
    Thing {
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

listed! {
    /// Every way to end something.
    Way {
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

/// Everything that can follow an end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// Nothing but the late writes, which follow most other events, too.
    LateWrite,
    /// The node is killed.
    Restart,
    /// Of a backup from before the end.
    Restore,
    /// The same with `--end-credentials`.
    RestoreWithoutCredentials,
    /// Of a backup from after the end, with `--keep`.
    RestoreAndKeep,
    /// Of a backup from before the end, with `--replace`.
    RestoreTenant,
    Recover,
    /// Of the user whose things have ended.
    Erasure,
    /// Of subject, client, family and tenant.
    Resume,
    /// The clock jumps after the end, and is set back.
    ClockSetBack,
    /// The clock jumps before the end, and is set back after it.
    ClockWasWrong,
    /// Of an export from before the end.
    Import,
    /// The latest release has served the end.
    Upgrade,
    /// The store forgets replies, and logins that have ended.
    DaysPass,
    /// The store forgets every revocation.
    YearsPass,
}

impl Way {
    /// Whether the manual says that it ends this thing.
    pub fn ends(self, thing: Thing) -> bool {
        let row = |name: &str| {
            let line = MANUAL.lines().find(|line| line.starts_with(&format!("| {name} |")));
            line.unwrap_or_else(|| panic!("the manual has no row {name}")).split('|').map(str::trim)
        };
        match row("way").zip(row(self.name())).find(|(column, _)| *column == thing.name()) {
            Some((_, "ends")) => true,
            Some((_, "–")) => false,
            other => panic!("the cell of {self:?} and {thing:?} is {other:?}"),
        }
    }

    /// Whether it also ends the user's tokens in another store, which this one has not seen yet.
    pub fn ends_unknown_tokens(self) -> bool {
        use Way::{Cap, EndSession, Expire, ReplayCode, Reuse, RevokeFamily, RevokeGrant};
        let needs_family = [RevokeFamily, Reuse, Cap, ReplayCode, EndSession, RevokeGrant, Expire];
        self.ends(Thing::OpaqueToken) && !needs_family.contains(&self)
    }

    /// Whether it is meant to hit all users of the tenant. The bystander then logs in after it.
    pub fn hits_everybody(self) -> bool {
        matches!(self, Self::LogOutAllUsers | Self::RevokeTenant | Self::Flush)
    }
}

impl Thing {
    pub fn is_credential(self) -> bool {
        matches!(self, Self::ApiKey | Self::ClientSecret | Self::Stream)
    }

    /// Whether it is none of a user's logins, which all have an end.
    fn lasts(self) -> bool {
        self.is_credential() || matches!(self, Self::LastingRecord | Self::NewLogin)
    }

    /// Whether a late write brings it back, as the manual admits.
    pub fn returns_by_a_late_write(self, way: Way, event: Event) -> bool {
        match self {
            // Released programs leave no mark when they erase a key.
            Self::RedisSession if way == Way::Erase => event == Event::Upgrade,
            Self::RedisSession => matches!(way, Way::DeleteKey | Way::Flush | Way::Expire),
            Self::AuthJsSession | Self::ExpressSession | Self::BetterAuthSession => {
                way == Way::Expire
            }
            _ => false,
        }
    }
}

impl Event {
    /// Whether it is meant to end this thing for all users.
    pub fn ends(self, thing: Thing) -> bool {
        match self {
            Self::Restore => !thing.lasts(),
            Self::RestoreWithoutCredentials => !thing.lasts() || thing.is_credential(),
            Self::YearsPass => !thing.lasts() && thing != Thing::RedisSession,
            _ => false,
        }
    }

    /// Whether it brings back what a way has ended, as the manual admits.
    pub fn returns(self, thing: Thing, way: Way) -> bool {
        // A credential gets its end when it is made, so the backup knows it.
        let has_expired = thing.is_credential() && way == Way::Expire;
        match self {
            Self::Restore | Self::RestoreWithoutCredentials => !self.ends(thing) && !has_expired,
            Self::RestoreTenant => thing == Thing::LastingRecord && way != Way::RevokeTenant,
            Self::Resume => matches!(way, Way::SuspendSubject | Way::SuspendClient),
            _ => false,
        }
    }

    /// Whether a request can last from before it until after it.
    pub fn has_late_writes(self) -> bool {
        !matches!(self, Self::DaysPass | Self::YearsPass)
    }
}

#[allow(dead_code, reason = "only the table is needed")]
#[path = "../../../crates/core/src/rows/kinds.rs"]
mod kinds;

/// Makes an enum of the store's own table of rows.
macro_rules! row_kinds {
    ($($(#[$says:meta])* $number:literal $name:ident $called:ident $key:tt $value:tt
        clock $clock:tt person $person:tt backup $backup:tt due $due:tt)*) => {
        #[allow(non_camel_case_types)]
        #[derive(Clone, Copy)]
        enum RowKind { $($called),* }

        const ROW_KINDS: &[RowKind] = &[$(RowKind::$called),*];
    };
}
kinds::every_kind!(row_kinds);

/// What a kind of rows has to do with access.
enum Role {
    /// The row is, or leads to, these things.
    Grants(&'static [Thing]),
    /// The row keeps ended what these ways have ended.
    KeepsEnded(&'static [Way]),
    /// Settings, indexes, counters and locks.
    Neither,
}

/// A new kind of rows doesn't compile until it is here. If it grants or ends access, give it a
/// [`Thing`] or a [`Way`].
fn role(kind: RowKind) -> Role {
    use RowKind as Row;
    use {Thing::*, Way::*};
    match kind {
        Row::tenant => Role::Grants(&[NewLogin]),
        Row::family | Row::ancestor => Role::Grants(&[RefreshToken, OpaqueToken]),
        Row::session => Role::Grants(&[Session]),
        Row::tracked => Role::Grants(&[AccessToken]),
        Row::record => Role::Grants(&[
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
        Row::redis_key | Row::redis_page => Role::Grants(&[RedisSession]),
        Row::identity => Role::Grants(&[ApiKey]),
        Row::oauth_client => Role::Grants(&[ClientSecret]),
        Row::stream => Role::Grants(&[Stream]),
        Row::cutoff => Role::KeepsEnded(&[RevokeSubject, RevokeClient, RevokeDevice, RevokeTenant]),
        Row::grant_cut => Role::KeepsEnded(&[RevokeGrant, ReplayCode]),
        Row::predicate | Row::revocation => Role::KeepsEnded(&[RevokeAddress]),
        Row::reauthentication => Role::KeepsEnded(&[Reauthenticate]),
        Row::suspension => Role::KeepsEnded(&[SuspendSubject, SuspendClient]),
        Row::denied => Role::KeepsEnded(&[DenyJti]),
        Row::erased => Role::KeepsEnded(&[Erase]),
        Row::record_cut => Role::KeepsEnded(&[DeleteByIndex]),
        Row::redis_ended => Role::KeepsEnded(&[RevokeSubject, Erase]),
        Row::unknown_tokens => Role::KeepsEnded(&[RevokeToken]),
        Row::deleted_tenant => Role::KeepsEnded(&[RevokeTenant]),
        Row::redis_flush => Role::KeepsEnded(&[Flush]),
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
        | Row::replaced_cutoff => Role::Neither,
    }
}

#[test]
fn everything_that_rows_grant_is_ended_in_some_way_and_no_cell_is_empty() {
    let mut granted = Vec::new();
    for role in ROW_KINDS.iter().copied().map(role) {
        match role {
            Role::Grants(things) => granted.extend(things),
            Role::KeepsEnded(ways) => {
                assert!(ways.iter().all(|way| Thing::ALL.iter().any(|thing| way.ends(*thing))));
            }
            Role::Neither => {}
        }
    }
    for thing in Thing::ALL {
        assert!(granted.contains(&thing), "no kind of rows stands for {thing:?}");
        assert_ne!(Way::ALL.iter().filter(|way| way.ends(*thing)).count(), 0, "{thing:?}");
    }
    let rows = MANUAL.lines().filter(|line| line.contains("| ends |")).count();
    assert_eq!(rows, Way::ALL.len(), "the manual names a way that the test doesn't try");
}
