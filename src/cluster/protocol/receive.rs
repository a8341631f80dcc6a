//! Dispatches incoming packets to the cluster's components (Redis: clusterProcessPacket).
//!
//! From an unknown sender only heartbeats and greetings are processed, because handshakes need
//! them.
//!
//! [`Cluster::receive`] decodes a packet, checks its numbers, rejects it if it comes from another
//! cluster or a duplicate node, and identifies its sender. An `Arrival` then handles the body.
//!
//! A *greeting* is how a node describes itself to its `cluster-seeds`. A *message* is a
//! [`BusMessage`], which only redis-rust nodes exchange. A *term* is the reign of one primary in a
//! shard.

use base::bounds::Bounds;
use base::format;
use consensus::shard::Term;

use super::leaders::VoteRequest;
use super::peers::ReceivedHeartbeat;
use super::wire::{bounds_of, decode};
use super::{redis_rules, slot_exchange};
use crate::protocol::leaders::{Candidacy, HeldMessage, SharedRecord};
use crate::protocol::wire::message::{BusMessage, SlotQuestions, UNSIGNED};
use crate::protocol::wire::{
    DecodeError, Extension, Gossip, Heartbeat, Packet, PacketBody, PacketHeader,
};
use crate::protocol::{
    AutopilotNotice, Cluster, ClusterAction, ClusterState, Env, Epoch, LinkId, MessageSender,
    NodeFlags, NodeId, NodeIndex, Role, ShardId, SlotAdmin,
};

impl Cluster {
    /// Handles one complete packet. A malformed packet is counted and ignored. If packet boundaries
    /// are lost, the link is closed.
    pub fn receive(&mut self, link: LinkId, packet: &[u8], env: Env) {
        self.process_packet(link, packet, env);
        self.slot_context().refresh_leaders();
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

        let unix_ms = self.nodes().unix_ms(env.now_ms);
        let Some(bounds) = bounds_of(&header, &body, self.settings.is_group(), unix_ms) else {
            return self.peers.refuse(link, DecodeError::Value);
        };

        self.update_offset(env);
        let is_admitted = self.with_peers(|peers, cx| {
            if let PacketBody::Greeting(text) = body {
                peers.on_greeting(link, &header, text, env.now_ms, cx);
                return false;
            }
            !peers.refuses_sender(link, &header, env.now_ms, cx)
                && peers.admits_packet(link, &header, &body, env.now_ms, cx)
        });
        if !is_admitted {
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

        if let PacketBody::Heartbeat { kind, gossip, .. } = &body {
            let heartbeat = ReceivedHeartbeat { link, sender, kind: *kind, header: &header };
            if !self
                .with_peers(|peers, cx| peers.answer_heartbeat(heartbeat, gossip, env.now_ms, cx))
            {
                return;
            }
        }

        match (sender, body) {
            (Some(sender), body) => Arrival { sender, header: &header, env }.on_body(body, self),
            (None, PacketBody::Fail(about)) => {
                log::info!("Ignoring FAIL of unknown node {} about {about}", header.sender);
            }
            (None, PacketBody::Heartbeat { kind: Heartbeat::Ping, extensions, .. }) => {
                for extension in &extensions {
                    if let Extension::MapDigest(digest) = *extension {
                        slot_exchange::on_digest_of_unknown_node(
                            &mut self.slot_context(),
                            link,
                            digest,
                            env.now_ms,
                        );
                    }
                }
            }
            (None, _) => {}
        }
    }

    /// Handles a packet that arrives during a busy script.
    ///
    /// This node's role and slots must not change in the middle of a script, so it only answers
    /// pings, delivers Pub/Sub messages, and watches for a successor. The latest heartbeat of each
    /// link is postponed until [`Cluster::before_sleep`]. Other packets are dropped, since their
    /// senders will retry or time out.
    pub fn receive_while_busy(&mut self, link: LinkId, packet: &[u8], env: Env) {
        let Packet { header, body } = match decode(packet) {
            Ok(Packet { body: PacketBody::Publish { .. }, .. }) | Err(_) => {
                return self.process_packet(link, packet, env);
            }
            Ok(
                packet @ Packet {
                    body: PacketBody::Heartbeat { .. } | PacketBody::Shard(_), ..
                },
            ) => packet,
            Ok(_) => return,
        };
        if self.with_peers(|peers, cx| peers.refuses_sender(link, &header, env.now_ms, cx)) {
            return;
        }

        if let Some(sender) = self.peers.identify(link, &header, &body) {
            self.peers.nodes[sender].data_received_ms = env.now_ms;
            if let Some(term) = (Arrival { sender, header: &header, env }).serving_term(&body, self)
            {
                self.with_role(|role, cx| role.note_term_while_busy(term, cx));
            }
        }

        if let PacketBody::Heartbeat { kind, .. } = body {
            if kind == Heartbeat::Ping {
                self.peers.send_heartbeat(link, Heartbeat::Pong, env.now_ms);
            }
            self.peers.postpone(link, packet, &mut self.out);
        }
    }
}

/// The context for handling the body of a packet from a known node.
#[derive(Clone, Copy)]
struct Arrival<'a> {
    sender: NodeIndex,
    header: &'a PacketHeader,
    env: Env<'a>,
}

impl Arrival<'_> {
    fn on_body(self, body: PacketBody<'_>, cluster: &mut Cluster) {
        let Arrival { sender, header, env } = self;
        match body {
            PacketBody::Greeting(_) => unreachable!("a greeting needs no known sender"),
            PacketBody::Heartbeat { gossip, extensions, .. } => {
                self.on_heartbeat(&gossip, &extensions, cluster)
            }
            PacketBody::Fail(about) => {
                cluster.peers.on_fail(sender, about, env.now_ms, &mut cluster.out)
            }
            PacketBody::Publish { sharded, channel, message } => {
                let channel = channel.into();
                let message = message.into();
                let is_foreign = cluster.nodes()[sender].ignores_messages();
                cluster.out.actions.push(ClusterAction::Deliver {
                    sharded,
                    channel,
                    message,
                    is_foreign,
                });
            }
            PacketBody::AuthRequest => {
                cluster.with_role(|role, cx| role.note_rival_election(header, env.now_ms, cx));
                cluster.with_role(|role, cx| role.let_rival_ask(sender, header, env, cx));
                let candidacy = Candidacy::plain(cluster.nodes()[sender].shard, header);
                self.on_ballot(candidacy, cluster);
            }
            PacketBody::AuthAck => {
                cluster.with_role(|role, cx| role.on_vote(sender, header.current_epoch, cx))
            }
            PacketBody::Update { node, config_epoch, slots } => {
                if let Some(about) = cluster.nodes().find(&node) {
                    redis_rules::on_update(cluster, about, config_epoch, &slots, env);
                }
            }
            PacketBody::MfStart => {
                cluster.with_role(|role, cx| role.on_manual_start(sender, env, cx))
            }
            PacketBody::Shard(text) => {
                if let Some(message) = self.checked_message(text, cluster) {
                    self.on_message(message, cluster);
                }
            }
            PacketBody::Autopilot(text) => match cluster.peers.signing.check(header.sender, text) {
                (text, true) => cluster
                    .out
                    .notify(AutopilotNotice::Message(MessageSender::of(header), text.into())),
                (_, false) => self.warn_of_missing_signature(cluster),
            },
            PacketBody::Module => log::debug!("Ignoring a module's message of {}", header.sender),
        }
    }

    fn warn_of_missing_signature(self, cluster: &mut Cluster) {
        if cluster.out.is_warning_due(self.env.now_ms) {
            log::warn!("Ignoring a message of node {}. {UNSIGNED}.", self.header.sender);
        }
    }

    /// Returns the term of this node's shard that the packet names, if that term no longer needs
    /// this node's data. In quorum mode, this means that the term has committed something.
    fn serving_term(self, body: &PacketBody<'_>, cluster: &mut Cluster) -> Option<Term<NodeId>> {
        let own = cluster.me().shard;
        let unix_ms = cluster.nodes().unix_ms(self.env.now_ms);
        bounds_of(self.header, body, cluster.settings.is_group(), unix_ms)?;

        match body {
            PacketBody::Heartbeat { extensions, .. } if !cluster.role.has_members() => {
                if extensions.contains(&Extension::Shard(own)) { self.term() } else { None }
            }
            PacketBody::Shard(text) => match self.checked_message(text, cluster)? {
                BusMessage::Status { shard, status, .. } if shard == own && status.has_commit() => {
                    status.term
                }
                _ => None,
            },
            _ => None,
        }
    }

    // ---- heartbeats

    /// The term of the sender's shard, as the header names it.
    fn term(self) -> Option<Term<NodeId>> {
        let PacketHeader { sender, replica_of, extra, .. } = *self.header;
        let epoch = extra?.term_epoch;
        (epoch > 0).then_some(Term { epoch, primary: replica_of.unwrap_or(sender) })
    }

    fn on_heartbeat(self, gossip: &[Gossip], extensions: &[Extension], cluster: &mut Cluster) {
        let Arrival { sender, header, env } = self;
        let announced_shard = extensions.iter().find_map(|extension| match extension {
            Extension::Shard(id) => Some(*id),
            _ => None,
        });
        self.process_shard(announced_shard, cluster);
        cluster.with_peers(|peers, cx| peers.process_gossip(Some(sender), gossip, env.now_ms, cx));

        let mut is_forgotten = false;
        for extension in extensions {
            match *extension {
                Extension::MapDigest(digest) => {
                    slot_exchange::on_map_digest(&mut cluster.slot_context(), sender, digest)
                }
                Extension::Forgotten { node, .. } if node == cluster.me().id => is_forgotten = true,
                // A sender cannot make this node forget the sender itself.
                Extension::Forgotten { node, ttl_s } if node != header.sender => {
                    self.forget_like_sender(node, ttl_s, cluster);
                }
                _ => {}
            }
        }

        cluster.shared.on_heartbeat(header.sender, extensions, &mut cluster.peers, env.now_ms);
        cluster.peers.process_names(sender, extensions);
        cluster.peers.note_shared_place(sender);
        if is_forgotten {
            cluster.on_forgotten(env);
        }
    }

    /// Processes what a heartbeat says about the sender's shard: its term, role and slots.
    fn process_shard(self, announced: Option<ShardId>, cluster: &mut Cluster) {
        let Arrival { sender, header, env } = self;
        let shard = announced.unwrap_or(cluster.nodes()[sender].shard);
        if !self.process_term(shard, cluster) {
            return cluster.set_shard(sender, shard);
        }

        // Only heartbeats raise the config epoch. Redis also takes the epoch from other packets
        // while ignoring their slots, which lets its UPDATE pair stale slots with a new epoch.
        cluster.peers.nodes.raise_config_epoch(sender, header.config_epoch, &mut cluster.out);
        if let Some(shard) = cluster.with_peers(|peers, cx| peers.process_role(sender, header, cx))
        {
            cluster.set_shard(sender, shard);
        }

        let shard =
            cluster.redis_rules().shard_of_foreign(sender, announced, header).unwrap_or(shard);
        cluster.set_shard(sender, shard);
        self.learn_shard_of_primary(shard, cluster);

        redis_rules::process_claims(cluster, sender, header, env);
        if let Some(next) = Role::next_primary(cluster.nodes()) {
            cluster.become_replica_of(next);
        }

        if cluster.role.has_lease(env.now_ms)
            && cluster.nodes()[sender].is_primary()
            && header.config_epoch == cluster.me().config_epoch
        {
            cluster.leaders.resolve_epoch_collision(
                sender,
                &mut cluster.peers.nodes,
                &mut cluster.out,
            );
        }
    }

    /// Gossip does not carry shard IDs. If a primary dies before this node has heard from it, only
    /// its replica can reveal its shard, and thereby its slots.
    fn learn_shard_of_primary(self, shard: ShardId, cluster: &mut Cluster) {
        let Some(primary) = cluster.nodes()[self.sender].replica_of else { return };
        let node = &cluster.nodes()[primary];
        let is_unheard = node.data_received_ms == 0
            && node.config_epoch == Epoch(0)
            && !cluster.routing.owns_slots(primary);
        if is_unheard && node.is(NodeFlags::FAILING) && cluster.leaders.primary(shard).is_none() {
            cluster.set_shard(primary, shard);
        }
    }

    /// Processes the term in a heartbeat from a node of `shard`. Returns false if the role in the
    /// heartbeat belongs to an older term.
    fn process_term(self, shard: ShardId, cluster: &mut Cluster) -> bool {
        let Arrival { sender, header, env } = self;
        let Some(extra) = header.extra else { return true };
        let term = self.term();
        if let Some(term) = term {
            cluster.on_term(shard, term, env);
        }

        let newer = cluster.leaders.term_of(shard).filter(|&known| Some(known) > term);
        let is_in_shard =
            |&index: &NodeIndex| index == sender || cluster.nodes()[index].shard == shard;
        let winner =
            newer.and_then(|newer| cluster.nodes().find(&newer.primary)).filter(is_in_shard);
        let Some((newer, winner)) = newer.zip(winner) else {
            if header.replica_of.is_none() {
                self.tell_of_lost_successor(shard, extra.term_epoch, cluster);
            }
            return true;
        };

        // The sender is behind, so tell it about the newer term.
        let config_epoch = cluster.nodes()[winner].config_epoch;
        cluster
            .peers
            .send_message(sender, &BusMessage::Leader { shard, term: newer, config_epoch });
        // An outdated claim to be the primary is ignored, and so is an outdated claim of the winner
        // to be a replica. Any other replica's role still applies.
        header.replica_of.is_some() && winner != sender
    }

    /// Tells a returning primary A, whose term is `epoch`, that it was replaced by a node that has
    /// since gone:
    ///
    /// 1. A is cut off, and B wins a newer term of A's shard.
    /// 2. B leaves the shard, or is forgotten. No heartbeat names B's term any more.
    /// 3. A returns. This node finds B's term in its slot map, and tells A.
    fn tell_of_lost_successor(self, shard: ShardId, epoch: u64, cluster: &mut Cluster) {
        let primary = self.sender;
        let newest = cluster.slot_states.map().terms().of(shard);
        if newest <= epoch {
            return;
        }

        // A node that is cut off, or has just started, may lack a still newer term.
        if cluster.routing.state() != ClusterState::Ok
            || cluster.routing.was_recently_away(self.env.now_ms, &cluster.settings)
        {
            return;
        }

        let knows_winner = cluster.leaders.term_of(shard).is_some_and(|term| term.epoch == newest);
        if knows_winner || self.rules_out_winner(shard, cluster) {
            let map =
                cluster.slot_states.map_message(false, &cluster.leaders, &cluster.peers.nodes);
            cluster.peers.send_message(primary, &map);
            cluster
                .peers
                .send_message(primary, &BusMessage::Replaced { shard, epoch: Epoch(newest) });
        }
    }

    /// Whether no known node can be the winner of the newest term of the sender's shard. The slot
    /// map records only the epoch of a term, so any other node of the shard could have won it.
    fn rules_out_winner(self, shard: ShardId, cluster: &Cluster) -> bool {
        let nodes = cluster.nodes();

        // Gossip does not carry shard IDs, so a node that has been silent may be in any shard.
        let knows_all_shards = nodes.iter().all(|(index, node)| {
            index == nodes.myself() || node.is_heard() || node.replaced_by.is_some()
        });
        let is_alone =
            nodes.iter().all(|(index, node)| index == self.sender || node.shard != shard);

        knows_all_shards && (is_alone || self.has_only_informed_replicas(shard, cluster))
    }

    /// Whether all other nodes of the sender's shard were still its replicas when they already had
    /// this node's slot map. That proves that none of them has won the newest term in that map.
    ///
    /// In quorum mode, such a shard holds an election instead.
    fn has_only_informed_replicas(self, shard: ShardId, cluster: &Cluster) -> bool {
        let nodes = cluster.nodes();
        let has_members = self.header.extra.is_some_and(|extra| extra.has_members);

        // The replicas may have been away together with their primary, and then lack a winner that
        // has joined meanwhile. So they decide only if there is no other shard that could know.
        let has_better_witness = cluster.me().shard == shard
            && nodes
                .iter()
                .any(|(index, node)| node.shard != shard && cluster.routing.owns_slots(index));
        if has_members || has_better_witness {
            return false;
        }

        let digest = cluster.slot_states.map_digest();
        let mut others =
            nodes.iter().filter(|&(index, node)| index != self.sender && node.shard == shard);
        others.all(|(index, node)| {
            let is_informed = node.map_digest == Some(digest) && !node.is(NodeFlags::FAILING);
            node.replica_of == Some(self.sender) && (is_informed || index == nodes.myself())
        })
    }

    /// Forgets a node that the sender of a heartbeat has forgotten. This node never forgets its
    /// primary.
    fn forget_like_sender(self, id: NodeId, ttl_s: u64, cluster: &mut Cluster) {
        let now_ms = self.env.now_ms;
        match cluster.nodes().find(&id) {
            None => {
                _ = cluster.with_role(|role, cx| role.forget_unknown_member(id, ttl_s, now_ms, cx))
            }
            Some(node) if cluster.me().replica_of == Some(node) => {}
            Some(node) => {
                cluster.peers.forbid(id, ttl_s, now_ms, &cluster.settings);
                cluster.remove_node(node);
            }
        }
    }

    // ---- messages

    /// Decodes and validates a bus message. Returns `None` if it is malformed, or if it is a
    /// command that lacks the required signature.
    fn checked_message(self, text: &[u8], cluster: &mut Cluster) -> Option<BusMessage> {
        let Arrival { header: &PacketHeader { sender, .. }, env, .. } = self;
        let (text, may_command) = cluster.peers.signing.check(sender, text);
        let is_possible = |map: &_| cluster.slot_states.is_possible_map(map);
        let bounds = Bounds::at(cluster.nodes().unix_ms(env.now_ms));
        let (message, bounds) = match format::decode_within(text, bounds) {
            Ok((message, bounds)) if BusMessage::map(&message).is_none_or(is_possible) => {
                (message, bounds)
            }
            other => {
                let impossible = format::Error::Invalid("an impossible slot map".into());
                let error = other.err().unwrap_or(impossible);
                cluster.peers.note_unreadable(sender, &error, env.now_ms, &mut cluster.out);
                return None;
            }
        };

        if may_command || !message.is_command() {
            cluster.leaders.keep_up_with(bounds);
            return Some(message);
        }

        if let BusMessage::AskExport { id, .. } = message {
            cluster.peers.refuse_export(id, &sender, UNSIGNED);
        }
        self.warn_of_missing_signature(cluster);
        None
    }

    fn on_message(self, message: BusMessage, cluster: &mut Cluster) {
        let Arrival { sender: from, header, env } = self;
        let act = |cluster: &mut Cluster, action| cluster.out.actions.push(action);
        match message {
            BusMessage::Status { shard, status, .. } if shard != cluster.me().shard => {
                cluster.with_role(|role, cx| role.answer_as_non_member(from, &status, cx));
            }
            BusMessage::Status { status, wants_reply, awaited, .. } => {
                cluster.with_role(|role, cx| role.on_status(from, status, awaited, env.now_ms, cx));
                cluster.adopt_term();
                if wants_reply {
                    cluster.role.request_reply(header.sender);
                }
            }
            BusMessage::NotInShard { term } => {
                cluster.role.on_non_member(header.sender, term, &mut cluster.out)
            }
            BusMessage::Leader { shard, term, config_epoch } => {
                self.on_leader(shard, term, config_epoch, cluster)
            }
            BusMessage::Replaced { shard, epoch } => cluster.on_replaced(shard, epoch, env),
            BusMessage::Ballot { candidacy } => self.on_ballot(candidacy, cluster),
            BusMessage::Refusal { shard, config } => {
                cluster.with_role(|role, cx| role.on_refusal(shard, &config, cx))
            }
            BusMessage::SaveVote { term, record } => self.on_save_vote(term, record, cluster),
            BusMessage::VoteSaved { term } => self.on_vote_saved(term, cluster),
            BusMessage::Records { records } => {
                cluster.with_leaders(|leaders, cx| leaders.on_records(records, cx))
            }
            BusMessage::AskRecords { known, is_answer } => {
                cluster.leaders.on_known(from, &known, is_answer, &mut cluster.peers)
            }
            BusMessage::Map { map, ended, wants_reply } => {
                slot_exchange::on_map(&mut cluster.slot_context(), from, &map, &ended, wants_reply)
            }
            BusMessage::Questions(questions) => self.on_questions(questions, cluster),
            BusMessage::Answers(answers) => {
                slot_exchange::on_answers(&mut cluster.slot_context(), answers, env.now_ms)
            }
            BusMessage::ClaimLost { slots } => {
                cluster.slot_admin().claim_lost_slots(&Vec::from_iter(slots.iter()), env)
            }
            BusMessage::RollBack { fence, slot, keys } => {
                cluster.with_in_flight(|in_flight, cx| {
                    in_flight.on_roll_back(from, fence, slot, keys, cx)
                })
            }
            BusMessage::RolledBack { fence, slot } => {
                cluster.with_in_flight(|in_flight, cx| in_flight.on_rolled_back(fence, slot, cx))
            }
            BusMessage::AskExport { id, slots } => {
                act(cluster, ClusterAction::Export { id, target: header.sender, slots })
            }
            BusMessage::NoExport { id, reason } => {
                act(cluster, ClusterAction::NoExport { id, reason })
            }
            BusMessage::ClientPort { is_open } => self.on_client_port(is_open, cluster),
            BusMessage::TakeOverIfFaster {} => self.on_slow_primary(cluster),
            BusMessage::AskLibraries {} | BusMessage::Libraries { .. }
                if !cluster.moves().may_move_slots(env) => {}
            BusMessage::AskLibraries {} => {
                act(cluster, ClusterAction::SendLibraries(header.sender))
            }
            BusMessage::Libraries { texts } => {
                cluster.libraries.on_libraries(texts, cluster.has_slots(), &mut cluster.out)
            }
            BusMessage::Shared(message) => self.on_shared(message, cluster),
            BusMessage::ShardCursors(notice) => act(cluster, ClusterAction::ShardCursors(notice)),
            BusMessage::KeyByKeyMove(notice) => act(cluster, ClusterAction::KeyByKeyMove(notice)),
        }
    }

    /// Handles a peer's notice that `shard` has a newer term, whose primary has the config `epoch`.
    fn on_leader(self, shard: ShardId, term: Term<NodeId>, epoch: Epoch, cluster: &mut Cluster) {
        cluster.on_term(shard, term, self.env);
        if let Some(winner) = cluster.nodes().find_other(&term.primary) {
            cluster.peers.nodes.raise_config_epoch(winner, epoch, &mut cluster.out);
        }
    }

    fn on_questions(self, questions: SlotQuestions, cluster: &mut Cluster) {
        let SlotAdmin { mut writer, shared, .. } = cluster.slot_admin();
        slot_exchange::on_questions(&mut writer.cx, self.sender, questions, shared, self.env);
    }

    fn on_client_port(self, is_open: bool, cluster: &mut Cluster) {
        cluster.peers.nodes[self.sender].port_checks.on_report(is_open, self.env.now_ms);
    }

    fn on_slow_primary(self, cluster: &mut Cluster) {
        cluster.with_role(|role, cx| role.take_over_if_faster(self.sender, self.env, cx));
    }

    fn on_shared(self, message: super::shared::ItemMessage, cluster: &mut Cluster) {
        let Cluster { shared, peers, out, .. } = cluster;
        shared.on_message(self.header.sender, message, peers, out, self.env.now_ms);
    }

    /// This node's primary has voted, and asks its members to persist that. The confirmation waits
    /// until nodes.conf is on disk.
    fn on_save_vote(self, term: Term<NodeId>, record: SharedRecord, cluster: &mut Cluster) {
        if cluster.with_leaders(|leaders, cx| leaders.on_save_vote(self.sender, term, record, cx)) {
            cluster.store.hold(HeldMessage::Receipt { primary: self.header.sender, term });
        }
    }

    /// A member has persisted this primary's vote. The vote is sent once enough of them have.
    fn on_vote_saved(self, term: Term<NodeId>, cluster: &mut Cluster) {
        let from = self.header.sender;
        if let Some(vote) =
            cluster.with_leaders(|leaders, cx| leaders.on_vote_saved(from, term, cx))
        {
            cluster.messenger().send_vote(vote);
        }
    }

    /// Handles a vote request. A granted vote is held back until nodes.conf is on disk.
    fn on_ballot(self, candidacy: Candidacy, cluster: &mut Cluster) {
        let Arrival { sender, header, env } = self;
        let is_for_own_shard = candidacy.asks_survivors && candidacy.shard == cluster.me().shard;
        let claims = cluster.redis_rules().check_claims(header);
        let request = VoteRequest { sender, header, candidacy, claims };
        if let Some(vote) =
            cluster.with_leaders(|leaders, cx| leaders.vote(request, env.now_ms, cx))
        {
            cluster.store.hold(vote);
            if is_for_own_shard {
                cluster.role.end_candidacy();
            }
        }
    }
}
