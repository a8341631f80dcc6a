//! Subscribers and client-side caches on the standalone port, with the clients that keep them busy.
//!
//! - A subscriber gets the messages of each publishing connection once and in order.
//! - While its connection lives, it eventually gets every acknowledged message that was sent after
//!   its subscription was confirmed.
//! - A cache never reads a key again until it is invalidated. Once the writes have stopped, all its
//!   values must nevertheless be current.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, HostId};
use base::rng::Rng;

use super::history::{Anomaly, Finding};
use super::plan::pick;
use super::workload::TAGS;
use super::{Connection, Nodes, Reply, ms, sleep, spawn, standalone_address};

const TRACKING_OPTIONS: [&str; 3] = ["", "NOLOOP", "BCAST PREFIX {"];
/// The number of clients that have both a subscription and a cache, and of those with only a cache.
const LISTENERS: usize = 2;
const KEYS_PER_TAG: u64 = 2;
const MAX_WAIT: Duration = ms(10_000);

/// A publishing connection, and the number of one of its messages.
type MessageId = (u64, u64);

/// The state that the tasks share.
pub struct Listeners {
    nodes: Nodes,
    db: usize,
    pause: Duration,
    /// The acknowledged messages, with the times at which they were sent.
    acknowledged: RefCell<Vec<(Duration, MessageId)>>,
    last_number: Cell<u64>,
    /// Increases when all listeners must verify their state.
    round: Cell<u64>,
    /// The number of listeners that have not verified their state in this round.
    unverified: Cell<usize>,
    writers: Cell<usize>,
    findings: RefCell<Vec<Finding>>,
    is_over: Cell<bool>,
    /// The number of messages and cached values that were verified.
    pub verified: Cell<usize>,
    /// How often a listener has lost its connection.
    pub disconnections: Cell<usize>,
}

/// What one connection has received.
#[derive(Default)]
struct Received {
    subscribed_at: Option<Duration>,
    messages: BTreeSet<MessageId>,
    cache: BTreeMap<String, Reply>,
}

impl Listeners {
    /// Connects the listeners. `pause` is the time between two requests of a client.
    pub fn start(nodes: &Nodes, db: usize, pause: Duration, rng: &mut Rng) -> Rc<Listeners> {
        let listeners = Rc::new(Listeners {
            nodes: nodes.clone(),
            db,
            pause,
            acknowledged: RefCell::default(),
            last_number: Cell::new(0),
            round: Cell::new(0),
            unverified: Cell::new(0),
            writers: Cell::new(0),
            findings: RefCell::default(),
            is_over: Cell::new(false),
            verified: Cell::new(0),
            disconnections: Cell::new(0),
        });
        for number in 0..2 * LISTENERS {
            spawn(Rc::clone(&listeners).listen(number < LISTENERS, Rng::seeded(rng.next_u64())));
        }
        listeners
    }

    /// Starts a client that writes and publishes until `end`.
    pub fn begin_writer(self: &Rc<Self>, end: Duration, mut rng: Rng) {
        let this = Rc::clone(self);
        this.writers.update(|count| count + 1);
        spawn(async move {
            while simulated::now() < end {
                let _ = this.write(end, &mut rng).await;
                sleep(this.pause).await;
            }
            this.writers.update(|count| count - 1);
        });
    }

    /// Waits for the writers and then for `settling`, and lets each listener verify its state.
    pub async fn verify(&self, settling: Duration) -> Vec<Finding> {
        while self.writers.get() > 0 {
            sleep(self.pause).await;
        }
        sleep(settling).await;

        self.round.update(|round| round + 1);
        self.unverified.set(2 * LISTENERS);
        let deadline = simulated::now() + 6 * MAX_WAIT;
        while self.unverified.get() > 0 && simulated::now() < deadline {
            sleep(self.pause).await;
        }
        if self.unverified.get() > 0 {
            self.report(Anomaly::NoService, "a listener gets no service".into());
        }
        self.findings.take()
    }

    pub fn stop(&self) {
        self.is_over.set(true);
    }

    fn report(&self, anomaly: Anomaly, evidence: String) {
        simulated::trace(format_args!("!! {evidence}"));
        self.findings.borrow_mut().push(Finding { anomaly, evidence });
    }

    fn next_number(&self) -> u64 {
        self.last_number.update(|number| number + 1);
        self.last_number.get()
    }

    async fn connect(&self, rng: &mut Rng) -> io::Result<(HostId, Connection)> {
        let node = pick(rng, &self.nodes.deployed());
        let connection = Connection::open_beside(node, standalone_address(node), MAX_WAIT).await?;
        Ok((node, connection.select(self.db).await?))
    }

    /// Sends pipelines that publish in every possible way, until the connection fails.
    async fn write(&self, end: Duration, rng: &mut Rng) -> io::Result<()> {
        let (node, mut connection) = self.connect(rng).await?;
        let publisher = self.next_number();
        simulated::trace(format_args!("publisher {publisher} uses node {node}"));

        while simulated::now() < end {
            let mut requests = Vec::new();
            // The index of the reply that acknowledges each message.
            let mut messages = Vec::new();
            for _ in 0..=rng.below(4) {
                let number = self.next_number();
                let key = any_key(rng);
                let command = pick(rng, &["PUBLISH", "SPUBLISH"]);
                let set = format!("SET {key} {number}");
                let publish = format!("{command} news {publisher}:{number}");
                match rng.below(3) {
                    0 => requests.extend([set, publish]),
                    1 => requests.extend(["MULTI".into(), set, publish, "EXEC".into()]),
                    _ => requests.push(format!(
                        "EVAL \"return redis.call('{command}', 'news', ARGV[1])\" 1 {key} \
                         {publisher}:{number}"
                    )),
                }
                messages.push((requests.len() - 1, number));
            }

            let sent_at = simulated::now();
            let replies = connection.pipeline(&requests).await?;
            for (index, number) in messages {
                let reply = replies[index].elements().last().unwrap_or(&replies[index]);
                if matches!(reply, Reply::Integer(_)) {
                    self.acknowledged.borrow_mut().push((sent_at, (publisher, number)));
                }
            }
            sleep(self.pause).await;
        }
        Ok(())
    }

    async fn listen(self: Rc<Self>, subscribes: bool, mut rng: Rng) {
        let mut round = 0;
        while self.listen_once(subscribes, &mut round, &mut rng).await.is_err()
            && !self.is_over.get()
        {
            self.disconnections.update(|count| count + 1);
            sleep(self.pause).await;
        }
    }

    /// Uses one connection until it fails. `round` is the last round that this client has verified.
    async fn listen_once(
        &self,
        subscribes: bool,
        round: &mut u64,
        rng: &mut Rng,
    ) -> io::Result<()> {
        let (node, mut connection) = self.connect(rng).await?;
        let options = pick(rng, &TRACKING_OPTIONS);
        let mut requests = vec!["HELLO 3".into(), format!("CLIENT TRACKING ON {options}")];
        if subscribes {
            requests.extend(["SUBSCRIBE news", "SSUBSCRIBE news"].map(String::from));
        }

        let mut received = Received::default();
        for request in requests {
            if self.call(&mut connection, &request, &mut received).await?.is_error() {
                return Err(ErrorKind::ConnectionRefused.into());
            }
        }
        received.subscribed_at = subscribes.then_some(simulated::now());
        let name = format!("the listener on node {node} since {:?} ({options})", simulated::now());

        while !self.is_over.get() {
            while let Some(push) = connection.poll()? {
                self.on_push(&push, &mut received);
            }

            let key = any_key(rng);
            if !received.cache.contains_key(&key) {
                let reply =
                    self.call(&mut connection, &format!("GET {key}"), &mut received).await?;
                if !reply.is_error() {
                    received.cache.insert(key, reply);
                }
            }
            if *round < self.round.get() {
                self.verify_one(&name, &mut connection, &mut received).await?;
                *round = self.round.get();
                self.unverified.update(|count| count.saturating_sub(1));
            }
            sleep(self.pause / 4).await;
        }
        Ok(())
    }

    async fn verify_one(
        &self,
        name: &str,
        connection: &mut Connection,
        received: &mut Received,
    ) -> io::Result<()> {
        self.call(connection, "PING", received).await?;
        for (key, cached) in received.cache.clone() {
            let current = self.call(connection, &format!("GET {key}"), received).await?;
            if current != cached && !current.is_error() && received.cache.contains_key(&key) {
                let evidence = format!("{name} caches {cached} for {key}, which is {current}");
                self.report(Anomaly::MissedNotification, evidence);
            }
            self.verified.update(|count| count + 1);
        }

        let Some(subscribed_at) = received.subscribed_at else { return Ok(()) };
        for (sent_at, id) in self.acknowledged.borrow().iter().filter(|(at, _)| *at > subscribed_at)
        {
            if !received.messages.contains(id) {
                let evidence = format!("{name} lacks message {id:?}, sent at {sent_at:?}");
                self.report(Anomaly::MissedNotification, evidence);
                break;
            }
            self.verified.update(|count| count + 1);
        }
        Ok(())
    }

    /// Sends a request, and handles the messages and invalidations that precede its reply.
    async fn call(
        &self,
        connection: &mut Connection,
        request: &str,
        received: &mut Received,
    ) -> io::Result<Reply> {
        let mut reply = connection.call(request).await?;
        while self.on_push(&reply, received) {
            reply = connection.receive().await?;
        }
        Ok(reply)
    }

    /// Returns false if `push` is neither a message nor an invalidation.
    fn on_push(&self, push: &Reply, received: &mut Received) -> bool {
        match push.elements() {
            [Reply::Text(kind), Reply::Nil] if kind == "invalidate" => received.cache.clear(),
            [Reply::Text(kind), keys] if kind == "invalidate" => {
                for key in keys.elements() {
                    received.cache.remove(&key.to_string());
                }
            }
            [Reply::Text(kind), _, Reply::Text(text)] if kind.ends_with("message") => {
                let (publisher, number) = text.split_once(':').expect("a message ID");
                let id: MessageId = (publisher.parse().unwrap(), number.parse().unwrap());
                if let Some(later) = received.messages.range(id..(id.0 + 1, 0)).next() {
                    self.report(Anomaly::Reordered, format!("message {id:?} follows {later:?}"));
                }
                received.messages.insert(id);
            }
            _ => return false,
        }
        true
    }
}

fn any_key(rng: &mut Rng) -> String {
    format!("{{{}}}tracked{}", pick(rng, &TAGS), rng.below(KEYS_PER_TAG))
}
