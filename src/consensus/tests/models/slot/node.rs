//! One primary in the model: the real [`SlotMap`], one watched key, and what a server does with the
//! map's output. All 16384 slots move together, so the model just speaks of "the slot".

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use redis_rust_consensus::slot_map::{
    CopyState, Leftovers, LocalView, MigrationRole, PeerShard, RangeMap, SaveRequest, SavedSlotMap,
    ShardEnd, ShardRoute, ShardTerms, SlotAnswer, SlotCommand, SlotGossip, SlotMap, SlotMapContext,
    SlotMapEntry, SlotMessage, SlotQuestion, SlotRecord, SlotSpan, SlotVersion, Slots, VersionKind,
};

use super::Id;
use crate::shared::{Pool, Shared};

pub type Announcement = Shared<SlotGossip<Id>>;
pub type Questions = Shared<SlotMessage<Id, SlotQuestion<Id>>>;
pub type Answers = Shared<SlotMessage<Id, SlotAnswer<Id>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    Absent,
    /// A client has written a newer value elsewhere.
    Stale,
    Fresh,
}

/// The state at the end of a log, which is what a node has after loading it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Log {
    pub record: SlotRecord<Id>,
    pub key: Key,
    /// The terms in the entry that contained the version.
    pub terms: ShardTerms<Id>,
}

impl Log {
    pub const EMPTY: Log =
        Log { record: SlotRecord::EMPTY, key: Key::Absent, terms: ShardTerms(BTreeMap::new()) };
}

/// The header of a primary's heartbeat, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    pub shard: Id,
    pub config_epoch: u8,
    pub claims: bool,
}

/// The interned values.
#[derive(Default)]
pub struct Pools {
    pub logs: Pool<Log>,
    pub news: Pool<SlotGossip<Id>>,
    pub questions: Pool<SlotMessage<Id, SlotQuestion<Id>>>,
    pub answers: Pool<SlotMessage<Id, SlotAnswer<Id>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A replica with this map and this log wins `term`.
    Win {
        map: Announcement,
        log: Shared<Log>,
        term: u64,
        nonce: u8,
    },
    /// The process restarts with its nodes.conf and with outdated data files.
    Restart {
        log: Shared<Log>,
        nonce: u8,
    },
    /// A node with this map wins `term`. It has no log from this shard, but a key from another one.
    WinWithLeftovers {
        map: Announcement,
        key: Key,
        leftovers: Leftovers<Id>,
        term: u64,
    },
    LoseLease,
    Hear(Announcement),
    /// Questions arrive. A migrating slot may have other keys besides the watched one.
    Questions {
        from: Id,
        questions: Questions,
        has_other_keys: bool,
    },
    Answers {
        from: Id,
        answers: Answers,
    },
    Advance,
    /// The node advances while all its peers appear to have failed.
    AdvanceAlone,
    Commit,
    Trim,
    Execute(SlotCommand<Id>),
    /// ADDSLOTS on a node that has other keys in the slot besides the watched one.
    AddWithOtherKeys,
    Write(Key),
    /// A client writes the key on another node.
    Outdate,
    Offer(Announcement),
    Disconnect,
    Join(Id),
    Notice(Id, Option<ShardEnd>),
    Meet(Id, PeerShard),
    /// The primary of that shard claims the slot.
    Claim(Id),
    ForeignHeartbeat(Heartbeat),
    SetEpoch(u8),
    /// A command that forces an assignment, on a node that knows the highest epoch.
    Force {
        command: SlotCommand<Id>,
        current_epoch: u8,
    },
    ForgetLastForeign,
    /// The node becomes the replica of a foreign primary.
    Follow,
    /// The replica of a foreign primary wins `term`.
    Succeed {
        log: Shared<Log>,
        term: u64,
    },
}

impl Event {
    /// The map that arrives with this event, if any.
    pub fn gossip(&self) -> Option<&SlotGossip<Id>> {
        match self {
            Event::Hear(news) | Event::Offer(news) => Some(news),
            Event::Questions { questions, .. } => Some(&questions.gossip),
            Event::Answers { answers, .. } => Some(&answers.gossip),
            _ => None,
        }
    }
}

/// What a node outputs while handling an event.
#[derive(Default)]
pub struct Effects {
    /// The successive new states of the log, oldest first.
    pub logs: Vec<Shared<Log>>,
    pub announced: Option<Announcement>,
    pub answers: Option<Answers>,
    pub is_refused: bool,
    is_changed: bool,
}

/// What the rest of the server knows.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Environment {
    pub peers: BTreeMap<Id, PeerShard>,
    pub has_lease: bool,
    pub knows_foreign_node: bool,
    pub config_epoch: u8,
    /// Whether deleting discarded keys is a separate step.
    pub is_lazy: bool,
    /// Whether nodes.conf changes only for [`SaveRequest::Now`].
    pub saves_late: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Node {
    map: SlotMap<Id>,
    /// The contents of nodes.conf, which change only when the map requests a save.
    file: SavedSlotMap<Id>,
    uncommitted: Vec<SlotMapEntry<Id>>,
    pub env: Environment,
    pub log: Log,
    nonce: u8,
    /// Whether the owner has allowed the deletion of this node's copy.
    is_released: bool,
    /// One bit for each shard that has told the current ownership recovery that it has no keys.
    pub denials: u8,
    // The remaining fields cache what `map` says, so that the model checker need not ask again.
    saved: SavedSlotMap<Id>,
    pub shard: Id,
    pub term: u64,
    pub is_primary: bool,
    pub known: Option<SlotVersion<Id>>,
    pub route: ShardRoute<Id>,
    pub migration: Option<MigrationRole<Id>>,
    pub questions: [Option<Questions>; 3],
    pub transfer_requests: [Option<Questions>; 3],
    pub claims: bool,
    pub lacks_epoch: bool,
    pub is_spared: bool,
}

/// The value for the model's one slot.
pub fn only<T: Copy>(ranges: &RangeMap<T>) -> Option<T> {
    ranges.get(0).copied()
}

impl Node {
    /// A primary without a map and without keys.
    pub fn new(shard: Id, env: Environment, pools: &mut Pools) -> Node {
        let mut node = Node {
            map: SlotMap::start(shard, &SavedSlotMap::default()),
            file: SavedSlotMap::default(),
            saved: SavedSlotMap::default(),
            uncommitted: Vec::new(),
            env,
            log: Log::EMPTY,
            nonce: 0,
            is_released: false,
            denials: 0,
            shard,
            term: 0,
            is_primary: true,
            known: None,
            route: ShardRoute::Unassigned,
            migration: None,
            questions: [None; 3],
            transfer_requests: [None; 3],
            claims: false,
            lacks_epoch: false,
            is_spared: false,
        };
        node.handle(Event::Restart { log: pools.logs.share(Log::EMPTY), nonce: 0 }, pools);
        node.handle(Event::Commit, pools);
        node
    }

    pub fn newest(&self) -> Option<SlotVersion<Id>> {
        self.known.max(self.log.record.version)
    }

    pub fn is_committed(&self) -> bool {
        self.uncommitted.is_empty()
    }

    pub fn has_view(&self) -> bool {
        only(&self.saved.views).is_some_and(|view| view != LocalView::Unclaimed)
    }

    pub fn knows_as_foreign(&self, shard: Id) -> bool {
        matches!(self.env.peers.get(&shard), Some(PeerShard::Foreign { .. }))
    }

    pub fn has_noticed(&self, shard: Id) -> bool {
        self.saved.ended.contains_key(&shard)
    }

    /// Whether the node has the key, and has not discarded it.
    pub fn has_key(&self) -> bool {
        self.log.key != Key::Absent && self.log.record.keys != CopyState::Discarded
    }

    /// Whether the node has the key, and nobody has allowed its deletion.
    pub fn keeps_key(&self) -> bool {
        // A forced assignment does not allow the keys of an open slot to be deleted.
        let force_epoch =
            |version: Option<SlotVersion<Id>>| version.map(|version| version.force_epoch);
        let is_forced = force_epoch(self.log.record.version) < force_epoch(self.known);
        let is_open = self.log.record.migrating_to().is_some();
        self.has_key() && (!self.is_released || is_forced && is_open)
    }

    pub fn is_importing(&self) -> bool {
        matches!(self.log.record.keys, CopyState::Importing { .. })
    }

    pub fn is_arriving(&self) -> bool {
        matches!(self.migration, Some(MigrationRole::Import(_)))
    }

    pub fn is_exporting(&self) -> bool {
        matches!(self.migration, Some(MigrationRole::Export(_)))
    }

    /// Whether a client gets a reply here. In this model, an export has paused all writes.
    pub fn is_serving(&self) -> bool {
        let is_local = matches!(self.route, ShardRoute::Local | ShardRoute::Migrating { .. });
        is_local && self.is_committed() && self.env.has_lease && !self.is_exporting()
    }

    pub fn handle(&mut self, event: Event, pools: &mut Pools) -> Effects {
        let newest = self.newest();
        let mut effects = Effects::default();
        self.dispatch(event, &mut effects, pools);
        self.obey_output(&mut effects, pools);
        if !self.env.is_lazy && self.trim() {
            self.obey_output(&mut effects, pools);
        }

        self.map.check();
        let shown = (self.route, self.migration);
        self.refresh(pools);
        assert!(
            effects.is_changed || shown == (self.route, self.migration),
            "a change is unreported"
        );

        if self.newest() != newest {
            self.is_released = false;
            self.denials = 0;
        }
        if let Event::Answers { from, answers } = event {
            self.note_answer(from, &answers);
        }
        self.is_released &= self.log.record.last_served_version().is_some();
        effects
    }

    fn dispatch(&mut self, event: Event, effects: &mut Effects, pools: &mut Pools) {
        let all = Slots::all();
        match event {
            Event::Win { map, log, term, nonce } => {
                self.replace_file(&map);
                self.start(&log, term, nonce);
            }
            Event::WinWithLeftovers { map, key, leftovers, term } => {
                self.replace_file(&map);
                self.start_with_leftovers(key, leftovers, term);
            }
            Event::Restart { log, nonce } => self.start(&log, self.term, nonce),
            Event::LoseLease => self.env.has_lease = false,
            Event::Hear(news) => self.map.on_gossip(&news),
            Event::Questions { from, questions, has_other_keys } => {
                let has_keys = has_other_keys || self.log.key != Key::Absent;
                let answers =
                    self.env.lend(has_keys, |cx| self.map.on_questions(from, &questions, cx));
                effects.answers = Some(pools.answers.share(answers));
            }
            Event::Answers { from, answers } => _ = self.map.on_answers(from, &answers),
            Event::Advance => self.call(|map, cx| map.advance(&Slots::all(), cx)),
            Event::AdvanceAlone => self.advance_alone(),
            Event::Commit => effects.announced = self.commit(pools),
            Event::Trim => _ = self.trim(),
            Event::Execute(command) => {
                effects.is_refused = self.call(|map, cx| map.execute(command, &all, cx)).is_err();
            }
            Event::AddWithOtherKeys => {
                let add =
                    |cx: &SlotMapContext<'_, Id>| self.map.execute(SlotCommand::AddSlots, &all, cx);
                effects.is_refused = self.env.lend(true, add).is_err();
            }
            Event::Write(key) => {
                self.log.key = key;
                effects.logs.push(self.share_log(pools));
            }
            Event::Outdate => self.log.key = self.log.key.min(Key::Stale),
            Event::Offer(offer) => self.call(|map, cx| map.on_offer(&all, &offer, cx)),
            Event::Disconnect => self.map.on_disconnected(&all),
            Event::Join(shard) => effects.is_refused = !self.join(shard),
            Event::Notice(shard, end) => self.map.set_end(shard, end),
            Event::Meet(shard, peer) => {
                self.env.peers.insert(shard, peer);
                self.env.knows_foreign_node |= peer != PeerShard::Working;
            }
            Event::Claim(shard) => self.map.on_claim(shard, &all),
            Event::ForeignHeartbeat(heartbeat) => effects.announced = self.hear(heartbeat, pools),
            Event::Force { command, current_epoch } => {
                let others_epoch = current_epoch.into();
                let force = |map: &mut SlotMap<Id>, cx: &SlotMapContext<'_, Id>| {
                    map.execute(command, &all, &SlotMapContext { others_epoch, ..*cx })
                };
                effects.is_refused = self.call(force).is_err();
            }
            Event::SetEpoch(epoch) => self.env.config_epoch = epoch,
            Event::ForgetLastForeign => self.env.knows_foreign_node = false,
            Event::Follow => {
                self.map.step_down();
                self.env.knows_foreign_node = true;
            }
            Event::Succeed { log, term } => self.start(&log, term, 0),
        }
    }

    fn call<R>(&mut self, call: impl FnOnce(&mut SlotMap<Id>, &SlotMapContext<'_, Id>) -> R) -> R {
        self.env.lend(self.log.key != Key::Absent, |cx| call(&mut self.map, cx))
    }

    /// Joins another shard. Returns false if the map refuses to dissolve the current one.
    fn join(&mut self, shard: Id) -> bool {
        let may_join = self.call(|map, cx| !map.is_primary() || map.may_end(cx).is_ok());
        if may_join {
            self.map.join(shard);
        }
        self.log = Log::EMPTY;
        may_join
    }

    /// Commits all entries, and returns the map if it has gained a newer version.
    fn commit(&mut self, pools: &mut Pools) -> Option<Announcement> {
        for entry in self.uncommitted.drain(..) {
            self.map.on_commit(&entry);
        }
        self.news(pools)
    }

    /// Another node of the shard, whose nodes.conf contains `map`, takes over this seat.
    fn replace_file(&mut self, map: &SlotGossip<Id>) {
        let ended = self.saved.ended.clone();
        self.file = SavedSlotMap { map: map.clone(), ended, ..SavedSlotMap::default() };
    }

    fn start(&mut self, log: &Log, term: u64, nonce: u8) {
        self.load(log, nonce);
        self.call(|map, cx| map.lead(term, nonce.into(), cx));
    }

    fn start_with_leftovers(&mut self, key: Key, leftovers: Leftovers<Id>, term: u64) {
        self.load(&Log { key, ..Log::EMPTY }, 0);
        self.call(|map, cx| map.discard_leftovers(leftovers, cx));
        self.call(|map, cx| map.lead(term, 0, cx));

        // The server opens the slots of the remaining keys, so that redis-cli can move them.
        let status = only(&self.map.statuses(&Slots::all())).expect("each slot has a status");
        if let (ShardRoute::Remote(owner), CopyState::Unversioned) = (status.route, status.keys)
            && leftovers != Leftovers::Abandoned
            && key != Key::Absent
            && self.map.is_primary()
        {
            self.call(|map, cx| map.execute(SlotCommand::SetImporting(owner), &Slots::all(), cx))
                .expect("the slot has no copy and no migration");
        }
    }

    fn load(&mut self, log: &Log, nonce: u8) {
        self.map = SlotMap::start(self.shard, &self.file);
        self.saved = self.file.clone();
        let records = RangeMap::of(SlotSpan::ALL, log.record);
        self.map.on_entry(&SlotMapEntry { terms: log.terms.clone(), records });

        self.log = log.clone();
        self.uncommitted = Vec::new();
        self.nonce = nonce;
        self.is_released = false;
        self.denials = 0;
    }

    /// Returns the version that the node has derived from the claim, which its own heartbeats will
    /// carry.
    fn hear(&mut self, heartbeat: Heartbeat, pools: &mut Pools) -> Option<Announcement> {
        let slots = if heartbeat.claims { Slots::all() } else { Slots::default() };
        let Heartbeat { shard, config_epoch, .. } = heartbeat;
        self.call(|map, cx| map.on_foreign_claim(shard, config_epoch.into(), &slots, cx));
        self.news(pools)
    }

    /// The map, if it has gained a newer version during this event.
    fn news(&self, pools: &mut Pools) -> Option<Announcement> {
        let map = self.map.gossip(&Slots::all());
        if only(&map.versions) > self.known { Some(pools.news.share(map)) } else { None }
    }

    fn advance_alone(&mut self) {
        let mut alone = self.env.clone();
        for peer in alone.peers.values_mut().filter(|peer| **peer == PeerShard::Working) {
            *peer = PeerShard::Unavailable;
        }
        alone.lend(self.log.key != Key::Absent, |cx| self.map.advance(&Slots::all(), cx));
    }

    /// Deletes discarded keys. Returns whether the slot was discarded.
    fn trim(&mut self) -> bool {
        let discarded = self.map.statuses(&Slots::all()).select(|status| {
            status.keys == CopyState::Discarded
                && !matches!(status.migration, Some(MigrationRole::Import(_)))
        });
        if discarded.is_empty() || !self.map.is_primary() {
            return false;
        }
        self.log.key = Key::Absent;
        self.call(|map, cx| map.on_trimmed(&discarded, cx));
        true
    }

    fn obey_output(&mut self, effects: &mut Effects, pools: &mut Pools) {
        let output = self.map.take_output();
        effects.is_changed |= !output.changed.is_empty();
        if output.save > SaveRequest::No {
            self.saved = self.map.saved();
        }
        if output.save == SaveRequest::Now || !self.env.saves_late {
            self.file = self.saved.clone();
        }

        for entry in output.entries {
            let record = only(&entry.records).expect("an entry has a record");
            if record.version != self.log.record.version {
                self.log.terms = entry.terms.clone();
            }
            self.log.record = record;
            effects.logs.push(self.share_log(pools));
            self.uncommitted.push(entry);
        }

        if !output.announced.is_empty() {
            effects.announced = Some(pools.news.share(self.map.gossip(&output.announced)));
        }
    }

    /// The log as a successor would have it. Unless it is lazy, a successor deletes discarded keys
    /// immediately.
    pub fn share_log(&self, pools: &mut Pools) -> Shared<Log> {
        let mut log = self.log.clone();
        if log.record.keys == CopyState::Discarded && !self.env.is_lazy {
            log.record.keys = CopyState::Unversioned;
            log.key = Key::Absent;
        }
        pools.logs.share(log)
    }

    fn refresh(&mut self, pools: &mut Pools) {
        assert!(self.saved == self.map.saved(), "nodes.conf lacks a change");
        self.shard = self.map.shard();
        self.is_primary = self.map.is_primary();
        self.term = self.saved.map.terms.of(self.shard);
        self.known = only(&self.saved.map.versions);

        let status = only(&self.map.statuses(&Slots::all())).expect("each slot has a status");
        self.route = status.route;
        self.migration = status.migration;
        self.claims = !self.call(|map, cx| map.claimed(cx)).is_empty();
        self.lacks_epoch = self.call(|map, cx| map.lacks_config_epoch(cx));
        self.is_spared = !self.map.offered_slots().is_empty();

        let mut share = |mut all: BTreeMap<Id, _>| {
            [0, 1, 2].map(|shard| Some(pools.questions.share(all.remove(&shard)?)))
        };
        self.questions = share(self.call(|map, cx| map.questions(&Slots::all(), cx)));
        self.transfer_requests =
            share(self.call(|map, cx| map.transfer_requests(&Slots::all(), cx)));
    }

    fn note_answer(&mut self, from: Id, answers: &SlotMessage<Id, SlotAnswer<Id>>) {
        if only(&answers.gossip.versions) != self.newest() || answers.nonce != u64::from(self.nonce)
        {
            return;
        }
        match only(&answers.body) {
            Some(SlotAnswer::Delete) => self.is_released = true,
            Some(SlotAnswer::Split) => {
                self.is_released |=
                    matches!(self.log.record.keys, CopyState::Versioned { moved: Some(_), .. });
            }
            Some(SlotAnswer::Found { wants_slot: false, .. }) => self.denials |= 1 << from,
            _ => {}
        }
    }
}

impl Environment {
    fn lend<R>(&self, has_keys: bool, call: impl FnOnce(&SlotMapContext<'_, Id>) -> R) -> R {
        call(&SlotMapContext {
            peers: &self.peers,
            occupied: &|span| if has_keys { span.into() } else { Slots::default() },
            has_lease: self.has_lease,
            is_cluster_up: true,
            knows_foreign_node: self.knows_foreign_node,
            config_epoch: self.config_epoch.into(),
            others_epoch: self.config_epoch.into(),
        })
    }
}

// ---- traces

pub fn describe(version: Option<SlotVersion<Id>>) -> String {
    let Some(SlotVersion { force_epoch, epoch, count, owner, kind, .. }) = version else {
        return "-".into();
    };
    let what = match kind {
        VersionKind::TransferOffer { source: Some(source) } => format!("offered by {source} to"),
        VersionKind::TransferOffer { source: None } => "offered to".into(),
        VersionKind::TransferAccept => "accepted by".into(),
        VersionKind::Claim => "claimed by".into(),
    };
    format!("({force_epoch}.{epoch}.{count} {what} {owner})")
}

impl Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = match self.record.keys {
            CopyState::Versioned { last_served_version: served, migrating_to: None, .. } => {
                format!("last served {}", describe(Some(served)))
            }
            CopyState::Versioned {
                last_served_version: served, migrating_to: Some(to), ..
            } => {
                format!("last served {} migrating to {to}", describe(Some(served)))
            }
            keys => format!("{keys:?}"),
        };
        write!(f, "[{}, {keys}, key {:?}]", describe(self.record.version), self.key)
    }
}

impl Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Node { shard, term, log, route, .. } = self;
        write!(
            f,
            "shard {shard}, term {term}, map {}, log {log:?}, {route:?}",
            describe(self.known)
        )
    }
}
