//! Runs a command on all shards, so that the replies cover each slot exactly once, even while slots
//! move. The node with the client's connection is called the entry.
//!
//! 1. On the entry ([`Context::is_entry`]), the handler calls [`Context::ask_shards`]. The proxy
//!    sends the request to every primary, together with the slots that it expects there. A primary
//!    that serves other slots refuses, and the proxy tries again.
//! 2. On each primary ([`Context::is_shard`]), the same handler computes its part. It replies with
//!    [`Context::begin_part`] and one bulk string.
//! 3. The handler runs again on the entry, and merges the parts that [`parts_of`] extracts.

use std::collections::{BTreeMap, VecDeque};

use base::resp::{Encoded, Error};
use bytes::Bytes;

use crate::clients::ClientId;
use crate::core::Core;
use crate::dispatch::{Context, Table, blocked, one_server};

/// The encoded replies of all shards, for commands that have not run again yet.
#[derive(Default)]
pub struct Gathered {
    by_client: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The clients whose commands must run again, because all shards have replied. Oldest first.
    to_wake: VecDeque<ClientId>,
    bytes: usize,
}

impl Gathered {
    pub(crate) fn add(&mut self, client: ClientId, replies: Vec<Vec<u8>>) {
        self.bytes += replies.iter().map(Vec::len).sum::<usize>();
        let earlier = self.by_client.insert(client.0, replies);
        assert!(earlier.is_none(), "a handler takes the replies that it has asked for");
        self.to_wake.push_back(client);
    }

    /// Takes the replies for the running command of `client`, if it has asked the shards.
    pub fn take(&mut self, client: ClientId) -> Option<Vec<Vec<u8>>> {
        let replies = self.by_client.remove(&client.0)?;
        self.bytes -= replies.iter().map(Vec::len).sum::<usize>();
        Some(replies)
    }

    /// The size of all stored replies, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.to_wake.is_empty()
    }
}

/// How long one turn may run commands whose replies have arrived, in microseconds.
const WAKE_SLICE_US: u64 = 2000;

pub(super) fn wake_clients(core: &mut Core, table: &'static Table) {
    let slice = base::io::budget::Slice::begin(WAKE_SLICE_US);
    while let Some(client) = core.gathered.to_wake.pop_front() {
        core.laps.pause();
        blocked::wake(core, table, client);
        if slice.is_over() {
            break;
        }
    }
}

/// The error for a part that the entry cannot decode.
pub fn damaged_part() -> Error {
    Error::err("A shard has sent results that this node cannot read")
}

impl Context<'_> {
    /// Whether an entry has sent the request to all shards.
    pub fn is_shard(&self) -> bool {
        self.client.link.as_ref().is_some_and(|link| link.slots.is_some())
    }

    /// Whether this node must send the request to all shards.
    pub fn is_entry(&self) -> bool {
        self.core.keyspace.slot_of_db(self.client.db).is_none() && !self.is_shard()
    }

    /// Lets the command run again when all shards have replied. The handler then
    /// finds the replies with [`Gathered::take`]. Fails in a transaction or a script, which cannot
    /// wait.
    pub fn ask_shards(&mut self) -> Result<(), Error> {
        if !self.may_block() {
            return Err(one_server::sees_one_shard(self.command));
        }
        one_server::gather(self);
        Ok(())
    }

    /// Begins the reply of a shard. Its part must follow.
    pub fn begin_part(&mut self, fingerprint: i64) {
        self.client.reply.array(2);
        self.client.reply.int(fingerprint);
    }
}

/// Takes the parts out of the replies of all shards. Each shard must have the definition with this
/// fingerprint, which is `None` if this node has none. `missing` is the error for a missing index.
pub fn parts_of(
    replies: Vec<Vec<u8>>,
    fingerprint: Option<i64>,
    missing: Error,
) -> Result<VecDeque<Bytes>, Error> {
    let differs = || Error::Custom("TRYAGAIN The shards do not agree on the index yet".into());
    let errors: Vec<_> =
        replies.iter().filter_map(|it| Encoded(it).error()).map(String::from_utf8_lossy).collect();
    match errors.iter().find(|&error| *error != missing.to_string()) {
        Some(error) => return Err(Error::Custom(error.to_string().into())),
        None if errors.len() == replies.len() => return Err(missing),
        None if !errors.is_empty() => return Err(differs()),
        None => {}
    }
    let part = |reply: Bytes| {
        let mut elements = Encoded(&reply).elements();
        let theirs = elements.next().and_then(Encoded::integer).ok_or_else(damaged_part)?;
        let part = elements.next().and_then(Encoded::string).ok_or_else(damaged_part)?;
        if Some(theirs) == fingerprint { Ok(reply.slice_ref(part)) } else { Err(differs()) }
    };
    replies.into_iter().map(Bytes::from).map(part).collect()
}
