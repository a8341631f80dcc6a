//! Everything that can happen next. A message that no action delivers is lost.

use redis_rust_consensus::shard::{Ballot, Quorum};

use super::Id;
use super::bounds::Vouchers;
use super::electorate::Electorate;
use super::log::Log;
use super::node::{Event, Life, Message, Node};
use super::world::{Action, Letter, State, World};
use crate::shared::Shared;

struct Choices<'a> {
    world: &'a mut World,
    state: &'a State,
    actions: &'a mut Vec<Action>,
}

/// Replaces the contents of `actions`.
pub fn list(world: &mut World, state: &State, actions: &mut Vec<Action>) {
    actions.clear();
    let mut choices = Choices { world, state, actions };
    for node in &state.nodes[..choices.world.bounds.nodes().into()] {
        match node.life {
            Life::Running => choices.running(node),
            Life::Left(epoch) => choices.stranger(node, epoch),
            Life::Dead => choices.dead(node),
        }
    }
    state.late.iter().flatten().for_each(|&letter| choices.deliver(letter));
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

    /// The message arrives now, or the network holds it.
    fn send(&mut self, letter: Letter) {
        self.deliver(letter);
        self.hold(letter);
    }

    fn hold(&mut self, letter: Letter) {
        let places = 0..self.world.bounds.late.into();
        self.actions.extend(places.map(|place| Action::Hold(place, letter)));
    }

    fn deliver(&mut self, Letter { message, to }: Letter) {
        if let Message::Ballot(ballot) = &*message {
            for voter in 0..self.world.bounds.voters() {
                if !self.can_vote(voter, ballot) {
                    continue;
                }
                self.actions.push(Action::Ask(voter, message));
                let answer = self.world.verdict(self.state, voter, message).1;
                if let Err(Some(message)) = answer {
                    self.hold(Letter { message, to: 1 << ballot.term.primary });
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
        let has_voted = |it: u8| self.state.voters[it as usize].voted.is_some();
        bounds.electorate != Electorate::Survivors
            || !(0..bounds.voters()).any(|it| bounds.is_in_shard(it) && has_voted(it))
    }

    fn running(&mut self, node: &Node) {
        let (status, ballot) = self.world.outbox(self.state, node.id);
        if let Some(message) = status {
            self.send(Letter { message, to: !(1 << node.id) });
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
            self.stand(node);
        }
        if node.shard.is_primary() {
            self.lead(node);
        } else if node.shard.may_follow() {
            self.follow(node);
        }
        self.fail(node);
        if self.world.bounds.vouchers != Vouchers::None {
            self.restore(node);
        }
    }

    /// A node that is a voter asks itself first.
    fn collect_votes(&mut self, node: &Node, message: Shared<Message>) {
        let bounds = self.world.bounds;
        let Message::Ballot(ballot) = &*message else { unreachable!("not a ballot") };
        let is_voter = bounds.electorate == Electorate::Cluster && self.can_vote(node.id, ballot);
        if (is_voter || bounds.is_group())
            && node.votes >> node.id & 1 == 0
            && self.world.verdict(self.state, node.id, message).1.is_ok()
        {
            return self.actions.push(Action::Ask(node.id, message));
        }
        self.send(Letter { message, to: 0 });
        let nodes = self.state.nodes[..bounds.nodes().into()].iter().map(|node| &**node);
        if bounds.electorate.elects(node, nodes) {
            self.add(node, Event::Win);
        }
    }

    /// The quorums that `node` may want.
    fn quorums(&self, node: &Node) -> Vec<Shared<Quorum<Id>>> {
        if self.state.budget.changes == 0 {
            return Vec::new();
        }
        let quorums = self.world.quorums.iter().copied();
        quorums.filter(|quorum| quorum.is_empty() || quorum.members.contains(&node.id)).collect()
    }

    /// Only the order of terms matters. So each candidacy has an epoch of its own, and the epochs
    /// are used in any order. The odd epochs are left for nodes that return to the shard.
    fn stand(&mut self, node: &Node) {
        let known = node.shard.saved().promised.max(node.shard.term());
        let known = known.map_or(0, |term| term.epoch);
        let (quorums, now) = (self.quorums(node), self.state.now.into());
        for number in 1..=self.world.bounds.budget.terms {
            let epoch = self.world.first_epoch + 2 * u64::from(number);
            if epoch > known && self.state.epochs >> epoch & 1 == 0 {
                for quorum in quorums.iter().copied().map(Some).chain([None]) {
                    self.add(node, Event::Stand { epoch, quorum, now });
                }
            }
        }
    }

    fn lead(&mut self, node: &Node) {
        if node.is_loading() {
            return;
        }
        let (members, writes) = (node.shard.members(), self.state.budget.writes);
        if writes > 0 && (members.is_empty() || self.world.is_serving(self.state, node)) {
            self.add(node, Event::Write(self.world.bounds.budget.writes - writes + 1));
        }
        if self.world.bounds.slow > 0 {
            self.add(node, Event::Confirm);
        }
        if members.former.is_empty() {
            self.quorums(node).into_iter().for_each(|it| self.add(node, Event::Change(it)));
        } else {
            // The second step of a change does not depend on the wanted quorum.
            self.add(node, Event::Change(self.world.quorums[0]));
        }
    }

    /// Bytes of a term may be on their way for any time, also after the term has ended.
    fn follow(&mut self, node: &Node) {
        let Some(source) = self.state.history.record(node.shard.term()) else { return };
        if source.term.primary == node.id {
            return;
        }
        let (is_slow, can_append) = (self.world.bounds.slow > 0, source.log.starts_with(node.log));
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
        if is_slow || node.owed < node.shard.position() && node.log != Log::default() {
            self.add(node, Event::Confirm);
        }
        if self.world.bounds.late > 0 && node.owed >= Some(node.log.position()) {
            let (primary, message) = self.world.confirmation(node);
            self.hold(Letter { message, to: 1 << primary });
        }
    }

    fn fail(&mut self, node: &Node) {
        if self.state.budget.crashes > 0 {
            // These logs include all that the node has ever had and confirmed.
            let logs = self.state.history.records.iter().flat_map(|record| record.log.prefixes());
            let older = logs.filter(|log| Some(log.position()) <= node.owed);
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
        if self.state.budget.crashes == 0 || !node.shard.may_vouch() {
            return;
        }
        for log in node.log.prefixes() {
            let is_covered = log == node.log || Some(log.position()) >= node.owed;
            if is_covered || self.world.bounds.vouchers == Vouchers::False {
                self.add(node, Event::Restore(log, now));
            }
        }
    }

    fn stranger(&mut self, node: &Node, epoch: u64) {
        for candidate in self.others(node.id) {
            let shard = &candidate.shard;
            let is_asking = shard.is_candidate() && !shard.is_dirty();
            let Some(term) = shard.saved().promised.filter(|_| is_asking) else { continue };
            if term.epoch > epoch && self.state.budget.returns > 0 {
                self.add(node, Event::LearnEpoch(term.epoch));
            } else {
                let message = self.world.messages.share(Message::Stranger(node.id, term));
                self.send(Letter { message, to: 1 << candidate.id });
            }
        }
        if self.state.budget.returns > 0 {
            self.add(node, Event::Join);
        }
    }

    fn dead(&mut self, node: &Node) {
        self.others(node.id).for_each(|other| self.add(&other, Event::Forget(node.id)));
    }
}
