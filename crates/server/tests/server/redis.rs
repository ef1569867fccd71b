//! Tests the Redis protocol on the client port at the wire level.

mod backlogs;
mod channels;
mod costs;
mod owners;
mod scripts;

use jeton_client::{ApiKey, SeededEntropy};
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::access_service_client::AccessServiceClient;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, config, with_deadline};

/// A Redis connection that renders replies as text: `[a b]` is an array, and `-ERR …` an error.
pub struct Redis(BufReader<TcpStream>);

/// Encodes a command as a RESP array.
fn encode_command(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    bytes
}

impl Redis {
    pub async fn connect(server: &TestServer) -> Self {
        Self(BufReader::new(TcpStream::connect(server.addr).await.expect("a connection")))
    }

    /// Connects and authenticates as [`TENANT`].
    pub async fn log_in(server: &TestServer) -> Self {
        let mut redis = Self::connect(server).await;
        assert_eq!(redis.execute(&["AUTH", TENANT, "any"]).await, "OK");
        redis
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).await.expect("sent");
    }

    async fn read_line(&mut self) -> String {
        let mut line = String::new();
        timeout(TEST_TIMEOUT, self.0.read_line(&mut line)).await.expect("in time").expect("a line");
        line.trim_end().to_owned()
    }

    async fn read_reply(&mut self) -> String {
        // `unread_element_counts` counts the unread elements of each open array.
        let mut reply_text = String::new();
        let mut unread_element_counts = vec![1_usize];
        loop {
            while unread_element_counts.last() == Some(&0) {
                unread_element_counts.pop();
                reply_text.truncate(reply_text.trim_end().len());
                if unread_element_counts.is_empty() {
                    return reply_text;
                }
                reply_text.push_str("] ");
            }

            *unread_element_counts.last_mut().expect("the stack is not empty") -= 1;
            let line = self.read_line().await;
            let Some((kind, rest)) = line.split_at_checked(1) else { return "(closed)".into() };
            match (kind, rest) {
                ("$" | "*", "-1") | ("_", "") => reply_text.push_str("nil"),
                ("$", length) => {
                    let mut text = vec![0; length.parse::<usize>().expect("a length") + 2];
                    self.0.read_exact(&mut text).await.expect("a text");
                    reply_text.push_str(String::from_utf8_lossy(&text).trim_end());
                }
                ("*" | "~" | "%", count) => {
                    let count: usize = count.parse().expect("a count");
                    unread_element_counts.push(if kind == "%" { count * 2 } else { count });
                    reply_text.push('[');
                    continue;
                }
                ("+" | ":" | ",", rest) => reply_text.push_str(rest),
                _ => reply_text.push_str(&line),
            }
            reply_text.push(' ');
        }
    }

    pub async fn execute(&mut self, args: &[&str]) -> String {
        self.send(&encode_command(args)).await;
        self.read_reply().await
    }

    /// Sends each command and asserts its reply. An expected error matches by prefix.
    async fn assert_replies(&mut self, lines: &[(&str, &str)]) {
        for (line, expected) in lines {
            let args: Vec<&str> = line.split(' ').collect();
            let reply = self.execute(&args).await;
            let is_match = if expected.starts_with('-') {
                reply.starts_with(expected)
            } else {
                reply == *expected
            };
            assert!(is_match, "{line}: {reply}, not {expected}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_all_types_survive_a_restart() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    redis
        .assert_replies(&[
            ("PING", "PONG"),
            ("SET sess:1 {} EX 60", "OK"),
            ("SET sess:1 other NX", "nil"),
            ("GET sess:1", "{}"),
            ("TTL sess:1", "60"),
            ("INCRBY hits 5", "5"),
            ("HSET user name alice age 7", "2"),
            ("HGETALL user", "[age 7 name alice]"),
            ("RPUSH list a b", "2"),
            ("SADD set a", "1"),
            ("ZADD scores 1 a 2 b", "2"),
            ("ZRANGE scores 0 -1 WITHSCORES", "[a 1 b 2]"),
            ("INCR user", "-WRONGTYPE"),
            ("DBSIZE", "6"),
            ("SELECT 1", "OK"),
            ("GET sess:1", "nil"),
        ])
        .await;

    let hello = redis.execute(&["HELLO", "3"]).await;
    assert!(hello.contains("server redis") && hello.contains("proto 3"), "{hello}");
    redis.assert_replies(&[("GET sess:1", "nil"), ("SELECT 0", "OK")]).await;
    let command_info =
        "[[get 2 [readonly] 1 1 1 [] [] [] []] nil [evalsha -3 [noscript] 0 0 0 [] [] [] []]]";
    redis.assert_replies(&[("COMMAND INFO get nonsense evalsha", command_info)]).await;
    let routes = "[[publish 3 [pubsub] 0 0 0 [] [] [] []] \
                  [watch -2 [noscript] 1 -1 1 [] [] [] []] \
                  [zdiff -3 [readonly] 2 2 1 [] [] [] []]]";
    redis.assert_replies(&[("COMMAND INFO publish watch zdiff", routes)]).await;
    redis.assert_replies(&[("CLIENT MAINT_NOTIFICATIONS ON", "OK")]).await;

    let server = TestServer::start_in(server.stop().await).await;
    let mut redis = Redis::log_in(&server).await;
    redis
        .assert_replies(&[("GET sess:1", "{}"), ("GET hits", "5"), ("LRANGE list 0 -1", "[a b]")])
        .await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fragmented_pipeline_gets_replies_in_order() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    let mut bytes = Vec::new();
    for number in 0..300 {
        let key = format!("k{}", number % 7);
        bytes.extend(encode_command(&["SET", &key, &number.to_string()]));
        bytes.extend(encode_command(&["GET", &key]));
        bytes.extend(encode_command(&["ECHO", &number.to_string()]));
    }

    // An odd chunk size splits the commands at varying offsets.
    for chunk in bytes.chunks(1_009) {
        redis.send(chunk).await;
    }

    for number in 0..300 {
        let replies =
            [redis.read_reply().await, redis.read_reply().await, redis.read_reply().await];
        assert_eq!(replies, ["OK".to_owned(), number.to_string(), number.to_string()]);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_atomic() {
    let server = TestServer::start().await;
    let mut client = Redis::log_in(&server).await;
    let mut other_client = Redis::log_in(&server).await;
    client
        .assert_replies(&[
            ("WATCH stock", "OK"),
            ("MULTI", "OK"),
            ("INCR stock", "QUEUED"),
            ("SET last me", "QUEUED"),
            ("EXEC", "[1 OK]"),
            ("WATCH stock", "OK"),
            ("GET stock", "1"),
        ])
        .await;

    // Another client changes the watched key, which aborts the next transaction.
    other_client.assert_replies(&[("INCR stock", "2")]).await;
    client
        .assert_replies(&[
            ("MULTI", "OK"),
            ("DEL last", "QUEUED"),
            ("UNWATCH", "QUEUED"),
            ("EXEC", "nil"),
            ("GET last", "me"),
            ("WATCH stock", "OK"),
            ("SELECT 1", "OK"),
            ("MULTI", "OK"),
            ("SET last other", "QUEUED"),
            ("EXEC", "-EXECABORT a key of database 0 is watched"),
            ("SELECT 0", "OK"),
            ("MULTI", "OK"),
            ("SET last", "-ERR wrong number of arguments"),
            ("EXEC", "-EXECABORT"),
            ("MULTI", "OK"),
            ("SET last you", "QUEUED"),
            ("DISCARD", "OK"),
            ("EXEC", "-ERR EXEC without MULTI"),
            ("GET last", "me"),
            ("MULTI", "OK"),
        ])
        .await;

    // Exceeding the size limit of a transaction or of a command aborts the transaction.
    let large_value = "x".repeat(300_000);
    assert_eq!(client.execute(&["SET", "last", &large_value]).await, "QUEUED");
    assert!(
        client
            .execute(&["SET", "last", &large_value])
            .await
            .starts_with("-ERR a transaction has at most")
    );
    client
        .assert_replies(&[("EXEC", "-EXECABORT"), ("MULTI", "OK"), ("SET last you", "QUEUED")])
        .await;
    assert!(
        client
            .execute(&["SET", "a", &large_value.repeat(2)])
            .await
            .starts_with("-ERR a command has")
    );
    client.assert_replies(&[("EXEC", "-EXECABORT"), ("GET last", "me")]).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn creation_or_expiry_of_a_watched_key_aborts_the_transaction() {
    let server = TestServer::start().await;
    let mut client = Redis::log_in(&server).await;
    let mut other_client = Redis::log_in(&server).await;
    let aborted_transaction =
        [("MULTI", "OK"), ("SET mine 1", "QUEUED"), ("EXEC", "nil"), ("EXISTS mine", "0")];
    let committed_transaction =
        [("MULTI", "OK"), ("SET mine 1", "QUEUED"), ("EXEC", "[OK]"), ("DEL mine", "1")];

    client.assert_replies(&[("WATCH code", "OK"), ("GET code", "nil")]).await;
    other_client.assert_replies(&[("SET code a", "OK")]).await;
    client.assert_replies(&aborted_transaction).await;

    // The watched key is created and removed again between `WATCH` and `EXEC`. The transaction must
    // still abort, because the client has read the key's value in between.
    for read in [&["GET", "code"][..], &["EVAL", "return redis.call('GET', KEYS[1])", "1", "code"]]
    {
        other_client.assert_replies(&[("DEL code", "1")]).await;
        client.assert_replies(&[("WATCH code", "OK")]).await;
        other_client.assert_replies(&[("SET code b", "OK")]).await;
        assert_eq!(client.execute(read).await, "b");
        other_client.assert_replies(&[("DEL code", "1")]).await;
        client.assert_replies(&aborted_transaction).await;
        client.assert_replies(&committed_transaction).await;
        other_client.assert_replies(&[("SET code c", "OK")]).await;
    }

    // A refused `WATCH` aborts the next transaction, because a client may send the transaction
    // without waiting for the reply to `WATCH`.
    let error_reply = client.execute(&["WATCH", "code", &"k".repeat(20_000)]).await;
    assert!(error_reply.starts_with('-'), "{error_reply}");
    client.assert_replies(&aborted_transaction).await;
    client.assert_replies(&committed_transaction).await;

    // The expiry of a watched key aborts the transaction, too.
    client
        .assert_replies(&[("PSETEX code 300 d", "OK"), ("WATCH code", "OK"), ("GET code", "d")])
        .await;
    while other_client.execute(&["GET", "code"]).await != "nil" {}
    client.assert_replies(&aborted_transaction).await;
    client.assert_replies(&committed_transaction).await;
    server.stop().await;
}

/// A fixed-window rate limiter.
const COUNTER_SCRIPT: &str = "local hits = redis.call('INCR', KEYS[1]) \
                     if hits == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end \
                     return {hits, redis.call('PTTL', KEYS[1]) > 0}";

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_scripts_on_one_key_are_atomic_and_batched() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    let digest = redis.execute(&["SCRIPT", "LOAD", COUNTER_SCRIPT]).await;
    assert_eq!(redis.execute(&["EVALSHA", &digest, "1", "hits", "60000"]).await, "[1 1]");

    // Unknown, invalid and too expensive scripts fail with an error.
    let unknown_script_reply = redis.execute(&["EVALSHA", &"0".repeat(40), "0"]).await;
    assert!(unknown_script_reply.starts_with("-NOSCRIPT"), "{unknown_script_reply}");
    let invalid_script_reply = redis.execute(&["EVAL", "return redis.call('GET')", "0"]).await;
    assert!(invalid_script_reply.starts_with("-ERR"), "{invalid_script_reply}");
    let endless_script_reply = redis.execute(&["EVAL", "while true do end", "1", "hits"]).await;
    assert!(endless_script_reply.starts_with("-ERR"), "{endless_script_reply}");
    for text in [
        "return coroutine.wrap(function() while true do end end)()",
        "return ('a'):rep(200000):find(('a?'):rep(200000))",
        "return {unpack({1, 2, 3}, -2, 2147483647)}",
        "count = 1",
        "#!lua flags=no-writes\nreturn redis.call('SET', 'hits', 1)",
        "local text = ('a'):rep(5000000) return {text, text, text, text}",
    ] {
        let error_reply = redis.execute(&["EVAL", text, "0"]).await;
        assert!(error_reply.starts_with("-ERR"), "{text}: {error_reply}");
    }
    let script = "return setmetatable({}, {__index = rawequal})";
    assert_eq!(redis.execute(&["EVAL", script, "0"]).await, "[]");

    // 16 clients run 25 increments each. None is lost, and some share a log entry.
    let committed_index_before = server.status().await.committed_index;
    let mut callers = Vec::new();
    for _ in 0..16 {
        let mut redis = Redis::log_in(&server).await;
        let digest = digest.clone();
        callers.push(tokio::spawn(async move {
            for _ in 0..25 {
                let reply = redis.execute(&["EVALSHA", &digest, "1", "hits", "60000"]).await;
                assert!(reply.starts_with('['), "{reply}");
            }
        }));
    }
    for caller in callers {
        caller.await.expect("no panic");
    }

    assert_eq!(redis.execute(&["GET", "hits"]).await, "401");
    let new_entry_count = server.status().await.committed_index - committed_index_before;
    assert!(new_entry_count < 400, "{new_entry_count} entries for 400 scripts");
    server.stop().await;
}

/// A sliding-window rate limiter. Like many libraries, it uses the result of `TIME` as the unique
/// id of each counted request.
const SLIDING_WINDOW_SCRIPT: &str = "local t = redis.call('TIME') \
                     if redis.call('ZCARD', KEYS[1]) >= 10 then return 0 end \
                     redis.call('ZADD', KEYS[1], t[1], t[1] .. '.' .. t[2]) return 1";

#[tokio::test(flavor = "multi_thread")]
async fn time_command_returns_a_different_value_to_each_concurrent_script() {
    let server = TestServer::start().await;
    let mut callers = Vec::new();
    for _ in 0..40 {
        let mut redis = Redis::log_in(&server).await;
        callers.push(tokio::spawn(async move {
            redis.execute(&["EVAL", SLIDING_WINDOW_SCRIPT, "1", "calls"]).await
        }));
    }

    let mut allowed_count = 0;
    for caller in callers {
        allowed_count += usize::from(caller.await.expect("no panic") == "1");
    }
    assert_eq!(allowed_count, 10);
    server.stop().await;
}

/// A script that tries to acquire a lock. If the lock is taken, the script still calls a write
/// command (`MSETNX`), but changes nothing.
const LOCK_SCRIPT: &str = "if redis.call('MSETNX', KEYS[1], ARGV[1]) == 0 then return false end \
                    redis.call('PEXPIRE', KEYS[1], 60000) return redis.status_reply('OK')";

#[tokio::test(flavor = "multi_thread")]
async fn scripts_that_change_no_data_write_no_raft_log_entry() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    assert_eq!(redis.execute(&["EVAL", LOCK_SCRIPT, "1", "lock", "me"]).await, "OK");

    let committed_index_before = server.status().await.committed_index;
    for _ in 0..100 {
        assert_eq!(redis.execute(&["EVAL", LOCK_SCRIPT, "1", "lock", "you"]).await, "nil");
        assert_eq!(redis.execute(&["EVAL", "return redis.call('DEL', 'other')", "0"]).await, "0");
    }
    let new_entry_count = server.status().await.committed_index - committed_index_before;
    assert!(new_entry_count < 50, "{new_entry_count} entries for 200 scripts");

    redis.assert_replies(&[("PEXPIRE lock 1", "1")]).await;
    while redis.execute(&["EVAL", LOCK_SCRIPT, "1", "lock", "you"]).await != "OK" {}
    redis.assert_replies(&[("GET lock", "you")]).await;

    // `FLUSHDB` has no key argument, but the node must still detect that this transaction changes
    // data.
    redis.assert_replies(&[("MULTI", "OK"), ("FLUSHDB", "QUEUED")]).await;
    assert_eq!(redis.execute(&["EVAL", "return 1", "1", "lock"]).await, "QUEUED");
    redis.assert_replies(&[("EXEC", "[OK 1]"), ("GET lock", "nil")]).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protocol_errors_close_the_connection_but_unknown_commands_do_not() {
    let server = TestServer::start().await;
    let mut healthy_client = Redis::log_in(&server).await;
    let malformed_inputs =
        ["*1\r\n:5\r\n", "*x\r\n", "*99999999\r\n", "*1\r\n$9999999999\r\n", "*1\r\n$-3\r\n"];
    for bytes in malformed_inputs {
        let mut faulty_client = Redis::log_in(&server).await;
        faulty_client.send(bytes.as_bytes()).await;
        let reply = faulty_client.read_reply().await;
        assert!(reply.starts_with("-ERR"), "{bytes:?}: {reply}");
        assert_eq!(faulty_client.read_reply().await, "(closed)");
    }

    // Oversized and unsupported commands get an error, but the connection stays open.
    let large_value = "x".repeat(2 * 1024 * 1024);
    let error_reply = healthy_client.execute(&["SET", "page", &large_value]).await;
    assert!(error_reply.starts_with("-ERR"), "{error_reply}");
    let error_reply = healthy_client.execute(&["SADD"; 10_001]).await;
    assert!(error_reply.starts_with("-ERR a command has at most 10000 words"), "{error_reply}");
    let error_reply =
        healthy_client.execute(&["EVAL", "return redis.call('XTRIM', 'q')", "0"]).await;
    assert!(error_reply.contains("no queues or streams"), "{error_reply}");
    let masters = healthy_client.execute(&["SENTINEL", "MASTERS"]).await;
    assert!(masters.contains("name mymaster"), "{masters}");
    healthy_client
        .assert_replies(&[
            ("XADD events * a b", "-ERR unknown command 'xadd': Jeton keeps sessions"),
            ("JSON.SET a $ 1", "-ERR unknown command 'json.set': Jeton has no bit fields"),
            ("CLIENT TRACKING on", "-ERR CLIENT TRACKING isn't supported"),
            ("CONFIG SET notify-keyspace-events KEA", "-ERR CONFIG SET failed"),
            ("SELECT 16", "-ERR DB index is out of range: use 0 to 15"),
            ("NONSENSE a", "-ERR unknown command 'nonsense'"),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
            ("CONFIG SET maxmemory 1", "-ERR CONFIG SET"),
            ("PING", "PONG"),
        ])
        .await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_access_control_the_password_is_an_api_key() {
    let server = TestServer::start().await;
    let roles = [admin::Role::AuthServer, admin::Role::ResourceServer];
    let mut keys = Vec::new();
    for (number, role) in (1..).zip(roles) {
        let key = ApiKey::random(&SeededEntropy::new(number)).expect("a key");
        let hash = key.hash().0.to_vec().into();
        let identity = admin::Identity {
            name: format!("caller {number}"),
            keys: vec![admin::ApiKey { sha256: hash, ..Default::default() }],
            grants: vec![admin::Grant { role: role.into(), tenant: TENANT.to_owned() }],
            ..Default::default()
        };
        let set_request = admin::SetIdentityRequest { identity: Some(identity) };
        let mut access = AccessServiceClient::new(server.channel.clone());
        access.set_identity(with_deadline(set_request)).await.expect("an identity");
        keys.push(key);
    }

    let dir = server.stop().await;
    let mut config = config(dir.path());
    config.access_control = true;
    let server = TestServer::start_as(dir, config, Some(keys[0].clone())).await;

    let mut redis = Redis::connect(&server).await;
    let authorized_key = keys[0].reveal();
    let unauthorized_key = keys[1].reveal();
    redis
        .assert_replies(&[("GET a", "-NOAUTH"), ("MULTI", "-NOAUTH"), ("HELLO 3", "-NOAUTH")])
        .await;
    redis.assert_replies(&[("AUTH wrong", "-WRONGPASS")]).await;
    let error_reply = redis.execute(&["AUTH", unauthorized_key]).await;
    assert!(error_reply.starts_with("-NOPERM"), "{error_reply}");
    let other_user_reply = redis.execute(&["AUTH", "other", authorized_key]).await;
    assert!(other_user_reply.starts_with("-NOPERM"), "{other_user_reply}");
    redis.assert_replies(&[("GET a", "-NOAUTH")]).await;

    // The API key belongs to only one tenant, so clients needn't name the tenant when they
    // authenticate.
    for args in [
        &["AUTH", authorized_key][..],
        &["AUTH", TENANT, authorized_key],
        &["AUTH", "default", authorized_key],
    ] {
        let mut redis = Redis::connect(&server).await;
        assert_eq!(redis.execute(args).await, "OK");
        redis.assert_replies(&[("SET a 1", "OK"), ("GET a", "1")]).await;
        redis.assert_replies(&[("RESET", "RESET"), ("GET a", "-NOAUTH")]).await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_large_read_sees_only_earlier_writes() {
    let server = TestServer::start().await;
    let mut redis = Redis::log_in(&server).await;
    let large_value = "x".repeat(200_000);
    assert_eq!(redis.execute(&["SET", "a", &large_value]).await, "OK");

    let increment = encode_command(&["INCR", "n"]);
    redis
        .send(&[increment.clone(), encode_command(&["MGET", "a", "a", "n"]), increment].concat())
        .await;
    for expected in ["1", &format!("[{large_value} {large_value} 1]"), "2"] {
        let reply = redis.read_reply().await;
        assert!(reply == expected, "{reply:.99}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_lists_or_deletes_thousands_of_sessions() {
    let server = TestServer::start().await;
    let mut redis = Redis::connect(&server).await;
    redis.send(format!("AUTH {TENANT} \"any key\"\r\n").as_bytes()).await;
    assert_eq!(redis.read_reply().await, "OK");

    let names: Vec<_> = (0..12_000).map(|number| format!("sess:{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    for part in names.chunks(3_000) {
        let pairs = part.iter().flat_map(|name| [*name; 2]);
        assert_eq!(redis.execute(&Vec::from_iter(["MSET"].into_iter().chain(pairs))).await, "OK");
    }

    // For a large database, `INFO` only estimates the number of keys.
    let info = redis.execute(&["INFO", "keyspace"]).await;
    let estimated_key_count = info.split(['=', ',']).nth(1).and_then(|keys| keys.parse().ok());
    assert!(matches!(estimated_key_count, Some(11_000..13_000)), "{info}");

    assert_eq!(redis.execute(&["KEYS", "sess:*"]).await.split(' ').count(), names.len());
    assert!(
        redis.execute(&[&["MGET"], &names[..]].concat()).await == format!("[{}]", names.join(" "))
    );
    assert_eq!(redis.execute(&[&["DEL"], &names[1..]].concat()).await, "11999");
    assert!(redis.execute(&["INFO", "all"]).await.ends_with("db0:keys=1,expires=0,avg_ttl=0"));
    server.stop().await;
}
