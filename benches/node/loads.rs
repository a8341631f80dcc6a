//! Frequent commands under the load of 50 clients.

use std::io::{self, Read};
use std::thread;

use bench::measure::timed;
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::resp::encode_line;
use sha1::{Digest, Sha1};

use crate::floor;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "loads",
    about: "Throughput and processor time of frequent commands.\n\
            To measure the cost of a directive or of a user, name our server twice:\n  \
            'redis-rust --cluster-enabled yes' --only '^get -P 16'\n  \
            redis-rust --setup 'ACL SETUSER a on >pw ~* +@all' --ours-client '--user a -a pw'",
    options: &[
        rounds("5"),
        ("percent N", "100", "of the usual number of requests"),
        ("floor", "", "add a responder that only reads and writes; no server can be faster"),
        ("load COMMAND", "", "instead of the usual loads, such as 'lpush list:# $'"),
        ("setup COMMAND", "", "for all servers, before each load"),
        ("ours-client WORDS", "", "options of redis-benchmark for the first server"),
        ("theirs-client WORDS", "", "the same for the other servers"),
    ],
    run,
};

/// The number of different keys, fields, members and scores.
const KEYSPACE: u64 = 100_000;
const VALUE_BYTES: usize = 64;
const CLIENTS: usize = 50;
const SUBSCRIBERS: usize = 100;
const PIPELINES: [u64; 3] = [1, 16, 128];
/// The responder gets its reply as an argument, and Linux limits the length of an argument.
const FLOOR_REPLY_BYTES_MAX: usize = 128 << 10;

const ONE_CALL: &str = "return(redis.call('get',KEYS[1]))";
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

/// A name, a command, a divisor for the number of requests, and the data. In a command, `#` is a
/// number of twelve digits, and `$` is a value.
type Load<'a> = (&'a str, &'a str, u64, Data);
/// Commands, each with how often it runs.
type Data = &'static [(u64, &'static str)];

const KEYS: Data = &[(KEYSPACE, "SET key:# $")];
const TAGGED: Data = &[(KEYSPACE, "SET {key}:# $")];
const HASH: Data = &[(KEYSPACE, "HSET hash element:# $")];
const ZSET: Data = &[(KEYSPACE, "ZADD zset # element:#")];
const TIMES: Data = &[(1000, "ZADD times 1#e-3 element:#")];
const COUNTS: Data = &[(KEYSPACE / 2, "PFADD {h}1 one:#"), (KEYSPACE / 2, "PFADD {h}2 two:#")];
const SETS: Data = &[(10_000, "SADD {s}1 element:#"), (5000, "SADD {s}2 element:# another:#")];

/// These loads run with all `PIPELINES`.
const PLAIN: [Load; 3] = [
    ("get", "get key:#", 1, KEYS),
    ("set", "set key:# $", 1, KEYS),
    ("lpush", "lpush queue $", 1, &[]),
];

/// By default, collections of 100 elements are packed, and those of 1000 are hash tables.
const OF_TYPES: &[Load] = &[
    ("incr", "incr counter:#", 1, &[]),
    ("rpop", "rpop queue", 1, &[(1, "LPUSH queue $")]),
    ("lrange 100", "lrange list 0 99", 10, &[(KEYSPACE, "RPUSH list $")]),
    ("hset", "hset hash element:# $", 1, HASH),
    ("hget", "hget hash element:#", 1, HASH),
    ("sadd", "sadd set element:#", 1, &[]),
    ("hgetall 100", "hgetall hash", 20, &[(100, "HSET hash element:# value")]),
    ("hgetall 1000", "hgetall hash", 200, &[(1000, "HSET hash element:# value")]),
    ("smembers 100", "smembers set", 10, &[(100, "SADD set element:#")]),
    ("smembers 1000", "smembers set", 100, &[(1000, "SADD set element:#")]),
    ("zadd", "zadd zset # element:#", 2, ZSET),
    ("zrank", "zrank zset element:#", 2, ZSET),
    ("zrange 100", "zrange zset 0 99 withscores", 20, ZSET),
    ("zrange 100 times", "zrange times 0 99 withscores", 20, TIMES),
    ("zrangebyscore 10", "zrangebyscore zset # +inf limit 0 10", 4, ZSET),
    ("xadd", "xadd stream * field $", 2, &[]),
    ("xrange 100", "xrange stream - + count 100", 50, &[(1000, "XADD stream * field element:#")]),
    ("sinter 2x10000", "sinter {s}1 {s}2", 2000, SETS),
    ("pfcount", "pfcount {h}1", 1, COUNTS),
    ("pfcount of two", "pfcount {h}1 {h}2", 40, COUNTS),
    ("bitcount 1 MB", "bitcount bitmap", 200, &[(1 << 14, "APPEND bitmap $")]),
];

fn run(options: &Options) -> Result {
    let mut table = Table::new("redis-benchmark", options);
    if options.has("floor") {
        table = table.and(floor::column(options)?);
    }
    let compare = |load: Load, pipeline| compare(&table, options, load, pipeline);
    let with_all = |load: Load| PIPELINES.into_iter().try_for_each(|it| compare(load, it));
    if options.has("load") {
        return options.all("load").iter().try_for_each(|line| with_all((line, line, 1, KEYS)));
    }
    PLAIN.into_iter().try_for_each(with_all)?;
    let by_sha = |script: &str, rest| format!("evalsha {:x} {rest}", Sha1::digest(script));
    let ten = |name, words: &str| format!("{name}{}", words.repeat(10));
    let composed: &[Load] = &[
        ("mget", &ten("mget", " {key}:#"), 4, TAGGED),
        ("mset", &ten("mset", " {key}:# $"), 4, TAGGED),
        ("eval 1 call", &format!("eval {ONE_CALL} 1 key:#"), 2, KEYS),
        ("evalsha 1 call", &by_sha(ONE_CALL, "1 key:#"), 2, KEYS),
        ("evalsha 20 gets", &by_sha(TWENTY_GETS, "1 key:#"), 10, KEYS),
        ("evalsha 20 calls", &by_sha(TWENTY_CALLS, "3 {s}:string {s}:count {s}:hash $"), 10, &[]),
    ];
    OF_TYPES.iter().chain(composed).try_for_each(|&load| compare(load, 16))?;
    let table = Table::new("own clients", options);
    for pipeline in PIPELINES {
        let (case, requests) = (format!("multi of 5 -P {pipeline}"), requests(options, pipeline)?);
        table.measure_started(&case, Spec::start, |_, it| transact(it, pipeline, requests))?;
        let case = format!("publish to {SUBSCRIBERS} -P {pipeline}");
        table.measure_started(&case, Spec::start, |_, it| publish(it, pipeline, requests / 20))?;
    }
    Ok(())
}

/// Returns a number of requests that takes about a second.
fn requests(options: &Options, pipeline: u64) -> Result<u64> {
    Ok((pipeline * 1000).min(20_000) * options.get::<u64>("percent")?)
}

fn expand(command: &str, number: &str) -> String {
    command.replace('#', number).replace('$', &"x".repeat(VALUE_BYTES))
}

fn start(spec: &Spec, data: Data, options: &Options) -> Result<Server> {
    let server = spec.start()?;
    let mut client = server.client()?;
    for &(count, command) in data {
        client.load_lines(count, |i| expand(command, &format!("{i:012}")))?;
    }
    for script in [ONE_CALL, TWENTY_GETS, TWENTY_CALLS] {
        client.query(&["SCRIPT", "LOAD", script])?;
    }
    for line in options.all("setup") {
        client.query_line(&line)?;
    }
    Ok(server)
}

fn compare(table: &Table, options: &Options, load: Load, pipeline: u64) -> Result {
    let (name, command, divisor, data) = load;
    let requests = requests(options, pipeline)?.div_ceil(divisor);
    let start = |spec: &Spec| {
        if spec.title != floor::TITLE {
            return start(spec, data, options).map(Some);
        }
        let command = expand(command, &format!("{:012}", KEYSPACE / 2));
        let reply = start(&options.servers[0], data, options)?.client()?.run_raw(&command);
        let responder = floor::answering(spec.clone(), &command, &reply)?;
        (reply.len() < FLOOR_REPLY_BYTES_MAX).then(|| responder.launch()).transpose()
    };
    table.measure_started(&format!("{name} -P {pipeline}"), start, |spec, server| {
        let Some(server) = server else { return Ok(Rows::new()) };
        let mut args = format!("-r {KEYSPACE} -P {pipeline} ");
        if spec.title != floor::TITLE {
            args += &options.get::<String>(if spec.is_ours() {
                "ours-client"
            } else {
                "theirs-client"
            })?;
            if name == "rpop" {
                server.benchmark(requests, &format!("{args} {}", expand("lpush queue $", "")))?;
            }
        }
        let sample =
            server.benchmark(requests, &format!("{args} {}", expand(command, "__rand_int__")))?;
        Ok(rows(sample.per_second, sample.cpu_us))
    })
}

fn rows(per_second: f64, cpu_us: f64) -> Rows {
    vec![("per second", per_second), ("processor time, µs", cpu_us)]
}

/// Measures work that handles `count` items.
fn counted(server: &Server, count: u64, work: impl FnOnce() -> Result) -> Result<Rows> {
    let (before, seconds) = (server.cpu_seconds()?, timed(work)?.1);
    Ok(rows(count as f64 / seconds, (server.cpu_seconds()? - before) * 1e6 / count as f64))
}

/// Each command counts as a request, also MULTI and EXEC.
fn transact(server: &Server, pipeline: u64, requests: u64) -> Result<Rows> {
    let lines =
        ["MULTI", "SET {t}s $", "GET {t}s", "HSET {t}h f $", "HGET {t}h f", "EXISTS {t}s", "EXEC"];
    let (lines, mut clients) = (lines.map(|line| expand(line, "")), server.clients(CLIENTS)?);
    // From the second transaction on, the replies stay the same.
    let [_, reply] = [(); 2].map(|()| lines.each_ref().map(|it| clients[0].run_raw(it)).concat());
    let request = lines.each_ref().map(|line| encode_line(line)).concat();
    let (request, reply) = (request.repeat(pipeline as usize), reply.repeat(pipeline as usize));
    let in_a_turn = (CLIENTS * lines.len()) as u64 * pipeline;
    counted(server, requests.next_multiple_of(in_a_turn), || {
        for _ in 0..requests.div_ceil(in_a_turn) {
            clients.iter_mut().try_for_each(|client| client.try_send(&request))?;
            clients.iter_mut().try_for_each(|client| client.receive_exactly(reply.as_bytes()))?;
        }
        Ok(())
    })
}

/// A message counts once for each subscriber.
fn publish(server: &Server, pipeline: u64, messages: u64) -> Result<Rows> {
    let messages = Server::rounded(messages);
    let bytes = messages * encode_line(&expand("message news $", "")).len() as u64;
    let subscribe = |mut client: Client| {
        client.run("SUBSCRIBE news");
        thread::spawn(move || io::copy(&mut client.input.take(bytes), &mut io::sink()))
    };
    let subscribers = Vec::from_iter((0..SUBSCRIBERS).map(|_| subscribe(server.connect())));
    counted(server, messages * SUBSCRIBERS as u64, || {
        server.benchmark(messages, &expand(&format!("-P {pipeline} publish news $"), ""))?;
        for subscriber in subscribers {
            assert_eq!(subscriber.join().expect("no panic")?, bytes, "messages are missing");
        }
        Ok(())
    })
}
