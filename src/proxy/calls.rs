//! A *call* is a single request that this node sends to another node, on an exclusive link.
//!
//! Unlike the sub-requests of a batch, calls finish independently of each other, and can outlive
//! the command that has started them. The change feed needs both, so that a slow shard neither
//! delays the others nor starves. A call is never retried.

use std::collections::BTreeMap;

use base::resp::write_command;
use cluster::NodeIndex;

use super::links::{Broken, LinkId, LinkUse};
use super::paths::PathFailure;
use super::wire::{ForwardHeader, HeaderAck};
use super::{Proxy, ProxyEnv, is_reachable};

/// Identifies a call until its outcome has been taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(u64);

/// How a call has ended.
pub enum CallOutcome {
    /// The encoded reply, which may be an error or a refusal.
    Reply(Vec<u8>),
    /// The node cannot be reached. It may have run the request.
    NoReply,
}

enum CallState {
    /// The encoded header and request wait for a link.
    Queued(Vec<u8>),
    Sent {
        link: LinkId,
        is_acknowledged: bool,
    },
    Ended(CallOutcome),
}

#[derive(Default)]
pub(super) struct Calls {
    states: BTreeMap<CallId, CallState>,
    /// The calls that join the queue of their node at the end of this event-loop iteration.
    new: Vec<(CallId, NodeIndex)>,
    last_id: u64,
    has_new_outcomes: bool,
}

impl Calls {
    pub fn contains(&self, id: CallId) -> bool {
        self.states.contains_key(&id)
    }

    pub fn end(&mut self, id: CallId, outcome: CallOutcome) {
        if let Some(state) = self.states.get_mut(&id) {
            *state = CallState::Ended(outcome);
            self.has_new_outcomes = true;
        }
    }
}

impl Proxy {
    /// Starts a call, which needs an earlier [`Proxy::note_own_ip`]. The caller must eventually
    /// take its outcome or cancel it.
    pub fn call(&mut self, node: NodeIndex, header: &ForwardHeader<'_>, args: &[&[u8]]) -> CallId {
        let mut request = Vec::new();
        header.write(&mut request);
        write_command(&mut request, args.iter().copied());

        self.calls.last_id += 1;
        let id = CallId(self.calls.last_id);
        self.calls.states.insert(id, CallState::Queued(request));
        self.calls.new.push((id, node));
        id
    }

    pub fn has_call_ended(&self, id: CallId) -> bool {
        matches!(self.calls.states.get(&id), Some(CallState::Ended(_)))
    }

    /// The size of the reply to a call, or 0 if it has none yet.
    pub fn call_reply_bytes(&self, id: CallId) -> usize {
        match self.calls.states.get(&id) {
            Some(CallState::Ended(CallOutcome::Reply(reply))) => reply.len(),
            _ => 0,
        }
    }

    /// Whether a call has ended since [`Proxy::clear_new_outcomes`].
    pub fn has_new_outcomes(&self) -> bool {
        self.calls.has_new_outcomes
    }

    pub fn clear_new_outcomes(&mut self) {
        self.calls.has_new_outcomes = false;
    }

    /// Forgets a call and returns its outcome. A call that has not ended is cancelled.
    pub fn finish_call(&mut self, id: CallId) -> CallOutcome {
        match self.calls.states.remove(&id) {
            Some(CallState::Ended(outcome)) => return outcome,
            // The late reply must not reach the next user of the link.
            Some(CallState::Sent { link, .. }) => drop(self.links.close(link)),
            Some(CallState::Queued(_)) | None => {}
        }
        CallOutcome::NoReply
    }

    /// Lets the new calls wait for links.
    pub(super) fn queue_calls(&mut self, env: &ProxyEnv<'_>) {
        for (id, node) in std::mem::take(&mut self.calls.new) {
            // The probe finds out when a path works again. If the node rejects our credentials,
            // however, the caller should get that error.
            let is_down =
                self.paths.is_down(node) && self.paths.failure(node) != Some(PathFailure::Denied);
            if is_down || !is_reachable(env.cluster, node) {
                self.calls.end(id, CallOutcome::NoReply);
            } else {
                self.links.pool(node, env).exclusive_queue.push_back(LinkUse::Call(id));
            }
        }
    }

    /// Writes a call to the link that it has been assigned, unless it was cancelled.
    pub(super) fn write_call(&mut self, id: CallId, link_id: LinkId, env: &ProxyEnv<'_>) {
        if let Some(state) = self.calls.states.get_mut(&id)
            && let CallState::Queued(request) = state
        {
            let link = self.links.get(link_id).expect("an assigned link is open");
            link.output.append(request);
            link.fit_timeout(env);
            *state = CallState::Sent { link: link_id, is_acknowledged: false };
        }
    }

    /// Handles the reply to the header of a call, or to its request.
    pub(super) fn on_call_reply(
        &mut self,
        id: CallId,
        reply: Vec<u8>,
        now_ms: u64,
    ) -> Result<(), Broken> {
        let Some(CallState::Sent { link, is_acknowledged }) = self.calls.states.get_mut(&id) else {
            return Err(Broken);
        };

        if *is_acknowledged {
            self.links.release(*link, now_ms);
            self.calls.end(id, CallOutcome::Reply(reply));
        } else {
            HeaderAck::parse_push(&reply).ok_or(Broken)?;
            *is_acknowledged = true;
        }
        Ok(())
    }
}
