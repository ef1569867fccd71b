//! Tests that a clock jump leaves no trace in the state after the clock is set back.

use std::collections::BTreeMap;

use bytes::Bytes;
use jeton_core::ids::{KeyDigest, Position, RecordKind, TenantId};
use jeton_core::redis::{self, Draft, FoundKey, KeySource, PagesOrigin};
use jeton_core::tables::TablesError;
use jeton_core::tables::digest::row_digest;
use jeton_core::{inspect, read};

use crate::story::store::{Memory, Store as _};
use crate::story::{self, Story};

/// Commands that create families, a session and records while the clock is still correct.
const BEFORE_JUMP: &str = "
tenant acme
level 8
create old
create older opaque=yes
create cut subject=carol
session s subject=alice
create bound session=s
put k/kept value=x lifetime=90d
put k/spent value=x lifetime=90d
rotate old.0
clock +50s
digest";

/// The commands that run while the clock is ahead. They change existing data and also create new
/// data.
const DURING_JUMP: &str = "
rotate old.1 id=again
rotate older.0
touch old.2
create new
create brief lifetime=3s
create loose opaque=yes idle=1h
clock +10s
rotate new.0
rotate loose.0
touch-session s
session t subject=alice lifetime=1h
create other session=t
create third session=s client=tv
end t
put k/new value=x lifetime=1m
put k/kept value=y lifetime=1m
put k/other value=x
consume k/spent
cut subject=carol
cut ip=10.0.0.0/8
reauthenticate dave
suspend subject=erin
revoke brief
issuer https://id.example ahead=1h
stream rp
clock +10s
rotate old.2";

/// Commands that write rows whose times `SetClockBack` corrects only from level 13 on. The first
/// script runs before the clock jumps, and the second while the clock is ahead.
const LEVEL_13_SCRIPTS: [&str; 2] = [
    "
level 13
put session/of-seven-letters lifetime=90d
put k/value lifetime=90d
put k/absolute lifetime=90d
put k/capped idle=60d lifetime=76d
put k/changed idle=30d lifetime=90d
put k/extended idle=30d lifetime=90d
create root lifetime=90d",
    "
change k/value value=y
change k/absolute ends=+80d
change k/capped value=y
change k/changed value=y
change k/extended lifetime=1h
put k/dated ends=+70d
put k/dated-idle ends=+70d idle=1h
put k/twice lifetime=1h
change k/twice value=y
create child parent=root
create grandchild parent=child
redis owner=a:alice SET a 1
redis SET b 1 EX 100
cut subject=frank
cut subject=frank",
];

/// Runs the scripts around the command `jump`, and then `last_command`. Returns the resulting rows,
/// except for cached replies and recorded clock jumps.
fn rows_after_scripts(
    [extra_before, extra_during]: [&str; 2],
    jump: &str,
    last_command: &str,
) -> BTreeMap<Bytes, Bytes> {
    let mut story = Story::over(Memory::default());
    let scripts = [BEFORE_JUMP, extra_before, jump, DURING_JUMP, extra_during, last_command];
    for line in scripts.into_iter().flat_map(str::lines) {
        if !line.is_empty() {
            story.execute(line);
        }
    }

    let rows = story.store().rows().into_iter();
    rows.filter(|(key, _)| !matches!(inspect::kind_name(key), "reply" | "clock_jump")).collect()
}

#[test]
fn setting_the_clock_back_undoes_a_jump() {
    assert_jump_leaves_no_trace(["", ""]);
    assert_jump_leaves_no_trace(LEVEL_13_SCRIPTS);
}

/// Asserts that a run in which the clock jumps and is set back ends with the same rows as a run
/// without a jump.
fn assert_jump_leaves_no_trace(extra_scripts: [&str; 2]) {
    // The run without a jump ends with the harmless command `digest` instead of setting the clock
    // back, so that both runs have the same number of log entries.
    let expected = rows_after_scripts(extra_scripts, "clock +0s", "digest");

    for jump in ["clock +2h", "clock +2d", "clock +20d"] {
        let actual = rows_after_scripts(extra_scripts, jump, "back +0s");
        for (key, value) in &expected {
            let expected_json = inspect::json(key, value);
            let actual_json = actual.get(key).map(|value| inspect::json(key, value));
            assert_eq!(actual_json, Some(expected_json), "after {jump}");
        }
        assert_eq!(expected.len(), actual.len(), "after {jump}");
    }
}

/// Below level 13, setting the clock back moves the entries of some records in the expiry index.
/// After an upgrade, the sweep must still remove such a record, and only once it has expired.
#[test]
fn record_rescheduled_by_an_older_release_is_swept_on_time() {
    let mut story = Story::over(Memory::default());
    let mut run_and_count_records = |lines: &str| {
        for line in lines.split(", ") {
            story.execute(line);
        }
        story.store().rows().iter().filter(|(key, _)| inspect::kind_name(key) == "record").count()
    };

    run_and_count_records("tenant acme, level 12, put session/a lifetime=30d, clock +50s, digest");
    run_and_count_records("clock +5d, digest, back +0s, level 13");

    // The record has a lifetime of 30 days, so it exists after 28 days and is gone after 33.
    assert_eq!(run_and_count_records("clock +28d, digest, run 11, sweep 1000"), 1);
    assert_eq!(run_and_count_records("clock +5d, digest, run 11, sweep 1000"), 0);
}

/// Reads the Redis keys of a story in the way that a Lua script on a node does.
struct StoryKeySource<'a>(&'a Memory, &'a TenantId);

impl KeySource for StoryKeySource<'_> {
    fn find(&self, name: &[u8]) -> Result<Option<FoundKey>, TablesError> {
        Ok(redis::find(self.0, self.0.meta().clock, self.1, 0, name).unwrap())
    }

    fn page(&self, origin: &PagesOrigin, number: u64) -> Result<Option<Bytes>, TablesError> {
        redis::find_page(self.0, self.1, 0, origin, number)
    }
}

/// A node reads a record or Redis key before it proposes a deletion, and proposes nothing if it is
/// absent. That read must find data that only a clock jump has expired. Otherwise the deletion is
/// lost, and the data returns when the clock is set back.
#[test]
fn records_and_keys_expired_by_a_clock_jump_can_still_be_deleted() {
    let mut story = Story::over(Memory::default());
    let setup = ["tenant acme", "level 13", "put at/t lifetime=1h", "redis SET s 1 EX 100"];
    for line in setup.into_iter().chain(["clock +40d", "digest"]) {
        story.execute(line);
    }

    // An ordinary read treats the record as expired, but the read before a deletion does not.
    let rows = story.store();
    let now = story.store().meta().clock;
    let tenant = TenantId::new("acme").unwrap();
    let kind = RecordKind::new("at").unwrap();
    let key = KeyDigest(row_digest(b"story", b"t").to_be_bytes());
    assert!(read::record(rows, now, &tenant, &kind, &key).is_err());
    assert!(!read::record_to_delete(rows, now, &tenant, &kind, &key).unwrap().expired);

    // A Lua script that deletes the Redis key also has a change to propose.
    let mut script = Draft::new(StoryKeySource(rows, &tenant), now, Position::default());
    script.run(&story::redis::parse("DEL s", 0).0.unwrap()).unwrap();
    assert!(!script.is_unchanged());
}
