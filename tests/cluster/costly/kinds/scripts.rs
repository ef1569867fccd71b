//! Expensive Lua scripts. The argument `n` controls how much work each script does.

use std::time::Duration;

use anyhow::Result;
use jeton_wire::resp::REQUEST_BYTES_MAX;

use super::keys::{sample, store_collections, store_text};
use crate::costly::phase::{RepeatedRequests, Setup};
use crate::costly::request::Commands;

fn eval(script: &str, key: &str, n: usize) -> Commands {
    let script = format!("local n = tonumber(ARGV[1]) {script}");
    Commands::new(["EVAL", &script, "1", key, &n.to_string()])
}

/// Builds the requests for `scripts`, each of which is a Lua source and the maximum for its
/// argument `n`. Each script is run with various values of `n`. Further requests are transactions
/// that repeat a script with one of those values.
fn build_script_requests(setup: &Setup<'_>, scripts: &[(&str, usize)]) -> RepeatedRequests {
    let rng = &setup.rng;
    let mut requests = Vec::new();
    for (script, n_max) in sample(setup, scripts) {
        let sizes = rng.sizes_up_to(*n_max);
        // Scripts on one key wait for each other, so each request has a key of its own.
        requests.extend(sizes.iter().map(|n| eval(script, rng.text(8), *n).request()));

        let script = eval(script, rng.text(8), sizes[rng.below(sizes.len())]);
        for count in sample(setup, &[script.times_max(), 2 + rng.below(50)]) {
            requests.push(script.times(*count).transaction().request());
        }
    }
    requests.into()
}

/// Builds scripts with CPU-bound loops. One script uses `pcall` to catch the error with which the
/// node aborts it.
pub async fn loops(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let scripts = [
        ("for i = 1, n do end", 2_000_000_000),
        ("for i = 1, n do pcall(function() for j = 1, n do end end) end", 1_000_000),
        ("local function f(d) if d > 0 then f(d - 1) f(d - 1) end end f(n)", 150),
        ("local t = {} for i = 1, n do table.insert(t, 1, i) end", 1_000_000),
        ("local t = {} for i = 1, n do t[i] = -i end for i = 1, n do table.sort(t) end", 400_000),
    ];
    Ok(build_script_requests(setup, &scripts))
}

/// Builds scripts that allocate much memory, or that copy or compare megabytes in one instruction.
pub async fn memory(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let scripts = [
        ("return #('x'):rep(n)", 2_000_000_000),
        ("local t = {} for i = 1, n do t[i] = {} end", 10_000_000),
        ("local s = ('x'):rep(2e6) for i = 1, n do local t = s .. i end", 100_000),
        ("local s = ('x'):rep(2e6) for i = 1, n do s:upper() end", 100_000),
        (
            "local s = ('x'):rep(2e6) local t = s .. 'y' for i = 1, n do local b = s < t end",
            100_000,
        ),
        ("local s = ('x'):rep(2e6) for i = 1, n do redis.sha1hex(s) end", 100_000),
        ("return (''):rep(n)", 2_000_000_000),
    ];
    Ok(build_script_requests(setup, &scripts))
}

/// Builds scripts whose Lua patterns cause heavy backtracking.
pub async fn patterns(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let scripts = [
        ("return ('a'):rep(n):find('.-b')", 250_000),
        ("local s = ('a'):rep(n) for i = 1, n do s:match('.*.*.*b') end", 10_000),
        ("return ('a'):rep(n):find(('a?'):rep(n) .. ('a'):rep(n) .. 'b')", 300),
        ("return #('('):rep(n):gsub('%b()', '')", 1_000_000),
        ("local s = ('a'):rep(n) return #s:gsub('.', s)", 100_000),
        ("return ('a'):rep(2 * n):find(('a'):rep(n) .. 'b', 1, true)", 2_000_000),
    ];
    Ok(build_script_requests(setup, &scripts))
}

/// Builds scripts that pass the same large Lua string to the node as thousands of arguments.
pub async fn arguments(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let table_script =
        |bytes| format!("local s, t = ('x'):rep({bytes}), {{}} for i = 1, n do t[i] = s end");
    let large_values_script = table_script(4_000_000);
    let key_names_script = table_script(1_000);
    let scripts = [
        (&*format!("{large_values_script} redis.pcall('exists', unpack(t))"), 7_990),
        (&*format!("{large_values_script} redis.log(redis.LOG_DEBUG, unpack(t))"), 7_990),
        (
            &*format!("{key_names_script} for i = 1, n do redis.pcall('exists', unpack(t)) end"),
            7_990,
        ),
    ];
    Ok(build_script_requests(setup, &scripts))
}

/// Builds scripts that call expensive Redis commands in a loop.
pub async fn calls(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_text(setup).await?;
    store_collections(setup).await?;

    let commands = [
        "'copy', 'text', KEYS[1] .. i, 'replace'",
        "'setrange', KEYS[1] .. i, 262143, 'x'",
        "'get', 'text'",
        "'smembers', 'set'",
        "'zrank', 'sorted', '0001'",
        "'zincrby', 'sorted', 1, '0001'",
        "'incr', KEYS[1] .. i",
    ];
    let scripts = commands.map(|command| format!("for i = 1, n do redis.call({command}) end"));
    Ok(build_script_requests(setup, &scripts.each_ref().map(|script| (script.as_str(), 20_000))))
}

/// Builds scripts that encode small Lua values into huge outputs, or decode short inputs into huge
/// tables.
pub async fn json(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let scripts = [
        ("local t = {1} for i = 1, n do t = {t, t} end return #cjson.encode(t)", 60),
        ("local s = '[' .. ('{},'):rep(1e5) .. '1]' for i = 1, n do cjson.decode(s) end", 10_000),
        ("local s = ('\\1'):rep(1e5) for i = 1, n do cjson.encode(s) end", 100_000),
        ("local t = {1} for i = 1, n do t = {t, t, t, t} end return #cmsgpack.pack(t)", 16),
        ("local s = ('x'):rep(1e5) for i = 1, n do struct.pack(s) end", 100_000),
        ("return #cjson.encode({[n] = 1})", 2_000_000_000),
    ];
    Ok(build_script_requests(setup, &scripts))
}

/// Builds scripts whose results are small in Lua, because they share values, but huge as Redis
/// replies.
pub async fn results(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let scripts = [
        ("local s, t = ('x'):rep(4e6), {} for i = 1, n do t[i] = s end return t", 100_000),
        ("local t = {} for i = 1, n do t[i] = t end return n > 1 and t or 1", 100_000),
        (
            "local t = {} for d = 1, 8 do local u = {} for i = 1, n do u[i] = t end t = u end \
          return t",
            100,
        ),
        ("if n > 1 then error(('x'):rep(n)) end", 8_000_000),
    ];
    Ok(build_script_requests(setup, &scripts))
}

/// Builds maximum-length scripts, which fill the script cache and are slow to compile.
pub async fn compile(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let mut requests = Vec::new();
    // For each `or` and each `elseif`, Lua's compiler traverses its whole list of pending jumps, so
    // the compile time is quadratic.
    let script_templates = [("local a ", "a=1 ", ""), ("local a return a ", "or a ", "")];
    let extra_templates = [("local a if a then ", "elseif a then ", "end")];
    for (first, middle, last) in sample(setup, &[&script_templates[..], &extra_templates].concat())
    {
        for count in setup.rng.sizes_up_to((REQUEST_BYTES_MAX - 100) / middle.len()) {
            let script = [first, &*middle.repeat(count), last, " --#####"].concat();
            requests.push(Commands::new(["EVAL", &script, "0"]).request());
            let load = Commands::new(["SCRIPT", "LOAD", &script]);
            requests.push(load.numbered(setup.rng.scaled(8)).request());
        }
    }

    requests.push(Commands::line("SCRIPT FLUSH").request());
    Ok(requests.into())
}

/// Builds scripts with infinite loops, whose clients disconnect without waiting for the reply.
pub async fn abandoned(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let disconnect_after = Duration::from_millis(setup.rng.scaled(500) as u64);
    let endless_script = || eval("while true do end", setup.rng.text(8), 0);
    let requests =
        setup.rng.sizes_up_to(endless_script().times_max()).into_iter().flat_map(|count| {
            let scripts = endless_script().times(count);
            [scripts.transaction().unread(disconnect_after), scripts.unread(disconnect_after)]
        });
    Ok(requests.collect::<Vec<_>>().into())
}
