//! All limits, each with its unit in its name. A request that exceeds one is refused with an
//! explanation.

use crate::ids::{self, DurationMs};

/// Bytes of a text identifier: tenant, subject, client, device.
pub const ID_BYTES_MAX: usize = ids::TEXT_BYTES_MAX;
/// Bytes of a family's opaque payload.
pub const PAYLOAD_BYTES_MAX: usize = 64 * 1024;
/// Attributes of a family.
pub const ATTRIBUTES_MAX: usize = 16;
/// Bytes of an attribute's name.
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 64;
/// Bytes of an attribute's value.
pub const ATTRIBUTE_VALUE_BYTES_MAX: usize = 256;
/// Bytes of the sealed successor in a rotation.
pub const SEAL_BYTES_MAX: usize = 16 * 1024;
/// Bytes of a key thumbprint (`jkt`, `x5t#S256`). Base64url of SHA-256 has 43 bytes; anything
/// longer is not a thumbprint.
pub const THUMBPRINT_BYTES_MAX: usize = 64;
/// Bytes of an address as text. An IPv6 address with a zone fits.
pub const IP_BYTES_MAX: usize = 64;
/// Bytes of the free-text reason of a revocation.
pub const REASON_BYTES_MAX: usize = 256;
/// Active predicates of a tenant. At the limit, the oldest one must be swept before another one is
/// created. Until then the caller retries; it is never refused for good.
pub const PREDICATES_MAX: usize = 64;
/// The number of active predicates at which sweeps start to run at shorter intervals.
pub const PREDICATES_HIGH_WATERMARK: usize = PREDICATES_MAX / 2;
/// How long a caller waits before it retries because of [`PREDICATES_MAX`].
pub const PREDICATE_RETRY_DELAY: DurationMs = DurationMs(250);
/// Families and sessions, together, that a revocation may spare.
pub const EXCEPTIONS_MAX: usize = 16;
/// Commands in one log entry.
pub const BATCH_COMMANDS_MAX: usize = 1_024;
/// Rotations of one family that a tenant may allow in a burst.
pub const ROTATION_BURST_MAX: u32 = 1_000_000;
/// Rotations of one family that a tenant may allow per second. The rate limit counts in
/// milliseconds.
pub const ROTATIONS_PER_S_MAX: u32 = 1_000;
/// Encoded bytes of one log entry. A single command that is larger gets its own entry.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum [work](crate::budget::Work) of one command or read.
pub const WORK_MAX: usize = 128 * 1024 * 1024;
/// Work after which one step of a sweep, a listing or a pipeline ends.
pub const STEP_WORK_MAX: usize = 16 * 1024 * 1024;
/// Work after which a log entry applies no more commands. A full batch of logins needs less.
pub const ENTRY_WORK_MAX: usize = 64 * 1024 * 1024;
/// Nodes never throttle a command or read that needs at most this much work.
pub const ORDINARY_WORK_MAX: usize = 64 * 1024;
/// Predecessors that a family row remembers.
pub const RING_LEN: usize = 4;
/// Rows that one sweep entry may visit.
pub const SWEEP_ROWS_MAX: u32 = 1_000;
/// Bytes read and written after which a step of a subject's erasure or export ends. With its last
/// read, a step stays below twice this limit.
pub const SUBJECT_STEP_BYTES: usize = 1024 * 1024;
/// Encoded bytes of one row: enough for the largest family, with room to spare.
pub const ROW_BYTES_MAX: usize = 512 * 1024;
/// Encoded bytes of one log entry that a node decodes: a full batch plus one large command.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Keys of one tenant, retired ones included.
pub const TENANT_KEYS_MAX: usize = 64;
/// Tenants of one cluster.
pub const TENANTS_MAX: usize = 4_096;
/// Fewest generations that a family of opaque tokens may remember behind its head.
pub const ANCESTORS_MIN: u32 = 16;
/// Most generations that a family of opaque tokens may remember behind its head.
pub const ANCESTORS_MAX: u32 = 65_536;
/// Tokens that may count as one generation, in addition to the one that won the rotation.
pub const ALIASES_MAX: u16 = 128;
/// Maximum generations of an ended family that one visit of the sweep removes.
pub const ANCESTORS_RECLAIMED: usize = 250;
/// Families that a cap may allow at once. One creation evicts at most this many, unless the subject
/// was never capped before: see [`ROSTER_MEMBERS_MAX`].
pub const CAP_FAMILIES_MAX: u32 = 256;
/// Families in the roster of a capped subject.
pub const ROSTER_MEMBERS_MAX: usize = 1_024;
/// Families, inactive ones included, that are searched when a subject gets its first cap.
pub const ROSTER_SEARCH_MAX: usize = 10_000;
/// Families that are counted exactly. Above this, a count is a lower bound.
pub const COUNT_EXACT_MAX: u64 = 10_000;
/// Maximum clients for which a tenant reports active families. The largest clients are reported.
pub const COUNTED_CLIENTS_MAX: usize = 100;
/// Families of one grant. Inactive ones count as long as they are listed.
pub const GRANT_FAMILIES_MAX: usize = 1_000;
/// Length of a chain of families in which each was created from the previous one's token.
pub const PARENTS_MAX: usize = 64;
/// Authentication methods of one session.
pub const PROOF_METHODS_MAX: usize = 16;
/// Distinct clients of the families that are bound to one session.
pub const SESSION_CLIENTS_MAX: usize = 1_024;
/// Maximum clients to notify in the reply to `EndSession`. Callers list the rest separately.
pub const NOTIFIED_CLIENTS_MAX: usize = 128;
/// Approximate bytes of one page of a listing. The remaining rows go on the next page.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// Rows of one page of a listing.
pub const PAGE_ROWS_MAX: u32 = 1_000;

/// A request older than this is refused as `STALE_REQUEST`. Its reply is remembered twice as long.
pub const REQUEST_TTL: DurationMs = DurationMs::from_secs(10 * 60);
/// Once the successor has been in use for this long, its predecessor is no longer exchanged for it.
pub const SUCCESSOR_SETTLE_TIME: DurationMs = DurationMs::from_secs(5);
/// How long replies report the cause of an expiry or a revocation, before they become `NOT_FOUND`.
pub const RETENTION: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// The login history records a refresh only after at least this much idle time.
pub const LOGIN_IDLE_THRESHOLD: DurationMs = DurationMs::from_secs(4 * 60 * 60);
/// Longest grace window of a family.
pub const GRACE_MAX: DurationMs = DurationMs::from_secs(60 * 60);
/// Longest absolute lifetime of a family that a tenant may allow.
pub const FAMILY_LIFETIME_MAX: DurationMs = DurationMs::from_secs(400 * 24 * 60 * 60);
/// Longest access-token lifetime that a tenant may declare.
pub const ACCESS_TTL_MAX: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);
/// How often the sweep visits the roster of a capped subject.
pub const ROSTER_SWEEP_INTERVAL: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// The largest clock difference between servers that check access tokens. A denial lasts this much
/// longer than its token. A token that contains only its time of issue counts as older than a
/// cutoff if it was issued up to this long after it.
pub const ACCESS_SKEW: DurationMs = DurationMs::from_secs(5);
/// Highest age that a bounded read may allow. So a change that is older than this is visible to
/// every bounded read.
pub const BOUNDED_AGE_MAX: DurationMs = DurationMs::from_secs(60);
/// How long a watcher of revocations may be disconnected and still continue where it stopped.
pub const FEED_RETENTION: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// Access tokens in one `CheckAccess`.
pub const ACCESS_CHECKS_MAX: usize = 256;
/// How often the sweep visits a family that may have been rotated, to erase its seal.
pub const SEAL_SWEEP_INTERVAL: DurationMs = DurationMs::from_secs(24 * 60 * 60);

/// Callers that wait for one lock.
pub const LOCK_WAITERS_MAX: u32 = 10_000;
/// Leases in one `Renew`.
pub const RENEW_LEASES_MAX: usize = 256;
/// Bytes of the sealed result of a single flight.
pub const RESULT_BYTES_MAX: usize = 64 * 1024;
/// Shortest lease. With a shorter one, the round trip to the cluster would take most of it.
pub const LEASE_TTL_MIN: DurationMs = DurationMs(100);
/// Longest lease. To hold a lock for longer, renew the lease.
pub const LEASE_TTL_MAX: DurationMs = DurationMs::from_secs(60 * 60);
/// Longest wait for a lock: as long as its request id is valid.
pub const LOCK_WAIT_MAX: DurationMs = REQUEST_TTL;
/// How long the result of a single flight may be returned.
pub const RESULT_TTL_MAX: DurationMs = DurationMs::from_secs(60 * 60);

/// Bytes of a record's value.
pub const RECORD_VALUE_BYTES_MAX: usize = 256 * 1024;
/// Records with one index key that are searched for the newest one.
pub const NEWEST_RECORDS_MAX: usize = 1_000;
/// Index keys of a record.
pub const INDEX_KEYS_MAX: usize = 8;
/// Preconditions of a record.
pub const PRECONDITIONS_MAX: usize = 8;
/// Bytes of a precondition's name.
pub const PRECONDITION_NAME_BYTES_MAX: usize = 64;
/// Record kinds of one tenant that have settings of their own.
pub const RECORD_KINDS_MAX: usize = 256;
/// Kinds of records that nodes check locally.
pub const LOCAL_KINDS_MAX: usize = 64;
/// Longest lifetime of a record that expires at all.
pub const RECORD_LIFETIME_MAX: DurationMs = FAMILY_LIFETIME_MAX;
/// How long a record with roots can be kept after its expiry. Cutoffs stay in force for longer than
/// such a record exists.
pub const RECORD_KEPT_MAX: DurationMs = FAMILY_LIFETIME_MAX;
/// Longest window in which misses are counted.
pub const ATTEMPTS_WINDOW_MAX: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// Maximum misses per window that a tenant may allow. Each distinct guesser takes one row.
pub const ATTEMPTS_MISSES_MAX: u32 = 1_000_000;
/// Records that one `CollectExpired` may delete.
pub const COLLECT_ROWS_MAX: u32 = 1_000;
/// Records that one visit of the sweep may process for a cut on an index key.
pub const CUT_ROWS_MAX: u32 = 250;
/// Index entries that one search for records of an index key reads.
pub const FIND_ROWS_MAX: usize = 64;
/// Comparisons of a transaction.
pub const TRANSACTION_COMPARISONS_MAX: usize = 32;
/// Operations in one branch of a transaction.
pub const TRANSACTION_OPERATIONS_MAX: usize = 32;
/// Encoded bytes of all replies in a transaction: they are remembered in one row.
pub const TRANSACTION_REPLY_BYTES_MAX: usize = 384 * 1024;
/// Databases of a tenant for keys of the Redis protocol.
pub const KEY_DATABASES: u8 = 16;
/// Maximum length of a Redis key name.
pub const KEY_NAME_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a name that is stored inline in its row's key. Levels below 13 refuse longer
/// names.
pub const KEY_SHORT_NAME_BYTES: usize = 1_024;
/// Bytes of a string, or of one element of a collection. It also limits a hash that belongs to a
/// user, and any collection below level 13. Their elements count with [`KEY_ELEMENT_BYTES`] more.
pub const KEY_VALUE_BYTES_MAX: usize = 256 * 1024;
/// The overhead per element that counts towards [`KEY_VALUE_BYTES_MAX`].
pub const KEY_ELEMENT_BYTES: usize = 8;
/// Maximum total size of the replies to one `RunKeys`, which are stored in one row.
pub const KEY_ANSWER_BYTES_MAX: usize = 384 * 1024;
/// Bytes of the values that one command on keys reads, or all commands of one `RunKeys`.
pub const KEY_READ_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A `RunKeys` older than this is refused. Its reply is remembered twice as long.
pub const KEYS_TTL: DurationMs = DurationMs::from_secs(10);
/// How long an import is refused for an opaque token that was unknown when it was revoked.
pub const UNKNOWN_TOKEN_TTL: DurationMs = DurationMs::from_secs(7 * 24 * 60 * 60);
/// How long writes to a Redis key are blocked after its user's revocation, if logins may reuse key
/// names.
pub const KEY_ENDED_REUSED: DurationMs = DurationMs::from_secs(10);
/// How long writes to a Redis key are blocked after its user's revocation, if each login gets a new
/// key name.
pub const KEY_ENDED_UNIQUE: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);
/// How long a session can't be saved again after its app's logout or its expiry, if its entry of
/// `redis_subjects` has `names=unique`.
pub const KEY_LOGGED_OUT: DurationMs = DurationMs::from_secs(60 * 60);
/// Maximum random elements that one command may request if it allows duplicates.
pub const KEY_CHOICES_MAX: usize = 10_000;
/// Rows that one visit of the sweep may read to remove flushed keys.
pub const FLUSH_ROWS_MAX: usize = 100;
/// Longest time that the store remembers a proof for `SeenOnce`.
pub const SEEN_LIFETIME_MAX: DurationMs = FAMILY_LIFETIME_MAX;
/// Identities that may call the store.
pub const IDENTITIES_MAX: usize = 1_000;
/// Certificate names of one identity.
pub const IDENTITY_CERTIFICATES_MAX: usize = 16;
/// Keys of one identity, including ended ones.
pub const IDENTITY_KEYS_MAX: usize = 16;
/// Roles of one identity, each in one tenant or in all.
pub const IDENTITY_GRANTS_MAX: usize = 256;
/// OAuth clients of all tenants.
pub const OAUTH_CLIENTS_MAX: usize = 10_000;
/// Secrets of one OAuth client, including ended ones.
pub const OAUTH_SECRETS_MAX: usize = 16;
/// Keys of one issuer, including those that no longer sign.
pub const SIGNING_KEYS_MAX: usize = 16;
/// Bytes of an issuer's or receiver's URL.
pub const URL_BYTES_MAX: usize = 1_024;
/// Streams of one tenant.
pub const STREAMS_MAX: usize = 1_000;
/// At the stream limit, a new stream may replace a stream whose receiver has acknowledged nothing
/// for this long.
pub const STREAM_ABANDONED_AFTER: DurationMs = DurationMs::from_secs(28 * 24 * 60 * 60);
/// Bytes of all texts of one stream.
pub const STREAM_BYTES_MAX: usize = 8 * 1024;
/// Maximum sessions and families that one feed change lists as ended by a cutoff.
pub const ENDED_MAX: usize = 100;
/// Later events that a stream's receiver may acknowledge before an earlier one.
pub const ACKNOWLEDGED_AHEAD_MAX: usize = 1_024;
/// Bytes of a signal's content.
pub const SIGNAL_BYTES_MAX: usize = 16 * 1024;
/// Access tokens in one status list.
pub const STATUS_LIST_LEN: u64 = 1 << 20;
/// Members whose certificate names are kept.
pub const MEMBERS_MAX: usize = 1_000;
/// Audit log chains, including those of removed nodes.
pub const AUDIT_CHAINS_MAX: usize = 1_000;
