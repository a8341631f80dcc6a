//! The user of a client: login, logout, and the updates of clients when users change.
//!
//! A login is the flag `LOGGED_IN`. The flags `AUTHENTICATED` and `ALL_RIGHTS` follow from the
//! login and the user, so that the check of most requests is one comparison.

use super::client::ClientFlags;
use super::pubsub::{Kind, Pubsub};
use super::{Client, Clients, CloseReason, Env};
use crate::acl::{Access, Acl, UserId};
use crate::config::Config;

impl Client {
    /// Gives the client the default user, as for a new connection.
    pub fn reset_user(&mut self, acl: &Acl) {
        self.user = UserId::DEFAULT;
        self.flags.set(ClientFlags::LOGGED_IN, acl.is_open());
        self.compute_rights(acl);
    }

    /// The caller has checked the password or the certificate.
    pub fn log_in(&mut self, acl: &Acl, user: UserId) {
        self.user = user;
        self.flags |= ClientFlags::LOGGED_IN;
        self.compute_rights(acl);
    }

    /// Whether the client may ask for the nodes of a group although it has not logged in.
    pub fn needs_no_login(&self, config: &Config) -> bool {
        self.is(ClientFlags::SENTINEL) && !config.sentinel_requires_login
    }

    pub fn user_name<'a>(&self, acl: &'a Acl) -> &'a [u8] {
        acl.get(self.user).map_or(&[], |user| &user.name)
    }

    /// With an empty `access`, any right on the key is enough.
    pub(super) fn may_access_key(&self, acl: &Acl, key: &[u8], access: Access) -> bool {
        self.is(ClientFlags::ALL_RIGHTS)
            || self.is(ClientFlags::AUTHENTICATED)
                && acl.get(self.user).is_some_and(|user| user.allows_key(key, access))
    }

    /// Whether the client may learn that a key with this name exists in some database.
    pub(super) fn may_read_everywhere(&self, env: &Env<'_>, key: &[u8]) -> bool {
        let (user, databases) = (env.acl.get(self.user), env.keyspace.databases());
        self.is(ClientFlags::AUTHENTICATED)
            && user.is_some_and(|user| user.may_read_everywhere(key, databases))
    }

    pub(super) fn may_use_db(&self, acl: &Acl, db: usize) -> bool {
        self.is(ClientFlags::ALL_RIGHTS)
            || acl.get(self.user).is_some_and(|user| user.allows_db(db))
    }

    fn compute_rights(&mut self, acl: &Acl) {
        let is_admitted = self.is(ClientFlags::LOGGED_IN) || acl.is_open();
        let all = acl.get(self.user).is_some_and(|user| user.has_all_rights());
        self.flags.set(ClientFlags::AUTHENTICATED, is_admitted);
        self.flags.set(ClientFlags::ALL_RIGHTS, is_admitted && all);
    }

    /// Updates the flags. Returns false if the client must be closed: its user was deleted, or the
    /// client has never logged in and still uses access that has ended.
    fn renew_rights(&mut self, acl: &Acl) -> bool {
        if self.is(ClientFlags::PRIMARY) {
            return true;
        }
        if acl.get(self.user).is_none() {
            self.user = UserId::DEFAULT;
            self.flags -=
                ClientFlags::LOGGED_IN | ClientFlags::AUTHENTICATED | ClientFlags::ALL_RIGHTS;
            return false;
        }
        self.compute_rights(acl);
        self.is(ClientFlags::AUTHENTICATED) || !self.has_standing_access()
    }

    /// Whether the client receives data, or keeps state, because of its earlier requests.
    fn has_standing_access(&self) -> bool {
        use ClientFlags as Flags;
        self.is(Flags::PUBSUB | Flags::MONITOR | Flags::REPLICA | Flags::MULTI)
            || self.tracking.is_some()
            || self.kept_command().is_some()
            || self.watched_bytes > 0
            || self.forwarded_bytes > 0
    }

    fn may_keep_subscriptions(&self, acl: &Acl, pubsub: &Pubsub) -> bool {
        let Some(user) = acl.get(self.user) else { return false };
        let mut subscriptions = pubsub.subscriptions(self.token);
        subscriptions.all(|(kind, name)| user.allows_channel(name, kind == Kind::Pattern))
    }
}

impl Clients {
    /// Updates all clients after users have changed, and closes the clients of deleted users. Users
    /// in `narrowed` have lost rights. Their clients are closed if they have a subscription that is
    /// no longer allowed. With `is_strict`, their other clients are closed too, except for clients
    /// of the default user. The running client is closed after its reply.
    pub fn on_users_changed(
        &mut self,
        env: &Env<'_>,
        running: Option<&mut Client>,
        narrowed: &[UserId],
        is_strict: bool,
    ) {
        let acl = env.acl;
        let stays = |client: &mut Client| {
            if client.needs_no_login(env.config) && !client.is(ClientFlags::LOGGED_IN) {
                // The subscriptions of this client depend on no user.
                client.compute_rights(acl);
                return true;
            }
            if client.is(ClientFlags::FORWARDED) {
                return client.renew_link(acl, env.config);
            }
            let is_sentinel = client.is(ClientFlags::SENTINEL);
            let pubsub = if is_sentinel { &self.sentinel_pubsub } else { &self.pubsub };
            client.renew_rights(acl)
                && (!narrowed.contains(&client.user)
                    || client.may_keep_subscriptions(acl, pubsub)
                        && (!is_strict || client.user == UserId::DEFAULT))
        };
        for client in self.slots.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            if !stays(client) {
                self.closed.push((client.id, CloseReason::Rights));
            }
        }
        if let Some(client) = running
            && !stays(client)
        {
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
    }
}
