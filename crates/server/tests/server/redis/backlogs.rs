//! The release of a rate limiter's backlog in parts. `tests/interop/redis/frameworks/check` runs
//! the real libraries. The scripts here have their markers, and exceed the budget much sooner.

use super::Redis;
use crate::test_server::TestServer;

const BOTTLENECK: &str = "job_expirations_key = KEYS[3] client_running_key = KEYS[5]";
const BOTTLENECK_CALL: &str = "8 settings weights backlog owners loads 6 7 8 100";

/// Runs a script that counts its runs, but exceeds its budget unless `backlog` has few members.
async fn call_limiter(redis: &mut Redis, markers: &str, arguments: &str) -> String {
    let script = format!(
        "--[[ {markers} ]] local runs = redis.call('INCR', 'runs') \
         for i = 1, redis.call('ZCARD', 'backlog') do redis.call('SET', 0, ('x'):rep(200000)) end \
         return runs"
    );
    eval(redis, &script, arguments).await
}

async fn eval(redis: &mut Redis, script: &str, arguments: &str) -> String {
    let words: Vec<&str> = ["EVAL", script].into_iter().chain(arguments.split(' ')).collect();
    redis.execute(&words).await
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_jobs_of_bottleneck_are_released_with_their_weights() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    redis
        .assert_replies(&[
            ("HSET settings running 31 done 0", "2"),
            ("HSET weights a 1 b 2 c 4 last 8 live 16", "5"),
            ("HSET owners a x b y c x last x live y", "5"),
            ("ZADD backlog 0 unknown 1 a 2 b 3 c 99 last 100 live", "6"),
            ("ZADD loads 13 x 18 y", "2"),
        ])
        .await;

    let refusal = call_limiter(&mut redis, "another library", BOTTLENECK_CALL).await;
    assert!(refusal.contains("SCRIPT_WRITTEN_BYTES_MAX"), "{refusal}");
    redis.assert_replies(&[("ZCARD backlog", "6")]).await;

    assert_eq!(call_limiter(&mut redis, BOTTLENECK, BOTTLENECK_CALL).await, "1");
    redis
        .assert_replies(&[
            ("HMGET settings running done", "[24 7]"),
            ("HKEYS weights", "[last live]"),
            ("HKEYS owners", "[last live]"),
            ("ZRANGE backlog 0 -1", "[last live]"),
            ("ZRANGE loads 0 -1 WITHSCORES", "[x 8 y 16]"),
            ("ZADD backlog 101 later", "1"),
        ])
        .await;

    // Without a backlog, the error stands.
    assert_eq!(call_limiter(&mut redis, BOTTLENECK, BOTTLENECK_CALL).await, refusal);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_permits_of_redisson_become_available() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    let fill = "redis.call('DEL', 'runs') redis.call('SET', 'available', 10) \
        redis.call('HSET', 'settings', 'interval', 96, 'type', ARGV[1]) \
        for i = 1, 5 do redis.call('ZADD', 'backlog', i, struct.pack('Bc0I', 2, 'id', i)) end \
        return 1";

    for (rate_type, time, arguments) in [
        ("0", "ARGV[2]", "5 settings available 3 backlog 5 1 100"),
        ("1", "ARGV[1]", "5 settings 2 available 4 backlog 100"),
    ] {
        assert_eq!(redis.execute(&["EVAL", fill, "0", rate_type]).await, "1");
        let markers =
            format!("RateLimiter is not initialized 'Bc0I' 0, tonumber({time}) - interval");
        assert_eq!(call_limiter(&mut redis, &markers, arguments).await, "1");
        redis.assert_replies(&[("GET available", "16"), ("ZCOUNT backlog 4 5", "2")]).await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_bottleneck_gets_its_errors_without_a_prefix() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    for code in ["UNKNOWN_CLIENT", "SETTINGS_KEY_NOT_FOUND"] {
        for (markers, has_prefix) in [(BOTTLENECK, false), ("another library", true)] {
            let script = format!("--[[ {markers} ]] return redis.error_reply('{code}')");
            let reply = eval(&mut redis, &script, BOTTLENECK_CALL).await;
            assert_eq!(
                (reply.contains("ERR"), reply.ends_with(code)),
                (has_prefix, true),
                "{reply}"
            );
        }
    }
    server.stop().await;
}
