//! Client-side caching in proxy mode (`proxy`).
//!
//! The node that runs a read records the key under the ID of the client, which is unique in the
//! cluster. It sends the invalidation on the feed to that client's proxy node. Three more rules
//! keep a cache from staying stale:
//!
//! - A feed can overtake the link with the reply, and the client would then cache the old value
//!   after its invalidation. So an invalidation that arrives during a forwarded read is repeated
//!   after the reply.
//! - The tracked keys do not move with a slot, so a change of owners flushes the caches.
//! - An invalidation by the client's own write follows the reply on the same link, so that the
//!   client reads its own writes, as on a single server.

use std::collections::BTreeSet;

use cluster::{Cluster, ClusterState};

use super::Tracking;
use super::invalidation::{Changed, Notice, RunningClient};
use crate::feed_wire::FeedRecord;
use crate::feeds::OutgoingFeed;
use crate::interests::InterestKind;
use crate::link::slots_digest;
use crate::{ClientId, Clients, ClientsEnv};

/// If more bytes of key names would have to be repeated, the cache is flushed instead.
const REPEATED_BYTES_MAX: usize = 64 * 1024;

/// The invalidations that a client has got while a read of it was being forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlyInvalidations {
    keys: BTreeSet<Box<[u8]>>,
    key_bytes: usize,
    has_flush: bool,
}

impl EarlyInvalidations {
    pub(super) fn add(&mut self, changed: Changed<'_>) {
        let keys = match &changed {
            Changed::Key(key) => std::slice::from_ref(key),
            Changed::Keys(keys) => keys,
            Changed::All => return self.add_flush(),
        };
        for &key in keys {
            if self.key_bytes + key.len() > REPEATED_BYTES_MAX {
                return self.add_flush();
            }
            if self.keys.insert(key.into()) {
                self.key_bytes += key.len();
            }
        }
    }

    /// Requests a flush after the reply.
    pub fn add_flush(&mut self) {
        self.has_flush = true;
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_flush
    }
}

/// The routing under which the caches were filled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CachedRouting {
    table_version: u64,
    is_up: bool,
    /// The digest of the slots that this node serves.
    own_slots: i64,
}

impl Tracking {
    pub(crate) fn set_feed_prefix(&mut self, feed: ClientId, prefix: &[u8], is_on: bool) {
        if is_on {
            self.feed_prefixes.add(prefix, feed);
        } else {
            self.feed_prefixes.remove(prefix, feed);
        }
    }

    pub(crate) fn note_remote_change(&mut self, key: &[u8], by: ClientId) {
        self.standalone_prefixes.note(key, Some(by));
    }

    /// Whether [`Clients::follow_routing`] has anything to do.
    #[inline]
    pub fn lags_behind(&self, cluster: &Cluster) -> bool {
        self.routing.table_version != cluster.slots().version()
            || self.routing.is_up != (cluster.routing().state() == ClusterState::Ok)
    }
}

impl Clients {
    /// Flushes the caches after the slot table or the cluster state has changed.
    pub fn follow_routing(&mut self, env: &ClientsEnv<'_>, cluster: &Cluster) {
        let routing = CachedRouting {
            table_version: cluster.slots().version(),
            is_up: cluster.routing().state() == ClusterState::Ok,
            own_slots: slots_digest(cluster.slots().stable()),
        };
        let former = std::mem::replace(&mut self.tracking.routing, routing);

        self.flush_standalone_caches(env);
        // A proxy node may never see this change, for example if a slot moves away and back.
        if routing.own_slots != former.own_slots {
            self.feed(env, FeedRecord::Flush, 0, OutgoingFeed::has_readers);
        }
    }

    pub(crate) fn flush_standalone_caches(&mut self, env: &ClientsEnv<'_>) {
        let names = self.interests.names(InterestKind::Reader);
        let ids = names.filter_map(|name| Some(u64::from_be_bytes(name.try_into().ok()?)));
        for id in ids.collect::<Vec<_>>() {
            self.invalidate_for(env, ClientId(id), None);
        }
    }

    /// Invalidates one key, or all keys, in the cache of a client of this node.
    pub(crate) fn invalidate_for(
        &mut self,
        env: &ClientsEnv<'_>,
        reader: ClientId,
        key: Option<&[u8]>,
    ) {
        let mut notice = Notice::new(key.map_or(Changed::All, Changed::Key));
        self.send_notice(env, &mut None, reader, &mut notice);

        // The message has already spent time on the network, so it does not wait for further ones.
        let settings = self.by_id(reader).and_then(|client| client.tracking.as_ref());
        let receiver = settings.and_then(|settings| settings.redirect).unwrap_or(reader);
        if let Some(token) = self.token_of(receiver) {
            self.list_for_writing(token);
        }
    }

    /// Sends invalidations again, now that the replies which they may have overtaken are written.
    pub fn repeat_invalidations(
        &mut self,
        env: &ClientsEnv,
        id: ClientId,
        early: &EarlyInvalidations,
    ) {
        if early.has_flush {
            self.invalidate_for(env, id, None);
            return;
        }
        for key in &early.keys {
            self.invalidate_for(env, id, Some(key));
        }
    }

    /// Sends an invalidation through a link or a feed. Returns false if the reader is a client of
    /// this node that has to get it directly.
    pub(super) fn invalidate_remotely(
        &mut self,
        env: &ClientsEnv<'_>,
        running: RunningClient<'_, '_>,
        reader: ClientId,
        key: &[u8],
    ) -> bool {
        let record = FeedRecord::Invalidate { reader, key };
        if let Some(link) = running
            && link.is_link()
            && link.origin_id() == reader
            && let Some(settings) = &link.tracking
        {
            if !settings.noloop {
                link.pushes.extend(record.encode());
            }
            return true;
        }

        let is_remote = self.tracking.has_remote_readers && self.token_of(reader).is_none();
        if is_remote {
            self.feed(env, record, 0, |feed| feed.has_reader(reader));
        }
        is_remote
    }

    /// Sends the changed keys with tracked prefixes to the proxy nodes that have asked for them.
    pub(super) fn feed_changed_keys(&mut self, env: &ClientsEnv<'_>) {
        for (feeds, keys) in self.tracking.feed_prefixes.take_changed() {
            for (key, by) in &keys {
                let record = FeedRecord::Changed { by: by.unwrap_or_default(), key };
                self.feed(env, record, 0, |feed| feeds.contains(&feed.id));
            }
        }
    }
}
