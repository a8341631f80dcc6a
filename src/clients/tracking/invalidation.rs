//! Invalidation messages. In RESP3 they are pushes. With REDIRECT, a RESP2 client can get them as
//! messages of a channel (Redis: sendTrackingMessage). Each message is encoded once per protocol
//! version.

use base::resp::{Protocol, Reply};
use bytes::Bytes;
use config::acl::Access;
use storage::keyspace::journal::{ChangeCause, KeyChange, KeyChanges};

use super::FREED_PER_RUN;
use super::broadcast::ChangedKeys;
use crate::client::ClientFlags;
use crate::feed_wire::FeedRecord;
use crate::feeds::OutgoingFeed;
use crate::pubsub::PushMessage;
use crate::{Client, ClientId, Clients, ClientsEnv};

/// The channel for RESP2 clients.
pub(crate) const INVALIDATION_CHANNEL: &[u8] = b"__redis__:invalidate";

/// The changed keys in a message.
#[derive(Clone, Copy, Debug)]
pub(super) enum Changed<'a> {
    Key(&'a [u8]),
    Keys(&'a [&'a [u8]]),
    /// All keys. With REDIRECT, this message always uses the protocol version of the receiver.
    /// Redis does not ensure this.
    All,
}

/// An invalidation message. It is encoded when the first receiver of each protocol version needs
/// it.
pub(super) struct Notice<'a> {
    changed: Changed<'a>,
    encoded: [Option<Bytes>; 2],
}

impl<'a> Notice<'a> {
    pub(super) fn new(changed: Changed<'a>) -> Self {
        Notice { changed, encoded: [None, None] }
    }

    fn bytes(&mut self, protocol: Protocol) -> Bytes {
        let changed = self.changed;
        let encoded = &mut self.encoded[protocol as usize];
        encoded.get_or_insert_with(|| encode(protocol, changed)).clone()
    }
}

fn encode(protocol: Protocol, changed: Changed<'_>) -> Bytes {
    let mut reply = Reply { protocol, ..Reply::default() };
    match protocol {
        Protocol::Resp3 => {
            reply.push(2);
            reply.bulk(b"invalidate");
        }
        Protocol::Resp2 => {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(INVALIDATION_CHANNEL);
        }
    }

    match changed {
        Changed::Key(key) => {
            reply.array(1);
            reply.bulk(key);
        }
        Changed::Keys(keys) => {
            reply.array(keys.len());
            for key in keys {
                reply.bulk(key);
            }
        }
        Changed::All => reply.null(),
    }
    Bytes::from(std::mem::take(reply.output.tail()))
}

/// The client whose command runs, if any. This client is taken out of the client list.
pub(super) type RunningClient<'r, 'c> = &'r mut Option<&'c mut Client>;

impl Clients {
    /// Sends invalidation messages for keys that the running client or the node has changed.
    pub(crate) fn invalidate_modified(
        &mut self,
        env: &ClientsEnv<'_>,
        running: RunningClient<'_, '_>,
        changes: &KeyChanges,
        is_primary: bool,
    ) {
        let changed_by = running.as_ref().map(|client| client.origin_id());
        for (change, key) in changes.iter() {
            // As in Redis, keys with the same name in different databases are the same key.
            let KeyChange::Key { cause, .. } = change else { continue };
            let by = if cause == ChangeCause::Command { changed_by } else { None };
            self.tracking.prefixes.note(key, by);
            if is_primary {
                self.tracking.standalone_prefixes.note(key, by);
                self.tracking.feed_prefixes.note(key, by);
            }
            self.invalidate(env, running, key);
        }
        if changes.iter().any(|(change, _)| matches!(change, KeyChange::Cleared { .. })) {
            // A replica has tracked keys for other nodes only if it has been a primary.
            if is_primary || !self.tracking.table.is_empty() {
                self.feed(env, FeedRecord::Flush, 0, OutgoingFeed::has_readers);
            }
            self.invalidate_all(env, running);
        }
    }

    /// Sends invalidation messages to the readers of a key, and removes the key from the table
    /// (Redis: trackingInvalidateKey).
    pub(super) fn invalidate(
        &mut self,
        env: &ClientsEnv<'_>,
        running: RunningClient<'_, '_>,
        key: &[u8],
    ) {
        let mut readers = std::mem::take(&mut self.tracking.readers);
        self.tracking.table.take(key, &mut readers);
        let mut notice = Notice::new(Changed::Key(key));

        for reader in readers.drain(..) {
            if self.invalidate_remotely(env, running, reader, key) {
                continue;
            }

            let client = self.find_client(running, reader);
            let Some(settings) = client.and_then(|client| client.tracking.as_ref()) else {
                continue;
            };
            let is_own_change =
                settings.noloop && running.as_ref().is_some_and(|client| client.id == reader);
            if !settings.mode.is_broadcast() && !is_own_change {
                self.send_notice(env, running, reader, &mut notice);
            }
        }
        self.tracking.readers = readers;
    }

    /// Sends invalidation messages for all keys after a flush (Redis:
    /// trackingInvalidateKeysOnFlush).
    fn invalidate_all(&mut self, env: &ClientsEnv<'_>, running: RunningClient<'_, '_>) {
        let clients = self.in_order(running.as_deref());
        let tracking = clients.filter(|client| client.tracking.is_some() && !client.is_link());
        let ids: Vec<ClientId> = tracking.map(|client| client.id).collect();
        let mut notice = Notice::new(Changed::All);
        for id in ids {
            self.send_notice(env, running, id, &mut notice);
        }

        // Start with an empty table. If the old one is large, the cron frees the rest of it.
        let mut table = std::mem::take(&mut self.tracking.table);
        if table.free_step(FREED_PER_RUN) {
            self.tracking.retired.push(table);
        }
    }

    /// Sends the invalidation messages for prefixes, with all matching keys that have changed in
    /// this event-loop iteration (Redis: `trackingBroadcastInvalidationMessages`).
    pub fn broadcast_invalidations(&mut self, env: &ClientsEnv<'_>) {
        self.feed_changed_keys(env);

        let mut changed = self.tracking.prefixes.take_changed();
        changed.extend(self.tracking.standalone_prefixes.take_changed());
        for (clients, keys) in changed {
            let all_keys: Vec<&[u8]> = keys.keys().map(|key| &**key).collect();
            let mut common_notice = Notice::new(Changed::Keys(&all_keys));
            for id in clients {
                match self.selected_keys(env, id, &keys) {
                    Some(selected) if selected.is_empty() => {}
                    Some(selected) if selected.len() < all_keys.len() => {
                        self.send_notice(
                            env,
                            &mut None,
                            id,
                            &mut Notice::new(Changed::Keys(&selected)),
                        );
                    }
                    _ => self.send_notice(env, &mut None, id, &mut common_notice),
                }
            }
        }
    }

    /// Returns the changed keys to report to a BCAST client: those that its user may read, minus
    /// its own changes if it uses NOLOOP. `None` means all of them.
    fn selected_keys<'k>(
        &self,
        env: &ClientsEnv<'_>,
        id: ClientId,
        keys: &'k ChangedKeys,
    ) -> Option<Vec<&'k [u8]>> {
        let client = self.by_id(id)?;
        let noloop = client.tracking.as_ref()?.noloop;
        if !noloop && client.is(ClientFlags::UNRESTRICTED) {
            return None;
        }

        let foreign = keys.iter().filter(|(_, by)| !noloop || **by != Some(id));
        let names = foreign.map(|(key, _)| &**key);
        Some(names.filter(|key| client.may_access_key(env.acl, key, Access::READ)).collect())
    }

    /// Finds a client by ID, even if it is the running one.
    fn find_client<'a>(
        &'a self,
        running: &'a Option<&mut Client>,
        id: ClientId,
    ) -> Option<&'a Client> {
        match running {
            Some(client) if client.id == id => Some(client),
            _ => self.by_id(id),
        }
    }

    /// Sends an invalidation message to a client, or to its REDIRECT target. If either of them may
    /// not see the key names, the message invalidates all keys instead, so that the cache still
    /// keeps no stale value.
    pub(super) fn send_notice(
        &mut self,
        env: &ClientsEnv<'_>,
        running: RunningClient<'_, '_>,
        id: ClientId,
        notice: &mut Notice<'_>,
    ) {
        let settings = self.by_id_mut(id).and_then(|client| client.tracking.as_mut());
        if let Some(early) = settings.and_then(|settings| settings.early.as_mut()) {
            early.add(notice.changed);
        }

        let Some(client) = self.find_client(running, id) else { return };
        let Some(settings) = &client.tracking else { return };
        let redirect = settings.redirect;
        let Some(receiver) = self.find_client(running, redirect.unwrap_or(id)) else {
            self.report_broken_redirect(env, running, id);
            return;
        };

        let token = receiver.token;
        let protocol = receiver.push_protocol();
        let listens = redirect.is_some() && receiver.is(ClientFlags::PUBSUB);
        if protocol == Protocol::Resp3 || listens {
            let may_learn = |client| may_learn(env, client, notice.changed);
            let bytes = if may_learn(client) && redirect.is_none_or(|_| may_learn(receiver)) {
                notice.bytes(protocol)
            } else {
                encode(protocol, Changed::All)
            };
            self.push_to(env, running.as_deref_mut(), token, &mut PushMessage::encoded(bytes));
        }
    }

    /// Informs a client that its invalidation messages are lost, because the client of its REDIRECT
    /// option has disconnected.
    fn report_broken_redirect(
        &mut self,
        env: &ClientsEnv<'_>,
        running: RunningClient<'_, '_>,
        id: ClientId,
    ) {
        let client = match &mut *running {
            Some(client) if client.id == id => Some(&mut **client),
            _ => self.by_id_mut(id),
        };
        let Some(client) = client else { return };
        let token = client.token;
        let protocol = client.push_protocol();
        let Some(settings) = &mut client.tracking else { return };
        settings.redirect_broken = true;

        if let (Some(ClientId(lost)), Protocol::Resp3) = (settings.redirect, protocol) {
            let mut reply = Reply { protocol, ..Reply::default() };
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.int(lost as i64);
            let encoded = Bytes::from(std::mem::take(reply.output.tail()));
            self.push_to(env, running.as_deref_mut(), token, &mut PushMessage::encoded(encoded));
        }
    }
}

/// Returns true if a client's user may see the key names in a message. A tracked key was named in a
/// request, so any permission on it is enough. BCAST keys may belong to any database.
fn may_learn(env: &ClientsEnv<'_>, client: &Client, changed: Changed<'_>) -> bool {
    client.is(ClientFlags::UNRESTRICTED)
        || match changed {
            Changed::Key(key) => client.may_access_key(env.acl, key, Access::empty()),
            Changed::Keys(keys) => keys.iter().all(|key| client.may_read_everywhere(env, key)),
            Changed::All => true,
        }
}
