//! Revoking a user also revokes the user's web sessions that are stored in Redis keys, whether a
//! pipeline, a transaction or a script wrote those keys.

use jeton_wire::pb::v1;

use super::{Redis, encode_command};
use crate::test_server::{TENANT, TestServer, config, name, with_deadline};
use crate::web;

const ALICE: &str = r#"{"id":"alice"}"#;
const BOB: &str = r#"{"id":"bob"}"#;
const SET_SCRIPT: &str = "return redis.call('SET', ARGV[1], ARGV[2])";

/// Starts a node with `entries` as its `redis_subjects` setting, and logs in to it.
async fn start(entries: &[&str]) -> (TestServer, Redis) {
    let dir = TestServer::start().await.stop().await;
    let mut config = config(dir.path());
    config.redis_subjects = entries.iter().map(|entry| (*entry).to_owned()).collect();
    let server = TestServer::start_with(dir, config).await;
    let redis = Redis::log_in(&server).await;
    (server, redis)
}

/// Revokes alice, and returns how many Redis keys the revocation matched. A dry run only counts.
async fn revoke(server: &TestServer, dry_run: bool) -> u64 {
    let tenant = TENANT.to_owned();
    let subject = "alice".to_owned();
    let revoke_request =
        v1::RevokeWhereRequest { tenant, request: name(7), subject, dry_run, ..Default::default() };
    let response =
        server.revocations().revoke_where(with_deadline(revoke_request)).await.expect("a response");
    let match_counts = response.into_inner().matched.expect("a count");
    assert!(match_counts.others_exact);
    match_counts.redis_keys
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_of_a_revoked_user_end_and_cannot_be_written_back() {
    let (server, mut redis) =
        start(&[&format!("tenant={TENANT} prefix=s: id"), "tenant=other id"]).await;

    // Write three sessions of alice: by a command, by a script and by a transaction. The key `s:1`
    // must still belong to alice after it is overwritten with a value in which the node can't find
    // a user.
    assert_eq!(redis.execute(&["MSET", "s:1", ALICE, "s:bob", BOB, "other", ALICE]).await, "OK");
    assert_eq!(redis.execute(&["EVAL", SET_SCRIPT, "0", "s:2", ALICE]).await, "OK");
    redis
        .assert_replies(&[
            ("MULTI", "OK"),
            ("HSET new id alice", "QUEUED"),
            ("RENAME new s:3", "QUEUED"),
            ("EXEC", "[1 OK]"),
            ("SET s:1 compressed", "OK"),
        ])
        .await;

    for (key, expected) in [
        ("s:2", "[state OWNED subject alice reason Its value names this user.]"),
        ("s:1", "[state OWNED subject alice reason Its value is not an object in JSON"),
        ("other", "[state NO_OWNER subject nil reason No entry of `redis_subjects`"),
        ("s:4", "[state ABSENT"),
    ] {
        let reply = redis.execute(&["JETON.OWNER", key]).await;
        assert!(reply.starts_with(expected), "{key}: {reply}");
    }

    // The dry run and the real revocation both match the three sessions.
    assert_eq!([revoke(&server, true).await, revoke(&server, false).await], [3, 3]);

    // Saving a revoked session again replies `OK`, but stores nothing.
    assert_eq!(redis.execute(&["EVAL", SET_SCRIPT, "0", "s:2", ALICE]).await, "OK");
    redis.assert_replies(&[("EXISTS s:1 s:2 s:3", "0"), ("EXISTS s:bob other", "2")]).await;
    assert!(redis.execute(&["JETON.OWNER", "s:2"]).await.starts_with("[state ENDED"));

    let metrics = web::get(server.addr, "/metrics").await.body;
    for metric in ["unreadable_sessions", "late_saves"] {
        let line = format!("jeton_redis_{metric}_total{{tenant=\"{TENANT}\"}} 1\n");
        assert!(metrics.contains(&line), "{line}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn saving_a_session_after_logout_does_not_restore_it() {
    let (server, mut redis) = start(&["prefix=s: names=unique id"]).await;

    // An application logs out by deleting the session, or by removing the user from it.
    for (logout, remaining_value) in
        [(&["DEL", "s:1"][..], "nil"), (&["SET", "s:2", "{}"][..], "{}")]
    {
        let save_command = ["SET", logout[1], ALICE];
        assert_eq!(redis.execute(&save_command).await, "OK");
        redis.send(&[encode_command(logout), encode_command(&save_command)].concat()).await;
        redis.read_reply().await;
        assert_eq!(redis.read_reply().await, "OK");
        assert_eq!(redis.execute(&["GET", logout[1]]).await, remaining_value);
    }

    // Only the logged-out key is blocked. A new session of the same user can be saved.
    assert!(redis.execute(&["JETON.OWNER", "s:1"]).await.starts_with("[state ENDED"));
    assert_eq!(redis.execute(&["SET", "s:3", ALICE]).await, "OK");
    assert_eq!(redis.execute(&["GET", "s:3"]).await, ALICE, "her next login works");

    // Repeat the test with scripts: one deletes the session, and another then tries to save it
    // again.
    let logout = encode_command(&["EVAL", "return redis.call('DEL', KEYS[1])", "1", "s:3"]);
    redis
        .send(&[logout, encode_command(&["EVAL", SET_SCRIPT, "1", "s:3", "s:3", ALICE])].concat())
        .await;
    assert_eq!([redis.read_reply().await, redis.read_reply().await], ["1", "OK"]);
    assert_eq!(redis.execute(&["GET", "s:3"]).await, "nil");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_of_a_suspended_users_sessions_are_refused_while_other_writes_succeed() {
    const REFUSED: &str = "-ERR a value names a user who is suspended";
    let (server, mut redis) = start(&["id"]).await;
    let suspension_target =
        Some(v1::Suspendable { root: Some(v1::suspendable::Root::Subject("alice".into())) });
    let tenant = TENANT.to_owned();
    let request = name(7);
    let suspend =
        v1::SuspendRequest { tenant, request, what: suspension_target, ..Default::default() };
    server.revocations().suspend(with_deadline(suspend)).await.expect("suspended");

    // In a pipeline, only alice's writes fail.
    let sessions = [BOB, BOB, ALICE, BOB, ALICE, BOB];
    let set_commands = sessions
        .iter()
        .enumerate()
        .map(|(n, session)| encode_command(&["SET", &n.to_string(), session]));
    redis.send(&set_commands.collect::<Vec<_>>().concat()).await;
    for session in sessions {
        let reply = redis.read_reply().await;
        assert!(reply.starts_with(if session == BOB { "OK" } else { REFUSED }), "{reply}");
    }

    // Scripts with the same first key are batched into one log entry. The refusal of alice's
    // scripts must not make bob's scripts in the same entry fail.
    let mut clients = Vec::new();
    for session in sessions.repeat(2) {
        clients.push((Redis::log_in(&server).await, session));
    }

    for (number, (client, session)) in clients.iter_mut().enumerate() {
        client
            .send(&encode_command(&[
                "EVAL",
                SET_SCRIPT,
                "1",
                "same",
                &format!("s{number}"),
                session,
            ]))
            .await;
    }

    for (client, session) in &mut clients {
        let reply = client.read_reply().await;
        assert!(reply.starts_with(if *session == BOB { "OK" } else { REFUSED }), "{reply}");
    }

    // A transaction that contains a write for alice fails as a whole.
    let set_command = format!("SET t {ALICE}");
    redis
        .assert_replies(&[
            ("MULTI", "OK"),
            ("INCR n", "QUEUED"),
            (&set_command, "QUEUED"),
            ("EXEC", REFUSED),
        ])
        .await;

    // Only bob's keys exist: four from the pipeline, and eight from the scripts.
    redis.assert_replies(&[("DBSIZE", "12")]).await;
    server.stop().await;
}
