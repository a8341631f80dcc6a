//! What commands keep between two runs of their handler: the progress of those that work in slices
//! (`dispatch/paused.rs`), and the replies to those that have asked all shards
//! (`module/scatter_gather.rs`).

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};

use clients::ClientId;

/// The progress of all paused commands.
#[derive(Default)]
pub struct PausedCommands {
    pub(crate) progress: BTreeMap<ClientId, Box<dyn Any + Send>>,
    /// The clients that wait for their next slice, in round-robin order.
    pub(crate) queue: VecDeque<ClientId>,
}

impl PausedCommands {
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Removes the progress of a command that will not run again.
    pub fn forget(&mut self, client: ClientId) -> Option<Box<dyn Any + Send>> {
        let progress = self.progress.remove(&client)?;
        self.queue.retain(|&waiting| waiting != client);
        Some(progress)
    }
}

/// The encoded replies of all shards, for commands that have not run again yet.
#[derive(Default)]
pub struct Gathered {
    /// The replies, keyed by client ID.
    by_client: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The clients whose commands must run again, because all shards have replied. Oldest first.
    pub(crate) to_wake: VecDeque<ClientId>,
    /// The total size of the replies.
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
    pub(crate) fn has_work(&self) -> bool {
        !self.to_wake.is_empty()
    }
}
