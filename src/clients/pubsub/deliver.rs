//! Sends messages to subscribers. Each message is encoded once per protocol version and appended to
//! the output of each receiver. If a command of the receiver is running, the message follows its
//! reply. In EXEC, it follows all replies (Redis: pending_push_messages).

use bytes::Bytes;

use super::{Kind, Pubsub, Topics};
use crate::base::glob;
use crate::base::limits::{SHARED_OVERFLOW_BYTES_MIN, SHARED_PUSH_BYTES_MIN};
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::{Client, Clients, is_over_limit};
use crate::config::OutputLimits;
use crate::core::Core;
use crate::keyspace::Slot;
use crate::keyspace::events::{Event, EventClass};
use crate::resp::{Protocol, Reply, encode_push};

/// A push message. It is encoded when the first receiver of each protocol version needs it.
#[derive(Debug)]
pub struct Push<'a> {
    parts: &'a [&'a [u8]],
    encoded: [Option<Bytes>; 2],
}

impl<'a> Push<'a> {
    /// Creates a push message from bulk strings. In RESP2 it is an array.
    pub fn new(parts: &'a [&'a [u8]]) -> Self {
        Push { parts, encoded: [None, None] }
    }

    /// Creates a push message that is already encoded for RESP2 and RESP3. If one of them is empty,
    /// clients with this protocol version get no message.
    pub fn encoded(resp2: Bytes, resp3: Bytes) -> Push<'static> {
        Push { parts: &[], encoded: [Some(resp2), Some(resp3)] }
    }

    #[inline]
    fn bytes(&mut self, protocol: Protocol) -> &Bytes {
        let parts = self.parts;
        self.encoded[protocol as usize]
            .get_or_insert_with(|| Bytes::from(encode_push(protocol, parts)))
    }
}

/// The possible receivers of messages. This borrows only some fields of the core, so that the
/// subscriptions can be read at the same time.
struct Outbox<'a> {
    clients: &'a mut Clients,
    limits: &'a OutputLimits,
    now_seconds: u64,
    /// The messages wait until the changes of this turn are safe. 0 means no wait.
    after_turn: u64,
    /// The client whose command runs. This client is not in `clients`.
    running: Option<&'a mut Client>,
    /// Tokens of the receivers whose output exceeds a limit.
    overfull: Vec<usize>,
}

impl Outbox<'_> {
    #[inline]
    fn send(&mut self, token: usize, push: &mut Push<'_>) {
        let Some(client) = self.clients.get_mut(token) else {
            if let Some(client) = &mut self.running {
                client.hold_push(push);
            }
            return;
        };
        if matches!(client.blocked, Some(Blocked::Script)) {
            return client.hold_push(push);
        }
        if !client.takes_pushes() {
            return;
        }
        let bytes = push.bytes(client.reply.protocol);
        client.held_messages.add(self.after_turn, client.reply.output.pending());
        client.push(bytes);
        // The reply buffer alone never exceeds a limit.
        let looked_at = client.reply.output.sealed_bytes() > 0;
        if looked_at && is_over_limit(client, self.limits, self.now_seconds) {
            self.overfull.push(token);
        }
        if !client.is(ClientFlags::PENDING_WRITE | ClientFlags::PENDING_PUSH) {
            client.flags |= ClientFlags::PENDING_PUSH;
            self.clients.pending_pushes.push(token);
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
    fn hold_push(&mut self, push: &mut Push<'_>) {
        self.pushes.extend_from_slice(push.bytes(self.push_protocol()));
    }

    /// Appends a push message to the output, even after CLIENT REPLY OFF.
    #[inline]
    fn push(&mut self, encoded: &Bytes) {
        let output = &mut self.reply.output;
        output.ensure_tail();
        let (used, room) = output.tail_size();
        let fits = encoded.len() <= room - used;
        if encoded.len() >= SHARED_PUSH_BYTES_MIN
            || !fits && encoded.len() >= SHARED_OVERFLOW_BYTES_MIN
        {
            output.push_shared(encoded.clone());
        } else {
            output.append(encoded);
            self.output_peak = self.output_peak.max(output.tail().len());
        }
    }
}

impl Core {
    /// Returns the possible receivers of messages, and the subscriptions. `running` is the client
    /// whose command runs.
    fn outbox<'a>(&'a mut self, running: Option<&'a mut Client>) -> (Outbox<'a>, &'a Pubsub) {
        let outbox = Outbox {
            clients: &mut self.clients,
            limits: &self.config.client_output_buffer_limit,
            now_seconds: self.now.seconds(),
            after_turn: running.as_ref().map_or(0, |client| client.waits_for_turn),
            running,
            overfull: Vec::new(),
        };
        (outbox, &self.pubsub)
    }

    /// Sends a message to the subscribers of a channel and of matching patterns. Returns the number
    /// of receivers (Redis: pubsubPublishMessage). If the reply of the running client waits until
    /// its changes are safe, the message waits, too.
    pub fn publish(
        &mut self,
        running: Option<&mut Client>,
        sharded: bool,
        channel: &[u8],
        message: &[u8],
    ) -> usize {
        self.publish_after(0, running, sharded, (channel, message))
    }

    /// Does the same as [`Core::publish`], but the message also waits until the changes of `turn`
    /// are safe.
    fn publish_after(
        &mut self,
        turn: u64,
        running: Option<&mut Client>,
        sharded: bool,
        (channel, message): (&[u8], &[u8]),
    ) -> usize {
        let (mut outbox, pubsub) = self.outbox(running);
        outbox.after_turn = outbox.after_turn.max(turn);
        let [channels, patterns, shard_channels] = &pubsub.kinds;
        let count = if sharded {
            let parts = [&b"smessage"[..], channel, message];
            send_to_all(&mut outbox, shard_channels.receivers(channel), &parts)
        } else {
            let parts = [&b"message"[..], channel, message];
            send_to_all(&mut outbox, channels.receivers(channel), &parts)
                + send_to_matching(&mut outbox, patterns, channel, message)
        };
        let overfull = outbox.overfull;
        self.after_publishing(sharded, channel, &overfull);
        count
    }

    /// Publishes keyspace events. Each event is sent to a channel for the key and to a channel for
    /// the event name (Redis: notifyKeyspaceEvent).
    #[cold]
    pub fn publish_events(&mut self, mut running: Option<&mut Client>) {
        let events = self.keyspace.take_events();
        if self.pubsub.len(Kind::Channel) + self.pubsub.len(Kind::Pattern) == 0 {
            return;
        }
        let turn = self.held.turn_for_message();
        let channels = self.config.notify_keyspace_events;
        let mut channel = Vec::new();
        for Event { name, db, key } in &events {
            let (name, mut digits) = (name.as_bytes(), itoa::Buffer::new());
            let db = digits.format(*db).as_bytes();
            if channels.contains(EventClass::KEYSPACE) {
                write_channel(&mut channel, [b"__keyspace@", db, b"__:", key]);
                self.publish_after(turn, running.as_deref_mut(), false, (&channel, name));
            }
            if channels.contains(EventClass::KEYEVENT) {
                write_channel(&mut channel, [b"__keyevent@", db, b"__:", name]);
                self.publish_after(turn, running.as_deref_mut(), false, (&channel, key));
            }
        }
    }

    fn after_publishing(&mut self, sharded: bool, channel: &[u8], overfull: &[usize]) {
        overfull.iter().for_each(|&token| self.check_output_limits(token));
        if self.config.maxmemory_clients == 0 {
            return;
        }
        let [channels, patterns, shard_channels] = &self.pubsub.kinds;
        let named = if sharded { shard_channels } else { channels };
        let mut tokens = named.receivers(channel).to_vec();
        if !sharded {
            tokens.extend(matching(patterns, channel).flat_map(|topic| &topic.receivers));
        }
        tokens.iter().for_each(|&token| self.recount_client(token as usize));
    }

    /// Sends a push message to one client. If a command of this client is running, the message
    /// follows the reply.
    pub fn push_to(&mut self, running: Option<&mut Client>, token: usize, push: &mut Push<'_>) {
        let (mut outbox, _) = self.outbox(running);
        outbox.send(token, push);
        if !outbox.overfull.is_empty() {
            self.check_output_limits(token);
        }
        self.recount_client(token);
    }

    /// Updates the flags and the memory of a client whose subscriptions have changed.
    pub fn subscriptions_changed(&self, client: &mut Client) {
        let counts = self.pubsub.counts(client.token);
        client.flags.set(ClientFlags::PUBSUB, counts.total() > 0);
        client.reply.is_subscriber = client.is(ClientFlags::PUBSUB);
        client.subscription_bytes = self.pubsub.client_bytes(client.token);
    }

    /// Ends all subscriptions of a client without informing the client.
    pub fn forget_subscriptions(&mut self, client: &mut Client) {
        if client.is(ClientFlags::PUBSUB) {
            self.pubsub.forget(client.token);
            self.subscriptions_changed(client);
        }
    }

    /// Ends all subscriptions to the channels of a slot that has moved to another node, and informs
    /// the clients (Redis: removeChannelsInSlot).
    pub fn drop_slot_channels(&mut self, slot: Slot) {
        while let Some((channel, receivers)) = self.pubsub.drop_channel_of(slot) {
            for token in receivers {
                let token = token as usize;
                let left = self.pubsub.counts(token).shard_channels;
                let Some(mut client) = self.clients.take(token) else { continue };
                client.push_subscription(b"sunsubscribe", &channel, left);
                self.subscriptions_changed(&mut client);
                self.clients.put_back(client);
                self.list_for_writing(token);
                self.check_output_limits(token);
                self.recount_client(token);
            }
        }
    }
}

fn write_channel(channel: &mut Vec<u8>, parts: [&[u8]; 4]) {
    channel.clear();
    parts.iter().for_each(|part| channel.extend_from_slice(part));
}

fn send_to_all(outbox: &mut Outbox<'_>, receivers: &[u32], parts: &[&[u8]]) -> usize {
    let mut push = Push::new(parts);
    receivers.iter().for_each(|&token| outbox.send(token as usize, &mut push));
    receivers.len()
}

fn matching<'a>(patterns: &'a Topics, channel: &'a [u8]) -> impl Iterator<Item = &'a super::Topic> {
    let all = patterns.all.iter().map(|(_, topic)| topic);
    all.filter(move |topic| glob::matches(&topic.name, channel))
}

fn send_to_matching(
    outbox: &mut Outbox<'_>,
    patterns: &Topics,
    channel: &[u8],
    message: &[u8],
) -> usize {
    let mut count = 0;
    for topic in matching(patterns, channel) {
        let parts = [&b"pmessage"[..], &topic.name, channel, message];
        count += send_to_all(outbox, &topic.receivers, &parts);
    }
    count
}
