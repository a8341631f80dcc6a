//! The loads of redis-benchmark that `compare` runs, and their data. One list describes all loads:
//! the command, the number of requests, and the data that must exist.

use sha1::{Digest, Sha1};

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
/// Elements of the collections that a load reads as a whole. The default settings pack them.
const FEW: u64 = 100;
/// Elements of such collections that are hash tables.
const MANY: u64 = 1000;

const ONE_CALL: &str = "return redis.call('get', KEYS[1])";
const TWENTY_GETS: &str = "for i = 1, 20 do redis.call('get', KEYS[1]) end";
const TWENTY_CALLS: &str = "\
    local value
    for i = 1, 4 do
        redis.call('set', KEYS[1], ARGV[1])
        redis.call('incrby', KEYS[2], i)
        redis.call('hset', KEYS[3], 'field', ARGV[1])
        value = redis.call('hget', KEYS[3], 'field')
        value = redis.call('get', KEYS[1])
    end
    return value";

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
    /// Whether the servers run as cluster nodes.
    pub needs_cluster: bool,
    data: Data,
}

impl Load {
    /// Returns the words of one request. `None` for a built-in test of redis-benchmark.
    pub fn command(&self) -> Option<Vec<String>> {
        let [option, _, words @ ..] = &self.args[..] else { return None };
        let is_command = option == "-P" && !words.first()?.starts_with('-');
        let number = format!("{:012}", KEYSPACE / 2);
        is_command.then(|| words.iter().map(|word| word.replace(NUMBER, &number)).collect())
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
    /// Hashes and sets of `FEW` and `MANY` elements, a stream, and scores with fractions.
    Collections,
    Scripts,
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
    Ok(Load { name, args, requests, before: None, needs_cluster: false, data: Data::Strings })
}

fn load(name: &str, pipeline: u64, command: &[&str], data: Data) -> Load {
    let args = arguments(pipeline, command);
    let name = format!("{name} -P {pipeline}");
    Load { name, args, requests: requests_for(pipeline), before: None, needs_cluster: false, data }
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
    loads.extend(scripts());
    loads
}

fn strings(cluster: bool) -> Vec<Load> {
    let (key, value) = (format!("key:{NUMBER}"), "x".repeat(VALUE_BYTES));
    let mut loads = Vec::new();
    for command in [&["get", &key][..], &["set", &key, &value]] {
        for pipeline in [1, 16, 128] {
            loads.push(load(command[0], pipeline, command, Data::Strings));
        }
    }
    loads.push(load("incr", 16, &["incr", &format!("counter:{NUMBER}")], Data::Strings));
    for (place, needs_cluster) in [("", false), (" in a cluster", true)] {
        let key = format!("{}{NUMBER}", mget_prefix(cluster || needs_cluster));
        for (name, words) in [("mget", &[&*key][..]), ("mset", &[&key, &value])] {
            let command = [vec![name], words.repeat(MGET_KEYS)].concat();
            let whole = load(&format!("{name}{place}"), 16, &command, Data::Strings);
            loads.push(Load { requests: whole.requests / 4, needs_cluster, ..whole });
        }
    }
    loads
}

fn scripts() -> Vec<Load> {
    let sha = |text: &str| format!("{:x}", Sha1::digest(text));
    let (key, value) = (format!("key:{NUMBER}"), "x".repeat(VALUE_BYTES));
    let twenty =
        ["evalsha", &sha(TWENTY_CALLS), "3", "{s}:string", "{s}:count", "{s}:hash", &value];
    let rows: [(&str, &[&str], u64); 4] = [
        ("eval 1 call", &["eval", ONE_CALL, "1", &key], 2),
        ("evalsha 1 call", &["evalsha", &sha(ONE_CALL), "1", &key], 2),
        ("evalsha 20 gets", &["evalsha", &sha(TWENTY_GETS), "1", &key], 10),
        ("evalsha 20 calls", &twenty, 10),
    ];
    let of_row = |(name, command, part): (&str, &[&str], u64)| {
        let whole = load(name, 16, command, Data::Scripts);
        Load { requests: whole.requests / part, ..whole }
    };
    rows.map(of_row).into()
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
        ("hgetall 100", &["hgetall", "hash:100"], Data::Collections, 20),
        ("hgetall 1000", &["hgetall", "hash:1000"], Data::Collections, 200),
        ("smembers 100", &["smembers", "set:100"], Data::Collections, 10),
        ("smembers 1000", &["smembers", "set:1000"], Data::Collections, 100),
        ("zadd", &["zadd", "zset", NUMBER, &member], Data::SortedSet, 2),
        ("zrank", &["zrank", "zset", &member], Data::SortedSet, 2),
        ("zrange 100", &["zrange", "zset", "0", "99", "withscores"], Data::SortedSet, 20),
        ("zrange 100 times", &["zrange", "times", "0", "99", "withscores"], Data::Collections, 20),
        (
            "zrangebyscore 10",
            &["zrangebyscore", "zset", NUMBER, "+inf", "limit", "0", "10"],
            Data::SortedSet,
            4,
        ),
        ("xadd", &["xadd", "stream", "*", "field", &value], Data::Nothing, 2),
        ("xrange 100", &["xrange", "stream", "-", "+", "count", "100"], Data::Collections, 50),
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
pub fn fill(client: &mut Client, load: &Load) -> Result<()> {
    let has_tags = load.args.iter().any(|word| word.starts_with(mget_prefix(true)));
    set_keys(client, mget_prefix(has_tags))?;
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
        Data::Collections => {
            for count in [FEW, MANY] {
                let (hash, set) = (format!("hash:{count}"), format!("set:{count}"));
                client.load(count, |i, out| {
                    encode_into(out, &["HSET", &hash, &member(i), "value"])
                })?;
                client.load(count, |i, out| encode_into(out, &["SADD", &set, &member(i)]))?;
            }
            client.load(MANY, |i, out| {
                encode_into(out, &["XADD", "stream", "*", "field", &member(i)]);
            })?;
            client.load(MANY, |i, out| {
                let seconds = format!("{}.{:03}", 1_700_000_000 + i, i * 7 % 1000);
                encode_into(out, &["ZADD", "times", &seconds, &member(i)]);
            })?;
        }
        Data::Scripts => {
            for script in [ONE_CALL, TWENTY_GETS, TWENTY_CALLS] {
                client.query(&["SCRIPT", "LOAD", script])?;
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
