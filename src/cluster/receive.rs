//! Passes each incoming packet to the parts that it concerns (Redis: clusterProcessPacket). If the
//! sender is unknown, only heartbeats and greetings are processed, because handshakes need them.

use super::leaders::VoteRequest;
use super::peers::Received;
use super::wire::{bounds_of, decode};
use crate::base::bounds::Bounds;
use crate::base::format;
use crate::cluster::leaders::Candidacy;
use crate::cluster::wire::message::{Message, UNSIGNED};
use crate::cluster::wire::{Body, Extension, Header, Heartbeat, Malformed, Packet};
use crate::cluster::{
    Action, Cluster, Env, Epoch, LinkId, NodeId, NodeIndex, Notice, Sender, ShardId, State, Todo,
};
use crate::shard::Term;

impl Cluster {
    /// Completes a link that this node has opened.
    pub fn link_connected(&mut self, link: LinkId, peer_ip: &str, local_ip: &str, env: Env) {
        self.peers.on_connected(link, peer_ip, local_ip, env.now_ms, &mut self.out);
    }

    /// Handles one complete packet. A malformed packet is counted and ignored. If packet boundaries
    /// are lost, the link is closed.
    pub fn receive(&mut self, link: LinkId, packet: &[u8], env: Env) {
        self.process_packet(link, packet, env);
        self.update_slots();
    }

    fn process_packet(&mut self, link: LinkId, packet: &[u8], env: Env) {
        if self.peers.links().get(link).is_none() {
            return;
        }
        let Packet { header, body } = match decode(packet) {
            Ok(packet) => packet,
            Err(reason) => return self.peers.refuse(link, reason),
        };
        self.peers.stats.received[body.kind() as usize] += 1;
        self.peers.stats.received_bytes[body.kind() as usize] += packet.len() as u64;
        let Some(bounds) = bounds_of(&header, &body, self.settings.is_group(), env.now_ms) else {
            return self.peers.refuse(link, Malformed::Value);
        };
        self.update_offset(env);
        if let Body::Greeting(text) = body {
            return self
                .with_peers(|peers, cx| peers.on_greeting(link, &header, text, env.now_ms, cx));
        }
        if self.with_peers(|peers, cx| peers.refuses_sender(link, &header, env.now_ms, cx))
            || !self
                .with_peers(|peers, cx| peers.admits_packet(link, &header, &body, env.now_ms, cx))
        {
            return;
        }
        let sender = self.peers.identify(link, &header, &body);
        self.peers.note_link_takes_messages(link, &header, &mut self.out);
        if let Some(sender) = sender {
            self.leaders.note_epoch(header.current_epoch);
            self.peers.process_header(sender, &header, env.now_ms, &mut self.out);
            self.with_role(|role, cx| role.on_header(sender, &header, cx));
            self.leaders.keep_up_with(bounds);
            self.peers.note_known_extensions(sender, link, &header, env.now_ms);
        }
        if let Body::Heartbeat { kind, gossip, extensions } = &body {
            let (kind, header) = (*kind, &header);
            return self
                .on_heartbeat(Received { link, sender, kind, header, gossip, extensions }, env);
        }
        match (sender, body) {
            (Some(sender), body) => self.on_message(sender, &header, body, env),
            (None, Body::Fail(about)) => {
                log::info!("Ignoring FAIL of unknown node {} about {about}", header.sender);
            }
            (None, _) => {}
        }
    }

    /// Handles a packet that arrives during a busy script. The role and the slots of this node must
    /// not change inside a script. So the node only shows that it is alive, and delivers messages.
    /// The last heartbeat of each link waits for [`Cluster::before_sleep`]. Other packets are
    /// dropped, because their senders repeat them or time out.
    pub fn receive_while_busy(&mut self, link: LinkId, packet: &[u8], env: Env) {
        match decode(packet) {
            Ok(Packet { header, body: body @ Body::Heartbeat { kind, .. } }) => {
                if self.with_peers(|peers, cx| peers.refuses_sender(link, &header, env.now_ms, cx))
                {
                    return;
                }
                if let Some(sender) = self.peers.identify(link, &header, &body) {
                    self.peers.nodes[sender].data_received_ms = env.now_ms;
                }
                if kind == Heartbeat::Ping {
                    self.peers.send_heartbeat(link, Heartbeat::Pong, env.now_ms);
                }
                self.peers.postpone(link, packet, &mut self.out);
            }
            Ok(Packet { body: Body::Publish { .. }, .. }) | Err(_) => {
                self.process_packet(link, packet, env)
            }
            Ok(_) => {}
        }
    }

    /// Processes the heartbeats that [`Cluster::receive_while_busy`] has kept.
    #[cold]
    pub(super) fn receive_postponed(&mut self, env: Env) {
        self.out.todo.remove(Todo::POSTPONED);
        for (link, packet) in self.peers.take_postponed() {
            self.receive(link, &packet, env);
        }
    }

    fn on_message(&mut self, sender: NodeIndex, header: &Header, body: Body<'_>, env: Env) {
        match body {
            Body::Heartbeat { .. } | Body::Greeting(_) => {}
            Body::Fail(about) => self.peers.on_fail(sender, about, env.now_ms, &mut self.out),
            Body::Publish { sharded, channel, message } => self.out.actions.push(Action::Deliver {
                sharded,
                channel: channel.into(),
                message: message.into(),
            }),
            Body::AuthRequest => {
                self.with_role(|role, cx| role.note_rival_election(header, env.now_ms, cx));
                self.with_role(|role, cx| role.let_rival_ask(sender, header, env, cx));
                let candidacy = Candidacy::plain(self.peers.nodes[sender].shard, header);
                self.on_ballot(sender, header, candidacy, env.now_ms);
            }
            Body::AuthAck => {
                self.with_role(|role, cx| role.on_vote(sender, header.current_epoch, cx))
            }
            Body::Update { node, config_epoch, slots } => {
                if let Some(about) = self.peers.nodes.find(&node) {
                    self.on_update(about, config_epoch, &slots, env);
                }
            }
            Body::MfStart => self.with_role(|role, cx| role.on_manual_start(sender, env, cx)),
            Body::Shard(text) => self.on_shard_packet(sender, header, text, env),
            Body::Autopilot(text) => self.on_autopilot_packet(header, text, env.now_ms),
            Body::Module => log::debug!("Ignoring a module's message of {}", header.sender),
        }
    }

    pub(super) fn on_autopilot_packet(&mut self, header: &Header, text: &[u8], now_ms: u64) {
        let (text, may_command) = self.peers.signing.check(header.sender, text);
        if may_command {
            self.out.notify(Notice::Message(Sender::of(header), text.into()));
        } else if self.is_warning_due(now_ms) {
            log::warn!("Ignoring a message of node {}. {UNSIGNED}.", header.sender);
        }
    }

    // ---- heartbeats

    fn on_heartbeat(&mut self, arrived: Received<'_>, env: Env) {
        let Received { header, gossip, extensions, .. } = arrived;
        let counts = self.with_peers(|peers, cx| peers.answer_heartbeat(arrived, env.now_ms, cx));
        let (true, Some(sender)) = (counts, arrived.sender) else { return };
        let is_shard =
            |it: &Extension| if let Extension::Shard(id) = it { Some(*id) } else { None };
        self.process_shard(sender, header, extensions.iter().find_map(is_shard), env);
        self.with_peers(|peers, cx| peers.process_gossip(Some(sender), gossip, env.now_ms, cx));
        let (me, mut is_forgotten) = (self.me().id, false);
        for extension in extensions {
            match *extension {
                Extension::MapDigest(digest) => self.on_map_digest(sender, digest),
                Extension::Forgotten { node, .. } if node == me => is_forgotten = true,
                // A sender cannot make this node forget the sender itself.
                Extension::Forgotten { node, ttl_s } if node != header.sender => {
                    self.forget_like_sender(node, ttl_s, env.now_ms);
                }
                _ => {}
            }
        }
        self.peers.process_names(sender, extensions);
        self.peers.note_shared_place(sender);
        if is_forgotten {
            self.on_forgotten(env);
        }
    }

    /// Processes what a heartbeat says about the sender's shard: its term, role and slots.
    fn process_shard(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        announced: Option<ShardId>,
        env: Env,
    ) {
        let shard = announced.unwrap_or(self.peers.nodes[sender].shard);
        if !self.process_term(sender, header, shard, env) {
            return self.set_shard(sender, shard);
        }
        // Redis also takes the epoch from other packets, but ignores their slots. Until the next
        // heartbeat, its UPDATE then names the sender's old slots with the new epoch.
        self.peers.nodes.raise_config_epoch(sender, header.config_epoch, &mut self.out);
        if let Some(shard) = self.with_peers(|peers, cx| peers.process_role(sender, header, cx)) {
            self.set_shard(sender, shard);
        }
        let shard = self.redis_rules().shard_of_foreign(sender, announced, header).unwrap_or(shard);
        self.set_shard(sender, shard);
        self.process_claims(sender, header, env);
        if let Some(next) = self.role.next_primary(&self.peers.nodes) {
            self.become_replica_of(next);
        }
        if self.role.has_lease(env.boot_ms)
            && self.peers.nodes[sender].is_primary()
            && header.config_epoch == self.me().config_epoch
        {
            self.leaders.resolve_epoch_collision(sender, &mut self.peers.nodes, &mut self.out);
        }
    }

    /// Processes the term in a heartbeat from a node of `shard`. Returns false if the role in the
    /// heartbeat belongs to an older term.
    pub(super) fn process_term(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        shard: ShardId,
        env: Env,
    ) -> bool {
        let Some(extra) = header.extra else { return true };
        let primary = header.replica_of.unwrap_or(header.sender);
        let term = (extra.term_epoch > 0).then_some(Term { epoch: extra.term_epoch, primary });
        if let Some(term) = term {
            self.on_term(shard, term, env);
        }
        let newer = self.leaders.term_of(shard).filter(|&known| Some(known) > term);
        let is_in_shard = |&it: &NodeIndex| it == sender || self.peers.nodes[it].shard == shard;
        let winner = newer.and_then(|it| self.peers.nodes.find(&it.primary)).filter(is_in_shard);
        let Some((newer, winner)) = newer.zip(winner) else {
            if header.replica_of.is_none() {
                self.tell_of_lost_successor(sender, shard, extra.term_epoch);
            }
            return true;
        };
        let config_epoch = self.peers.nodes[winner].config_epoch;
        self.peers.send_message(sender, &Message::Leader { shard, term: newer, config_epoch });
        header.replica_of.is_some() && winner != sender
    }

    /// Tells a primary with the term `epoch` that it was replaced by a node that is no longer in
    /// its shard. No heartbeat names the newer term any more.
    fn tell_of_lost_successor(&mut self, primary: NodeIndex, shard: ShardId, epoch: u64) {
        let newest = self.slot_states.map().terms().of(shard);
        // A node that is cut off, or has just started, may lack a still newer term.
        if newest <= epoch || self.routing.state() != State::Ok {
            return;
        }
        // The map names no winners, so any other node of the shard could be the winner.
        let knows_winner = self.leaders.term_of(shard).is_some_and(|term| term.epoch == newest);
        if knows_winner
            || self.peers.nodes.iter().all(|(it, node)| it == primary || node.shard != shard)
        {
            self.peers.send_message(
                primary,
                &self.slot_states.map_message(false, &self.leaders, &self.peers.nodes),
            );
            self.peers.send_message(primary, &Message::Replaced { shard, epoch: Epoch(newest) });
        }
    }

    /// Forgets a node that the sender of a heartbeat has forgotten. This node never forgets its
    /// primary.
    fn forget_like_sender(&mut self, id: NodeId, ttl_s: u64, now_ms: u64) {
        match self.peers.nodes.find(&id) {
            None => {
                _ = self.with_role(|role, cx| role.forget_unknown_member(id, ttl_s, now_ms, cx))
            }
            Some(node) if self.me().replica_of == Some(node) => {}
            Some(node) => {
                self.peers.forbid(id, ttl_s, now_ms, &self.settings);
                self.remove_node(node);
            }
        }
    }

    // ---- messages

    /// Returns the message in a packet of a known node, if this node may obey it.
    fn checked_message(&mut self, sender: NodeId, text: &[u8], now_ms: u64) -> Option<Message> {
        let (text, may_command) = self.peers.signing.check(sender, text);
        let decoded = format::decode_within(text, Bounds::at(now_ms)).and_then(
            |(message, bounds): (Message, _)| match message
                .map()
                .is_none_or(|map| self.slot_states.is_possible_map(map))
            {
                true => Ok((message, bounds)),
                false => Err(format::Error::Invalid("an impossible slot map".into())),
            },
        );
        let (message, bounds) = match decoded {
            Ok(decoded) => decoded,
            Err(error) => {
                self.peers.stats.malformed += 1;
                let is_news =
                    matches!(error, format::Error::Newer(_)) && self.is_warning_due(now_ms);
                let level = if is_news { log::Level::Warn } else { log::Level::Debug };
                log::log!(level, "Ignoring a message of node {sender}: {error}");
                return None;
            }
        };
        if may_command || !message.is_command() {
            self.leaders.keep_up_with(bounds);
            return Some(message);
        }
        if let Message::AskExport { id, .. } = message {
            self.peers.refuse_export(id, &sender, UNSIGNED);
        }
        if self.is_warning_due(now_ms) {
            log::warn!("Ignoring a message of node {sender}. {UNSIGNED}.");
        }
        None
    }

    pub(super) fn on_shard_packet(
        &mut self,
        from: NodeIndex,
        header: &Header,
        text: &[u8],
        env: Env,
    ) {
        let Some(message) = self.checked_message(header.sender, text, env.now_ms) else { return };
        match message {
            Message::Status { shard, status, .. } if shard != self.me().shard => {
                self.with_role(|role, cx| role.answer_as_stranger(from, &status, cx));
            }
            Message::Status { status, wants_reply, awaited, .. } => {
                self.with_role(|role, cx| role.on_status(from, status, awaited, env.boot_ms, cx));
                self.adopt_term();
                if wants_reply {
                    self.role.request_reply(header.sender);
                }
            }
            Message::Stranger { term } => self.role.on_stranger(header.sender, term, &mut self.out),
            Message::Leader { shard, term, config_epoch } => {
                self.on_term(shard, term, env);
                if let Some(winner) = self
                    .peers
                    .nodes
                    .find(&term.primary)
                    .filter(|&it| it != self.peers.nodes.myself())
                {
                    self.peers.nodes.raise_config_epoch(winner, config_epoch, &mut self.out);
                }
            }
            Message::Replaced { shard, epoch } => self.on_replaced(shard, epoch, env),
            Message::Ballot { candidacy } => self.on_ballot(from, header, candidacy, env.now_ms),
            Message::Refusal { shard, lists } => {
                self.with_role(|role, cx| role.on_refusal(shard, &lists, cx))
            }
            Message::Records { records } => {
                self.with_leaders(|leaders, cx| leaders.on_records(records, cx))
            }
            Message::AskRecords { known, is_answer } => {
                self.leaders.on_known(from, &known, is_answer, &mut self.peers)
            }
            Message::Map { map, ended, wants_reply } => {
                self.on_map(from, &map, &ended, wants_reply)
            }
            Message::Questions { shard, questions, has_keys } => {
                self.on_questions(from, shard, questions, has_keys, env);
            }
            Message::Answers { shard, answers, ended } => {
                self.slot_states.on_answers(shard, &answers);
                self.update_slots();
                self.slot_states.learn_ends(&ended, &self.leaders);
                self.mark(Todo::SLOTS);
            }
            Message::ClaimLost { slots } => {
                self.claim_lost_slots(&Vec::from_iter(slots.iter()), env)
            }
            Message::RollBack { fence, slot, keys } => {
                self.with_leaving(|leaving, cx| leaving.on_roll_back(from, fence, slot, keys, cx))
            }
            Message::RolledBack { fence, slot } => {
                self.with_leaving(|leaving, cx| leaving.on_rolled_back(fence, slot, cx))
            }
            Message::AskExport { id, slots } => {
                self.out.actions.push(Action::Export { id, target: header.sender, slots });
            }
            Message::NoExport { id, reason } => {
                self.out.actions.push(Action::NoExport { id, reason })
            }
            Message::AskLibraries {} | Message::Libraries { .. } if !self.may_move_slots(env) => {}
            Message::AskLibraries {} => self.out.actions.push(Action::SendLibraries(header.sender)),
            Message::Libraries { texts } => {
                self.libraries.on_libraries(texts, &self.peers.nodes, &self.routing, &mut self.out)
            }
        }
    }

    fn on_ballot(&mut self, sender: NodeIndex, header: &Header, candidacy: Candidacy, now_ms: u64) {
        let is_for_mate = candidacy.asks_survivors && candidacy.shard == self.me().shard;
        let request = VoteRequest {
            sender,
            header,
            candidacy,
            claims: self.redis_rules().check_claims(header),
        };
        if let Some(vote) = self.with_leaders(|leaders, cx| leaders.vote(request, now_ms, cx)) {
            self.store.hold(vote);
            if is_for_mate {
                self.role.end_candidacy();
            }
        }
    }
}
