//! What a wrong clock leaves behind once it was set back: nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use jeton_core::inspect;

use crate::story::Story;
use crate::story::store::{Memory, Store as _};

const BEFORE: &str = "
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

/// Things that happen while the clock is wrong, to what is older and to what is new.
const MEANWHILE: &str = "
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

/// The rows after all that, without those that only record the past, such as replies.
fn rows(jump: &str, end: &str) -> BTreeMap<Bytes, Bytes> {
    let mut story = Story::over(Memory::default());
    for line in BEFORE.lines().chain([jump]).chain(MEANWHILE.lines()).chain([end]) {
        if !line.is_empty() {
            story.execute(line);
        }
    }
    let rows = story.store().rows().into_iter();
    rows.filter(|(key, _)| !matches!(inspect::kind_name(key), "reply" | "clock_jump")).collect()
}

#[test]
fn after_it_was_set_back_the_state_is_as_if_the_clock_had_been_right() {
    let right = rows("clock +0s", "digest");
    for jump in ["clock +2h", "clock +2d", "clock +20d"] {
        let wrong = rows(jump, "back +0s");
        for (key, value) in &right {
            let line = inspect::json(key, value);
            let other = wrong.get(key).map(|value| inspect::json(key, value));
            assert_eq!(other, Some(line), "after {jump}");
        }
        assert_eq!(right.len(), wrong.len(), "after {jump}");
    }
}
