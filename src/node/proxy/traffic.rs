//! The proxy's two steps in each event-loop iteration. [`Proxy::receive`] runs before clients are
//! served and delivers replies to their batches. [`Proxy::send`] runs afterwards, starts attempts
//! and writes the per-node batches to links.
//!
//! A *batch* holds one client's forwarded requests. An *attempt* routes its unanswered ones, and
//! makes one *per-node batch* for each node involved (the *upstream*). That waits in the node's
//! pool for a connection (a *link*). When every per-node batch has been answered or has failed, the
//! attempt ends, and the batch is finished or scheduled for a retry. See [`crate::proxy`].

use std::borrow::Cow;

use base::resp::Protocol;
use cluster::NodeIndex;

use super::batch::{AttemptOutcome, BatchMode};
use super::links::{Broken, LinkId, LinkUse};
use super::wire::{ForwardHeader, ForwardOptions, GOODBYE, HeaderAck};
use super::{ClientHandle, Proxy, ProxyEnv, UNREAD_BYTES_MAX};
use crate::acl::DEFAULT_USER;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::{Client, Clients};
use crate::migration::handshake::HandshakeFailure;

/// The minimum interval between two runs of [`Proxy::cron`], unless the slot table changes.
const CRON_MS: u64 = 90;
/// The minimum interval between warnings about rejected links.
const WARNING_MS: u64 = 10_000;
/// No more per-node batches are added to a shared link once it has this many bytes to send.
const BATCH_BYTES: usize = 256 * 1024;

/// How a link was closed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LinkEnd {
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
enum FailureCause<'a> {
    /// The requests may have been executed.
    InDoubt,
    /// The requests were certainly not executed, so they can be resent.
    NotRun,
    /// The node has reached `maxclients`.
    Full,
    /// The node rejected the link. The sub-requests fail with this error.
    Denied(&'a str),
}

/// Returns the client for a handle. The client must have an open batch.
#[inline]
fn client_of(clients: &mut Clients, handle: ClientHandle) -> &mut Client {
    clients.get_mut(handle.token).expect("a client with an open batch is not running a command")
}

/// Returns true if the client will get no more replies. Its ACL user may no longer exist.
#[inline]
fn is_closing(client: &Client) -> bool {
    let closes = client.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP);
    closes || !client.is(ClientFlags::AUTHENTICATED) || client.reply.overflow.is_some()
}

/// Sending.
impl Proxy {
    /// Starts the attempts that are due, and hands waiting per-node batches to idle links.
    pub fn send(&mut self, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let version = env.cluster.slots().version();
        let has_new_table = std::mem::replace(&mut self.table_version, version) != version;
        if has_new_table || env.now_ms >= self.next_cron_ms {
            self.next_cron_ms = env.now_ms + CRON_MS;
            self.cron(has_new_table, clients, env);
        }

        let mut due = std::mem::take(&mut self.due);
        for handle in due.drain(..) {
            self.begin_attempt(handle, clients, env);
        }
        if self.due.is_empty() {
            // Reuse the allocation.
            self.due = due;
        }

        let mut nodes = std::mem::take(&mut self.node_buffer);
        for (node, pool) in self.links.pools() {
            if pool.shared_queue.len() + pool.exclusive_queue.len() > 0 {
                nodes.push(node);
            }
        }
        for node in nodes.drain(..) {
            self.send_to(node, clients, env);
        }
        self.node_buffer = nodes;

        if !self.feeds.waiting.is_empty() && self.feeds.are_ready(env.now_ms) {
            for handle in std::mem::take(&mut self.feeds.waiting) {
                clients.set_blocked_by_id(handle.id, None);
                self.served.push(handle.token);
            }
        }
    }

    /// Closes the links to lost nodes, cleans up the pools, and schedules all retries.
    fn cron(&mut self, has_new_table: bool, clients: &mut Clients, env: &ProxyEnv<'_>) {
        for node in self.links.lost_nodes(env) {
            for id in self.links.links_to(node) {
                self.close_link(id, LinkEnd::Broken, clients, env);
            }
            self.fail_waiting(node, FailureCause::NotRun, clients, env);
            self.links.remove_pool(node);
        }

        let mut nodes = self.links.close_old(env);
        for (node, pool) in self.links.pools() {
            let mut is_connected = |handle| self.sessions.get(handle).is_some();
            pool.shared_queue.retain(|&handle| is_connected(handle));
            pool.exclusive_queue.retain(
                |&usage| !matches!(usage, LinkUse::Exclusive(handle) if !is_connected(handle)),
            );
            // Batches queued for an unresponsive node may be for slots that have moved since.
            if has_new_table && pool.is_stuck() {
                nodes.push(node);
            }
        }
        for node in nodes {
            self.fail_waiting(node, FailureCause::NotRun, clients, env);
        }

        self.feeds.update(&mut self.links, env);
        self.due.append(&mut self.refused);
        self.due.extend(std::mem::take(&mut self.draining).into_values());
    }

    /// Routes a client's unsent requests and queues them for links, unless the client must first
    /// read its pending replies.
    fn begin_attempt(&mut self, handle: ClientHandle, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let Some(session) = self.sessions.get(handle) else { return };
        let client = client_of(clients, handle);
        client.forwarded_bytes = session.batch.heap_bytes();

        // A client that is running a query is already blocked by that command.
        if !client.is_in_query() {
            if client.reply.output.pending() > UNREAD_BYTES_MAX {
                self.draining.insert(handle.token, handle);
                self.served.push(handle.token);
                clients.set_blocked_at(handle.token, Some(Blocked::Draining));
                return;
            }
            clients.set_blocked_at(handle.token, Some(Blocked::Forwarded));
        }
        clients.recount(env.config, handle.token);

        let watch = if session.batch.continues_watch { session.watch } else { None };
        let watcher = watch.and_then(|id| self.links.get(id)).map(|link| link.node);
        let nodes = &mut self.node_buffer;
        session.batch.route(env.cluster, watcher, nodes);
        if nodes.is_empty() {
            self.end_attempt(handle, clients, env);
            return;
        }

        // Under WATCH, the request must use the link that holds the watch.
        if let Some(id) = watch {
            nodes.clear();
            self.write_node_batch(id, handle, clients, env);
            self.links.flush(id);
            return;
        }

        for node in nodes.drain(..) {
            let pool = self.links.pool(node, env);
            if session.batch.needs_own_link() {
                pool.exclusive_queue.push_back(LinkUse::Exclusive(handle));
            } else {
                pool.shared_queue.push_back(handle);
            }
        }
    }

    /// Assigns waiting work to the idle links of `node`, and opens more links if needed.
    fn send_to(&mut self, node: NodeIndex, clients: &mut Clients, env: &ProxyEnv<'_>) {
        while let Some((id, usage)) = self.links.assign(node, env.now_ms) {
            match usage {
                LinkUse::Exclusive(handle) => self.write_node_batch(id, handle, clients, env),
                LinkUse::Shared => {
                    while self.links.get(id).is_some_and(|link| link.output.len() < BATCH_BYTES)
                        && let Some(handle) = self.links.pool(node, env).shared_queue.pop_front()
                    {
                        self.write_node_batch(id, handle, clients, env);
                    }
                }
                LinkUse::Feed => {
                    let link = self.links.get(id).expect("an assigned link is open");
                    let header = ForwardHeader {
                        user: DEFAULT_USER,
                        protocol: Protocol::Resp3,
                        options: ForwardOptions::EVENTS,
                        ..ForwardHeader::default()
                    };
                    header.write(&mut link.output);
                    self.feeds.on_link(node, id);
                }
                LinkUse::Idle => unreachable!("a link is never assigned to be idle"),
            }

            if self.links.get(id).is_some_and(|link| link.output.is_empty()) {
                self.links.release(id, env.now_ms);
            } else {
                self.links.flush(id);
            }
        }
        self.links.open_missing(node, env);
    }

    /// Appends a client's per-node batch to a link. Does nothing if the client has disconnected.
    fn write_node_batch(
        &mut self,
        id: LinkId,
        handle: ClientHandle,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        let Some(session) = self.sessions.get(handle) else { return };
        let client = client_of(clients, handle);
        if is_closing(client) {
            self.close_client(handle, clients);
            return;
        }

        let link = self.links.get(id).expect("an assigned link is open");
        let node_batch = session.batch.write_node_batch(link.node, client, env, &mut link.output);
        link.node_batches.push_back((handle, node_batch));
        if link.usage != LinkUse::Shared && session.watch != Some(id) {
            session.links.push(id);
        }

        if matches!(session.batch.mode, BatchMode::Blocking | BatchMode::Wait { .. }) {
            clients.set_blocked_at(handle.token, Some(Blocked::OnUpstream));
            // Have the event loop check the client, which may have disconnected while its WAIT was
            // queued for a link.
            self.served.push(handle.token);
        }
    }
}

/// Receiving.
impl Proxy {
    /// Polls the links that are ready, and delivers the replies that have arrived.
    pub fn receive(&mut self, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let mut input = std::mem::take(&mut self.read_buffer);
        let links = &mut self.links;
        links.ready.append(&mut links.resolving);
        links.ready.sort_unstable();
        links.ready.dedup();

        // Links that become ready during this loop are handled in the next iteration.
        let count = links.ready.len();
        for index in 0..count {
            let id = self.links.ready[index];
            if let Err((node, failure)) = self.links.poll_opening(id, env.now_ms) {
                self.on_failure(node, &failure, clients, env);
            }
            match self.read_link(id, &mut input, clients, env) {
                Ok(()) => self.links.flush(id),
                Err(end) => self.close_link(id, end, clients, env),
            }
        }

        self.links.ready.drain(..count);
        self.read_buffer = input;
    }

    /// Reads from a link and delivers its complete replies. An error means that it must be closed.
    fn read_link(
        &mut self,
        id: LinkId,
        input: &mut Vec<u8>,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) -> Result<(), LinkEnd> {
        let Some(link) = self.links.get(id) else { return Ok(()) };
        link.read(input)?;

        let mut rest = &input[..];
        while let Some(link) = self.links.get(id)
            && let Some(reply) = link.next_reply(&mut rest)?
        {
            match link.usage {
                _ if *reply == *GOODBYE => return Err(LinkEnd::Goodbye),
                LinkUse::Feed => self.feeds.on_reply(link.node, reply.into_owned()),
                _ => self.on_reply(id, reply, clients, env)?,
            }
        }
        self.charge_unfinished(id, clients)
    }

    /// Charges the data received so far for an unfinished per-node batch to its client's output
    /// buffer limit.
    fn charge_unfinished(&mut self, id: LinkId, clients: &mut Clients) -> Result<(), LinkEnd> {
        let Some(link) = self.links.get(id) else { return Ok(()) };
        let Some(&(handle, _)) = link.node_batches.front() else {
            // No reply is outstanding, so only a feed's events or the start of `GOODBYE` may
            // arrive.
            let is_expected =
                link.partial_reply.len() < GOODBYE.len() || link.usage == LinkUse::Feed;
            return if is_expected { Ok(()) } else { Err(LinkEnd::Broken) };
        };

        match self.sessions.get(handle) {
            Some(session) => {
                let client = client_of(clients, handle);
                let batch = &session.batch;
                client.forwarded_bytes = batch.heap_bytes() + link.partial_reply.len();
                client.reply.spare_bytes(batch.reply_bytes() + link.partial_reply.len());
                self.served.push(handle.token);
            }
            // The client is gone, so discard the data. Keep the start of the reply, so that its
            // tail cannot be mistaken for a different message.
            None => link.partial_reply.truncate(2 * GOODBYE.len()),
        }
        Ok(())
    }

    /// Delivers a reply to the oldest per-node batch on the link.
    #[inline]
    fn on_reply(
        &mut self,
        id: LinkId,
        reply: Cow<'_, [u8]>,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) -> Result<(), Broken> {
        let link = self.links.get(id).expect("the reply came from this link");
        let (handle, node_batch) = link.node_batches.front_mut().ok_or(Broken)?;
        node_batch.missing -= 1;

        // The first reply of a per-node batch acknowledges the header.
        let Some(role_incarnation) = node_batch.role_incarnation else {
            node_batch.role_incarnation =
                Some(HeaderAck::parse_push(&reply).ok_or(Broken)?.role_incarnation);
            return Ok(());
        };

        if let Some(session) = self.sessions.get(*handle)
            && let client = client_of(clients, *handle)
            && !is_closing(client)
        {
            if session.batch.mode == BatchMode::Watch && reply.starts_with(b"+") {
                session.watch = Some(id);
            }
            if session.batch.on_reply(node_batch, reply, env.cluster, &mut client.reply) {
                session.writes.note(node_batch.node, role_incarnation);
            }
        }

        if node_batch.missing == 0 {
            self.end_node_batch(id, clients, env);
        }
        Ok(())
    }

    /// Finishes the oldest per-node batch on a link. This may release the link and end the attempt.
    fn end_node_batch(&mut self, id: LinkId, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let link = self.links.get(id).expect("the per-node batch is on this link");
        let (handle, _) = link.node_batches.pop_front().expect("a per-node batch has finished");
        let mut session = self.sessions.get(handle);

        // A link that holds a WATCH stays reserved for its client.
        if link.node_batches.is_empty()
            && session.as_ref().is_none_or(|session| session.watch != Some(id))
        {
            if let Some(session) = &mut session {
                session.links.retain(|&other| other != id);
            }
            self.links.release(id, env.now_ms);
        }

        if session.is_some_and(|session| session.batch.end_node_batch()) {
            self.end_attempt(handle, clients, env);
        }
    }

    /// Ends a client's attempt, and then schedules a retry, unblocks the client or closes it.
    fn end_attempt(&mut self, handle: ClientHandle, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let batch = &mut self.sessions.get(handle).expect("an attempt has a client").batch;
        let client = client_of(clients, handle);
        let outcome = if is_closing(client) {
            AttemptOutcome::CloseClient
        } else {
            batch.end_attempt(env, &mut self.rng, &mut client.reply)
        };

        self.has_failed |= batch.is_stuck(env.now_ms);
        match outcome {
            AttemptOutcome::RetryNow => self.due.push(handle),
            AttemptOutcome::RetryLater => self.refused.push(handle),
            AttemptOutcome::CloseClient => {
                self.close_client(handle, clients);
                return;
            }
            AttemptOutcome::Done | AttemptOutcome::WatchLost => {
                let gathered = batch.gathered.take();
                batch.clear();
                client.forwarded_bytes = 0;
                // Check the output buffer limits, which the new replies may have exceeded.
                client.reply.spare_bytes(0);

                if outcome == AttemptOutcome::WatchLost || client.watched_slot.is_none() {
                    self.end_watch(handle, env.now_ms);
                }
                match gathered {
                    Some(replies) => self.gathered.push((handle.id, replies)),
                    None => clients.set_blocked_at(handle.token, None),
                }
            }
        }
        self.served.push(handle.token);
    }

    /// Disconnects a client after sending its completed replies, as a crashing server would.
    fn close_client(&mut self, handle: ClientHandle, clients: &mut Clients) {
        let client = client_of(clients, handle);
        log::debug!("Closing client {}: a forwarded request got no reply", client.peer);
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        self.forget(client);
        clients.set_blocked_at(handle.token, None);
        self.served.push(handle.token);
    }
}

/// Failures.
impl Proxy {
    /// Closes a link, and fails the per-node batches that were awaiting replies on it.
    fn close_link(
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
        if link.usage == LinkUse::Feed {
            self.feeds.on_lost(link.node);
        }

        let cause =
            if link_end == LinkEnd::Goodbye { FailureCause::NotRun } else { FailureCause::InDoubt };
        for (handle, _) in link.node_batches {
            self.fail_node_batch(handle, link.node, cause, clients, env);
        }
    }

    /// Handles a link that could not be opened. Retrying cannot fix an authentication failure, so
    /// that is reported to the clients immediately.
    fn on_failure(
        &mut self,
        node: NodeIndex,
        failure: &HandshakeFailure,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        let (HandshakeFailure::Login(reply) | HandshakeFailure::Last(reply)) = failure else {
            log::debug!("Can't open a link for the standalone port: {failure:?}");
            let is_full = matches!(
                failure,
                HandshakeFailure::Identity(reply) if reply.contains("max number of clients")
            );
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

        if env.now_ms >= self.next_warning_ms {
            self.next_warning_ms = env.now_ms + WARNING_MS;
            log::warn!("{message}");
        }
        self.fail_waiting(node, FailureCause::Denied(&format!("ERR {message}")), clients, env);
    }

    /// Fails everything that is queued for a link to `node`.
    fn fail_waiting(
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
                _ => self.feeds.on_lost(node),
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
        self.has_failed |= batch.mode != BatchMode::Poll;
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
