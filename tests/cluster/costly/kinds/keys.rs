//! Expensive commands of the Redis protocol. Even a short command can make a node process a whole
//! value, so most of these requests repeat a short command on keys with large values.

use std::time::Duration;

use anyhow::Result;
use jeton_core::limits::{KEY_CHOICES_MAX, KEY_NAME_BYTES_MAX, KEY_VALUE_BYTES_MAX};
use jeton_wire::resp::{REQUEST_BYTES_MAX, REQUEST_WORDS_MAX};

use crate::costly::phase::{RepeatedRequests, Setup};
use crate::costly::request::{Commands, Request};

/// The maximum number of keys that a connection may watch.
const WATCHED_MAX: usize = 1_000;
/// The number of commands in a pipeline, and also the number of large keys in a database. Nodes
/// limit neither number, so this value is chosen to keep the test's memory use reasonable: 500
/// large keys take 128 MB.
const BULK_COUNT: usize = 500;

fn line(line: impl AsRef<str>) -> Commands {
    Commands::line(line)
}

/// Stores a Redis string of almost the maximum size under the key `text`. The string can still grow
/// by at least 10,000 bytes, which is enough for the longest transaction of one-byte `APPEND`
/// commands.
pub async fn store_text(setup: &Setup<'_>) -> Result<()> {
    let value = setup.rng.text(setup.rng.near(KEY_VALUE_BYTES_MAX - 10_000));
    setup.run(Commands::new(["SET", "text", value])).await
}

/// Stores large keys with the names `k00000`, `k00001` and so on.
async fn store_many(setup: &Setup<'_>) -> Result<()> {
    store_text(setup).await?;
    setup.run(line("COPY text k#####").numbered(setup.rng.scaled(BULK_COUNT))).await
}

/// Stores the keys `set`, `sorted`, `hash` and `list`, each with 250 KB of the smallest elements.
pub async fn store_collections(setup: &Setup<'_>) -> Result<()> {
    let kinds = [
        ("SADD set", "@", 21_000),
        ("ZADD sorted", "@ @", 13_000),
        ("HSET hash", "@ v", 12_400),
        ("RPUSH list", "e", 29_000),
    ];

    for (command, element, count) in kinds {
        // Replace `@` with the element's index in hexadecimal, which is shorter than decimal. The
        // template `@ @` stands for the score and the member of a sorted set. The score is a
        // pseudo-random number, which Redis requires in decimal.
        let element = |index: usize| match element {
            "@ @" => format!("{} {index:04x}", index * 7_919 % 13_001),
            _ => element.replace('@', &format!("{index:04x}")),
        };

        let elements: Vec<_> = (0..setup.rng.near(count)).map(element).collect();
        let commands =
            elements.chunks(4_900).map(|chunk| line(format!("{command} {}", chunk.join(" "))));
        setup.store(commands.map(Commands::request)).await?;
    }
    Ok(())
}

/// Builds requests that repeat each of `commands`: transactions of various lengths, and one
/// pipeline. The short version of the test uses only one of the commands.
///
/// Each request replaces `%%` in key names with its own random prefix, so that it writes new keys.
/// New keys permit larger transactions, because overwriting an existing key counts towards the
/// limit on how much a transaction may read.
fn repeated_requests(setup: &Setup<'_>, commands: &[Commands]) -> Vec<Request> {
    let rng = &setup.rng;
    let mut requests = Vec::new();
    for command in sample(setup, commands) {
        let repeat_command = |count| command.with_key_prefix(rng.text(2)).numbered(count);
        for count in rng.sizes_up_to(command.times_max()) {
            // `INCR` makes the transaction a write, so it enters the log and every node applies it.
            requests.push(line("INCR n").then(&repeat_command(count)).transaction().request());
        }

        requests.push(repeat_command(rng.scaled(rng.near(BULK_COUNT / 4))).request());
    }
    requests
}

/// Returns all items in the soak test, but only one random item in the short version of the test.
pub fn sample<'a, T>(setup: &Setup<'_>, all: &'a [T]) -> &'a [T] {
    if setup.rng.is_short_run { &all[setup.rng.below(all.len())..][..1] } else { all }
}

/// Builds Redis commands whose last argument is repeated up to `count_max` times. In each
/// repetition, `#####` is replaced by a different number.
fn wide_requests(setup: &Setup<'_>, commands: &[(&str, &str)], count_max: usize) -> Vec<Request> {
    let mut requests = Vec::new();
    for (command, word) in sample(setup, commands) {
        let words = (0..=count_max)
            .map(|index| word.replace("#####", &format!("{:05}", index % BULK_COUNT)));
        let words: Vec<_> = words.collect();
        for count in setup.rng.sizes_up_to(count_max) {
            let words = words[..count].iter().map(String::as_str);
            requests.push(Commands::new(command.split(' ').chain(words)).request());
        }
    }
    requests
}

/// Builds repeated `COPY` commands, each of which writes a whole large value.
pub async fn copy(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_text(setup).await?;
    Ok(repeated_requests(setup, &[line("COPY text %%##### REPLACE")]).into())
}

/// Builds commands that rename large keys or change their expiry, which rewrites their values.
pub async fn rename(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_many(setup).await?;
    let there_and_back = line("RENAME text other").then(&line("RENAME other text"));
    let counts = setup.rng.sizes_up_to(there_and_back.times_max()).into_iter();
    let renames = counts.map(|count| there_and_back.times(count).transaction().request());
    let expiries = [line("EXPIRE k##### 1#####"), line("GETEX k##### EX 1#####")];
    Ok(renames.chain(repeated_requests(setup, &expiries)).collect::<Vec<_>>().into())
}

/// Builds commands that append or change one byte, which copies the whole large value.
pub async fn append(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_many(setup).await?;
    let shorten = line("COPY k00000 text REPLACE").request();
    let commands =
        [line("APPEND text x"), line("SETRANGE text 1##### x"), line("SETRANGE k##### 1 x")];
    Ok([repeated_requests(setup, &commands), vec![shorten]].concat().into())
}

/// Builds short `SETRANGE` commands, each of which creates a value of almost the maximum size.
pub async fn setrange(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let last_offset = setup.rng.near(KEY_VALUE_BYTES_MAX - 1);
    Ok(repeated_requests(setup, &[line(format!("SETRANGE %%##### {last_offset} x"))]).into())
}

/// Builds commands that compute unions, intersections and differences of maximum-size sets. Most of
/// the commands also store their result.
pub async fn combine(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_collections(setup).await?;
    let store_commands =
        ["SUNIONSTORE %%##### set", "SINTERSTORE %%##### set set", "SDIFFSTORE %%##### set no"];
    let commands = ["SUNIONSTORE to", "SINTERSTORE to", "SDIFFSTORE to set", "SUNION", "SINTER"];
    let many_key_requests =
        wide_requests(setup, &commands.map(|command| (command, "set")), REQUEST_WORDS_MAX - 3);
    Ok([repeated_requests(setup, &store_commands.map(line)), many_key_requests].concat().into())
}

/// Returns glob patterns of about `bytes` bytes or fewer. They are slow to match against a long
/// string of `a` characters, because each attempt fails as late as possible.
fn patterns(setup: &Setup<'_>, bytes: usize) -> Vec<String> {
    let shapes = [("*", "a", "b"), ("*", "?", "b"), ("*[", "b", "]"), ("", "*a", "b")];
    let mut patterns = Vec::new();
    for (first, middle, last) in sample(setup, &shapes) {
        let pattern = |count| [first, &*middle.repeat(count), last].concat();
        patterns.extend(setup.rng.sizes_up_to(bytes / middle.len()).into_iter().map(pattern));
    }
    patterns
}

/// Builds scans that match a long pattern against a long member of a collection. The cost is the
/// product of the two lengths.
pub async fn match_members(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let member = "a".repeat(setup.rng.near(KEY_VALUE_BYTES_MAX - 32));
    let commands = ["SADD set @", "HSET hash @ v", "ZADD sorted 1 @"];
    setup.store(commands.map(|command| line(command.replace('@', &member)).request())).await?;

    let scans = ["SSCAN set", "HSCAN hash", "ZSCAN sorted"].iter().cycle();
    let requests =
        patterns(setup, member.len() / 2).into_iter().zip(scans).map(|(pattern, scan)| {
            let scan = line(format!("{scan} 0 MATCH {pattern}"));
            let times = scan.times_max().min(setup.rng.scaled(BULK_COUNT));
            [
                scan.clone().request(),
                line("INCR n").then(&scan.times(times)).transaction().request(),
            ]
        });
    Ok(requests.flatten().collect::<Vec<_>>().into())
}

/// Builds `KEYS` and `SCAN` commands that match a pattern against thousands of maximum-length key
/// names.
pub async fn match_names(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let name = "a".repeat(KEY_NAME_BYTES_MAX - 5);
    setup.run(line(format!("SET {name}##### v")).numbered(setup.rng.scaled(3_000))).await?;

    let patterns = [patterns(setup, KEY_NAME_BYTES_MAX / 2), patterns(setup, 400_000)].concat();
    let commands = patterns
        .iter()
        .chain([&"*".to_owned()])
        .flat_map(|pattern| {
            [format!("KEYS {pattern}"), format!("SCAN 0 COUNT 1000 MATCH {pattern}")]
        })
        .map(|command| line(command).request())
        .collect::<Vec<_>>();
    Ok(commands.into())
}

/// Builds commands that scan all keys of a database with many small, large and expired keys.
pub async fn walk(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_collections(setup).await?;
    let rng = &setup.rng;
    setup.run(line("COPY list k#####").numbered(rng.scaled(BULK_COUNT / 2))).await?;
    setup.run(line("SET small##### v").numbered(rng.scaled(30_000))).await?;
    setup.run(line("SET brief##### v PX 1000").numbered(rng.scaled(30_000))).await?;

    let commands = ["DBSIZE", "RANDOMKEY", "KEYS none", "SCAN 0 COUNT 1000 TYPE hash", "INFO"];
    Ok(Vec::from(commands.map(|command| line(command).request())).into())
}

/// Builds reads that rank or search the members of a large collection.
pub async fn ranks(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_collections(setup).await?;
    let commands = [
        "ZRANK sorted 0001",
        "ZRANGE sorted 5000 5000",
        "ZCOUNT sorted -inf +inf",
        "ZRANGEBYSCORE sorted 9000 +inf LIMIT 0 1",
        "LPOS list none",
        "SRANDMEMBER set",
    ];
    Ok(repeated_requests(setup, &commands.map(line)).into())
}

/// Builds updates of large collections. Some, such as `LREM` and `ZUNIONSTORE`, scan all members.
pub async fn edits(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_collections(setup).await?;
    let commands = [
        "ZINCRBY sorted 1 0001",
        "ZREMRANGEBYSCORE sorted -2 -1",
        "HSET hash 0001 #####",
        "SMOVE set set 0001",
        "SREM set none",
        "RPOPLPUSH list list",
        "HPEXPIRE hash 1##### FIELDS 1 0001",
        "LREM list 0 none",
        "ZUNIONSTORE %%##### 2 sorted set",
        "COPY sorted %%##### REPLACE",
    ];
    Ok(repeated_requests(setup, &commands.map(line)).into())
}

/// Builds commands that each read the same large value many times.
pub async fn repeats(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_text(setup).await?;
    let value = setup.rng.text(KEY_VALUE_BYTES_MAX - 32);
    setup.run(Commands::new(["HSET", "hash", "f", value])).await?;
    setup.run(Commands::new(["SADD", "set", value])).await?;

    let commands = [("MGET", "text"), ("HMGET hash", "f"), ("EXISTS", "text")];
    let mut requests = wide_requests(setup, &commands, REQUEST_WORDS_MAX - 2);
    for count in setup.rng.sizes_up_to(KEY_CHOICES_MAX) {
        requests.push(line(format!("SRANDMEMBER set -{count}")).request());
        requests.push(line(format!("HRANDFIELD hash -{count} WITHVALUES")).request());
    }
    Ok([requests, repeated_requests(setup, &[line("GET text")])].concat().into())
}

/// Builds commands that delete or touch many large keys. `DEL` reads each value that it deletes.
pub async fn delete(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_many(setup).await?;
    let commands = [("DEL", "k#####"), ("UNLINK", "k#####"), ("TOUCH", "k#####")];
    let refill = line("COPY text k#####").numbered(setup.rng.scaled(BULK_COUNT)).request();
    Ok([wide_requests(setup, &commands, BULK_COUNT), vec![refill]].concat().into())
}

/// Builds transactions that watch many large keys. Each key is read at `WATCH`, and again by every
/// node at `EXEC`.
pub async fn watch(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_many(setup).await?;
    let requests = setup.rng.sizes_up_to(WATCHED_MAX).into_iter().map(|count| {
        let names = (0..count).map(|index| format!("k{index:05}"));
        let watch = Commands::new(["WATCH".to_owned()].into_iter().chain(names));
        watch.then(&line("INCR n").transaction()).request()
    });
    Ok(requests.collect::<Vec<_>>().into())
}

/// Builds Redis writes that return large values. They are expensive because nodes cache the whole
/// reply to each write, in case the write is retried.
pub async fn getset(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_text(setup).await?;
    let value = setup.rng.text(setup.rng.near(KEY_VALUE_BYTES_MAX));
    let commands = [
        Commands::new(["GETSET", "text", value]),
        line("INCR n").then(&line("GET text")).transaction(),
        line("COPY text other").then(&line("GETDEL other")).times(setup.rng.scaled(50)),
    ];
    Ok(RepeatedRequests { requests: commands.map(Commands::request).into(), operations_max: 4_000 })
}

/// Builds writes of many small and large keys that expire together, which the sweep must then
/// remove.
pub async fn expiry(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_text(setup).await?;
    let large_key_commands = line("COPY text k##### REPLACE").then(&line("PEXPIRE k##### 500"));
    let small_key_commands = line("SET small##### v PX 500").numbered(setup.rng.scaled(20_000));
    Ok(vec![
        large_key_commands.numbered(setup.rng.scaled(BULK_COUNT)).request(),
        small_key_commands.request(),
    ]
    .into())
}

/// Builds requests that keep writing Redis keys and flushing the database. Meanwhile, the
/// background sweep has to remove the keys that earlier flushes have deleted.
pub async fn flush(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_many(setup).await?;
    let large_write = line(format!("SETRANGE k##### {} x", KEY_VALUE_BYTES_MAX - 1));
    let fill = large_write.numbered(setup.rng.scaled(50)).then(&line("FLUSHDB")).request();
    let commands = [line("FLUSHDB"), line("SET k##### v").then(&line("FLUSHDB"))];
    Ok(RepeatedRequests {
        requests: [repeated_requests(setup, &commands), vec![fill]].concat(),
        operations_max: 200_000,
    })
}

/// Builds requests with the maximum number of commands or arguments, each for a different key.
pub async fn long(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let set = line("SET k##### v EX 600");
    let mut requests = repeated_requests(setup, std::slice::from_ref(&set));
    requests.push(set.numbered(setup.rng.scaled(20_000)).request());

    for count in setup.rng.sizes_up_to((REQUEST_WORDS_MAX - 1) / 2) {
        let pairs = (0..count).map(|index| format!(" {index:080} v"));
        requests.push(line(format!("MSET{}", pairs.collect::<String>())).request());
    }

    let values = [KEY_VALUE_BYTES_MAX, KEY_VALUE_BYTES_MAX + 1, REQUEST_BYTES_MAX + 1];
    requests
        .extend(values.map(|size| Commands::new(["SET", "text", setup.rng.text(size)]).request()));
    Ok(requests.into())
}

/// Builds Redis commands with large replies. The client never reads those replies.
pub async fn unread(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_text(setup).await?;
    let disconnect_after = Duration::from_millis(setup.rng.scaled(2_000) as u64);
    let commands = [line("GET text"), line(format!("MGET{}", " text".repeat(60)))];
    Ok(Vec::from(commands.map(|command| command.times(1_000).unread(disconnect_after))).into())
}

/// Builds large `PUBLISH` messages, and subscribers that use an expensive pattern and never read.
pub async fn publish(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let channel = "a".repeat(1_000);
    let text = setup.rng.text(KEY_VALUE_BYTES_MAX);
    let subscribe = line(format!("PSUBSCRIBE a* *{}b", &channel[..500]));
    let disconnect_after = Duration::from_millis(setup.rng.scaled(2_000) as u64);
    let publish = Commands::new(["PUBLISH", &channel, text]).times(setup.rng.scaled(100));
    Ok(vec![subscribe.unread(disconnect_after), publish.request()].into())
}
