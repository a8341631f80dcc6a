//! Tracks one client's forwarded requests (a *batch*) from arrival to reply. This module does no
//! I/O.
//!
//! Each request becomes one *sub-request* per slot or node that it involves. The sub-requests for
//! one node (the *upstream*) form a *per-node batch*, which follows a CLIENT FORWARD *header* on a
//! connection to that node (a *link*). The upstream either replies to a sub-request or sends a
//! *refusal*, which usually leads to a retry.
//!
//! A batch is sent in attempts. An attempt routes all unsent sub-requests using the same slot
//! table, and ends when each of its per-node batches has been answered or has failed. The next
//! attempt cannot start before that, so the sub-requests for a slot are never in flight on two
//! links at once.
//!
//! The steps of an attempt are [`Batch::route`], [`Batch::write_node_batch`] for each node,
//! [`Batch::on_reply`] for each reply, and [`Batch::end_attempt`]. The first two are in `send.rs`,
//! and the others in `receive.rs`.

mod receive;
mod send;

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use base::resp::OwnedArgs;
use base::slots::Slot;
use clients::fieldsets::Fieldsets;
use cluster::NodeIndex;
use scripting::digest::ScriptSha;

pub(super) use self::receive::ReplyEffect;
pub(super) use self::send::Routes;
use super::join::Join;
use super::wire::RoleIncarnation;

/// A finished batch keeps enough capacity for a pipeline of this many requests.
const KEPT_REQUESTS: usize = 16;
const KEPT_BYTES_PER_REQUEST: usize = 128;

/// The kind of requests in a batch. Only a `Pipeline` batch holds more than one request.
///
/// `Pipeline` and `Single` batches can share a link with other clients. All others get an
/// exclusive link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BatchMode {
    #[default]
    Pipeline,
    /// An ordinary request that no other may join.
    Single,
    /// A request that may take a long time.
    Slow,
    /// A blocking command such as BLPOP.
    Blocking,
    Watch,
    /// WAIT or WAITAOF. An upstream that cannot answer counts as having zero acknowledgements.
    Wait {
        is_on_disk: bool,
    },
    /// The EXEC of a client that watches keys.
    WatchedExec,
    /// A request addressed to nodes rather than keys. It gets only one attempt.
    Poll(PollRule),
    /// A fan-out that follows slot table changes until the replies cover each slot exactly once.
    AllSlots,
}

/// How a poll treats the nodes that do not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollRule {
    /// They are left out after [`super::ALL_NODES_WAIT_MS`].
    Brief,
    /// They are left out when their link fails, or the cluster bus suspects them.
    Patient,
    /// Like `Patient`, but they count as having replied with an error.
    Complete,
}

/// What the batch has to know about the command of a sub-request.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestTraits {
    /// Whether executing the request twice is harmless.
    pub is_repeatable: bool,
    /// Whether it may publish, and must thus run after all earlier requests that may.
    pub publishes: bool,
    /// Whether it has no keys, and must thus run after all earlier requests.
    pub is_keyless: bool,
    /// For a transaction: the number of replies that precede that of EXEC.
    pub queue_replies: usize,
}

/// The destination of a sub-request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Slot(Slot),
    /// The node that is importing the slot, after an ASK redirection.
    Asked(Slot, NodeIndex),
    Node(NodeIndex),
    /// The node that currently publishes for sharded databases ([`super::Proxy::publisher`]).
    Publisher,
    /// A primary, and the digest of its slots.
    Owner(NodeIndex, i64),
    /// A node that has executed one of the client's writes, and its [`RoleIncarnation`] at that
    /// time, which shows whether it has restarted or changed its role since.
    Written(NodeIndex, RoleIncarnation),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubRequestState {
    Unsent,
    /// Part of the current attempt's per-node batch for this node.
    Routed(NodeIndex),
    Answered,
}

/// A request to one node.
#[derive(Debug)]
struct SubRequest {
    target: Target,
    /// The location of the encoded request in `Batch::requests`.
    request: Range<usize>,
    traits: RequestTraits,
    state: SubRequestState,
    /// The reply, buffered until all earlier sub-requests have been answered.
    reply: BufferedReply,
}

/// A reply that waits for those to earlier sub-requests. In a pipeline that spans several nodes,
/// most replies do, so short ones share one allocation.
#[derive(Debug)]
enum BufferedReply {
    /// The location in `Batch::short_replies`.
    Short(Range<usize>),
    Owned(Vec<u8>),
}

impl BufferedReply {
    const EMPTY: BufferedReply = BufferedReply::Short(0..0);

    #[inline]
    fn bytes<'a>(&'a self, short_replies: &'a [u8]) -> &'a [u8] {
        match self {
            BufferedReply::Short(range) => &short_replies[range.clone()],
            BufferedReply::Owned(bytes) => bytes,
        }
    }

    #[inline]
    fn take<'a>(&mut self, short_replies: &'a [u8]) -> Cow<'a, [u8]> {
        match std::mem::replace(self, BufferedReply::EMPTY) {
            BufferedReply::Short(range) => Cow::Borrowed(&short_replies[range]),
            BufferedReply::Owned(bytes) => Cow::Owned(bytes),
        }
    }
}

/// A request as the client sent it. It gets one reply, joined from those of its sub-requests.
#[derive(Debug)]
struct ClientRequest {
    sub_requests: Range<usize>,
    join: Join,
    /// Whether the client wants no reply (CLIENT REPLY).
    is_muted: bool,
}

/// What an attempt has achieved, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    #[default]
    None,
    /// A refusal supplied information that changes the next attempt.
    Hint,
    Reply,
}

/// What to do after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    Done,
    /// The reply has been written, but the client's WATCH is no longer in effect.
    WatchLost,
    RetryNow,
    RetryLater,
    /// A request may have been executed, but its reply was lost.
    CloseClient,
}

/// The forwarded requests of one client that are awaiting replies.
#[derive(Debug, Default)]
pub struct Batch {
    pub mode: BatchMode,
    /// Whether the request must use the link on which the client watches keys.
    pub continues_watch: bool,
    /// The RESP encoding of all sub-requests.
    pub requests: Vec<u8>,
    /// The scripts that the requests refer to by SHA-1.
    pub scripts: BTreeSet<ScriptSha>,
    /// The names of the fieldsets that the requests use.
    pub fieldsets: BTreeSet<Box<[u8]>>,
    /// The commands with which a transaction, the only request of the batch, changes fieldsets.
    pub fieldset_changes: Vec<OwnedArgs>,
    /// Whether the upstream has run that transaction, rather than aborted it.
    has_changed_fieldsets: bool,
    /// Whether this is a search query. A query requires full slot coverage, and its replies use
    /// [`clients::Client::query_protocol`].
    pub is_query: bool,
    /// Whether the client caches the keys that these requests read (CLIENT TRACKING).
    pub is_cached: bool,
    /// Whether any request may read a key.
    pub has_reads: bool,
    /// Whether any request may publish.
    pub publishes: bool,
    /// Whether the client is disconnected after the replies of the current attempt.
    pub closes_client: bool,
    /// When a brief poll stops waiting.
    pub(super) deadline_ms: Option<u64>,
    /// The replies of a finished [`Join::Gather`].
    pub(super) gathered: Option<Vec<Vec<u8>>>,
    /// Set once an upstream has reported a missing script. Later headers include the sources.
    sends_scripts: bool,
    sub_requests: Vec<SubRequest>,
    /// The client requests that have not been replied to yet, oldest first.
    pending: VecDeque<ClientRequest>,
    /// The bytes of each [`BufferedReply::Short`].
    short_replies: Vec<u8>,
    /// The total size of the buffered replies.
    reply_bytes: usize,
    /// The number of unfinished per-node batches in the current attempt.
    node_batches: usize,
    /// The most that the current attempt has achieved so far.
    progress: Progress,
    /// The reason for the last refusal.
    error: Option<Box<[u8]>>,
    /// When the first attempt that produced no reply ended. Reset by any reply.
    stuck_since_ms: Option<u64>,
    /// Whether the last attempt has achieved nothing.
    has_failed_attempt: bool,
    /// The number of links that have broken during this batch.
    breaks: u8,
    /// Whether a sub-request that is not repeatable has been executed.
    has_written: bool,
    /// Whether a request's outcome cannot be reported, so that the client must be disconnected.
    is_in_doubt: bool,
}

/// The state of the sub-requests that one attempt has sent to one node.
#[derive(Debug)]
pub(super) struct NodeBatch {
    pub node: NodeIndex,
    /// The number of outstanding replies, including those to the header and the trailer.
    pub missing: usize,
    /// `None` until the reply to the header has arrived.
    pub role_incarnation: Option<RoleIncarnation>,
    /// An index into `Batch::sub_requests`. No earlier sub-request is awaiting this node's reply.
    next_sub_request: usize,
    /// Whether the last reply belongs to a trailer ([`super::wire`]).
    pub has_trailer: bool,
    /// Whether a request that may publish has run.
    pub has_published: bool,
    /// The number of replies so far to the MULTI and the queued commands of a transaction.
    queue_replies: usize,
    /// The first error among these replies.
    queue_error: Option<Box<[u8]>>,
}

/// Adding requests.
impl Batch {
    /// Returns true while any client request still lacks its reply.
    #[inline]
    pub fn is_open(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Adds a sub-request whose encoding is `requests[start..]`.
    #[inline]
    pub fn add_sub_request(&mut self, target: Target, start: usize, traits: RequestTraits) {
        self.publishes |= traits.publishes;
        self.sub_requests.push(SubRequest {
            target,
            request: start..self.requests.len(),
            traits,
            state: SubRequestState::Unsent,
            reply: BufferedReply::EMPTY,
        });
    }

    /// Groups the sub-requests added since the previous call into one client request.
    #[inline]
    pub fn add_client_request(&mut self, join: Join, is_muted: bool) {
        let start = self.pending.back().map_or(0, |previous| previous.sub_requests.end);
        let sub_requests = start..self.sub_requests.len();
        debug_assert_eq!(sub_requests.is_empty(), matches!(join, Join::Fixed(_)));
        debug_assert_eq!(self.node_batches, 0);
        self.pending.push_back(ClientRequest { sub_requests, join, is_muted });
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.requests.len() + self.sub_requests.len() * size_of::<SubRequest>() + self.reply_bytes
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Repeats on the client's fieldsets what its transaction has done to the upstream's copy.
    pub(super) fn apply_fieldset_changes(&self, fieldsets: &mut Fieldsets) {
        if self.has_changed_fieldsets {
            for request in &self.fieldset_changes {
                // The upstream has already replied with the same error.
                let _ = fieldsets.apply(request.args());
            }
        }
    }

    /// Resets the batch for reuse, keeping a bounded amount of capacity.
    pub(super) fn clear(&mut self) {
        let Batch { mut requests, mut short_replies, mut sub_requests, mut pending, .. } =
            std::mem::take(self);
        requests.clear();
        short_replies.clear();
        sub_requests.clear();
        pending.clear();

        requests.shrink_to(KEPT_REQUESTS * KEPT_BYTES_PER_REQUEST);
        short_replies.shrink_to(KEPT_REQUESTS * KEPT_BYTES_PER_REQUEST);
        sub_requests.shrink_to(KEPT_REQUESTS);
        pending.shrink_to(KEPT_REQUESTS);

        self.requests = requests;
        self.short_replies = short_replies;
        self.sub_requests = sub_requests;
        self.pending = pending;
    }
}

impl SubRequest {
    #[inline]
    fn is_routed_to(&self, node: NodeIndex) -> bool {
        self.state == SubRequestState::Routed(node)
    }

    #[inline]
    fn is_answered(&self) -> bool {
        self.state == SubRequestState::Answered
    }

    /// Sets the state and drops any ASK redirection, which is valid for one attempt only.
    fn end_attempt(&mut self, state: SubRequestState) {
        self.state = state;
        if let Target::Asked(slot, _) = self.target {
            self.target = Target::Slot(slot);
        }
    }
}
