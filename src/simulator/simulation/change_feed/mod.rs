//! The change feed in random runs. A `consumer` reads the feed from random nodes through all
//! faults, and replays it into a `mirror`, which must equal the primaries at the end. Some runs
//! also have a `standby` of another shape with faults of its own, which two `follower`s maintain.
//!
//! Some variants enable the feed. `FEED` overrides that with `on`, `off`, or `only`, which also
//! skips the checks of other features:
//!
//! ```text
//! FEED=only SEEDS=0..1000 cargo test-long simulation::random
//! ```

mod consumer;
mod contents;
mod follower;
mod mirror;
mod standby;
mod writes;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated;
use base::rng::Rng;
use bytes::Bytes;
use change_feed::wire::{FeedCursor, Section};

use self::consumer::Consumer;
use self::standby::Standby;
pub use self::standby::StandbyShape;
use super::history::{Anomaly, Finding};
use super::invariants::InvariantChecker;
use super::plan::{Plan, pick};
use super::workload::{Client, History};
use super::{Connection, Nodes, Reply, address, ms, spawn, standalone_address};

/// A `change-feed-size` that holds the whole log of a run.
const AMPLE_RETENTION: &str = "64mb";
/// How long a reader or follower waits for a reply.
const REPLY_TIMEOUT: Duration = ms(1500);

/// The part of a [`Plan`] that concerns the feed.
#[derive(Clone, Copy, Debug)]
pub struct FeedPlan {
    /// `change-feed-size`
    pub retention: &'static str,
    /// Whether the run saves time by leaving out the clients and phases that test other features.
    pub is_focused: bool,
    standby: Option<StandbyShape>,
}

/// How a variant of the random runs uses the feed.
#[derive(Clone, Copy, Debug)]
pub enum FeedUse {
    Off,
    Consumer,
    /// A consumer and a standby, which has a random shape unless one is given.
    Standby(Option<StandbyShape>),
}

impl FeedPlan {
    /// Returns `None` if the feed is off in this run.
    pub fn new(feed_use: FeedUse, rng: &mut Rng) -> Option<FeedPlan> {
        let retention = pick(rng, &[AMPLE_RETENTION, AMPLE_RETENTION, "32kb"]);
        if let FeedUse::Standby(shape) = feed_use {
            let shape = shape.unwrap_or_else(|| pick(rng, &StandbyShape::ALL));
            return Some(FeedPlan { retention, is_focused: true, standby: Some(shape) });
        }

        let plan = FeedPlan { retention, is_focused: false, standby: None };
        match std::env::var("FEED").as_deref() {
            Ok("on") => Some(plan),
            Ok("only") => Some(FeedPlan { is_focused: true, ..plan }),
            Ok("off") => None,
            Ok(other) => panic!("FEED must be on, only or off, not {other}"),
            Err(_) => matches!(feed_use, FeedUse::Consumer).then_some(plan),
        }
    }
}

/// The deployment whose feed is read.
struct Source {
    nodes: Nodes,
    plan: Rc<Plan>,
    checker: Rc<InvariantChecker>,
    /// The simulated time at which the writes and the faults end.
    end: Duration,
    /// Ends the tasks that read.
    is_finished: Cell<bool>,
}

impl Source {
    fn report(&self, anomaly: Anomaly, what: String) {
        let evidence = format!("{what} at {:?}", simulated::now());
        self.checker.report(Finding { anomaly, evidence });
    }

    /// Sends CHANGES READ to a random port of a random node. Returns no sections after a failure.
    async fn read(&self, cursor: &FeedCursor, rng: &mut Rng) -> Vec<Section> {
        let has_bus = self.plan.topology.is_cluster();
        let node = if has_bus { pick(rng, &self.nodes.deployed()) } else { 0 };
        let uses_proxy = has_bus && rng.below(2) == 0;
        let to = if uses_proxy { standalone_address(node) } else { address(node) };
        let options = pick(rng, &["", "", "BLOCK 100", "BLOCK 30 COUNT 20", "COUNT 1"]);
        let request = format!("CHANGES READ {} {options} RESYNC PACKED", cursor.to_text());

        let Ok(mut connection) = Connection::open_beside(node, to, REPLY_TIMEOUT).await else {
            return Vec::new();
        };
        let reply = connection.call(&request).await;
        let Ok([next, _, encoded]) = reply.as_ref().map(Reply::elements) else {
            simulated::trace(format_args!("feed: node {node} replies {reply:?}"));
            return Vec::new();
        };

        let mut sections = Vec::new();
        let mut expected = cursor.clone();
        for bytes in encoded.elements() {
            let section = Section::decode(&mut Bytes::copy_from_slice(bytes.bytes()));
            let section = section.expect("a valid section");
            let header = &section.header;
            let before = expected.0.within(&header.slots);
            if before.select(|progress| progress.cursor == header.from) != header.slots {
                self.report(Anomaly::WrongFeed, format!("{header:?} does not follow {before:?}"));
            }
            expected.advance(header);
            sections.push(section);
        }

        let next = FeedCursor::parse(next.bytes());
        if next.as_ref() != Some(&expected) {
            self.report(Anomaly::WrongFeed, format!("the cursor is {next:?}, not {expected:?}"));
        }
        sections
    }
}

/// The readers of one run.
pub struct FeedReaders {
    source: Rc<Source>,
    consumer: Rc<Consumer>,
    standby: Option<Rc<Standby>>,
}

impl FeedReaders {
    /// Starts the readers, and clients that write all data types until simulated time `end`.
    /// Returns `None` if the plan has no feed.
    pub fn start(
        nodes: &Nodes,
        plan: &Rc<Plan>,
        checker: &Rc<InvariantChecker>,
        end: Duration,
        rng: &mut Rng,
    ) -> Option<FeedReaders> {
        let shape = plan.feed?.standby;
        let source = Rc::new(Source {
            nodes: nodes.clone(),
            plan: Rc::clone(plan),
            checker: Rc::clone(checker),
            end,
            is_finished: Cell::new(false),
        });
        let mut new_rng = || Rng::seeded(rng.next_u64());

        let has_bus = plan.topology.is_cluster();
        let may_cross_slots = shape.is_none_or(|shape| !shape.is_sharded());
        for db in [0, writes::SCRATCH_DB] {
            let seeds = if has_bus { Vec::from_iter(0..nodes.count()) } else { vec![0] };
            let client = Client::new(0, new_rng(), seeds, History::default());
            let client = if has_bus { client.plain() } else { client }.in_db(db);
            let templates = writes::templates(db, may_cross_slots);
            spawn(writes::run(Rc::clone(&source), client, templates, new_rng()));
        }

        let consumer = Consumer::start(&source, new_rng());
        let standby = shape.map(|shape| Standby::start(&source, shape, new_rng()));
        Some(FeedReaders { source, consumer, standby })
    }

    /// Checks the readers' data once the source has healed, and stops them. `history` has the
    /// operations in database 0, and `writer` writes to that database.
    pub async fn verify(&self, history: &History, writer: &mut Client) -> Result<(), Finding> {
        self.consumer.verify(history).await?;
        if let Some(standby) = &self.standby {
            standby.verify(writer).await?;
        }
        self.source.is_finished.set(true);
        Ok(())
    }
}
