//! Client-side caching: a client receives an invalidation message when a key that it tracks
//! changes.
//!
//! A client tracks either the keys that it has read (`table`) or all keys with certain prefixes
//! (`broadcast`). The keyspace records which keys have changed. Messages are sent after the command
//! or at the end of the event-loop iteration, and the client that sent the command gets its message
//! after the reply. `proxied` has the additional rules for the standalone port.

mod broadcast;
mod bucket;
mod invalidation;
mod proxied;
mod table;

use std::collections::BTreeSet;

use base::CommandId;
use base::limits::TRACKING_LONG_KEY_BYTES_MAX;
use base::rng::Rng;
use broadcast::Prefixes;
pub(super) use invalidation::INVALIDATION_CHANNEL;
use proxied::CachedRouting;
pub use proxied::EarlyInvalidations;
use storage::keyspace::{Keyspace, Listeners};
use table::TrackingTable;

use super::interests::InterestKind;
use super::{Client, ClientId, Clients, ClientsEnv};

/// Number of keys that one run removes from a table with too many keys. If several runs in a row
/// were not enough, more keys are removed.
const FORGOTTEN_PER_RUN: usize = 100;
/// Number of buckets that one run of the cron frees from unused tables.
const FREED_PER_RUN: usize = 8192;

/// The options of CLIENT TRACKING ON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTracking {
    /// The client that gets the invalidation messages instead of this client.
    pub redirect: Option<ClientId>,
    /// Whether the client in `redirect` has disconnected.
    pub redirect_broken: bool,
    /// Whether the client gets no messages about its own changes.
    pub noloop: bool,
    pub mode: TrackingMode,
    /// `Some` while a read of the client is being forwarded.
    pub early: Option<EarlyInvalidations>,
}

/// For which keys a client gets invalidation messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// Keys that the client has read.
    #[default]
    Read,
    /// Keys that the client has read by commands after CLIENT CACHING YES.
    OptIn {
        /// `Some` while CLIENT CACHING YES applies. Holds the ID of the command CLIENT, so that
        /// `end_caching` can recognize its subcommands. Other subcommands of CLIENT do not reset
        /// this field.
        caching: Option<CommandId>,
    },
    /// Keys that the client has read, except by commands after CLIENT CACHING NO.
    OptOut {
        /// The same as in `OptIn`, but after CLIENT CACHING NO.
        caching: Option<CommandId>,
    },
    /// Keys with one of these prefixes.
    Broadcast(BTreeSet<Box<[u8]>>),
}

impl TrackingMode {
    /// Whether the keys that the client reads are recorded.
    fn remembers(&self) -> bool {
        match self {
            TrackingMode::Read => true,
            TrackingMode::OptIn { caching } => caching.is_some(),
            TrackingMode::OptOut { caching } => caching.is_none(),
            TrackingMode::Broadcast(_) => false,
        }
    }

    /// Whether the client gets messages for prefixes.
    pub fn is_broadcast(&self) -> bool {
        matches!(self, TrackingMode::Broadcast(_))
    }
}

impl Client {
    /// Whether the keys that the running command reads are recorded.
    #[inline]
    pub fn remembers_keys(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| tracking.mode.remembers())
    }

    /// Resets CLIENT CACHING after a command. `container` is the container of that command, if it
    /// is a subcommand. CLIENT CACHING applies to the next command that is not a subcommand of
    /// CLIENT, or to the next transaction.
    pub fn end_caching(&mut self, container: Option<CommandId>) {
        let mode = self.tracking.as_mut().map(|tracking| &mut tracking.mode);
        if let Some(TrackingMode::OptIn { caching } | TrackingMode::OptOut { caching }) = mode
            && *caching != container
        {
            *caching = None;
        }
    }

    /// Returns the id of the client that gets the messages, for CLIENT LIST. 0 means the client
    /// itself, and -1 means that tracking is off.
    pub fn redirect_number(&self) -> i64 {
        let tracking = self.tracking.as_ref();
        tracking.map_or(-1, |tracking| tracking.redirect.map_or(0, |ClientId(id)| id as i64))
    }
}

impl ClientTracking {
    fn heap_bytes(&self) -> usize {
        // An estimate of the allocation and tree overhead for each prefix.
        const PREFIX_OVERHEAD_BYTES: usize = 32;
        let prefixes = match &self.mode {
            TrackingMode::Broadcast(prefixes) => {
                prefixes.iter().map(|prefix| prefix.len() + PREFIX_OVERHEAD_BYTES).sum()
            }
            _ => 0,
        };
        size_of::<ClientTracking>() + prefixes
    }
}

/// The state of client-side caching.
#[derive(Default)]
pub struct Tracking {
    table: TrackingTable,
    /// The prefixes of clients on the regular port, which see the changes on this node.
    prefixes: Prefixes,
    /// The prefixes of clients on the standalone port, which see the changes on all primaries.
    standalone_prefixes: Prefixes,
    /// The prefixes that other nodes have asked for, under the client IDs of their feeds.
    feed_prefixes: Prefixes,
    /// Whether a client on the standalone port of another node uses tracking.
    pub(super) has_remote_readers: bool,
    routing: CachedRouting,
    clients: usize,
    /// Number of runs in a row after which the table still had too many keys.
    overruns: usize,
    /// Unused tables, which are freed in steps.
    retired: Vec<TrackingTable>,
    /// A buffer for the clients that have read a changed key. It is reused.
    readers: Vec<ClientId>,
}

impl Tracking {
    /// Number of clients that use tracking (INFO: tracking_clients).
    #[inline]
    pub fn clients(&self) -> usize {
        self.clients
    }

    /// Number of keys in the table (INFO: tracking_total_keys).
    pub fn keys(&self) -> usize {
        self.table.len()
    }

    /// Number of (key, client) pairs in the table (INFO: tracking_total_items).
    pub fn items(&self) -> usize {
        self.table.items()
    }

    /// Number of prefixes (INFO: tracking_total_prefixes).
    pub fn prefixes(&self) -> usize {
        self.prefixes.len() + self.standalone_prefixes.len()
    }

    /// Whether the keyspace must collect changed keys.
    pub fn is_in_use(&self) -> bool {
        self.clients > 0 || self.has_remote_readers || !self.table.is_empty()
    }

    /// Whether keys with a tracked prefix have changed in this event-loop iteration.
    #[inline]
    pub fn has_broadcasts(&self) -> bool {
        self.prefixes.has_changed()
            || self.standalone_prefixes.has_changed()
            || self.feed_prefixes.has_changed()
    }
}

impl Clients {
    /// Turns tracking on, or changes its options (Redis: enableTracking). New prefixes are added to
    /// the existing ones.
    pub fn enable_tracking(
        &mut self,
        client: &mut Client,
        keyspace: &mut Keyspace,
        mut settings: ClientTracking,
    ) {
        let is_standalone = client.is_standalone();
        let old_mode = client.tracking.take().map(|old| old.mode);
        let had_prefix = |prefix: &[u8]| match &old_mode {
            Some(TrackingMode::Broadcast(old)) => old.contains(prefix),
            _ => false,
        };

        if let TrackingMode::Broadcast(prefixes) = &settings.mode {
            for prefix in prefixes {
                if !is_standalone {
                    self.tracking.prefixes.add(prefix, client.id);
                } else if !had_prefix(prefix) {
                    self.tracking.standalone_prefixes.add(prefix, client.id);
                    self.interests.add(InterestKind::Prefix, prefix);
                }
            }
        }

        if is_standalone && old_mode.is_none() {
            self.interests.add(InterestKind::Reader, &client.id.0.to_be_bytes());
        }
        match old_mode {
            None => self.tracking.clients += 1,
            Some(old) => settings.mode.inherit(old),
        }
        client.tracking_bytes = settings.heap_bytes();
        client.tracking = Some(Box::new(settings));
        keyspace.effects.journal.set_listening(Listeners::TRACKING, true);
    }

    /// Turns tracking off (Redis: disableTracking). The keys that the client has read stay in the
    /// table until they change.
    pub fn disable_tracking(&mut self, client: &mut Client, keyspace: &mut Keyspace) {
        let Some(settings) = client.tracking.take() else { return };
        let is_standalone = client.is_standalone();
        if let TrackingMode::Broadcast(prefixes) = &settings.mode {
            for prefix in prefixes {
                if is_standalone {
                    self.tracking.standalone_prefixes.remove(prefix, client.id);
                    self.interests.remove(InterestKind::Prefix, prefix);
                } else {
                    self.tracking.prefixes.remove(prefix, client.id);
                }
            }
        }

        if is_standalone {
            self.interests.remove(InterestKind::Reader, &client.id.0.to_be_bytes());
        }
        self.tracking.clients -= 1;
        client.tracking_bytes = 0;
        keyspace.effects.journal.set_listening(Listeners::TRACKING, self.tracking.is_in_use());
    }

    /// Records that a client has read a key.
    pub fn remember_key(&mut self, client: &Client, key: &[u8]) {
        let is_connected = |id| self.tokens.contains_key(&id) || self.feeds.has_reader(id);
        self.tracking.table.remember(key, client.origin_id(), is_connected);
    }

    /// Removes keys from the table if there are more than tracking-table-max-keys, or if long names
    /// need too much memory. Their readers get a message, as if the keys had changed (Redis:
    /// trackingLimitUsedSlots). If a call removes too few keys, the next call may remove more.
    pub fn limit_tracking(
        &mut self,
        env: &ClientsEnv<'_>,
        rng: &mut Rng,
        mut running: Option<&mut Client>,
    ) {
        let max_keys = env.config.tracking_table_max_keys;
        if max_keys == 0 || self.tracking.clients == 0 {
            return;
        }

        let effort = FORGOTTEN_PER_RUN * (self.tracking.overruns + 1);
        for _ in 0..effort {
            let table = &self.tracking.table;
            if table.len() <= max_keys && table.long_key_bytes() <= TRACKING_LONG_KEY_BYTES_MAX {
                self.tracking.overruns = 0;
                return;
            }
            if let Some(key) = self.tracking.table.random_key(rng) {
                self.invalidate(env, &mut running, &key);
            }
        }
        self.tracking.overruns += 1;
    }

    /// Frees a part of the tables that a flush has left. The cron calls this.
    pub fn free_retired_tracking(&mut self) {
        if let Some(table) = self.tracking.retired.last_mut()
            && !table.free_step(FREED_PER_RUN)
        {
            self.tracking.retired.pop();
        }
    }
}

impl TrackingMode {
    /// Keeps the settings of an earlier CLIENT TRACKING ON.
    fn inherit(&mut self, old: TrackingMode) {
        match (self, old) {
            (TrackingMode::OptIn { caching }, TrackingMode::OptIn { caching: was })
            | (TrackingMode::OptOut { caching }, TrackingMode::OptOut { caching: was }) => {
                *caching = was;
            }
            (TrackingMode::Broadcast(prefixes), TrackingMode::Broadcast(old)) => {
                let added = std::mem::replace(prefixes, old);
                prefixes.extend(added);
            }
            _ => {}
        }
    }
}
