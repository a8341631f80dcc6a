//! The state of the whole cluster, and how an event on one node changes it.

use std::hash::Hash;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redis_rust_consensus::slot_map::{MigrationRole, PeerShard, ShardEnd, SlotCommand};

use super::Id;
use super::bounds::{Bounds, Budget, Extra};
use super::foreign::{self, Foreign};
use super::messages::Late;
use super::node::{
    Announcement, Effects, Environment, Event, Heartbeat, Key, Log, Node, Pools, only,
};
use super::properties::{self, History, Violation};
use crate::shared::{Map, Pool, Shared, fingerprint};

/// An index into [`State::nodes`]. The current primary of a shard sits at the shard's number.
pub type Seat = usize;

/// The seat of a primary that keeps running after it has been replaced.
pub const REPLACED: Seat = 3;

/// A set, stored as a list sorted by fingerprint.
pub type Set<T> = Shared<Vec<Shared<T>>>;

/// The target's end of the connection of an atomic migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Link {
    Closed,
    From(Seat),
    /// The source has sent its offer.
    Offered(Announcement),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    pub nodes: [Option<Shared<Node>>; 4],
    pub foreign: [Option<Foreign>; 3],
    pub links: [Link; 4],
    pub late: Option<Late>,
    /// The logs that the next primary of each shard may have.
    pub logs: [Set<Log>; 3],
    pub ended: [Option<ShardEnd>; 3],
    /// Everything that has ever been announced.
    pub sent: Shared<Vec<Announcement>>,
    pub budget: Budget,
    pub history: History,
}

impl State {
    pub fn node(&self, seat: Seat) -> Shared<Node> {
        self.nodes[seat].expect("the seat has a node")
    }

    /// Whether the newest primary of a shard has the key, whether or not it is foreign.
    pub fn has_key(&self, seat: Seat) -> bool {
        self.nodes[seat].is_some_and(|node| node.has_key())
            || self.foreign[seat].is_some_and(|foreign| foreign.key != Key::Absent)
    }

    /// The nodes that act as primaries, including a replaced one.
    pub fn primaries(&self) -> impl Iterator<Item = (Seat, Shared<Node>)> + use<> {
        let nodes = self.nodes;
        (0..4).filter_map(move |seat| match nodes[seat] {
            Some(node) if node.is_primary => Some((seat, node)),
            _ => None,
        })
    }

    /// The newest primary of each shard.
    pub fn leaders(&self) -> impl Iterator<Item = (Seat, Shared<Node>)> + use<> {
        self.primaries().filter(|&(seat, _)| seat != REPLACED)
    }
}

type Outcome = Result<(Shared<Node>, &'static Effects), Violation>;

/// Applies events to states. The real code runs only once for each combination of node and event,
/// and the outcome is memoized.
pub struct World {
    pub bounds: Bounds,
    pub pools: Pools,
    nodes: Pool<Node>,
    log_sets: Pool<Vec<Shared<Log>>>,
    news_sets: Pool<Vec<Announcement>>,
    outcomes: Map<(Shared<Node>, Event), Outcome>,
    outdated: Map<Set<Log>, Set<Log>>,
    no_logs: Set<Log>,
}

impl World {
    pub fn new(bounds: Bounds) -> World {
        let mut log_sets = Pool::default();
        let no_logs = log_sets.share(Vec::new());
        World {
            bounds,
            pools: Pools::default(),
            nodes: Pool::default(),
            log_sets,
            news_sets: Pool::default(),
            outcomes: Map::default(),
            outdated: Map::default(),
            no_logs,
        }
    }

    /// The initial state: shard 0 serves the slot and has the key, and all nodes know that.
    pub fn first_state(&mut self) -> Result<State, Violation> {
        let mut state = State {
            nodes: [None; 4],
            foreign: [None; 3],
            links: [Link::Closed; 4],
            late: None,
            logs: [self.no_logs; 3],
            ended: [None; 3],
            sent: self.news_sets.share(Vec::new()),
            budget: self.bounds.budget,
            history: History::new(&self.bounds),
        };

        for shard in 0..self.bounds.shards {
            if self.bounds.begins_foreign(shard) {
                let own = Heartbeat { shard, config_epoch: shard + 1, claims: shard == 0 };
                let key = if shard == 0 { Key::Fresh } else { Key::Absent };
                state.foreign[Seat::from(shard)] = Some(Foreign::new(own, key));
            } else {
                self.start_shard(&mut state, shard);
            }
        }

        if state.nodes[0].is_some() {
            self.assign_first(&mut state)?;
        }
        self.introduce_owner(&mut state)?;
        state.history = History::new(&self.bounds);
        Ok(state)
    }

    fn assign_first(&mut self, state: &mut State) -> Result<(), Violation> {
        self.apply(state, 0, Event::Execute(SlotCommand::AddSlots))?;
        self.write(state, 0, Key::Fresh)?;

        // The model starts long after the first write, so only a completely lost log lacks the key.
        let mut logs = vec![state.node(0).share_log(&mut self.pools)];
        if !self.bounds.has_members(0) {
            logs.push(self.pools.logs.share(Log::EMPTY));
        }
        state.logs[0] = self.log_set(logs);
        Ok(())
    }

    fn introduce_owner(&mut self, state: &mut State) -> Result<(), Violation> {
        let heartbeat = foreign::heartbeat(state, 0).expect("shard 0 has a primary");
        for foreign in state.foreign[1..].iter_mut().flatten() {
            foreign.hear(heartbeat);
        }

        for (seat, _) in state.primaries() {
            if let Some(owner) = state.foreign[0] {
                self.apply(state, seat, Event::Meet(0, owner.as_peer()))?;
                self.apply(state, seat, Event::ForeignHeartbeat(heartbeat))?;
            } else {
                self.apply(state, seat, Event::Hear(state.sent[0]))?;
            }
        }
        Ok(())
    }

    /// Starts a primary without a map and without keys, which has not met the foreign shards yet.
    pub fn start_shard(&mut self, state: &mut State, shard: Id) {
        let is_native = |other: Id| match state.foreign[Seat::from(other)] {
            Some(_) => false,
            None => !self.bounds.begins_foreign(other) || state.nodes[Seat::from(other)].is_some(),
        };
        let others = (0..self.bounds.shards).filter(|&other| other != shard && is_native(other));
        let env = Environment {
            peers: others.map(|other| (other, PeerShard::Working)).collect(),
            has_lease: true,
            knows_foreign_node: false,
            config_epoch: if self.bounds.is_mixed() { shard + 1 } else { 0 },
            is_lazy: self.bounds.allows(Extra::Lazy),
            saves_late: self.bounds.allows(Extra::Unsaved),
        };

        let node = Node::new(shard, env, &mut self.pools);
        let log = node.share_log(&mut self.pools);
        state.logs[Seat::from(shard)] = self.log_set(vec![log]);
        state.nodes[Seat::from(shard)] = Some(self.nodes.share(node));
    }

    /// The node's state after an event. A failed assertion in the real code counts as a violation.
    pub fn outcome(&mut self, node: Shared<Node>, event: Event) -> Outcome {
        if let Some(&known) = self.outcomes.get(&(node, event)) {
            return known;
        }

        let mut next = (*node).clone();
        let outcome = match catch_unwind(AssertUnwindSafe(|| next.handle(event, &mut self.pools))) {
            Ok(effects) => Ok((self.nodes.share(next), &*Box::leak(Box::new(effects)))),
            Err(panic) => Err(panic.downcast_ref::<&str>().copied().unwrap_or("a panic")),
        };
        self.outcomes.insert((node, event), outcome);
        outcome
    }

    /// Applies an event to a node, together with everything that follows from it immediately.
    pub fn apply(
        &mut self,
        state: &mut State,
        seat: Seat,
        event: Event,
    ) -> Result<&'static Effects, Violation> {
        let old = state.node(seat);
        let (node, effects) = self.outcome(old, event)?;
        if node == old && effects.logs.is_empty() {
            return Ok(effects);
        }

        state.nodes[seat] = Some(node);
        properties::check_event(state, seat, &old, event)?;
        if seat == REPLACED && !node.is_primary {
            state.nodes[seat] = None;
            return Ok(effects);
        }

        if seat != REPLACED {
            self.extend_logs(state, seat, &effects.logs);
        }
        if let Some(news) = effects.announced {
            self.announce(state, seat, news);
        }
        if !node.is_committed() && self.commits_at_once(state, seat) {
            self.apply(state, seat, Event::Commit)?;
        }
        Ok(effects)
    }

    fn extend_logs(&mut self, state: &mut State, seat: Seat, logs: &[Shared<Log>]) {
        let is_needed = state.budget.faults > 0 || self.bounds.has_members(seat as Id);
        if is_needed && !logs.iter().all(|log| state.logs[seat].contains(log)) {
            state.logs[seat] = self.log_set([&state.logs[seat], logs].concat());
        }
    }

    /// Whether the commit can be merged with the event. Outside quorum mode any log may win, so
    /// delaying the commit would reveal nothing new. In quorum mode, the same is true for entries
    /// that make no difference to a successor.
    fn commits_at_once(&self, state: &State, seat: Seat) -> bool {
        let node = state.node(seat);
        let is_idle = || state.logs[seat].len() == 1 && node.log.record.version <= node.known;
        !self.bounds.has_members(node.shard) || seat != REPLACED && is_idle()
    }

    fn announce(&mut self, state: &mut State, seat: Seat, news: Announcement) {
        state.sent = self.news_sets.share(sorted([&state.sent[..], &[news]].concat()));

        // The only offer that a source sends on the connection is the one that ends its export.
        let source = only(&news.versions).and_then(|version| version.migration_source());
        for link in &mut state.links {
            if *link == Link::From(seat) && source.is_some() {
                *link = Link::Offered(news);
            }
        }
    }

    /// Commits the whole log of a primary.
    pub fn commit(&mut self, state: &mut State, seat: Seat) -> Result<(), Violation> {
        let node = state.node(seat);
        if self.bounds.has_members(node.shard) {
            let log = node.share_log(&mut self.pools);
            state.logs[seat] = self.log_set(vec![log]);
        }
        self.apply(state, seat, Event::Commit).map(drop)
    }

    /// Changes the key, and commits the change.
    pub fn write(&mut self, state: &mut State, seat: Seat, key: Key) -> Result<(), Violation> {
        self.apply(state, seat, Event::Write(key))?;
        self.commit(state, seat)
    }

    /// A client writes in shard `writer`, which makes all other copies of the key stale.
    pub fn outdate(&mut self, state: &mut State, writer: Option<Id>) -> Result<(), Violation> {
        for (seat, node) in state.primaries() {
            if Some(node.shard) != writer && node.log.key == Key::Fresh {
                state.nodes[seat] = Some(self.outcome(node, Event::Outdate)?.0);
            }
        }
        for shard in (0..3).filter(|&shard| Some(shard) != writer) {
            state.logs[Seat::from(shard)] = self.outdate_logs(state.logs[Seat::from(shard)]);
        }
        Ok(())
    }

    fn outdate_logs(&mut self, logs: Set<Log>) -> Set<Log> {
        if let Some(&known) = self.outdated.get(&logs) {
            return known;
        }
        let stale = |log: &Log| Log { key: log.key.min(Key::Stale), ..log.clone() };
        let outdated = logs.iter().map(|log| self.pools.logs.share(stale(log))).collect();
        let outdated = self.log_set(outdated);
        self.outdated.insert(logs, outdated);
        outdated
    }

    fn log_set(&mut self, logs: Vec<Shared<Log>>) -> Set<Log> {
        self.log_sets.share(sorted(logs))
    }

    /// Ends a shard.
    pub fn end(&mut self, state: &mut State, seat: Seat, end: ShardEnd) {
        state.ended[seat] = Some(end);
        state.logs[seat] = self.no_logs;
        for foreign in state.foreign.iter_mut().flatten() {
            foreign.other.take_if(|owner| Seat::from(owner.shard) == seat);
        }
    }

    /// Drops whatever can no longer have any effect, so that equivalent situations become equal
    /// states.
    pub fn normalize(&mut self, state: &mut State) {
        for seat in 0..4 {
            if state.links[seat] != Link::Closed && !is_linked(state, seat) {
                state.links[seat] = Link::Closed;
            }
        }
        if state.budget.faults > 0 {
            return;
        }

        for shard in (0..3).filter(|&shard| !self.bounds.has_members(shard)) {
            state.logs[Seat::from(shard)] = self.no_logs;
        }
        if self.bounds.allows(Extra::Reset) || self.bounds.allows(Extra::Swap) {
            // A node without a map may still appear.
            return;
        }

        let oldest = state.nodes.iter().flatten().map(|node| node.known).min().flatten();
        let is_news = |news: &Announcement| only(&news.versions) > oldest;
        if !state.sent.iter().all(is_news) {
            state.sent = self.news_sets.share(state.sent.iter().copied().filter(is_news).collect());
        }
    }
}

/// Whether the import at `seat` may still receive an offer.
fn is_linked(state: &State, seat: Seat) -> bool {
    let Some(target) = state.nodes[seat] else { return false };
    let may_offer = |source: Shared<Node>| {
        source.migration == Some(MigrationRole::Export(target.shard)) || !source.is_committed()
    };
    match state.links[seat] {
        Link::Closed => false,
        Link::From(source) => target.is_arriving() && state.nodes[source].is_some_and(may_offer),
        Link::Offered(_) => target.is_arriving(),
    }
}

fn sorted<T: Hash>(mut items: Vec<Shared<T>>) -> Vec<Shared<T>> {
    items.sort_by_cached_key(|item| fingerprint(&**item));
    items.dedup();
    items
}
