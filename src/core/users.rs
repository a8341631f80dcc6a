//! Users of clients: login, logout, and the updates of clients when users change.

use super::{Actor, Core, Task};
use crate::acl::{Access, Context, Entry, Reason, UserId};
use crate::clients::client::{Client, ClientFlags};
use crate::clients::pubsub::Kind;
use crate::config::TlsAuthClientsUser;

impl Core {
    /// Gives a client the default user, as for a new connection. The client is authenticated if the
    /// default user needs no password.
    pub fn reset_user(&self, client: &mut Client) {
        client.user = UserId::DEFAULT;
        client.flags.set(ClientFlags::LOGGED_IN, self.acl.is_open());
        self.note_rights(client);
    }

    /// Logs a client in. Returns false if the name or the password is wrong.
    pub fn log_in(&self, client: &mut Client, name: &[u8], password: &[u8]) -> bool {
        let Some(user) = self.acl.authenticate(name, password) else { return false };
        client.user = user;
        client.flags |= ClientFlags::LOGGED_IN;
        self.note_rights(client);
        true
    }

    /// Logs a client in with the names in its certificate. If they select no enabled user, the
    /// client keeps its user, and ACL LOG gets an entry. Several common names select nobody,
    /// because the authority may have checked only one of them.
    pub fn log_in_certified(&mut self, client: &mut Client, names: &[Vec<u8>]) {
        let is_ambiguous =
            self.config.tls_auth_clients_user == TlsAuthClientsUser::CommonName && names.len() > 1;
        let user = names.iter().find_map(|name| self.acl.enabled(name));
        if let Some(user) = user.filter(|_| !is_ambiguous) {
            client.user = user;
            client.flags |= ClientFlags::LOGGED_IN;
            self.note_rights(client);
        } else if !names.is_empty() {
            let denied = (Reason::Auth, &b"certificate"[..]);
            self.log_denied(client, Actor::Client, denied, Some(&names.join(&b' ')));
        }
    }

    /// Computes the flags `AUTHENTICATED` and `ALL_RIGHTS` of a client.
    fn note_rights(&self, client: &mut Client) {
        let is_admitted = client.is(ClientFlags::LOGGED_IN) || self.acl.is_open();
        let all = self.acl.get(client.user).is_some_and(|user| user.has_all_rights());
        client.flags.set(ClientFlags::AUTHENTICATED, is_admitted);
        client.flags.set(ClientFlags::ALL_RIGHTS, is_admitted && all);
    }

    /// Gives the default user the password of `requirepass`. As in Redis, connected clients keep
    /// their login. `running` is the client of the running command.
    pub fn apply_requirepass(&mut self, running: Option<&mut Client>) {
        self.acl.set_default_password(self.config.requirepass.plain());
        self.users_changed(running, &[], false);
    }

    /// Updates all clients after users have changed. Closes the clients of deleted users. Users in
    /// `narrowed` have lost rights. Their clients are closed if they have a subscription that is no
    /// longer allowed. If `ends` is true, their other clients are closed too, unless the user is
    /// the default user. `running` is the client of the running command. It is closed after its
    /// reply.
    pub fn users_changed(
        &mut self,
        mut running: Option<&mut Client>,
        narrowed: &[UserId],
        ends: bool,
    ) {
        let stays = |core: &Core, client: &mut Client| {
            core.renew_rights(client)
                && (!narrowed.contains(&client.user)
                    || core.may_listen(client) && (!ends || client.user == UserId::DEFAULT))
        };
        let mut clients = std::mem::take(&mut self.clients);
        let mut closed = Vec::new();
        clients.for_each_mut(|client| {
            if !stays(self, client) {
                closed.push(Task::Close(client.id));
            }
        });
        self.clients = clients;
        self.tasks.append(&mut closed);
        if let Some(client) = &mut running
            && !stays(self, client)
        {
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
    }

    /// Updates the flags of a client. Returns false if the client must be closed: its user was
    /// deleted, or the client has never logged in and still uses access that has ended.
    fn renew_rights(&self, client: &mut Client) -> bool {
        if client.is(ClientFlags::PRIMARY) {
            return true;
        }
        if self.acl.get(client.user).is_none() {
            client.user = UserId::DEFAULT;
            client.flags -=
                ClientFlags::LOGGED_IN | ClientFlags::AUTHENTICATED | ClientFlags::ALL_RIGHTS;
            return false;
        }
        self.note_rights(client);
        client.is(ClientFlags::AUTHENTICATED) || !has_standing_access(client)
    }

    /// Whether a client's user may use all subscriptions of the client.
    fn may_listen(&self, client: &Client) -> bool {
        let Some(user) = self.acl.get(client.user) else { return false };
        let mut subscriptions = self.pubsub.subscriptions(client.token);
        subscriptions.all(|(kind, name)| user.allows_channel(name, kind == Kind::Pattern))
    }

    /// Whether a client's user may access a key. With an empty `access`, any right on the key is
    /// enough.
    pub(crate) fn may_access_key(&self, client: &Client, key: &[u8], access: Access) -> bool {
        client.is(ClientFlags::ALL_RIGHTS)
            || client.is(ClientFlags::AUTHENTICATED)
                && self.acl.get(client.user).is_some_and(|user| user.allows_key(key, access))
    }

    /// Counts a refusal and adds it to ACL LOG. For a failed login, `user` is the given name.
    #[cold]
    pub fn log_denied(
        &mut self,
        client: &Client,
        actor: Actor,
        denied: (Reason, &[u8]),
        user: Option<&[u8]>,
    ) {
        *match denied.0 {
            Reason::Auth => &mut self.stats.acl_denied_auth,
            Reason::Command => &mut self.stats.acl_denied_commands,
            Reason::Key => &mut self.stats.acl_denied_keys,
            Reason::Channel => &mut self.stats.acl_denied_channels,
        } += 1;
        let context = match actor {
            Actor::Script(_) => Context::Script,
            Actor::Exec => Context::Multi,
            Actor::Client if client.is(ClientFlags::MULTI) => Context::Multi,
            Actor::Client | Actor::Loader | Actor::Primary => Context::TopLevel,
        };
        let mut entry = Entry::new(denied, context, user.unwrap_or(self.user_name(client)));
        entry.client = self.describe_client(client);
        self.acl.log.add(entry, self.now.ms(), self.config.acllog_max_len);
    }

    /// Returns the name of a client's user.
    pub fn user_name(&self, client: &Client) -> &[u8] {
        self.acl.get(client.user).map_or(&[], |user| &user.name)
    }
}

/// Whether a client receives data, or holds state, because of its earlier requests.
fn has_standing_access(client: &Client) -> bool {
    use ClientFlags as Flags;
    client.is(Flags::PUBSUB | Flags::MONITOR | Flags::REPLICA | Flags::MULTI)
        || client.tracking.is_some()
        || client.kept_command().is_some()
        || client.watched_bytes > 0
}
