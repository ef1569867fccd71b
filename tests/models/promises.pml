/*
 * Raft with two additions: a follower commits an entry by its leader's promise, and a follower
 * counts the votes for its own read.
 *
 * Invariants:
 * - All nodes apply the same entries.
 * - A read sees every entry that any node had applied when the read began.
 *
 * Messages may be late, lost, repeated and reordered. So a step may use whatever was once true of
 * a sender, and each term keeps all that its leader ever had. Elections have no timers: any node
 * may stand at any moment. One reader is observed, and every entry conflicts with its reads.
 *
 * Left out: changes of members, learners, snapshots, and damaged disks.
 *
 * Each macro WITHOUT_… removes one rule, and must break an invariant.
 */

#ifndef VOTERS
#define VOTERS 3
#endif
#ifndef TERMS
#define TERMS 2
#endif
#ifndef ENTRIES
#define ENTRIES 2
#endif
/* The node that reads. Node 0 is the first leader, and VOTERS means that no node reads. */
#ifndef READER
#define READER 1
#endif
#define NOBODY VOTERS

/* Sets of nodes are bit masks. */
#define only(node) (1 << (node))
#define size(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4))
#define is_majority(set) (2 * size(set) > VOTERS)
#define max(a, b) ((a) > (b) -> (a) : (b))

/* An entry is represented by its term. Indexes begin at 1. */
typedef Log {
  byte length;
  byte term[ENTRIES + 1]
}

typedef Term {
  byte candidate = NOBODY;
  /* The number of votes that the candidate still needs. */
  byte missing_votes = VOTERS / 2;
  bit has_begun;
  /* All entries that the leader ever had. */
  Log log;
  /* For each index, the nodes that have synced the log up to it in this term. */
  byte synced[ENTRIES + 1];
  byte newest_promise;
  byte commit
}

Term terms[TERMS + 1];
Log logs[VOTERS];
/* The term of each node's persisted vote. */
byte vote[VOTERS];
byte leads[VOTERS];
/* The longest log that any node has applied. */
Log chosen;

byte reader_applied;
/* The reader's round. Its term is 0 while there is none. */
byte round_term, round_index, round_votes;
bit has_index;
/* The number of entries that the read must see. */
byte round_floor;

hidden byte k;

#define last_term(log) log.term[log.length]
#define has_entry(n, t, i) \
  (i <= logs[n].length && i <= terms[t].log.length && logs[n].term[i] == terms[t].log.term[i])
#define has_synced(n, t, i) (terms[t].synced[i] & only(n))
#define is_leader(n, t) (leads[n] && vote[n] == t)

inline truncate(n, new_length) {
  do
  :: logs[n].length > new_length -> last_term(logs[n]) = 0; logs[n].length--
  :: else -> break
  od;
  skip
}

inline record_sync(n, t, i) {
  for (k : 1 .. i) { terms[t].synced[k] = terms[t].synced[k] | only(n) }
  skip
}

/* Applies the log of term t up to i, and responds to the callers. */
inline apply(n, t, i) {
  for (k : 1 .. i) {
    assert(k > chosen.length || chosen.term[k] == terms[t].log.term[k]);
    chosen.term[k] = terms[t].log.term[k]
  }
  chosen.length = max(chosen.length, i);
  reader_applied = (n == READER -> max(reader_applied, i) : reader_applied)
}

/* Once a majority has confirmed the leader, it doesn't matter which one. */
inline count_vote(n) {
  round_votes = round_votes | only(n);
  round_votes = (is_majority(round_votes) -> only(VOTERS) - 1 : round_votes)
}

inline end_round() {
  round_term = 0; round_index = 0; round_votes = 0; has_index = 0; round_floor = 0
}

/* Plain Raft, as openraft implements it: node n takes part in the election of term t. */
proctype election(byte n; byte t) {
end:
  do
  :: d_step {
       terms[t].candidate == NOBODY && terms[t - 1].candidate != NOBODY && vote[n] < t ->
       for (k : 1 .. ENTRIES) { terms[t].log.term[k] = logs[n].term[k] }
       terms[t].log.length = logs[n].length;
       terms[t].candidate = n; vote[n] = t; leads[n] = 0
     }
  :: d_step {
       terms[t].candidate != NOBODY && terms[t].missing_votes > 0 && vote[n] < t &&
       (last_term(terms[t].log) > last_term(logs[n]) ||
        last_term(terms[t].log) == last_term(logs[n]) && terms[t].log.length >= logs[n].length) ->
       terms[t].missing_votes--; vote[n] = t; leads[n] = 0
     }
  :: d_step {
       terms[t].candidate == n && vote[n] == t && terms[t].missing_votes == 0 && !terms[t].has_begun ->
       terms[t].has_begun = 1; leads[n] = 1
     }
  od
}

/* Plain Raft: node n handles the entry i of term t. A leader replicates before its own fsync. */
proctype replication(byte n; byte t; byte i) {
end:
  do
  /* The leader appends the entry. */
  :: d_step {
       is_leader(n, t) && logs[n].length == i - 1 ->
       logs[n].length = i; logs[n].term[i] = t; terms[t].log.length = i; terms[t].log.term[i] = t
     }
  :: d_step { is_leader(n, t) && i <= logs[n].length && !has_synced(n, t, i) -> record_sync(n, t, i) }
  /* The leader loses power, and the entries from i on, which it has not synced. */
  :: d_step {
       is_leader(n, t) && logs[n].term[i] == t && !has_synced(n, t, i) ->
       truncate(n, i - 1); leads[n] = 0;
       if
       :: n == READER -> reader_applied = 0; end_round()
       :: else
       fi
     }
  /* A follower receives and syncs the log up to the entry. */
  :: d_step {
       terms[t].has_begun && terms[t].candidate != n && vote[n] <= t &&
       i <= terms[t].log.length && !has_synced(n, t, i) ->
       vote[n] = t; leads[n] = 0;
       for (k : 1 .. i) {
         if
         :: has_entry(n, t, k)
         :: else -> truncate(n, k - 1); logs[n].length = k; logs[n].term[k] = terms[t].log.term[k]
         fi
       }
       record_sync(n, t, i)
     }
  :: d_step {
       is_leader(n, t) && terms[t].commit < i && logs[n].term[i] == t &&
       is_majority(terms[t].synced[i]) ->
       terms[t].commit = i
     }
  :: d_step { i <= terms[t].commit && has_entry(n, t, i) -> apply(n, t, i) }
  od
}

/*
 * The leader promises only an entry of its own term.
 * Code: newest_entry_to_promise in crates/raft/src/replica/promises.rs
 */
#ifdef WITHOUT_OWN_TERM
#define is_promisable(t, i) (i <= terms[t].log.length)
#else
#define is_promisable(t, i) (terms[t].log.term[i] == t)
#endif

/*
 * The leader promises an entry only if the follower's copy completes a majority.
 * Code: newest_entry_to_promise in crates/raft/src/replica/promises.rs
 */
#ifdef WITHOUT_MAJORITY
#define completes_majority(n, t, i) is_majority(terms[t].synced[i] | only(n) | only(terms[t].candidate))
#else
#define completes_majority(n, t, i) is_majority(terms[t].synced[i] | only(n))
#endif

/*
 * The follower commits a promised entry only after it has synced the entry under that leader.
 * Code: commit_promised in crates/raft/src/replica/promises.rs
 */
#ifdef WITHOUT_OWN_SYNC
#define may_commit(n, t, i) true
#else
#define may_commit(n, t, i) has_synced(n, t, i)
#endif

#define may_promise(n, t, i) \
  (terms[t].candidate != n && is_promisable(t, i) && completes_majority(n, t, i))

/* The leader of term t promises the entry i to the follower n. */
proctype promise(byte n; byte t; byte i) {
end:
  do
  /*
   * The leader records a promise before it sends the promise.
   * Code: promises_to in crates/raft/src/replica/promises.rs
   */
  :: d_step {
       terms[t].has_begun && is_leader(terms[t].candidate, t) && terms[t].commit < i &&
       may_promise(n, t, i) ->
       terms[t].newest_promise = max(terms[t].newest_promise, i)
     }
  /* To save states, the follower may use any recorded promise that could have been made to it. */
  :: d_step { i <= terms[t].newest_promise && may_promise(n, t, i) && may_commit(n, t, i) -> apply(n, t, i) }
  od
}

/*
 * Until a leader has committed an entry of its own term, its read index is its last entry.
 * Code: from_raft_state in crates/raft/src/replica/quorum.rs
 */
#ifdef WITHOUT_WHOLE_LOG
#define raft_index(t) terms[t].commit
#else
#define raft_index(t) (terms[t].commit > 0 -> terms[t].commit : terms[t].log.length)
#endif

/*
 * The read index covers all promised entries.
 * Code: leader_state in crates/raft/src/replica/quorum.rs
 */
#ifdef WITHOUT_PROMISE_IN_INDEX
#define read_index(t) raft_index(t)
#else
#define read_index(t) max(raft_index(t), terms[t].newest_promise)
#endif

/*
 * A majority must have no newer vote than the leader's. The reader and the leader count, too.
 * Code: confirm_by_votes in crates/raft/src/read/confirm_leader.rs
 */
#ifdef WITHOUT_OTHER_VOTES
#define is_confirmed has_index
#else
#define is_confirmed (has_index && is_majority(round_votes))
#endif

/*
 * The reader waits until it has applied the index, or any entry of a later term.
 * Code: has_reached in crates/raft/src/store/progress.rs
 */
#ifdef WITHOUT_APPLYING
#define has_reached_index true
#else
#define has_reached_index (reader_applied >= round_index || chosen.term[reader_applied] > round_term)
#endif

/* Node n takes part in a read under the leader of term t. The responses come in any order. */
proctype read(byte n; byte t) {
end:
  do
  /*
   * The reader's own vote counts only if it is for that leader.
   * Code: followed_leader_state in crates/raft/src/replica/quorum.rs
   */
  :: d_step {
       n == READER && round_term == 0 && terms[t].has_begun ->
       round_term = t; round_floor = chosen.length;
#ifdef WITHOUT_OWN_VOTE
       round_votes = only(n)
#else
       round_votes = (vote[n] == t -> only(n) : 0)
#endif
     }
  /*
   * The leader responds only while it leads in that term.
   * Code: index_for_follower in crates/raft/src/read/read_index.rs
   */
  :: d_step {
       round_term == t && !has_index && is_leader(n, t) ->
       has_index = 1; round_index = read_index(t); count_vote(n)
     }
  :: d_step {
       round_term == t && terms[t].candidate != n && !is_majority(round_votes) && vote[n] <= t ->
       count_vote(n)
     }
  :: d_step {
       n == READER && round_term == t && is_confirmed && has_reached_index ->
       assert(reader_applied >= round_floor); end_round()
     }
  /* The round times out. */
  :: d_step { n == READER && round_term == t -> end_round() }
  od
}

init {
  byte n, t, i;
  atomic {
    leads[0] = 1; terms[1].candidate = 0; terms[1].has_begun = 1; terms[1].missing_votes = 0;
    for (n : 0 .. VOTERS - 1) {
      vote[n] = 1;
      for (t : 1 .. TERMS) {
        if
        :: t > 1 -> run election(n, t)
        :: else
        fi;
        run read(n, t);
        for (i : 1 .. ENTRIES) { run replication(n, t, i); run promise(n, t, i) }
      }
    }
  }
}
