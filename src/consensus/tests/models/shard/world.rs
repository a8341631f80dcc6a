//! The state of a whole shard, and what each action does to it.

use redis_rust_consensus::shard::{Acks, Claim, Quorum, Refusal, Status, Term, Voter};

use super::Id;
use super::bounds::{Bounds, Budget};
use super::electorate::{self, Electorate};
use super::history::{History, Violation};
use super::node::{Event, Life, Message, Node};
use crate::shared::{Map, Pool, Shared, fingerprint};

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct State {
    pub nodes: [Shared<Node>; 4],
    pub voters: [Shared<Voter<Id>>; 5],
    pub history: Shared<History>,
    pub late: [Option<Letter>; 2],
    /// What is left.
    pub budget: Budget,
    /// One bit for each epoch in which a candidate has stood.
    pub epochs: u32,
    pub now: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Letter {
    pub message: Shared<Message>,
    /// One bit for each node that the message can still reach. Voters get the ballots.
    pub to: u8,
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    At(Id, Event),
    /// A voter gets a ballot, and the candidate gets the answer.
    Ask(u8, Shared<Message>),
    /// The network keeps a message in this place of [`State::late`].
    Hold(usize, Letter),
    Tick,
}

/// The status and the ballot of a node.
type Outbox = (Option<Shared<Message>>, Option<Shared<Message>>);
/// A voter, its node in a group, and a ballot.
type Question = (Shared<Voter<Id>>, Option<Shared<Node>>, Shared<Message>);
/// The voter after a ballot, and its answer. The refusal of an old term has no message.
type Verdict = (Shared<Voter<Id>>, Result<(), Option<Shared<Message>>>);

/// The real code runs once for each node state and event. The maps remember the results.
#[derive(Default)]
pub struct World {
    pub bounds: Bounds,
    /// The last epoch of the opening.
    pub first_epoch: u64,
    /// All quorums of the nodes, and the empty one.
    pub quorums: Vec<Shared<Quorum<Id>>>,
    pub messages: Pool<Message>,
    nodes: Pool<Node>,
    voters: Pool<Voter<Id>>,
    histories: Pool<History>,
    steps: Map<(Shared<Node>, Event), Shared<Node>>,
    outboxes: Map<(Shared<Node>, u8), Outbox>,
    verdicts: Map<Question, Verdict>,
    observations: Map<(Shared<History>, Shared<Node>), Shared<History>>,
}

impl State {
    pub fn node(&self, id: Id) -> Shared<Node> {
        self.nodes[id as usize]
    }

    /// Leaves out the budget.
    pub fn fingerprint(&self) -> u64 {
        let State { nodes, voters, history, late, budget: _, epochs, now } = self;
        fingerprint(&(nodes, voters, history, late, u64::from(*epochs) << 8 | u64::from(*now)))
    }

    /// The assumption of the promise.
    fn has_enough_data(&self) -> bool {
        self.history.quorums.iter().all(|quorum| {
            quorum.members.iter().filter(|&&id| self.node(id).lacks_data).count() <= quorum.acks
        })
    }

    /// Whether the newest term has gone with its primary, and no running node has promised it.
    fn has_unknown_term(&self) -> bool {
        let newest = self.history.records.iter().map(|record| record.term).max();
        let running = self.nodes.iter().filter(|node| node.life == Life::Running);
        running.map(|node| node.shard.saved().promised).all(|promised| promised < newest)
    }

    /// `node` is the node before the event.
    fn pay(&mut self, node: &Node, event: Event) {
        let budget = &mut self.budget;
        match event {
            Event::Stand { epoch, quorum, .. } => {
                self.epochs |= 1 << epoch;
                budget.terms -= 1;
                budget.changes -= u8::from(quorum.is_some());
            }
            Event::Change(_) => budget.changes -= u8::from(node.shard.members().former.is_empty()),
            Event::Flush { .. } => {
                let source = self.history.record(node.shard.term()).unwrap();
                budget.syncs -= u8::from(source.log.starts_with(node.log));
            }
            Event::Write(_) => budget.writes -= 1,
            Event::Crash(_) | Event::Restore(..) => budget.crashes -= 1,
            Event::Leave | Event::Die => budget.departures -= 1,
            Event::Join => budget.returns -= 1,
            _ => {}
        }
    }
}

impl World {
    pub fn new(bounds: Bounds) -> World {
        let mut pool = Pool::default();
        let mut quorums = Vec::new();
        for bits in 0..1u8 << bounds.nodes() {
            let lacking = if bits == 0 { 0 } else { u32::from(bounds.lacking) };
            let fixed = (0..bits.count_ones().max(1) + lacking).map(|it| Acks::fixed(it as usize));
            let is_majority = bounds.majority > 0 && bits != 0;
            for acks in if is_majority { vec![Acks::MAJORITY] } else { fixed.collect() } {
                let members = (0..bounds.nodes()).filter(|id| bits >> id & 1 == 1).collect();
                quorums.push(pool.share(Quorum::new(members, acks)));
            }
        }
        World { bounds, quorums, ..World::default() }
    }

    /// The state before the opening.
    pub fn empty_state(&mut self) -> State {
        State {
            nodes: [0, 1, 2, 3].map(|id| self.nodes.share(Node::new(id))),
            voters: [self.voters.share(Voter::default()); 5],
            history: self.histories.share(History::default()),
            late: [None; 2],
            budget: Budget { terms: 3, changes: 4, departures: 2, ..Budget::default() },
            epochs: 0,
            now: 0,
        }
    }

    /// Without leases, a primary writes as soon as its mark is committed.
    pub fn is_serving(&self, state: &State, node: &Node) -> bool {
        match self.bounds.lease_ticks() {
            0 => node.shard.has_committed_mark(),
            _ => node.is_serving(state.now.into()),
        }
    }

    /// `None` if nothing changes, or if too many members would lack their data.
    pub fn apply(&mut self, old: &State, action: Action) -> Result<Option<State>, Violation> {
        let mut state = *old;
        match action {
            Action::At(id, event) => {
                self.step(&mut state, id, event)?;
                let has_lost = state.node(id).lacks_data && !old.node(id).lacks_data;
                let is_start = matches!(
                    event,
                    Event::Crash(_) | Event::Restore(..) | Event::Leave | Event::Join
                );
                if state.nodes == old.nodes && !is_start || has_lost && !state.has_enough_data() {
                    return Ok(None);
                }
                if self.bounds.electorate == Electorate::Survivors && state.has_unknown_term() {
                    return Ok(None);
                }
                state.pay(&old.node(id), event);
                if event == Event::Die
                    && self.bounds.is_in_shard(id)
                    && self.bounds.electorate != Electorate::Survivors
                {
                    state.voters[id as usize] = self.voters.share(Voter::default());
                }
                if is_start {
                    state.late.iter_mut().flatten().for_each(|letter| letter.to &= !(1 << id));
                }
            }
            Action::Ask(voter, ballot) => self.ask(&mut state, voter, ballot)?,
            Action::Hold(place, letter) => state.late[place] = Some(letter),
            Action::Tick => (state.now, state.budget.ticks) = (old.now + 1, old.budget.ticks - 1),
        }
        Ok((state != *old).then_some(state))
    }

    fn step(&mut self, state: &mut State, id: Id, event: Event) -> Result<(), Violation> {
        let (old, is_fast) = (state.node(id), self.bounds.slow == 0);
        let node = *self.steps.entry((old, event)).or_insert_with(|| {
            let mut node = Node::clone(&old);
            node.apply(event);
            if is_fast {
                node.settle();
            }
            if node == *old { old } else { self.nodes.share(node) }
        });
        state.nodes[id as usize] = node;
        if node != old && node.shard.is_primary() && !node.is_loading() {
            self.observe(state, node)?;
        }
        match event {
            Event::Copy(_) if is_fast && node.shard.may_confirm() => {
                self.step(state, id, Event::Confirm)
            }
            Event::Receive(message, now) if is_fast && node != old => {
                let Message::Status(from, status) = &*message else { return Ok(()) };
                let is_request = matches!(status.role, Claim::Primary { .. })
                    && status.term == node.shard.saved().promised
                    && status.term == state.node(*from).shard.term()
                    && state.node(*from).shard.is_primary();
                match self.outbox(state, id).0.filter(|_| is_request) {
                    Some(reply) => self.step(state, *from, Event::Receive(reply, now)),
                    None => Ok(()),
                }
            }
            Event::Confirm if !node.shard.is_primary() => {
                let (primary, message) = self.confirmation(&node);
                self.step(state, primary, Event::Receive(message, 0))
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, state: &mut State, primary: Shared<Node>) -> Result<(), Violation> {
        let key = (state.history, primary);
        if let Some(&history) = self.observations.get(&key) {
            state.history = history;
            return Ok(());
        }
        let mut history = History::clone(&state.history);
        history.observe(&primary)?;
        state.history = self.histories.share(history);
        self.observations.insert(key, state.history);
        Ok(())
    }

    fn ask(&mut self, state: &mut State, voter: u8, it: Shared<Message>) -> Result<(), Violation> {
        let Message::Ballot(ballot) = &*it else { unreachable!("voters get only ballots") };
        let (next, answer) = self.verdict(state, voter, it);
        state.voters[voter as usize] = next;
        let id = ballot.term.primary;
        let is_survivor =
            self.bounds.is_in_shard(voter) && self.bounds.electorate == Electorate::Survivors;
        if answer.is_ok() && is_survivor && voter != id {
            self.step(state, voter, Event::EndCandidacy)?;
        }
        let node = state.node(id);
        match answer {
            Ok(()) if node.shard.saved().promised == Some(ballot.term) => {
                self.step(state, id, Event::GetVote(voter))?;
                let Bounds { electorate, slow, .. } = self.bounds;
                let is_plain = electorate == Electorate::Primaries(1)
                    && slow == 0
                    && ballot.demand.quorum.is_none();
                match is_plain && self.outbox(state, id).1.is_some() {
                    true => self.step(state, id, Event::Win),
                    false => Ok(()),
                }
            }
            Err(Some(refusal)) if node.life == Life::Running => {
                self.step(state, id, Event::Receive(refusal, 0))
            }
            _ => Ok(()),
        }
    }

    pub fn verdict(&mut self, state: &State, voter: u8, message: Shared<Message>) -> Verdict {
        let old = state.voters[voter as usize];
        let host = self.bounds.is_in_shard(voter).then(|| state.node(voter));
        *self.verdicts.entry((old, host, message)).or_insert_with(|| {
            let Message::Ballot(ballot) = &*message else { unreachable!("not a ballot") };
            let mut voter = Voter::clone(&old);
            let answer =
                electorate::vote(self.bounds.electorate, &mut voter, host.as_deref(), ballot);
            let answer = answer.map_err(|refusal| {
                let lists = Message::Refusal(voter.lists.clone());
                (refusal == Refusal::OldLists).then(|| self.messages.share(lists))
            });
            (self.voters.share(voter), answer)
        })
    }

    pub fn outbox(&mut self, state: &State, id: Id) -> Outbox {
        let (node, now) = (state.node(id), state.now.into());
        *self.outboxes.entry((node, state.now)).or_insert_with(|| {
            let mut status = node.shard.status(now, self.bounds.lease_ticks());
            if let Some(Status { role: Claim::Primary { commit, .. }, .. }) = &mut status {
                // A replica needs the commit point only after it has dropped its data.
                commit.take_if(|_| self.bounds.slow == 0 && self.bounds.budget.syncs == 0);
            }
            let status = status.map(|it| Message::Status(id, it));
            let ballot = node.shard.ballot(now).map(Message::Ballot);
            (status.map(|it| self.messages.share(it)), ballot.map(|it| self.messages.share(it)))
        })
    }

    /// The primary of a replica, and the confirmation of the replica's whole log.
    pub fn confirmation(&mut self, node: &Node) -> (Id, Shared<Message>) {
        let term: Term<Id> = node.shard.term().unwrap();
        (term.primary, self.messages.share(Message::Confirmation(node.id, term, node.log.len())))
    }
}
