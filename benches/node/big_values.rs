//! Shows whether a command copies a huge value, and whether its memory returns.

use bench::measure::{probed, rest};
use bench::{Options, Result, Rows, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::resp::Reply;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "big-values",
    about: "Memory and delays with values of hundreds of megabytes.",
    options: &[rounds("1"), ("mb N", "400", "the size of the value")],
    run,
};

const MB: usize = 1 << 20;

/// The client and the data that the commands of a case use.
struct Setting<'a> {
    client: Client,
    /// Random bytes, which cannot be compressed.
    value: &'a [u8],
    /// One byte, repeated to the length of `value`.
    equal: &'a [u8],
    /// The port of an empty server, the target of MIGRATE.
    target: String,
    /// The reply of DUMP. Empty if the preparation does not run DUMP.
    payload: Vec<u8>,
}

impl Setting<'_> {
    /// Runs a command. Each word is an argument. `V` stands for the random value, `E` for the value
    /// of equal bytes, `P` for the payload and `T` for the port of the target. `M` stands for the
    /// first megabyte of the random value. A command that ends with `M` runs once for each megabyte
    /// of the random value.
    fn run(&mut self, command: &str) -> Result<Vec<u8>> {
        let argument = |word| match word {
            "V" => self.value,
            "E" => self.equal,
            "M" => &self.value[..MB],
            "P" => &self.payload,
            "T" => self.target.as_bytes(),
            word => word.as_bytes(),
        };
        let args: Vec<&[u8]> = command.split(' ').map(argument).collect();
        let times = if command.ends_with(" M") { self.value.len() / MB } else { 1 };
        let mut reply = Vec::new();
        for _ in 0..times {
            if let Reply::Bulk(bytes) = self.client.query(&args)? {
                reply = bytes;
            }
        }
        Ok(reply)
    }
}

/// A name, the commands that prepare the data, and the measured command.
type Case = (&'static str, &'static [&'static str], &'static str);

const CASES: &[Case] = &[
    ("SET", &[], "SET k V"),
    ("SET, overwriting", &["SET k V"], "SET k V"),
    ("GETSET", &["SET k V"], "GETSET k V"),
    ("MSET", &[], "MSET k V l v"),
    ("SET in EXEC", &["MULTI", "SET k V"], "EXEC"),
    ("SETRANGE", &[], "SETRANGE k 0 V"),
    ("APPEND by 1 MB", &[], "APPEND k M"),
    ("APPEND to 1 byte", &["SET k v"], "APPEND k V"),
    ("RPUSH", &[], "RPUSH k V"),
    ("LSET", &["RPUSH k v"], "LSET k 0 V"),
    ("HSET", &[], "HSET k f V"),
    ("SADD", &[], "SADD k V"),
    ("ZADD", &[], "ZADD k 1 V"),
    ("XADD", &[], "XADD k * f V"),
    ("SET in EVAL", &[], "EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 k V"),
    ("GET", &["SET k V"], "GET k"),
    ("GET in EVAL", &["SET k V"], "EVAL return(redis.call('get',KEYS[1])) 1 k"),
    ("GETRANGE", &["SET k V"], "GETRANGE k 1 -1"),
    ("LRANGE", &["RPUSH k V"], "LRANGE k 0 -1"),
    ("LPOP", &["RPUSH k V"], "LPOP k"),
    ("HGET", &["HSET k f V"], "HGET k f"),
    ("SMEMBERS", &["SADD k V"], "SMEMBERS k"),
    ("ZRANGE", &["ZADD k 1 V"], "ZRANGE k 0 -1"),
    ("XRANGE", &["XADD k * f V"], "XRANGE k - +"),
    ("DUMP", &["SET k V"], "DUMP k"),
    ("DUMP, compressible", &["SET k E"], "DUMP k"),
    ("DUMP of a hash", &["HSET k f V"], "DUMP k"),
    ("RESTORE", &["SET k V", "DUMP k", "DEL k"], "RESTORE k 0 P"),
    ("RESTORE of a hash", &["HSET k f V", "DUMP k", "DEL k"], "RESTORE k 0 P"),
    ("MIGRATE", &["SET k V"], "MIGRATE 127.0.0.1 T k 0 60000"),
    ("COPY", &["SET k V"], "COPY k l"),
    ("DEL", &["SET k V"], "DEL k"),
];

fn measure(spec: &Spec, (_, prepare, command): &Case, values: [&[u8]; 2]) -> Result<Rows> {
    let (server, target) = (spec.start()?, spec.start()?);
    let (client, target) = (server.client()?, target.port.to_string());
    let [value, equal] = values;
    let mut setting = Setting { client, value, equal, target, payload: Vec::new() };
    let empty = server.rss();
    for command in *prepare {
        let reply = setting.run(command)?;
        if command.starts_with("DUMP") {
            setting.payload = reply;
        }
    }
    server.take_peak_rss()?;
    let (_, pings) = probed(&server, "PING", || setting.run(command))?;
    let peak = server.take_peak_rss()? - empty;
    setting.run("FLUSHALL")?;
    rest(1000)?;
    Ok(vec![
        ("peak of memory / value", peak / value.len() as f64),
        ("longest PING, ms", pings.ms(1.0)),
        ("left 1 s after FLUSHALL, MB", (server.rss() - empty) / 1e6),
    ])
}

fn run(options: &Options) -> Result {
    let equal = vec![b'v'; options.get::<usize>("mb")? * MB];
    let (table, mut value) = (Table::new("command", options), equal.clone());
    fastrand::Rng::with_seed(1).fill(&mut value);
    CASES
        .iter()
        .try_for_each(|case| table.measure(case.0, |it| measure(it, case, [&value, &equal])))
}
