//! The initial state of a check, which is built by running real events. Some situations are too
//! many steps away for exhaustive exploration, so they have their own scripted *opening*.

use std::ops::Range;

use redis_rust_consensus::shard::{Acks, Quorum};

use super::Id;
use super::electorate::Electorate;
use super::node::{Event, Message};
use super::world::{Action, State, World};
use crate::shared::Shared;

#[derive(Clone, Copy, Debug, Default)]
pub enum Opening {
    /// Node 0 is the primary. All members have its no-op entry and have granted it a lease. The
    /// other openings continue from here.
    #[default]
    Plain,
    /// Node 2 replaces node 1 in a quorum of two.
    Replaced,
    /// Node 2 wins an election although it is not one of the two members.
    Outsider,
    /// Node 2 wins with the empty quorum. Node 1 learns of this only from a voter's refusal.
    Emptied,
    /// Node 3 replaces nodes 1 and 2, without node 2 knowing. Nodes 0 and 1 then die.
    Moved,
    /// Node 2 becomes the third member and later the only one, without node 3 knowing.
    Grown,
}

struct Script<'a> {
    world: &'a mut World,
    state: State,
}

pub fn first_state(world: &mut World) -> State {
    let bounds = world.bounds;
    let mut script = Script { state: world.empty_state(), world };
    let first = if bounds.members > 0 { Some(script.quorum(0..bounds.members)) } else { None };
    script.elect(0, first, 0..0);
    script.spread(0, 1..bounds.members);

    match bounds.opening {
        Opening::Plain => {}
        Opening::Replaced => script.change_to(script.quorum([0, 2])),
        Opening::Emptied => script.empty(),
        Opening::Grown => script.grow(),
        Opening::Moved => script.move_on(),
        Opening::Outsider => {
            script.spread(0, 2..3);
            script.elect(2, None, 0..2);
            script.spread(2, 0..2);
        }
    }

    script.world.first_epoch = script.state.epochs.ilog2().into();
    State { budget: bounds.budget, ..script.state }
}

impl Script<'_> {
    fn quorum(&self, members: impl IntoIterator<Item = Id>) -> Shared<Quorum<Id>> {
        self.find(Quorum::new(members.into_iter().collect(), self.world.bounds.wanted()))
    }

    fn find(&self, wanted: Quorum<Id>) -> Shared<Quorum<Id>> {
        self.world.quorums.iter().copied().find(|quorum| **quorum == wanted).unwrap()
    }

    fn act(&mut self, action: Action) {
        let next = self.world.apply(&self.state, action).expect("the opening fails");
        self.state = next.unwrap_or(self.state);
    }

    fn run(&mut self, id: Id, event: Event) {
        self.act(Action::At(id, event));
        self.act(Action::At(id, Event::Save));
    }

    fn talk(&mut self, first: Id, second: Id) {
        for (from, to) in [(first, second), (second, first)] {
            let status = self.world.outbox(&self.state, from).0.unwrap();
            self.run(to, Event::Receive(status, 0));
        }
    }

    /// The candidate collects promises from the nodes in `asked`, and then asks the voters. In a
    /// group in quorum mode, only those nodes vote.
    fn elect(&mut self, id: Id, quorum: Option<Shared<Quorum<Id>>>, asked: Range<Id>) {
        let epoch = u64::from(self.state.epochs.checked_ilog2().unwrap_or(0)) + 2;
        self.run(id, Event::Campaign { epoch, quorum, now: 0 });
        for other in asked.clone() {
            self.talk(id, other);
        }

        let ballot = self.world.outbox(&self.state, id).1.unwrap();
        let Message::Ballot(content) = &*ballot else { unreachable!("not a ballot") };
        let bounds = self.world.bounds;
        for voter in 0..bounds.voters() {
            let is_asked = asked.is_empty() || voter == id || asked.contains(&voter);
            let is_member = is_asked && bounds.electorate != Electorate::Survivors;
            if (!bounds.is_in_shard(voter) || is_member) && bounds.electorate.asks(voter, content) {
                self.act(Action::Ask(voter, ballot));
            }
        }

        if self.state.node(id).shard.is_candidate() {
            self.run(id, Event::Win);
        }
        if self.state.node(id).shard.is_primary() {
            self.run(id, Event::Confirm);
        }
    }

    /// The replicas get the primary's status and log.
    fn spread(&mut self, primary: Id, replicas: Range<Id>) {
        for id in replicas {
            self.talk(primary, id);
            self.run(id, Event::Copy(self.state.node(primary).log));
            self.run(id, Event::Confirm);
        }
    }

    fn empty(&mut self) {
        let empty = self.find(Quorum::default());
        self.elect(2, Some(empty), 0..1);
        self.run(2, Event::Change(empty));
        self.elect(1, None, 0..1);
    }

    fn move_on(&mut self) {
        let wanted = self.quorum([0, 3]);
        self.elect(0, Some(wanted), 1..2);
        self.spread(0, 3..4);
        self.run(0, Event::Change(wanted));
        self.spread(0, 3..4);
        self.act(Action::At(1, Event::Die));
        self.act(Action::At(0, Event::Die));
    }

    fn grow(&mut self) {
        self.change_to(self.quorum(0..3));
        self.spread(0, 1..2);
        let alone = self.find(Quorum::new([2].into(), Acks::default()));
        self.elect(2, Some(alone), 0..2);
        self.run(2, Event::Change(alone));
    }

    /// Node 0 changes a quorum of two. Of the other nodes, only node 2 hears that the change has
    /// finished.
    fn change_to(&mut self, wanted: Shared<Quorum<Id>>) {
        self.spread(0, 2..self.world.bounds.nodes());
        self.run(0, Event::Change(wanted));
        if self.state.node(0).shard.members().current != *wanted {
            self.elect(0, Some(wanted), 1..2);
        }
        self.spread(0, 1..3);
        self.run(0, Event::Change(wanted));
        self.spread(0, 2..3);
    }
}
