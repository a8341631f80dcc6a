//! The clients. They append to lists and read them, and record each operation for the checker.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use harness::history::{Access, Key, Operation, Outcome, Seen, Value, View};
use harness::resp::Reply;
use harness::router::{Failure, Router, slot_of};

use crate::cluster::eventually;
use crate::{Result, now};

/// Each slot has this many other keys, so that its move takes long enough to meet a fault.
const FILLER_KEYS: usize = 40;
/// The clients turn to new lists after this time. So the lists stay short.
const LIST_LIFE_S: u64 = 3;
const PAUSE_US_MAX: u64 = 20_000;
/// Errors after which the node has changed nothing. After other errors, the outcome is unknown.
const REFUSALS: [&str; 5] = ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING"];
const APPEND_TO_BOTH: &str =
    "return {redis.call('RPUSH', KEYS[1], ARGV[1]), redis.call('RPUSH', KEYS[2], ARGV[2])}";

/// Where the clients work.
pub struct Target {
    /// A hash tag for each slot, with its braces.
    tags: Vec<String>,
    /// Returns the present addresses of the nodes.
    look_up: fn() -> Vec<SocketAddr>,
}

impl Target {
    pub fn new(slots: impl IntoIterator<Item = u16>, look_up: fn() -> Vec<SocketAddr>) -> Target {
        let tag = |slot| {
            let mut tags = (0u32..).map(|number| format!("{{{number}}}"));
            tags.find(|tag| slot_of(tag) == slot).expect("each slot has a tag")
        };
        Target { tags: slots.into_iter().map(tag).collect(), look_up }
    }

    pub fn router(&self, timeout: Duration) -> Router {
        Router::new((self.look_up)(), timeout)
    }
}

pub struct Client {
    rng: Rng,
    timeout: Duration,
    /// A client that only reads gets no error from a primary that is cut off. So it stays there
    /// while the other clients write to the new primary.
    only_reads: bool,
    next_value: Value,
}

impl Client {
    /// Each client needs its own `number`.
    pub fn new(number: u64, seed: u64) -> Client {
        let timeout = Duration::from_millis(if number.is_multiple_of(4) { 3000 } else { 200 });
        Client {
            rng: Rng::with_seed(seed),
            timeout,
            only_reads: number.is_multiple_of(3),
            next_value: number * 1_000_000_000,
        }
    }

    pub fn run(mut self, target: &Target, stop: &AtomicBool) -> Vec<Operation> {
        let (mut history, mut nodes) = (Vec::new(), (target.look_up)());
        let mut routers: Vec<Option<Router>> = target.tags.iter().map(|_| None).collect();
        while !stop.load(Ordering::Relaxed) {
            let tag = self.rng.usize(..target.tags.len());
            let (accesses, started) = (self.choose(&target.tags[tag]), now());
            let router =
                routers[tag].get_or_insert_with(|| Router::new(nodes.clone(), self.timeout));
            let (node, result) = router.call(&request(&accesses));
            if matches!(result, Err(Failure::NotSent))
                && let Some(new) = Some((target.look_up)()).filter(|it| *it != nodes)
                && !new.is_empty()
            {
                nodes = new;
                routers.fill_with(|| None);
            }
            let (node, outcome) = (node.ip().to_string(), outcome(&accesses, result));
            history.push(Operation { node, started, ended: now(), accesses, outcome });
            thread::sleep(Duration::from_micros(self.rng.u64(..PAUSE_US_MAX)));
        }
        history
    }

    fn choose(&mut self, tag: &str) -> Vec<Access> {
        let newest = now().as_secs() / LIST_LIFE_S + 1;
        let numbers = [newest - self.rng.u64(..2), newest + 1];
        let [first, second] = numbers.map(|number| format!("{tag}list{number}"));
        match self.rng.u64(..10) {
            0..6 if !self.only_reads => vec![self.append(first)],
            6 if !self.only_reads => vec![self.append(first), self.append(second)],
            _ => vec![Access::Read(first)],
        }
    }

    fn append(&mut self, key: Key) -> Access {
        self.next_value += 1;
        Access::Append(key, self.next_value)
    }
}

fn request(accesses: &[Access]) -> Vec<String> {
    let words = |words: &[&str]| words.iter().map(|word| word.to_string()).collect();
    match accesses {
        [Access::Read(key)] => words(&["LRANGE", key, "0", "-1"]),
        [Access::Append(key, value)] => words(&["RPUSH", key, &value.to_string()]),
        [Access::Append(first, a), Access::Append(second, b)] => {
            words(&["EVAL", APPEND_TO_BOTH, "2", first, second, &a.to_string(), &b.to_string()])
        }
        _ => unreachable!("no client chooses {accesses:?}"),
    }
}

fn values(list: &Reply) -> Vec<Value> {
    list.texts().iter().map(|value| value.parse().expect("a number")).collect()
}

fn outcome(accesses: &[Access], result: std::result::Result<Reply, Failure>) -> Outcome {
    let length = |reply: &Reply| Seen::Length(reply.int() as usize);
    match (accesses, result) {
        (_, Err(Failure::NotSent)) => Outcome::Refused,
        (_, Ok(Reply::Error(error))) if REFUSALS.iter().any(|code| error.starts_with(code)) => {
            Outcome::Refused
        }
        (_, Err(Failure::NoReply) | Ok(Reply::Error(_))) => Outcome::Unknown,
        ([Access::Read(_)], Ok(reply)) => Outcome::Done(vec![Seen::List(values(&reply))]),
        ([_], Ok(reply)) => Outcome::Done(vec![length(&reply)]),
        (_, Ok(reply)) => Outcome::Done(reply.items().iter().map(length).collect()),
    }
}

/// Repeats a command until it succeeds.
pub fn insist(router: &mut Router, args: &[String]) -> Result<Reply> {
    eventually(|| match router.call(args) {
        (node, Ok(Reply::Error(error))) => Err(format!("{node}, {}: {error}", args[1]).into()),
        (node, reply) => reply.map_err(|_| format!("{node}, {}: no reply", args[1]).into()),
    })
}

/// Writes other keys to each slot. This also shows that each shard takes writes.
pub fn fill_slots(target: &Target) -> Result<()> {
    let mut router = target.router(Duration::from_secs(1));
    for tag in &target.tags {
        let pairs = (0..FILLER_KEYS).flat_map(|n| [format!("{tag}filler{n}"), n.to_string()]);
        insist(&mut router, &["MSET".into()].into_iter().chain(pairs).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Reads all lists of a history.
pub fn read_all(target: &Target, history: &[Operation]) -> Result<View> {
    let mut router = target.router(Duration::from_secs(1));
    let accesses = history.iter().flat_map(|operation| &operation.accesses);
    let keys: BTreeSet<&Key> = accesses.map(Access::key).collect();
    let read = |key: &Key| {
        let list = insist(&mut router, &request(&[Access::Read(key.clone())]))?;
        Ok((key.clone(), values(&list)))
    };
    keys.into_iter().map(read).collect()
}
