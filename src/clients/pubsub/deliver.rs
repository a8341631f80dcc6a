//! Sends messages to subscribers. Each message is encoded once per protocol version and appended to
//! the output of each receiver. If a command of the receiver is running, the message follows its
//! reply. In EXEC, it follows all replies (Redis: pending_push_messages).
//!
//! All messages go through an [`Outbox`]. A message that reveals a change is *held* until that
//! change is committed (`persistence::durability`); a `turn` is the number of the event-loop
//! iteration that made it. Subscribers on the standalone port get all messages through *feeds*
//! ([`crate::feeds`]), even those that are published on their own node.

use base::glob;
use base::limits::{SHARED_OVERFLOW_BYTES_MIN, SHARED_PUSH_BYTES_MIN};
use base::resp::{Protocol, Reply, encode_push};
use base::slots::Slot;
use bytes::Bytes;
use storage::keyspace::events::KeyspaceEvent;
use storage::keyspace::journal::KeyChanges;

use super::{Name, Pubsub, SubscriptionKind, Topic};
use crate::client::{Blocked, ClientFlags};
use crate::{Client, Clients, ClientsEnv, Slots, WriteList};

/// A push message. It is encoded when the first receiver of each protocol version needs it.
#[derive(Debug)]
pub struct PushMessage<'a> {
    parts: &'a [&'a [u8]],
    encoded: [Option<Bytes>; 2],
}

impl<'a> PushMessage<'a> {
    /// Creates a push message from bulk strings. In RESP2 it is an array.
    pub fn new(parts: &'a [&'a [u8]]) -> Self {
        PushMessage { parts, encoded: [None, None] }
    }

    /// Creates a push message for one client, whose protocol version is known.
    pub fn encoded(bytes: Bytes) -> PushMessage<'static> {
        PushMessage { parts: &[], encoded: [Some(bytes.clone()), Some(bytes)] }
    }

    #[inline]
    fn bytes(&mut self, protocol: Protocol) -> &Bytes {
        let parts = self.parts;
        self.encoded[protocol as usize]
            .get_or_insert_with(|| Bytes::from(encode_push(protocol, parts)))
    }
}

/// A message and its channel.
#[derive(Clone, Copy)]
pub struct Publication<'a> {
    /// Whether the channel is a shard channel.
    pub sharded: bool,
    pub channel: &'a [u8],
    pub message: &'a [u8],
}

/// Keyspace events of this node.
#[derive(Clone, Copy)]
pub struct KeyspaceEvents<'a> {
    pub list: &'a [KeyspaceEvent],
    /// The events are held until the changes of this event-loop iteration are committed.
    pub turn: u64,
    /// Only a primary reports changes to the standalone ports, whose clients see all nodes.
    pub is_primary: bool,
}

/// Which subscribers get a message, and when.
#[derive(Clone, Copy, Default)]
struct Audience {
    /// Whether the message is for the standalone port rather than the regular one.
    is_standalone: bool,
    /// For a keyspace event: only users of this database get it.
    db: Option<usize>,
    /// The message is held until the changes of this event-loop iteration are committed.
    turn: u64,
}

/// The possible receivers of messages. This borrows only some fields of [`Clients`], so that the
/// subscriptions can be read at the same time.
struct Outbox<'a> {
    env: &'a ClientsEnv<'a>,
    slots: &'a mut Slots,
    write_list: &'a mut Vec<usize>,
    /// The messages are held until the changes of this event-loop iteration are committed. 0 means
    /// that they are not held.
    after_turn: u64,
    running: Option<&'a mut Client>,
    /// Tokens of the receivers whose output exceeds a limit.
    overfull: Vec<usize>,
}

impl Outbox<'_> {
    /// Sends a message to the clients with these tokens. Returns their number, including those that
    /// may not see the keyspace events of `event_db`.
    fn send_to_all(
        &mut self,
        receivers: &[u32],
        parts: &[&[u8]],
        event_db: Option<usize>,
    ) -> usize {
        let mut push = PushMessage::new(parts);
        for token in receivers.iter().map(|&token| token as usize) {
            if event_db.is_none_or(|db| self.may_use_db(token, db)) {
                self.send(token, &mut push);
            }
        }
        receivers.len()
    }

    fn may_use_db(&self, token: usize, db: usize) -> bool {
        let in_table = self.slots.get(token).and_then(Option::as_deref);
        in_table
            .or(self.running.as_deref())
            .is_some_and(|client| client.may_use_db(self.env.acl, db))
    }

    /// Appends a message to a client's output, or defers it if the client is running a command.
    #[inline]
    fn send(&mut self, token: usize, push: &mut PushMessage<'_>) {
        let Some(Some(client)) = self.slots.get_mut(token) else {
            // A client that is missing from the table is the running one.
            if let Some(client) = &mut self.running {
                client.defer_push(push);
            }
            return;
        };
        if !client.takes_pushes() {
            return;
        }
        if matches!(client.blocked, Some(Blocked::Script)) {
            client.defer_push(push);
            if client.exceeds_class_limit(self.env) {
                self.overfull.push(token);
            }
            return;
        }

        let bytes = push.bytes(client.reply.protocol);
        client.held_messages.add(self.after_turn, client.reply.output.pending());
        client.push(bytes);
        // The reply buffer alone never exceeds a limit.
        if client.reply.output.sealed_bytes() > 0 && client.exceeds_class_limit(self.env) {
            self.overfull.push(token);
        }

        if !client.is(ClientFlags::PENDING_WRITE | ClientFlags::PENDING_PUSH) {
            client.flags |= ClientFlags::PENDING_PUSH;
            self.write_list.push(token);
        }
    }
}

impl Client {
    /// Informs the client that the node has ended a subscription.
    fn push_subscription(&mut self, kind: &[u8], channel: &[u8], left: usize) {
        let mut reply = Reply { protocol: self.reply.protocol, ..Reply::default() };
        reply.subscription(kind, Some(channel), left);
        let encoded = Bytes::from(std::mem::take(reply.output.tail()));
        if matches!(self.blocked, Some(Blocked::Script)) {
            self.pushes.extend_from_slice(&encoded);
        } else if self.takes_pushes() {
            self.push(&encoded);
        }
    }

    /// Stores a push message until the running command of the client has replied.
    fn defer_push(&mut self, push: &mut PushMessage<'_>) {
        self.pushes.extend_from_slice(push.bytes(self.push_protocol()));
    }

    /// Appends a push message to the output, even after CLIENT REPLY OFF.
    #[inline]
    pub(crate) fn push(&mut self, encoded: &Bytes) {
        let output = &mut self.reply.output;
        output.ensure_tail();
        // A large message is shared between its receivers rather than copied. The threshold is
        // lower if it does not fit into the reply buffer.
        let (used, room) = output.tail_size();
        let fits = encoded.len() <= room - used;
        if encoded.len() >= SHARED_PUSH_BYTES_MIN
            || (!fits && encoded.len() >= SHARED_OVERFLOW_BYTES_MIN)
        {
            output.push_shared(encoded.clone());
        } else {
            output.append(encoded);
            self.output_peak = self.output_peak.max(output.tail().len());
        }
    }
}

impl Clients {
    /// The subscriptions of the client's port.
    pub(crate) fn pubsub_of(&self, client: &Client) -> &Pubsub {
        client.by_port(&self.pubsub, &self.sentinel_pubsub, &self.standalone_pubsub)
    }

    fn pubsub_mut(&mut self, client: &Client) -> &mut Pubsub {
        client.by_port(&mut self.pubsub, &mut self.sentinel_pubsub, &mut self.standalone_pubsub)
    }

    /// Returns the client's number of subscriptions, for the reply.
    pub fn subscribe(&mut self, client: &mut Client, kind: SubscriptionKind, name: &[u8]) -> usize {
        let is_new = self.pubsub_mut(client).subscribe(client.token, kind, name);
        if is_new && client.is_standalone() {
            self.interests.add(kind.into(), name);
        }
        self.count_subscriptions(client).in_replies(kind)
    }

    /// Returns the client's number of subscriptions, for the reply.
    pub fn unsubscribe(
        &mut self,
        client: &mut Client,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> usize {
        let existed = self.pubsub_mut(client).unsubscribe(client.token, kind, name);
        if existed && client.is_standalone() {
            self.interests.remove(kind.into(), name);
        }
        self.count_subscriptions(client).in_replies(kind)
    }

    /// Ends one subscription of this kind. Returns its name, and the same as `unsubscribe`.
    pub fn unsubscribe_any(
        &mut self,
        client: &mut Client,
        kind: SubscriptionKind,
    ) -> (Option<Name>, usize) {
        let name = self.pubsub_mut(client).unsubscribe_any(client.token, kind);
        if let Some(name) = &name
            && client.is_standalone()
        {
            self.interests.remove(kind.into(), name);
        }
        (name, self.count_subscriptions(client).in_replies(kind))
    }

    pub(crate) fn unsubscribe_all(&mut self, client: &mut Client) {
        if client.is(ClientFlags::PUBSUB) {
            for (kind, name) in self.standalone_pubsub.subscriptions(client.token) {
                self.interests.remove(kind.into(), name);
            }
            self.pubsub_mut(client).forget(client.token);
            self.count_subscriptions(client);
        }
    }

    /// Updates the flags and the memory of a client whose subscriptions have changed.
    fn count_subscriptions(&self, client: &mut Client) -> super::SubscriptionCounts {
        let counts = self.pubsub_of(client).counts(client.token);
        client.flags.set(ClientFlags::PUBSUB, counts.total() > 0);
        client.reply.is_subscriber = client.is(ClientFlags::PUBSUB);
        client.subscription_bytes = self.pubsub_of(client).client_bytes(client.token);
        counts
    }

    /// Ends all subscriptions to the channels of a slot that has moved to another node, and informs
    /// the clients (Redis: removeChannelsInSlot).
    pub fn drop_slot_channels(&mut self, env: &ClientsEnv<'_>, slot: Slot) {
        while let Some((channel, receivers)) = self.pubsub.drop_channel_of(slot) {
            for token in receivers.into_iter().map(|token| token as usize) {
                let Some(mut client) = self.take(token) else { continue };
                let left = self.count_subscriptions(&mut client).shard_channels;
                client.push_subscription(b"sunsubscribe", &channel, left);
                self.put_back(client);
                self.list_for_writing(token);
                self.check_output_limits(env, token);
                self.recount(env.config, token);
            }
        }
    }

    /// Sends a message to the regular port's subscribers of a channel and of matching patterns.
    /// Returns the number of receivers (Redis: pubsubPublishMessage). If the reply of the running
    /// client waits for the commit point, the message waits, too.
    pub fn publish(
        &mut self,
        env: &ClientsEnv<'_>,
        running: Option<&mut Client>,
        publication: Publication<'_>,
    ) -> usize {
        self.publish_to(Audience::default(), env, running, publication)
    }

    /// Like `publish`, for the standalone port. `db` is the database of a keyspace event.
    pub fn publish_to_standalone_port(
        &mut self,
        env: &ClientsEnv<'_>,
        publication: Publication<'_>,
        db: Option<usize>,
    ) {
        self.publish_to(Audience { is_standalone: true, db, turn: 0 }, env, None, publication);
    }

    /// Sends an event to the subscribers on `sentinel-port`. Its text depends on the receiver.
    pub fn publish_to_sentinel_port(
        &mut self,
        env: &ClientsEnv<'_>,
        channel: &[u8],
        message: impl Fn(&Client) -> String,
    ) {
        let pubsub = &self.sentinel_pubsub;
        let direct = pubsub.kinds[SubscriptionKind::Channel as usize].receivers(channel);
        let mut receivers: Vec<_> = direct.iter().map(|&token| (token, None)).collect();
        for topic in pubsub.matching(channel) {
            receivers
                .extend(topic.receivers.iter().map(|&token| (token, Some(topic.name.clone()))));
        }

        for (token, pattern) in receivers {
            let Some(text) = self.get(token as usize).map(&message) else { continue };
            let parts: &[&[u8]] = match &pattern {
                None => &[b"message", channel, text.as_bytes()],
                Some(pattern) => &[b"pmessage", pattern, channel, text.as_bytes()],
            };
            self.push_to(env, None, token as usize, &mut PushMessage::new(parts));
        }
    }

    fn publish_to(
        &mut self,
        audience: Audience,
        env: &ClientsEnv<'_>,
        running: Option<&mut Client>,
        Publication { sharded, channel, message }: Publication<'_>,
    ) -> usize {
        let (mut outbox, [regular, standalone]) = self.outbox(env, running);
        let pubsub = if audience.is_standalone { standalone } else { regular };
        outbox.after_turn = outbox.after_turn.max(audience.turn);

        let (kind, word): (_, &[u8]) = if sharded {
            (SubscriptionKind::Shard, b"smessage")
        } else {
            (SubscriptionKind::Channel, b"message")
        };
        let receivers = pubsub.kinds[kind as usize].receivers(channel);
        let mut count = outbox.send_to_all(receivers, &[word, channel, message], audience.db);

        // Patterns never match shard channels.
        let matching = || pubsub.matching(channel).take(if sharded { 0 } else { usize::MAX });
        for topic in matching() {
            let parts = [&b"pmessage"[..], &topic.name, channel, message];
            count += outbox.send_to_all(&topic.receivers, &parts, audience.db);
        }

        // Collect the receivers whose memory must be recounted for `maxmemory-clients`.
        let mut grown: Vec<u32> = Vec::new();
        if env.config.maxmemory_clients != 0 {
            grown.extend(receivers.iter().chain(matching().flat_map(|topic| &topic.receivers)));
        }
        let overfull = outbox.overfull;
        for token in overfull {
            self.check_output_limits(env, token);
        }
        for token in grown {
            self.recount(env.config, token as usize);
        }
        count
    }

    /// Sends the invalidation messages for `changes`, and the keyspace events. The running client
    /// gets the events first (Redis: `trackingHandlePendingKeyInvalidations`).
    pub fn announce_changes(
        &mut self,
        env: &ClientsEnv<'_>,
        mut running: Option<&mut Client>,
        changes: &KeyChanges,
        events: KeyspaceEvents<'_>,
    ) {
        let deferred = |running: &Option<&mut Client>| {
            running.as_ref().map_or(0, |client| client.pushes.len())
        };

        let before = deferred(&running);
        if self.tracking.is_in_use() {
            self.invalidate_modified(env, &mut running, changes, events.is_primary);
        }
        let invalidations = deferred(&running) - before;

        self.publish_events(env, running.as_deref_mut(), events);
        if let Some(client) = running {
            // Move the running client's invalidations behind its events.
            client.pushes[before..].rotate_left(invalidations);
        }
    }

    /// Sends each event to its channels (Redis: notifyKeyspaceEvent).
    fn publish_events(
        &mut self,
        env: &ClientsEnv<'_>,
        mut running: Option<&mut Client>,
        KeyspaceEvents { list, turn, is_primary }: KeyspaceEvents<'_>,
    ) {
        for event in list {
            let audience = Audience { is_standalone: false, db: Some(event.db), turn };
            event.messages(env.config.notify_keyspace_events, |channel, message| {
                let publication = Publication { sharded: false, channel, message };
                self.publish_to(audience, env, running.as_deref_mut(), publication);
                if is_primary {
                    self.feed_event(env, event.db, publication, turn);
                }
            });
        }
    }

    /// Sends a push message to one client.
    pub(crate) fn push_to(
        &mut self,
        env: &ClientsEnv<'_>,
        running: Option<&mut Client>,
        token: usize,
        push: &mut PushMessage<'_>,
    ) {
        let (mut outbox, _) = self.outbox(env, running);
        outbox.send(token, push);
        if !outbox.overfull.is_empty() {
            self.check_output_limits(env, token);
        }
        self.recount(env.config, token);
    }

    /// Splits `self` into the receivers, and the subscriptions of the regular and the standalone
    /// port. Messages wait for the same commit as the reply of the running client.
    fn outbox<'a>(
        &'a mut self,
        env: &'a ClientsEnv<'a>,
        running: Option<&'a mut Client>,
    ) -> (Outbox<'a>, [&'a Pubsub; 2]) {
        let outbox = Outbox {
            env,
            slots: &mut self.slots,
            write_list: &mut self.write_lists[WriteList::Pushes as usize],
            after_turn: running.as_ref().map_or(0, |client| client.waits_for_turn),
            running,
            overfull: Vec::new(),
        };
        (outbox, [&self.pubsub, &self.standalone_pubsub])
    }
}

impl Pubsub {
    /// Iterates over the patterns that match a channel.
    fn matching<'a>(&'a self, channel: &'a [u8]) -> impl Iterator<Item = &'a Topic> {
        let patterns = &self.kinds[SubscriptionKind::Pattern as usize];
        let matching = patterns.names.values().filter(move |name| glob::matches(name, channel));
        matching.filter_map(|name| patterns.by_name.get(name))
    }
}
