//! The duration of a command comes from the server's statistics. A PING follows each command,
//! because a server may delay work.

use bench::measure::{rest, timed};
use bench::{Options, Result, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::resp::Reply;

use crate::cases::{CASES, Case};
use crate::data::element;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "values",
    about: "Single commands on values with a million elements.",
    options: &[
        rounds("3"),
        ("elements N", "1000000", "of each value"),
        ("limit-us N", "5000", "fail if a command of our server takes longer in all rounds"),
    ],
    run,
};

/// The elements of the small values.
const SMALL: u64 = 100;

fn run(options: &Options) -> Result {
    let (elements, limit_us) = (options.get("elements")?, options.get("limit-us")?);
    let servers = options.servers.iter().map(|spec| start(spec, elements));
    let mut servers = servers.collect::<Result<Vec<_>>>()?;
    let (table, mut slow) = (Table::new("command", options), Vec::new());
    for case in CASES {
        let mut fastest_us = f64::NAN;
        table.measure(case.command, |spec| {
            let (us, delay_us) = match measure(&mut servers[spec.column].1, case, elements) {
                Err(error) if !spec.is_ours() && error.to_string().contains("unknown command") => {
                    return Ok(Vec::new());
                }
                result => result?,
            };
            if spec.is_ours() {
                fastest_us = fastest_us.min(us);
            }
            Ok(vec![("µs", us), ("delay, µs", delay_us)])
        })?;
        if fastest_us > limit_us {
            slow.push(case.command);
        }
    }
    if slow.is_empty() { Ok(()) } else { Err(format!("too slow: {slow:#?}").into()) }
}

fn start(spec: &Spec, elements: u64) -> Result<(Server, Client)> {
    let server = spec.start()?;
    let mut client = server.client()?;
    for (suffix, count) in [("", elements), (":small", SMALL)] {
        let mut add = |start: &str, rest: fn(u64, String) -> String| {
            client.load_lines(count, |i| format!("{start}{suffix} {}", rest(i, element(i))))
        };
        add("RPUSH list", |_, name| name)?;
        add("SADD set", |_, name| name)?;
        add("HSET hash", |i, name| format!("{name} v{i:015}"))?;
        add("ZADD zset", |i, name| format!("{i} {name}"))?;
        add("ZADD lex", |_, name| format!("0 {name}"))?;
        add("GEOADD geo", |i, name| format!("{}e-2 {}e-2 {name}", i % 1000, i / 1000))?;
        add("XADD stream", |i, name| format!("{}-1 field {name}", i + 1))?;
    }
    client.query_line("XGROUP CREATE stream fresh $")?;
    client.query_line("XGROUP CREATE stream group 0")?;
    client.query_line("XREADGROUP GROUP group busy COUNT 1 STREAMS stream >")?;
    for _ in 0..elements / 1000 {
        client.query_line("XREADGROUP GROUP group all COUNT 1000 STREAMS stream >")?;
    }
    Ok((server, client))
}

/// Splits a command into words, and replaces `@N` and `%N`. N is scaled from a million to the real
/// number of elements, so `@500000` is always the element in the middle.
fn words(text: &str, elements: u64) -> Vec<String> {
    let number = |digits: &str| {
        digits.parse::<u64>().ok().map(|n| u128::from(n) * u128::from(elements) / 1_000_000)
    };
    let word = |word: &str| {
        let (digits, rest) = word.get(1..).map_or(("", ""), |rest| {
            rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()))
        });
        match (word.as_bytes().first(), number(digits)) {
            (Some(b'@'), Some(n)) => element(n as u64) + rest,
            (Some(b'%'), Some(n)) => format!("{n}{rest}"),
            _ => word.to_string(),
        }
    };
    text.split_whitespace().map(word).collect()
}

fn ask(client: &mut Client, text: &str, elements: u64) -> Result<Reply> {
    client.query(&words(text, elements)).map_err(|error| format!("{text}: {error}").into())
}

/// Returns the microseconds of a command that ran once since the last CONFIG RESETSTAT.
fn server_us(client: &mut Client, text: &str) -> Result<f64> {
    let stats = client.query(&["INFO", "commandstats"])?.text();
    let name = text.split(' ').next().unwrap_or_default().to_ascii_lowercase();
    let of = |line: &&str| {
        let named = line.strip_prefix("cmdstat_").and_then(|rest| rest.strip_prefix(&name));
        named.is_some_and(|rest| rest.starts_with([':', '|']))
    };
    let line = stats.lines().find(of).ok_or_else(|| format!("{text} was not counted"))?;
    let us = line.split(",usec=").nth(1).and_then(|rest| rest.split(',').next());
    Ok(us.ok_or("no usec in INFO commandstats")?.parse()?)
}

/// Returns the microseconds in the server, and the longer wait for the command or the next PING.
fn measure(client: &mut Client, case: &Case, elements: u64) -> Result<(f64, f64)> {
    let mut time = |text: &str| timed(|| ask(client, text, elements)).map(|it| it.1 * 1e6);
    case.before.iter().try_for_each(|text| time(text).map(drop))?;
    rest(case.wait_ms)?;
    time("CONFIG RESETSTAT")?;
    let delay_us = time(case.command)?.max(time("PING")?);
    case.after.iter().try_for_each(|text| time(text).map(drop))?;
    Ok((server_us(client, case.command)?, delay_us))
}
