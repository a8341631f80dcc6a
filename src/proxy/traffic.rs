//! The proxy's two steps in each event-loop iteration. [`Proxy::receive`] runs before clients are
//! served and delivers replies to their batches. [`Proxy::send`] runs afterwards, starts attempts
//! and writes the per-node batches to links.
//!
//! A *batch* holds one client's forwarded requests. An *attempt* routes its unanswered ones, and
//! makes one *per-node batch* for each node involved (the *upstream*). That waits in the node's
//! pool for a connection (a *link*). When every per-node batch has been answered or has failed, the
//! attempt ends, and the batch is finished or scheduled for a retry. See [`crate`].

use std::borrow::Cow;

use clients::client::{Blocked, ClientFlags};
use clients::feed_wire::{Delivery, FeedRecord};
use clients::{Client, Clients};
use cluster::NodeIndex;

use super::batch::{AttemptOutcome, BatchMode, PollRule, ReplyEffect, Routes, Target};
use super::failures::{FailureCause, LinkEnd};
use super::links::{Broken, LinkId, LinkUse, Pool};
use super::paths::PathFailure;
use super::wire::{GOODBYE, HeaderAck};
use super::{ALL_NODES_WAIT_MS, ClientHandle, Proxy, ProxyEnv, UNREAD_BYTES_MAX, is_reachable};

/// The minimum interval between two runs of [`Proxy::cron`], unless the slot table changes.
const CRON_MS: u64 = 90;
/// No more per-node batches are added to a shared link once it has this many bytes to send.
const BATCH_BYTES: usize = 256 * 1024;

/// Returns the client for a handle. The client must have an open batch.
#[inline]
pub(super) fn client_of(clients: &mut Clients, handle: ClientHandle) -> &mut Client {
    clients.get_mut(handle.token).expect("a client with an open batch is not running a command")
}

/// Returns true if the client will get no more replies. Its ACL user may no longer exist.
#[inline]
pub(super) fn is_closing(client: &Client) -> bool {
    let closes = client.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP);
    closes || !client.is(ClientFlags::AUTHENTICATED) || client.reply.overflow.is_some()
}

/// Sending.
impl Proxy {
    /// Starts the attempts that are due, and hands waiting per-node batches to idle links.
    pub fn send(&mut self, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let version = env.cluster.slots().version();
        let has_new_table = std::mem::replace(&mut self.table_version, version) != version;
        let is_cron_due = has_new_table || env.now_ms >= self.next_cron_ms;
        if is_cron_due {
            self.next_cron_ms = env.now_ms + CRON_MS;
            self.cron(has_new_table, clients, env);
        }
        if is_cron_due || self.feeds.has_waiters() || clients.interests.has_changes() {
            self.update_feeds(clients, env);
        }

        let mut due = std::mem::take(&mut self.due);
        for handle in due.drain(..) {
            self.begin_attempt(handle, clients, env);
        }
        if self.due.is_empty() {
            // Reuse the allocation.
            self.due = due;
        }

        self.queue_calls(env);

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
    }

    /// Sends the changed interests, and blocks or releases the clients that wait for that.
    fn update_feeds(&mut self, clients: &mut Clients, env: &ProxyEnv<'_>) {
        for handle in self.feeds.new_waiters() {
            if clients.by_id(handle.id).is_some_and(|client| client.blocked.is_none()) {
                clients.set_blocked_at(handle.token, Some(Blocked::Forwarded));
            }
        }
        self.feeds.update(&mut clients.interests, &mut self.links, &self.paths, env);

        for handle in self.feeds.release_waiters(env.now_ms) {
            let Some(client) = clients.by_id_mut(handle.id) else { continue };
            if !std::mem::take(&mut client.awaits_feeds) {
                continue;
            }
            if client.is(ClientFlags::PUBSUB) || client.tracking.is_some() {
                self.feeds.on_confirmation(client.is(ClientFlags::PUBSUB));
            }
            if matches!(client.blocked, Some(Blocked::Forwarded)) {
                clients.set_blocked_at(handle.token, None);
            }
            self.served.push(handle.token);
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
        for &node in &nodes {
            self.paths.on_failure(node, PathFailure::TimedOut, env.now_ms);
        }
        for (node, pool) in self.links.pools() {
            let mut is_connected = |handle| self.sessions.get(handle).is_some();
            pool.shared_queue.retain(|&handle| is_connected(handle));
            pool.exclusive_queue.retain(|&usage| match usage {
                LinkUse::Exclusive(handle) => is_connected(handle),
                LinkUse::Call(call) => self.calls.contains(call),
                _ => true,
            });
            // Batches queued for an unresponsive node may be for slots that have moved since.
            if has_new_table && pool.is_stuck() {
                nodes.push(node);
            }
        }
        for node in nodes {
            self.fail_waiting(node, FailureCause::NotRun, clients, env);
        }

        self.end_late_polls(clients, env);
        for node in self.paths.take_due_probes(env.now_ms) {
            self.links.open(node, 1, env);
        }

        self.due.append(&mut self.refused);
        self.due.extend(std::mem::take(&mut self.draining).into_values());
    }

    /// Routes a client's unsent requests and queues them for links, unless the client must first
    /// read its pending replies.
    fn begin_attempt(&mut self, handle: ClientHandle, clients: &mut Clients, env: &ProxyEnv<'_>) {
        let Some(session) = self.sessions.get(handle) else { return };
        if session.is_abandoned && session.batch.is_retrying() {
            self.close_client(handle, clients);
            return;
        }

        let client = client_of(clients, handle);
        client.forwarded_bytes = session.batch.heap_bytes();
        if let Some(tracking) = &mut client.tracking
            && session.batch.has_reads
        {
            tracking.early.get_or_insert_default();
        }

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
        let needs_own_link = session.batch.needs_own_link();
        self.route(handle, watch, env);
        let nodes = &mut self.node_buffer;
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
            if needs_own_link {
                pool.exclusive_queue.push_back(LinkUse::Exclusive(handle));
            } else {
                pool.shared_queue.push_back(handle);
            }
        }
    }

    /// Routes a client's batch, and lists the chosen nodes in `node_buffer`. `watch` is the link
    /// that the batch must use.
    fn route(&mut self, handle: ClientHandle, watch: Option<LinkId>, env: &ProxyEnv<'_>) {
        let cluster = env.cluster;
        let watcher = watch.and_then(|id| self.links.get(id)).map(|link| link.node);
        let publishes = self.sessions.get(handle).is_some_and(|session| session.batch.publishes);
        let publisher = if publishes { Some(self.publisher(cluster)) } else { None };

        let Some(session) = self.sessions.get(handle) else { return };
        let batch = &mut session.batch;
        let is_brief = batch.mode == BatchMode::Poll(PollRule::Brief);
        if is_brief {
            let deadline_ms = env.now_ms + ALL_NODES_WAIT_MS;
            batch.deadline_ms = Some(deadline_ms);
            self.deadlines.push_back((deadline_ms, handle));
        }

        let may_share = !batch.needs_own_link();
        let tracking_sync = if batch.has_reads { session.tracking_sync } else { None };
        let is_usable = |node| {
            // The probe finds out when such a path works again, so no request has to wait for that.
            let would_hang = match self.paths.failure(node) {
                Some(PathFailure::Slow) => is_brief,
                Some(PathFailure::TimedOut) => {
                    let has_links =
                        self.links.existing_pool(node).is_some_and(Pool::has_shared_links);
                    watcher.is_none() && !(may_share && has_links)
                }
                _ => false,
            };
            let can_invalidate = tracking_sync.is_none_or(|sync| self.feeds.has_synced(node, sync));
            is_reachable(cluster, node) && !would_hang && can_invalidate
        };
        let routes = Routes { cluster, watcher, publisher, is_usable: &is_usable };
        batch.route(&routes, &mut self.node_buffer);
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
                LinkUse::Feed => self.feeds.start(id, &clients.interests, &mut self.links, env),
                LinkUse::Call(call) => self.write_call(call, id, env),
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
        if is_closing(client) || (session.is_abandoned && session.batch.is_retrying()) {
            self.close_client(handle, clients);
            return;
        }

        let link = self.links.get(id).expect("an assigned link is open");
        let node_batch = session.batch.write_node_batch(
            link.node,
            client,
            session.published,
            env,
            &mut link.output,
        );
        link.node_batches.push_back((handle, node_batch));
        link.fit_timeout(env);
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
            match self.links.poll_opening(id, env) {
                Ok(None) => {}
                Ok(Some(node)) => self.paths.on_link_opened(node, env.cluster),
                Err((node, failure)) => self.on_failure(node, &failure, clients, env),
            }
            match self.read_link(id, &mut input, clients, env) {
                Ok(()) => self.links.flush(id),
                Err(end) => self.on_link_ended(id, end, clients, env),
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
                LinkUse::Feed => {
                    self.feeds.on_reply(link.node, reply.into_owned(), &clients.interests, env)?
                }
                _ if matches!(FeedRecord::parse(&reply), Some(FeedRecord::Invalidate { .. })) => {
                    self.feeds.deliveries.push(Delivery::Record(reply.into_owned()));
                }
                LinkUse::Call(call) => self.on_call_reply(call, reply.into_owned(), env.now_ms)?,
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
            // No batch awaits a reply, so only a feed's records, the reply to a call or the start
            // of `GOODBYE` may arrive.
            let is_expected = link.partial_reply.len() < GOODBYE.len()
                || matches!(link.usage, LinkUse::Feed | LinkUse::Call(_));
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

        if node_batch.has_trailer && node_batch.missing == 0 {
            let position = HeaderAck::parse_push(&reply).ok_or(Broken)?.position;
            if node_batch.has_published
                && let Some(session) = self.sessions.get(*handle)
            {
                session.published = position;
            }
        } else if let Some(session) = self.sessions.get(*handle)
            && let client = client_of(clients, *handle)
            && !is_closing(client)
        {
            if session.batch.mode == BatchMode::Watch && reply.starts_with(b"+") {
                session.watch = Some(id);
            }
            let node = node_batch.node;
            match session.batch.on_reply(node_batch, reply, env.cluster, &mut client.reply) {
                ReplyEffect::Answered { target, is_write } => {
                    if let Target::Slot(slot) | Target::Asked(slot, _) = target {
                        self.outages.on_reply(slot, node);
                    }
                    if is_write && target != Target::Publisher {
                        session.writes.note(node, role_incarnation);
                    }
                }
                ReplyEffect::Refused(Target::Slot(slot)) => {
                    self.outages.on_refusal(slot, node, env.now_ms)
                }
                ReplyEffect::Refused(_) | ReplyEffect::None => {}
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
    pub(super) fn end_attempt(
        &mut self,
        handle: ClientHandle,
        clients: &mut Clients,
        env: &ProxyEnv<'_>,
    ) {
        let batch = &mut self.sessions.get(handle).expect("an attempt has a client").batch;
        let client = client_of(clients, handle);
        let outcome = if is_closing(client) {
            AttemptOutcome::CloseClient
        } else {
            batch.end_attempt(env, &self.outages, &mut self.rng, &mut client.reply)
        };

        if let Some(tracking) = &mut client.tracking
            && outcome != AttemptOutcome::RetryLater
        {
            let early =
                if batch.is_open() { tracking.early.clone() } else { tracking.early.take() };
            if let Some(early) = early.filter(|early| !early.is_empty()) {
                self.early_invalidations.push((handle.id, early));
            }
        }
        let outcome = if batch.closes_client { AttemptOutcome::CloseClient } else { outcome };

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
                batch.apply_fieldset_changes(&mut client.fieldsets);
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
