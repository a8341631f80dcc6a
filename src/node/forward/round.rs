//! The forwarded requests of one client, from their arrival to their replies. No I/O.
//!
//! A round runs in attempts. An attempt routes all unsent parts with one slot table, and ends when
//! each of its sections is answered or has failed. Only then does the next attempt begin. So the
//! parts for one slot are never on two links.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use base::limits::{REPLY_CHUNK_BYTES, SLOTS};
use base::resp::{Encoded, Error, Reply, write_command};
use base::rng::Rng;
use base::slots::Slot;
use cluster::{Cluster, NodeIndex};
use scripting::digest::Name;

use super::join::Join;
use super::wire::{self, Header, Options, Refusal, Tenure};
use super::{Env, UNREAD_BYTES_MAX, is_reachable};
use crate::clients::Client;
use crate::clients::client::ClientFlags;

/// Longer requests get a link of their own, so that no limit of the owner hits other clients.
const SHARED_BYTES_MAX: usize = 256 * 1024;
/// A client is closed after so many broken links in one round, because its request may be the
/// cause.
const BREAKS_MAX: u8 = 4;
/// An ended round keeps room for a pipeline of this length.
const KEPT_REQUESTS: usize = 16;

/// What kind of requests a round has. Only a pipeline has more than one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Pipeline,
    /// A request that must follow all earlier ones, whatever their slots are.
    Single,
    /// A request that may take long, and so gets a link of its own. So do the next four.
    Slow,
    /// BLPOP and its like.
    Blocking,
    Watch,
    /// WAIT or WAITAOF. An owner that cannot answer has no copies.
    Wait {
        is_on_disk: bool,
    },
    /// A request about nodes, and not about keys. A node that cannot answer is left out.
    Poll,
    /// This number of queued commands, and EXEC.
    Transaction(usize),
    /// The parts follow the slot table, until the replies cover each slot exactly once.
    AllSlots,
}

/// Where a part goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Slot(Slot),
    /// The node that imports the slot.
    Asked(Slot, NodeIndex),
    Node(NodeIndex),
    /// A primary, and the [`wire::digest`] of its slots.
    Owner(NodeIndex, i64),
    /// A node that has run a write of the client.
    Written(NodeIndex, Tenure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unsent,
    /// In the section for this node.
    Routed(NodeIndex),
    Answered,
}

/// A request to one node.
#[derive(Debug)]
struct Part {
    target: Target,
    /// The place in `Round::requests`.
    request: Range<usize>,
    /// Whether a second run would do no harm.
    is_repeatable: bool,
    state: State,
    /// The reply, while it waits for those of earlier parts.
    reply: Vec<u8>,
}

/// A request of the client.
#[derive(Debug)]
struct Call {
    parts: Range<usize>,
    join: Join,
    /// Whether the client wants no reply (CLIENT REPLY).
    is_muted: bool,
}

/// What an attempt has achieved, in rising order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    #[default]
    None,
    /// The next attempt will differ.
    Hint,
    Reply,
}

/// What follows an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Done,
    /// The reply is written, but the watched keys are no longer watched.
    WatchLost,
    RetryNow,
    RetryLater,
    /// A request may have run, and its reply is lost.
    CloseClient,
}

#[derive(Debug, Default)]
pub struct Round {
    pub mode: Mode,
    /// Whether the request must use the link on which the client watches keys.
    pub continues_watch: bool,
    /// The encoded requests of all parts.
    pub requests: Vec<u8>,
    /// The scripts that the requests name by their hashes.
    pub scripts: BTreeSet<Name>,
    /// A query needs all slots, and its replies follow [`Client::query_protocol`].
    pub is_query: bool,
    /// The replies of a [`Join::Gather`] that has ended.
    pub(super) gathered: Option<Vec<Vec<u8>>>,
    sends_scripts: bool,
    parts: Vec<Part>,
    /// The calls without a reply.
    calls: VecDeque<Call>,
    reply_bytes: usize,
    /// The number of sections of the running attempt that have not ended.
    sections: usize,
    progress: Progress,
    /// The reason of the last refusal, or the first error of a queued command.
    error: Option<Box<[u8]>>,
    /// The end of the first attempt since the last reply.
    stuck_since_ms: Option<u64>,
    breaks: u8,
    has_written: bool,
    is_in_doubt: bool,
}

/// The parts of one attempt for one node, after they were sent.
#[derive(Debug)]
pub(super) struct Section {
    pub node: NodeIndex,
    /// The number of missing replies. The header has one, too.
    pub missing: usize,
    /// `None` until the reply to the header has arrived.
    pub tenure: Option<Tenure>,
    /// No earlier part awaits a reply.
    next_part: usize,
}

/// Adding requests.
impl Round {
    #[inline]
    pub fn is_open(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Adds a part whose request is `requests[start..]`.
    #[inline]
    pub fn add_part(&mut self, target: Target, start: usize, is_repeatable: bool) {
        let request = start..self.requests.len();
        let (state, reply) = (State::Unsent, Vec::new());
        self.parts.push(Part { target, request, is_repeatable, state, reply });
    }

    /// Makes one call of the parts since the last call.
    #[inline]
    pub fn add_call(&mut self, join: Join, is_muted: bool) {
        let parts = self.calls.back().map_or(0, |call| call.parts.end)..self.parts.len();
        debug_assert!(!parts.is_empty() && self.sections == 0);
        self.calls.push_back(Call { parts, join, is_muted });
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.requests.len() + self.parts.len() * size_of::<Part>() + self.reply_bytes
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    pub(super) fn clear(&mut self) {
        let Round { mut requests, mut parts, mut calls, .. } = std::mem::take(self);
        requests.clear();
        parts.clear();
        calls.clear();
        requests.shrink_to(KEPT_REQUESTS * 128);
        parts.shrink_to(KEPT_REQUESTS);
        calls.shrink_to(KEPT_REQUESTS);
        (self.requests, self.parts, self.calls) = (requests, parts, calls);
    }
}

/// Sending.
impl Round {
    /// Begins an attempt, and adds the node of each section to the empty list `nodes`. `watcher` is
    /// the node on which the client watches keys.
    pub(super) fn route(
        &mut self,
        cluster: &Cluster,
        watcher: Option<NodeIndex>,
        nodes: &mut Vec<NodeIndex>,
    ) {
        assert_eq!(self.sections, 0, "one attempt runs at a time");
        if self.mode == Mode::AllSlots && !self.ask_all_owners(cluster) {
            return;
        }
        // ASKING applies to one request. The later ones for that slot must not overtake it.
        let asked = self.parts.iter().position(|part| matches!(part.target, Target::Asked(..)));
        let parts = match asked {
            Some(at) => at..at + 1,
            // Further replies could only wait behind that of the first call.
            None if self.reply_bytes > UNREAD_BYTES_MAX => self.calls[0].parts.clone(),
            None => 0..self.parts.len(),
        };
        for part in self.parts[parts].iter_mut().filter(|part| part.state == State::Unsent) {
            let node = match part.target {
                _ if self.continues_watch => watcher,
                Target::Slot(slot) => cluster.slots().owner(slot),
                Target::Asked(_, node)
                | Target::Node(node)
                | Target::Owner(node, _)
                | Target::Written(node, _) => Some(node),
            };
            match node {
                Some(node) if nodes.contains(&node) => part.state = State::Routed(node),
                Some(node) if is_reachable(cluster, node) => {
                    nodes.push(node);
                    part.state = State::Routed(node);
                }
                _ => part.end_attempt(State::Unsent),
            }
        }
        self.sections = nodes.len();
    }

    /// Makes a part for each primary. A reply stays valid as long as its node has the same slots.
    /// Returns false if some primaries cannot be asked.
    fn ask_all_owners(&mut self, cluster: &Cluster) -> bool {
        let slots = |node| cluster.slots().owned_by(node).filter(|slots| !slots.is_empty());
        let owners = cluster.nodes().iter().filter_map(|(node, _)| Some((node, slots(node)?)));
        let owners: Vec<_> = owners.collect();
        let needs_all = self.is_query || cluster.settings().require_full_coverage;
        let lacks_slots = needs_all && cluster.slots().assigned() < SLOTS;
        if lacks_slots || owners.is_empty() || !owners.iter().all(|it| is_reachable(cluster, it.0))
        {
            return false;
        }
        let is_repeatable = self.parts[0].is_repeatable;
        let targets = owners.iter().map(|&(node, slots)| Target::Owner(node, wire::digest(slots)));
        let targets: Vec<Target> = targets.collect();
        self.parts.retain(|part| targets.contains(&part.target));
        for target in targets {
            if !self.parts.iter().any(|part| part.target == target) {
                self.add_part(target, 0, is_repeatable);
            }
        }
        self.calls[0].parts = 0..self.parts.len();
        self.reply_bytes = self.parts.iter().map(|part| part.reply.len()).sum();
        true
    }

    pub(super) fn needs_own_link(&self) -> bool {
        let may_share = matches!(self.mode, Mode::Pipeline | Mode::Single | Mode::Transaction(_));
        !may_share || self.requests.len() > SHARED_BYTES_MAX || self.breaks > 1
    }

    /// Appends the header and the parts for `node`.
    pub(super) fn write_section(
        &mut self,
        node: NodeIndex,
        client: &Client,
        env: &Env<'_>,
        out: &mut Vec<u8>,
    ) -> Section {
        let is_routed = |part: &Part| part.state == State::Routed(node);
        let next_part = self.parts.iter().position(is_routed).expect("a section has a part");
        self.header(self.parts[next_part].target, client, env).write(out);
        let mut missing = 1;
        for part in self.parts[next_part..].iter().filter(|part| is_routed(part)) {
            out.extend_from_slice(&self.requests[part.request.clone()]);
            missing += 1;
        }
        if let Mode::Transaction(commands) = self.mode {
            missing += commands;
            self.error = None;
        }
        Section { node, missing, tenure: None, next_part }
    }

    fn header<'a>(&self, first: Target, client: &'a Client, env: &Env<'a>) -> Header<'a> {
        let mut options = Options::empty();
        options.set(Options::ASKING, matches!(first, Target::Asked(..)));
        options.set(Options::MULTI, matches!(self.mode, Mode::Transaction(_)));
        options.set(Options::NOTOUCH, client.is(ClientFlags::NO_TOUCH));
        options.set(Options::WATCHING, self.continues_watch);
        options.set(Options::UNSHARDED, env.sharding.is_unsharded(client.db));
        let texts = self.scripts.iter().filter_map(|name| Some(&*env.scripts.script(name)?.text));
        Header {
            user: client.user_name(env.acl),
            db: client.db,
            protocol: if self.is_query { client.query_protocol() } else { client.reply.protocol },
            address: &client.peer,
            options,
            slots: if let Target::Owner(_, digest) = first { Some(digest) } else { None },
            // A refusal would end the watch.
            scripts: (self.sends_scripts || self.continues_watch).then(|| texts.collect()),
        }
    }
}

impl Part {
    /// ASK counts for one attempt.
    fn end_attempt(&mut self, state: State) {
        self.state = state;
        if let Target::Asked(slot, _) = self.target {
            self.target = Target::Slot(slot);
        }
    }
}

/// Receiving.
impl Round {
    /// Takes the next reply of a section, after `section.missing` was lowered. Returns whether a
    /// write has run.
    #[inline]
    pub(super) fn on_reply(
        &mut self,
        section: &mut Section,
        reply: Cow<'_, [u8]>,
        cluster: &Cluster,
        out: &mut Reply,
    ) -> bool {
        let routed = State::Routed(section.node);
        let later = self.parts[section.next_part..].iter().position(|part| part.state == routed);
        // The rest of a refused transaction has no part.
        let Some(later) = later else { return false };
        let index = section.next_part + later;
        section.next_part = index;
        if let Some(refusal) = Refusal::parse(&reply) {
            self.on_refusal(index, refusal, cluster);
            return false;
        }
        let reply = match (self.mode, self.parts[index].target) {
            (Mode::Transaction(_), _) if section.missing > 0 => {
                self.error = self.error.take().or_else(|| Encoded(&reply).error().map(Box::from));
                return false;
            }
            // The entry has replied QUEUED to a command that the owner has refused.
            (Mode::Transaction(_), _) => self.error.as_deref().map_or(reply, aborted),
            (Mode::Wait { is_on_disk }, Target::Written(_, tenure))
                if section.tenure != Some(tenure) =>
            {
                no_copies(is_on_disk).into()
            }
            _ => reply,
        };
        self.answer(index, reply, out);
        self.has_written |= !self.parts[index].is_repeatable;
        !self.parts[index].is_repeatable
    }

    #[inline]
    fn answer(&mut self, index: usize, reply: Cow<'_, [u8]>, out: &mut Reply) {
        self.parts[index].end_attempt(State::Answered);
        if self.mode != Mode::AllSlots {
            self.progress = Progress::Reply;
        }
        match self.calls.front() {
            Some(Call { parts, join: Join::Whole, is_muted }) if parts.start == index => {
                pass_on(reply, *is_muted, out);
                self.calls.pop_front();
            }
            _ => {
                self.reply_bytes += reply.len();
                self.parts[index].reply = reply.into_owned();
            }
        }
    }

    #[cold]
    fn on_refusal(&mut self, index: usize, refusal: Refusal<'_>, cluster: &Cluster) {
        let part = &mut self.parts[index];
        let target = part.target;
        part.end_attempt(State::Unsent);
        let mut progress = Progress::None;
        match refusal {
            Refusal::Elsewhere(error) => self.error = Some(error.into()),
            Refusal::Ask(id) => {
                if let (Target::Slot(slot), Some(node)) = (target, cluster.nodes().find_node(id)) {
                    (part.target, progress) = (Target::Asked(slot, node), Progress::Hint);
                }
            }
            Refusal::Waited(request) => {
                part.request = self.requests.len()..self.requests.len() + request.len();
                self.requests.extend_from_slice(request);
                progress = Progress::Reply;
            }
            Refusal::Script if !self.sends_scripts => {
                (self.sends_scripts, progress) = (true, Progress::Hint);
            }
            Refusal::Script | Refusal::Behind => {}
            Refusal::Overflow => self.is_in_doubt = true,
        }
        self.progress = self.progress.max(progress);
    }

    /// Notes that the parts for `node` that have no reply may have run (rule 1).
    pub(super) fn on_broken_link(&mut self, node: NodeIndex) {
        let mut unanswered = self.parts.iter().filter(|part| part.state == State::Routed(node));
        self.breaks = self.breaks.saturating_add(1);
        self.is_in_doubt |= unanswered.any(|part| !part.is_repeatable);
        // A blocking read may have waited on this link for hours.
        self.stuck_since_ms = None;
        self.take_back(node);
    }

    /// Marks the unanswered parts for `node` as unsent. The next attempt sends them again.
    pub(super) fn take_back(&mut self, node: NodeIndex) {
        let unanswered = self.parts.iter_mut().filter(|part| part.state == State::Routed(node));
        unanswered.for_each(|part| part.end_attempt(State::Unsent));
    }

    /// Sets the error that the client gets if no further attempt succeeds.
    pub(super) fn note_error(&mut self, error: &str) {
        self.error = Some(error.as_bytes().into());
    }

    /// Answers the parts for a node that does not accept links from this one.
    pub(super) fn deny(&mut self, node: NodeIndex, error: &str, out: &mut Reply) {
        self.answer_all(State::Routed(node), format!("-{error}\r\n").as_bytes(), out);
    }

    fn answer_all(&mut self, state: State, reply: &[u8], out: &mut Reply) {
        for index in 0..self.parts.len() {
            if self.parts[index].state == state {
                self.answer(index, reply.into(), out);
            }
        }
    }

    /// Returns whether the attempt has ended.
    pub(super) fn end_section(&mut self) -> bool {
        self.sections -= 1;
        self.sections == 0
    }

    /// Ends an attempt, and writes the replies that are complete.
    pub(super) fn end_attempt(&mut self, env: &Env<'_>, rng: &mut Rng, out: &mut Reply) -> Next {
        self.continue_scan();
        self.deliver(rng, out);
        if !self.is_open() {
            return Next::Done;
        }
        let progress = std::mem::take(&mut self.progress);
        let since_ms = self.stuck_since_ms.unwrap_or(env.now_ms);
        self.stuck_since_ms = (progress != Progress::Reply).then_some(since_ms);
        let stuck_ms =
            self.stuck_since_ms.map_or(0, |since_ms| env.now_ms.saturating_sub(since_ms));
        let has_time = stuck_ms < 2 * env.cluster.settings().node_timeout_ms;
        let mut reply = Reply { protocol: out.protocol, ..Reply::default() };
        match self.mode {
            _ if self.is_in_doubt => return Next::CloseClient,
            Mode::Watch if self.continues_watch => reply.ok(),
            _ if self.continues_watch => reply.null_array(),
            Mode::Wait { is_on_disk } => reply.raw(no_copies(is_on_disk)),
            Mode::Poll if self.parts.iter().any(|part| part.state == State::Answered) => {
                self.parts.retain(|part| part.state == State::Answered);
                self.calls[0].parts = 0..self.parts.len();
            }
            Mode::Poll => self.write_error(&mut reply),
            _ if self.breaks >= BREAKS_MAX => return Next::CloseClient,
            _ if has_time && progress == Progress::None => return Next::RetryLater,
            _ if has_time => return Next::RetryNow,
            _ => self.write_error(&mut reply),
        }
        self.answer_all(State::Unsent, reply.output.tail(), out);
        self.deliver(rng, out);
        if self.continues_watch { Next::WatchLost } else { Next::Done }
    }

    fn write_error(&self, reply: &mut Reply) {
        let unreached = Error::SlotNotServed.to_string();
        let error = self.error.as_deref().unwrap_or(unreached.as_bytes());
        let is_partial = self.mode == Mode::AllSlots && self.has_written;
        let prefix = if is_partial { "ERR Only some shards have run the command: " } else { "" };
        reply.error_line(&[prefix.as_bytes(), error].concat());
    }

    fn continue_scan(&mut self) {
        if let Some(Call { join: Join::Scan(scan), parts, .. }) = self.calls.front_mut()
            && let Some(last) = self.parts.last()
            && let Some((slot, cursor)) = scan.next(Encoded(&last.reply))
            && matches!(last.target, Target::Slot(before) if before < slot)
        {
            let start = self.requests.len();
            let mut args: Vec<&[u8]> = scan.request.args().iter_from(0).collect();
            args[1] = cursor;
            write_command(&mut self.requests, args.into_iter());
            parts.end += 1;
            self.add_part(Target::Slot(slot), start, true);
        }
    }

    /// Writes the replies of the first calls, up to a call with an unanswered part.
    fn deliver(&mut self, rng: &mut Rng, out: &mut Reply) {
        while let Some(call) = self.calls.front()
            && let parts = &mut self.parts[call.parts.clone()]
            && parts.iter().all(|part| part.state == State::Answered)
        {
            self.reply_bytes -= parts.iter().map(|part| part.reply.len()).sum::<usize>();
            let mut take = parts.iter_mut().map(|part| std::mem::take(&mut part.reply));
            let reply = match &call.join {
                Join::Whole => take.next().expect("a call has a part"),
                Join::Gather => {
                    self.gathered = Some(take.collect());
                    Vec::new()
                }
                join => {
                    let replies: Vec<Vec<u8>> = take.collect();
                    let replies: Vec<_> = replies.iter().map(|it| Encoded(it)).collect();
                    let mut joined = Reply { protocol: out.protocol, ..Reply::default() };
                    join.write(&replies, rng, &mut joined);
                    std::mem::take(joined.output.tail())
                }
            };
            pass_on(reply.into(), call.is_muted, out);
            self.calls.pop_front();
        }
    }
}

#[inline]
fn pass_on(reply: Cow<'_, [u8]>, is_muted: bool, out: &mut Reply) {
    match reply {
        _ if is_muted => {}
        Cow::Owned(mut long) if long.len() > REPLY_CHUNK_BYTES => {
            long.shrink_to_fit();
            out.output.push_shared(long.into());
        }
        short => out.output.append(&short),
    }
}

fn aborted<'a>(cause: &[u8]) -> Cow<'a, [u8]> {
    [b"-EXECABORT Transaction discarded because of: ", cause, b"\r\n"].concat().into()
}

fn no_copies(is_on_disk: bool) -> &'static [u8] {
    if is_on_disk { b"*2\r\n:0\r\n:0\r\n" } else { b":0\r\n" }
}
