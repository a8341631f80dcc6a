//! A node in the model: the real [`Shard`], plus a log and a disk. This file makes the calls that
//! the cluster and replication code make in a real node.

use std::fmt::{self, Debug};

use redis_rust_consensus::shard::{
    Ballot, CampaignOptions, JointConfig, MemberStatus, Quorum, SavedShard, Shard, ShardPosition,
    Term,
};

use super::Id;
use super::log::Log;
use crate::shared::Shared;

#[derive(Debug, PartialEq, Eq, Hash)]
pub enum Message {
    Status(Id, MemberStatus<Id>),
    Confirmation(Id, Term<Id>, u64),
    FormerMember(Id, Term<Id>),
    Ballot(Ballot<Id>),
    Refusal(JointConfig<Id>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A message arrives at the given time.
    Receive(Shared<Message>, u64),
    LearnTerm(Term<Id>),
    Campaign {
        epoch: u64,
        quorum: Option<Shared<Quorum<Id>>>,
        now: u64,
    },
    /// The voter with this number has voted for the node.
    GetVote(u8),
    Win,
    /// The node has voted for another candidate in its role as a survivor.
    EndCandidacy,
    Write(u8),
    Change(Shared<Quorum<Id>>),
    /// The log grows to this prefix of the primary's log.
    Copy(Log),
    /// A full sync starts.
    Flush {
        is_loading: bool,
    },
    Confirm,
    Save,
    /// The process restarts and finds this log.
    Crash(Log),
    /// The process restarts at this time, and loads a log for which it wrote a durability marker.
    Restore(Log, u64),
    LearnTime(u64),
    Load,
    Leave,
    /// A node that has left hears of a candidate's epoch.
    LearnEpoch(u64),
    Join,
    Die,
    Forget(Id),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Life {
    Running,
    /// The node has left the shard. The value is the highest epoch that it knows.
    Left(u64),
    Dead,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Disk {
    saved: SavedShard<Id>,
    term: Option<Term<Id>>,
    is_primary: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Node {
    pub id: Id,
    pub life: Life,
    pub shard: Shard<Id>,
    pub log: Log,
    disk: Disk,
    /// One bit for each voter that has voted for this candidate.
    pub votes: u8,
    /// The highest position that the node has ever acknowledged. Only the model checker knows this.
    pub acknowledged: Option<ShardPosition<Id>>,
    /// Whether the node has lost acknowledged data and has not copied it again.
    pub lacks_data: bool,
}

impl Node {
    pub fn new(id: Id) -> Node {
        let mut shard = Shard::start(id, SavedShard::default(), None, false);
        let log = Log::default();
        shard.set_position(Some(log.position()));
        Node {
            id,
            life: Life::Running,
            shard,
            log,
            disk: Disk::default(),
            votes: 0,
            acknowledged: None,
            lacks_data: false,
        }
    }

    pub fn is_loading(&self) -> bool {
        self.shard.position().is_none()
    }

    pub fn must_save(&self) -> bool {
        self.shard.is_dirty() || self.disk.is_primary != self.shard.is_primary()
    }

    pub fn is_serving(&self, now: u64) -> bool {
        self.shard.lease_until_ms() > now
    }

    pub fn apply(&mut self, event: Event) {
        match event {
            Event::Receive(message, now) => self.receive(&message, now),
            Event::LearnTerm(term) => self.shard.on_term(term),
            Event::Campaign { epoch, quorum, now } => {
                let quorum = quorum.map(|quorum| Quorum::clone(&quorum));
                self.shard.campaign(epoch, CampaignOptions { quorum, is_forced: false }, now);
                self.votes = 0;
            }
            Event::GetVote(voter) => self.votes |= 1 << voter,
            Event::Win => self.win(),
            Event::EndCandidacy => self.shard.end_candidacy(),
            Event::Write(number) => self.set_log(self.log.with_write(number)),
            Event::Change(wanted) => self.shard.change_members(&wanted),
            Event::Copy(log) => {
                self.set_log(log);
                self.lacks_data &=
                    self.shard.position() < self.acknowledged || !self.shard.may_confirm();
            }
            Event::Flush { is_loading } => {
                self.lose(Log::default());
                let position = if is_loading { None } else { Some(self.log.position()) };
                self.shard.set_position(position);
            }
            Event::Confirm => self.confirm(),
            Event::Save => self.save(),
            Event::Crash(log) => self.restart(log),
            Event::Restore(log, now) => {
                self.restart(log);
                self.set_log(log);
                self.shard.restore(now, 0);
            }
            Event::LearnTime(now) => self.shard.on_time(now),
            Event::Load => self.set_log(self.log),
            Event::Leave => {
                let epoch = self.shard.saved().promised.map_or(0, |term| term.epoch);
                self.start_empty(Life::Left(epoch), self.shard.saved().for_next_shard(self.id, 0));
            }
            Event::LearnEpoch(epoch) => self.life = Life::Left(epoch),
            Event::Join => self.join(),
            Event::Die => self.start_empty(Life::Dead, SavedShard::default()),
            Event::Forget(node) => self.shard.on_departure(node),
        }
        if !self.shard.is_candidate() {
            self.votes = 0;
        }
        self.shard.check();
    }

    /// Performs the steps that only wait for the node's own disk.
    pub fn settle(&mut self) {
        if self.is_loading() {
            self.apply(Event::Load);
        }
        if self.must_save() {
            self.save();
        }
        if self.shard.is_primary() {
            self.confirm();
        }
    }

    fn receive(&mut self, message: &Message, now: u64) {
        match message {
            Message::Status(from, status) => self.shard.on_status(*from, status, now),
            &Message::Confirmation(from, term, offset) => {
                self.shard.on_confirmed(from, term, offset)
            }
            &Message::FormerMember(from, term) => self.shard.on_former_member(from, term),
            Message::Refusal(config) => self.shard.on_refusal(config),
            Message::Ballot(_) => unreachable!("only voters get ballots"),
        }
    }

    fn win(&mut self) {
        self.shard.win();
        self.lacks_data = false;
        if !self.shard.members().is_empty() {
            self.set_log(self.log.with_noop(self.shard.term().unwrap()));
        }
    }

    fn confirm(&mut self) {
        self.acknowledged = self.acknowledged.max(self.shard.position());
        if self.shard.is_primary() {
            self.shard.on_confirmed(self.id, self.shard.term().unwrap(), self.log.len());
        }
    }

    fn save(&mut self) {
        self.disk = Disk {
            saved: self.shard.saved().clone(),
            term: self.shard.term(),
            is_primary: self.shard.is_primary(),
        };
        self.shard.on_saved();
    }

    fn set_log(&mut self, log: Log) {
        self.log = log;
        self.shard.set_position(Some(log.position()));
    }

    fn lose(&mut self, rest: Log) {
        self.log = rest;
        self.lacks_data |= Some(rest.position()) < self.acknowledged;
    }

    fn restart(&mut self, log: Log) {
        let Disk { saved, term, is_primary } = self.disk.clone();
        self.shard = Shard::start(self.id, saved, term, is_primary);
        self.lose(log);
    }

    fn start_empty(&mut self, life: Life, saved: SavedShard<Id>) {
        self.disk = Disk { saved, ..Disk::default() };
        self.life = life;
        self.lacks_data = true;
        self.restart(Log::default());
    }

    fn join(&mut self) {
        let Life::Left(epoch) = self.life else { unreachable!("the node has not left") };
        self.start_empty(Life::Running, self.disk.saved.for_next_shard(self.id, epoch));
    }
}

impl Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shard = &self.shard;
        let epoch = |term: Option<Term<Id>>| term.map_or(0, |term| term.epoch);
        let term = epoch(shard.term());
        let promised = epoch(shard.saved().promised);
        write!(f, "{}: {:?} {:?} term {term} promised {promised}", self.id, self.life, self.log)?;
        for quorum in shard.saved().config.electing() {
            write!(f, " {:?}/{}", quorum.members, quorum.acks)?;
        }

        let flags = [
            (shard.is_primary(), " primary"),
            (shard.is_candidate(), " candidate"),
            (shard.is_complete(), " complete"),
            (shard.is_dirty(), " dirty"),
            (self.lacks_data, " lacks-data"),
        ];
        for (is_set, name) in flags {
            if is_set {
                f.write_str(name)?;
            }
        }
        Ok(())
    }
}
