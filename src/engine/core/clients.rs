//! Connects the clients with the keyspace, the users, the statistics and the tasks.
//!
//! A `running` parameter is the client whose command is running. It is taken out of [`Clients`]
//! meanwhile, so it must be passed separately. [`Clients`] only reports which clients must be
//! closed; [`Core::with_clients`] turns those reports into [`Task`]s for the event loop.

use clients::client::{Client, ClientFlags};
use clients::pubsub::{KeyspaceEvents, SubscriptionKind};
use clients::{ClientId, Clients, ClientsEnv, CloseReason};
use config::TlsAuthClientsUser;
use config::acl::{AclLogEntry, Credential, DenialContext, DenialReason, UserId};
use proxy::{Proxy, ProxyEnv};
use storage::keyspace::Listeners;

use super::access::configure_signing;
use super::plugin::EngineEvent;
use super::{Actor, Core, Task, indexes};

/// Borrows only the fields of a [`ClientsEnv`], so that the caller can mutate the other fields.
macro_rules! clients_env {
    ($core:expr) => {
        &::clients::ClientsEnv {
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
    pub fn with_clients<R>(
        &mut self,
        operation: impl FnOnce(&mut Clients, &ClientsEnv<'_>) -> R,
    ) -> R {
        let result = operation(&mut self.clients, clients_env!(self));
        self.schedule_closes();
        result
    }

    /// Runs one of the proxy's event-loop steps, and passes on the messages and invalidations that
    /// have arrived.
    pub fn forward(&mut self, step: fn(&mut Proxy, &mut Clients, &ProxyEnv<'_>)) {
        let env = ProxyEnv {
            config: &self.config,
            cluster: self.cluster.as_deref().expect("the standalone port needs a cluster"),
            acl: &self.acl,
            scripts: &self.scripts,
            sharding: self.keyspace.sharding(),
            connector: &self.connector,
            tls: self.certificates.for_primary(),
            bus_security: self.certificates.for_bus(),
            ports: [self.ports.client, self.ports.tls],
            now_ms: self.now.ms(),
        };
        step(&mut self.proxy, &mut self.clients, &env);

        for (client, replies) in self.proxy.take_gathered() {
            self.gathered.add(client, replies);
        }
        for (client, early) in self.proxy.take_early_invalidations() {
            self.with_clients(|clients, env| clients.repeat_invalidations(env, client, &early));
        }
        for delivery in self.proxy.take_deliveries() {
            self.with_clients(|clients, env| clients.deliver_from_feed(env, &delivery));
        }
    }

    /// Counts the clients that must be closed, and adds the tasks that close them.
    pub(super) fn schedule_closes(&mut self) {
        for (id, reason) in self.clients.take_closed() {
            match reason {
                CloseReason::OutputLimit => self.stats.output_limit_disconnections += 1,
                CloseReason::Evicted => self.stats.evicted_clients += 1,
                CloseReason::PermissionsRevoked => {}
                CloseReason::MissedMessages => self.stats.missed_message_disconnections += 1,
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

    /// Call this after running a client's requests. Schedules the client for writing, and closes it
    /// if its pending output is over the limit.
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
        if client.is_replica()
            && let Some(mut client) = self.clients.take(token)
        {
            if self.is_replica_over_limit(&mut client) {
                self.with_clients(|clients, env| clients.close_over_output_limit(env, &mut client));
            }
            self.clients.put_back(client);
        }
    }

    /// Checks a replica's output limit, toward which the unsent part of the log counts.
    fn is_replica_over_limit(&self, client: &mut Client) -> bool {
        let now = self.now;
        let limits = self.memory.limits();
        // If `maxmemory` is a percentage, the log counts toward it, so a replica's lag is also
        // limited to half of the eviction limit.
        let memory_max = if limits.is_share() { Some(limits.evict_bytes as u64 / 2) } else { None };

        let budget = self.replication.output_budget(
            client.id,
            &self.log,
            &self.config,
            memory_max,
            now.ms(),
        );

        budget.is_some_and(|budget| {
            client.exceeds(budget.limit, budget.unsent_bytes, now.seconds())
                || budget.is_too_far_behind
        })
    }

    /// Enforces `maxmemory-clients`. Runs after each request and each event-loop iteration.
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
        self.notify_plugins(EngineEvent::WaitAbandoned(client));
        if let Some(progress) = self.paused.forget(client) {
            self.reclaimer.drop_later(progress);
        }
        for index in self.indexes.iter_mut() {
            index.forget_client(client);
        }
    }

    /// Renews and frees the cursors that this node keeps for a coordinator.
    pub fn on_cursor_notice(&mut self, notice: &cluster::CursorNotice) {
        for index in self.indexes.iter_mut() {
            index.on_cursor_notice(notice, self.now.ms());
        }
    }

    /// Brings the derived indexes up to date with all definitions and changes so far. A handler
    /// that reads or defines an index begins with this.
    pub(crate) fn update_indexes(&mut self, running: Option<&mut Client>) {
        indexes::follow_shared_items(self);
        let has_indexes = !self.indexes.is_empty();
        self.keyspace
            .effects
            .journal
            .set_listening(storage::keyspace::Listeners::INDEXES, has_indexes);
        self.announce_changes(running);
    }

    /// Passes the keyspace's list of changed keys to the indexes, and sends invalidation messages
    /// and keyspace events. `running` is the client whose command is running or about to run.
    #[inline]
    pub fn announce_changes(&mut self, running: Option<&mut Client>) {
        if self.keyspace.effects.journal.has_pending() || self.keyspace.effects.events.has_pending()
        {
            self.announce_changes_now(running);
        }
    }

    #[cold]
    fn announce_changes_now(&mut self, running: Option<&mut Client>) {
        self.indexes.follow(&mut self.keyspace, &self.config);
        let changes = self.keyspace.effects.journal.take();
        let mut events = self.keyspace.take_events();

        let is_primary = !self.is_replica();
        if is_primary {
            self.clients.feeds.count_events(events.len());
        }
        let pubsub = self.clients.pubsub();
        if pubsub.len(SubscriptionKind::Channel) + pubsub.len(SubscriptionKind::Pattern) == 0
            && self.clients.feeds.is_empty()
        {
            events.clear();
        }
        // The events are held until the changes of this event-loop iteration are committed.
        let turn = if events.is_empty() { 0 } else { self.durability.turn_for_message() };
        let events = KeyspaceEvents { list: &events, turn, is_primary };
        self.with_clients(|clients, env| clients.announce_changes(env, running, &changes, events));

        self.keyspace.effects.journal.recycle(changes);
        self.keyspace
            .effects
            .journal
            .set_listening(Listeners::TRACKING, self.clients.tracking().is_in_use());
    }

    /// Call this at the end of an event-loop iteration. Sends the notifications for changes made
    /// outside commands, such as by a full sync, and the invalidations for broadcast tracking.
    #[inline]
    pub fn send_messages_of_turn(&mut self) {
        self.announce_changes(None);
        if self.clients.tracking().has_broadcasts() {
            self.with_clients(Clients::broadcast_invalidations);
        }

        if let Some(cluster) = self.cluster.as_deref()
            && self.clients.tracking().lags_behind(cluster)
        {
            self.clients.follow_routing(clients_env!(self), cluster);
            self.schedule_closes();
        }
    }

    /// Applies `tracking-table-max-keys`.
    #[inline(never)]
    pub fn limit_tracking(&mut self, running: Option<&mut Client>) {
        self.clients.limit_tracking(clients_env!(self), &mut self.rng, running);
        self.schedule_closes();
    }

    /// Authenticates a client by the names in its TLS certificate. If they match no enabled user,
    /// the client keeps its current user and the failure is added to the ACL log. A certificate
    /// with several common names matches nobody, because the CA may have verified only one of them.
    pub fn authenticate_by_certificate(&mut self, client: &mut Client, names: &[Vec<u8>]) {
        if let Some(user) = self.user_of_certificate(names) {
            client.log_in(&self.acl, user, Credential::Certificate);
        } else if !names.is_empty() {
            let names = names.join(&b' ');
            self.log_denied(
                client,
                Actor::Client,
                DenialReason::Certificate,
                b"certificate",
                Some(&names),
            );
        }
    }

    /// Returns the enabled user that the `names` in a certificate stand for.
    pub fn user_of_certificate(&self, names: &[Vec<u8>]) -> Option<UserId> {
        let is_ambiguous =
            self.config.tls_auth_clients_user == TlsAuthClientsUser::CommonName && names.len() > 1;
        if is_ambiguous { None } else { names.iter().find_map(|name| self.acl.enabled(name)) }
    }

    /// Whether clients must wait until this node knows that its cluster-wide users are up to date.
    /// It cannot find that out during a busy script, which a client must be able to kill.
    #[inline]
    pub fn awaits_users(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.shared().holds_clients())
            && self.has_consistent_data()
    }

    /// Gives the default user the password from `requirepass`. As in Redis, connected clients stay
    /// authenticated.
    pub fn apply_requirepass(&mut self, running: Option<&mut Client>) {
        self.acl.set_default_passwords(&self.config);
        self.users_changed(running, &[]);
    }

    /// Code that changes users must call this. See [`Clients::on_users_changed`].
    pub fn users_changed(&mut self, running: Option<&mut Client>, narrowed: &[UserId]) {
        self.acl.forget_fingerprint();
        configure_signing(self.cluster.as_deref_mut(), &self.config, &self.acl);
        self.with_clients(|clients, env| clients.on_users_changed(env, running, narrowed));
    }

    /// Counts a denial and adds it to the ACL log. For a failed authentication, `user` is the name
    /// that the client supplied.
    #[cold]
    pub fn log_denied(
        &mut self,
        client: &Client,
        actor: Actor,
        reason: DenialReason,
        object: &[u8],
        user: Option<&[u8]>,
    ) {
        let counter = match reason {
            DenialReason::Auth => &mut self.stats.acl_denied_auth,
            DenialReason::Certificate => &mut self.stats.acl_denied_certificates,
            DenialReason::Database => &mut self.stats.acl_denied_databases,
            DenialReason::Command => &mut self.stats.acl_denied_commands,
            DenialReason::Key => &mut self.stats.acl_denied_keys,
            DenialReason::Channel => &mut self.stats.acl_denied_channels,
        };
        *counter += 1;

        let context = match actor {
            Actor::Script(_) => DenialContext::Script,
            Actor::Exec => DenialContext::Multi,
            Actor::Client if client.is(ClientFlags::MULTI) => DenialContext::Multi,
            Actor::Client | Actor::Loader | Actor::Primary => DenialContext::TopLevel,
        };

        let user = user.unwrap_or(client.user_name(&self.acl));
        let mut entry = AclLogEntry::new(reason, object, context, user);
        entry.client = self.describe_client(client);
        self.acl.log.add(entry, self.now.unix_ms(), self.config.acllog_max_len);
    }
}
