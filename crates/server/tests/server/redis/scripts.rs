//! Script budgets, and how tenants share a node's threads and script cache.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_wire::pb::admin_v1 as admin;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::{Redis, command};
use crate::rig::{PATIENCE, Rig, id, soon};

const OTHER: &str = "other";
const ENDLESS: &str = "redis.call('SET', KEYS[1], 'changed') while true do end";
const UNLOCK: &str = "return redis.call('DEL', KEYS[1])";

async fn with_two_tenants() -> Rig {
    let rig = Rig::start().await;
    let tenant = OTHER.to_owned();
    let request_id = id(251);
    let request = admin::CreateTenantRequest { tenant, request_id, ..Default::default() };
    rig.tenants().create_tenant(soon(request)).await.expect("a new tenant");
    rig
}

async fn log_in_as_other(rig: &Rig) -> Redis {
    let mut redis = Redis::connect(rig).await;
    assert_eq!(redis.ask(&["AUTH", OTHER, "any"]).await, "OK");
    redis
}

/// Begins a transaction, and queues a command many times.
async fn queue(redis: &mut Redis, words: &[&str], times: usize) {
    redis.talk(&[("MULTI", "OK")]).await;
    redis.send(&command(words).repeat(times)).await;
    for _ in 0..times {
        assert_eq!(redis.answer().await, "QUEUED");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_or_transaction_beyond_its_budget_changes_nothing() {
    let rig = Rig::start().await;
    let mut redis = Redis::log_in(&rig).await;
    let large = "redis.call('SET', 'a', 1) local s, t = ('x'):rep(4000):rep(1000), {} \
                 for i = 1, 100 do t[i] = s end";
    for (rest, limit) in [
        ("return redis.pcall('exists', unpack(t))", "SCRIPT_COMMAND_BYTES_MAX"),
        ("pcall(table.concat, t) return 1", "SCRIPT_MEMORY_BYTES_MAX"),
        ("return t", "SCRIPT_ANSWER_BYTES_MAX"),
        ("for i = 1, 9 do redis.pcall('set', i, s:sub(1, 1e5)) end", "SCRIPT_WRITTEN_BYTES_MAX"),
    ] {
        let refused = redis.ask(&["EVAL", &format!("{large} {rest}"), "0"]).await;
        assert!(refused.starts_with("-ERR") && refused.contains(limit), "{rest}: {refused}");
        redis.talk(&[("DBSIZE", "0")]).await;
    }

    // Each of these scripts alone would be within the budget.
    let megabyte = "redis.call('INCR', 'a') return ('x'):rep(1000):rep(1000)";
    queue(&mut redis, &["EVAL", megabyte, "0"], 20).await;
    redis.talk(&[("SET b 1", "QUEUED"), ("EXEC", "-ERR the script returns more than")]).await;
    redis.talk(&[("DBSIZE", "0")]).await;

    // As in Redis, writes are not rolled back when the script itself raises an error.
    let failed = redis.ask(&["EVAL", "redis.call('SET', 'a', 1) error('no')", "0"]).await;
    assert_eq!(failed, "-ERR user_script:1: no");
    redis.talk(&[("GET a", "1")]).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_may_call_a_large_script_many_times() {
    let rig = Rig::start().await;
    let mut redis = Redis::log_in(&rig).await;
    let text = format!("return redis.call('INCR', KEYS[1]) --{}", "-".repeat(400_000));
    let digest = redis.ask(&["SCRIPT", "LOAD", &text]).await;
    queue(&mut redis, &["EVALSHA", &digest, "1", "hits"], 1_000).await;
    assert!(redis.ask(&["EXEC"]).await.ends_with(" 999 1000]"));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_scripts_of_one_tenant_wait_with_a_deadline_and_delay_no_other_tenant() {
    let rig = with_two_tenants().await;
    let mut mine = Redis::log_in(&rig).await;
    let mut slow = FuturesUnordered::new();
    for number in 0..60 {
        let mut other = log_in_as_other(&rig).await;
        queue(&mut other, &["EVAL", ENDLESS, "1", &(number % 20).to_string()], 50).await;
        other.send(&command(&["EXEC"])).await;
        slow.push(async move { other.answer().await });
    }
    let mut waited = 0;
    while let Some(refused) = slow.next().await {
        waited += usize::from(refused.starts_with("-TRYAGAIN the script has waited 5 s"));
        assert!(refused.starts_with('-') && refused.contains("(SCRIPT_"), "{refused}");
        assert_eq!(mine.ask(&["EVAL", "return 1", "1", "0"]).await, "1");
    }
    assert!(waited > 0);
    log_in_as_other(&rig).await.talk(&[("DBSIZE", "0")]).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn when_a_client_has_left_its_quick_scripts_run_and_a_slow_one_ends_its_work() {
    let rig = Rig::start().await;
    let mut steady = Redis::log_in(&rig).await;
    steady.talk(&[("MSET a 1 b 1 c 1 d 1", "OK")]).await;
    let eval = |text, key| command(&["EVAL", text, "1", key]);

    let mut closing = Redis::log_in(&rig).await;
    closing.send(&[eval(UNLOCK, "a"), eval(UNLOCK, "b")].concat()).await;
    drop(closing);
    let released = async { while steady.ask(&["EXISTS", "a", "b"]).await != "0" {} };
    timeout(PATIENCE, released).await.expect("both are released");

    let mut reading = Redis::log_in(&rig).await;
    reading.send(&[eval(UNLOCK, "c"), eval(ENDLESS, "d"), eval(UNLOCK, "d")].concat()).await;
    reading.0.get_mut().shutdown().await.expect("half closed");
    assert_eq!(reading.answer().await, "1");
    let stopped = reading.answer().await;
    assert!(stopped.contains("its client has closed the connection"), "{stopped}");
    assert_eq!(reading.answer().await, "(closed)");
    steady.talk(&[("MGET c d", "[nil 1]")]).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_do_not_share_scripts() {
    let rig = with_two_tenants().await;
    let mut mine = Redis::log_in(&rig).await;
    let mut other = log_in_as_other(&rig).await;
    let digest = mine.ask(&["SCRIPT", "LOAD", "return 7"]).await;
    let exists = format!("SCRIPT EXISTS {digest}");
    let call = format!("EVALSHA {digest} 0");
    other.talk(&[(&exists, "[0]"), (&call, "-NOSCRIPT"), ("SCRIPT FLUSH", "OK")]).await;
    mine.talk(&[(&exists, "[1]"), (&call, "7"), ("SCRIPT FLUSH", "OK"), (&call, "-NOSCRIPT")])
        .await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_connections_keep_in_memory_is_limited_by_tenant() {
    let rig = with_two_tenants().await;
    let mut mine = Redis::log_in(&rig).await;
    let name = "n".repeat(2_000);
    for words in [&["CLIENT", "SETNAME", &name][..], &["HELLO", "2", "SETNAME", &name]] {
        assert!(mine.ask(words).await.starts_with("-ERR a client's name has at most"));
    }

    // An open transaction pins the source of its scripts, even if the cache evicts them.
    let text = format!("return 1 --{}", "-".repeat(450_000));
    let digest = mine.ask(&["SCRIPT", "LOAD", &text]).await;
    let mut open = Vec::new();
    let refused = loop {
        let mut redis = Redis::log_in(&rig).await;
        redis.talk(&[("MULTI", "OK")]).await;
        match redis.ask(&["EVALSHA", &digest, "0"]).await {
            queued if queued == "QUEUED" && open.len() < 400 => open.push(redis),
            refused => break refused,
        }
    };
    assert!(refused.contains("PINNED_BYTES_MAX"), "{refused}");
    mine.talk(&[("SET small 1", "OK")]).await;
    let mut other = log_in_as_other(&rig).await;
    assert_eq!(other.ask(&["EVAL", &text, "0"]).await, "1");
    // A large request counts towards the limit until after its reply is sent.
    other.talk(&[("PING", "PONG")]).await;
    open[0].talk(&[("DISCARD", "OK")]).await;
    assert_eq!(mine.ask(&["EVALSHA", &digest, "0"]).await, "1");
    rig.stop().await;
}
