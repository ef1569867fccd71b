//! Tests scripts against a stub command that echoes its last argument.

use std::time::Duration;

use super::*;

/// A CPU time limit that no test reaches, even on a slow machine. Only the step and byte limits can
/// then stop a script.
const AMPLE_TIME_LIMIT: Duration = Duration::from_secs(600);

fn interpreter(budget: &Rc<ScriptBudget>) -> Interpreter {
    let echo_last_argument: CommandCallback = Rc::new(|words| Ok(RedisReply::text(words.last())));
    Interpreter::new(budget, &echo_last_argument).unwrap()
}

fn script(text: &str) -> Script {
    let digest = sha1(text.as_bytes()).into();
    Script { digest, text: text.to_owned().into(), ..Script::default() }
}

fn format_reply(reply: RedisReply) -> String {
    match reply {
        RedisReply::Text(text) => String::from_utf8_lossy(&text).into_owned(),
        RedisReply::Int(number) => number.to_string(),
        RedisReply::Error(error) => error.to_string(),
        other => format!("{other:?}"),
    }
}

/// Returns a script's reply, or the name of the limit that it exceeded.
fn run_with_limits(steps: usize, time: Duration, text: &str) -> String {
    let budget = Rc::new(ScriptBudget::with_limits(steps, time));
    let reply = interpreter(&budget).run(&script(text));
    budget
        .refusal()
        .map_or_else(|| format_reply(reply), |refusal| refusal.limit().unwrap().to_owned())
}

fn run(text: &str) -> String {
    run_with_limits(budget::SCRIPT_STEPS_MAX, AMPLE_TIME_LIMIT, text)
}

#[test]
fn sandbox_protects_globals_without_changing_lua_functions() {
    for (text, expected) in [
        ("local t = {} for i = 1, 3 do table.insert(t, 1, i) end return table.concat(t)", "321"),
        ("local t = {1, 2, 3} return table.remove(t, 1) .. table.remove(t) .. #t", "131"),
        ("return select('#', table.remove({}))", "0"),
        ("local t = {'b', 'c', 'a'} table.sort(t) return table.concat(t)", "abc"),
        ("return select('#', unpack({1, 2, 3}, -1, 5))", "7"),
        ("local t = {} for i = 1, 7999 do t[i] = i end return select('#', unpack(t))", "7999"),
        ("local t = {} for i = 1, 7990 do t[i] = i end return math.max(unpack(t))", "7990"),
        (
            "local t = {} for i = 1, 7900 do t[i] = 'k' .. i end return redis.call(unpack(t))",
            "k7900",
        ),
        ("return select('#', pcall(string.byte, ('a'):rep(99), 1, 99))", "100"),
        ("return ('a'):rep(99):byte(1, 99)", "97"),
        ("return ('ab'):rep(2) .. (''):rep(2147483647)", "abab"),
        ("return ('%s %d'):format('a', math.min(3, '2')) .. string.char(33)", "a 2!"),
        ("\nlocal most = math.max(1, nil)", "user_script:2: bad argument #2 to 'max' (number"),
        ("local _, error = pcall(function() return nothing end) return error .. '!'", "'nothing'!"),
        ("return select(2, xpcall(function() return nothing end, tostring))", "'nothing'"),
        ("return select(2, pcall(string.gsub, 'a', 'a', function() error({7}) end))[1]", "7"),
        ("error({err = 'LIMITED slow down'})", "LIMITED slow down"),
        ("error()", "ERR the script raised a non-string error"),
        ("return (", "unexpected symbol"),
        ("return _G.tostring(_G.other == nil)", "Script attempted to access"),
        ("return loadstring('return 1')", "nonexistent global variable 'loadstring'"),
        ("count = 1", "readonly table"),
        ("redis.call = 1", "readonly table"),
        ("return unpack({}, 0/0, 2147483647)", "too many results"),
        ("return unpack({1, 2, 3}, -2, 2147483647)", "too many results"),
        ("return unpack({1, 2, 3}, -2147483648, -2)", "too many results"),
        ("return unpack({1, 2, 3}, 2147483648, 2147483647)", "too many results"),
        (
            "table.insert({}, -2147483648, 1)",
            "user_script:1: bad argument #2 to 'insert' (position",
        ),
        ("table.insert({}, '2147483648', 1)", "out of bounds"),
        ("return ('a'):rep(2000):find(('a?'):rep(2000))", "pattern too complex"),
    ] {
        let actual_reply = run(text);
        assert!(actual_reply.contains(expected), "{text}: {actual_reply}");
    }
}

#[test]
fn cjson_encodes_and_decodes() {
    for (text, json) in [
        ("return cjson.encode({1, 2.5, 'a/\"b\\0'})", r#"[1,2.5,"a\/\"b\u0000"]"#),
        ("return cjson.encode({})", "{}"),
        ("return cjson.encode({user = 'alice'})", r#"{"user":"alice"}"#),
        ("return cjson.encode(0.1 + 0.2)", "0.3"),
        ("return cjson.encode({1, cjson.null, 3})", "[1,null,3]"),
        (
            r#"return cjson.encode(cjson.decode('{"a": [-1, 2.5, true]}'))"#,
            r#"{"a":[-1,2.5,true]}"#,
        ),
        ("return tostring(cjson.decode('[null]')[1] == cjson.null)", "true"),
        ("local t = {} for i = 1, 9000 do t[i] = 'a' end return #cjson.encode(t)", "36001"),
    ] {
        assert_eq!(run(text), json, "{text}");
    }

    for (text, expected) in [
        ("return cjson.decode('{')", "invalid JSON"),
        ("return cjson.decode('1 2')", "invalid JSON"),
        ("return cjson.decode(('['):rep(100000))", "invalid JSON"),
        ("local t = {} t[1000] = 1 return cjson.encode(t)", "sparse"),
        ("local t = {} t.t = t return cjson.encode(t)", "too many levels"),
    ] {
        assert!(run(text).contains(expected), "{text}");
    }
}

/// Lua code that defines `s`, a string of 4 MiB, and `t`, a table that contains `s` a hundred
/// times.
const LARGE: &str = "local s, t = ('0'):rep(1024):rep(4096), {} for i = 1, 100 do t[i] = s end ";

/// Returns Lua code that builds a table with only 30 elements, at the indexes 1, 2, 4, 8 and so on.
/// Lua's `#` reports its length as half a billion.
fn sparse_table_code() -> String {
    let entries: Vec<_> = (0..30).map(|power| format!("[{}] = 1", 1_u32 << power)).collect();
    format!("local t = {{{}}} ", entries.join(", "))
}

#[test]
fn script_that_exceeds_the_step_limit_is_stopped_even_if_it_catches_errors() {
    for text in [
        "while true do end".to_owned(),
        "while true do pcall(function() while true do end end) end".to_owned(),
        "local function f() while true do end end xpcall(f, f) return 1".to_owned(),
        "local function f() while true do pcall(f) end end f()".to_owned(),
        "return setmetatable({}, {__concat = function() while true do end end}) .. ''".to_owned(),
        "pcall(string.find, ('a'):rep(20000), '(.-)%1b') return 1".to_owned(),
        "return ('a'):rep(40):match(('a?'):rep(40) .. ('a'):rep(40) .. 'b')".to_owned(),
        "return ('('):rep(20000):find('%b()')".to_owned(),
        "return ('a'):rep(20000):find('[' .. ('b'):rep(20000) .. ']')".to_owned(),
        "return ('a'):rep(20000):gsub('', ('%0'):rep(20000))".to_owned(),
        "local t = {} for _ = 1, 40 do t = {t, t} end return cjson.encode(t)".to_owned(),
        "local t = {} for _ = 1, 15 do t = {t, t, t, t} end return t".to_owned(),
        "while true do redis.pcall('ping') end".to_owned(),
        format!("local a return a{}", " or a".repeat(20_000)),
        format!("{LARGE} return math.max(unpack(t))"),
        format!("{LARGE} return math.min(unpack(t))"),
        format!("{LARGE} return string.char(unpack(t))"),
        format!("{LARGE} return ('%d'):rep(100):format(unpack(t))"),
        sparse_table_code() + "table.insert(t, 1, 1)",
        sparse_table_code() + "table.remove(t, 1)",
        sparse_table_code() + "table.remove(t, 2 ^ 32 + 1)",
        sparse_table_code() + "table.sort(t, rawequal)",
        sparse_table_code() + "table.foreachi(t, redis.log)",
    ] {
        let script_tail = &text[text.len().saturating_sub(100)..];
        assert_eq!(
            run_with_limits(200_000, AMPLE_TIME_LIMIT, &text),
            "SCRIPT_STEPS_MAX",
            "{script_tail}"
        );
    }
}

#[test]
fn cpu_time_limit_stops_a_script_with_few_but_slow_instructions() {
    for (byte, work) in [
        (0, "if s < s then end"),
        (b'0', "n = s + 1"),
        (b'0', "tonumber(s)"),
        (b'a', "s:upper()"),
        (b'a', "s:reverse()"),
    ] {
        // Each operation takes milliseconds, but all repetitions together are fewer than a thousand
        // instructions.
        let repeated_statements = format!("{work}; ").repeat(150);
        let text =
            format!("local s, list, n = ARGV[1], table {repeated_statements} list.is_done = true");

        let budget = Rc::new(ScriptBudget::with_limits(usize::MAX, Duration::from_millis(10)));
        let interpreter = interpreter(&budget);
        interpreter.run(&Script { args: vec![vec![byte; 3 << 20].into()], ..script(&text) });
        assert_eq!(budget.refusal().and_then(RedisError::limit), Some("SCRIPT_TIME_MAX"), "{work}");

        // The script must have been stopped before its last statement.
        interpreter.lua.remove_hook();
        let list: Table = interpreter.globals.raw_get("table").unwrap();
        assert!(!list.raw_get::<bool>("is_done").unwrap(), "{work}");
    }
}

#[test]
fn script_that_exceeds_a_size_limit_is_stopped_even_if_it_catches_errors() {
    let name = "n".repeat(400_000);
    let tracebacks = format!(
        "local t = {{}} function t.{name}() redis.call() end \
         for _ = 1, 200 do pcall(function() t.{name}() end) end"
    );

    for (text, limit) in [
        ("pcall(string.rep, s, 9)", "SCRIPT_MEMORY_BYTES_MAX"),
        ("pcall(function() return s .. s .. s .. s end)", "SCRIPT_MEMORY_BYTES_MAX"),
        ("xpcall(function() return table.concat(t) end, type)", "SCRIPT_MEMORY_BYTES_MAX"),
        ("pcall(string.gsub, ('a'):rep(99), 'a', s)", "SCRIPT_MEMORY_BYTES_MAX"),
        ("pcall(redis.pcall, 'exists', unpack(t))", "SCRIPT_COMMAND_BYTES_MAX"),
        ("s = s:sub(1, 2 ^ 20) for _ = 1, 99 do redis.pcall(s) end", "SCRIPT_COPIED_BYTES_MAX"),
        ("for _ = 1, 99 do pcall(redis.sha1hex, s) end", "SCRIPT_COPIED_BYTES_MAX"),
        (&tracebacks, "SCRIPT_COPIED_BYTES_MAX"),
        ("return t", "SCRIPT_ANSWER_BYTES_MAX"),
        ("return {{err = s}, {ok = s}}", "SCRIPT_ANSWER_BYTES_MAX"),
    ] {
        let prefix = if text.len() < 100 { LARGE } else { "" };
        assert_eq!(run(&format!("{prefix} {text}")), limit, "{text:.100}");
    }
}

#[test]
fn scripts_in_one_interpreter_share_a_budget_and_are_compiled_only_once() {
    let budget = Rc::new(ScriptBudget::with_limits(200_000, AMPLE_TIME_LIMIT));
    let interpreter = interpreter(&budget);

    // Compiling this script uses half of the step budget. So it can run a hundred times only if it
    // is compiled just once.
    let long_script = script(&format!("return 1 --{}", "-".repeat(100_000)));
    for _ in 0..100 {
        assert_eq!(interpreter.run(&long_script), RedisReply::Int(1));
    }

    // The remaining budget is enough for one run of this loop, but not for two.
    let busy_loop = script("for _ = 1, 60000 do end");
    assert_eq!(interpreter.run(&busy_loop), RedisReply::Nil);
    interpreter.run(&busy_loop);
    assert_eq!(budget.refusal().and_then(RedisError::limit), Some("SCRIPT_STEPS_MAX"));
}

#[test]
fn step_limit_is_reported_wherever_in_a_script_it_is_reached() {
    let text = "local t = cjson.decode('{\"a\": [1, \"b\"]}') \
                for word in ('a b'):gmatch('%a') do table.insert(t.a, 1, word) end \
                xpcall(redis.call, tostring) pcall(string.find, 'a', '[') \
                pcall(string.gsub, 'a', '.', error) redis.error_reply(redis.sha1hex('a')) \
                return {(cjson.encode(t):gsub('%d', {})), redis.call('echo', 'a')}";
    let full_reply = run(text);

    // Raise the step limit until the script completes. Every run with a lower limit must fail with
    // `SCRIPT_STEPS_MAX`, and not with another error.
    let mut steps = 0;
    while run_with_limits(steps, AMPLE_TIME_LIMIT, text) == "SCRIPT_STEPS_MAX" {
        steps += BUDGET_CHECK_INTERVAL as usize;
    }

    assert!(full_reply.starts_with("List") && steps > 1_000, "{full_reply} after {steps}");
    assert_eq!(run_with_limits(steps, AMPLE_TIME_LIMIT, text), full_reply);
}

#[test]
fn common_patterns_on_large_strings_stay_within_the_step_limit() {
    for (text, expected) in [
        ("#(' ' .. x .. ' '):match('^%s*(.-)%s*$')", "262000"),
        ("#('a' .. blanks .. 'b'):match('^%s*(.-)%s*$')", "262002"),
        ("#(blanks .. 'a'):gsub('%s+$', '')", "262001"),
        ("#select(3, ('a.' .. x .. '.c'):match('^([^.]+)%.([^.]+)%.([^.]+)$'))", "1"),
        (r#"('{"a":"' .. x .. '","user" : "alice"}'):match('"user"%s*:%s*"([^"]+)"')"#, "alice"),
        ("#select(4, ('a|b|c|' .. x):match('^([^|]*)|([^|]*)|([^|]*)|([^|]*)$'))", "262000"),
        ("tostring(x:match('([^,]*),'))", "nil"),
        ("tostring((x:gmatch('(.-),')()))", "nil"),
        ("tostring(x:match('^(.*)x*y'))", "nil"),
        ("tostring(x:find(x:sub(131000) .. 'y', 1, true))", "nil"),
    ] {
        let text = format!("local x, blanks = ('x'):rep(262000), (' '):rep(262000) return {text}");
        assert_eq!(
            run_with_limits(budget::SCRIPT_STEPS_MAX / 4, AMPLE_TIME_LIMIT, &text),
            expected,
            "{text}"
        );
    }
}

#[test]
fn random_patterns_give_same_results_as_builtin_lua() {
    let seeds = std::env::var("JETON_PATTERN_SEEDS").map_or(3, |count| count.parse().unwrap());
    for seed in 1..=seeds {
        let text = include_str!("random_patterns.lua").replace("SEED", &(seed * 7_919).to_string());
        let lua = Lua::new();
        let expected: Vec<LuaString> = lua.load(&text).set_name(CHUNK_NAME).call(()).unwrap();

        let budget = Rc::new(ScriptBudget::with_limits(usize::MAX, AMPLE_TIME_LIMIT));
        let reply = interpreter(&budget).run(&script(&text));
        let RedisReply::List(actual) = reply else { panic!("seed {seed}: {reply:?}") };

        assert_eq!(actual.len(), expected.len());
        for (actual, expected) in actual.iter().zip(expected) {
            let expected = RedisReply::Text(expected.as_bytes().to_vec().into());
            assert_eq!(*actual, expected, "seed {seed}");
        }
    }
}
