//! Measures string commands without sockets: lookup of the command, checks, handler and reply. The
//! requests are already parsed, as in a batch of a pipeline.

use std::hint::black_box;

use base::resp::OwnedArgs;
use bench::{Options, Result, Subcommand};
use clients::Client;
use config::Config;
use engine::core::{Core, Now};
use engine::dispatch::Table;
use engine::dispatch::execute::{Request, process};

use crate::timing::Timer;

pub const SUBCOMMAND: Subcommand =
    Subcommand { name: "strings", about: "String commands without sockets.", options: &[], run };

const KEYS: usize = 100_000;
const BATCH: usize = 16;

/// The core of a node, with one client.
struct Bench {
    core: Core,
    client: Box<Client>,
    table: &'static Table,
}

impl Bench {
    fn new() -> Self {
        let config = Config::default();
        let table = commands::table(&config).expect("the table builds");
        let now = Now::at(1_700_000_000_000_000);
        let mut core = Core::new(config, table.full_names(), commands::PLUGINS, now);
        let token = core.clients.add(now.ms());
        let mut client = core.clients.take(token).expect("just added");
        client.reset_user(&core.acl);
        Bench { core, client, table }
    }

    /// Runs one batch as a node does: prepares all requests, then executes them in order.
    fn run(&mut self, requests: &[OwnedArgs]) {
        let prepared: Vec<_> = requests
            .iter()
            .map(|request| Request::new(&self.core, self.table, request.args()))
            .inspect(|request| {
                if let Some((_, key)) = &request.key {
                    self.core.keyspace.db(0).prefetch_bucket(key);
                }
            })
            .collect();
        for request in &prepared {
            if let Some((_, key)) = &request.key {
                self.core.keyspace.db(0).prefetch_record(key);
            }
        }
        for request in &prepared {
            process(&mut self.core, &mut self.client, self.table, None, request);
        }
        black_box(self.client.reply.output.pending());
        self.client.reply.output.clear();
    }
}

fn request(words: &[&str]) -> OwnedArgs {
    OwnedArgs::from_parts(words.iter().map(|word| word.as_bytes()))
}

/// Creates batches of requests for all keys, in an order that the processor cannot predict.
fn batches(make: impl Fn(&str) -> OwnedArgs) -> Vec<Vec<OwnedArgs>> {
    let key = |n: usize| format!("key:{:012}", n.wrapping_mul(48_271) % KEYS);
    (0..KEYS / BATCH)
        .map(|batch| (0..BATCH).map(|i| make(&key(batch * BATCH + i))).collect())
        .collect()
}

fn run(options: &Options) -> Result {
    let timer = Timer::new("command", options);
    let value = "v".repeat(64);
    let loads = [
        ("set of 64 bytes", batches(|key| request(&["SET", key, &value]))),
        ("get of 64 bytes", batches(|key| request(&["GET", key]))),
        ("set with expiry", batches(|key| request(&["SET", key, &value, "EX", "1000"]))),
        ("incr", batches(|key| request(&["INCR", &format!("n{key}")]))),
        ("append", batches(|key| request(&["APPEND", key, "x"]))),
    ];
    let mut bench = Bench::new();
    loads[0].1.iter().for_each(|batch| bench.run(batch));
    for (name, requests) in &loads {
        let mut next = requests.iter().cycle();
        timer.measure(name, BATCH as u64, || bench.run(next.next().expect("a cycle has no end")));
    }
    Ok(())
}
