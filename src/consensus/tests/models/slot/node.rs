//! One primary: the real [`SlotMap`], one watched key, and what a server does with the output. All
//! 16384 slots move together, so the model speaks of "the slot".

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use redis_rust_consensus::slot_map::{
    Answer, Command, Context, End, Entry, Gossip, Keys, Kind, Leftovers, Message, Migration, Peer,
    Question, Ranges, Record, Route, Save, Saved, SlotMap, Slots, Span, Terms, Version, View,
};

use super::Id;
use crate::shared::{Pool, Shared};

pub type News = Shared<Gossip<Id>>;
pub type Questions = Shared<Message<Id, Question<Id>>>;
pub type Answers = Shared<Message<Id, Answer<Id>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    Absent,
    /// A client has written a newer value elsewhere.
    Stale,
    Fresh,
}

/// The end of a log: what a node has that loads this log.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Log {
    pub record: Record<Id>,
    pub key: Key,
    /// The terms in the entry that has brought the version.
    pub terms: Terms<Id>,
}

impl Log {
    pub const EMPTY: Log =
        Log { record: Record::EMPTY, key: Key::Absent, terms: Terms(BTreeMap::new()) };
}

/// The header of a primary's heartbeat, which has the format of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    pub shard: Id,
    pub config_epoch: u8,
    pub claims: bool,
}

/// The values that exist once.
#[derive(Default)]
pub struct Pools {
    pub logs: Pool<Log>,
    pub news: Pool<Gossip<Id>>,
    pub questions: Pool<Message<Id, Question<Id>>>,
    pub answers: Pool<Message<Id, Answer<Id>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A replica with this map and this log wins `term`.
    Win {
        map: News,
        log: Shared<Log>,
        term: u64,
        nonce: u8,
    },
    /// The process starts again with its nodes.conf and with old data files.
    Restart {
        log: Shared<Log>,
        nonce: u8,
    },
    /// A node with this map wins `term`. It has no log of this shard, but a key from another one.
    WinWithLeftovers {
        map: News,
        key: Key,
        leftovers: Leftovers<Id>,
        term: u64,
    },
    LoseLease,
    Hear(News),
    /// A migrating slot may have other keys than the watched one.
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
    /// All peers look failed while the node advances.
    AdvanceAlone,
    Commit,
    Trim,
    Execute(Command<Id>),
    /// ADDSLOTS on a node that has other keys of the slot than the watched one.
    AddWithOtherKeys,
    Write(Key),
    /// A client writes the key on another node.
    Outdate,
    Give(News),
    Disconnect,
    Join(Id),
    Notice(Id, Option<End>),
    Meet(Id, Peer),
    /// The primary of that shard claims the slot.
    Claim(Id),
    ForeignHeartbeat(Heartbeat),
    SetEpoch(u8),
    /// A command that forces, on a node that knows the greatest epoch.
    Force {
        command: Command<Id>,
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
    /// The map that the event brings.
    pub fn gossip(&self) -> Option<&Gossip<Id>> {
        match self {
            Event::Hear(news) | Event::Give(news) => Some(news),
            Event::Questions { questions, .. } => Some(&questions.gossip),
            Event::Answers { answers, .. } => Some(&answers.gossip),
            _ => None,
        }
    }
}

/// What leaves a node during an event.
#[derive(Default)]
pub struct Effects {
    /// The new ends of the log, the oldest first.
    pub logs: Vec<Shared<Log>>,
    pub announced: Option<News>,
    pub answers: Option<Answers>,
    pub is_refused: bool,
    is_changed: bool,
}

/// What the rest of a server knows.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Setting {
    pub peers: BTreeMap<Id, Peer>,
    pub has_lease: bool,
    pub knows_foreign_node: bool,
    pub config_epoch: u8,
    /// Whether the deletion of discarded keys is a step of its own.
    pub is_lazy: bool,
    /// Whether nodes.conf changes only for [`Save::Now`].
    pub saves_late: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Node {
    map: SlotMap<Id>,
    /// The content of nodes.conf. It changes only when the map asks for that.
    file: Saved<Id>,
    uncommitted: Vec<Entry<Id>>,
    pub setting: Setting,
    pub log: Log,
    nonce: u8,
    /// Whether the owner has allowed the deletion of this node's copy.
    is_released: bool,
    /// A bit for each shard that has told the present search that it has no keys.
    pub denials: u8,
    // The other fields repeat what `map` says, so that the search need not ask again.
    saved: Saved<Id>,
    pub shard: Id,
    pub term: u64,
    pub is_primary: bool,
    pub known: Option<Version<Id>>,
    pub route: Route<Id>,
    pub migration: Option<Migration<Id>>,
    pub questions: [Option<Questions>; 3],
    pub demands: [Option<Questions>; 3],
    pub claims: bool,
    pub lacks_epoch: bool,
    pub is_spared: bool,
}

/// The value of the slot.
pub fn only<T: Copy>(ranges: &Ranges<T>) -> Option<T> {
    ranges.get(0).copied()
}

impl Node {
    /// A primary without a map and without keys.
    pub fn new(shard: Id, setting: Setting, pools: &mut Pools) -> Node {
        let mut node = Node {
            map: SlotMap::start(shard, &Saved::default()),
            file: Saved::default(),
            saved: Saved::default(),
            uncommitted: Vec::new(),
            setting,
            log: Log::EMPTY,
            nonce: 0,
            is_released: false,
            denials: 0,
            shard,
            term: 0,
            is_primary: true,
            known: None,
            route: Route::Unassigned,
            migration: None,
            questions: [None; 3],
            demands: [None; 3],
            claims: false,
            lacks_epoch: false,
            is_spared: false,
        };
        node.handle(Event::Restart { log: pools.logs.share(Log::EMPTY), nonce: 0 }, pools);
        node.handle(Event::Commit, pools);
        node
    }

    pub fn newest(&self) -> Option<Version<Id>> {
        self.known.max(self.log.record.version)
    }

    pub fn is_committed(&self) -> bool {
        self.uncommitted.is_empty()
    }

    pub fn has_view(&self) -> bool {
        only(&self.saved.views).is_some_and(|view| view != View::Unclaimed)
    }

    pub fn knows_as_foreign(&self, shard: Id) -> bool {
        matches!(self.setting.peers.get(&shard), Some(Peer::Foreign { .. }))
    }

    pub fn has_noticed(&self, shard: Id) -> bool {
        self.saved.ended.contains_key(&shard)
    }

    /// Whether the node has the key, and does not call it garbage.
    pub fn has_key(&self) -> bool {
        self.log.key != Key::Absent && self.log.record.keys != Keys::Discarded
    }

    /// Whether the node has the key, and nobody has allowed its deletion.
    pub fn keeps_key(&self) -> bool {
        // A force does not allow the deletion of an open slot.
        let forces = |version: Option<Version<Id>>| version.map(|it| it.forces);
        let is_forced = forces(self.log.record.version) < forces(self.known);
        let is_open = self.log.record.migrating_to().is_some();
        self.has_key() && (!self.is_released || is_forced && is_open)
    }

    pub fn is_importing(&self) -> bool {
        matches!(self.log.record.keys, Keys::Importing { .. })
    }

    pub fn is_arriving(&self) -> bool {
        matches!(self.migration, Some(Migration::Import(_)))
    }

    pub fn is_exporting(&self) -> bool {
        matches!(self.migration, Some(Migration::Export(_)))
    }

    /// Whether a client gets a reply here. In this model, an export has paused all writes.
    pub fn is_serving(&self) -> bool {
        let is_local = matches!(self.route, Route::Local | Route::Migrating { .. });
        is_local && self.is_committed() && self.setting.has_lease && !self.is_exporting()
    }

    pub fn handle(&mut self, event: Event, pools: &mut Pools) -> Effects {
        let (newest, mut effects) = (self.newest(), Effects::default());
        self.dispatch(event, &mut effects, pools);
        self.obey_output(&mut effects, pools);
        if !self.setting.is_lazy && self.trim() {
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
            (self.is_released, self.denials) = (false, 0);
        }
        if let Event::Answers { from, answers } = event {
            self.note_answer(from, &answers);
        }
        self.is_released &= self.log.record.stamp().is_some();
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
            Event::LoseLease => self.setting.has_lease = false,
            Event::Hear(news) => self.map.on_gossip(&news),
            Event::Questions { from, questions, has_other_keys } => {
                let has_keys = has_other_keys || self.log.key != Key::Absent;
                let answers =
                    self.setting.lend(has_keys, |cx| self.map.on_questions(from, &questions, cx));
                effects.answers = Some(pools.answers.share(answers));
            }
            Event::Answers { from, answers } => _ = self.map.on_answers(from, &answers),
            Event::Advance => self.call(|map, cx| map.advance(&Slots::all(), cx)),
            Event::AdvanceAlone => self.advance_alone(),
            Event::Commit => {
                self.uncommitted.drain(..).for_each(|it| self.map.on_commit(&it));
                effects.announced = self.news(pools);
            }
            Event::Trim => _ = self.trim(),
            Event::Execute(command) => {
                effects.is_refused = self.call(|map, cx| map.execute(command, &all, cx)).is_err();
            }
            Event::AddWithOtherKeys => {
                let add = |cx: &Context<'_, Id>| self.map.execute(Command::AddSlots, &all, cx);
                effects.is_refused = self.setting.lend(true, add).is_err();
            }
            Event::Write(key) => {
                self.log.key = key;
                effects.logs.push(self.share_log(pools));
            }
            Event::Outdate => self.log.key = self.log.key.min(Key::Stale),
            Event::Give(give) => self.call(|map, cx| map.on_give(&all, &give, cx)),
            Event::Disconnect => self.map.on_disconnected(&all),
            Event::Join(shard) => {
                effects.is_refused =
                    self.call(|map, cx| map.is_primary() && map.may_end(cx).is_err());
                if !effects.is_refused {
                    self.map.join(shard);
                }
                self.log = Log::EMPTY;
            }
            Event::Notice(shard, end) => self.map.set_end(shard, end),
            Event::Meet(shard, peer) => {
                self.setting.peers.insert(shard, peer);
                self.setting.knows_foreign_node |= peer != Peer::Working;
            }
            Event::Claim(shard) => self.map.on_claim(shard, &all),
            Event::ForeignHeartbeat(heartbeat) => effects.announced = self.hear(heartbeat, pools),
            Event::Force { command, current_epoch } => {
                let others_epoch = current_epoch.into();
                let force = |map: &mut SlotMap<Id>, cx: &Context<'_, Id>| {
                    map.execute(command, &all, &Context { others_epoch, ..*cx })
                };
                effects.is_refused = self.call(force).is_err();
            }
            Event::SetEpoch(epoch) => self.setting.config_epoch = epoch,
            Event::ForgetLastForeign => self.setting.knows_foreign_node = false,
            Event::Follow => {
                self.map.step_down();
                self.setting.knows_foreign_node = true;
            }
            Event::Succeed { log, term } => self.start(&log, term, 0),
        }
    }

    fn call<R>(&mut self, call: impl FnOnce(&mut SlotMap<Id>, &Context<'_, Id>) -> R) -> R {
        self.setting.lend(self.log.key != Key::Absent, |cx| call(&mut self.map, cx))
    }

    /// Another node of the shard takes this seat. Its nodes.conf has `map`.
    fn replace_file(&mut self, map: &Gossip<Id>) {
        let ended = self.saved.ended.clone();
        self.file = Saved { map: map.clone(), ended, ..Saved::default() };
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
        if let (Route::Remote(owner), Keys::Unstamped) = (status.route, status.keys)
            && leftovers != Leftovers::Abandoned
            && key != Key::Absent
            && self.map.is_primary()
        {
            self.call(|map, cx| map.execute(Command::SetImporting(owner), &Slots::all(), cx))
                .expect("the slot has no copy and no migration");
        }
    }

    fn load(&mut self, log: &Log, nonce: u8) {
        self.map = SlotMap::start(self.shard, &self.file);
        self.saved = self.file.clone();
        let records = Ranges::of(Span::ALL, log.record);
        self.map.on_entry(&Entry { terms: log.terms.clone(), records });
        (self.log, self.uncommitted) = (log.clone(), Vec::new());
        (self.nonce, self.is_released, self.denials) = (nonce, false, 0);
    }

    /// Returns the version that the node has made of the claim. Its heartbeats will carry it.
    fn hear(&mut self, heartbeat: Heartbeat, pools: &mut Pools) -> Option<News> {
        let slots = if heartbeat.claims { Slots::all() } else { Slots::default() };
        let Heartbeat { shard, config_epoch, .. } = heartbeat;
        self.call(|map, cx| map.on_foreign_claim(shard, config_epoch.into(), &slots, cx));
        self.news(pools)
    }

    /// The map, if it has got a newer version during this event.
    fn news(&self, pools: &mut Pools) -> Option<News> {
        let map = self.map.gossip(&Slots::all());
        (only(&map.versions) > self.known).then(|| pools.news.share(map))
    }

    fn advance_alone(&mut self) {
        let mut alone = self.setting.clone();
        for peer in alone.peers.values_mut().filter(|peer| **peer == Peer::Working) {
            *peer = Peer::Unavailable;
        }
        alone.lend(self.log.key != Key::Absent, |cx| self.map.advance(&Slots::all(), cx));
    }

    /// Deletes discarded keys. Returns whether the slot was discarded.
    fn trim(&mut self) -> bool {
        let discarded = self.map.statuses(&Slots::all()).select(|it| {
            it.keys == Keys::Discarded && !matches!(it.migration, Some(Migration::Import(_)))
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
        if output.save > Save::No {
            self.saved = self.map.saved();
        }
        if output.save == Save::Now || !self.setting.saves_late {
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

    /// The log as a successor has it. A successor that is not lazy deletes discarded keys at once.
    pub fn share_log(&self, pools: &mut Pools) -> Shared<Log> {
        let mut log = self.log.clone();
        if log.record.keys == Keys::Discarded && !self.setting.is_lazy {
            (log.record.keys, log.key) = (Keys::Unstamped, Key::Absent);
        }
        pools.logs.share(log)
    }

    fn refresh(&mut self, pools: &mut Pools) {
        assert!(self.saved == self.map.saved(), "nodes.conf lacks a change");
        (self.shard, self.is_primary) = (self.map.shard(), self.map.is_primary());
        self.term = self.saved.map.terms.of(self.shard);
        self.known = only(&self.saved.map.versions);
        let status = only(&self.map.statuses(&Slots::all())).expect("each slot has a status");
        (self.route, self.migration) = (status.route, status.migration);
        self.claims = !self.call(|map, cx| map.claimed(cx)).is_empty();
        self.lacks_epoch = self.call(|map, cx| map.lacks_config_epoch(cx));
        self.is_spared = !self.map.spared().is_empty();
        let mut share = |mut all: BTreeMap<Id, _>| {
            [0, 1, 2].map(|shard| Some(pools.questions.share(all.remove(&shard)?)))
        };
        self.questions = share(self.call(|map, cx| map.questions(&Slots::all(), cx)));
        self.demands = share(self.call(|map, cx| map.demands(&Slots::all(), cx)));
    }

    fn note_answer(&mut self, from: Id, answers: &Message<Id, Answer<Id>>) {
        if only(&answers.gossip.versions) != self.newest() || answers.nonce != u64::from(self.nonce)
        {
            return;
        }
        match only(&answers.body) {
            Some(Answer::Delete) => self.is_released = true,
            Some(Answer::Split) => {
                self.is_released |=
                    matches!(self.log.record.keys, Keys::Stamped { moved: Some(_), .. });
            }
            Some(Answer::Found { wants_slot: false, .. }) => self.denials |= 1 << from,
            _ => {}
        }
    }
}

impl Setting {
    fn lend<R>(&self, has_keys: bool, call: impl FnOnce(&Context<'_, Id>) -> R) -> R {
        call(&Context {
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

pub fn describe(version: Option<Version<Id>>) -> String {
    let Some(Version { forces, epoch, count, owner, kind, .. }) = version else {
        return "-".into();
    };
    let what = match kind {
        Kind::Give { keeper: Some(keeper) } => format!("given by {keeper} to"),
        Kind::Give { keeper: None } => "given to".into(),
        Kind::Take => "taken by".into(),
        Kind::Claim => "claimed by".into(),
    };
    format!("({forces}.{epoch}.{count} {what} {owner})")
}

impl Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = match self.record.keys {
            Keys::Stamped { stamp, migrating_to: None, .. } => {
                format!("stamp {}", describe(Some(stamp)))
            }
            Keys::Stamped { stamp, migrating_to: Some(to), .. } => {
                format!("stamp {} migrating to {to}", describe(Some(stamp)))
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
