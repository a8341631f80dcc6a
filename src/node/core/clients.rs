//! Connects the clients with the keyspace, the users, the statistics and the tasks.

use base::resp::Encoded;
use storage::keyspace::Listeners;

use super::access::configure_signing;
use super::{Actor, Core, Task};
use crate::acl::{Context, Entry, Reason, UserId};
use crate::clients::ClientId;
use crate::clients::client::{Client, ClientFlags};
use crate::clients::pubsub::{EventSource, Events, Kind};
use crate::clients::{Clients, CloseReason, Env};
use crate::config::TlsAuthClientsUser;
use crate::forward::{self, Forwarding};

/// Borrows only the fields of an [`Env`], so that the caller may change the other fields.
macro_rules! clients_env {
    ($core:expr) => {
        &$crate::clients::Env {
            config: &$core.config,
            acl: &$core.acl,
            keyspace: &$core.keyspace,
            command_names: &$core.identity.command_names,
            now: $core.now,
        }
    };
}
pub(super) use clients_env;

impl Core {
    /// Runs an operation that may close clients.
    #[inline]
    pub fn with_clients<R>(&mut self, operation: impl FnOnce(&mut Clients, &Env<'_>) -> R) -> R {
        let result = operation(&mut self.clients, clients_env!(self));
        self.schedule_closes();
        result
    }

    /// Runs a step of forwarding, and publishes the keyspace events that have arrived.
    pub fn forward(&mut self, step: fn(&mut Forwarding, &mut Clients, &forward::Env<'_>)) {
        let env = forward::Env {
            config: &self.config,
            cluster: self.cluster.as_deref().expect("the standalone port needs a cluster"),
            acl: &self.acl,
            scripts: &self.scripts,
            sharding: self.keyspace.sharding(),
            connector: &self.connector,
            tls: self.certificates.for_primary(),
            ports: [self.ports.client, self.ports.tls],
            now_ms: self.now.ms(),
        };
        step(&mut self.forwarding, &mut self.clients, &env);
        for (client, replies) in self.forwarding.take_gathered() {
            self.gathered.add(client, replies);
        }
        for event in self.forwarding.take_events() {
            self.with_clients(|clients, env| clients.publish_fed(env, Encoded(&event)));
        }
    }

    /// Counts the clients that must be closed, and adds the tasks that close them.
    pub(super) fn schedule_closes(&mut self) {
        for (id, reason) in self.clients.take_closed() {
            match reason {
                CloseReason::OutputLimit => self.stats.output_limit_disconnections += 1,
                CloseReason::Evicted => self.stats.evicted_clients += 1,
                CloseReason::Rights => {}
            }
            self.tasks.push(Task::Close(id));
        }
    }

    /// Returns the line of CLIENT LIST, without a line end.
    pub fn describe_client(&self, client: &Client) -> String {
        self.clients.describe(clients_env!(self), client)
    }

    /// Returns the same line for the server log.
    pub fn client_for_log(&self, client: &Client) -> String {
        self.clients.describe_for_log(clients_env!(self), client)
    }

    /// Call this after requests of a client have run. Lists the client for writing, and closes it
    /// if too much output waits.
    #[inline]
    pub fn after_serving(&mut self, token: usize) {
        if self.clients.list_after_requests(token) {
            self.check_output_limits(token);
        }
        self.clients.recount(&self.config, token);
    }

    /// Closes a client or a replica whose output is over its limit.
    #[inline(never)]
    pub fn check_output_limits(&mut self, token: usize) {
        self.with_clients(|clients, env| clients.check_output_limits(env, token));
        let Some(client) = self.clients.get(token) else { return };
        if client.is(ClientFlags::REPLICA)
            && let Some(mut client) = self.clients.take(token)
        {
            if self.is_replica_over_limit(&mut client) {
                self.with_clients(|clients, env| clients.close_over_output_limit(env, &mut client));
            }
            self.clients.put_back(client);
        }
    }

    /// The unsent bytes of the log count as the output of a replica.
    fn is_replica_over_limit(&self, client: &mut Client) -> bool {
        let (limits, now) = (self.memory.limits(), self.now);
        let memory_max = limits.is_share().then_some(limits.evict_bytes as u64 / 2);
        let budget = self.replication.output_budget(
            client.id,
            &self.log,
            &self.config,
            memory_max,
            now.ms(),
        );
        budget.is_some_and(|it| {
            client.exceeds(it.limit, it.unsent_bytes, now.seconds()) || it.is_too_far_behind
        })
    }

    /// Applies `maxmemory-clients`, after each request and at the end of a turn.
    #[inline]
    pub fn limit_clients(&mut self, running: Option<&mut Client>) {
        if self.config.maxmemory_clients != 0 {
            self.limit_clients_now(running);
        }
    }

    #[inline(never)]
    fn limit_clients_now(&mut self, running: Option<&mut Client>) {
        let maxmemory = self.memory.limits().maxmemory_bytes;
        self.with_clients(|clients, env| {
            clients.enforce_maxmemory_clients(env, maxmemory, running)
        });
    }

    /// Drops the state of a paused query whose command will not run again.
    pub fn forget_query(&mut self, client: ClientId) {
        self.gathered.take(client);
        for index in self.indexes.iter_mut() {
            index.forget_client(client);
        }
    }

    /// Brings the derived indexes up to date with all definitions and changes so far. A handler
    /// that reads or defines an index begins with this.
    pub fn update_indexes(&mut self, running: Option<&mut Client>) {
        crate::module::follow_shared_items(self);
        let has_indexes = !self.indexes.is_empty();
        self.keyspace.set_listening(storage::keyspace::Listeners::INDEXES, has_indexes);
        self.announce_changes(running);
    }

    /// Gives the journal to the indexes, and sends invalidation messages and keyspace events.
    /// `running` is the client whose command runs or is being checked by the gates.
    #[inline]
    pub fn announce_changes(&mut self, running: Option<&mut Client>) {
        if self.keyspace.has_changes() || self.keyspace.has_events() {
            self.announce_changes_now(running);
        }
    }

    #[cold]
    fn announce_changes_now(&mut self, running: Option<&mut Client>) {
        let (changes, mut events) = (self.keyspace.take_changes(), self.keyspace.take_events());
        self.indexes.follow(&changes, &self.keyspace);
        let pubsub = self.clients.pubsub();
        if pubsub.len(Kind::Channel) + pubsub.len(Kind::Pattern) == 0 && !self.clients.has_feeds() {
            events.clear();
        }
        let turn = if events.is_empty() { 0 } else { self.durability.turn_for_message() };
        let source =
            if self.is_replica() { EventSource::ThisReplica } else { EventSource::ThisPrimary };
        let events = Events { list: &events, turn, source };
        self.with_clients(|clients, env| clients.announce_changes(env, running, &changes, events));
        self.keyspace.recycle_changes(changes);
        self.keyspace.set_listening(Listeners::TRACKING, self.clients.tracking().is_in_use());
    }

    /// Call this at the end of a turn. Sends messages about changes outside of commands, for
    /// example after a full synchronization. Also sends the invalidation messages for prefixes.
    #[inline]
    pub fn send_messages_of_turn(&mut self) {
        self.announce_changes(None);
        if self.clients.tracking().has_broadcasts() {
            self.with_clients(Clients::broadcast_invalidations);
        }
    }

    /// Applies `tracking-table-max-keys`.
    #[inline(never)]
    pub fn limit_tracking(&mut self, running: Option<&mut Client>) {
        self.clients.limit_tracking(clients_env!(self), &mut self.rng, running);
        self.schedule_closes();
    }

    /// Logs a client in with the names in its certificate. If they select no enabled user, the
    /// client keeps its user, and ACL LOG gets an entry. Several common names select nobody,
    /// because the authority may have checked only one of them.
    pub fn log_in_certified(&mut self, client: &mut Client, names: &[Vec<u8>]) {
        let is_ambiguous =
            self.config.tls_auth_clients_user == TlsAuthClientsUser::CommonName && names.len() > 1;
        let user = names.iter().find_map(|name| self.acl.enabled(name));
        if !is_ambiguous && let Some(user) = user {
            client.log_in(&self.acl, user);
        } else if !names.is_empty() {
            let names = names.join(&b' ');
            self.log_denied(
                client,
                Actor::Client,
                Reason::Certificate,
                b"certificate",
                Some(&names),
            );
        }
    }

    /// Gives the default user the password of `requirepass`. As in Redis, connected clients keep
    /// their login.
    pub fn apply_requirepass(&mut self, running: Option<&mut Client>) {
        self.acl.set_default_passwords(&self.config);
        self.users_changed(running, &[], false);
    }

    /// Code that changes users must call this. See [`Clients::on_users_changed`].
    pub fn users_changed(&mut self, running: Option<&mut Client>, narrowed: &[UserId], ends: bool) {
        self.acl.forget_fingerprint();
        configure_signing(self.cluster.as_deref_mut(), &self.config, &self.acl);
        self.with_clients(|clients, env| clients.on_users_changed(env, running, narrowed, ends));
    }

    /// Counts a refusal and adds it to ACL LOG. For a failed login, `user` is the given name.
    #[cold]
    pub fn log_denied(
        &mut self,
        client: &Client,
        actor: Actor,
        reason: Reason,
        object: &[u8],
        user: Option<&[u8]>,
    ) {
        *match reason {
            Reason::Auth => &mut self.stats.acl_denied_auth,
            Reason::Certificate => &mut self.stats.acl_denied_certificates,
            Reason::Database => &mut self.stats.acl_denied_databases,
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
        let user = user.unwrap_or(client.user_name(&self.acl));
        let mut entry = Entry::new(reason, object, context, user);
        entry.client = self.describe_client(client);
        self.acl.log.add(entry, self.now.unix_ms(), self.config.acllog_max_len);
    }
}
