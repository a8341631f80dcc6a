//! A node of the model: the real [`Shard`], a log and a disk. This file makes the calls that
//! `cluster` and `replication` make in a real node.

use std::fmt::{self, Debug};

use redis_rust_consensus::shard::{
    Ballot, Demand, Lists, Position, Quorum, Saved, Shard, Status, Term,
};

use super::Id;
use super::log::Log;
use crate::shared::Shared;

#[derive(Debug, PartialEq, Eq, Hash)]
pub enum Message {
    Status(Id, Status<Id>),
    Confirmation(Id, Term<Id>, u64),
    Stranger(Id, Term<Id>),
    Ballot(Ballot<Id>),
    Refusal(Lists<Id>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// With the time of the arrival.
    Receive(Shared<Message>, u64),
    LearnTerm(Term<Id>),
    Stand {
        epoch: u64,
        quorum: Option<Shared<Quorum<Id>>>,
        now: u64,
    },
    /// With the number of the voter.
    GetVote(u8),
    Win,
    /// The node has voted for another one as a survivor.
    EndCandidacy,
    Write(u8),
    Change(Shared<Quorum<Id>>),
    /// The log grows to this prefix of the primary's log.
    Copy(Log),
    /// A full synchronization begins.
    Flush {
        is_loading: bool,
    },
    Confirm,
    Save,
    /// The process starts again, and finds this log.
    Crash(Log),
    /// The process starts again at this time, and loads a log for which it has vouched.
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
    /// With the greatest epoch that the node knows.
    Left(u64),
    Dead,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Disk {
    saved: Saved<Id>,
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
    /// The greatest position that the node has ever confirmed. Only the checker knows it.
    pub owed: Option<Position<Id>>,
    /// Whether the node has lost confirmed data, and has not copied it again.
    pub lacks_data: bool,
}

impl Node {
    pub fn new(id: Id) -> Node {
        let mut shard = Shard::start(id, Saved::default(), None, false);
        let (life, log, disk) = (Life::Running, Log::default(), Disk::default());
        shard.set_position(Some(log.position()));
        Node { id, life, shard, log, disk, votes: 0, owed: None, lacks_data: false }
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
            Event::Stand { epoch, quorum, now } => {
                let quorum = quorum.map(|quorum| Quorum::clone(&quorum));
                self.shard.stand(epoch, Demand { quorum, is_forced: false }, now);
                self.votes = 0;
            }
            Event::GetVote(voter) => self.votes |= 1 << voter,
            Event::Win => self.win(),
            Event::EndCandidacy => self.shard.end_candidacy(),
            Event::Write(number) => self.set_log(self.log.with_write(number)),
            Event::Change(wanted) => self.shard.change_members(&wanted),
            Event::Copy(log) => {
                self.set_log(log);
                self.lacks_data &= self.shard.position() < self.owed || !self.shard.may_confirm();
            }
            Event::Flush { is_loading } => {
                self.lose(Log::default());
                self.shard.set_position((!is_loading).then(|| self.log.position()));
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
            Event::Die => self.start_empty(Life::Dead, Saved::default()),
            Event::Forget(node) => self.shard.on_departure(node),
        }
        if !self.shard.is_candidate() {
            self.votes = 0;
        }
    }

    /// Does what waits only for the node's own disk.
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
            &Message::Stranger(from, term) => self.shard.on_stranger(from, term),
            Message::Refusal(lists) => self.shard.on_refusal(lists),
            Message::Ballot(_) => unreachable!("only voters get ballots"),
        }
    }

    fn win(&mut self) {
        self.shard.win();
        self.lacks_data = false;
        if !self.shard.members().is_empty() {
            self.set_log(self.log.with_mark(self.shard.term().unwrap()));
        }
    }

    fn confirm(&mut self) {
        self.owed = self.owed.max(self.shard.position());
        if self.shard.is_primary() {
            self.shard.on_confirmed(self.id, self.shard.term().unwrap(), self.log.len());
        }
    }

    fn save(&mut self) {
        let (saved, term) = (self.shard.saved().clone(), self.shard.term());
        self.disk = Disk { saved, term, is_primary: self.shard.is_primary() };
        self.shard.on_saved();
    }

    fn set_log(&mut self, log: Log) {
        self.log = log;
        self.shard.set_position(Some(log.position()));
    }

    fn lose(&mut self, rest: Log) {
        self.log = rest;
        self.lacks_data |= Some(rest.position()) < self.owed;
    }

    fn restart(&mut self, log: Log) {
        let Disk { saved, term, is_primary } = self.disk.clone();
        self.shard = Shard::start(self.id, saved, term, is_primary);
        self.lose(log);
    }

    fn start_empty(&mut self, life: Life, saved: Saved<Id>) {
        self.disk = Disk { saved, ..Disk::default() };
        (self.life, self.lacks_data) = (life, true);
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
        let (term, promised) = (epoch(shard.term()), epoch(shard.saved().promised));
        write!(f, "{}: {:?} {:?} term {term} promised {promised}", self.id, self.life, self.log)?;
        for quorum in shard.saved().lists.electing() {
            write!(f, " {:?}/{}", quorum.members, quorum.acks)?;
        }
        let flags = [
            (shard.is_primary(), " primary"),
            (shard.is_candidate(), " candidate"),
            (shard.is_complete(), " complete"),
            (shard.is_dirty(), " dirty"),
            (self.lacks_data, " lacks-data"),
        ];
        flags.iter().filter(|flag| flag.0).try_for_each(|flag| f.write_str(flag.1))
    }
}
