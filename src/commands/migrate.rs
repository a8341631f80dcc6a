//! MIGRATE: sends keys to another node, and deletes the keys that the other node has accepted. This
//! file creates the requests and handles the result. `migration` sends the requests and reads
//! the replies.
//!
//! In quorum mode (`min-replicas-to-ack`), a copy that reaches the target without the source
//! finding out must not outlive later writes on the source. The keys of a migrating slot are
//! therefore first announced to the replicas as *in flight*, and MIGRATE blocks until that is
//! committed. The requests then carry a *fence*, which identifies this MIGRATE, so that the target
//! can roll it back if a reply is lost. Otherwise the keys are sent *unfenced*, as in Redis.

use std::ops::Range;
use std::time::Duration;

use base::io::net::Destination;
use base::limits::BUS_PLAIN_PACKET_BYTES_MAX;
use base::resp::cursor::{Keyword, parse_i64};
use base::resp::{Args, Cursor, Error, write_header};
use clients::client::{Awaited, Deadline};
use cluster::{Fence, KeyNames, MigrateStep};
use engine::core::Core;
use engine::core::unit::Redacted;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use persistence::migration::{MigrateOutcome, MigrateRequest, MigrateStage};
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key};
use storage::rdb::{RdbDialect, WriteOptions, dump};
use storage::value::Record;

/// The timeout if the client gives 0 or a negative number.
const TIMEOUT_DEFAULT_MS: i64 = 1000;
/// The maximum total length of the names of in-flight keys. They must fit into one cluster bus
/// packet, where each byte of a name can take four bytes.
const NAMES_BYTES_MAX: usize = BUS_PLAIN_PACKET_BYTES_MAX / 5;

/// The arguments after the timeout.
#[derive(Debug, Default, PartialEq)]
struct Options<'a> {
    copy: bool,
    replace: bool,
    username: Option<&'a [u8]>,
    password: Option<&'a [u8]>,
    /// The argument indexes of the keys.
    keys: Range<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Copy,
    Replace,
    Auth,
    Auth2,
    /// All further arguments are keys.
    Keys,
}

/// Iterates over the options, which follow the six fixed arguments.
fn options(args: Args<'_>) -> impl Iterator<Item = Result<(Word, Cursor<'_>), Error>> {
    const KEYWORDS: &[Keyword<Word>] = &[
        ("COPY", 0, Word::Copy),
        ("REPLACE", 0, Word::Replace),
        ("AUTH", 1, Word::Auth),
        ("AUTH2", 2, Word::Auth2),
        ("KEYS", 0, Word::Keys),
    ];
    Cursor::new(args, 6).options(KEYWORDS)
}

/// Finds the keys of MIGRATE: argument 3, or all arguments after KEYS if argument 3 is empty.
fn migrate_keys(args: Args<'_>, out: &mut Vec<KeyRef>) {
    let keys = match options(args).flatten().find(|(word, _)| *word == Word::Keys) {
        Some((_, keys)) if args.at(3).is_empty() => keys.position()..args.len(),
        Some(_) => 0..0,
        None => 3..4,
    };
    for index in keys {
        find_keys::push(args, out, index, find_keys::TAKE);
    }
}

impl<'a> Options<'a> {
    /// Parses the options. Adds the positions of user names and passwords to `redacted`, even if a
    /// later argument is wrong.
    fn parse(args: Args<'a>, redacted: &mut Redacted) -> Result<Self, Error> {
        let mut parsed = Options { keys: 3..4, ..Options::default() };
        for option in options(args) {
            let (word, mut values) = option?;
            let at = values.position();
            match word {
                Word::Copy => parsed.copy = true,
                Word::Replace => parsed.replace = true,
                Word::Auth => {
                    redacted.hide(at);
                    parsed.password = values.next();
                }
                Word::Auth2 => {
                    redacted.hide(at);
                    redacted.hide(at + 1);
                    (parsed.username, parsed.password) = (values.next(), values.next());
                }
                Word::Keys if args.at(3).is_empty() => {
                    return Ok(Options { keys: at..args.len(), ..parsed });
                }
                Word::Keys => {
                    return Err(Error::err(
                        "When using MIGRATE KEYS option, the key argument must be set to the \
                         empty string",
                    ));
                }
            }
        }
        Ok(parsed)
    }

    /// Returns the arguments for AUTH, or `None` if there is no password.
    fn auth_args(&self) -> Option<Vec<&'a [u8]>> {
        let password = self.password?;
        Some(self.username.into_iter().chain([password]).collect())
    }
}

/// MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password |
/// AUTH2 username password] [KEYS key …]
pub(super) fn migrate(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = Options::parse(ctx.args, &mut ctx.unit.redacted)?;
    let timeout_ms = match parse_i64(ctx.args.at(5))? {
        given if given > 0 => given,
        _ => TIMEOUT_DEFAULT_MS,
    };
    let to_db = parse_i64(ctx.args.at(4))?;

    let keys: Vec<Key<'_>> = options
        .keys
        .clone()
        .filter_map(|index| {
            let key = ctx.key(index);
            ctx.core.keyspace.lookup_read(ctx.client.db, &key).is_some().then_some(key)
        })
        .collect();
    if keys.is_empty() {
        ctx.client.reply.simple("NOKEY");
        return Ok(());
    }

    let auth_args = options.auth_args();
    let Some(port) = str::from_utf8(ctx.args.at(2)).ok().and_then(|port| port.parse().ok()) else {
        return Err(io_error(MigrateStage::Connecting));
    };

    let until_ms = ctx.now_ms().saturating_add(timeout_ms as u64);
    let fence = match next_step(ctx, &keys, to_db, options.copy, until_ms)? {
        MigrateStep::Unfenced => None,
        MigrateStep::Fenced(fence) => Some(fence),
        MigrateStep::Announce | MigrateStep::Wait => {
            ctx.block_on_shard(Awaited::Migrate(ctx.slot_of(&keys[0])), Deadline::At(until_ms));
            return Ok(());
        }
    };

    let source = ctx.core.config.bind_source_addr.clone();
    let tls = ctx.core.certificates().for_migrate().cloned();
    let cluster = ctx.core.cluster.as_ref();
    let request = MigrateRequest {
        identity: cluster.and_then(|cluster| {
            let target = cluster.moves().target_at(ctx.slot_of(&keys[0]), ctx.args.at(1), port)?;
            Some(cluster.peers().identity_check(target, cluster.settings()))
        }),
        target: Destination { host: ctx.args.at(1).to_vec(), port, source, tls },
        timeout: Duration::from_millis(timeout_ms as u64),
        login: auth_args.as_deref(),
        db: to_db,
        awaits_preface: ctx.core.config.cluster_enabled && ctx.databases() > 1,
        keys: keys.len(),
        may_repeat: fence.is_none(),
    };

    let outcome = send(ctx.core, ctx.client.db, request, &options, fence, &keys);
    if !options.copy {
        remove_taken(ctx, &keys, &outcome.taken);
    }
    if fence.is_some() {
        end_in_flight(ctx, &keys, &outcome);
    }

    check_outcome(outcome)?;
    ctx.client.reply.ok();
    Ok(())
}

/// Asks the cluster whether the keys may be sent now, or must first be announced as in flight.
fn next_step(
    ctx: &mut Context<'_>,
    keys: &[Key<'_>],
    to_db: i64,
    copies: bool,
    until_ms: u64,
) -> Result<MigrateStep, Error> {
    let may_block = ctx.may_block();
    let client = ctx.client.id.0;
    let slot = ctx.slot_of(&keys[0]);
    let Some(cluster) = ctx.core.cluster.as_mut().filter(|cluster| !cluster.settings().is_group())
    else {
        return Ok(MigrateStep::Unfenced);
    };

    let names = KeyNames::new(ctx.client.db, keys.iter().map(Key::bytes));
    let step = cluster
        .with_in_flight(|in_flight, cx| in_flight.migrate_step(slot, &names, client, copies, cx));
    // In another database, clients of the target could change a key that a rollback removes.
    if step != MigrateStep::Unfenced && !copies && to_db != names.db as i64 {
        return Err(Error::err(
            "The keys of a migrating slot must stay in their database (min-replicas-to-ack)",
        ));
    }

    if matches!(step, MigrateStep::Announce | MigrateStep::Wait) && !may_block {
        return Err(Error::err(
            "MIGRATE must wait for replicas (min-replicas-to-ack), so it can't run in a \
             transaction or a script",
        ));
    }

    if step == MigrateStep::Announce {
        if keys.iter().map(|key| key.bytes().len() + 1).sum::<usize>() > NAMES_BYTES_MAX {
            return Err(Error::err("The names of the keys are too long for one MIGRATE"));
        }
        cluster.with_in_flight(|in_flight, cx| {
            in_flight.begin_in_flight(slot, names, client, until_ms, cx)
        });
        ctx.core.propagate_shard_entries();
    }
    Ok(step)
}

/// Ends the in-flight state of the keys, and records those that the target may or may not have.
fn end_in_flight(ctx: &mut Context<'_>, keys: &[Key<'_>], outcome: &MigrateOutcome) {
    // We know which keys the target has if it received nothing, or if every reply was definite.
    let is_certain = outcome.is_unreached || (outcome.failure.is_none() && !outcome.is_uncommitted);
    let keyspace = &ctx.core.keyspace;
    let db = ctx.client.db;
    let slot = ctx.slot_of(&keys[0]);
    let left = keys.iter().filter(|key| !is_certain && keyspace.exists(db, key));
    let in_doubt: Vec<&[u8]> = left.map(Key::bytes).collect();
    if let Some(cluster) = &mut ctx.core.cluster {
        cluster.with_in_flight(|in_flight, cx| in_flight.end_in_flight(slot, &in_doubt, cx));
    }
    ctx.core.propagate_shard_entries();
}

/// Sends the keys in Redis's RDB dialect, which can represent all data. A target that refuses the
/// payload version may be Valkey, so the remaining keys are then resent in Valkey's dialect.
fn send(
    core: &mut Core,
    db: usize,
    request: MigrateRequest<'_>,
    options: &Options<'_>,
    fence: Option<Fence>,
    keys: &[Key<'_>],
) -> MigrateOutcome {
    let now = core.now();
    let connector = &core.connector().clone();
    let Core { keyspace, migration, config, .. } = core;

    let template = RestoreTemplate {
        command: if config.cluster_enabled { b"RESTORE-ASKING" } else { b"RESTORE" },
        replace: options.replace,
        fence,
        now_ms: now.unix_ms() as i64,
        write: WriteOptions { compress: config.rdbcompression },
    };

    let record = |index: usize| keyspace.peek(db, &keys[index]);
    let first = migration.deliver(connector, &request, now.seconds(), |index, out| {
        record(index).is_some_and(|record| template.push(out, record, RdbDialect::Redis))
    });
    if first.failure.is_some() || !first.refusal.as_deref().is_some_and(is_about_version) {
        return first;
    }

    // `taken` is sorted, because the target has replied in the order of the keys.
    let is_left = |index: usize| first.taken.binary_search(&index).is_err();
    let differs = |record: &Record| {
        let version = |dialect| dump::version_of(record.value(), dialect);
        version(RdbDialect::Redis) != version(RdbDialect::Valkey)
    };
    if !(0..keys.len()).any(|index| is_left(index) && record(index).is_some_and(differs)) {
        return first;
    }

    let mut second = migration.deliver(connector, &request, now.seconds(), |index, out| {
        is_left(index)
            && record(index).is_some_and(|record| template.push(out, record, RdbDialect::Valkey))
    });
    second.taken.extend(first.taken);
    second.is_uncommitted |= first.is_uncommitted;
    second
}

/// Whether an error of RESTORE refuses the version. With `rdb-version-check relaxed`, Valkey
/// refuses the type instead.
fn is_about_version(refusal: &[u8]) -> bool {
    refusal.starts_with(b"ERR DUMP payload version")
        || refusal.starts_with(b"ERR Unsupported foreign data type")
}

/// The parts that all RESTORE requests of one MIGRATE have in common.
struct RestoreTemplate {
    command: &'static [u8],
    replace: bool,
    fence: Option<Fence>,
    now_ms: i64,
    write: WriteOptions,
}

impl RestoreTemplate {
    /// Appends the request for a key. Returns `false` if the key has expired.
    fn push(&self, out: &mut Vec<u8>, record: &Record, dialect: RdbDialect) -> bool {
        let ttl_ms = match record.expire_at() {
            Some(at) if at < self.now_ms => return false,
            Some(at) => at.saturating_sub(self.now_ms).max(1),
            None => 0,
        };

        let mut digits = itoa::Buffer::new();
        // The command, key, TTL and payload, then REPLACE, NO-EVICT and `FENCE batch epoch`.
        let flags = i64::from(self.replace) + i64::from(record.is_blessed());
        write_header(out, b'*', 4 + flags + 3 * i64::from(self.fence.is_some()));
        push_arg(out, self.command);
        push_arg(out, record.key());
        push_arg(out, digits.format(ttl_ms).as_bytes());

        // The value is written directly into `out`, because a second copy of a huge value may not
        // fit into memory.
        let begin = out.len();
        dump::write(out, record.value(), self.write, dialect);
        let mut header = Vec::new();
        write_header(&mut header, b'$', (out.len() - begin) as i64);
        out.splice(begin..begin, header);
        out.extend_from_slice(b"\r\n");

        if self.replace {
            push_arg(out, b"REPLACE");
        }
        if record.is_blessed() {
            push_arg(out, b"NO-EVICT");
        }
        if let Some(Fence { batch, epoch }) = self.fence {
            push_arg(out, b"FENCE");
            push_arg(out, digits.format(batch).as_bytes());
            push_arg(out, digits.format(epoch as i64).as_bytes());
        }
        true
    }
}

fn push_arg(out: &mut Vec<u8>, arg: &[u8]) {
    write_header(out, b'$', arg.len() as i64);
    out.extend_from_slice(arg);
    out.extend_from_slice(b"\r\n");
}

/// Deletes the keys that the target has accepted.
fn remove_taken(ctx: &mut Context<'_>, keys: &[Key<'_>], taken: &[usize]) {
    let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    let mut removal: Vec<&[u8]> = vec![b"DEL"];
    for key in taken.iter().map(|&index| &keys[index]) {
        if keyspace.remove(db, key, free) {
            keyspace.report_change(db, key, (EventClass::GENERIC, "del"), 1);
            removal.push(key.bytes());
        }
    }
    if removal.len() > 1 {
        ctx.propagate(&removal);
    }
}

/// Returns the error for the client. An error reply of the target takes precedence over I/O errors.
fn check_outcome(outcome: MigrateOutcome) -> Result<(), Error> {
    if let Some(message) = outcome.refusal {
        let message = String::from_utf8_lossy(&message);
        return Err(Error::err(format_args!("Target instance replied with error: {message}")));
    }
    outcome.failure.map_or(Ok(()), |stage| Err(io_error(stage)))
}

fn io_error(stage: MigrateStage) -> Error {
    let message = match stage {
        MigrateStage::Connecting => "connecting to the client",
        MigrateStage::Writing => "writing to target instance",
        MigrateStage::Reading => "reading to target instance",
    };
    Error::Custom(format!("IOERR error or timeout {message}").into())
}

pub const COMMANDS: &[Command] = &[Command::new("migrate", -6, migrate)
    .summary("Moves keys to another node.")
    .syntax(
        "host port <key | \"\">:key-selector destination-db timeout:integer [COPY]@3.0.0 \
             [REPLACE]@3.0.0 [AUTH password:auth@4.0.7 | AUTH2 <username \
             password>@6.0.0]:authentication [KEYS key:keys...]@3.0.6",
    )
    .since("2.6.0", Group::Generic)
    .complexity("O(N) for N bytes of all values")
    .flags(&[WRITE, MOVES_KEYS])
    .categories(&[KEYSPACE, DANGEROUS])
    .keys(&[
        KeySpec::key(3, &[RW, ACCESS, DELETE]),
        KeySpec::all_after("KEYS", -2, 0, &[RW, ACCESS, DELETE, INCOMPLETE]),
    ])
    .find_keys(migrate_keys)
    .tips(&["nondeterministic_output"])];

#[cfg(test)]
mod tests;
