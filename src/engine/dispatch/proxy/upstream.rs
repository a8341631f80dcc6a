//! The receiving side of proxy mode ([`proxy`]). A *proxy node* forwards its clients'
//! requests over a connection (a *link*) to this node, the *upstream*.
//!
//! A CLIENT FORWARD *header* starts the requests of one client (a *per-node batch*). The link then
//! acts as a client of the named user, and its requests go through all the usual gates (the checks
//! that precede a command). A request that this node cannot serve gets a [`Refusal`] instead of an
//! error, so that the proxy node can retry it.

use base::limits::REPLY_BYTES_PER_TURN;
use base::resp::{Args, Error, OwnedArgs, write_command};
use base::slots::Slot;
use clients::Client;
use clients::client::{Blocked, ClientFlags};
use clients::feed_wire::FeedRequest;
use clients::link::BatchVerdict;
use clients::tracking::{ClientTracking, TrackingMode};
use config::acl::{DenialReason, UserId};
use proxy::wire::{ForwardHeader, ForwardOptions, GOODBYE, HeaderAck, MULTI, Refusal};
use proxy::{UNREAD_BYTES_MAX, delivery_timeout};
use scripting::digest;
use storage::keyspace::Listeners;

use super::{Refused, check_nodes_for, check_sharding};
use crate::core::{Actor, Core, Task};
use crate::dispatch::command::Flags;
use crate::dispatch::execute::{self, Request, RequestOutcome};
use crate::dispatch::{scripts, transaction};

/// Handles headers and refusals. Returns `None` if the request should be executed normally.
#[inline]
pub(super) fn intercept(
    core: &mut Core,
    client: &mut Client,
    request: &Request,
) -> Option<RequestOutcome> {
    let link = client.link().expect("the caller has checked the kind");
    let is_feed = matches!(link.verdict, BatchVerdict::Feed);

    // Flush first, because unsent replies would count against the next client's output limits.
    if !is_feed && client.reply.output.pending() > REPLY_BYTES_PER_TURN / 2 {
        core.clients.set_blocked(client, Some(Blocked::Draining));
        return Some(RequestOutcome::Postponed);
    }

    let flags = request.entry.map_or(Flags::empty(), |entry| entry.command.flags);
    match &link.verdict {
        BatchVerdict::Feed => match FeedRequest::parse(request.args) {
            Some(feed_request) => {
                core.clients.on_feed_request(client, feed_request);
                core.keyspace
                    .effects
                    .journal
                    .set_listening(Listeners::TRACKING, core.clients.tracking().is_in_use());
            }
            None => client.flags |= ClientFlags::CLOSE_ASAP,
        },
        _ if flags.contains(Flags::BEGINS_NODE_BATCH) => {
            if let Err(error) = begin_node_batch(core, client, request.args) {
                execute::reply_error(core, client, &error);
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            }
        }
        BatchVerdict::Refused => client.reply.raw(&Refusal::Behind.encode()),
        BatchVerdict::Denied(error) => execute::refuse(core, client, request.entry, &error.clone()),
        BatchVerdict::Runs
            if output_end(client) > link.output_max && !client.is(ClientFlags::MULTI) =>
        {
            refuse_node_batch(core, client, Refusal::Behind);
        }
        BatchVerdict::Runs if request.args.at(0) == MULTI => {
            transaction::begin(core, client);
            client.reply.ok();
        }
        BatchVerdict::Runs if flags.contains(Flags::RUNS_NAMED) && !link.has_scripts => {
            let name = digest::parse(request.args.get(1)?)?;
            if core.scripts.script(&name).is_some() {
                return None;
            }
            refuse_node_batch(core, client, Refusal::Script);
        }
        BatchVerdict::Runs => return None,
    }
    Some(RequestOutcome::Done)
}

/// Implements CLIENT FORWARD. The first successful call turns the client into a link.
pub fn begin_node_batch(core: &mut Core, client: &mut Client, args: Args<'_>) -> Result<(), Error> {
    if !client.is(ClientFlags::AUTHENTICATED) {
        return Err(Error::NoAuth);
    }
    let header = ForwardHeader::parse(args).ok_or(Error::Syntax)?;
    let has_secret = match client.link() {
        Some(link) => link.has_secret,
        None => proves_secret(core, &header),
    };
    check_link_user(core, client, has_secret)?;
    if !client.is_link() {
        client.check_may_change_kind()?;
    }
    let has = |option| header.options.contains(option);

    client.fieldsets = Default::default();
    for (name, fields) in &header.fieldsets {
        client.fieldsets.prepare(name, OwnedArgs::from_parts(fields.iter().copied()).args())?;
    }

    // Drop any MULTI or WATCH state that the previous per-node batch has left on this link.
    if client.is(ClientFlags::MULTI)
        || (client.watched_slot.is_some() && !has(ForwardOptions::WATCHING))
    {
        transaction::discard(core, client);
    }

    // Without a timeout, a blocking command on a dead link would pop an element for nobody.
    let is_feed = has(ForwardOptions::FEED);
    if let Some(cluster) = &core.cluster
        && (is_feed || !client.is_link())
    {
        core.tasks.push(Task::SetDeliveryTimeout(client.id, delivery_timeout(cluster, is_feed)));
    }

    if client.is_link() {
        client.reply.output.tail().extend_from_slice(HeaderAck::PUSH);
    }
    let ack = HeaderAck {
        role_incarnation: core.proxy.role_incarnation(),
        client: client.id.0,
        position: header.address.is_empty().then_some(core.clients.feeds.position()),
    };
    ack.write(client.reply.output.tail());

    let user = check_header(core, &header);
    let output_start = output_end(client);
    client.db = if user.is_ok() { header.db } else { 0 };
    let link = client.act_as(&core.acl, user, header.address);
    link.has_secret = has_secret;
    link.slots = header.slots;
    link.client = header.client;
    link.has_scripts = header.scripts.is_some();
    link.output_max = output_start + UNREAD_BYTES_MAX as u64;
    if is_feed {
        link.verdict = BatchVerdict::Feed;
        core.clients.start_feed(client);
    }

    client.reply.protocol = header.protocol;
    client.flags.set(ClientFlags::ASKING, has(ForwardOptions::ASKING));
    client.flags.set(ClientFlags::NO_TOUCH, has(ForwardOptions::NOTOUCH));
    // The client's earlier writes may have used any link, so WAIT must wait for all writes.
    client.logged_to = core.log.end();

    for text in header.scripts.iter().flatten() {
        scripts::define(core, text);
    }
    if has(ForwardOptions::MULTI) {
        transaction::begin(core, client);
    }
    if let Some(position) = header.after {
        core.with_clients(|clients, env| clients.order_messages_after(env, position));
    }
    set_tracking(core, client, header.options);
    Ok(())
}

/// Lets a link track keys on behalf of its current client.
fn set_tracking(core: &mut Core, link: &mut Client, options: ForwardOptions) {
    core.clients.disable_tracking(link, &mut core.keyspace);
    if !options.contains(ForwardOptions::TRACKING) {
        return;
    }

    let is_cached = options.contains(ForwardOptions::CACHING);
    let settings = ClientTracking {
        mode: if is_cached { TrackingMode::Read } else { TrackingMode::OptIn { caching: None } },
        noloop: options.contains(ForwardOptions::NOLOOP),
        ..ClientTracking::default()
    };
    core.clients.enable_tracking(link, &mut core.keyspace, settings);
}

/// Checks that the client may become a link. Because a link can impersonate any user, no ACL rule
/// grants this: `+client` is common in existing ACL files.
fn check_link_user(core: &mut Core, client: &Client, has_secret: bool) -> Result<(), Error> {
    if core.cluster.is_none() {
        return Err(Error::ClusterDisabled);
    } else if client.may_be_link(has_secret, &core.acl, &core.config) {
        return Ok(());
    }

    core.log_denied(client, Actor::Client, DenialReason::Command, b"client|forward", None);
    let message =
        "NOPERM Only masteruser with cluster-secret, or a user with all permissions, may forward";
    Err(Error::Custom(message.into()))
}

/// Whether a header proves that its sender has one of this node's values of `cluster-secret`.
fn proves_secret(core: &Core, header: &ForwardHeader<'_>) -> bool {
    let Some(cluster) = &core.cluster else { return false };
    let own_id = cluster.me().id;
    let secrets = core.certificates.for_bus();
    header
        .proofs
        .iter()
        .any(|proof| secrets.iter().any(|secret| secret.accepts_proof(own_id.as_bytes(), proof)))
}

/// Returns the user for a per-node batch, or the error with which to fail each of its requests.
fn check_header(core: &Core, header: &ForwardHeader<'_>) -> Result<UserId, Error> {
    if header.db >= core.keyspace.databases() {
        return Err(Error::DbIndexOutOfRange);
    }
    check_sharding(core, header.db, header.options.contains(ForwardOptions::UNSHARDED))?;
    check_nodes_for(core, header.db)?;

    let message = "NOPERM The user is missing or disabled on the node that has the data";
    core.acl.enabled(header.user).ok_or_else(|| Error::Custom(message.into()))
}

/// Turns a gate's error into the refusal that tells the proxy node how to retry.
pub(super) fn refuse(core: &mut Core, client: &mut Client, refused: Refused<'_>) {
    let importer = match (refused.error, &core.cluster) {
        (Error::Ask(redirect), Some(cluster)) => {
            cluster.slots().migrating_to(Slot(redirect.slot)).map(|node| cluster.nodes()[node].id)
        }
        _ => None,
    };

    if refused.has_waited && refused.entry.command.flags.contains(Flags::BLOCKING) {
        let mut request = Vec::new();
        write_command(&mut request, refused.args.iter_from(0));
        refuse_node_batch(core, client, Refusal::Waited(&request));
    } else if let Some(id) = importer {
        refuse_node_batch(core, client, Refusal::Ask(id.as_bytes()));
    } else {
        refuse_node_batch(
            core,
            client,
            Refusal::Elsewhere(Refusal::error_text(refused.error).as_bytes()),
        );
    }
}

/// Refuses a request and the rest of its per-node batch (rule 3 in [`proxy`]).
fn refuse_node_batch(core: &mut Core, client: &mut Client, refusal: Refusal<'_>) {
    transaction::discard(core, client);
    client.reply.raw(&refusal.encode());
    if let Some(link) = client.link_mut() {
        link.verdict = BatchVerdict::Refused;
    }
}

/// Returns the total number of reply bytes produced for the client, whether sent or pending.
#[inline]
pub(super) fn output_end(client: &Client) -> u64 {
    client.traffic.output_bytes + client.reply.output.pending() as u64
}

/// Replaces a reply that exceeded an output limit with a refusal, so that only the responsible
/// client is disconnected and the link survives.
#[inline]
pub(super) fn check_overflow(core: &mut Core, client: &mut Client, reply_start: u64) {
    if client.reply.overflow.is_some()
        && let Some(earlier_bytes) = reply_start.checked_sub(client.traffic.output_bytes)
    {
        client.reply.output.truncate(earlier_bytes as usize);
        client.reply.overflow = None;
        client.update_mute();
        refuse_node_batch(core, client, Refusal::Overflow);
    }
}

/// Sends [`GOODBYE`] on all links. Call this before the final flush at shutdown, so that the proxy
/// nodes can resend their unanswered requests elsewhere instead of disconnecting clients.
pub fn say_goodbye(core: &mut Core) {
    let has_replied_to_all = |client: &&Client| {
        let is_closing = client.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP);
        let is_between_requests =
            matches!(client.blocked, None | Some(Blocked::Postponed | Blocked::Draining));
        client.is_link() && !is_closing && is_between_requests
    };

    let links = core.clients.in_order(None).filter(has_replied_to_all);
    for token in links.map(|link| link.token).collect::<Vec<_>>() {
        if let Some(link) = core.clients.get_mut(token) {
            link.reply.raw(GOODBYE);
        }
        core.clients.list_for_writing(token);
    }
}
