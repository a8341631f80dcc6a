//! Enumerates everything that can happen next. A message that no action delivers is lost.

use redis_rust_consensus::shard::{Ballot, Quorum};

use super::Id;
use super::bounds::DurabilityMarkers;
use super::electorate::Electorate;
use super::log::Log;
use super::node::{Event, Life, Message, Node};
use super::world::{Action, Envelope, State, World};
use crate::shared::Shared;

struct Choices<'a> {
    world: &'a mut World,
    state: &'a State,
    actions: &'a mut Vec<Action>,
}

/// Replaces the contents of `actions` with the actions that are possible in `state`.
pub fn list(world: &mut World, state: &State, actions: &mut Vec<Action>) {
    actions.clear();
    let mut choices = Choices { world, state, actions };
    for node in &state.nodes[..choices.world.bounds.nodes().into()] {
        match node.life {
            Life::Running => choices.running(node),
            Life::Left(epoch) => choices.former_member(node, epoch),
            Life::Dead => choices.dead(node),
        }
    }

    for &envelope in state.late.iter().flatten() {
        choices.deliver(envelope);
    }
    if state.budget.ticks > 0 {
        actions.push(Action::Tick);
    }
}

impl Choices<'_> {
    fn add(&mut self, node: &Node, event: Event) {
        self.actions.push(Action::At(node.id, event));
    }

    fn others(&self, id: Id) -> impl Iterator<Item = Shared<Node>> + use<> {
        let nodes = self.state.nodes.into_iter().take(self.world.bounds.nodes().into());
        nodes.filter(move |node| node.id != id && node.life == Life::Running)
    }

    /// Adds the actions in which a message arrives now, and those in which the network delays it.
    fn send(&mut self, envelope: Envelope) {
        self.deliver(envelope);
        self.hold(envelope);
    }

    fn hold(&mut self, envelope: Envelope) {
        let places = 0..self.world.bounds.late.into();
        self.actions.extend(places.map(|place| Action::Hold(place, envelope)));
    }

    fn deliver(&mut self, Envelope { message, to }: Envelope) {
        if let Message::Ballot(ballot) = &*message {
            for voter in 0..self.world.bounds.voters() {
                if !self.can_vote(voter, ballot) {
                    continue;
                }
                self.actions.push(Action::Ask(voter, message));
                let answer = self.world.verdict(self.state, voter, message).1;
                if let Err(Some(message)) = answer {
                    self.hold(Envelope { message, to: 1 << ballot.term.primary });
                }
            }
            return;
        }

        for id in 0..self.world.bounds.nodes() {
            if to >> id & 1 == 1 && self.state.node(id).life == Life::Running {
                self.actions.push(Action::At(id, Event::Receive(message, self.state.now.into())));
            }
        }
    }

    fn can_vote(&self, voter: u8, ballot: &Ballot<Id>) -> bool {
        let bounds = self.world.bounds;
        if !bounds.electorate.asks(voter, ballot) {
            return false;
        }
        if bounds.is_in_shard(voter) {
            return voter < bounds.nodes() && self.state.node(voter).life == Life::Running;
        }

        // With survivors, the outside voter is lost as soon as any node of the shard has voted.
        let has_voted = |voter: u8| self.state.voters[voter as usize].voted.is_some();
        bounds.electorate != Electorate::Survivors
            || !(0..bounds.voters()).any(|other| bounds.is_in_shard(other) && has_voted(other))
    }

    fn running(&mut self, node: &Node) {
        let (status, ballot) = self.world.outbox(self.state, node.id);
        if let Some(message) = status {
            self.send(Envelope { message, to: !(1 << node.id) });
        }
        if let Some(message) = ballot {
            self.collect_votes(node, message);
        }
        for record in &self.state.history.records {
            if Some(record.term) > node.shard.term() && record.term.primary != node.id {
                self.add(node, Event::LearnTerm(record.term));
            }
        }

        if node.must_save() {
            self.add(node, Event::Save);
        }
        if node.is_loading() {
            self.add(node, Event::Load);
        } else if self.state.budget.terms > 0 {
            self.campaign(node);
        }
        if node.shard.is_primary() {
            self.lead(node);
        } else if node.shard.may_follow() {
            self.follow(node);
        }

        self.fail(node);
        if self.world.bounds.markers != DurabilityMarkers::None {
            self.restore(node);
        }
    }

    /// A candidate that is a voter itself asks itself first.
    fn collect_votes(&mut self, node: &Node, message: Shared<Message>) {
        let bounds = self.world.bounds;
        let Message::Ballot(ballot) = &*message else { unreachable!("not a ballot") };
        let is_voter = bounds.electorate == Electorate::Cluster && self.can_vote(node.id, ballot);
        if (is_voter || bounds.is_group())
            && node.votes >> node.id & 1 == 0
            && self.world.verdict(self.state, node.id, message).1.is_ok()
        {
            self.actions.push(Action::Ask(node.id, message));
            return;
        }

        self.send(Envelope { message, to: 0 });
        let nodes = self.state.nodes[..bounds.nodes().into()].iter().map(|node| &**node);
        if bounds.electorate.elects(node, nodes) {
            self.add(node, Event::Win);
        }
    }

    /// The quorums that `node` may propose.
    fn quorums(&self, node: &Node) -> Vec<Shared<Quorum<Id>>> {
        if self.state.budget.changes == 0 {
            return Vec::new();
        }
        let quorums = self.world.quorums.iter().copied();
        quorums.filter(|quorum| quorum.is_empty() || quorum.members.contains(&node.id)).collect()
    }

    /// Only the order of terms matters, so each campaign gets its own epoch, and the epochs are
    /// used in any order. Odd epochs are reserved for nodes that return to the shard.
    fn campaign(&mut self, node: &Node) {
        let known = node.shard.saved().promised.max(node.shard.term());
        let known = known.map_or(0, |term| term.epoch);
        let quorums = self.quorums(node);
        let now = self.state.now.into();

        for number in 1..=self.world.bounds.budget.terms {
            let epoch = self.world.first_epoch + 2 * u64::from(number);
            if epoch > known && self.state.epochs >> epoch & 1 == 0 {
                for quorum in quorums.iter().copied().map(Some).chain([None]) {
                    self.add(node, Event::Campaign { epoch, quorum, now });
                }
            }
        }
    }

    fn lead(&mut self, node: &Node) {
        if node.is_loading() {
            return;
        }

        let members = node.shard.members();
        let writes = self.state.budget.writes;
        if writes > 0 && (members.is_empty() || self.world.is_serving(self.state, node)) {
            self.add(node, Event::Write(self.world.bounds.budget.writes - writes + 1));
        }
        if self.world.bounds.slow > 0 {
            self.add(node, Event::Confirm);
        }

        if members.former.is_empty() {
            for quorum in self.quorums(node) {
                self.add(node, Event::Change(quorum));
            }
        } else {
            // The second step of a change does not depend on the wanted quorum.
            self.add(node, Event::Change(self.world.quorums[0]));
        }
    }

    /// Replicated data from a term can be delayed for any length of time, even past the end of the
    /// term.
    fn follow(&mut self, node: &Node) {
        let Some(source) = self.state.history.record(node.shard.term()) else { return };
        if source.term.primary == node.id {
            return;
        }

        let is_slow = self.world.bounds.slow > 0;
        let can_append = source.log.starts_with(node.log);
        if node.log != Log::default() && (!can_append || self.state.budget.syncs > 0) {
            self.add(node, Event::Flush { is_loading: false });
            if is_slow {
                self.add(node, Event::Flush { is_loading: true });
            }
        }
        if !can_append {
            return;
        }

        for len in node.log.len() + 1..=source.log.len() {
            self.add(node, Event::Copy(source.log.prefix(len)));
        }
        if !node.shard.may_confirm() || node.is_loading() {
            return;
        }

        if is_slow || node.acknowledged < node.shard.position() && node.log != Log::default() {
            self.add(node, Event::Confirm);
        }
        if self.world.bounds.late > 0 && node.acknowledged >= Some(node.log.position()) {
            let (primary, message) = self.world.confirmation(node);
            self.hold(Envelope { message, to: 1 << primary });
        }
    }

    fn fail(&mut self, node: &Node) {
        if self.state.budget.crashes > 0 {
            // After a crash, the node may find any log that it has ever had and acknowledged.
            let logs = self.state.history.records.iter().flat_map(|record| record.log.prefixes());
            let older = logs.filter(|log| Some(log.position()) <= node.acknowledged);
            let older = older.filter(|&log| !node.log.starts_with(log));
            for log in node.log.prefixes().chain(older) {
                self.add(node, Event::Crash(log));
            }
        }
        if self.state.budget.departures > 0 {
            self.add(node, Event::Leave);
            self.add(node, Event::Die);
        }
    }

    fn restore(&mut self, node: &Node) {
        let now = self.state.now.into();
        self.add(node, Event::LearnTime(now));
        if self.state.budget.crashes == 0 || !node.shard.may_write_durability_marker() {
            return;
        }

        for log in node.log.prefixes() {
            let is_covered = log == node.log || Some(log.position()) >= node.acknowledged;
            if is_covered || self.world.bounds.markers == DurabilityMarkers::False {
                self.add(node, Event::Restore(log, now));
            }
        }
    }

    fn former_member(&mut self, node: &Node, epoch: u64) {
        for candidate in self.others(node.id) {
            let shard = &candidate.shard;
            if !shard.is_candidate() || shard.is_dirty() {
                continue;
            }
            let Some(term) = shard.saved().promised else { continue };

            if term.epoch > epoch && self.state.budget.returns > 0 {
                self.add(node, Event::LearnEpoch(term.epoch));
            } else {
                let message = self.world.messages.share(Message::FormerMember(node.id, term));
                self.send(Envelope { message, to: 1 << candidate.id });
            }
        }
        if self.state.budget.returns > 0 {
            self.add(node, Event::Join);
        }
    }

    fn dead(&mut self, node: &Node) {
        for other in self.others(node.id) {
            self.add(&other, Event::Forget(node.id));
        }
    }
}
