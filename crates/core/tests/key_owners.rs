//! Tests which user owns a Redis key, and that a revoked user's keys can't be written back.
//!
//! A *late save* comes from a web request that loaded a session before it ended, and writes it back
//! afterwards. The state machine drops such a write and counts it in `RunKeysResult::late`. It
//! recognizes late saves by a tombstone, a row of the kind `redis_ended`.

use jeton_core::backup::{self, BackupHeader, BackupSummary, RestorePlan};
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::machine::Machine;
use jeton_core::read::{MatchCounter, MatchScope};
use jeton_core::redis::owner::{self, OwnerReport};
use jeton_core::reply::*;
use jeton_core::tables::{MemTables, Tables};
use jeton_core::text::hex;
use jeton_core::{codec, inspect, limits, redis};

use crate::fixture::{State, acme};
use crate::golden::golden;
use crate::story::redis::{format_reply, parse};

/// A `redis_subjects` setting under which any Redis key may hold a web session. The field `id` of
/// the key's value names the user.
const PLAIN_RULES: &[&str] = &["id"];
/// A `redis_subjects` setting under which only Redis keys that begin with `s` hold web sessions.
const PREFIX_RULES: &[&str] = &["prefix=s id"];
/// A `redis_subjects` setting under which Redis keys that begin with `s` hold web sessions, and
/// which declares that every login gets a new key name.
const UNIQUE_NAME_RULES: &[&str] = &["prefix=s names=unique id"];
pub const ADOPT_COMMAND: &str = "JETON.ADOPT s 1000";
const DAY: DurationMs = DurationMs::from_secs(24 * 60 * 60);

fn alice() -> SubjectId {
    SubjectId::new("alice").unwrap()
}

fn alice_criteria() -> Criteria {
    Criteria { subject: Some(alice()), ..Criteria::default() }
}

/// A web application whose nodes have `rules` in their `redis_subjects` setting.
struct App {
    state: State,
    rules: Vec<OwnerRule>,
}

impl App {
    fn new(entries: &[&str]) -> Self {
        let mut app = Self { state: State::new(), rules: Vec::new() };
        app.state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();
        app.configure(entries);
        app
    }

    /// Replaces the rules with the given entries of the `redis_subjects` setting.
    fn configure(&mut self, entries: &[&str]) {
        self.rules = entries.iter().map(|entry| OwnerRule::parse(entry).unwrap().1).collect();
    }

    /// Parses Redis commands, separated by ` ; `, into one batch. `@alice` expands to the session
    /// value `{"id":"alice"}`, and `@bob` likewise.
    fn command(&self, lines: &str, atomic: bool) -> RunKeys {
        let lines = lines.replace("@alice", r#"{"id":"alice"}"#).replace("@bob", r#"{"id":"bob"}"#);
        let steps = lines.split(" ; ").map(|line| parse(line, 0).0.unwrap()).collect();
        RunKeys { steps, whole: atomic, owner_rules: self.rules.clone(), ..RunKeys::default() }
    }

    fn try_run(&mut self, lines: &str, atomic: bool) -> Result<RunKeysResult, Refusal> {
        match self.state.execute(Operation::RunKeys(Box::new(self.command(lines, atomic))))? {
            Success::KeysRan(result) => Ok(*result),
            other => panic!("{other:?}"),
        }
    }

    fn run(&mut self, lines: &str) -> RunKeysResult {
        self.try_run(lines, false).unwrap()
    }

    /// Runs `lines` and returns the formatted reply of each executed command.
    fn run_and_format_replies(&mut self, lines: &str) -> Vec<String> {
        self.run(lines).answers.unwrap().iter().map(format_reply).collect()
    }

    /// Returns the key's owner, `nobody` if the key has no owner, or `gone` if it doesn't exist.
    fn owner(&self, name: &str) -> String {
        let found_key =
            redis::find(&self.state.tables, self.state.now, &acme(), 0, name.as_bytes());
        match found_key.unwrap().as_ref().and_then(|found| found.key()) {
            Some(key) => {
                key.owner.as_ref().map_or("nobody".into(), |owner| owner.subject.to_string())
            }
            None => "gone".into(),
        }
    }

    /// Revokes all of Alice's logins, and returns the position of the revocation.
    fn revoke(&mut self) -> Position {
        let revoke = RevokeWhere { matching: alice_criteria(), ..RevokeWhere::default() };
        let command =
            self.state.command("acme", Operation::RevokeWhere(Box::new(revoke)), DurationMs(0));
        self.state.apply_entry(vec![command])[0].position
    }

    /// Erases Alice's personal data completely.
    fn erase(&mut self) {
        let mut cursor = None;
        loop {
            let step =
                EraseSubject { tenant: acme(), subject: alice(), place: cursor, rows_max: 100 };
            match self.state.execute(Operation::EraseSubject(Box::new(step))).unwrap() {
                Success::SubjectErased { next: None, .. } => return,
                Success::SubjectErased { next, .. } => cursor = next,
                other => panic!("{other:?}"),
            }
        }
    }

    /// Backs up the state and restores it, which revokes the logins of all users.
    fn restore(&mut self) {
        let State { machine, tables, index, now, .. } = &mut self.state;
        let mut backup_summary = BackupSummary::default();
        let mut copy = MemTables::new();
        let now = *now;
        for (key, value) in tables.rows() {
            if let Some(value) = backup::strip(key, value).unwrap() {
                backup_summary.add(key, &value).unwrap();
                copy.put(key.to_vec(), value.to_vec());
            }
        }

        let cluster = ClusterId([1; 16]);
        let meta = machine.meta().clone();
        let release = "test".into();
        let header = BackupHeader {
            cluster,
            node: 1,
            meta,
            made_at: now,
            rows: backup_summary.rows,
            release,
            members: Vec::new(),
        };
        let base = now.0 * 1_000;
        let keep = Default::default();
        let plan = RestorePlan {
            base,
            index: LogIndex(2),
            now,
            proofs_until: now,
            keep,
            revokes_credentials: false,
            ends_outage: false,
        };
        let meta = backup::restore(&mut copy, &header, &backup_summary, &plan).unwrap();
        (*machine, *tables, *index) = (Machine::restore(&meta), copy, 2);

        // Advance the clock beyond the time of the restore. A request dated exactly at the restore
        // may have been sent to the old cluster, so it would be refused as stale.
        self.state.now = now.plus(DurationMs(100));
    }

    /// Advances the clock and runs the sweep to completion.
    fn advance_and_sweep(&mut self, time: DurationMs) {
        self.state.now = self.state.now.plus(time);

        // Advancing by more than a minute counts as a clock jump, after which sweeps remove nothing
        // for a while. In that case, keep sweeping for another 15 minutes, in steps of 30 s.
        for _ in 0..if time > DurationMs::from_secs(60) { 30 } else { 1 } {
            let sweep = || Operation::Sweep(Sweep { rows_max: 100 });
            while matches!(self.state.execute(sweep()), Ok(Success::Swept { more: true, .. })) {}
            if time > DurationMs::from_secs(60) {
                self.state.now = self.state.now.plus(DurationMs::from_secs(30));
            }
        }
    }

    fn rows(&self, kind: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let rows = self.state.tables.rows().filter(|(key, _)| inspect::kind_name(key) == kind);
        rows.map(|(key, row)| (key.to_vec(), row.to_vec())).collect()
    }

    /// Counts what a revocation matches. Returns the number of records, the number of Redis keys,
    /// and whether both numbers are exact.
    fn count(&self, matching: Criteria, scope: MatchScope) -> (u64, u64, bool) {
        let mut match_counter = MatchCounter::new(matching, scope);
        loop {
            let count =
                match_counter.count_more(&self.state.tables, self.state.now, &acme(), 3).unwrap();
            if let Some(count) = count {
                return (count.records, count.redis_keys, count.others_exact);
            }
        }
    }
}

#[test]
fn redis_key_belongs_to_the_user_named_in_its_value_after_the_last_write() {
    for (lines, owner) in [
        ("MSET t @bob s @alice", "alice"),
        ("MSETNX s @alice", "alice"),
        ("SET s @bob ; GETSET s @alice", "alice"),
        (r#"APPEND s {"id": ; APPEND s "alice"}"#, "alice"),
        (r#"SET s {"id":"carol"} ; SETRANGE s 7 alice"#, "alice"),
        ("SET t @alice ; RENAME t s", "alice"),
        ("SET s @bob ; SET t @alice ; COPY t s REPLACE", "alice"),
        ("SET s @alice ; SET s @bob NX ; EXPIRE s 900", "alice"),
        ("HSETNX s id alice ; HSETNX s id bob", "alice"),
        ("HINCRBY s id 7", "7"),
        ("HSET s data @alice ; HSET s typed @bob", "alice"),
        ("HSET s id alice ; HSET s data @bob", "alice"),
        ("SET s @alice ; SET s {}", "nobody"),
        ("HSET s id alice x 1 ; HDEL s id", "nobody"),
    ] {
        for entries in [PLAIN_RULES, PREFIX_RULES] {
            let mut batched_app = App::new(entries);
            let mut unbatched_app = App::new(entries);
            batched_app.run(lines);
            lines.split(" ; ").for_each(|line| drop(unbatched_app.run(line)));
            assert_eq!([batched_app.owner("s"), unbatched_app.owner("s")], [owner; 2], "{lines}");
        }
    }
}

#[test]
fn redis_key_keeps_its_owner_when_overwritten_with_an_unparsable_value() {
    for (login, overwrite) in [
        ("SET s @alice", "SET s compressed"),
        ("SET s @alice", r#"MSET s {"id":"bob""#),
        ("SET s @alice", "APPEND s x"),
        ("SET s @alice", r#"SET s {"id":[7]}"#),
        ("SET t @alice", "APPEND t x ; RENAME t s"),
        ("HSET s data @alice", "HSET s data compressed typed @bob"),
    ] {
        let mut app = App::new(PLAIN_RULES);
        assert_eq!(app.run(login).unreadable, 0);
        assert_eq!(
            (app.run(overwrite).unreadable, app.owner("s")),
            (1, "alice".into()),
            "{overwrite}"
        );
    }

    // If the `redis_subjects` rule has no key prefix, a key that holds only a number is treated as
    // a counter, and isn't reported as an unreadable session.
    assert_eq!(App::new(PLAIN_RULES).run("INCR s").unreadable, 0, "counters are ignored");
    assert_eq!(App::new(PREFIX_RULES).run("SET s compressed ; INCR t").unreadable, 1);
}

#[test]
fn logout_removes_only_keys_owned_solely_by_the_user() {
    let mut app = App::new(PLAIN_RULES);

    // If the `redis_subjects` rule has no key prefix, some Redis keys get no owner and so survive a
    // revocation: keys that are named like denylists or locks, lists, sets, and hashes that name
    // several users.
    let surviving_keys = ["jwt:blacklist:1", "denylist_1", "lock:order:1", "all", "list", "set"];
    app.run("MSET jwt:blacklist:1 @alice denylist_1 @alice lock:order:1 @alice");
    app.run("MSET jwtBlacklist:1 @alice revokedTokens:1 @alice userLock:1 @alice a:xDenyA @alice");
    app.run("HSET all 1 @alice ; RPUSH list @alice ; SADD set @alice");
    app.run("HSET all 2 @bob ; MSET smart-lock:sess:1 @alice clock @alice ; HSET h any @alice");

    app.revoke();
    assert_eq!(surviving_keys.map(|name| app.owner(name)), ["nobody"; 6]);
    let camel_case = ["jwtBlacklist:1", "revokedTokens:1", "userLock:1"];
    assert_eq!(camel_case.map(|name| app.owner(name)), ["nobody"; 3]);
    let removed_keys = ["smart-lock:sess:1", "clock", "h", "a:xDenyA"];
    assert_eq!(removed_keys.map(|name| app.owner(name)), ["gone"; 4]);

    // If the `redis_subjects` rules have key prefixes, only the rules determine which keys are
    // sessions. Even a key that is named like a lock can then be a session.
    let mut app = App::new(&["prefix=s id", "prefix=token: .", "prefix=h: user.id"]);
    app.run("MSET s1 @alice s:lock @alice token:1 alice other @alice ; HSET h:1 user @alice");
    app.run("HSET s2 typed @alice ; COPY s1 archive");

    app.revoke();
    assert_eq!(["other", "s2", "archive"].map(|name| app.owner(name)), ["nobody"; 3]);
    assert_eq!(["s1", "s:lock", "token:1", "h:1"].map(|name| app.owner(name)), ["gone"; 4]);
}

#[test]
fn saving_a_revoked_session_is_ignored_even_after_other_commands_on_its_key() {
    let terminations: [fn(&mut App); 3] = [|app| _ = app.revoke(), App::erase, App::restore];
    let intervening_commands =
        ["GET s", "DEL s", "HSET s seen 1", "SET s {}", "SET s @bob", "FLUSHDB"];
    for (entries, time) in
        [(PLAIN_RULES, DurationMs::from_secs(9)), (PREFIX_RULES, DurationMs(29 * DAY.0))]
    {
        for (number, end_session) in terminations.iter().enumerate() {
            for line in intervening_commands {
                let mut app = App::new(entries);
                app.run("SET s @alice EX 5 ; SET s2 @bob");
                end_session(&mut app);
                app.run(line);
                app.advance_and_sweep(time);

                let owner_before = app.owner("s");
                let is_stored =
                    line == "SET s @bob" || line == "SET s {}" && entries == PLAIN_RULES;
                assert_eq!(owner_before != "gone", is_stored, "{number}, {line}");

                // Each attempt to write Alice's ended session back is ignored, and leaves the Redis
                // key unchanged.
                for late in ["SET s @alice EX 900", "DEL t ; HSET t id alice ; RENAME t s"] {
                    let result = app.run(late);
                    let case = format!("{entries:?}, end {number}, {line}, {late}");
                    assert_eq!((result.late, app.owner("s")), (1, owner_before.clone()), "{case}");
                }

                // Bob's session survives, unless the database was flushed or a restore revoked all
                // users. The restore has index 2 in `terminations`.
                assert_eq!(app.owner("s2") == "bob", number < 2 && line != "FLUSHDB");
                app.run("SET s3 @alice");
                assert_eq!(app.owner("s3"), "alice", "she can log in again");
            }
        }
    }
}

#[test]
fn deleted_session_cannot_be_written_back_after_its_user_is_revoked() {
    let terminations: [fn(&mut App); 2] = [|app| _ = app.revoke(), App::erase];
    for logout in ["DEL s", "SET s {}", "SET s @bob", "RENAME s t", "FLUSHDB"] {
        for (entries, end_session) in [PLAIN_RULES, PREFIX_RULES].into_iter().zip(terminations) {
            let mut app = App::new(entries);
            app.run("SET s @alice");
            app.run(logout);
            app.advance_and_sweep(DurationMs(1));
            end_session(&mut app);

            assert_eq!(app.run("SET s @alice").late, 1, "{logout}");
            assert_eq!(app.run("SET s {}").late, 0, "{logout}: the browser keeps its session");

            // Alice is barred from this Redis key name only for `KEY_ENDED_REUSED`. Afterwards she
            // can store a new session under that name.
            app.advance_and_sweep(limits::KEY_ENDED_REUSED);
            app.run("SET s @alice");
            assert_eq!(app.owner("s"), "alice", "{logout}: she can log in under that name");
            assert_eq!(app.rows("redis_ended"), []);
        }
    }
}

#[test]
fn saving_a_session_that_was_revoked_right_after_a_clock_jump_is_ignored() {
    let terminations: [fn(&mut App); 3] = [
        App::erase,
        |app| _ = (app.revoke(), app.run("DEL s")),
        |app| _ = (app.run("DEL s"), app.revoke()),
    ];
    for (number, end_session) in terminations.into_iter().enumerate() {
        let mut app = App::new(PREFIX_RULES);
        app.run("SET s @alice EX 3600");
        app.state.now = app.state.now.plus(DAY);

        end_session(&mut app);
        assert_eq!(app.run("SET s @alice EX 3600").late, 1, "end {number}");
    }
}

#[test]
fn revoked_session_cannot_be_written_back_even_after_a_clock_jump() {
    let terminations: [fn(&mut App); 2] = [|app| _ = app.revoke(), App::erase];
    for (entries, end_session) in [PLAIN_RULES, PREFIX_RULES]
        .into_iter()
        .flat_map(|rules| terminations.map(|end_session| (rules, end_session)))
    {
        let mut app = App::new(entries);
        app.run("SET s @alice EX 3600");
        end_session(&mut app);

        app.state.now = app.state.now.plus(DurationMs(40 * DAY.0));
        app.run("DEL s");
        assert_eq!(app.run("SET s @alice EX 3600").late, 1, "{entries:?}");
    }
}

#[test]
fn revoked_session_stays_blocked_after_another_user_repeatedly_reuses_its_key() {
    let mut app = App::new(PREFIX_RULES);
    app.run("SET s @alice");
    app.revoke();
    for line in ["SET s @bob", "DEL s"].repeat(10) {
        app.run(line);
    }

    assert_eq!(app.run("SET s @alice").late, 1);
}

#[test]
fn with_unique_key_names_any_logout_blocks_saving_the_session_for_an_hour() {
    for logout in [
        "DEL s",
        "GETDEL s",
        "EXPIRE s 0",
        "EXPIRE s 5",
        "RENAME s s2",
        "SET s @bob ; DEL s",
        "SET s {}",
        "SET s null",
        "SET s N;",
        // At a logout, the library Passport saves the session without its user, and then deletes
        // the session.
        "SET s {} ; DEL s",
    ] {
        // Also test a session that was created before `names=unique` was added to the
        // `redis_subjects` setting.
        for entries in [UNIQUE_NAME_RULES, PREFIX_RULES] {
            let mut app = App::new(entries);
            app.run("SET s @alice");
            app.configure(UNIQUE_NAME_RULES);
            for line in logout.split(" ; ") {
                app.run(line);
            }

            app.state.now = app.state.now.plus(DurationMs::from_secs(20));
            assert_eq!(app.run("SET s @alice").late, 1, "{logout}, before the sweep");
            app.advance_and_sweep(DurationMs(limits::KEY_LOGGED_OUT.0 / 2));
            assert_eq!(app.run("SET s @alice").late, 1, "{logout}");
            assert_eq!(app.run("SET s {} ; SET s3 @alice").late, 0, "{logout}");
            app.advance_and_sweep(DurationMs(limits::KEY_LOGGED_OUT.0 / 2));
            if logout.contains("@bob") {
                // The name is free again, but the tombstone still records the switch of users.
                assert_eq!(app.run("SET s @alice").late, 0, "{logout}");
                app.advance_and_sweep(limits::KEY_ENDED_UNIQUE);
            }
            assert_eq!(app.rows("redis_ended"), [], "{logout}");
        }
    }
}

#[test]
fn late_hash_update_does_not_recreate_a_deleted_session() {
    let mut app = App::new(UNIQUE_NAME_RULES);
    app.run("HSET s id alice");
    app.run("DEL s");
    assert_eq!((app.run("HSET s seen 1").late, app.owner("s")), (1, "gone".into()));
}

#[test]
fn unique_key_name_can_be_reused_after_a_flush_user_switch_or_configuration_change() {
    for (line, entries) in
        [("FLUSHDB", UNIQUE_NAME_RULES), ("SET s @bob", UNIQUE_NAME_RULES), ("DEL s", PREFIX_RULES)]
    {
        for should_sweep in [false, true] {
            let mut app = App::new(UNIQUE_NAME_RULES);
            app.run("SET s @alice EX 5");
            app.run(line);
            app.configure(entries);

            app.state.now = app.state.now.plus(DurationMs::from_secs(6));
            if should_sweep {
                app.advance_and_sweep(DurationMs(1));
            }

            app.run("SET s @alice");
            assert_eq!(app.owner("s"), "alice", "{line}");
        }
    }
}

#[test]
fn a_user_who_is_revoked_while_impersonating_others_cannot_switch_back() {
    for is_erased in [false, true] {
        let mut app = App::new(UNIQUE_NAME_RULES);
        app.run("SET s @alice");

        // Alice impersonates twelve users in turn, all in the same session.
        for number in 0..12 {
            app.run(&format!(r#"SET s {{"id":"user{number}"}}"#));
        }

        app.advance_and_sweep(DurationMs::from_secs(2 * 60 * 60));
        if is_erased {
            // An erasure soon forgets the user, and with that the revocation.
            app.erase();
            app.advance_and_sweep(DurationMs::from_secs(30));
        } else {
            app.revoke();
            app.advance_and_sweep(DurationMs::from_secs(20 * 24 * 60 * 60));
        }
        assert_eq!(app.run("SET s @alice").late, 1);
        assert_eq!(app.owner("s"), "user11");

        app.run(r#"MSET s {"id":"user0"} s2 @alice"#);
        assert_eq!([app.owner("s"), app.owner("s2")], ["user0", "alice"]);
    }
}

#[test]
fn a_logout_of_all_users_ends_their_sessions_and_keeps_other_keys() {
    let mut app = App::new(UNIQUE_NAME_RULES);
    app.run("MSET s1 @alice s2 @bob s3 {} denied @alice");
    let revoke = RevokeWhere { all_users: true, ..RevokeWhere::default() };
    app.state.execute(Operation::RevokeWhere(Box::new(revoke))).unwrap();

    app.run("MSET s1 @alice s4 @alice");
    let owners = ["s1", "s2", "s3", "denied", "s4"].map(|name| app.owner(name));
    assert_eq!(owners, ["gone", "gone", "nobody", "nobody", "alice"]);
}

/// Creates Alice's session as a string.
const TEXT_LOGIN: &str = "SET s @alice EX 600";
/// Creates Alice's session as a hash.
const HASH_LOGIN: &str = "HSET s id alice cart 1 ; EXPIRE s 600";
/// Creates Alice's session as a hash whose user field expires after five seconds.
const EXPIRING_LOGIN: &str = "HSET s id alice cart 1 ; HEXPIRE s 5 FIELDS 1 id";

/// Creates the session `s` with `login`, suspends its user, and runs the command `line`.
///
/// Returns `ended` if the session's rows changed. Otherwise returns `refused` if the command failed
/// because of the suspension, or else `ignored`.
fn outcome_while_suspended(login: &str, line: &str, atomic: bool) -> &'static str {
    let mut app = App::new(PREFIX_RULES);
    app.run(login);
    let session_rows = [app.rows("redis_key"), app.rows("redis_page")].concat();

    // Create the source keys for commands such as `RENAME` and `SMOVE`.
    app.run("SET text {} ; RPUSH list 1 ; SADD members 1");
    let what = Suspendable::Subject(alice());
    app.state.execute(Operation::Suspend(Suspend { what, reason: None })).unwrap();

    let result = app.try_run(line, atomic).unwrap();
    let rows = [app.rows("redis_key"), app.rows("redis_page")].concat();
    let refusal = RedisReply::from(RedisError::OwnerSuspended);
    if !session_rows.iter().all(|row| rows.contains(row)) {
        "ended"
    } else if result.refused == Some(RedisError::OwnerSuspended)
        || result.answers == Some(vec![refusal])
    {
        "refused"
    } else {
        "ignored"
    }
}

#[test]
fn session_of_a_suspended_user_can_be_logged_out_but_not_otherwise_changed() {
    for (login, outcome, lines) in [
        (TEXT_LOGIN, "ended", "DEL s, GETDEL s, EXPIRE s 0, GETEX s PXAT 1, MSET s {}"),
        (TEXT_LOGIN, "ended", "SET s {}, SET s @bob, SET s {} XX, DEL s ; SETNX s {}"),
        (TEXT_LOGIN, "ended", "RENAME text s, COPY text s REPLACE"),
        (TEXT_LOGIN, "refused", "SET s {} NX, SET s @alice, SET s @alice XX, APPEND s {}"),
        (TEXT_LOGIN, "refused", "RENAME s t, RENAMENX text s, COPY text s, PEXPIRE s 1"),
        (TEXT_LOGIN, "refused", "RPOPLPUSH list s, SMOVE members s 1, SUNIONSTORE s none"),
        (TEXT_LOGIN, "ignored", "EXPIRE s 900, GETEX s EX 900, COPY none s REPLACE, COPY s t"),
        (HASH_LOGIN, "ended", "HDEL s id, HSET s id bob, HEXPIRE s 0 FIELDS 1 id"),
        (HASH_LOGIN, "refused", "HSET s seen 1, HSET s id alice, HSETNX s id bob, HDEL s cart"),
        (HASH_LOGIN, "refused", "HINCRBY s n 1, HPEXPIRE s 1 FIELDS 1 id"),
        (HASH_LOGIN, "refused", "HSET s n 1 ; HDEL s n"),
        (EXPIRING_LOGIN, "ended", "HDEL s cart id"),
        (EXPIRING_LOGIN, "ignored", "HGETEX s EX 900 FIELDS 1 id, HEXPIRE s 900 FIELDS 1 id"),
    ] {
        for line in lines.split(", ") {
            for atomic in [false, true] {
                assert_eq!(outcome_while_suspended(login, line, atomic), outcome, "{line}");
            }
        }
    }
}

#[test]
fn only_logout_commands_end_a_suspended_session() {
    // Combine every Redis write command with each of these comma-separated argument lists, and run
    // the combinations that parse.
    let arguments = "s, s 1, s 1 1, s text, text s, list s, members s 1, s 1 members, \
        list s LEFT LEFT, s BEFORE 1 1, s - +, s FIELDS 1 cart, s 1 FIELDS 1 cart, \
        s FIELDS 1 cart 2, 1 s LEFT, 1 s MIN, s none 0 1, SYNC";
    for spec in RedisCommandSpec::all().filter(|spec| spec.writes) {
        let lines = arguments.split(", ").map(|args| format!("{} {args}", spec.name));
        let lines: Vec<_> = lines.filter(|line| parse(line, 0).0.is_ok()).collect();
        assert!(!lines.is_empty(), "add arguments for {}", spec.name);

        for line in lines {
            if outcome_while_suspended(HASH_LOGIN, &line, true) == "ended" {
                // The command has ended the session of a suspended user, which only a logout may
                // do. Confirm that the command also logs Alice out when she is not suspended. Try
                // the session as a hash and as a string, because some deleting commands accept only
                // strings.
                let is_logout = [HASH_LOGIN, TEXT_LOGIN].into_iter().any(|login| {
                    let mut app = App::new(PREFIX_RULES);
                    app.run(&format!("{login} ; SET text {{}} ; RPUSH list 1 ; SADD members 1"));
                    app.run(&line);
                    app.owner("s") != "alice"
                });
                assert!(is_logout, "{line}");
            }
        }
    }
}

#[test]
fn with_unique_key_names_an_expired_user_field_cannot_be_written_back() {
    for should_sweep in [false, true] {
        let mut app = App::new(UNIQUE_NAME_RULES);
        app.run(EXPIRING_LOGIN);
        assert_eq!(app.run("HSET s cart 2").late, 0);

        app.state.now = app.state.now.plus(DurationMs::from_secs(6));
        if should_sweep {
            app.advance_and_sweep(DurationMs(1));
        }
        assert_eq!(app.run("HSET s id alice").late, 1);
        assert_eq!(app.run("HSET s cart 3").late, 0);
        assert_eq!(app.run("HSET s id alice").late, 1);
    }
}

#[test]
fn with_unique_key_names_a_revoked_session_cannot_switch_back_to_its_previous_user() {
    for line in ["GET s", "DEL s"] {
        let mut app = App::new(UNIQUE_NAME_RULES);
        app.run("SET s @bob");
        app.run("SET s @alice");
        app.revoke();
        app.run(line);

        assert_eq!(app.run("SET s @bob").late, 1, "{line}");
        assert_eq!(app.run("SET s2 @bob").late, 0, "{line}");
    }
}

#[test]
fn revoked_session_with_the_user_in_its_unique_key_cannot_be_saved_a_day_later() {
    let mut app = App::new(UNIQUE_NAME_RULES);
    app.run("SET s:alice:7f3a @alice");
    app.revoke();
    app.advance_and_sweep(DAY);
    assert_eq!(app.run("SET s:alice:7f3a @alice").late, 1);
}

#[test]
fn adopt_command_gives_an_existing_key_its_owner_and_applies_past_revocations() {
    let mut app = App::new(&[]);
    app.run("MSET s1 @alice s2 @alice s3 @bob s4 {}");
    app.revoke();
    app.configure(UNIQUE_NAME_RULES);

    // `JETON.ADOPT` gives an existing Redis key its owner. The time argument dates the session `s2`
    // after Alice's revocation, so `s2` stays active.
    app.run(&format!("JETON.ADOPT s2 {}", app.state.now.0 + 1));

    // A time that is mistakenly given in microseconds is refused.
    let now_micros = app.state.now.0 * 1_000;
    assert!(
        app.run_and_format_replies(&format!("JETON.ADOPT s1 {now_micros}"))[0]
            .contains("in the future")
    );

    // `JETON.ADOPT` with time 0 dates each session before Alice's revocation. So her session `s1`,
    // which had no owner yet, is now revoked.
    let names = ["s1", "s2", "s3", "s4", "s5"];
    for name in names {
        assert_eq!(app.run_and_format_replies(&format!("JETON.ADOPT {name} 0")), ["OK"]);
    }
    assert_eq!(names.map(|name| app.owner(name)), ["gone", "alice", "bob", "nobody", "gone"]);
}

#[test]
fn blocked_key_name_encoding_is_stable() {
    let mut app = App::new(UNIQUE_NAME_RULES);
    app.run("MSET s1 @alice s2 @bob");
    app.run("DEL s1");

    let command = app.command(ADOPT_COMMAND, false);
    let mut lines = vec![("command".to_owned(), hex::encode(&codec::encode(&command)))];
    let rows = [app.rows("redis_key"), app.rows("redis_ended")].concat();
    lines.extend(rows.iter().map(|(key, row)| (hex::encode(key), hex::encode(row))));

    let golden_lines = golden("closed-names-1.txt", &lines);
    let bytes = hex::decode(&golden_lines[0].1).unwrap();
    assert_eq!(codec::decode::<RunKeys>(&bytes, 1_000).unwrap(), command);
}

#[test]
fn deleted_session_key_of_an_active_user_can_be_reused() {
    let mut app = App::new(PREFIX_RULES);
    app.revoke();
    for line in ["SET s @alice", "DEL s", "SET s @alice"] {
        assert_eq!(app.run(line).late, 0);
    }
    assert_eq!(app.owner("s"), "alice");
}

#[test]
fn late_save_without_a_user_does_not_restore_the_session() {
    for late in ["HSET s cart 1", "SET s compressed"] {
        let mut app = App::new(PLAIN_RULES);
        app.run("HSET s id alice");
        app.erase();
        assert_eq!((app.run(late).late, app.owner("s")), (1, "gone".into()), "{late}");
    }
}

#[test]
fn anonymous_session_can_reuse_a_revoked_key_after_a_delay() {
    let mut app = App::new(PREFIX_RULES);
    app.run("SET s @alice");
    app.revoke();
    assert_eq!((app.run("SET s {}").late, app.owner("s")), (1, "gone".into()));
    app.advance_and_sweep(DurationMs::from_secs(11));
    assert_eq!((app.run("SET s {}").late, app.owner("s")), (0, "nobody".into()));
}

#[test]
fn redis_key_stays_blocked_for_each_of_its_revoked_users() {
    let mut app = App::new(PREFIX_RULES);
    for session in ["@alice", "@bob"] {
        app.run(&format!("SET s {session}"));
        app.state.execute(Operation::RevokeWhere(Box::default())).unwrap();
        app.run("DEL s");
    }
    assert_eq!([app.run("SET s @alice").late, app.run("SET s @bob").late], [1, 1]);
}

#[test]
fn redis_key_with_a_reusable_name_is_writable_ten_seconds_after_its_user_is_erased() {
    let reusable_name_rules: &[&str] = &["prefix=s names=reused id"];
    for (old_rules, new_rules, name) in [
        (PLAIN_RULES, PLAIN_RULES, "s"),
        (reusable_name_rules, reusable_name_rules, "s"),
        (PREFIX_RULES, reusable_name_rules, "s"),
        (PREFIX_RULES, PREFIX_RULES, "s:alice:web"),
    ] {
        let mut app = App::new(old_rules);
        app.run(&format!("SET {name} @alice"));
        app.erase();

        app.configure(new_rules);
        app.advance_and_sweep(limits::KEY_ENDED_REUSED);
        app.run(&format!("SET {name} @alice"));
        assert_eq!(app.owner(name), "alice", "{old_rules:?}, {new_rules:?}");
    }
}

#[test]
fn erasure_tombstone_has_no_personal_data_and_eventually_expires() {
    let mut app = App::new(PREFIX_RULES);
    app.run("SET secret @alice");
    app.erase();
    app.run("SET secret @alice");
    app.advance_and_sweep(DurationMs(20 * DAY.0));

    let report = owner::report(&app.state.tables, app.state.now, &acme(), 0, b"secret", &app.rules);
    assert_eq!(report.unwrap(), OwnerReport::Ended);
    assert_eq!((app.rows("cutoff").len(), app.rows("redis_ended").len()), (0, 1));
    for (key, row) in app.state.tables.rows() {
        let bytes = String::from_utf8_lossy(&[&key[..], &row[..]].concat()).into_owned();
        assert!(!bytes.contains("alice") && !bytes.contains("secret"), "{bytes}");
    }

    app.advance_and_sweep(DurationMs(10 * DAY.0));
    assert_eq!(app.rows("redis_ended"), []);
}

#[test]
fn write_for_a_revoked_or_suspended_user_fails_without_affecting_other_commands() {
    let mut app = App::new(PLAIN_RULES);
    app.run("SET s @alice");
    app.revoke();

    // Conditional writes to the revoked session get an error.
    let revoked_error_reply = [RedisError::OwnerRevoked.to_string()];
    for line in ["SET s @alice NX", "SETNX s @alice", "MSETNX t 1 s @alice", "HSETNX s id alice"] {
        assert_eq!(app.run_and_format_replies(line), revoked_error_reply, "{line}");
    }

    // Writing the session of a suspended user fails. A batch of Redis commands is executed only up
    // to the command before that write.
    app.run("SET old @alice");
    let what = Suspendable::Subject(alice());
    app.state.execute(Operation::Suspend(Suspend { what, reason: None })).unwrap();
    let suspended_error_reply = [RedisError::OwnerSuspended.to_string()];
    assert_eq!(app.run_and_format_replies("SET a @bob ; SET t @alice NX ; SET b 1"), ["OK"]);
    assert_eq!(app.run_and_format_replies("SET t @alice NX ; SET b 1"), suspended_error_reply);
    assert_eq!(app.run_and_format_replies("SET old compressed"), suspended_error_reply);

    // An atomic batch is refused as a whole.
    let atomic_result = app.try_run("SET b 1 ; SET t @alice", true).unwrap();
    assert_eq!(atomic_result.refused, Some(RedisError::OwnerSuspended));
    assert_eq!(["a", "b", "t"].map(|name| app.owner(name)), ["bob", "gone", "gone"]);
}

#[test]
fn parsing_a_session_to_find_its_user_counts_against_the_request_budget() {
    // Each of the 40 `redis_subjects` rules parses the stored value separately. That work exceeds
    // the request's budget for a value of 250 kB.
    let mut app = App::new(&["id"; 40]);
    assert_eq!(app.run_and_format_replies("SET a 1 ; SET s x*250000"), ["OK"]);
    assert_eq!(app.run_and_format_replies("SET s x*250000"), [RedisError::TooCostly.to_string()]);
    assert!(matches!(app.try_run("SET s x*250000", true), Err(Refusal::LimitReached { .. })));
    assert_eq!(app.owner("s"), "gone");
}

#[test]
fn count_of_revocation_matches_includes_active_records_and_redis_keys() {
    let mut app = App::new(PLAIN_RULES);

    // Flushed, expired and unowned keys must not be counted.
    app.run("SET flushed @alice");
    app.run("FLUSHDB");
    app.run("SET expired @alice EX 1 ; SET other @bob ; SET counter 1");
    for number in 0..20 {
        app.run(&format!("SET s{number} @alice"));
    }
    for (number, subject, client) in [(1, "alice", "web"), (2, "alice", "tv"), (3, "bob", "web")] {
        let subject = SubjectId::new(subject).ok();
        let client = ClientId::new(client).ok();
        let roots = RecordRoots { subject, client, ..RecordRoots::default() };
        app.state.execute(crate::erasure::record(number, "value", roots)).unwrap();
    }

    app.state.now = app.state.now.plus(DurationMs::from_secs(2));
    let dry_run = || MatchScope::Proposed(Except::default());
    assert_eq!(app.count(alice_criteria(), dry_run()), (2, 20, true));
    assert_eq!(app.count(Criteria::default(), dry_run()), (3, 21, true));
    let web_client_criteria = Criteria { client: ClientId::new("web").ok(), ..Criteria::default() };
    assert_eq!(app.count(web_client_criteria, dry_run()), (2, 0, true));
    assert_eq!(
        app.count(Criteria { region: Some("eu".into()), ..alice_criteria() }, dry_run()),
        (0, 0, true)
    );

    let position = app.revoke();
    assert_eq!(app.count(alice_criteria(), MatchScope::Applied(position)), (2, 20, true));
    assert_eq!(app.count(alice_criteria(), dry_run()), (0, 0, true));
}

#[test]
fn encodings_related_to_redis_key_ownership_are_stable() {
    let mut app = App::new(PREFIX_RULES);
    app.run("SET s1 @alice ; SET s2 @bob");
    app.erase();
    let command = app.command("SET s1 @alice ; SET s3 compressed", false);
    let result = app.run("SET s1 @alice ; SET s3 compressed");

    let mut lines = vec![
        ("command".to_owned(), hex::encode(&codec::encode(&command))),
        ("reply".to_owned(), hex::encode(&codec::encode(&result))),
    ];
    let rows = [app.rows("redis_key"), app.rows("redis_ended")].concat();
    lines.extend(rows.iter().map(|(key, row)| (hex::encode(key), hex::encode(row))));

    let golden_lines = golden("key-owners-1.txt", &lines);
    let bytes = |line: usize| hex::decode(&golden_lines[line].1).unwrap();
    assert_eq!(codec::decode::<RunKeys>(&bytes(0), 1_000).unwrap(), command);
    assert_eq!(codec::decode::<RunKeysResult>(&bytes(1), 1_000).unwrap(), result);
    for (key, row) in &golden_lines[2..] {
        let json = inspect::json(&hex::decode(key).unwrap(), &hex::decode(row).unwrap().into());
        assert!(!json.contains("damaged"), "{json}");
    }
}

#[test]
fn session_stored_in_several_rows_is_size_limited_and_erased_with_its_user() {
    let extra_fields = String::from_iter((0..300).map(|index| format!(" f{index} v")));
    let name = "s".repeat(9_000);
    for (rules, field) in [(PREFIX_RULES, "id alice"), (&["id"], "any @alice")] {
        let mut app = App::new(rules);
        app.run(&format!("HSET {name} {field}{extra_fields}"));
        app.run(&format!("HSETEX {name} EX 100 FIELDS 1 more 1"));
        assert!(
            app.run_and_format_replies(&format!("HSET {name} large x*260000"))[0]
                .contains("has at most")
        );
        assert_eq!(app.owner(&name), "alice");

        app.erase();
        assert_eq!(app.run(&format!("HSET {name} {field}{extra_fields}")).late, 1);
        assert_eq!([app.rows("redis_key"), app.rows("redis_page")].concat(), []);
    }
}

#[test]
fn batch_that_renames_a_large_list_and_saves_a_revoked_session_is_refused() {
    let mut app = App::new(PREFIX_RULES);
    app.run("SET s1 @alice");
    app.revoke();

    // The list is large enough to be stored in separate rows, called pages. A `SET` of a revoked
    // session is normally ignored. Here that would leave both `s1` and `other` pointing to the same
    // pages, so the whole batch is refused instead.
    app.run("RPUSH s1 x*20000");
    let result = app.try_run("RENAME s1 other ; SET s1 @alice", true).unwrap();
    assert_eq!(result.refused, Some(RedisError::OwnerRevoked));
}

#[test]
fn hash_above_the_session_size_limit_cannot_be_renamed_to_a_session_key() {
    let mut app = App::new(PREFIX_RULES);
    app.run("HSET large id alice a x*200000 b x*200000");
    assert!(app.run_and_format_replies("RENAME large s")[0].contains("has at most"));
    assert_eq!([app.owner("large"), app.owner("s")], ["nobody", "gone"]);
}
