//! What scripts cannot do: reach other values than the listed ones, change what later scripts find,
//! crash the node, or outlive a kill.

use std::collections::BTreeSet;

use common::{Client, Node, Reply, wait_until};
use redis_rust::Config;

fn eval(client: &mut Client, text: &str) -> Reply {
    client.call(&["EVAL", text, "0"])
}

/// Loads a library with the function `f`. `start` runs while the library is loaded.
fn load(client: &mut Client, start: &str, body: &str) {
    let text =
        format!("#!lua name=l\n{start}\nredis.register_function('f', function() {body} end)");
    assert_eq!(client.call(&["FUNCTION", "LOAD", "REPLACE", &text]).text(), "l");
}

/// The values that scripts and functions can reach, by the prefix of their paths.
const REACHABLE: &[(&str, &str)] = &[
    (
        "",
        "_G _G:meta _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo \
         getmetatable ipairs load loadstring math next os pairs pcall rawequal rawget rawset redis \
         select setmetatable string struct table text:meta tonumber tostring type unpack xpcall",
    ),
    ("bit.", "arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex"),
    (
        "cjson.",
        "_NAME _VERSION decode decode_array_with_array_mt decode_invalid_numbers decode_max_depth \
         encode encode_invalid_numbers encode_keep_buffer encode_max_depth encode_number_precision \
         encode_sparse_array new null",
    ),
    ("cmsgpack.", "_COPYRIGHT _DESCRIPTION _NAME _VERSION pack unpack unpack_limit unpack_one"),
    ("coroutine.", "create resume running status wrap yield"),
    (
        "math.",
        "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max \
         min modf pi pow rad random randomseed sin sinh sqrt tan tanh",
    ),
    ("os.", "clock"),
    (
        "redis.",
        "LOG_DEBUG LOG_NOTICE LOG_VERBOSE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM REPL_ALL \
         REPL_AOF REPL_NONE REPL_REPLICA REPL_SLAVE SERVER_NAME acl_check_cmd call error_reply \
         log pcall set_repl setresp sha1hex status_reply",
    ),
    ("string.", "byte char dump find format gfind gsub len lower match rep reverse sub upper"),
    ("struct.", "pack size unpack"),
    ("table.", "concat foreach foreachi getn insert maxn remove setn sort"),
];

#[test]
fn scripts_reach_only_the_listed_values_and_can_change_none() {
    let walk = include_str!("../data/reachable.lua");
    let check = |found: Reply, more: (&str, &str)| {
        let found: BTreeSet<String> = found.text().split(' ').map(String::from).collect();
        let listed = REACHABLE.iter().chain([&more]).flat_map(|(prefix, names)| {
            names.split(' ').map(move |name| format!("{prefix}{name}"))
        });
        let listed: BTreeSet<String> = listed.collect();
        let differences: Vec<_> = found.symmetric_difference(&listed).collect();
        assert!(differences.is_empty(), "{differences:?}");
    };
    let node = Node::start();
    let mut client = node.connect();
    let found = eval(&mut client, &format!("local roots = {{}} {walk}"));
    check(found, ("redis.", "breakpoint debug replicate_commands"));
    load(&mut client, "local roots = { loading = redis }", walk);
    let loading = " .LOG_DEBUG .LOG_NOTICE .LOG_VERBOSE .LOG_WARNING .REDIS_VERSION \
                   .REDIS_VERSION_NUM .SERVER_NAME .log .register_function";
    check(client.run("FCALL f 0"), ("loading", loading));
    for name in REACHABLE[0].1.split(' ').filter(|name| *name != "redis" && !name.contains(':')) {
        let text = format!("#!lua name=other\nreturn {name}");
        let refused = client.call(&["FUNCTION", "LOAD", &text]);
        assert!(refused.error().contains("nonexistent global variable"), "{name}: {refused}");
    }
}

#[test]
fn a_script_changes_nothing_for_later_scripts() {
    let (node, untouched) = (Node::start(), Node::start());
    let change = "cjson.encode_number_precision(1) cjson.decode_max_depth(1) math.randomseed(7) \
                  math.random() collectgarbage('setpause', 1e9) collectgarbage() \
                  collectgarbage('setstepmul', 1) collectgarbage('stop') error('end')";
    let look = "for i = 1, 3000 do local garbage = ('x'):rep(1e4) .. i end \
                return {cjson.encode(cjson.decode('[[1.25]]')), math.random(1e9), gcinfo() < 5000}";
    let expected = eval(&mut untouched.connect(), look);
    assert_eq!(expected.items()[2], Reply::Int(1));
    let mut client = node.connect();
    assert!(eval(&mut client, change).error().contains("end"));
    assert_eq!(eval(&mut client, look), expected);
    load(&mut client, "", change);
    assert!(client.run("FCALL f 0").error().contains("end"));
    load(&mut client, "", look);
    assert_eq!(client.run("FCALL f 0"), expected);
}

/// The node runs on a thread with the default size of stack.
#[test]
fn scripts_of_the_advisories_get_an_answer() {
    let node = Node::start();
    let mut client = node.connect();
    let deepest = |work: &str| {
        format!(
            "local function down(n) if n == 0 then {work} return end \
             ('a'):gsub('a', function() table.sort({{1, 2}}, function() down(n - 1) end) end) end \
             down(97) return 'done'"
        )
    };
    for (text, answer) in [
        ("return unpack({1}, 0, 2147483647)", "too many results to unpack"),
        ("return unpack({1}, -2147483648, 2147483647)", "too many results to unpack"),
        ("return select('#', unpack({1}, -2147483648, -2147483646))", "(integer) 3"),
        ("local t = {1, 2} return tostring(t[-2147483648])", "nil"),
        ("return select(2, loadstring(string.dump(function() end)))", "unexpected symbol"),
        (
            "for i = 1, 2000 do local _, words = pcall(loadstring('local a error(1)', '=n' .. i)) \
             assert(words == 'n' .. i .. ':1: 1') end return 'done'",
            "done",
        ),
        ("return bit.tohex(65535, -2147483648)", "0000FFFF"),
        ("return struct.pack('>I2147483648', 10)", "integral size overflow"),
        ("return ('a'):rep(4e5):match(('a?'):rep(4e5))", "pattern too complex"),
        ("return ('ab'):rep(2^31 - 1)", "not enough memory"),
        ("return #(''):rep(2^31 - 1)", "(integer) 0"),
        ("local t = {} t[1] = t t[2] = t return t", "reached lua stack limit"),
        ("local function f() return coroutine.wrap(f)() end f()", "C stack overflow"),
        ("local function f() ('a'):gsub('a', f) end f()", "C stack overflow"),
        ("return select(2, xpcall(error, error))", "error in error handling"),
        ("return redis.error_reply('A b\\r\\n+c')", "A b  +c"),
        ("error('a\\r\\n+b')", "a  +b"),
        (&deepest("cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))"), "done"),
        (
            &deepest("cjson.encode(cjson.decode(('{\"a\":'):rep(1000) .. 1 .. ('}'):rep(1000)))"),
            "done",
        ),
        (&deepest("cmsgpack.unpack(('\\129\\1'):rep(1000) .. '\\1')"), "done"),
        (&deepest("string.match(('a'):rep(500), ('a?'):rep(500))"), "done"),
    ] {
        let reply = eval(&mut client, text).to_string();
        assert!(reply.contains(answer), "{text}: {reply}");
    }
    client.send(&["EVAL", "local t = {} t.map = {t} return t", "0"]);
    client.send(&["PING"]);
    // The client's parser would need more stack than the node.
    std::thread::scope(|scope| {
        let reader = std::thread::Builder::new().stack_size(64 << 20);
        reader.spawn_scoped(scope, || drop(client.read())).expect("a thread");
    });
    assert_eq!(client.read().to_string(), "PONG");
}

#[test]
fn patterns_match_as_in_lua() {
    let node = Node::start();
    let mut client = node.connect();
    for (call, results) in [
        ("find('a.b', '.', 1, true)", "2 2"),
        ("find('abc', '', 10)", "4 3"),
        ("find('abcb', '()(b)$', -3)", "4 4 4 b"),
        ("find('abc', '^b')", "nil"),
        ("match('k = [v]', '^(%w+)%s*=%s*(%b[])')", "k [v]"),
        ("match('<a><b>', '<(.-)>') .. ('<a><b>'):match('<(.*)>')", "aa><b"),
        ("match('x]-a', '[]%-]+[^%d-z]?')", "]-a"),
        ("match('say \"it\"', '([\"\\'])(.-)%1')", "\" it"),
        ("gsub('THE (quick) fox', '%f[%a]%a+', '<%0>')", "<THE> (<quick>) <fox> 3"),
        ("gsub('abc', '%w*', '-')", "-- 2"),
        ("gsub('abc', '', '%%', 2)", "%a%bc 2"),
        ("gsub('aab', '^a', '')", "ab 1"),
        ("gsub('a b', '%a', {a = 1})", "1 b 2"),
        ("gsub('ab', '()(.)', function(at, c) return at == 2 and c:upper() end)", "aB 2"),
        ("len((('ab'):rep(700):gsub('a', 'xy')))", "2100"),
        ("gmatch('^a', '^a')()", "^a"),
        ("find('a', '%')", "malformed pattern (ends with '%')"),
        ("find('a', '[a')", "malformed pattern (missing ']')"),
        ("find('a', '(a')", "unfinished capture"),
        ("match('a', 'a)')", "invalid pattern capture"),
        ("gsub('a', 'a', '%2')", "invalid capture index"),
        ("gsub('a', 'a', {a = {}})", "invalid replacement value (a table)"),
        ("find('a', ('()'):rep(33))", "too many captures"),
    ] {
        let text = format!(
            "local all = {{pcall(function() return string.{call} end)}} \
             return (table.concat({{tostring(all[2]), unpack(all, 3)}}, ' '):gsub('^user.-: ', ''))"
        );
        assert_eq!(eval(&mut client, &text).text(), results, "{call}");
    }
}

#[test]
fn no_script_outlives_a_kill() {
    let node = Node::with(Config::default().set("busy-reply-threshold", "20").unwrap());
    let (mut admin, mut runner) = (node.connect(), node.connect());
    // `sparse` has 30 entries and a length of 2^29. `wide` has a reply of 2^60 values.
    let start = "local function spin() while true do end end local s = ('a'):rep(1e5) \
                 local sparse = '' for i = 0, 29 do sparse = sparse .. '[2^' .. i .. ']=1,' end \
                 sparse = loadstring('return {' .. sparse .. '}')() \
                 local wide = {} for i = 1, 60 do wide = {wide, wide} end";
    for text in [
        "xpcall(spin, spin)",
        "xpcall(error, spin)",
        "while true do xpcall(spin, function() xpcall(spin, spin) end) end",
        "while true do coroutine.resume(coroutine.create(function() xpcall(spin, spin) end)) end",
        "local function f(n) for i = 1, n do coroutine.wrap(f)(n - 1) end end f(30)",
        "return pcall(spin)",
        "s:find('a*a*a*a*a*b')",
        "s:gsub('.-.-.-b', '')",
        "for _ in s:gmatch('(a*)(a*)%2%1b') do end",
        "table.insert({}, -2^31, 1)",
        "table.remove(sparse, 1)",
        "table.sort(sparse, rawequal)",
        "local t, z = {}, ('\\0'):rep(65e3) for i = 1, 1e3 do t[i] = z end \
         while true do table.sort(t) end",
        "table.foreachi(sparse, math.randomseed)",
        "local t = {} s = s:rep(100) for i = 1, 1e5 do t[i] = s end table.sort(t)",
        "s = s:rep(50) while true do s:upper() end",
        "local t = {} for i = 1, 1e5 do t[i] = {} end while true do collectgarbage() end",
        "while true do loadstring('return a' .. (' or a'):rep(6e4)) end",
        "cjson.encode(wide)",
        "for i = 1, 16 do wide = {wide, wide, wide, wide, wide, wide} end cmsgpack.pack(wide)",
        "return wide",
    ] {
        let text = format!("{start} {text}");
        load(&mut admin, "", &text);
        for (request, kill) in [("EVAL", &*text), ("FCALL", "f")].iter().zip(["SCRIPT", "FUNCTION"])
        {
            runner.send(&[request.0, request.1, "0"]);
            wait_until(&text, || admin.run("PING").is_error());
            assert_eq!(admin.ask(&format!("{kill} KILL")), "OK");
            let reply = runner.read();
            assert!(reply.error().starts_with("ERR Script killed by user"), "{text}: {reply}");
        }
    }
}

#[test]
fn a_reply_without_end_stops_at_the_output_limit() {
    let limit = Config::default().set("client-output-buffer-limit", "normal 2mb 0 0").unwrap();
    let node = Node::with(limit);
    let mut client = node.connect();
    client.send(&[
        "EVAL",
        "local t = ('x'):rep(999) for i = 1, 60 do t = {t, t} end return t",
        "0",
    ]);
    assert!(client.is_closed());
    assert_eq!(eval(&mut node.connect(), "return ('x'):rep(1e6)").text().len(), 1_000_000);
}

/// The test doubles the work of the library until the node refuses it from a client.
#[test]
fn a_slow_library_loads_from_the_aof_and_from_a_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = || {
        let config = Config::default().set("dir", dir.path().to_str().expect("UTF-8")).unwrap();
        config.set("appendonly", "yes").unwrap()
    };
    let library = |rounds: u64| {
        format!(
            "#!lua name=l\nfor i = 1, {rounds} do end redis.register_function('f', function() end)"
        )
    };
    let node = Node::with(config());
    let mut client = node.connect();
    let mut texts = (24..).map(|bits| library(1 << bits));
    let slow = texts.find(|text| client.call(&["FUNCTION", "LOAD", "REPLACE", text]).is_error());
    client.expect(&[("FUNCTION FLUSH", "OK")]);
    node.stop();
    let parts = std::fs::read_dir(dir.path().join("appendonlydir")).expect("the directory");
    let mut parts = parts.map(|entry| entry.expect("an entry").path());
    let part = parts.find(|path| path.to_string_lossy().ends_with("incr.aof")).expect("a part");
    let mut bytes = std::fs::read(&part).expect("the part");
    bytes.extend(common::encode(&["FUNCTION", "LOAD", &slow.expect("a slow library")]));
    std::fs::write(&part, bytes).expect("the part is written");
    let primary = Node::with(config().set("repl-diskless-sync-delay", "0").unwrap());
    let replica = Node::start();
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    for node in [&primary, &replica] {
        let mut client = node.connect();
        wait_until("the library is loaded", || {
            client.run("FUNCTION LIST").to_string().contains("library_name")
        });
    }
}
