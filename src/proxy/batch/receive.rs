//! The second half of an attempt: matching replies to sub-requests, relaying them in order, and
//! deciding whether to retry the rest.

use std::borrow::Cow;

use base::limits::REPLY_CHUNK_BYTES;
use base::resp::{Encoded, Error, Reply, write_command};
use base::rng::Rng;
use cluster::{Cluster, NodeIndex};

use super::{
    AttemptOutcome, Batch, BatchMode, BufferedReply, ClientRequest, NodeBatch, PollRule, Progress,
    SubRequest, SubRequestState, Target,
};
use crate::outages::{Outages, patience_ms};
use crate::wire::Refusal;
use crate::{Join, ProxyEnv};

/// A client is disconnected after this many links have broken during one batch, because its request
/// may be what breaks them.
const BREAKS_MAX: u8 = 4;
/// The limits of one [`BufferedReply::Short`], and of all of them in a batch.
const SHORT_REPLY_BYTES_MAX: usize = 256;
const SHORT_REPLIES_BYTES_MAX: usize = 64 * 1024;
/// Retries for less than this are normal while slots move or a primary hands over.
const STUCK_MS: u64 = 1000;

/// What a reply has revealed about its sub-request.
pub(crate) enum ReplyEffect {
    None,
    /// The upstream cannot serve the target now.
    Refused(Target),
    Answered {
        target: Target,
        is_write: bool,
    },
}

impl Batch {
    /// Handles the next reply of a per-node batch.
    #[inline]
    pub(crate) fn on_reply(
        &mut self,
        node_batch: &mut NodeBatch,
        reply: Cow<'_, [u8]>,
        cluster: &Cluster,
        out: &mut Reply,
    ) -> ReplyEffect {
        let remaining = &self.sub_requests[node_batch.next_sub_request..];
        let distance = remaining.iter().position(|sub| sub.is_routed_to(node_batch.node));
        // Each command of a refused transaction gets a refusal, so they outnumber the sub-requests.
        let Some(distance) = distance else { return ReplyEffect::None };
        let index = node_batch.next_sub_request + distance;
        node_batch.next_sub_request = index;

        let SubRequest { target, traits, .. } = self.sub_requests[index];
        if let Some(refusal) = Refusal::parse(&reply) {
            self.on_refusal(index, refusal, cluster);
            let is_unserved = matches!(refusal, Refusal::Elsewhere(_));
            return if is_unserved { ReplyEffect::Refused(target) } else { ReplyEffect::None };
        }

        if node_batch.queue_replies < traits.queue_replies {
            node_batch.queue_replies += 1;
            if node_batch.queue_error.is_none() {
                node_batch.queue_error = Encoded(&reply).error().map(Box::from);
            }
            return ReplyEffect::None;
        }
        node_batch.queue_replies = 0;

        // EXEC has aborted if the upstream rejected a command to which the proxy node had already
        // replied QUEUED. The client needs the reason.
        let reply = node_batch.queue_error.take().as_deref().map_or(reply, aborted);
        let reply = match (self.mode, target) {
            // The node has restarted or changed its role since the write, which may be lost.
            (BatchMode::Wait { is_on_disk }, Target::Written(_, role_incarnation))
                if node_batch.role_incarnation != Some(role_incarnation) =>
            {
                zero_acks(is_on_disk).into()
            }
            _ => reply,
        };

        if !self.fieldset_changes.is_empty() {
            self.has_changed_fieldsets = Encoded(&reply).elements().next().is_some();
        }

        self.answer(index, reply, out);
        self.has_written |= !traits.is_repeatable;
        node_batch.has_published |= traits.publishes;
        ReplyEffect::Answered { target, is_write: !traits.is_repeatable }
    }

    /// Records the reply to a sub-request. It goes straight to the client if it is next in order
    /// and needs no joining, and is buffered otherwise.
    #[inline]
    fn answer(&mut self, index: usize, reply: Cow<'_, [u8]>, out: &mut Reply) {
        self.sub_requests[index].end_attempt(SubRequestState::Answered);
        if self.mode != BatchMode::AllSlots {
            self.progress = Progress::Reply;
        }

        while let Some(&ClientRequest { join: Join::Fixed(fixed), is_muted, .. }) =
            self.pending.front()
        {
            pass_on(fixed.into(), is_muted, out);
            self.pending.pop_front();
        }
        match self.pending.front() {
            Some(ClientRequest { sub_requests, join: Join::Whole, is_muted })
                if sub_requests.start == index =>
            {
                pass_on(reply, *is_muted, out);
                self.pending.pop_front();
            }
            _ => {
                self.reply_bytes += reply.len();
                self.sub_requests[index].reply = self.buffer(reply);
            }
        }
    }

    #[inline]
    fn buffer(&mut self, reply: Cow<'_, [u8]>) -> BufferedReply {
        let start = self.short_replies.len();
        if reply.len() > SHORT_REPLY_BYTES_MAX || start > SHORT_REPLIES_BYTES_MAX {
            return BufferedReply::Owned(reply.into_owned());
        }
        self.short_replies.extend_from_slice(&reply);
        BufferedReply::Short(start..self.short_replies.len())
    }

    /// Marks a refused sub-request as unsent, and applies what the refusal says about the retry.
    #[cold]
    fn on_refusal(&mut self, index: usize, refusal: Refusal<'_>, cluster: &Cluster) {
        let sub_request = &mut self.sub_requests[index];
        let target = sub_request.target;
        sub_request.end_attempt(SubRequestState::Unsent);

        let mut progress = Progress::None;
        match refusal {
            Refusal::Elsewhere(error) => self.error = Some(error.into()),
            Refusal::Ask(id) => {
                if let (Target::Slot(slot), Some(node)) = (target, cluster.nodes().find_node(id)) {
                    sub_request.target = Target::Asked(slot, node);
                    progress = Progress::Hint;
                }
            }
            Refusal::Waited(request) => {
                sub_request.request = self.requests.len()..self.requests.len() + request.len();
                self.requests.extend_from_slice(request);
                progress = Progress::Reply;
            }
            Refusal::Script if !self.sends_scripts => {
                self.sends_scripts = true;
                progress = Progress::Hint;
            }
            Refusal::Script | Refusal::Behind => {}
            Refusal::Overflow => self.is_in_doubt = true,
        }
        self.progress = self.progress.max(progress);
    }

    /// Handles a broken link. The unanswered sub-requests for `node` may have been executed, so
    /// they are retried only if all of them are repeatable (rule 1 in [`crate`]).
    pub(crate) fn on_broken_link(&mut self, node: NodeIndex) {
        let mut unanswered = self.sub_requests.iter().filter(|sub| sub.is_routed_to(node));
        self.breaks = self.breaks.saturating_add(1);
        self.is_in_doubt |= unanswered.any(|sub| !sub.traits.is_repeatable);

        // Restart the retry period, because a blocking read may have waited on this link for hours.
        self.stuck_since_ms = None;
        self.take_back(node);
    }

    /// Marks the unanswered sub-requests for `node` as unsent, so the next attempt resends them.
    pub(crate) fn take_back(&mut self, node: NodeIndex) {
        for sub_request in &mut self.sub_requests {
            if sub_request.is_routed_to(node) {
                sub_request.end_attempt(SubRequestState::Unsent);
            }
        }
    }

    /// Whether the attempts have produced no reply for unusually long.
    pub(crate) fn is_stuck(&self, now_ms: u64) -> bool {
        self.stuck_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= STUCK_MS)
    }

    /// Whether the last attempt has failed, rather than been cut short or redirected.
    pub(crate) fn is_retrying(&self) -> bool {
        self.has_failed_attempt
    }

    /// Sets the error that the client gets if no further attempt succeeds.
    pub(crate) fn note_error(&mut self, error: &str) {
        self.error = Some(error.as_bytes().into());
    }

    /// Fails the sub-requests for `node` with `error`, because it rejects links from this node.
    pub(crate) fn deny(&mut self, node: NodeIndex, error: &str, out: &mut Reply) {
        self.answer_all(SubRequestState::Routed(node), format!("-{error}\r\n").as_bytes(), out);
    }

    /// Uses `reply` as the reply to every sub-request that is in `state`.
    fn answer_all(&mut self, state: SubRequestState, reply: &[u8], out: &mut Reply) {
        for index in 0..self.sub_requests.len() {
            if self.sub_requests[index].state == state {
                self.answer(index, reply.into(), out);
            }
        }
    }

    /// Marks one per-node batch as finished. Returns true if it was the last of the attempt.
    pub(crate) fn end_node_batch(&mut self) -> bool {
        self.node_batches -= 1;
        self.node_batches == 0
    }

    /// Ends an attempt: writes the replies that are complete and decides what to do about the rest.
    pub(crate) fn end_attempt(
        &mut self,
        env: &ProxyEnv<'_>,
        outages: &Outages,
        rng: &mut Rng,
        out: &mut Reply,
    ) -> AttemptOutcome {
        self.continue_scan();
        self.deliver(rng, out);
        if !self.is_open() {
            return AttemptOutcome::Done;
        }

        let progress = std::mem::take(&mut self.progress);
        let since_ms = self.stuck_since_ms.unwrap_or(env.now_ms);
        self.stuck_since_ms = if progress == Progress::Reply { None } else { Some(since_ms) };
        let stuck_ms =
            self.stuck_since_ms.map_or(0, |since_ms| env.now_ms.saturating_sub(since_ms));
        let has_time = stuck_ms < patience_ms(env.cluster);
        self.has_failed_attempt = progress == Progress::None;

        // Either retry, or build the reply that stands in for the missing ones.
        let mut reply = Reply { protocol: out.protocol, ..Reply::default() };
        match self.mode {
            _ if self.is_in_doubt => return AttemptOutcome::CloseClient,
            // The watching node did not answer. WATCH still succeeds, but EXEC reports a conflict.
            BatchMode::Watch if self.continues_watch => reply.ok(),
            _ if self.continues_watch => reply.null_array(),
            BatchMode::Wait { is_on_disk } => reply.raw(zero_acks(is_on_disk)),
            BatchMode::Poll(PollRule::Complete) => {
                reply.error_line(b"ERR The node does not answer")
            }
            // INFO counts the primaries that are missing from its totals.
            BatchMode::Poll(_) if matches!(self.pending[0].join, Join::Info(_)) => {
                self.write_error(&mut reply)
            }
            BatchMode::Poll(_) if self.sub_requests.iter().any(SubRequest::is_answered) => {
                self.sub_requests.retain(SubRequest::is_answered);
                self.pending[0].sub_requests = 0..self.sub_requests.len();
            }
            BatchMode::Poll(_) => self.write_error(&mut reply),
            _ if self.breaks >= BREAKS_MAX => return AttemptOutcome::CloseClient,
            _ if has_time && progress == Progress::None => {
                return self.fail_fast(env, outages, rng, out);
            }
            _ if has_time => return AttemptOutcome::RetryNow,
            _ => self.write_error(&mut reply),
        }

        self.answer_all(SubRequestState::Unsent, reply.output.tail(), out);
        self.deliver(rng, out);
        if self.continues_watch { AttemptOutcome::WatchLost } else { AttemptOutcome::Done }
    }

    /// After an attempt without progress, fails the sub-requests for slots with a lasting outage.
    fn fail_fast(
        &mut self,
        env: &ProxyEnv<'_>,
        outages: &Outages,
        rng: &mut Rng,
        out: &mut Reply,
    ) -> AttemptOutcome {
        let mut error = Reply::default();
        self.write_error(&mut error);

        let mut outcome = AttemptOutcome::RetryLater;
        for index in 0..self.sub_requests.len() {
            let sub_request = &self.sub_requests[index];
            let slot = match sub_request.target {
                _ if sub_request.is_answered() => continue,
                _ if self.mode == BatchMode::AllSlots => None,
                Target::Slot(slot) => Some(slot),
                _ => continue,
            };
            if outages.is_lasting(slot, env.cluster, env.now_ms) {
                self.answer(index, error.output.tail()[..].into(), out);
                outcome = AttemptOutcome::RetryNow;
            }
        }

        self.deliver(rng, out);
        if self.is_open() { outcome } else { AttemptOutcome::Done }
    }

    /// Writes the error for sub-requests that will not be retried again.
    fn write_error(&self, reply: &mut Reply) {
        let not_served = Error::SlotNotServed.to_string();
        let error = self.error.as_deref().unwrap_or(not_served.as_bytes());
        let is_partial = self.mode == BatchMode::AllSlots && self.has_written;
        let prefix = if is_partial { "ERR Only some shards have run the command: " } else { "" };
        reply.error_line(&[prefix.as_bytes(), error].concat());
    }

    /// Adds a sub-request that continues SCAN on the next node, if COUNT is not used up yet.
    fn continue_scan(&mut self) {
        if let Some(ClientRequest { join: Join::Scan(scan), sub_requests, .. }) =
            self.pending.front_mut()
            && let Some(last) = self.sub_requests.last()
            && let Some((slot, cursor)) = scan.next(Encoded(last.reply.bytes(&self.short_replies)))
            && matches!(last.target, Target::Slot(before) if before < slot)
        {
            let start = self.requests.len();
            let mut args: Vec<&[u8]> = scan.request.args().iter_from(0).collect();
            args[scan.cursor_at] = cursor;
            write_command(&mut self.requests, args.into_iter());
            sub_requests.end += 1;
            self.add_sub_request(Target::Slot(slot), start, self.sub_requests[0].traits);
        }
    }

    /// Writes the replies to the oldest client requests, stopping at the first incomplete one.
    fn deliver(&mut self, rng: &mut Rng, out: &mut Reply) {
        while let Some(request) = self.pending.front()
            && let sub_requests = &mut self.sub_requests[request.sub_requests.clone()]
            && sub_requests.iter().all(SubRequest::is_answered)
        {
            let mut buffered = sub_requests.iter_mut().map(|sub| {
                let reply = sub.reply.take(&self.short_replies);
                self.reply_bytes -= reply.len();
                reply
            });
            let reply = match &request.join {
                Join::Whole => buffered.next().expect("a request has at least one sub-request"),
                Join::Fixed(fixed) => Cow::Borrowed(*fixed),
                Join::Gather => {
                    self.gathered = Some(buffered.map(Cow::into_owned).collect());
                    Cow::default()
                }
                join => {
                    let replies: Vec<Cow<'_, [u8]>> = buffered.collect();
                    let replies: Vec<_> = replies.iter().map(|reply| Encoded(reply)).collect();
                    let mut joined = Reply { protocol: out.protocol, ..Reply::default() };
                    join.write(&replies, rng, &mut joined);
                    Cow::Owned(std::mem::take(joined.output.tail()))
                }
            };

            pass_on(reply, request.is_muted, out);
            self.pending.pop_front();
        }
    }
}

/// Appends a reply to the client's output. Large owned replies are moved rather than copied.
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

/// Returns the EXECABORT reply for a transaction in which a command failed with `cause`.
fn aborted<'a>(cause: &[u8]) -> Cow<'a, [u8]> {
    [b"-EXECABORT Transaction discarded because of: ", cause, b"\r\n"].concat().into()
}

/// Returns the WAITAOF (`is_on_disk`) or WAIT reply that reports no acknowledgements.
fn zero_acks(is_on_disk: bool) -> &'static [u8] {
    if is_on_disk { b"*2\r\n:0\r\n:0\r\n" } else { b":0\r\n" }
}
