//! Work that command handlers defer to the event loop, which owns the connections, files and
//! threads. Tasks run in order, right after the request. A task that replies sends the reply to
//! `client`; `None` means that a transaction has already replied.

use base::resp::OwnedArgs;
use clients::ClientId;
use config::ConfigChange;
use persistence::replication::PsyncRequest;

use super::{Core, ShutdownOptions};

/// One piece of deferred work, queued by [`Core::defer`].
#[derive(Debug)]
pub enum Task {
    /// Closes a client immediately. Replies that were not sent yet are lost.
    Close(ClientId),
    /// Lets a connection fail if its peer's host stops acknowledging packets for this long.
    SetDeliveryTimeout(ClientId, std::time::Duration),
    /// Frees the unused buffers of all clients, because memory is short.
    FreeEmptyBuffers,
    /// Applies changed directives and replies OK. If this fails, reverts the change and replies
    /// with the error.
    Reconfigure {
        client: Option<ClientId>,
        change: ConfigChange,
        /// Whether the default user gets the password of `requirepass` if the change succeeds. This
        /// step comes last, because the old passwords cannot be restored from the configuration.
        sets_password: bool,
    },
    /// Makes this node a replica after it has aborted a script. With `drops_data`, the keyspace has
    /// changes that are missing from the log, so the node needs a full sync.
    FollowSuccessor { drops_data: bool },
    /// Cancels a shutdown that has not ended the node yet (SHUTDOWN ABORT).
    AbortShutdown,
    /// Ends the process (SHUTDOWN), or replies with an error.
    Shutdown { client: ClientId, how: ShutdownOptions },
    /// Replaces the process with a new one (DEBUG RESTART, DEBUG CRASH-AND-RECOVER). There is only
    /// a reply if this fails.
    Restart {
        client: ClientId,
        /// Whether to run a normal shutdown first.
        graceful: bool,
        delay_ms: u64,
    },
    /// Accesses invalid memory to test the crash report (DEBUG SEGFAULT).
    Segfault { client: ClientId, args: OwnedArgs },
    /// Runs the requests that CLIENT PAUSE has delayed.
    Unpaused,
    /// Fails the blocked write commands, such as BLPOP, because the node has become a standby.
    UnblockWriters,
    /// Processes the requests that a client sent while it was blocked.
    Unblocked(ClientId),
    /// Writes nodes.conf to disk, then replies (CLUSTER SAVECONFIG).
    SaveClusterConfig { client: Option<ClientId> },
    /// Starts an AOF rewrite, then replies (BGREWRITEAOF).
    RewriteAof { client: ClientId },
    /// Removes all data and loads the AOF, then replies (DEBUG LOADAOF).
    LoadAof { client: ClientId },
    /// Saves all keys, then replies (SAVE).
    Save { client: ClientId },
    /// Starts to save all keys in the background, then replies (BGSAVE).
    BackgroundSave { client: ClientId },
    /// Ends the background save without a file (BGSAVE CANCEL).
    CancelSave,
    /// Makes the background save or rewrite fail (DEBUG STOP-SAVING).
    StopSaving,
    /// After FLUSHALL: stops a snapshot that is being written, and saves the empty data set if
    /// there are save points.
    AllFlushed,
    /// Saves all keys and loads them again (DEBUG RELOAD), then replies.
    Reload { client: Option<ClientId>, how: Reload },
    /// Changes the connections after [`super::Core::follow`] (REPLICAOF).
    ChangeRole {
        /// Whether this node was a replica before.
        was_replica: bool,
    },
    /// Writes the no-op entry with which a newly elected primary begins its term, as in Raft.
    /// Follows `ChangeRole` if the node was a replica.
    BeginTerm,
    /// Ends a failover (FAILOVER ABORT).
    AbortFailover,
    /// Makes a client a replica, and sends it a snapshot and all changes (SYNC, PSYNC).
    Sync {
        client: ClientId,
        /// The position from which a client of PSYNC can continue.
        request: Option<PsyncRequest>,
    },
}

/// The options of DEBUG RELOAD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reload {
    /// Whether keys from the file replace existing keys.
    pub merge: bool,
    /// Whether existing keys stay during the load.
    pub noflush: bool,
    /// Whether the existing file is loaded, without saving first.
    pub nosave: bool,
}

impl Core {
    /// Queues a task, which the event loop runs right after the current request.
    pub fn defer(&mut self, task: Task) {
        self.tasks.push(task);
    }

    #[inline]
    pub fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Takes the queued tasks, oldest first.
    pub fn take_tasks(&mut self) -> Vec<Task> {
        std::mem::take(&mut self.tasks)
    }
}
