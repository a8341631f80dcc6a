//! The first half of an attempt: choosing a node for each sub-request, and encoding the per-node
//! batches.

use base::limits::SLOTS;
use clients::Client;
use clients::client::ClientFlags;
use clients::feed_wire::FeedPosition;
use clients::link::slots_digest;
use cluster::{Cluster, NodeIndex};
use config::acl::DEFAULT_USER;

use super::{Batch, BatchMode, NodeBatch, PollRule, SubRequest, SubRequestState, Target};
use crate::wire::{ForwardHeader, ForwardOptions};
use crate::{ProxyEnv, UNREAD_BYTES_MAX};

/// Larger batches get an exclusive link, so that other clients are not affected if the batch hits
/// one of the upstream's limits.
const SHARED_BYTES_MAX: usize = 256 * 1024;

/// What an attempt needs to know about the nodes.
pub(crate) struct Routes<'a> {
    pub cluster: &'a Cluster,
    /// The node on which the client has watched keys.
    pub watcher: Option<NodeIndex>,
    /// The node for [`Target::Publisher`].
    pub publisher: Option<NodeIndex>,
    /// Whether this batch may be sent to a node.
    pub is_usable: &'a dyn Fn(NodeIndex) -> bool,
}

/// Where some unanswered sub-requests have to go.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Destinations {
    #[default]
    Empty,
    One(Option<NodeIndex>),
    Several,
}

impl Destinations {
    /// Adds a sub-request. Returns whether all earlier ones go to the same node, whose link then
    /// keeps them in order.
    #[inline]
    fn add(&mut self, node: Option<NodeIndex>) -> bool {
        let is_same = *self == Destinations::Empty || *self == Destinations::One(node);
        *self = if is_same { Destinations::One(node) } else { Destinations::Several };
        is_same
    }
}

impl Batch {
    /// Starts an attempt by assigning the unsent sub-requests to nodes. The nodes used are pushed
    /// to `nodes`, which must be empty.
    pub(crate) fn route(&mut self, routes: &Routes<'_>, nodes: &mut Vec<NodeIndex>) {
        assert_eq!(self.node_batches, 0, "one attempt runs at a time");
        if self.mode == BatchMode::AllSlots && !self.fan_out_to_all_owners(routes) {
            return;
        }

        // ASKING applies to a single request, so send that request alone. Later requests for the
        // same slot must not overtake it.
        let asked =
            self.sub_requests.iter().position(|sub| matches!(sub.target, Target::Asked(..)));
        let sub_requests = match asked {
            Some(at) => at..at + 1,
            // Too much is buffered already, and more replies would only queue up behind the one for
            // the oldest request.
            None if self.reply_bytes > UNREAD_BYTES_MAX => self.pending[0].sub_requests.clone(),
            None => 0..self.sub_requests.len(),
        };

        let mut earlier = Destinations::default();
        let mut earlier_publishers = Destinations::default();
        // The nodes for which a sub-request is held back, so that all later ones must wait too.
        let mut held = Vec::new();
        for sub_request in &mut self.sub_requests[sub_requests] {
            if sub_request.state != SubRequestState::Unsent {
                continue;
            }
            let node = match sub_request.target {
                _ if self.continues_watch => routes.watcher,
                Target::Publisher => routes.publisher,
                Target::Slot(slot) => routes.cluster.slots().owner(slot),
                Target::Asked(_, node)
                | Target::Node(node)
                | Target::Owner(node, _)
                | Target::Written(node, _) => Some(node),
            };

            let traits = sub_request.traits;
            let follows_all = earlier.add(node);
            let keeps_message_order = !traits.publishes || earlier_publishers.add(node);
            let must_wait = (traits.is_keyless && !follows_all) || !keeps_message_order;
            match node {
                Some(node) if held.contains(&node) => {}
                Some(node) if must_wait => held.push(node),
                Some(node) if nodes.contains(&node) => {
                    sub_request.state = SubRequestState::Routed(node)
                }
                Some(node) if (routes.is_usable)(node) => {
                    nodes.push(node);
                    sub_request.state = SubRequestState::Routed(node);
                }
                _ => sub_request.end_attempt(SubRequestState::Unsent),
            }
        }
        self.node_batches = nodes.len();
    }

    /// Creates a sub-request for each primary that owns slots. Replies from earlier attempts are
    /// kept as long as their node still owns the same slots. Returns false if the fan-out cannot be
    /// complete, because a primary is unreachable or a required slot is unassigned.
    fn fan_out_to_all_owners(&mut self, routes: &Routes<'_>) -> bool {
        let cluster = routes.cluster;
        let slots = |node| cluster.slots().owned_by(node).filter(|slots| !slots.is_empty());
        let owners = cluster.nodes().iter().filter_map(|(node, _)| Some((node, slots(node)?)));
        let owners: Vec<_> = owners.collect();
        let needs_all = self.is_query || cluster.settings().require_full_coverage;
        let lacks_slots = needs_all && cluster.slots().assigned() < SLOTS;
        if lacks_slots
            || owners.is_empty()
            || !owners.iter().all(|&(node, _)| (routes.is_usable)(node))
        {
            return false;
        }

        let traits = self.sub_requests[0].traits;
        let targets: Vec<Target> =
            owners.iter().map(|&(node, slots)| Target::Owner(node, slots_digest(slots))).collect();
        self.sub_requests.retain(|sub| targets.contains(&sub.target));
        for target in targets {
            if !self.sub_requests.iter().any(|sub| sub.target == target) {
                self.add_sub_request(target, 0, traits);
            }
        }

        self.pending[0].sub_requests = 0..self.sub_requests.len();
        let replies = self.sub_requests.iter().map(|sub| sub.reply.bytes(&self.short_replies));
        self.reply_bytes = replies.map(<[u8]>::len).sum();
        true
    }

    /// Returns true if the batch could hold up or break a shared link: because of its mode, its
    /// size, or because several links have already broken under it.
    pub(crate) fn needs_own_link(&self) -> bool {
        let may_share = matches!(self.mode, BatchMode::Pipeline | BatchMode::Single);
        !may_share || self.requests.len() > SHARED_BYTES_MAX || self.breaks > 1
    }

    /// Appends the header and the sub-requests routed to `node` to `out`. `published` is the end
    /// of the client's earlier messages.
    pub(crate) fn write_node_batch(
        &mut self,
        node: NodeIndex,
        client: &Client,
        published: Option<FeedPosition>,
        env: &ProxyEnv<'_>,
        out: &mut Vec<u8>,
    ) -> NodeBatch {
        let is_routed = |sub: &SubRequest| sub.is_routed_to(node);
        let next_sub_request =
            self.sub_requests.iter().position(is_routed).expect("a per-node batch is not empty");
        let routed = || self.sub_requests[next_sub_request..].iter().filter(|sub| is_routed(sub));
        let publishes = self.publishes && routed().any(|sub| sub.traits.publishes);

        let mut header = self.header(self.sub_requests[next_sub_request].target, client, env);
        if publishes {
            header.after = published;
        }
        header.write(out);

        // Count the replies to expect, starting with the one to the header.
        let mut missing = 1;
        for sub_request in routed() {
            out.extend_from_slice(&self.requests[sub_request.request.clone()]);
            missing += sub_request.traits.queue_replies + 1;
        }

        let has_trailer = publishes || client.tracking.is_some();
        if has_trailer {
            let options = ForwardOptions::WATCHING;
            ForwardHeader { user: DEFAULT_USER, options, ..ForwardHeader::default() }.write(out);
            missing += 1;
        }

        NodeBatch {
            node,
            missing,
            role_incarnation: None,
            next_sub_request,
            has_trailer,
            has_published: false,
            queue_replies: 0,
            queue_error: None,
        }
    }

    /// Returns the value of [`ForwardHeader::fieldsets`]. The reply to a change can depend on all
    /// fieldsets of the client.
    fn needed_fieldsets<'a>(&'a self, client: &'a Client) -> Vec<(&'a [u8], Vec<&'a [u8]>)> {
        let with_fields = |name| Some((name, client.fieldsets.get(name)?.iter_from(0).collect()));
        if self.fieldset_changes.is_empty() {
            self.fieldsets.iter().map(|name| &name[..]).filter_map(with_fields).collect()
        } else {
            client.fieldsets.names().filter_map(with_fields).collect()
        }
    }

    /// Builds the header of a per-node batch whose first sub-request has the target `first`.
    fn header<'a>(
        &'a self,
        first: Target,
        client: &'a Client,
        env: &ProxyEnv<'a>,
    ) -> ForwardHeader<'a> {
        let mut options = ForwardOptions::empty();
        options.set(ForwardOptions::ASKING, matches!(first, Target::Asked(..)));
        options.set(ForwardOptions::NOTOUCH, client.is(ClientFlags::NO_TOUCH));
        options.set(ForwardOptions::WATCHING, self.continues_watch);
        options.set(ForwardOptions::UNSHARDED, env.sharding.is_unsharded(client.db));
        if let Some(tracking) = &client.tracking {
            options |= ForwardOptions::TRACKING;
            options.set(ForwardOptions::CACHING, self.is_cached);
            options.set(ForwardOptions::NOLOOP, tracking.noloop);
        }
        // CLIENT KILL treats its own caller specially.
        let needs_id =
            client.tracking.is_some() || self.mode == BatchMode::Poll(PollRule::Complete);

        let texts = self.scripts.iter().filter_map(|name| Some(&*env.scripts.script(name)?.text));
        ForwardHeader {
            user: client.user_name(env.acl),
            db: client.db,
            protocol: if self.is_query { client.query_protocol() } else { client.reply.protocol },
            address: &client.peer,
            options,
            slots: if let Target::Owner(_, digest) = first { Some(digest) } else { None },
            client: needs_id.then_some(client.id),
            after: None,
            proofs: Vec::new(),
            fieldsets: self.needed_fieldsets(client),
            // Under WATCH, send the scripts up front, because a refusal would cancel the watch.
            scripts: if self.sends_scripts || self.continues_watch {
                Some(texts.collect())
            } else {
                None
            },
        }
    }
}
