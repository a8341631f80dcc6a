//! Handles links that break, cannot be opened or miss a deadline. Each case ends the per-node
//! batches concerned, whose batches then decide whether to retry. See [`crate`].

use std::io::ErrorKind;

use clients::Clients;
use clients::handshake::HandshakeFailure;
use cluster::NodeIndex;

use super::batch::BatchMode;
use super::links::{Broken, LinkId, LinkUse};
use super::paths::PathFailure;
use super::traffic::{client_of, is_closing};
use super::{CallOutcome, ClientHandle, Proxy, ProxyEnv, node_name};

/// The minimum interval between warnings about broken or rejected links.
const WARNING_MS: u64 = 10_000;

/// How a link was closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkEnd {
    /// The unanswered requests may have been executed.
    Broken,
    /// The upstream shut down cleanly and did not execute the unanswered requests.
    Goodbye,
}

impl From<Broken> for LinkEnd {
    fn from(Broken: Broken) -> LinkEnd {
        LinkEnd::Broken
    }
}

/// Why a per-node batch ended without its replies.
#[derive(Clone, Copy)]
pub(super) enum FailureCause<'a> {
    /// The requests may have been executed.
    InDoubt,
    /// The requests were certainly not executed, so they can be resent.
    NotRun,
    /// The node has reached `maxclients`.
    Full,
    /// The node rejected the link. The sub-requests fail with this error.
    Denied(&'a str),
}

impl Proxy {
    /// Handles a link that the upstream or the network has ended.
    pub(super) fn on_link_ended(
        &mut self,
        id: LinkId,
        link_end: LinkEnd,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        let Some(link) = self.links.get(id) else { return };
        let node = link.node;
        let has_timed_out = link.has_timed_out;
        let is_failure =
            link_end == LinkEnd::Broken && (has_timed_out || !link.node_batches.is_empty());
        self.close_link(id, link_end, clients, env);

        if is_failure {
            // Whatever has broken this link has probably hit the idle ones too, and a retry would
            // lose time on each of them.
            self.links.close_idle(node);
            self.broken_links += 1;

            let name = node_name(env.cluster, node);
            let how = if has_timed_out { "has timed out" } else { "was closed during a request" };
            self.warn(&format!("A forwarding link to {name} {how}."), env.now_ms);
        }
    }

    fn warn(&mut self, message: &str, now_ms: u64) {
        if now_ms >= self.next_warning_ms {
            self.next_warning_ms = now_ms + WARNING_MS;
            log::warn!("{message}");
        }
    }

    /// Stops waiting for the other nodes in all brief polls whose deadline has passed.
    pub(super) fn end_late_polls(&mut self, clients: &mut Clients, env: &ProxyEnv<'_>) {
        while let Some(&(deadline_ms, handle)) = self.deadlines.front()
            && deadline_ms <= env.now_ms
        {
            self.deadlines.pop_front();
            let Some(session) = self.sessions.get(handle) else { continue };
            if session.batch.deadline_ms != Some(deadline_ms) {
                continue;
            }

            // A late reply would arrive on its link, so that link cannot be used again.
            let mut late_nodes = Vec::new();
            session.links.retain(|&id| {
                let is_late = self.links.get(id).is_some_and(|link| {
                    link.node != env.cluster.myself() && !link.node_batches.is_empty()
                });
                if is_late {
                    late_nodes.extend(self.links.close(id).map(|link| link.node));
                }
                !is_late
            });
            for (node, pool) in self.links.pools().filter(|(node, _)| *node != env.cluster.myself())
            {
                let queue = &mut pool.exclusive_queue;
                if let Some(index) =
                    queue.iter().position(|&usage| usage == LinkUse::Exclusive(handle))
                {
                    queue.remove(index);
                    late_nodes.push(node);
                }
            }

            for node in late_nodes {
                self.paths.on_failure(node, PathFailure::Slow, env.now_ms);
                self.fail_node_batch(handle, node, FailureCause::NotRun, clients, env);
            }
        }
    }

    /// Closes a link, and fails the per-node batches that were awaiting replies on it.
    pub(super) fn close_link(
        &mut self,
        id: LinkId,
        link_end: LinkEnd,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        // The link may already have been closed together with its client.
        if !self.links.contains(id) {
            return;
        }
        let Some(link) = self.links.close(id) else { return };

        if let LinkUse::Exclusive(handle) = link.usage
            && let Some(session) = self.sessions.get(handle)
        {
            session.links.retain(|&other| other != id);
            session.watch.take_if(|watch| *watch == id);
        }
        if let LinkUse::Call(call) = link.usage {
            self.calls.end(call, CallOutcome::NoReply);
        }
        if link.usage == LinkUse::Feed {
            self.feeds.on_lost(link.node, link_end == LinkEnd::Goodbye, env);
        }

        let cause =
            if link_end == LinkEnd::Goodbye { FailureCause::NotRun } else { FailureCause::InDoubt };
        for (handle, node_batch) in link.node_batches {
            // Without the trailer, invalidations may be missing, and the client's next messages
            // could overtake these.
            if node_batch.has_trailer
                && let Some(session) = self.sessions.get(handle)
            {
                session.batch.closes_client |= node_batch.has_published;
                if let Some(tracking) = &mut client_of(clients, handle).tracking {
                    tracking.early.get_or_insert_default().add_flush();
                }
            }
            self.fail_node_batch(handle, link.node, cause, clients, env);
        }
    }

    /// Handles a link that could not be opened. Retrying cannot fix an authentication failure, so
    /// that is reported to the clients immediately.
    pub(super) fn on_failure(
        &mut self,
        node: NodeIndex,
        failure: &HandshakeFailure,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        let path_failure = match failure {
            HandshakeFailure::Login(_) | HandshakeFailure::Last(_) => PathFailure::Denied,
            HandshakeFailure::Identity(reply) if reply.contains("max number of clients") => {
                PathFailure::Full
            }
            HandshakeFailure::Identity(_) => PathFailure::Broken,
            HandshakeFailure::Connect(error) | HandshakeFailure::Lost(error) => {
                match error.kind() {
                    ErrorKind::ConnectionRefused => PathFailure::Refused,
                    ErrorKind::TimedOut => PathFailure::TimedOut,
                    _ => PathFailure::Broken,
                }
            }
        };
        self.paths.on_failure(node, path_failure, env.now_ms);

        let (HandshakeFailure::Login(reply) | HandshakeFailure::Last(reply)) = failure else {
            log::debug!("Can't open a link for the standalone port: {failure:?}");
            let is_full = path_failure == PathFailure::Full;
            let cause = if is_full { FailureCause::Full } else { FailureCause::NotRun };
            self.fail_waiting(node, cause, clients, env);
            return;
        };

        // A new password may have reached only one of the two nodes so far.
        if env.cluster.shared().is_changing(env.now_ms) {
            self.fail_waiting(node, FailureCause::NotRun, clients, env);
            return;
        }

        let message = format!(
            "A node refuses forwarded requests. Check masterauth and masteruser. It replies: {}",
            reply.trim_start_matches('-').replace('\r', " ")
        );

        self.warn(&message, env.now_ms);
        self.fail_waiting(node, FailureCause::Denied(&format!("ERR {message}")), clients, env);
    }

    /// Fails everything that is queued for a link to `node`.
    pub(super) fn fail_waiting(
        &mut self,
        node: NodeIndex,
        cause: FailureCause,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        for usage in self.links.pool(node, env).take_waiting() {
            match usage {
                LinkUse::Exclusive(handle) => {
                    self.fail_node_batch(handle, node, cause, clients, env)
                }
                LinkUse::Call(call) => {
                    let outcome = match cause {
                        FailureCause::Denied(error) => {
                            CallOutcome::Reply(format!("-{error}\r\n").into_bytes())
                        }
                        _ => CallOutcome::NoReply,
                    };
                    self.calls.end(call, outcome);
                }
                _ => self.feeds.on_lost(node, false, env),
            }
        }
    }

    /// Ends a client's per-node batch for `node` without its remaining replies.
    fn fail_node_batch(
        &mut self,
        handle: ClientHandle,
        node: NodeIndex,
        cause: FailureCause<'_>,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        let Some(session) = self.sessions.get(handle) else { return };
        let batch = &mut session.batch;
        let client = client_of(clients, handle);

        // A poll also goes to replicas, and succeeds without those that do not answer.
        self.has_failed |= !matches!(batch.mode, BatchMode::Poll(_));
        match cause {
            FailureCause::InDoubt => batch.on_broken_link(node),
            FailureCause::Denied(error) if !is_closing(client) => {
                batch.deny(node, error, &mut client.reply)
            }
            FailureCause::Full => {
                batch.note_error("ERR max number of clients reached on the node that has the data");
                batch.take_back(node);
            }
            FailureCause::Denied(_) | FailureCause::NotRun => batch.take_back(node),
        }

        if batch.end_node_batch() {
            self.end_attempt(handle, clients, env);
        }
    }
}
