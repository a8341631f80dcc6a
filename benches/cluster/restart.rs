//! A rolling restart: each node gets SIGTERM and starts again, while clients write to all shards.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bench::measure::{beside, timed};
use bench::{Core, Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::resp::Reply;
use harness::router::{Failure, Router};

use crate::forming::{CLUSTER, form, wait_until_whole};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "restart",
    about: "Lost and delayed writes in a rolling restart.\n\
            Only the first server gets min-replicas-to-ack and shutdown-on-sigterm failover.",
    options: &[rounds("3")],
    run,
};

const SHARDS: usize = 3;
const WRITERS: usize = 12;
const WRITE_PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// A write that takes longer ends the measurement.
const RETRY_FOR: Duration = Duration::from_secs(120);
/// The time between the return of a node and the next SIGTERM.
const REST: Duration = Duration::from_millis(500);

/// Adds the numbers from 0 on to a set, and repeats each write until it is acknowledged.
struct Writer {
    router: Router,
    key: String,
    acknowledged: usize,
    /// How often each kind of error has caused a retry.
    errors: BTreeMap<String, usize>,
    /// The number of writes that needed a retry.
    retried: usize,
    longest: Duration,
}

impl Writer {
    fn new(number: usize, nodes: Vec<SocketAddr>) -> Writer {
        Writer {
            router: Router::new(nodes, REPLY_TIMEOUT),
            key: format!("writer:{number}"),
            acknowledged: 0,
            errors: BTreeMap::new(),
            retried: 0,
            longest: Duration::ZERO,
        }
    }

    fn write(&mut self) -> Result {
        let started = Instant::now();
        self.call(&["SADD", &self.key.clone(), &self.acknowledged.to_string()]);
        self.acknowledged += 1;
        self.longest = self.longest.max(started.elapsed());
        thread::sleep(WRITE_PAUSE);
        Ok(())
    }

    fn call(&mut self, args: &[&str]) -> Reply {
        let (started, mut is_retry) = (Instant::now(), false);
        loop {
            let kind = match self.router.call(args).1 {
                Ok(Reply::Error(error)) => error.split(' ').next().unwrap_or_default().to_string(),
                Ok(reply) => return reply,
                Err(Failure::NotSent) => "no connection".into(),
                Err(Failure::NoReply) => "no reply".into(),
            };
            assert!(started.elapsed() < RETRY_FOR, "{args:?} keeps failing: {kind}");
            *self.errors.entry(kind).or_default() += 1;
            self.retried += usize::from(!std::mem::replace(&mut is_retry, true));
            thread::sleep(RETRY_PAUSE);
        }
    }

    fn count_lost(&mut self) -> usize {
        let members = self.call(&["SMEMBERS", &self.key.clone()]).texts();
        self.acknowledged - BTreeSet::from_iter(members).len()
    }
}

fn restart_all(spec: &Spec, nodes: &mut [Server]) -> Result<()> {
    for index in 0..nodes.len() {
        thread::sleep(REST);
        spec.restart(&mut nodes[index])?;
        wait_until_whole(nodes, SHARDS)?;
    }
    Ok(())
}

fn run(options: &Options) -> Result {
    let table = Table::new("rolling restart", options);
    for (nodes, acks) in [(9, 1), (6, 0)] {
        let of_ours = format!("--shutdown-on-sigterm failover --min-replicas-to-ack {acks}");
        table.measure(&format!("{nodes} nodes, N = {acks}"), |spec| {
            let spec = spec.with(if spec.is_ours() { &of_ours } else { "" });
            measure(&spec.on(Core::Any).with(CLUSTER).with("--appendonly yes"), nodes)
        })?;
    }
    Ok(())
}

fn measure(spec: &Spec, count: usize) -> Result<Rows> {
    let mut nodes = form(&vec![spec; count], SHARDS)?;
    let addresses: Vec<_> = nodes.iter().map(|node| node.address()).collect();
    let mut writers: Vec<_> = (0..WRITERS).map(|n| Writer::new(n, addresses.clone())).collect();
    let ((), seconds) =
        beside(&mut writers, |it| it.write(), || timed(|| restart_all(spec, &mut nodes)))?;
    let lost: usize = writers.iter_mut().map(Writer::count_lost).sum();
    let longest = writers.iter().map(|writer| writer.longest).max().unwrap_or_default();
    let mut errors = BTreeMap::<_, usize>::new();
    for (kind, count) in writers.iter().flat_map(|writer| &writer.errors) {
        *errors.entry(kind).or_default() += count;
    }
    // The table shows only medians, which would hide one bad round.
    eprintln!("{}: {lost} lost, longest wait {longest:.0?}, errors {errors:?}", spec.title);
    let sum = |count: fn(&Writer) -> usize| writers.iter().map(count).sum::<usize>() as f64;
    Ok(vec![
        ("acknowledged writes", sum(|writer| writer.acknowledged)),
        ("lost writes", lost as f64),
        ("writes that needed a retry", sum(|writer| writer.retried)),
        ("longest wait of a write, ms", longest.as_secs_f64() * 1e3),
        ("whole restart, s", seconds),
    ])
}
