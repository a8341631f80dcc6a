//! Fans a command out to all shards such that the replies cover each slot exactly once, even while
//! slots are migrating. The node that holds the client's connection is the *coordinator*.
//!
//! 1. On the coordinator ([`Context::is_coordinator`]), the handler calls [`Context::fan_out`]. The
//!    proxy sends the request to every primary, along with the slots that it expects the primary to
//!    serve. A primary that serves different slots refuses, and the proxy retries.
//! 2. On each primary ([`Context::is_shard`]), the same handler computes a partial result. It
//!    replies with [`Context::begin_part`] followed by one bulk string.
//! 3. The handler runs again on the coordinator, and merges the results that [`parts_of`] extracts.
//!
//! These steps are one *round*. Instead of replying to the client, the handler can start another
//! round, and tell the shards what it wants in a *message* ([`Context::shard_message`]). Each round
//! covers the slots exactly once, but slots can move and primaries can change between two rounds.
//!
//! A shard may keep a *cursor* for later rounds. The coordinator cannot free that with a round,
//! because its client may be gone. It therefore sends a [`cluster::CursorNotice`] on the bus: at
//! once for a cursor that it has finished with, and periodically for those that it still needs. A
//! shard frees a cursor that is not renewed, so a lost notice or a dead coordinator leaks nothing.

use std::collections::VecDeque;

use base::resp::{Args, Encoded, Error, Output, Reply};
use bytes::Bytes;
use cluster::NodeIndex;

use super::{Context, ModuleCore};
use crate::core::Core;
pub use crate::dispatch::proxy::single_shard_error;
use crate::dispatch::{Table, blocked, proxy};

/// The option that carries a message, after the client's arguments. A shard that cannot read the
/// message names this option in its error, as do the releases that do not know the option.
const MESSAGE_OPTION: &str = "_COORDINATOR";

/// Identifies a shard during a query, by the digest of its slots. It changes if a slot moves.
pub type SlotsDigest = i64;

/// How long one event-loop iteration may spend resuming commands, in microseconds.
const WAKE_SLICE_US: u64 = 2000;

/// Runs the commands whose shards have all replied, for at most one time slice.
pub(super) fn wake_clients(core: &mut Core, table: &'static Table) {
    let slice = base::io::budget::TimeSlice::begin(WAKE_SLICE_US);
    while let Some(client) = core.gathered.to_wake.pop_front() {
        core.laps.pause();
        blocked::wake(core, table, client);
        if slice.is_over() {
            break;
        }
    }
}

/// The error for a partial result that the coordinator cannot decode.
pub fn corrupt_shard_reply() -> Error {
    Error::err("A shard has sent results that this node cannot read")
}

/// The error for a message that a shard cannot decode, or does not expect.
pub fn unreadable_message() -> Error {
    Error::err(format_args!("This node cannot read the {MESSAGE_OPTION} option"))
}

/// Returns true if a shard has rejected the message, as happens during a rolling upgrade. It still
/// understands a fan-out without a message.
pub fn is_message_rejected(replies: &[Vec<u8>]) -> bool {
    let mut errors = replies.iter().filter_map(|reply| Encoded(reply).error());
    errors.any(|error| String::from_utf8_lossy(error).contains(MESSAGE_OPTION))
}

/// Returns the message at the end of a request, which has a command and an index name before it.
fn message_in(args: Args<'_>) -> Option<&[u8]> {
    let has_message = args.len() >= 4 && args.at(args.len() - 2) == MESSAGE_OPTION.as_bytes();
    if has_message { Some(args.at(args.len() - 1)) } else { None }
}

/// The size of the shards' replies that no command has taken yet, in bytes.
pub fn waiting_reply_bytes(core: &ModuleCore) -> usize {
    core.0.gathered.heap_bytes()
}

impl<'a> Context<'a> {
    /// Takes the replies of the shards, if the running command has asked for them.
    pub fn take_shard_replies(&mut self) -> Option<Vec<Vec<u8>>> {
        self.core.0.gathered.take(self.client.id)
    }

    /// Returns true if this request is part of a coordinator's fan-out.
    pub fn is_shard(&self) -> bool {
        self.shard_slots().is_some()
    }

    /// On a shard, returns the digest of the slots for which it answers.
    pub fn shard_slots(&self) -> Option<SlotsDigest> {
        self.client.link()?.slots
    }

    /// On a shard, returns the message of the coordinator, if it has sent one.
    pub fn shard_message(&self) -> Option<&'a [u8]> {
        if self.is_shard() { message_in(self.args) } else { None }
    }

    /// Returns the request as the client has sent it, without the message of the coordinator.
    pub fn client_args(&self) -> Args<'a> {
        match self.shard_message() {
            Some(_) => self.args.take(self.args.len() - 2),
            None => self.args,
        }
    }

    /// Returns true if this node must coordinate a fan-out of the request to all shards.
    pub fn is_coordinator(&self) -> bool {
        self.core.keyspace().slot_of_db(self.client.db).is_none() && !self.is_shard()
    }

    /// Sends the request to all shards and blocks the command until they have replied. The handler
    /// then runs again and gets the replies from [`Self::take_shard_replies`]. Fails in a
    /// transaction or a script, which cannot block.
    ///
    /// Only a command with a variable number of arguments can have a `message`.
    pub fn fan_out(&mut self, message: Option<&[u8]>) -> Result<(), Error> {
        if !self.may_block() {
            return Err(single_shard_error(self.command));
        }
        // The shards trust messages, so a client must not be able to supply one.
        if message_in(self.args).is_some() {
            return Err(Error::Syntax);
        }

        let ctx = &mut self.viewed(|core| core);
        match message {
            Some(message) => proxy::gather(ctx, &[MESSAGE_OPTION.as_bytes(), message]),
            None => proxy::gather(ctx, &[]),
        }
        Ok(())
    }

    /// Forwards the request to one node, whose reply goes to the client.
    pub fn forward_to(&mut self, node: NodeIndex) {
        proxy::forward_to(&mut self.viewed(|core| core), node);
    }

    /// Starts a shard's reply, which must be followed by its partial result. `fingerprint`
    /// identifies the index definition that the shard used.
    pub fn begin_part(&mut self, fingerprint: i64) {
        self.client.reply.array(2);
        self.client.reply.int(fingerprint);
    }
}

/// Returns the whole reply of a shard, as an alternative to [`Context::begin_part`] for a partial
/// result that was written in chunks. The chunks are not copied.
pub fn part_reply(fingerprint: i64, mut part: Output) -> Reply {
    let mut reply = Reply::default();
    reply.array(2);
    reply.int(fingerprint);
    reply.raw(format!("${}\r\n", part.pending()).as_bytes());
    reply.output.take_all(&mut part);
    reply.raw(b"\r\n");
    reply
}

/// Extracts the partial results from the replies of all shards.
///
/// # Errors
///
/// Fails with `missing` if no shard has the index, and with TRYAGAIN unless all shards used the
/// definition with this `fingerprint`, which is `None` if this node has no such index. Any other
/// error from a shard is passed on.
pub fn parts_of(
    replies: Vec<Vec<u8>>,
    fingerprint: Option<i64>,
    missing: Error,
) -> Result<VecDeque<Bytes>, Error> {
    let differs = || Error::Custom("TRYAGAIN The shards do not agree on the index yet".into());

    let errors: Vec<_> = replies
        .iter()
        .filter_map(|reply| Encoded(reply).error())
        .map(String::from_utf8_lossy)
        .collect();
    match errors.iter().find(|&error| *error != missing.to_string()) {
        Some(error) => return Err(Error::Custom(error.to_string().into())),
        None if errors.len() == replies.len() => return Err(missing),
        None if !errors.is_empty() => return Err(differs()),
        None => {}
    }

    let part = |reply: Bytes| {
        let mut elements = Encoded(&reply).elements();
        let shard_fingerprint =
            elements.next().and_then(Encoded::integer).ok_or_else(corrupt_shard_reply)?;
        let part = elements.next().and_then(Encoded::string).ok_or_else(corrupt_shard_reply)?;
        if Some(shard_fingerprint) == fingerprint {
            Ok(reply.slice_ref(part))
        } else {
            Err(differs())
        }
    };
    replies.into_iter().map(Bytes::from).map(part).collect()
}
