//! Client authentication, and keeping clients up to date when ACL users change.
//!
//! The `LOGGED_IN` flag records a successful authentication. `AUTHENTICATED` and `UNRESTRICTED` are
//! derived from it and from the user, so that most requests need only a single flag test.

use base::io::clock;
use config::Config;
use config::acl::{Access, Acl, Credential, UserId};

use super::client::ClientFlags;
use super::pubsub::{Pubsub, SubscriptionKind};
use super::{Client, Clients, ClientsEnv, CloseReason};

/// A successful authentication. It is remembered in case the node's users were out of date.
#[derive(Clone, Copy, Debug)]
pub(super) struct Login {
    user: UserId,
    credential: Credential,
    at_ms: u64,
}

impl Client {
    /// Gives the client the default user, as for a new connection.
    pub fn reset_user(&mut self, acl: &Acl) {
        self.log_in(acl, UserId::DEFAULT, Credential::Anonymous);
        if !acl.is_open() {
            self.log_out(acl);
        }
    }

    /// Authenticates the client as `user`. The caller must have checked `credential`.
    pub fn log_in(&mut self, acl: &Acl, user: UserId, credential: Credential) {
        self.login = Some(Login { user, credential, at_ms: clock::now_ms() });
        self.authenticate_as(acl, user);
    }

    fn log_out(&mut self, acl: &Acl) {
        self.login = None;
        self.flags -= ClientFlags::LOGGED_IN;
        self.compute_permissions(acl);
    }

    /// Gives the client the permissions of `user`.
    pub(super) fn authenticate_as(&mut self, acl: &Acl, user: UserId) {
        self.user = user;
        self.flags |= ClientFlags::LOGGED_IN;
        self.compute_permissions(acl);
    }

    /// Returns true if the client may query a failover group's nodes without authenticating.
    pub fn may_skip_auth(&self, config: &Config) -> bool {
        self.is_sentinel() && !config.sentinel_require_auth
    }

    pub fn user_name<'a>(&self, acl: &'a Acl) -> &'a [u8] {
        acl.get(self.user).map_or(&[], |user| &user.name)
    }

    /// Returns true if the client has `access` to a key. If `access` is empty, any permission on
    /// the key is enough.
    pub(super) fn may_access_key(&self, acl: &Acl, key: &[u8], access: Access) -> bool {
        self.is(ClientFlags::UNRESTRICTED)
            || (self.is(ClientFlags::AUTHENTICATED)
                && acl.get(self.user).is_some_and(|user| user.allows_key(key, access)))
    }

    /// Whether the client may learn that a key with this name exists in some database.
    pub(super) fn may_read_everywhere(&self, env: &ClientsEnv<'_>, key: &[u8]) -> bool {
        let user = env.acl.get(self.user);
        let databases = env.keyspace.databases();
        self.is(ClientFlags::AUTHENTICATED)
            && user.is_some_and(|user| user.may_read_everywhere(key, databases))
    }

    pub(super) fn may_use_db(&self, acl: &Acl, db: usize) -> bool {
        self.is(ClientFlags::UNRESTRICTED)
            || acl.get(self.user).is_some_and(|user| user.allows_db(db))
    }

    /// Derives the flags `AUTHENTICATED` and `UNRESTRICTED`.
    fn compute_permissions(&mut self, acl: &Acl) {
        let is_admitted = self.is(ClientFlags::LOGGED_IN) || acl.is_open();
        let is_unrestricted = acl.get(self.user).is_some_and(|user| user.is_unrestricted());
        self.flags.set(ClientFlags::AUTHENTICATED, is_admitted);
        self.flags.set(ClientFlags::UNRESTRICTED, is_admitted && is_unrestricted);
        // A follower that still has its permissions gets this flag back with its next poll.
        self.flags -= ClientFlags::FOLLOWER;
    }

    /// Updates the flags. Returns false if the client must be closed, because its user was deleted,
    /// or because it never authenticated and still benefits from access that is now revoked.
    fn refresh_permissions(&mut self, acl: &Acl) -> bool {
        if self.is_primary() {
            return true;
        }
        if acl.get(self.user).is_none() {
            self.user = UserId::DEFAULT;
            self.flags -=
                ClientFlags::LOGGED_IN | ClientFlags::AUTHENTICATED | ClientFlags::UNRESTRICTED;
            return false;
        }

        self.compute_permissions(acl);
        self.is(ClientFlags::AUTHENTICATED) || !self.has_standing_access()
    }

    /// Whether the client receives data, or keeps state, because of its earlier requests.
    fn has_standing_access(&self) -> bool {
        self.is(ClientFlags::PUBSUB | ClientFlags::MULTI)
            || self.only_listens()
            || self.tracking.is_some()
            || self.blocked_command().is_some()
            || self.watched_bytes > 0
            || self.forwarded_bytes > 0
    }

    /// Whether the client's user still allows all of its channels and patterns.
    fn may_keep_subscriptions(&self, acl: &Acl, pubsub: &Pubsub) -> bool {
        let Some(user) = acl.get(self.user) else { return false };
        let mut subscriptions = pubsub.subscriptions(self.token);
        subscriptions
            .all(|(kind, name)| user.allows_channel(name, kind == SubscriptionKind::Pattern))
    }
}

impl Clients {
    /// Takes back the logins since `since_ms` that the users in `changed` no longer accept. Call
    /// [`Clients::on_users_changed`] afterwards.
    pub fn revoke_logins(&mut self, acl: &Acl, changed: &[UserId], since_ms: u64) {
        for client in self.slots.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            let Some(Login { user, credential, at_ms }) = client.login else { continue };
            let is_outgoing = client.is_primary() || client.is_exporter();
            let is_valid = at_ms < since_ms || is_outgoing || acl.accepts(user, credential);
            if is_valid || !changed.contains(&user) {
                continue;
            }

            // An anonymous client stays connected, because its AUTH may be the next request.
            client.log_out(acl);
            let is_node = client.is_link() || client.is_importer();
            if is_node || !matches!(credential, Credential::Anonymous) {
                self.closed.push((client.id, CloseReason::PermissionsRevoked));
            }
        }
    }

    /// Updates all clients after users have changed, and closes the clients of deleted users.
    ///
    /// The users in `narrowed` have lost permissions. Their clients are closed if they have a
    /// subscription that is no longer allowed. The running client is closed after its reply.
    pub fn on_users_changed(
        &mut self,
        env: &ClientsEnv<'_>,
        running: Option<&mut Client>,
        narrowed: &[UserId],
    ) {
        let acl = env.acl;
        // Updates a client, and returns whether it may stay connected.
        let stays = |client: &mut Client| {
            if client.may_skip_auth(env.config) && !client.is(ClientFlags::LOGGED_IN) {
                // This client's subscriptions do not depend on any user.
                client.compute_permissions(acl);
                return true;
            }
            if client.is_link() {
                return client.renew_link(acl, env.config);
            }
            let pubsub =
                client.by_port(&self.pubsub, &self.sentinel_pubsub, &self.standalone_pubsub);
            client.refresh_permissions(acl)
                && (!narrowed.contains(&client.user) || client.may_keep_subscriptions(acl, pubsub))
        };

        for client in self.slots.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            if !stays(client) {
                self.closed.push((client.id, CloseReason::PermissionsRevoked));
            }
        }
        if let Some(client) = running
            && !stays(client)
        {
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
    }

    /// Closes the connections of `users`, as ACL LOAD does after changing their permissions. The
    /// running client is closed after its reply.
    ///
    /// Clients of the default user stay, because that user also stands for internal connections. So
    /// do links, because they serve other users too.
    pub fn end_sessions(&mut self, users: &[UserId], running: Option<&mut Client>) {
        let must_end = |client: &Client| {
            let is_exempt = client.user == UserId::DEFAULT || client.is_link();
            !is_exempt && users.contains(&client.user)
        };

        for client in self.slots.iter().filter_map(|(_, slot)| slot.as_deref()) {
            if must_end(client) {
                self.closed.push((client.id, CloseReason::PermissionsRevoked));
            }
        }
        if let Some(client) = running
            && must_end(client)
        {
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
    }
}
