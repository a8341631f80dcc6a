//! Describes a client in one line, for CLIENT LIST and for messages in the server log (Redis:
//! catClientInfoString).

use std::fmt::Write;

use base::redact;
use base::resp::Protocol;
use storage::keyspace::Keyspace;
use storage::keyspace::watched::WatcherId;

use super::client::{BlockedCommand, Client, ClientFlags};
use super::{Clients, ClientsEnv};

impl Clients {
    /// Like [`Clients::describe`], but obeys `hide-user-data-from-log`.
    pub fn describe_for_log(&self, env: &ClientsEnv<'_>, client: &Client) -> String {
        let shown = |field: &str| match field.split_once('=') {
            Some((name @ ("name" | "user"), value)) => {
                format!("{name}={}", redact::text_for_log(value.as_bytes()))
            }
            _ => field.to_owned(),
        };
        Vec::from_iter(self.describe(env, client).split(' ').map(shown)).join(" ")
    }

    /// Returns the line for a client, without a line end.
    pub fn describe(&self, env: &ClientsEnv<'_>, client: &Client) -> String {
        let now_ms = env.now.ms();
        let seconds = |since_ms: u64| now_ms.saturating_sub(since_ms) / 1000;
        let to_text = |bytes: &Option<Box<[u8]>>| {
            String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()).into_owned()
        };
        // The last chunk of the output corresponds to Redis's static reply buffer.
        let (used, room) = client.reply.output.tail_size();
        let queued = client.transaction.as_ref();
        let subscribed = self.pubsub_of(client).counts(client.token);

        let mut line = format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} \
             ssub={}",
            client.id.0,
            client.peer,
            client.local,
            client.fd,
            to_text(&client.name),
            seconds(client.created_ms),
            seconds(client.active_ms),
            client.flag_letters(env.keyspace),
            client.db,
            subscribed.channels,
            subscribed.patterns,
            subscribed.shard_channels,
        );

        let command = client.last_command.map_or("NULL", |id| env.command_names[id.0 as usize]);
        // Writing into a String cannot fail.
        let _ = write!(
            line,
            " multi={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs={room} rbp={} obl={used} \
             oll={} omem={} tot-mem={} events={} cmd={command} user={} redir={} resp={} \
             lib-name={} lib-ver={}",
            queued.map_or(-1, |open| open.queue.iter().len() as i64),
            client.query.used,
            client.query.free,
            client.query.args + client.blocked_command().map_or(0, BlockedCommand::memory),
            queued.map_or(0, |open| open.queue.heap_bytes()),
            client.output_peak,
            client.reply.output.chunks(),
            client.reply.output.sealed_bytes(),
            client.memory(),
            if client.reply.output.pending() > 0 { "rw" } else { "r" },
            String::from_utf8_lossy(client.user_name(env.acl)),
            client.redirect_number(),
            if client.reply.protocol == Protocol::Resp3 { 3 } else { 2 },
            to_text(&client.lib_name),
            to_text(&client.lib_ver),
        );

        // Valkey and Redis 8 have `watch` and `capa` earlier in the line. Here, the fields of Redis
        // 7.2 keep their positions.
        let _ = write!(
            line,
            " tot-net-in={} tot-net-out={} tot-cmds={} watch={} capa={}",
            client.traffic.input_bytes,
            client.traffic.output_bytes,
            client.traffic.commands,
            env.keyspace.effects.watched.count(WatcherId(client.id.0)),
            client.capability_letters(),
        );
        line
    }
}

impl Client {
    /// Returns the flags for CLIENT LIST, or `N` if no flag is set.
    pub fn flag_letters(&self, keyspace: &Keyspace) -> String {
        // The flag `d` depends on the watched keys, which the running command does not declare.
        #[cfg(debug_assertions)]
        let _any_key = storage::keyspace::audit::AuditScope::unlimited();

        let tracking = self.tracking.as_deref();
        let letters = [
            (self.is_replica(), 'S'),
            (self.is_primary(), 'M'),
            (self.is(ClientFlags::MONITOR), 'O'),
            (self.is(ClientFlags::PUBSUB), 'P'),
            (self.is(ClientFlags::MULTI), 'x'),
            (self.is_blocked(), 'b'),
            (tracking.is_some(), 't'),
            (tracking.is_some_and(|tracking| tracking.redirect_broken), 'R'),
            (tracking.is_some_and(|tracking| tracking.mode.is_broadcast()), 'B'),
            (self.is_watch_broken(keyspace), 'd'),
            (self.is(ClientFlags::CLOSE_AFTER_REPLY), 'c'),
            (self.is(ClientFlags::CLOSE_ASAP), 'A'),
            (self.is(ClientFlags::UNIX_SOCKET), 'U'),
            (self.is(ClientFlags::READONLY), 'r'),
            (self.is(ClientFlags::NO_EVICT), 'e'),
            (self.is(ClientFlags::NO_TOUCH), 'T'),
            (self.is(ClientFlags::IMPORT_SOURCE), 'I'),
            (self.is_importer(), 'i'),
            (self.is_exporter(), 'E'),
        ];

        let set: String = letters.iter().filter(|(on, _)| *on).map(|(_, letter)| *letter).collect();
        if set.is_empty() { "N".into() } else { set }
    }

    /// Returns the field `capa` of CLIENT LIST.
    pub fn capability_letters(&self) -> &'static str {
        if self.is(ClientFlags::FOLLOWS_REDIRECT) { "r" } else { "" }
    }
}
