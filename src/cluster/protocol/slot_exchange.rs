//! What nodes tell each other about slots: the slot map, and the questions between primaries.
//!
//! The *slot map* is the versioned record of which shard owns each slot (`consensus::slot_map`).
//! Heartbeats carry its digest, and nodes whose digests differ exchange their maps. Primaries send
//! each other *questions* to find the newest copy of a slot (*ownership recovery*), or to get
//! permission to delete their own.

use std::collections::BTreeMap;

use base::rng::Rng;
use consensus::slot_map::{
    QuestionsByShard, ShardEnd, SlotGossip, SlotMapContext, SlotQuestion, Slots,
};

use crate::protocol::leaders::RecordFingerprints;
use crate::protocol::messenger::send_to_primary;
use crate::protocol::ownership::SlotContext;
use crate::protocol::shared::SharedItems;
use crate::protocol::slot_states::{to_set, to_slots};
use crate::protocol::wire::message::{BusMessage, SlotAnswers, SlotQuestions};
use crate::protocol::{Env, LinkId, NodeFlags, NodeIndex, PossibleLoss, ShardId, Todo};

/// How many times a node sends its whole map between two cron runs, at most. After many
/// simultaneous failovers, most heartbeats carry a different digest.
const MAPS_PER_TICK_MAX: usize = 4;
/// A map with scattered slots counts as one extra map for every this many ranges.
const RANGES_PER_MAP: usize = 256;
/// A question that has gone unanswered for this long is also relayed through a third node.
const RELAY_MS: u64 = 200;
/// A handshake usually completes within this time.
const HANDSHAKE_MS: u64 = 1000;

/// Renews the allowance for sending maps, and shortens a pause of the announcements.
pub(super) fn on_tick(cx: &mut SlotContext) {
    cx.ownership.sent_maps = cx.ownership.sent_maps.saturating_sub(MAPS_PER_TICK_MAX);
    cx.ownership.quiet_ticks = cx.ownership.quiet_ticks.saturating_sub(1);
}

/// Handles the digest in a heartbeat, by sending this node's map if the two differ.
pub(super) fn on_map_digest(cx: &mut SlotContext, sender: NodeIndex, digest: u64) {
    cx.peers.nodes[sender].map_digest = Some(digest);
    cx.refresh_leaders();

    let own = cx.slot_states.map_digest();
    if digest != own && cx.ownership.sent_maps < MAPS_PER_TICK_MAX {
        cx.ownership.sent_maps += 1 + cx.slot_states.map_len() / RANGES_PER_MAP;
        send_map(cx, sender, true);
    }
}

/// Handles the digest of a node that knows this one but is unknown here, as happens after
/// FORGET, LEAVE or an incomplete handshake. That node still redirects clients, so it must keep
/// track of the owners, as in Redis.
///
/// A handshake that is still in progress needs no map, and all unknown nodes together get at
/// most one map between two cron runs.
pub(super) fn on_digest_of_unknown_node(
    cx: &mut SlotContext,
    link: LinkId,
    digest: u64,
    now_ms: u64,
) {
    let created_ms = cx.peers.links().get(link).map_or(now_ms, |link| link.created_ms);
    if now_ms.saturating_sub(created_ms) > HANDSHAKE_MS
        && cx.ownership.sent_maps == 0
        && digest != cx.slot_states.map_digest()
    {
        cx.ownership.sent_maps += 1 + cx.slot_states.map_len() / RANGES_PER_MAP;
        let message = cx.slot_states.map_message(false, cx.leaders, cx.nodes());
        cx.peers.send([link], cx.peers.packet_of(&message));
    }
}

fn send_map(cx: &mut SlotContext, to: NodeIndex, wants_reply: bool) {
    let message = cx.slot_states.map_message(wants_reply, cx.leaders, cx.nodes());
    cx.peers.send_message(to, &message);
}

/// Sends this node's new versions to all nodes. Only `Cluster::before_sleep` may do that,
/// because it also requests the save of nodes.conf that must precede the packets. A version can
/// be committed at other times too, for example during a busy script, when nothing is saved.
pub(super) fn announce_versions(cx: &mut SlotContext) {
    let slots = std::mem::take(&mut cx.ownership.unannounced);
    if slots.is_empty() {
        return;
    }

    let map = cx.slot_states.shared_map(&slots, cx.leaders, cx.nodes());
    let ended = BTreeMap::new();
    let packet = cx.peers.packet_of(&BusMessage::Map { map, ended, wants_reply: false });
    cx.peers.send(cx.peers.links_to(|node| node.has_slot_map()), packet);
    if cx.leaders.is_mixed() {
        cx.out.mark(Todo::ANNOUNCE);
    }
}

/// Merges a peer's map. If `wants_reply` is set and the two maps still differ, sends this
/// node's map back.
pub(super) fn on_map(
    cx: &mut SlotContext,
    from: NodeIndex,
    map: &SlotGossip<ShardId>,
    ended: &BTreeMap<ShardId, ShardEnd>,
    wants_reply: bool,
) {
    cx.change_slots(|states| states.on_gossip(map));
    learn_ends(cx, ended);
    if wants_reply && cx.slot_states.shared_map(&Slots::all(), cx.leaders, &cx.peers.nodes) != *map
    {
        send_map(cx, from, false);
    }
}

/// Sends each shard's questions to its primary.
pub(super) fn send_questions(
    cx: &mut SlotContext,
    questions: QuestionsByShard<ShardId>,
    rng: &mut Rng,
    env: Env,
) {
    for (to, questions) in questions {
        let Some(primary) = cx.leaders.primary(to) else { continue };
        if !cx.nodes()[primary].is_heard() || cx.nodes()[primary].is(NodeFlags::FAILING) {
            cx.change_slots(|states| states.note_unheard(to, env.now_ms));
        }

        let copies =
            to_set(&questions.body.select(|question| matches!(question, SlotQuestion::Release(_))));
        let has_keys = copies.iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
        let asked = SlotQuestions { shard: cx.me().shard, questions, has_keys, relay_to: None };

        // The link between the two primaries may be down, so each retry also goes through a
        // randomly chosen third node.
        if cx.slot_states.unanswered_ms(to, env.now_ms) >= RELAY_MS
            && let Some(third) = cx.peers.nodes.random(rng)
        {
            let relayed = SlotQuestions { relay_to: Some(to), ..asked.clone() };
            cx.peers.send_message(third, &BusMessage::Questions(relayed));
        }
        cx.peers.send_message(primary, &BusMessage::Questions(asked));
    }
}

/// Asks the owners to offer the importing slots that SETSLOT NODE is waiting for.
pub(super) fn send_transfer_requests(cx: &mut SlotContext, rng: &mut Rng, env: Env) {
    if cx.routing.slots().importing().len() > 0 {
        let requests =
            cx.with_slot_map(env, |states, facts| states.poll_transfer_requests(env.now_ms, facts));
        send_questions(cx, requests, rng, env);
    }
}

/// Answers another shard's questions, or forwards them if this node is only the relay.
pub(super) fn on_questions(
    cx: &mut SlotContext,
    from: NodeIndex,
    mut asked: SlotQuestions,
    shared: &SharedItems,
    env: Env,
) {
    if let Some(to) = asked.relay_to.take() {
        send_to_primary(to, &BusMessage::Questions(asked), cx.leaders, cx.peers);
        return;
    }
    let SlotQuestions { shard, mut questions, has_keys, .. } = asked;
    if shard == cx.me().shard {
        cx.change_slots(|states| states.on_gossip(&questions.gossip));
        return;
    }

    // If recovery has timed out on the asking shard, that shard may have the only copy. Whether
    // to delete it is up to an operator.
    if has_keys {
        let releases =
            questions.body.select(|question| matches!(question, SlotQuestion::Release(_)));
        let withheld = releases.within(&to_slots(&PossibleLoss::slots_to_keep(shard, shared)));
        questions.body = questions.body.within(&withheld.complement());
    }

    // While nodes.conf cannot be saved, a restart could make this node forget its accept. It
    // then must not release any keys, so it answers as if it had no lease.
    let is_saved = !cx.store.has_failed() || !has_keys;
    let answers = cx.with_slot_map(env, |states, facts| {
        let facts = SlotMapContext { has_lease: facts.has_lease && is_saved, ..*facts };
        states.on_questions(shard, questions, has_keys, &facts)
    });

    // A primary that is not a voter yet may become one by accepting a slot, so it gets this
    // node's vote records first (rule 1 of `leaders/records.rs`).
    let asker = cx.leaders.primary(shard);
    let is_voter = asker.is_some_and(|asker| cx.electorate().is_voter(asker));
    let answers = SlotAnswers {
        shard: cx.me().shard,
        answers,
        ended: cx.slot_states.known_ends(),
        records: if is_voter {
            Vec::new()
        } else {
            cx.leaders.records_for(&RecordFingerprints::default())
        },
        is_loading: !cx.ownership.is_loaded,
        relay_to: (asker != Some(from)).then_some(shard),
    };
    cx.peers.send_message(from, &BusMessage::Answers(answers));
    cx.out.mark(Todo::SLOTS);
}

/// Passes another shard's answers to the slot map, or forwards them if this node is only the
/// relay.
pub(super) fn on_answers(cx: &mut SlotContext, mut answered: SlotAnswers, now_ms: u64) {
    if let Some(to) = answered.relay_to.take()
        && (to != cx.me().shard || cx.me().is_replica())
    {
        send_to_primary(to, &BusMessage::Answers(answered), cx.leaders, cx.peers);
        return;
    }

    let SlotAnswers { shard, answers, ended, records, is_loading, .. } = answered;
    cx.learn_records(records);
    cx.change_slots(|states| states.on_answers(shard, &answers, is_loading, now_ms));
    learn_ends(cx, &ended);
    cx.out.mark(Todo::SLOTS);
}

/// Merges the ended shards reported by a peer, except those in which this node still knows a
/// node.
fn learn_ends(cx: &mut SlotContext, ended: &BTreeMap<ShardId, ShardEnd>) {
    let mut ended = ended.clone();
    ended.retain(|&shard, _| cx.leaders.any_node(shard).is_none());
    cx.change_slots(|states| states.learn_ends(&ended));
}
