//! The Lua libraries that parse client-supplied text: `cjson`, `cmsgpack` and string patterns.

use base::resp::{Args, Output, OwnedArgs, Protocol, Reply};
use base::text::from_hex;
use mlua::Lua;
use scripting::{Engine, EngineKind, Host, RedisVersion, Refusal, ScriptArgs, Tick};
use serde_json::Value;
use storage::log::Targets;

use super::bench::strings;
use super::{Seeds, parts};

const CHECKS: &str = include_str!("checks.lua");

thread_local! {
    static OURS: (Engine, usize) = {
        let mut engine = Engine::new(EngineKind::Scripts, RedisVersion([7, 2, 6])).unwrap();
        let place = engine.define(CHECKS.as_bytes()).unwrap();
        (engine, place)
    };
    /// The reference: a Lua state with the stock `string` library.
    static REAL: (Lua, mlua::Function) = {
        let lua = Lua::new();
        let checks = lua.load(CHECKS).into_function().unwrap();
        (lua, checks)
    };
}

/// A host that kills a script after some time, because a pattern may take exponential time.
struct Timer {
    ticks_left: usize,
}

impl Host for Timer {
    fn call(&mut self, _: Args<'_>, _: &mut Output) -> Result<(), Refusal> {
        unreachable!("the checks call no command")
    }

    fn may_run(&self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn set_resp3(&mut self, _: bool) {}

    fn protocol(&self) -> Protocol {
        Protocol::Resp2
    }

    fn set_targets(&mut self, _: Targets) {}

    fn tick(&mut self) -> Tick {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left == 0 { Tick::Kill("too slow") } else { Tick::Continue }
    }
}

/// Calls a function of `checks.lua`. Returns `None` if the function returns nothing, or is killed.
fn check(args: &[&[u8]], ticks_left: usize) -> Option<Vec<u8>> {
    let args = OwnedArgs::from_parts(args.iter().copied());
    let given = ScriptArgs { args: args.args(), first: 0, keys: 0 };
    let mut timer = Timer { ticks_left };
    let mut reply = Reply::default();
    match OURS.with(|(engine, place)| engine.run(*place, given, &mut timer, &mut reply)) {
        Ok(_) => strings(&Vec::from_iter(reply.output.iter()).concat()).pop(),
        Err(_) if timer.ticks_left == 0 => None,
        Err(failure) => panic!("{}", failure.describe(b"checks").escape_ascii()),
    }
}

/// `cjson` must read all that `serde_json` reads, and write the same value.
pub fn cjson(input: &[u8]) -> bool {
    let written = check(&[b"cjson", input], usize::MAX);
    if let Ok(value) = serde_json::from_slice(input) {
        let again = serde_json::from_slice(written.as_ref().expect("valid JSON is read")).unwrap();
        assert!(is_alike(&value, &again), "{value} has become {again}");
    }
    written.is_some()
}

/// `cjson` keeps 14 digits.
fn is_alike(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => {
            let [a, b] = [a, b].map(|number| number.as_f64().unwrap());
            (a - b).abs() <= a.abs() * 1e-13 + f64::MIN_POSITIVE
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_alike(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_alike(a, b))
        }
        _ => a == b,
    }
}

pub fn cjson_seeds() -> Seeds {
    let deep = "[".repeat(999) + &"]".repeat(999);
    let object = r#"{"a": [1, -2.5e-3, true, false, null], "b": {}, "c": []}"#;
    let string = r#""\"\\\/\b\f\n\r\t\u00e9\ud83d\ude00é""#;
    [object, string, "[0x1f, +1, -inf, nan, 12345678901234567890]", &deep].map(Vec::from).into()
}

pub fn cmsgpack(input: &[u8]) -> bool {
    check(&[b"cmsgpack", input], usize::MAX).is_some()
}

pub fn cmsgpack_seeds() -> Seeds {
    let numbers =
        "ccff cd0100 ce00010000 cf0000000100000000 d080 d1ff7f ca3f000000 cb3fb999999999999a";
    let long = "dc0001 de0001 d90161 dd00000001 df00000001 da000162 db0000000163";
    ["93 01 ff c0 82 a161 c3 90 c2", numbers, long, &("91".repeat(20) + "01")].map(from_hex).into()
}

/// The input is a pattern, a subject, a replacement and a position, one per line. Our matcher must
/// produce the same results and errors as the stock one.
pub fn patterns(input: &[u8]) -> bool {
    let [pattern, subject, replacement, position] = parts(input, b"\n");
    // Lua has no limit for the depth of a pattern.
    if input.len() >= base::limits::SCRIPT_PATTERN_DEPTH_MAX {
        return false;
    }
    let args = [b"patterns", pattern, subject, replacement, position];
    let Some(ours) = check(&args, 20) else { return false };
    REAL.with(|(lua, checks)| {
        lua.globals().set("ARGV", args.map(|arg| lua.create_string(arg).unwrap())).unwrap();
        let real = checks.call::<mlua::BString>(()).unwrap();
        assert!(ours == *real, "ours: {}\nLua: {}", ours.escape_ascii(), real.escape_ascii());
    });
    true
}

pub fn pattern_seeds() -> Seeds {
    let seeds = [
        "^(%w+)%s*=%s*(.-)$\nkey = a value\n%2%%%1\n1",
        "%b()()\na(b(c))d()\n%0\n-4",
        "%f[%a]([^%d%]x-z]?)%1+\naa+ 1bb\n\n2",
        "%c*%l%p?%u-%x%Z\n\ta,BCf0\nx\n0",
        "plain\na plain text\n%1\n3",
    ];
    seeds.map(Vec::from).into()
}
