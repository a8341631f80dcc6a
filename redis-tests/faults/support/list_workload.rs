//! A workload for the history checker of the `harness` crate. Concurrent cluster clients append to
//! lists and read them, and record every operation.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use fastrand::Rng;
use harness::history::{self, Access, Key, Operation, Outcome, Seen, Value, View};
use harness::resp::Reply;
use harness::router::{Failure, Router, slot_of};

use super::wait::{StopFlag, now, retry};

const CLIENTS: u64 = 9;
/// Each slot gets this many other keys, so that its migration lasts long enough to meet a fault.
const FILLER_KEYS: usize = 40;
/// The clients switch to new lists after this time, which keeps the lists short.
const LIST_LIFETIME_S: u64 = 3;
const MAX_PAUSE_US: u64 = 20_000;
/// Each client appends values from its own range of this size.
const VALUES_PER_CLIENT: u64 = 1_000_000_000;
const IMPATIENT_TIMEOUT: Duration = Duration::from_millis(200);
/// This timeout is long enough to wait through a failover.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// The reply timeout for setting up and for the final reads.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Errors after which the node has changed nothing. After any other error, the outcome is unknown.
const REFUSALS: [&str; 5] = ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING"];
const APPEND_TO_BOTH: &str =
    "return {redis.call('RPUSH', KEYS[1], ARGV[1]), redis.call('RPUSH', KEYS[2], ARGV[2])}";

/// The slots that the clients use, and the way they find the nodes.
pub struct ListWorkload {
    /// A hash tag for each slot, including its braces.
    tags: Vec<String>,
    resolve: Box<dyn Fn() -> Vec<SocketAddr> + Sync>,
}

impl ListWorkload {
    /// `resolve` returns the current addresses of the nodes.
    pub fn new(
        slots: impl IntoIterator<Item = u16>,
        resolve: impl Fn() -> Vec<SocketAddr> + Sync + 'static,
    ) -> ListWorkload {
        let tag_for = |slot| {
            let mut tags = (0u32..).map(|number| format!("{{{number}}}"));
            tags.find(|tag| slot_of(tag) == slot).expect("each slot has a tag")
        };
        ListWorkload { tags: slots.into_iter().map(tag_for).collect(), resolve: Box::new(resolve) }
    }

    /// Returns a cluster client for the current nodes.
    pub fn router(&self, timeout: Duration) -> Router {
        Router::new((self.resolve)(), timeout)
    }

    /// Writes filler keys to each slot. This also proves that each shard accepts writes.
    pub fn fill_slots(&self) -> Result<()> {
        let mut router = self.router(SETUP_TIMEOUT);
        for tag in &self.tags {
            let mut command = vec!["MSET".to_string()];
            for number in 0..FILLER_KEYS {
                command.extend([format!("{tag}filler{number}"), number.to_string()]);
            }
            call_until_success(&mut router, &command)?;
        }
        Ok(())
    }

    /// Runs the clients for the duration of `work`. Returns their history, and saves it in `dir`.
    pub fn record(
        &self,
        seed: u64,
        dir: &Path,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<Vec<Operation>> {
        let mut rng = Rng::with_seed(seed);
        let stop = StopFlag::default();
        let mut history = Vec::new();

        let result = thread::scope(|scope| {
            let mut threads = Vec::new();
            for number in 1..=CLIENTS {
                let client = ListClient::new(number, rng.u64(..));
                threads.push(scope.spawn(|| client.run(self, &stop)));
            }

            let result = stop.set_after(work);
            for thread in threads {
                history.extend(thread.join().expect("a client does not panic"));
            }
            result
        });

        let lines: String = history.iter().map(|operation| format!("{operation}\n")).collect();
        fs::write(dir.join("history"), lines)?;
        result.map(|()| history)
    }

    /// Checks a history against the final contents of the lists, and prints any anomalies.
    pub fn check(&self, history: &[Operation], seed: u64) -> Result<()> {
        self.fill_slots()?;

        let findings = history::check(history, &self.read_lists(history)?);
        for finding in &findings {
            println!("{:?}: {}", finding.anomaly, finding.evidence);
        }

        let is_done = |operation: &&Operation| matches!(operation.outcome, Outcome::Done(_));
        let replies = history.iter().filter(is_done).count();
        ensure!(findings.is_empty(), "{} kinds of anomalies in {replies} replies", findings.len());
        ensure!(replies > 0, "no operation succeeded");

        println!("seed {seed}: no anomaly in {replies} replies to {} operations", history.len());
        Ok(())
    }

    fn read_lists(&self, history: &[Operation]) -> Result<View> {
        let accesses = history.iter().flat_map(|operation| &operation.accesses);
        let keys: BTreeSet<&Key> = accesses.map(Access::key).collect();

        let mut router = self.router(SETUP_TIMEOUT);
        let mut lists = View::new();
        for key in keys {
            let list = call_until_success(&mut router, &request(&[Access::Read(key.clone())]))?;
            lists.insert(key.clone(), values(&list));
        }
        Ok(lists)
    }
}

/// Repeats a command until it succeeds. Its second word must be a key.
pub fn call_until_success(router: &mut Router, args: &[String]) -> Result<Reply> {
    retry(RETRY_TIMEOUT, || match router.call(args) {
        (node, Ok(Reply::Error(error))) => bail!("{node}, {}: {error}", args[1]),
        (node, Err(_)) => bail!("{node}, {}: no reply", args[1]),
        (_, Ok(reply)) => Ok(reply),
    })
}

struct ListClient {
    rng: Rng,
    timeout: Duration,
    /// A read-only client gets no error from a partitioned primary. It therefore stays there while
    /// the other clients write to the new primary, which exposes stale reads.
    is_read_only: bool,
    last_value: Value,
}

impl ListClient {
    /// Each client needs its own `number`.
    fn new(number: u64, seed: u64) -> ListClient {
        ListClient {
            rng: Rng::with_seed(seed),
            timeout: if number.is_multiple_of(4) { PATIENT_TIMEOUT } else { IMPATIENT_TIMEOUT },
            is_read_only: number.is_multiple_of(3),
            last_value: number * VALUES_PER_CLIENT,
        }
    }

    fn run(mut self, workload: &ListWorkload, stop: &StopFlag) -> Vec<Operation> {
        let mut history = Vec::new();
        let mut nodes = (workload.resolve)();
        let mut routers: Vec<Option<Router>> = workload.tags.iter().map(|_| None).collect();

        while !stop.is_set() {
            let tag = self.rng.usize(..workload.tags.len());
            let accesses = self.choose_accesses(&workload.tags[tag]);
            let router =
                routers[tag].get_or_insert_with(|| Router::new(nodes.clone(), self.timeout));

            let started = now();
            let (node, result) = router.call(&request(&accesses));

            // Like a client library, resolve the name again after a failed connection attempt.
            if matches!(result, Err(Failure::NotSent)) {
                let resolved = (workload.resolve)();
                if !resolved.is_empty() && resolved != nodes {
                    nodes = resolved;
                    routers.fill_with(|| None);
                }
            }

            let node = node.ip().to_string();
            let outcome = outcome(&accesses, result);
            history.push(Operation { node, started, ended: now(), accesses, outcome });
            thread::sleep(Duration::from_micros(self.rng.u64(..MAX_PAUSE_US)));
        }
        history
    }

    fn choose_accesses(&mut self, tag: &str) -> Vec<Access> {
        let newest = now().as_secs() / LIST_LIFETIME_S + 1;
        let first = format!("{tag}list{}", newest - self.rng.u64(..2));
        let second = format!("{tag}list{}", newest + 1);

        match self.rng.u64(..10) {
            0..6 if !self.is_read_only => vec![self.append(first)],
            6 if !self.is_read_only => vec![self.append(first), self.append(second)],
            _ => vec![Access::Read(first)],
        }
    }

    fn append(&mut self, key: Key) -> Access {
        self.last_value += 1;
        Access::Append(key, self.last_value)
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

fn outcome(accesses: &[Access], result: Result<Reply, Failure>) -> Outcome {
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
