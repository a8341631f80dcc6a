//! The two steps of a turn. [`Forwarding::receive`] gives replies to their rounds before clients
//! are served. [`Forwarding::send`] begins attempts, and writes their sections afterwards.

use std::borrow::Cow;

use base::resp::Protocol;
use cluster::NodeIndex;

use super::links::{Broken, Duty, LinkId};
use super::round::{Mode, Next};
use super::wire::{GOODBYE, Header, Options, Receipt};
use super::{Env, Forwarding, Ticket, UNREAD_BYTES_MAX};
use crate::acl::DEFAULT_USER;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::{Client, Clients};
use crate::migration::handshake::Failure;

const CRON_MS: u64 = 90;
const WARNING_MS: u64 = 10_000;
/// A shared link takes no further section after this many bytes.
const BATCH_BYTES: usize = 256 * 1024;

/// How a link has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// The requests without a reply may have run.
    Broken,
    /// They have not.
    Goodbye,
}

impl From<Broken> for End {
    fn from(Broken: Broken) -> End {
        End::Broken
    }
}

/// Why a section ends without its replies.
#[derive(Clone, Copy)]
enum Cause<'a> {
    InDoubt,
    NotRun,
    /// The node has no room for another link.
    Full,
    /// The parts get this error.
    Denied(&'a str),
}

/// Returns a client that has a round.
#[inline]
fn client_of(clients: &mut Clients, ticket: Ticket) -> &mut Client {
    clients.get_mut(ticket.token).expect("a client with a round runs no command")
}

/// Such a client gets no further reply, and its user may be gone.
#[inline]
fn is_closing(client: &Client) -> bool {
    let closes = client.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP);
    closes || !client.is(ClientFlags::AUTHENTICATED) || client.reply.overflow.is_some()
}

/// Sending.
impl Forwarding {
    pub fn send(&mut self, clients: &mut Clients, env: &Env<'_>) {
        let version = env.cluster.slots().version();
        let has_new_table = std::mem::replace(&mut self.table_version, version) != version;
        if has_new_table || env.now_ms >= self.next_cron_ms {
            self.next_cron_ms = env.now_ms + CRON_MS;
            self.cron(has_new_table, clients, env);
        }
        let mut due = std::mem::take(&mut self.due);
        due.drain(..).for_each(|ticket| self.begin_attempt(ticket, clients, env));
        if self.due.is_empty() {
            self.due = due;
        }
        let mut nodes = std::mem::take(&mut self.scratch.1);
        let wanted = self.links.pools().filter(|(_, it)| it.sharers.len() + it.claimants.len() > 0);
        nodes.extend(wanted.map(|(node, _)| node));
        nodes.drain(..).for_each(|node| self.send_to(node, clients, env));
        self.scratch.1 = nodes;
        if !self.feeds.waiting.is_empty() && self.feeds.are_ready(env.now_ms) {
            for ticket in std::mem::take(&mut self.feeds.waiting) {
                clients.set_blocked_by_id(ticket.id, None);
                self.served.push(ticket.token);
            }
        }
    }

    fn cron(&mut self, has_new_table: bool, clients: &mut Clients, env: &Env<'_>) {
        for node in self.links.lost_nodes(env) {
            for id in self.links.links_to(node) {
                self.close_link(id, End::Broken, clients, env);
            }
            self.fail_waiting(node, Cause::NotRun, clients, env);
            self.links.remove_pool(node);
        }
        let mut nodes = self.links.close_old(env);
        for (node, pool) in self.links.pools() {
            let mut is_there = |ticket| self.sessions.get(ticket).is_some();
            pool.sharers.retain(|&ticket| is_there(ticket));
            pool.claimants.retain(|&duty| !matches!(duty, Duty::Own(it) if !is_there(it)));
            // Behind the links of a stuck node, sections may wait whose slots are elsewhere now.
            nodes.extend((has_new_table && pool.is_stuck()).then_some(node));
        }
        nodes.into_iter().for_each(|node| self.fail_waiting(node, Cause::NotRun, clients, env));
        self.feeds.update(&mut self.links, env);
        self.due.append(&mut self.refused);
        self.due.extend(std::mem::take(&mut self.draining).into_values());
    }

    fn begin_attempt(&mut self, ticket: Ticket, clients: &mut Clients, env: &Env<'_>) {
        let Some(session) = self.sessions.get(ticket) else { return };
        let client = client_of(clients, ticket);
        client.forwarded_bytes = session.round.heap_bytes();
        // The command of a query has its own wait.
        if !client.is_in_query() {
            if client.reply.output.pending() > UNREAD_BYTES_MAX {
                self.draining.insert(ticket.token, ticket);
                self.served.push(ticket.token);
                return clients.set_blocked_at(ticket.token, Some(Blocked::Draining));
            }
            clients.set_blocked_at(ticket.token, Some(Blocked::Forwarded));
        }
        clients.recount(env.config, ticket.token);
        let watch = if session.round.continues_watch { session.watch } else { None };
        let watcher = watch.and_then(|id| self.links.get(id)).map(|link| link.node);
        let nodes = &mut self.scratch.1;
        session.round.route(env.cluster, watcher, nodes);
        if nodes.is_empty() {
            return self.end_attempt(ticket, clients, env);
        }
        if let Some(id) = watch {
            nodes.clear();
            self.write_section(id, ticket, clients, env);
            return self.links.flush(id);
        }
        for node in nodes.drain(..) {
            let pool = self.links.pool(node, env);
            match session.round.needs_own_link() {
                true => pool.claimants.push_back(Duty::Own(ticket)),
                false => pool.sharers.push_back(ticket),
            }
        }
    }

    /// Gives the idle links of a node their work.
    fn send_to(&mut self, node: NodeIndex, clients: &mut Clients, env: &Env<'_>) {
        while let Some((id, duty)) = self.links.assign(node) {
            match duty {
                Duty::Own(ticket) => self.write_section(id, ticket, clients, env),
                Duty::Shared => {
                    while self.links.get(id).is_some_and(|link| link.output.len() < BATCH_BYTES)
                        && let Some(ticket) = self.links.pool(node, env).sharers.pop_front()
                    {
                        self.write_section(id, ticket, clients, env);
                    }
                }
                Duty::Feed => {
                    let (user, protocol, options) =
                        (DEFAULT_USER, Protocol::Resp3, Options::EVENTS);
                    let link = self.links.get(id).expect("an assigned link is open");
                    Header { user, protocol, options, ..Header::default() }.write(&mut link.output);
                    self.feeds.on_link(node, id);
                }
                Duty::Idle => unreachable!("nobody waits for that"),
            }
            match self.links.get(id).is_some_and(|link| link.output.is_empty()) {
                true => self.links.release(id, env.now_ms),
                false => self.links.flush(id),
            }
        }
        self.links.open_missing(node, env);
    }

    /// Writes nothing if the client is gone.
    fn write_section(&mut self, id: LinkId, ticket: Ticket, clients: &mut Clients, env: &Env<'_>) {
        let Some(session) = self.sessions.get(ticket) else { return };
        let client = client_of(clients, ticket);
        if is_closing(client) {
            return self.close_client(ticket, clients);
        }
        let link = self.links.get(id).expect("an assigned link is open");
        let section = session.round.write_section(link.node, client, env, &mut link.output);
        link.sections.push_back((ticket, section));
        if link.duty != Duty::Shared && session.watch != Some(id) {
            session.links.push(id);
        }
        if matches!(session.round.mode, Mode::Blocking | Mode::Wait { .. }) {
            clients.set_blocked_at(ticket.token, Some(Blocked::OnOwner));
            // A client of WAIT may have gone while it waited for the link.
            self.served.push(ticket.token);
        }
    }
}

/// Receiving.
impl Forwarding {
    pub fn receive(&mut self, clients: &mut Clients, env: &Env<'_>) {
        let (mut input, links) = (std::mem::take(&mut self.scratch.0), &mut self.links);
        links.ready.append(&mut links.resolving);
        links.ready.sort_unstable();
        links.ready.dedup();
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
        self.scratch.0 = input;
    }

    fn read_link(
        &mut self,
        id: LinkId,
        input: &mut Vec<u8>,
        clients: &mut Clients,
        env: &Env<'_>,
    ) -> Result<(), End> {
        let Some(link) = self.links.get(id) else { return Ok(()) };
        link.read(input)?;
        let mut rest = &input[..];
        while let Some(link) = self.links.get(id)
            && let Some(reply) = link.next_reply(&mut rest)?
        {
            match link.duty {
                _ if *reply == *GOODBYE => return Err(End::Goodbye),
                Duty::Feed => self.feeds.on_reply(link.node, reply.into_owned()),
                _ => self.on_reply(id, reply, clients, env)?,
            }
        }
        self.charge_unfinished(id, clients)
    }

    /// Counts the replies of a section that goes on as the output of its client.
    fn charge_unfinished(&mut self, id: LinkId, clients: &mut Clients) -> Result<(), End> {
        let Some(link) = self.links.get(id) else { return Ok(()) };
        let Some(&(ticket, _)) = link.sections.front() else {
            let is_expected = link.begun.len() < GOODBYE.len() || link.duty == Duty::Feed;
            return if is_expected { Ok(()) } else { Err(End::Broken) };
        };
        match self.sessions.get(ticket) {
            Some(session) => {
                let (client, round) = (client_of(clients, ticket), &session.round);
                client.forwarded_bytes = round.heap_bytes() + link.begun.len();
                client.reply.spare_bytes(round.reply_bytes() + link.begun.len());
                self.served.push(ticket.token);
            }
            // Nobody wants this reply. Its beginning stays, so that it cannot look like another.
            None => link.begun.truncate(2 * GOODBYE.len()),
        }
        Ok(())
    }

    #[inline]
    fn on_reply(
        &mut self,
        id: LinkId,
        reply: Cow<'_, [u8]>,
        clients: &mut Clients,
        env: &Env<'_>,
    ) -> Result<(), Broken> {
        let link = self.links.get(id).expect("the reply has come from this link");
        let (ticket, section) = link.sections.front_mut().ok_or(Broken)?;
        section.missing -= 1;
        let Some(tenure) = section.tenure else {
            section.tenure = Some(Receipt::parse_push(&reply).ok_or(Broken)?.tenure);
            return Ok(());
        };
        if let Some(session) = self.sessions.get(*ticket)
            && let client = client_of(clients, *ticket)
            && !is_closing(client)
        {
            if session.round.mode == Mode::Watch && reply.starts_with(b"+") {
                session.watch = Some(id);
            }
            if session.round.on_reply(section, reply, env.cluster, &mut client.reply) {
                session.writes.note(section.node, tenure);
            }
        }
        if section.missing == 0 {
            self.end_section(id, clients, env);
        }
        Ok(())
    }

    fn end_section(&mut self, id: LinkId, clients: &mut Clients, env: &Env<'_>) {
        let link = self.links.get(id).expect("the section is on this link");
        let (ticket, _) = link.sections.pop_front().expect("a section has ended");
        let mut session = self.sessions.get(ticket);
        if link.sections.is_empty() && session.as_ref().is_none_or(|it| it.watch != Some(id)) {
            session.iter_mut().for_each(|session| session.links.retain(|&other| other != id));
            self.links.release(id, env.now_ms);
        }
        if session.is_some_and(|session| session.round.end_section()) {
            self.end_attempt(ticket, clients, env);
        }
    }

    fn end_attempt(&mut self, ticket: Ticket, clients: &mut Clients, env: &Env<'_>) {
        let round = &mut self.sessions.get(ticket).expect("an attempt has a client").round;
        let client = client_of(clients, ticket);
        let next = match is_closing(client) {
            true => Next::CloseClient,
            false => round.end_attempt(env, &mut self.rng, &mut client.reply),
        };
        match next {
            Next::RetryNow => self.due.push(ticket),
            Next::RetryLater => self.refused.push(ticket),
            Next::CloseClient => return self.close_client(ticket, clients),
            Next::Done | Next::WatchLost => {
                let gathered = round.gathered.take();
                round.clear();
                client.forwarded_bytes = 0;
                // The output may have grown beyond the limits.
                client.reply.spare_bytes(0);
                if next == Next::WatchLost || client.watched_slot.is_none() {
                    self.end_watch(ticket, env.now_ms);
                }
                match gathered {
                    Some(replies) => self.gathered.push((ticket.id, replies)),
                    None => clients.set_blocked_at(ticket.token, None),
                }
            }
        }
        self.served.push(ticket.token);
    }

    /// The client still gets the replies that are complete, as from a server that fails.
    fn close_client(&mut self, ticket: Ticket, clients: &mut Clients) {
        let client = client_of(clients, ticket);
        log::debug!("Closing client {}, whose forwarded request has no reply", client.peer);
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        self.forget(client);
        clients.set_blocked_at(ticket.token, None);
        self.served.push(ticket.token);
    }
}

/// Failures.
impl Forwarding {
    fn close_link(&mut self, id: LinkId, end: End, clients: &mut Clients, env: &Env<'_>) {
        // The link may have closed with its client.
        let Some(link) = self.links.contains(id).then(|| self.links.close(id)).flatten() else {
            return;
        };
        if let Duty::Own(ticket) = link.duty
            && let Some(session) = self.sessions.get(ticket)
        {
            session.links.retain(|&other| other != id);
            session.watch.take_if(|watch| *watch == id);
        }
        if link.duty == Duty::Feed {
            self.feeds.on_lost(link.node);
        }
        let cause = if end == End::Goodbye { Cause::NotRun } else { Cause::InDoubt };
        for (ticket, _) in link.sections {
            self.fail_section(ticket, link.node, cause, clients, env);
        }
    }

    /// Handles a link that could not be opened. A refused login will not mend itself, so clients
    /// learn of it at once.
    fn on_failure(&mut self, node: NodeIndex, why: &Failure, clients: &mut Clients, env: &Env<'_>) {
        let (Failure::Login(reply) | Failure::Last(reply)) = why else {
            log::debug!("Can't open a link for the standalone port: {why:?}");
            let is_full =
                matches!(why, Failure::Identity(it) if it.contains("max number of clients"));
            let cause = if is_full { Cause::Full } else { Cause::NotRun };
            return self.fail_waiting(node, cause, clients, env);
        };
        let words = format!(
            "A node refuses forwarded requests. Check masterauth and masteruser. It replies: {}",
            reply.trim_start_matches('-').replace('\r', " ")
        );
        if env.now_ms >= self.next_warning_ms {
            self.next_warning_ms = env.now_ms + WARNING_MS;
            log::warn!("{words}");
        }
        self.fail_waiting(node, Cause::Denied(&format!("ERR {words}")), clients, env);
    }

    fn fail_waiting(&mut self, node: NodeIndex, why: Cause, clients: &mut Clients, env: &Env<'_>) {
        for duty in self.links.pool(node, env).take_waiting() {
            match duty {
                Duty::Own(ticket) => self.fail_section(ticket, node, why, clients, env),
                _ => self.feeds.on_lost(node),
            }
        }
    }

    fn fail_section(
        &mut self,
        ticket: Ticket,
        node: NodeIndex,
        cause: Cause<'_>,
        clients: &mut Clients,
        env: &Env<'_>,
    ) {
        let Some(session) = self.sessions.get(ticket) else { return };
        let (round, client) = (&mut session.round, client_of(clients, ticket));
        match cause {
            Cause::InDoubt => round.on_broken_link(node),
            Cause::Denied(error) if !is_closing(client) => {
                round.deny(node, error, &mut client.reply)
            }
            Cause::Full => {
                round.note_error("ERR max number of clients reached on the node that has the data");
                round.take_back(node);
            }
            Cause::Denied(_) | Cause::NotRun => round.take_back(node),
        }
        if round.end_section() {
            self.end_attempt(ticket, clients, env);
        }
    }
}
