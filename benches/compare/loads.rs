//! The loads of redis-benchmark that `compare` runs, and their data. One list describes all loads:
//! the command, the number of requests, and the data that must exist.

use crate::common::resp::encode_into;
use crate::common::{Client, Result};

/// Number of different keys, fields, members and scores.
pub const KEYSPACE: u64 = 100_000;
/// Length of values.
pub const VALUE_BYTES: usize = 64;
const MGET_KEYS: usize = 10;
/// Members of each of two sets. Half of the members are in both sets.
const SINTER_MEMBERS: u64 = 10_000;
const BITMAP_BYTES: usize = 1 << 20;
/// redis-benchmark replaces this text with a number of twelve digits.
const NUMBER: &str = "__rand_int__";

/// One run of redis-benchmark.
#[derive(Clone)]
pub struct Load {
    /// The name, also for `--only`.
    pub name: String,
    /// The arguments, without those for the connection.
    pub args: Vec<String>,
    /// The number of requests.
    pub requests: u64,
    /// Arguments of a setup run before each measured run. Both runs send equally many requests.
    pub before: Option<Vec<String>>,
    data: Data,
}

impl Load {
    /// Returns the words of the command. `None` for a built-in test of redis-benchmark.
    pub fn command(&self) -> Option<Vec<&str>> {
        let words: Vec<&str> = self.args.iter().map(String::as_str).collect();
        match words.as_slice() {
            ["-P", _, first, ..] if !first.starts_with('-') => Some(words[2..].to_vec()),
            _ => None,
        }
    }
}

/// The data that a load needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Data {
    Strings,
    Nothing,
    List,
    Hash,
    SortedSet,
    Sets,
    HyperLogLogs,
    Bitmap,
}

/// Returns a number of requests that takes about a second with this pipeline length.
pub fn requests_for(pipeline: u64) -> u64 {
    match pipeline {
        0..=1 => 100_000,
        2..=31 => 1_000_000,
        _ => 2_000_000,
    }
}

/// Parses a load from the command line: `NAME=ARGS`.
pub fn extra(given: &str) -> Result<Load> {
    let (name, args) = given.split_once('=').ok_or("--load takes NAME=ARGS")?;
    let args: Vec<String> = args.split_whitespace().map(str::to_string).collect();
    let pipeline = args.iter().position(|a| a == "-P").and_then(|at| args.get(at + 1));
    let pipeline = pipeline.map_or(Ok(1), |p| p.parse())?;
    let (name, requests) = (name.to_string(), requests_for(pipeline));
    Ok(Load { name, args, requests, before: None, data: Data::Strings })
}

fn load(name: &str, pipeline: u64, command: &[&str], data: Data) -> Load {
    let args = arguments(pipeline, command);
    let name = format!("{name} -P {pipeline}");
    Load { name, args, requests: requests_for(pipeline), before: None, data }
}

fn arguments(pipeline: u64, command: &[&str]) -> Vec<String> {
    let mut args = vec!["-P".to_string(), pipeline.to_string()];
    args.extend(command.iter().map(|word| word.to_string()));
    args
}

/// Returns a load that publishes messages to a channel.
pub fn publish(pipeline: u64, channel: &str) -> Load {
    let message = "x".repeat(VALUE_BYTES);
    let whole = load("publish", pipeline, &["publish", channel, &message], Data::Nothing);
    // There are fewer requests, because the server sends each message to many subscribers.
    Load { requests: whole.requests / 20, ..whole }
}

/// All loads.
pub fn standard(cluster: bool) -> Vec<Load> {
    let mut loads = strings(cluster);
    loads.extend(types());
    loads
}

fn strings(cluster: bool) -> Vec<Load> {
    let mut loads = Vec::new();
    for test in ["get", "set"] {
        for pipeline in [1, 16, 128] {
            loads.push(load(test, pipeline, &["-t", test], Data::Strings));
        }
    }
    loads.push(load("incr", 16, &["-t", "incr"], Data::Strings));
    let key = format!("{}{NUMBER}", mget_prefix(cluster));
    let mut mget = vec!["mget"];
    mget.resize(1 + MGET_KEYS, &key);
    let mut many = load("mget", 16, &mget, Data::Strings);
    many.requests /= 4;
    loads.push(many);
    loads
}

/// Frequent commands of each type, and commands that read many elements, with `-P 16`. The last
/// field of each row is a divisor for the number of requests. It is chosen so that a run takes
/// about a second.
fn types() -> Vec<Load> {
    let value = "x".repeat(VALUE_BYTES);
    let member = format!("element:{NUMBER}");
    let rows: &[(&str, &[&str], Data, u64)] = &[
        ("rpop", &["rpop", "queue"], Data::Nothing, 1),
        ("lrange 100", &["lrange", "list", "0", "99"], Data::List, 10),
        ("hset", &["hset", "hash", &member, &value], Data::Hash, 1),
        ("hget", &["hget", "hash", &member], Data::Hash, 1),
        ("sadd", &["sadd", "set", &member], Data::Nothing, 1),
        ("zadd", &["zadd", "zset", NUMBER, &member], Data::SortedSet, 2),
        ("zrank", &["zrank", "zset", &member], Data::SortedSet, 2),
        ("zrange 100", &["zrange", "zset", "0", "99", "withscores"], Data::SortedSet, 20),
        (
            "zrangebyscore 10",
            &["zrangebyscore", "zset", NUMBER, "+inf", "limit", "0", "10"],
            Data::SortedSet,
            4,
        ),
        ("xadd", &["xadd", "stream", "*", "field", &value], Data::Nothing, 2),
        ("sinter 2x10000", &["sinter", "{sets}:1", "{sets}:2"], Data::Sets, 2000),
        ("pfcount", &["pfcount", "{hll}:1"], Data::HyperLogLogs, 1),
        ("pfcount of two", &["pfcount", "{hll}:1", "{hll}:2"], Data::HyperLogLogs, 40),
        ("bitcount 1 MB", &["bitcount", "bitmap"], Data::Bitmap, 200),
    ];
    let of_row = |&(name, command, data, part): &(&str, &[&str], Data, u64)| {
        let whole = load(name, 16, command, data);
        // RPOP needs elements, so an LPUSH run comes before it.
        let before = (name == "rpop").then(|| arguments(16, &["lpush", "queue", &value]));
        Load { requests: whole.requests / part, before, ..whole }
    };
    let lpush = |pipeline| load("lpush", pipeline, &["lpush", "queue", &value], Data::Nothing);
    [1, 16, 128].map(lpush).into_iter().chain(rows.iter().map(of_row)).collect()
}

/// A cluster node answers MGET only for keys of one slot.
fn mget_prefix(cluster: bool) -> &'static str {
    if cluster { "{key}:" } else { "key:" }
}

/// Adds the data that a load needs.
pub fn fill(client: &mut Client, cluster: bool, load: &Load) -> Result<()> {
    if cluster {
        set_keys(client, mget_prefix(true))?;
    }
    set_keys(client, "key:")?;
    fill_with(client, load.data)
}

fn set_keys(client: &mut Client, prefix: &str) -> Result<()> {
    let value = "x".repeat(VALUE_BYTES);
    let set =
        |i: u64, out: &mut Vec<u8>| encode_into(out, &["SET", &format!("{prefix}{i:012}"), &value]);
    Ok(client.load(KEYSPACE, set)?)
}

fn fill_with(client: &mut Client, data: Data) -> Result<()> {
    let value = "x".repeat(VALUE_BYTES);
    let member = |i: u64| format!("element:{i:012}");
    match data {
        Data::Strings | Data::Nothing => {}
        Data::List => {
            client.load(KEYSPACE, |_, out| encode_into(out, &["RPUSH", "list", &value]))?
        }
        Data::Hash => {
            client
                .load(KEYSPACE, |i, out| encode_into(out, &["HSET", "hash", &member(i), &value]))?;
        }
        Data::SortedSet => client.load(KEYSPACE, |i, out| {
            encode_into(out, &["ZADD", "zset", &i.to_string(), &member(i)]);
        })?,
        Data::Sets => {
            let half = SINTER_MEMBERS / 2;
            for (set, from) in [("{sets}:1", 0), ("{sets}:2", half)] {
                client.load(SINTER_MEMBERS, |i, out| {
                    encode_into(out, &["SADD", set, &member(from + i)]);
                })?;
            }
        }
        Data::HyperLogLogs => client.load(KEYSPACE, |i, out| {
            encode_into(out, &["PFADD", &format!("{{hll}}:{}", 1 + i % 2), &member(i)]);
        })?,
        Data::Bitmap => {
            client.query(&["SET", "bitmap", &"bitmap!!".repeat(BITMAP_BYTES / 8)])?;
        }
    }
    Ok(())
}
