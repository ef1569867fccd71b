//! The table of all kinds of rows. Its columns tell the maintenance tasks, which process every row,
//! how to treat each kind. A kind that leaves a column empty does not compile.
//! `maintenance/dispatch.rs` turns the columns into code.
//!
//! | column | question |
//! |---|---|
//! | first | which fields does its key contain? `jeton inspect` prints them (`inspect/key.rs`) |
//! | second | what does its value contain? `own`: a layout of its own |
//! | `clock` | what changes if a wrong clock is set back (`clock_correction.rs`)? Why not? |
//! | `person` | is it a person's data, and what remains after erasure (`personal_data.rs`)? |
//! | `backup` | does a backup contain it (`backup.rs`)? |
//! | `due` | what does the sweep do when the row is due (`sweep.rs`)? |
//!
//! The files in the table are in `maintenance/`. A kind's key constructor is the function of the
//! same name in `keys`.
//!
//! In a column, `by` names a custom handler, for cases that no keyword covers. The kinds that the
//! store always keeps in memory are called *pinned* elsewhere in the code.
//!
//! For example, the entry `DENIED` reads as follows. Its key is the byte 0x4e, the tenant, a `jti`
//! and a client, and its value is a `DenyListEntry`. A clock correction shifts `row.at` (in a
//! `moves` closure, `by` is the correction). The row is not personal data, backups include it, and
//! the garbage collector removes it at `row.until`. `maintenance/dispatch.rs` explains all
//! keywords.

/// Invokes the macro `$then` with the table of all row kinds as its input.
macro_rules! every_kind {
    ($then:ident) => {
        $then! {
            /// The cluster's feature level. Always in memory. This row sorts before all others, so
            /// code that reads rows in order learns first whether this release can decode them.
            0x00 LEVEL level [no_tenant] [crate::context::level::Level]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]
            /// A tenant's settings. Always in memory.
            0x01 TENANT tenant [tenant] [crate::tenant::TenantRow]
                clock [moves |by, row| by.correct_tenant(row)] person [nobody] backup [kept]
                due [never]
            /// The MAC keys with which a tenant's tokens are authenticated. Always in memory.
            0x02 TENANT_KEYS tenant_keys [tenant] [crate::tenant::TenantKeysRow]
                clock [stays "an old key is kept longer"] person [nobody] backup [kept] due [never]
            /// A cutoff, which revokes all earlier logins of a subject, client or similar.
            0x03 CUTOFF cutoff [tenant, cutoff] [crate::revocation::Cutoff]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [named |row| row.position] backup [kept] due [by crate::revocation::visit]
            /// The suspension of a subject, client or tenant.
            0x04 SUSPENSION suspension [tenant, suspension]
                [crate::revocation::suspension::SuspensionRow]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [named |row| row.into_revoked_by().position] backup [kept] due [never]
            /// The newest `RequireReauthentication` of a subject.
            0x05 REAUTHENTICATION reauthentication [tenant, text subject]
                [crate::revocation::Cutoff]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [named |row| row.position] backup [kept] due [ends |row| row.ends_at()]
            /// The last forward jump of the clock, or the position at which that jump was undone.
            /// Always in memory.
            0x06 CLOCK_JUMP clock_jump [no_tenant] [crate::context::clock::ClockJump]
                clock [stays "it goes with the jump"] person [nobody] backup [out] due [never]
            /// The deletion of all records that have a given index key. The row exists until the
            /// sweep has removed those records. Always in memory.
            0x08 RECORD_CUT record_cut [tenant, text record_kind, digest index_key]
                [crate::record::delete::RecordCut]
                clock [stays "no instant"] person [nobody] backup [kept] due [with_others]
            /// The settings of a kind of records. Always in memory.
            0x09 RECORD_KIND record_kind [tenant, text record_kind]
                [crate::record::kind::KindRow]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]
            /// A predicate (a revocation by criteria) whose sweep has not finished. Always in
            /// memory.
            0x0a PREDICATE predicate [tenant, number revocation]
                [crate::revocation::predicate::Predicate]
                clock [moves |by, row| by.correct_predicate(row)]
                person [shown owns_predicate] backup [kept] due [never]
            /// An identity that may call the cluster. One further row of this kind counts the
            /// changes to identities. Always in memory.
            0x0b IDENTITY identity [no_tenant, rest identity] [by identity]
                clock [stays "shown to operators, or named by them"]
                person [nobody] backup [kept] due [never]
            /// The name in a cluster member's certificate. Always in memory.
            0x0c MEMBER_NAME member_name [no_tenant, number member] [std::sync::Arc<str>]
                clock [stays "no instant"] person [nobody] backup [out] due [never]
            /// The progress of an audit log. Always in memory.
            0x0d AUDIT audit [no_tenant, chain] [crate::admin::audit::AuditChainRow]
                clock [stays "shown to operators"] person [nobody] backup [kept] due [never]
            /// A registered client of the OAuth endpoints. One further row of this kind counts the
            /// clients. Always in memory.
            0x0e OAUTH_CLIENT oauth_client [no_tenant, oauth_client] [by oauth_client]
                clock [stays "shown to operators, or named by them"]
                person [nobody] backup [kept] due [never]
            /// The issuer that signs a tenant's events and status lists. Always in memory.
            0x0f ISSUER issuer [tenant] [crate::signals::issuer::StoredIssuer]
                clock [moves |by, row| by.correct_issuer(&mut row.issuer)]
                person [nobody] backup [kept] due [never]
            /// A stream of a tenant's revocation events to one receiver. Always in memory.
            0x10 STREAM stream [tenant, text stream] [crate::signals::stream::StoredStream]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]

            /// The deletion of all Redis keys of a database. The row exists until the sweep has
            /// removed those keys. Always in memory.
            0x11 REDIS_FLUSH redis_flush [tenant, database] [crate::redis::flush::FlushRow]
                clock [stays "no instant"] person [nobody] backup [kept]
                due [in_steps crate::redis::flush::visit]
            /// The tombstone of a deleted tenant. Always in memory.
            0x12 DELETED_TENANT deleted_tenant [tenant] [crate::tenant::DeletedTenant]
                clock [stays "a later time only refuses more"] person [nobody] backup [kept]
                due [in_steps crate::maintenance::tenant_deletion::visit]
            /// The cluster's setting for checks that a node answers from its local state. Always in
            /// memory.
            0x13 LOCAL_CHECKS local_checks [no_tenant]
                [crate::admin::local_checks::LocalCheckSetting]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]
            /// The latest outages of the cluster. Always in memory.
            0x14 OUTAGES outages [no_tenant] [crate::context::outages::Interruptions]
                clock [moves |by, row| row.correct_timestamps(|at| by.shift(at))]
                person [nobody] backup [out] due [never]
            /// An unfinished scan that adds the logins ended by a revocation to the revocation
            /// feed. Always in memory.
            0x15 REPORT report [tenant, number purpose, digest logins]
                [crate::revocation::report::PendingReport]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [nobody] backup [kept] due [never]
            /// The point up to which the sweep has truncated a tenant's revocation feed. Always in
            /// memory.
            0x16 FEED_START feed_start [tenant] [crate::revocation::horizon::FeedStart]
                clock [moves |by, row| by.shift(&mut row.removed_at)
                    | by.shift(&mut row.recorded_since) | by.shift(&mut row.checked_at)]
                person [nobody] backup [kept] due [never]
            /// The members' keys, the invitations for new members, and the policy of access
            /// control. Always in memory.
            0x17 TRUST trust [no_tenant] [crate::admin::trust::TrustRow]
                clock [moves |by, row| row.correct_timestamps(|at| by.shift(at))]
                person [nobody] backup [out] due [never]
            /// The offset between the hosts' clocks and the cluster's. Always in memory.
            0x18 CLOCK_OFFSET clock_offset [no_tenant] [crate::context::caller_clock::ClockOffset]
                clock [stays "it goes with the jump"] person [nobody] backup [out] due [never]

            /// A family of refresh tokens.
            0x40 FAMILY family [tenant, family] [own crate::family::FamilyRow]
                clock [by correct_family] person [by owns_family erase_family] backup [by unseal]
                due [by crate::family::reclaim::visit]
            /// The stored reply to a request, which is returned again for a retry.
            0x41 REPLY reply [tenant, request] [crate::request::StoredReply]
                clock [moves |by, row| by.correct_reply(row)]
                person [nobody] backup [out] due [by crate::request::visit]
            /// An entry of the expiry index.
            0x42 EXPIRY expiry [no_tenant, millis due_unix_ms, target] [()]
                clock [stays "moves with its target"]
                person [by is_orphaned_entry erase_entry] backup [by keep_if_target_kept]
                due [never]
            /// A session.
            0x43 SESSION session [tenant, text session] [crate::session::SessionRow]
                clock [by correct_session] person [by owns_session erase_session] backup [kept]
                due [by crate::session::visit]
            /// An index entry that finds a family by its roots, a list of the families that count
            /// towards a cap, or the tenant's number of family rows.
            0x44 FAMILY_INDEX family_index [tenant, family_index] [by family_index]
                clock [stays "no instant"] person [by always_matches erase_roster] backup [kept]
                due [by crate::family::cap::visit]
            /// The mapping between the digests of opaque tokens and their families, in both
            /// directions.
            0x45 ANCESTOR ancestor [tenant, ancestor] [by ancestor]
                clock [by correct_ancestor] person [nobody] backup [kept]
                due [in_steps crate::family::opaque::visit]
            /// An entry of the index of a subject's sessions, or of the index of a session's
            /// clients.
            0x46 SESSION_INDEX session_index [tenant, session_index] [crate::session::IndexRow]
                clock [moves |by, row| by.is_new(row.session) && by.shift(&mut row.forgotten_at)]
                person [named |row| row.session] backup [kept] due [ends |row| row.forgotten_at]
            /// A record.
            0x47 RECORD record [tenant, text record_kind, digest key]
                [crate::record::RecordRow]
                clock [stays "moved before, with its entries of indexes"]
                person [by owns_record erase_record] backup [kept] due [with_others]
            /// An entry of an index of records.
            0x48 RECORD_INDEX record_index [tenant, text record_kind, record_index] [()]
                clock [stays "moves with its record"] person [nobody] backup [kept] due [never]
            /// A counter of failed record lookups.
            0x49 ATTEMPTS attempts [tenant, text record_kind, guesser]
                [crate::record::attempts::Misses]
                clock [moves |by, row| by.shift(&mut row.ends_at)]
                person [nobody] backup [kept] due [ends |row| row.ends_at]
            /// A single-use proof, such as a DPoP proof, that must not be accepted again.
            0x4a SEEN seen [tenant, text record_kind, text issuer, digest key]
                [crate::record::seen::SeenProofRow]
                clock [stays "named by its issuer"]
                person [nobody] backup [kept] due [ends |row| row.expires_at.to_unix()]
            /// A lock that is held or waited for.
            0x4b LOCK lock [tenant, text lock] [crate::lock::LockRow]
                clock [stays "in lease time"] person [nobody] backup [out] due [never]
            /// A caller that waits for a lock.
            0x4c LOCK_WAITER lock_waiter [tenant, text lock, number since] [crate::lock::Waiter]
                clock [stays "in lease time"] person [nobody] backup [out] due [never]
            /// The result that the holder of a single-flight lock has published for the other
            /// callers.
            0x4d LOCK_RESULT lock_result [tenant, text lock] [crate::lock::FlightResult]
                clock [stays "in lease time"] person [nobody] backup [out] due [never]
            /// An access token that is denied.
            0x4e DENIED denied [tenant, text jti, text client]
                [crate::revocation::denial::DenyListEntry]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [nobody] backup [kept] due [ends |row| row.until]
            /// An entry of the revocation feed, which watchers read. It holds the revocations of
            /// one command.
            0x4f FEED feed [tenant, number position] [crate::revocation::feed::FeedRow]
                clock [moves |by, row| by.shift(&mut row.at) && by.shift(&mut row.until)]
                person [by owns_change erase_changes] backup [kept]
                due [by crate::signals::retention::visit]
            /// An entry of the expiry index for locks, which is ordered by the monotonic lease
            /// clock.
            0x50 LEASE_DUE lease_due [no_tenant, millis due_lease_ms, target] [()]
                clock [stays "in lease time"] person [nobody] backup [out] due [never]
            /// A predicate whose sweep has finished.
            0x51 REVOCATION revocation [tenant, number revocation]
                [crate::revocation::predicate::Predicate]
                clock [moves |by, row| by.correct_predicate(row)]
                person [shown owns_predicate] backup [kept] due [ends |row| row.forgotten_at()]
            /// The newest cutoff that has revoked a grant.
            0x52 GRANT_CUT grant_cut [tenant, text grant] [crate::revocation::Cutoff]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [nobody] backup [kept] due [ends |row| row.ends_at()]
            /// A subject that was erased.
            0x53 ERASED erased [tenant, text subject]
                [crate::maintenance::personal_data::ErasureMark]
                clock [moves |by, row| by.is_new(row.cutoff) && by.shift(&mut row.until)]
                person [nobody] backup [kept] due [by crate::maintenance::personal_data::visit]
            /// The delivery progress of a stream.
            0x54 HEARD heard [tenant, text stream] [crate::signals::stream::AcknowledgedEvents]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [nobody] backup [kept] due [never]
            /// An access token that has an index in a status list. One further row of this kind
            /// counts the indexes allocated so far.
            0x55 TRACKED tracked [tenant, place] [by tracked]
                clock [stays "its bit lasts longer"] person [shown owns_token] backup [kept]
                due [by crate::signals::tracked::visit]
            /// A key of the Redis protocol.
            0x56 REDIS_KEY redis_key [tenant, database, redis_name] [crate::redis::StoredKey]
                clock [by correct_redis_key] person [by owns_redis_key erase_redis_key]
                backup [kept] due [by crate::redis::visit]
            /// An entry of the index by subject.
            0x57 SUBJECT_INDEX subject_index [tenant, digest name, target] [()]
                clock [stays "moves with its target"] person [nobody] backup [kept] due [never]
            /// The progress of the subject index backfill, until it completes.
            0x58 SUBJECT_BACKFILL subject_backfill [no_tenant]
                [crate::maintenance::personal_data::backfill::Backfill]
                clock [stays "no instant"] person [nobody] backup [kept]
                due [in_steps crate::maintenance::personal_data::backfill::visit]
            /// The tombstone of the ended Redis sessions under one key name.
            0x59 REDIS_ENDED redis_ended [tenant, database, digest name]
                [crate::redis::owner::EndedKey]
                clock [moves |by, row| by.correct_ended_key(row)]
                person [nobody] backup [kept] due [ends |row| row.ends_at()]
            /// A cutoff that a newer one with the same key has replaced.
            0x5c REPLACED_CUTOFF replaced_cutoff [tenant, number series, number position]
                [crate::revocation::replaced::ReplacedCutoff]
                clock [moves |by, row| by.shift(&mut row.cutoff.at) && by.shift(&mut row.until)]
                person [nobody] backup [kept] due [ends |row| row.until]
            /// A page with the request ids of a family's earlier rotations, for recognising
            /// retries.
            0x5e TRAIL_PAGE trail_page [tenant, family, number page]
                [crate::family::trail::TrailPage]
                clock [moves |by, row| by.shift(&mut row.followed_at)]
                person [nobody] backup [out] due [ends |row| row.forgotten_at()]
            /// Opaque tokens that were revoked before they were imported.
            0x5f UNKNOWN_TOKENS unknown_tokens [tenant, number group]
                [crate::family::import::UnknownTokens]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [nobody] backup [kept] due [ends |row| row.ends_at()]
            /// One page of a large Redis collection.
            0x60 REDIS_PAGE redis_page [tenant, number created, number nth, number page]
                [own crate::redis::collection::MemberPage]
                clock [stays "moved afterwards, with its key"]
                person [nobody] backup [kept] due [never]
            /// The pending removal of a deleted Redis collection's pages.
            0x61 REDIS_DROPPED redis_dropped [tenant, number created, number nth]
                [crate::redis::collection::pages::DroppedPages]
                clock [stays "no instant"] person [nobody] backup [kept]
                due [in_steps crate::redis::collection::pages::visit]
            /// The periods during which one root was recently suspended. That time doesn't count
            /// towards the grace of a spent refresh token.
            0x62 RESUMED resumed [tenant, digest root] [crate::context::outages::Interruptions]
                clock [moves |by, row| row.correct_timestamps(|at| by.shift(at))]
                person [nobody] backup [out]
                due [ends |row| crate::revocation::resumed::forgotten_at(&row)]
            /// Marks a family that a token exchange created. The row is removed when the family's
            /// revocation is written to the revocation feed, or else together with the family.
            0x63 EXCHANGE exchange [tenant, digest family]
                [crate::revocation::exchange::TokenExchangeRow]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]
            /// An entry of the index of exchanged families by the roots of their ancestors.
            0x64 EXCHANGE_INDEX exchange_index [tenant, digest root, digest family] [()]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]
            /// An entry of the index of sessions by device. An erasure removes it with its session.
            0x65 DEVICE_SESSION device_session [tenant, text device, text session] [()]
                clock [stays "no instant"] person [nobody] backup [kept] due [never]
            /// The identity that has made a revocation or suspension.
            0x66 REVOKER revoker [tenant, number position] [crate::revocation::revoker::Revoker]
                clock [moves |by, row| by.shift(&mut row.at)]
                person [nobody] backup [kept] due [ends |row| row.ends_at()]
        }
    };
}
pub(crate) use every_kind;

/// Generates a constant with the number of each row kind.
macro_rules! numbers {
    ($(
        $(#[$doc:meta])* $number:literal $name:ident $constructor:ident $key:tt $value:tt
            clock $clock:tt person $person:tt backup $backup:tt due $due:tt
    )*) => {
        /// Kinds of rows: the first byte of their keys. Numbers are never reused.
        pub(crate) mod kind {
            $($(#[$doc])* pub(crate) const $name: u8 = $number;)*
        }
    };
}
every_kind!(numbers);
