/*
 * Local checks, and the revocations that wait for them.
 *
 * Invariant: a node that checks a token from its own rows has applied every revocation whose
 * response has been sent.
 *
 * Two nodes are observed: the checker makes local checks, and the revoker responds to revocations.
 * Either may lag and restart. The model builds on what promises.pml shows: all nodes apply one log,
 * and a round's index covers every entry that any node had applied when the round was sent. Even a
 * removed checker may still complete rounds.
 *
 * Time passes in ticks. The checker's clock may miss one tick in any TIMEOUT consecutive ticks.
 *
 * Left out: expiry, the kinds of records, and a member that joins.
 *
 * Each macro WITHOUT_… removes one rule, and must break the invariant.
 */

#ifndef ENTRIES
#define ENTRIES 3
#endif

/* LOCAL_CHECK_WINDOW, in ticks. */
#define WINDOW 2

/*
 * A revocation waits longer than the window, because the checker's clock may be slow.
 * Code: propagation_timeout in crates/raft/src/read/local_checks/revocation_wait.rs
 */
#ifdef WITHOUT_DRIFT_MARGIN
#define TIMEOUT WINDOW
#else
#define TIMEOUT (WINDOW + 1)
#endif

#define max(a, b) ((a) > (b) -> (a) : (b))
#define count_down(timer) timer = (timer > 0 -> timer - 1 : 0)

/* The entries that any node has applied. Indexes begin at 1. */
byte length;
byte is_revocation[ENTRIES + 1];
/* The state after each entry: the setting, its last change, and whether the checker is removed. */
byte is_on[ENTRIES + 1] = 1;
byte changed[ENTRIES + 1];
byte is_removed[ENTRIES + 1];
/* The newest revocation whose response has been sent. */
byte acknowledged;

byte checker_applied;
/* The highest index that the checker has ever applied. A late message may still report it. */
byte checker_reported;
/* The checker's timers hold the ticks that are left, by its own clock. */
byte window_timer;
bit has_round;
byte round_index, round_timer;
/* The ticks until the checker's clock may miss another one. */
byte drift_timer;

byte revoker_applied;
/* The ticks for which a change of the setting, or a removal, still counts as recent. */
byte change_timer, removal_timer;
/* The revocation that waits, the position that it waits for, and the ticks until its timeout. */
byte revocation, awaited, wait_timer;
/* The position that the members are asked about, and what the query still waits for. */
byte queried, member_timer, removed_timer;
/* No node makes a local check from a state before this position. */
byte visible;

inline append_entry() {
  length++;
  is_on[length] = is_on[length - 1];
  changed[length] = changed[length - 1];
  is_removed[length] = is_removed[length - 1]
}

active proctype log() {
end:
  do
  :: d_step { length < ENTRIES -> append_entry(); is_revocation[length] = 1 }
  :: d_step { length < ENTRIES -> append_entry(); is_on[length] = !is_on[length]; changed[length] = length }
  :: d_step { length < ENTRIES && !is_removed[length] -> append_entry(); is_removed[length] = 1 }
  od
}

/*
 * The window opens only once the checker has applied the round's index.
 * Code: confirm_and_wait_applied in crates/raft/src/read.rs
 */
#ifdef WITHOUT_APPLYING
#define is_round_applied true
#else
#define is_round_applied (checker_applied >= round_index)
#endif

/*
 * The window counts from the time at which the round was sent.
 * Code: renew_local_check_window in crates/raft/src/read/local_checks.rs
 */
#ifdef WITHOUT_SEND_TIME
#define new_window WINDOW
#else
#define new_window round_timer
#endif

/*
 * A node checks locally only while its own state has the setting on.
 * Code: local_read_point in crates/raft/src/read/local_checks.rs
 */
#ifdef WITHOUT_SETTING
#define setting_allows true
#else
#define setting_allows is_on[checker_applied]
#endif

/*
 * A node stops checking locally when it applies its own removal.
 * Code: is_member in crates/raft/src/read/local_checks.rs
 */
#ifdef WITHOUT_MEMBERSHIP
#define is_member true
#else
#define is_member (!is_removed[checker_applied])
#endif

inline end_round() { has_round = 0; round_index = 0; round_timer = 0 }

active proctype checker() {
end:
  do
  :: d_step {
       checker_applied < length ->
       checker_applied++; checker_reported = max(checker_reported, checker_applied)
     }
  :: d_step { !has_round -> has_round = 1; round_index = length; round_timer = WINDOW }
  :: d_step { has_round && is_round_applied -> window_timer = max(window_timer, new_window); end_round() }
  /* The round is lost. */
  :: d_step { has_round -> end_round() }
  :: d_step { window_timer > 0 && setting_allows && is_member -> assert(checker_applied >= acknowledged) }
  /* The checker restarts. */
  :: d_step { checker_applied = 0; window_timer = 0; end_round() }
  od
}

/*
 * After a recent change of the setting, a revocation waits until all nodes have applied the change.
 * Code: position_to_await in crates/raft/src/read/local_checks/revocation_wait.rs
 */
#ifdef WITHOUT_WAIT_FOR_SETTING
#define recent_change 0
#else
#define recent_change (change_timer > 0 -> changed[revoker_applied] : 0)
#endif

/*
 * A query lasts until the window of a recently removed member has passed.
 * Code: query_members in crates/raft/src/read/local_checks/revocation_wait.rs
 */
#ifdef WITHOUT_WAIT_FOR_REMOVED
#define recent_removal 0
#else
#define recent_removal removal_timer
#endif

inline end_wait() { revocation = 0; awaited = 0; wait_timer = 0 }
inline end_query() { queried = 0; member_timer = 0; removed_timer = 0 }

active proctype revoker() {
end:
  do
  :: d_step {
       revoker_applied < length ->
       revoker_applied++;
       change_timer = (changed[revoker_applied] == revoker_applied -> TIMEOUT : change_timer);
       removal_timer =
         (is_removed[revoker_applied] && !is_removed[revoker_applied - 1] -> TIMEOUT : removal_timer)
     }
  /*
   * Only a node that has applied a revocation decides on its wait, perhaps after later entries.
   * Code: position_awaited_by in crates/raft/src/read/local_checks/revocation_wait.rs
   */
  :: atomic {
       revocation == 0 && revoker_applied > 0 ->
       select (revocation : 1 .. revoker_applied);
       if
       :: is_revocation[revocation] ->
          awaited = max((is_on[revoker_applied] -> revocation : 0), recent_change);
          wait_timer = TIMEOUT
       :: else -> revocation = 0
       fi
     }
  /*
   * The response is sent once the position is visible, or after the timeout.
   * Code: wait_until_visible in crates/raft/src/read/local_checks/revocation_wait.rs
   */
  :: d_step {
       revocation > 0 && (visible >= awaited || wait_timer == 0) ->
       acknowledged = max(acknowledged, revocation); end_wait()
     }
  /* The caller gives up. Its query goes on. */
  :: d_step { revocation > 0 -> end_wait() }
  /*
   * Each member must confirm that it has applied the position, or is waited for until the timeout.
   * Code: query_members in crates/raft/src/read/local_checks/revocation_wait.rs
   */
  :: d_step {
       queried == 0 && awaited > visible ->
       queried = awaited;
       member_timer = (is_removed[revoker_applied] -> 0 : TIMEOUT);
       removed_timer = recent_removal
     }
  :: d_step {
       queried > 0 && (member_timer == 0 || checker_reported >= queried) && removed_timer == 0 ->
       visible = queried; end_query()
     }
  /*
   * A node that restarts from a snapshot treats the setting and the members as just changed.
   * Code: publish_checks in crates/raft/src/store/applier.rs
   * Code: publish_members in crates/raft/src/store/applier.rs
   */
  :: d_step {
       revoker_applied = length; visible = 0; end_wait(); end_query();
#ifdef WITHOUT_WAIT_AFTER_RESTART
       change_timer = 0; removal_timer = 0
#else
       change_timer = (changed[length] > 0 -> TIMEOUT : 0); removal_timer = TIMEOUT
#endif
     }
  od
}

/*
 * The window is measured by a clock that goes on while the machine is suspended.
 * Code: renew_local_check_window in crates/raft/src/read/local_checks.rs
 */
#ifdef WITHOUT_UPTIME
#define may_miss_tick true
#else
#define may_miss_tick (drift_timer == 0)
#endif

inline tick_revoker() {
  count_down(change_timer); count_down(removal_timer); count_down(wait_timer);
  count_down(member_timer); count_down(removed_timer)
}

active proctype time() {
end:
  do
  :: d_step { tick_revoker(); count_down(window_timer); count_down(round_timer); count_down(drift_timer) }
  :: d_step { may_miss_tick -> tick_revoker(); drift_timer = WINDOW }
  od
}
