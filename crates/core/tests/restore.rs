//! Tests backup and restore. A backup omits values that a restored cluster could hand out a second
//! time. A restored cluster can't know which logins were revoked after the backup was taken, so by
//! default it revokes all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::access::{AccessClaims, forming};
use jeton_core::backup::{
    self, BackupHeader, BackupSummary, CredentialKind, RestoreError, RestorePlan,
};
use jeton_core::command::{
    Acquire, Command, Consume, CreateFamily, CreateSession, CreateTenant, Entry, KeyMaterial,
    Operation, Precondition, PutCondition, PutRecord, RecordRoots, RequestName, SeenOnce,
    SetIssuer, TenantSettings, TouchSession, TrackAccessToken,
};
use jeton_core::command::{
    Binding, DeleteTenant, Losers, Origin, PresentedRefreshToken, RecordKindSettings, Rotate,
    SetRecordKind,
};
use jeton_core::identity::{self, Identity, SetIdentity};
use jeton_core::ids::{
    ClientId, ClusterId, DurationMs, FamilyId, HolderId, IdentityName, IssuerId, KeyDigest,
    LockName, LogIndex, Position, RecordKind, RequestId, SecretDigest, SessionId, SubjectId,
    TenantId, UnixMs,
};
use jeton_core::issuer::{Issuer, SecretBytes, SigningKey};
use jeton_core::level::{self, Level};
use jeton_core::limits::STATUS_LIST_LEN;
use jeton_core::machine::Machine;
use jeton_core::reply::{ApplyObserver, Event, Refusal, Reply, Success};
use jeton_core::status_list::StatusList;
use jeton_core::tables::{MemTables, Tables};
use jeton_core::tracked;

#[derive(Default)]
struct ReplyCollector(Vec<Reply>);

impl ApplyObserver for ReplyCollector {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        self.0.push(reply);
    }
    fn event(&mut self, _: Event) {}
}

struct World {
    machine: Machine,
    tables: MemTables,
    index: u64,
    now: UnixMs,
}

const NOW: UnixMs = UnixMs(1_800_000_000_000);

impl World {
    fn new() -> Self {
        let mut world =
            Self { machine: Machine::new(), tables: MemTables::new(), index: 0, now: NOW };
        let key = KeyMaterial([7; 32]);
        let create = CreateTenant { settings: TenantSettings::default(), key, reuse_name: false };
        world.execute(1, 0, Operation::CreateTenant(create)).unwrap();
        world
    }

    /// Advances the clock by one second and applies `operation`. Equal request numbers give equal
    /// request ids. `age` is the request's age in milliseconds.
    fn execute(
        &mut self,
        request_number: u8,
        age: u64,
        operation: Operation,
    ) -> Result<Success, Refusal> {
        self.index += 1;
        self.now = self.now.plus(DurationMs(1_000));

        let request = RequestName { id: RequestId([request_number; 16]), age: DurationMs(age) };
        let tenant = Some(tenant());
        let request = Some(request);
        let commands = vec![Arc::new(Command { tenant, request, operation, caller: None })];
        let entry = Entry::new(self.now, DurationMs(1), commands);

        let mut replies = ReplyCollector::default();
        let index = LogIndex(self.index);
        self.machine.apply(&mut self.tables, index, &entry, &mut replies).unwrap();
        replies.0.remove(0).outcome
    }

    /// Presents a one-time DPoP proof to `SeenOnce`. `request_number` also identifies the proof.
    fn present_proof(
        &mut self,
        request_number: u8,
        age: u64,
        expiry: UnixMs,
    ) -> Result<Success, Refusal> {
        let kind = RecordKind::new("dpop").unwrap();
        let issuer = IssuerId::new("web").unwrap();
        let key = KeyDigest([request_number; 16]);
        let command = SeenOnce { kind, issuer, key, expires_at: expiry.into(), issued_at: None };
        self.execute(request_number, age, Operation::SeenOnce(command))
    }

    /// Stores a permanent record of `kind` under a fixed key. `change` overrides these defaults.
    fn put(&mut self, kind: &str, change: impl FnOnce(&mut PutRecord)) -> Result<Success, Refusal> {
        let mut put = PutRecord {
            kind: RecordKind::new(kind).unwrap(),
            key: KeyDigest([1; 16]),
            when: PutCondition::Always,
            value: Bytes::new(),
            lifetime: None,
            index: Vec::new(),
            roots: RecordRoots::default(),
            family: None,
            preconditions: Vec::new(),
            authenticated_at: None,
            ends_at: None,
            idle: None,
            made_from: None,
            created: None,
            login: None,
        };
        change(&mut put);

        // Derive the request number from the log index. Adding 100 avoids collisions with the small
        // request numbers that the tests pass explicitly.
        self.execute(self.index as u8 + 100, 0, Operation::PutRecord(Box::new(put)))
    }

    fn has_record(&self, kind: &str) -> bool {
        let kind = RecordKind::new(kind).unwrap();
        let key = KeyDigest([1; 16]);
        jeton_core::read::record(&self.tables, self.now, &tenant(), &kind, &key).is_ok()
    }

    fn acquire_fence(&mut self, request_number: u8) -> u64 {
        let lock = LockName::new("l").unwrap();
        let holder = HolderId::new("h").unwrap();
        let command = Acquire { lock, holder, ttl: DurationMs(60_000), wait: DurationMs(0) };
        match self.execute(request_number, 0, Operation::Acquire(command)) {
            Ok(Success::Granted(granted)) => granted.fence.0,
            other => panic!("{other:?}"),
        }
    }

    fn back_up(&self) -> (BackupHeader, BackupSummary, MemTables) {
        let mut backup_summary = BackupSummary::default();
        let mut tables = MemTables::new();
        for (key, value) in self.tables.rows() {
            if let Some(value) = backup::strip(key, value).unwrap() {
                backup_summary.add(key, &value).unwrap();
                tables.put(key.to_vec(), value.to_vec());
            }
        }

        let header = BackupHeader {
            cluster: ClusterId([1; 16]),
            node: 1,
            meta: self.machine.meta().clone(),
            made_at: self.now,
            rows: backup_summary.rows,
            release: "test".to_owned(),
            members: vec!["a:1".to_owned(), "[::1]:2".to_owned()],
        };
        assert_eq!(BackupHeader::decode(&header.encode()).unwrap(), header);
        (header, backup_summary, tables)
    }

    /// Backs up the state, and returns a world that was restored from the backup a minute later.
    /// The restore revokes the tenant's logins, unless `keep_logins` is set.
    fn restore(&self, keep_logins: bool) -> Self {
        self.restore_with(plan(self.now.plus(DurationMs(60_000)), keep_logins))
    }

    fn restore_with(&self, plan: RestorePlan) -> Self {
        let (header, survey, mut tables) = self.back_up();
        let now = plan.now;
        let meta = backup::restore(&mut tables, &header, &survey, &plan).unwrap();

        let mut restored_survey = BackupSummary::default();
        tables.rows().for_each(|(key, value)| restored_survey.add(key, value).unwrap());
        assert_eq!(restored_survey.digest, meta.rows, "the digest must match the rows");
        Self { machine: Machine::restore(&meta), tables, index: 2, now }
    }
}

/// Returns the plan for a restore at `now`. It assumes that a one-time proof is valid for at most
/// ten minutes.
fn plan(now: UnixMs, keep_logins: bool) -> RestorePlan {
    RestorePlan {
        base: now.0 * 1_000,
        index: LogIndex(2),
        now,
        proofs_until: now.plus(DurationMs(600_000)),
        keep: keep_logins.then(tenant).into_iter().collect::<BTreeSet<_>>(),
        revokes_credentials: false,
        ends_outage: false,
    }
}

fn tenant() -> TenantId {
    TenantId::new("acme").unwrap()
}

#[test]
fn backup_omits_cached_replies_and_locks_but_fences_still_increase_after_restore() {
    let mut world = World::new();
    let old_fence = world.acquire_fence(2);
    let (_, survey, _) = world.back_up();
    for kind in ["reply", "lock", "lease_due"] {
        assert!(!survey.kinds.contains_key(kind), "{kind} is in the backup");
    }
    assert!(survey.tenants.contains(&tenant()));

    let mut restored_world = world.restore(false);
    let new_fence = restored_world.acquire_fence(3);
    assert!(new_fence > old_fence, "{new_fence} is not above {old_fence}");
}

#[test]
fn one_time_proof_that_may_predate_the_restore_is_refused_as_a_replay() {
    let mut world = World::new();
    let time_after = |world: &World, ms| world.now.plus(DurationMs(ms));
    let recorded_expiry = time_after(&world, 700_000);
    assert_eq!(world.present_proof(2, 0, recorded_expiry), Ok(Success::Fresh));

    // This test's restore assumes that one-time proofs are valid for at most ten minutes. If a
    // proof expires within ten minutes of the restore, the old cluster may have accepted it after
    // the backup, so the restored cluster refuses it as a replay.
    let mut restored_world = world.restore(false);
    let early_expiry = time_after(&restored_world, 600_000);
    let late_expiry = time_after(&restored_world, 600_001);
    assert_eq!(restored_world.present_proof(3, 0, early_expiry), Err(Refusal::Replay));
    assert_eq!(restored_world.present_proof(4, 0, late_expiry), Ok(Success::Fresh));

    // A restore with `keep_logins` refuses a one-time proof as a replay only if the backup shows
    // that the proof was used.
    let mut with_logins_kept = world.restore(true);
    assert_eq!(with_logins_kept.present_proof(3, 0, early_expiry), Ok(Success::Fresh));
    assert_eq!(with_logins_kept.present_proof(2, 0, recorded_expiry), Err(Refusal::Replay));
}

#[test]
fn one_time_proof_issued_after_the_restore_is_accepted_once() {
    let mut restored_world = World::new().restore(false);
    let restored_at = restored_world.now;
    let mut present_proof = |request: u8, proof: u8, issued_after_ms: Option<u64>| {
        let command = SeenOnce {
            kind: RecordKind::new("dpop").unwrap(),
            issuer: IssuerId::new("web").unwrap(),
            key: KeyDigest([proof; 16]),
            expires_at: restored_at.plus(DurationMs(300_000)).into(),
            issued_at: issued_after_ms.map(|ms| restored_at.plus(DurationMs(ms)).into()),
        };
        restored_world.execute(request, 0, Operation::SeenOnce(command))
    };

    // The restored cluster accepts these one-time proofs only if their issue time is more than a
    // minute after the restore, because the clock that dated them may be ahead. The cluster also
    // refuses an issue time that is far in the future.
    assert_eq!(present_proof(2, 1, Some(60_000)), Err(Refusal::Replay), "within the clock skew");
    assert_eq!(present_proof(3, 2, Some(200_000)), Err(Refusal::Replay), "too far in the future");
    assert_eq!(present_proof(4, 3, Some(60_001)), Ok(Success::Fresh));
    assert_eq!(present_proof(4, 3, None), Ok(Success::Fresh), "a retry may omit the issue time");
    assert_eq!(present_proof(5, 3, Some(60_001)), Err(Refusal::Replay));
}

/// A new cluster can't know whether access tokens from before its creation were revoked.
/// `forming::horizon` returns the earliest issue time that the cluster accepts, or 0 if there is no
/// such limit.
#[test]
fn new_cluster_refuses_tokens_issued_before_its_creation() {
    let earliest_accepted_issue_time = |world: &World, formed_at, host_now| {
        let meta = world.machine.meta();
        forming::horizon(&world.tables, meta, &tenant(), formed_at, host_now).unwrap()
    };
    let hour = DurationMs::from_secs(3_600);
    let later = NOW.plus(hour);
    let mut world = World::new();
    let created_at = world.now;

    assert_eq!(
        earliest_accepted_issue_time(&world, NOW, later),
        UnixMs(0),
        "no limit applies at an older level"
    );
    world.execute(2, 0, Operation::RaiseLevel(Level::OF_FORMING_TIME)).unwrap();
    assert_eq!(earliest_accepted_issue_time(&world, NOW, later), NOW.minus(DurationMs(5_000)));
    assert_eq!(
        earliest_accepted_issue_time(&world, UnixMs(0), later),
        UnixMs(0),
        "the cluster id has no timestamp"
    );
    assert!(
        earliest_accepted_issue_time(&world, later, later) < created_at,
        "the cluster id's timestamp is too late"
    );
    assert!(
        earliest_accepted_issue_time(&world, NOW, NOW.minus(hour)) < NOW.minus(hour),
        "host clock was set back"
    );

    // A cluster that was restored from a backup sets no lower limit on the issue time of access
    // tokens.
    for keep_logins in [false, true] {
        assert_eq!(
            earliest_accepted_issue_time(&world.restore(keep_logins), NOW, later),
            UnixMs(0)
        );
    }
}

#[test]
fn restore_revokes_sessions_unless_logins_are_kept() {
    let mut world = World::new();
    let session = |name: &str, authenticated_at| {
        Operation::CreateSession(Box::new(CreateSession {
            session: SessionId::new(name).unwrap(),
            subject: SubjectId::new("alice").unwrap(),
            device: None,
            attributes: Vec::new(),
            payload: Bytes::new(),
            lifetime: None,
            idle: None,
            authenticated_at,
            proof: None,
        }))
    };

    let touch = || {
        let session = SessionId::new("s").unwrap();
        let command = TouchSession {
            session,
            version: None,
            attributes: None,
            payload: None,
            client: None,
            proof: None,
        };
        Operation::TouchSession(Box::new(command))
    };

    let pre_backup_position = Position::new(0, LogIndex(world.index + 1), 0);
    world.execute(2, 0, session("s", None)).unwrap();

    // The restore revokes the existing session. The restored cluster also refuses to create a
    // session from an authentication that happened before the backup.
    let mut restored_world = world.restore(false);
    for (request_number, command) in
        [(3, touch()), (4, session("made of an old one", Some(pre_backup_position)))]
    {
        let outcome = restored_world.execute(request_number, 0, command);
        let Err(Refusal::Revoked(by)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(by.reason.as_deref(), Some("restored from a backup"));
    }

    let read = jeton_core::read::session(
        &restored_world.tables,
        restored_world.now,
        &tenant(),
        &SessionId::new("s").unwrap(),
    );
    assert!(matches!(read.unwrap().dead, Some(Refusal::Revoked(_))));

    // A new login works, and so does the old session if the restore keeps logins.
    restored_world.execute(5, 0, session("new", None)).unwrap();
    world.restore(true).execute(6, 0, touch()).unwrap();
}

fn set_one_day_lifetime(put: &mut PutRecord) {
    put.lifetime = Some(DurationMs::from_secs(86_400));
}

#[test]
fn restore_revokes_records_with_a_lifetime_even_if_the_backup_has_an_older_level() {
    let mut world = World::new();
    let pre_backup_position = Position::new(0, LogIndex(world.index + 1), 0);
    world.put("session", set_one_day_lifetime).unwrap();
    world.put("client", |_| {}).unwrap();
    assert!(world.restore(true).has_record("session"));

    let mut restored_world = world.restore(false);
    assert_eq!(
        [restored_world.has_record("session"), restored_world.has_record("client")],
        [false, true]
    );
    assert_eq!(level::in_force(&restored_world.tables).unwrap(), Level::KNOWN);

    // The restored cluster refuses to store a record whose user authenticated before the restore.
    let late_write = restored_world.put("session", |put| {
        set_one_day_lifetime(put);
        put.authenticated_at = Some(pre_backup_position);
    });
    assert!(matches!(late_write, Err(Refusal::Revoked(_))), "{late_write:?}");
    assert!(
        !restored_world.restore(true).has_record("session"),
        "a second restore revived the record"
    );

    // Records with a lifetime can be written again after the restore: both over the revoked
    // `session` record, and over the permanent `client` record.
    for kind in ["session", "client"] {
        restored_world.put(kind, set_one_day_lifetime).unwrap();
        assert!(restored_world.has_record(kind), "{kind}");
    }
}

#[test]
fn restore_revokes_records_according_to_the_kind_settings_stored_in_the_backup() {
    // Declares whether the records of a kind are logins.
    let declare_record_kind = |world: &mut World, kind: &str, logins: bool| {
        let kind = RecordKind::new(kind).unwrap();
        let settings = RecordKindSettings::default();
        let set = SetRecordKind { kind, settings, logins: Some(logins) };
        world.execute(world.index as u8 + 100, 0, Operation::SetRecordKind(set)).unwrap();
    };

    let mut world = World::new();
    world.execute(2, 0, Operation::RaiseLevel(Level::KNOWN)).unwrap();
    declare_record_kind(&mut world, "denied", false);
    declare_record_kind(&mut world, "consent", false);
    declare_record_kind(&mut world, "api-token", true);

    world.put("denied", set_one_day_lifetime).unwrap();
    world.put("session", set_one_day_lifetime).unwrap();
    world.put("api-token", |_| {}).unwrap();
    let assign_to_alice = |put: &mut PutRecord| {
        set_one_day_lifetime(put);
        put.roots.subject = Some(SubjectId::new("alice").unwrap());
    };
    world.put("consent", assign_to_alice).unwrap();

    // Only the `denied` record survives the restore, because its kind is declared with `logins:
    // false` and the record has no subject.
    let kinds = ["denied", "session", "api-token", "consent"];
    let mut restored_world = world.restore(false);
    assert_eq!(kinds.map(|kind| restored_world.has_record(kind)), [true, false, false, false]);

    // Changing a record kind's `logins` setting doesn't change which records the completed restore
    // has revoked. The new setting applies only to the next restore.
    declare_record_kind(&mut restored_world, "denied", true);
    declare_record_kind(&mut restored_world, "session", false);
    declare_record_kind(&mut restored_world, "api-token", false);
    assert_eq!(kinds.map(|kind| restored_world.has_record(kind)), [true, false, false, false]);
    let restored_again = restored_world.restore(false);
    assert_eq!(kinds.map(|kind| restored_again.has_record(kind)), [false; 4]);
}

#[test]
fn recreated_tenant_invalidates_the_deleted_tenants_status_lists() {
    let mut world = World::new();
    world.execute(2, 0, Operation::RaiseLevel(Level::KNOWN)).unwrap();
    let mut list_number = 0;
    for _ in 0..2 {
        let delete = DeleteTenant { tenant: tenant(), rows_max: 100 };
        world.execute(3, 0, Operation::DeleteTenant(delete)).unwrap();
        let key = KeyMaterial([8; 32]);
        let create = CreateTenant { settings: TenantSettings::default(), key, reuse_name: true };
        world.execute(4, 0, Operation::CreateTenant(create.clone())).unwrap();
        world
            .execute(4, 1_500, Operation::CreateTenant(create))
            .expect("a retry gets the same reply");

        let allocation = tracked::load_slots(&world.tables, &tenant()).unwrap();
        assert!(allocation.has_lost(list_number));
        list_number = allocation.next / STATUS_LIST_LEN;
    }
}

#[test]
fn one_time_record_revoked_by_a_restore_stays_revoked_after_a_second_restore() {
    let mut world = World::new();
    world.put("invitation", |_| {}).unwrap();

    // Store a second `invitation` record, this time with a precondition. From that precondition,
    // the restore infers that all records of this kind are for one-time use.
    let use_second_key = |put: &mut PutRecord| put.key = KeyDigest([2; 16]);
    let put_result = world.put("invitation", |put| {
        use_second_key(put);
        put.preconditions = vec![Precondition { name: "a".into(), digest: KeyDigest([3; 16]) }];
    });
    put_result.unwrap();

    let mut restored_world = world.restore(false);
    // Overwrite the only record that had a precondition. The next restore then can't infer from a
    // precondition that `invitation` records are for one-time use.
    restored_world.put("invitation", use_second_key).unwrap();
    assert!(!restored_world.restore(false).has_record("invitation"));
}

#[test]
fn restored_record_cannot_be_consumed_until_it_is_rewritten() {
    let mut world = World::new();
    world.put("invitation", |_| {}).unwrap();
    let mut restored_world = world.restore(false);
    assert!(restored_world.has_record("invitation"));

    let consume = Operation::Consume(Box::new(Consume {
        kind: RecordKind::new("invitation").unwrap(),
        key: KeyDigest([1; 16]),
        preconditions: Vec::new(),
        guesser: None,
        family: None,
        revoke_on_replay: false,
        keep_value: false,
    }));

    // The restored cluster refuses to consume the record, because the old cluster may already have
    // consumed it after the backup was taken.
    assert_eq!(restored_world.execute(2, 0, consume.clone()), Err(Refusal::NotFound));
    restored_world.put("invitation", |_| {}).unwrap();
    restored_world.execute(3, 0, consume).unwrap();
}

#[test]
fn restore_can_revoke_the_caller_certificates_listed_in_the_backup() {
    let mut world = World::new();
    world.execute(2, 0, Operation::RaiseLevel(Level::KNOWN)).unwrap();
    let identity =
        Some(Identity { certificates: vec!["web.example".into()], ..Identity::default() });
    let set_identity =
        SetIdentity { name: IdentityName::new("web").unwrap(), identity, version: 0 };
    world.execute(3, 0, Operation::SetIdentity(Box::new(set_identity))).unwrap();

    let (header, survey, mut tables) = world.back_up();
    let listed_credentials: Vec<_> =
        survey.credentials.iter().map(|credential| (&*credential.name, &credential.kind)).collect();
    assert_eq!(listed_credentials, [("web", &CredentialKind::Certificate("web.example".into()))]);

    let plan = RestorePlan { revokes_credentials: true, ..plan(world.now, false) };
    backup::restore(&mut tables, &header, &survey, &plan).unwrap();
    assert_eq!(identity::identities(&tables).unwrap()[0].1.identity, Identity::default());
}

#[test]
fn request_sent_before_a_restore_is_refused_as_stale() {
    let world = World::new();
    for keep_logins in [false, true] {
        let mut restored_world = world.restore(keep_logins);
        let expiry = restored_world.now.plus(DurationMs(700_000));

        // The request arrives 1,000 ms after the restore. With an age of 1,001 ms, the request was
        // first sent before the restore, so it is refused as stale.
        assert_eq!(
            restored_world.present_proof(2, 1_001, expiry),
            Err(Refusal::StaleRequest),
            "keep: {keep_logins}"
        );
        assert_eq!(
            restored_world.present_proof(3, 10, expiry),
            Ok(Success::Fresh),
            "keep: {keep_logins}"
        );
    }
}

#[test]
fn restore_refuses_a_lagging_clock_a_low_start_position_and_an_unknown_tenant() {
    let world = World::new();
    let (header, survey, mut tables) = world.back_up();
    let lagging_plan = plan(UnixMs(world.now.0 - 60_000), false);
    let restore_result = backup::restore(&mut tables, &header, &survey, &lagging_plan);
    assert!(matches!(restore_result, Err(RestoreError::ClockBehind { behind_ms: 60_000 })));

    let low_base_plan = RestorePlan { base: 0, ..plan(world.now, false) };
    let restore_result = backup::restore(&mut tables, &header, &survey, &low_base_plan);
    assert!(matches!(restore_result, Err(RestoreError::PositionTooLow { .. })));

    let mut unknown_tenant_plan = plan(world.now, false);
    unknown_tenant_plan.keep.insert(TenantId::new("nobody").unwrap());
    let restore_result = backup::restore(&mut tables, &header, &survey, &unknown_tenant_plan);
    assert!(matches!(restore_result, Err(RestoreError::NoTenant(_))));
    assert!(header.meta.position < Position::new(plan(world.now, false).base, LogIndex(2), 0));
}

#[test]
fn status_list_indices_are_not_reused_after_a_restore() {
    for keep_logins in [false, true] {
        let mut world = World::new();
        world.execute(2, 0, Operation::RaiseLevel(Level::KNOWN)).unwrap();
        let key = SigningKey {
            id: "k".into(),
            private: SecretBytes(vec![1]),
            signs_from: NOW,
            ends_at: None,
        };
        let url = "https://i".into();
        let endpoints = "https://j".into();
        let issuer = Some(Issuer { url, endpoints, keys: vec![key] });
        let set_issuer = SetIssuer { tenant: tenant(), issuer, version: 0 };
        world.execute(3, 0, Operation::SetIssuer(Box::new(set_issuer))).unwrap();

        // Tracks a new access token, and returns its list number and its index in that list.
        let track_access_token = |world: &mut World, request_number: u8| {
            let track = TrackAccessToken { claims: AccessClaims::default(), expires_at: None };
            match world.execute(request_number, 0, Operation::TrackAccessToken(Box::new(track))) {
                Ok(Success::AccessTokenTracked(reference)) => {
                    let list =
                        reference.uri.strip_prefix("https://j/t/acme/status-lists/").unwrap();
                    (list.parse::<u64>().unwrap(), reference.index)
                }
                other => panic!("{other:?}"),
            }
        };

        let mut restored_early = world.restore(keep_logins);
        let (list, known_index) = track_access_token(&mut world, 4);
        assert_eq!(list, 0);
        // `restored_early` comes from a backup in which no token had a status list index yet. The
        // old cluster may have assigned indices in list 0 after that backup, so the restored
        // cluster marks those indices as lost, and doesn't assign them again.
        let allocation = tracked::load_slots(&restored_early.tables, &tenant()).unwrap();
        assert!(allocation.has_list(0) && allocation.has_lost(0));
        assert_eq!(track_access_token(&mut restored_early, 5).0, 64);

        let mut restored_world = world.restore(keep_logins);
        // The old cluster assigns one more status list index after the backup. The restored cluster
        // doesn't know about that index.
        assert_eq!(track_access_token(&mut world, 5).0, 0);
        let (list, _) = track_access_token(&mut restored_world, 6);
        // The restore skips all status lists that the old cluster may have used after the backup.
        // Filling a list takes more than a second, so it skips one list per second of the backup's
        // age. This backup is one minute old.
        assert_eq!(list, 62);
        let allocation = tracked::load_slots(&restored_world.tables, &tenant()).unwrap();
        let lost_slot_ranges = [(1, list * STATUS_LIST_LEN)];
        assert_eq!(allocation.lost, lost_slot_ranges);
        assert!(!allocation.has_lost(0) && allocation.has_lost(1) && !allocation.has_lost(list));
        assert!(allocation.has_list(list) && !allocation.has_list(list + 1));

        // The status list denies every index that the old cluster may have assigned after the
        // backup. The one token that is in the backup is denied too, unless the restore keeps the
        // tenant's logins.
        let mut first_list = StatusList::new(0);
        while !first_list
            .update_step(&restored_world.tables, restored_world.machine.meta(), &tenant(), 100)
            .unwrap()
        {}
        let denied_count: u32 = first_list.bits().iter().map(|byte| byte.count_ones()).sum();
        assert_eq!(denied_count, STATUS_LIST_LEN as u32 - u32::from(keep_logins));
        let is_denied = first_list.bits()[known_index as usize / 8] & (1 << (known_index % 8)) != 0;
        assert_eq!(is_denied, !keep_logins);
    }
}

#[test]
fn token_issued_before_a_restore_can_be_imported_only_if_the_restore_kept_logins() {
    for (keep_logins, after_ms, is_imported) in
        [(false, 0, false), (true, 0, true), (false, 1, true)]
    {
        let mut world = World::new();
        world.execute(2, 0, Operation::RaiseLevel(Level::KNOWN)).unwrap();
        let mut world = world.restore(keep_logins);

        let subject = SubjectId::new("alice").unwrap();
        let client = ClientId::new("web").unwrap();
        let new = CreateFamily::new(FamilyId([1; 16]), SecretDigest([1; 16]), subject, client);
        let issued_at = Some(world.now.plus(DurationMs(after_ms)).into());
        let outcome = world.execute(3, 0, CreateFamily { opaque: true, issued_at, ..new }.into());
        assert_eq!(outcome.is_ok(), is_imported, "{keep_logins}, {after_ms}: {outcome:?}");
    }
}

#[test]
fn token_within_its_grace_at_the_loss_is_not_stolen_if_the_restore_ends_an_outage() {
    let client = ClientId::new("web").unwrap();
    let token = SecretDigest([1; 16]);
    let rotate = |successor: u8| Rotate {
        token: PresentedRefreshToken::Opaque(token),
        successor: SecretDigest([successor; 16]),
        seal: Bytes::from_static(&[9; 48]),
        losers: Losers::Replay,
        client: client.clone(),
        binding: Binding::default(),
        origin: Origin::default(),
    };
    let mut world = World::new();
    world.execute(2, 0, Operation::RaiseLevel(Level::KNOWN)).unwrap();
    let subject = SubjectId::new("alice").unwrap();
    let new = CreateFamily::new(FamilyId([1; 16]), token, subject, client.clone());
    world.execute(3, 0, CreateFamily { opaque: true, ..new }.into()).unwrap();
    world.execute(4, 0, Operation::Rotate(rotate(2).into())).unwrap();

    let retry_after_restore = |ends_outage| {
        let an_hour_later = plan(world.now.plus(DurationMs::from_secs(3_600)), true);
        let mut restored_world = world.restore_with(RestorePlan { ends_outage, ..an_hour_later });
        restored_world.execute(5, 0, Operation::Rotate(rotate(3).into()))
    };
    assert!(matches!(retry_after_restore(true), Ok(Success::Superseded { .. })));
    assert!(matches!(retry_after_restore(false), Err(Refusal::Reused(_))));
}
