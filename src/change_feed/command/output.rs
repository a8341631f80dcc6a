//! Turns sections into what one client may see and has asked for. `guide/change-feed.md` describes
//! the format of the records.
//!
//! The shard that has read a section does this, so that filtered commands never cross the network,
//! and the coordinator only has to concatenate bytes.

use base::glob;
use base::numbers::parse_u64;
use base::resp::{Error, OwnedArgs, Protocol, Reply};
use base::slots::Slot;
use clients::client::ClientFlags;
use config::acl::{Access, User};
use consensus::slot_map::Slots;
use engine::dispatch::{Context, Table};
use serde::{Deserialize, Serialize};
use storage::keyspace::Sharding;
use xxhash_rust::xxh3::xxh3_64;

use super::fetch::{EncodedSection, FetchRequest};
use crate::wire::{Cause, FeedCommand, FeedPosition, FeedRecord, Section, SectionHeader};

/// The command whose ACL permissions apply to a fetch.
pub(super) const READ_COMMAND: &str = "changes|read";

/// The options of CHANGES READ that select and format records.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputOptions {
    /// Whether the reply has encoded sections. The other options are then ignored.
    pub is_packed: bool,
    pub db: Option<usize>,
    pub pattern: Option<Vec<u8>>,
    pub is_keys_only: bool,
}

fn command_number(table: &Table, full_name: &str) -> usize {
    table.by_declared_name(full_name.as_bytes()).expect("a declared command").id.0.into()
}

fn reads_all_keys(ctx: &Context<'_>, command: &str) -> bool {
    let allows = |user: &User| {
        user.allows_reading_all(command_number(ctx.table, command), ctx.core.keyspace.databases())
    };
    ctx.client.is(ClientFlags::UNRESTRICTED)
        || ctx.core.acl.get(ctx.client.user).is_some_and(allows)
}

fn lacks_keys() -> Error {
    Error::Custom("NOPERM This request needs read access to all keys in all databases".into())
}

/// Fails unless the user may read every key of every database with the running command.
pub fn check_reads_all_keys(ctx: &Context<'_>) -> Result<(), Error> {
    if reads_all_keys(ctx, ctx.command.full_name) { Ok(()) } else { Err(lacks_keys()) }
}

/// Identifies the keys that the user may read in the feed, or returns `None` for all keys.
pub(super) fn permissions_digest(ctx: &Context<'_>) -> Option<u64> {
    if reads_all_keys(ctx, READ_COMMAND) {
        return None;
    }
    let command = command_number(ctx.table, READ_COMMAND);
    let user = ctx.core.acl.get(ctx.client.user);
    Some(xxh3_64(&user.map(|user| user.describe_keys_of(command)).unwrap_or_default()))
}

/// Fails unless the user may read the same keys here as on the coordinator. More keys would bypass
/// the rules of the node that has authenticated the client, and fewer would be a silent gap.
pub(super) fn check_permissions(ctx: &Context<'_>, request: &FetchRequest) -> Result<(), Error> {
    if permissions_digest(ctx) != request.permissions {
        let message = "NOPERM The user has other key permissions on the node that has the data";
        Err(Error::Custom(message.into()))
    } else if request.output.is_packed && request.permissions.is_some() {
        Err(lacks_keys())
    } else {
        Ok(())
    }
}

/// Filters and encodes sections for one client.
pub(super) struct RecordEncoder<'a> {
    table: &'a Table,
    user: Option<&'a User>,
    options: &'a OutputOptions,
    protocol: Protocol,
    reads_all_keys: bool,
    read_command: usize,
}

/// A command that has passed the filters. Only the keys that the user may read are left in its
/// `key_indexes`.
struct ShownCommand {
    command: FeedCommand,
    shows_args: bool,
}

impl<'a> RecordEncoder<'a> {
    pub fn new(ctx: &'a Context<'_>, options: &'a OutputOptions) -> RecordEncoder<'a> {
        RecordEncoder {
            table: ctx.table,
            user: ctx.core.acl.get(ctx.client.user),
            options,
            protocol: ctx.client.reply.protocol,
            reads_all_keys: reads_all_keys(ctx, READ_COMMAND),
            read_command: command_number(ctx.table, READ_COMMAND),
        }
    }

    pub fn encode(&self, section: Section) -> EncodedSection {
        let Section { header, records } = section;
        let mut out = Reply { protocol: self.protocol, ..Reply::default() };
        let mut record_count = 0;
        for record in records {
            if self.options.is_packed {
                record.encode(out.output.tail());
                record_count += 1;
            } else if self.write_record(&header, record, &mut out) {
                record_count += 1;
            }
        }

        let records = match out.output.sealed_bytes() {
            0 => std::mem::take(out.output.tail()),
            _ => Vec::from_iter(out.output.iter()).concat(),
        };
        EncodedSection { header, record_count, records: records.into() }
    }

    /// Writes a record. Returns false if the filters leave nothing of it.
    fn write_record(&self, header: &SectionHeader, record: FeedRecord, out: &mut Reply) -> bool {
        let select = |commands: Vec<FeedCommand>| -> Vec<ShownCommand> {
            commands.into_iter().filter_map(|command| self.select(header, command)).collect()
        };

        match record {
            FeedRecord::Change { position, time_ms, commands } => {
                let commands = select(commands);
                if commands.is_empty() {
                    return false;
                }
                begin_record(out, "change", 3);
                write_position_and_time(out, position, time_ms);
                write_commands(out, header, &commands);
            }
            FeedRecord::Flush { position, time_ms, db } => {
                if db.is_some_and(|db| !self.wants_db(db) || !self.may_use_db(db)) {
                    return false;
                }
                begin_record(out, "flush", 4);
                write_position_and_time(out, position, time_ms);
                out.bulk(b"db");
                write_optional(out, db);
                write_slots(out, &header.slots);
            }
            FeedRecord::Reset { reason } => {
                begin_record(out, "reset", 2);
                out.bulk(b"reason");
                out.bulk(reason.name().as_bytes());
                write_slots(out, &header.slots);
            }
            FeedRecord::Copy { commands } => {
                let commands = select(commands);
                if commands.is_empty() {
                    return false;
                }
                begin_record(out, "copy", 1);
                write_commands(out, header, &commands);
            }
            FeedRecord::Copied { position, time_ms } => {
                begin_record(out, "copied", 3);
                write_position_and_time(out, position, time_ms);
                write_slots(out, &header.slots);
            }
        }
        true
    }

    fn wants_db(&self, db: usize) -> bool {
        self.options.db.is_none_or(|wanted| wanted == db)
    }

    fn may_use_db(&self, db: usize) -> bool {
        self.reads_all_keys || self.user.is_some_and(|user| user.allows_db(db))
    }

    fn may_read(&self, db: usize, key: &[u8]) -> bool {
        let allows = |user: &User| user.allows_one_key(self.read_command, db, key, Access::READ);
        self.reads_all_keys || self.user.is_some_and(allows)
    }

    /// Applies the ACL permissions and the filters. The filters see only the keys that the user may
    /// read, because a pattern could otherwise probe the names of the others.
    fn select(&self, header: &SectionHeader, mut command: FeedCommand) -> Option<ShownCommand> {
        // SWAPDB is the only command without keys. Its arguments are databases, and a consumer of
        // KEYSONLY needs them too.
        let Some(&last_key) = command.key_indexes.last() else {
            let mut dbs = command.args[1..].iter().filter_map(|arg| parse_db(arg));
            if !dbs.any(|db| self.wants_db(db) && self.may_use_db(db)) {
                return None;
            }
            return Some(ShownCommand { command, shows_args: true });
        };

        let first_key = command.key_indexes[0];
        let destination = self.destination_db(&command).unwrap_or(command.db);
        let mut is_selected = false;
        let mut shows_args = !self.options.is_keys_only;
        command.key_indexes.retain(|&index| {
            // The key of MOVE is in both databases, and COPY has one key in each.
            let key = &command.args[index][..];
            let dbs = [
                if index == first_key { command.db } else { destination },
                if index == last_key { destination } else { command.db },
            ];

            let mut is_readable = false;
            for db in dbs {
                if self.may_read(db, key) {
                    is_readable = true;
                    is_selected = is_selected || self.matches(header, db, key);
                } else {
                    shows_args = false;
                }
            }
            is_readable
        });

        if is_selected { Some(ShownCommand { command, shows_args }) } else { None }
    }

    fn matches(&self, header: &SectionHeader, db: usize, key: &[u8]) -> bool {
        // Without sharding, a section has all keys, whichever slots the reader has asked for.
        let is_in_slots =
            header.sharded_databases.is_some() || header.slots.get(Slot::of_key(key).0).is_some();
        is_in_slots
            && self.wants_db(db)
            && self.options.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key))
    }

    /// The database to which MOVE or COPY writes, if it can make a difference.
    fn destination_db(&self, command: &FeedCommand) -> Option<usize> {
        if self.reads_all_keys && self.options.db.is_none() {
            return None;
        }

        let name = OwnedArgs::from_parts(std::iter::once(&command.args[0][..]));
        let find_db = self.table.lookup_logged(name.args())?.command.destination_db?;
        let args = OwnedArgs::from_parts(command.args.iter().map(|arg| &arg[..]));
        parse_db(command.args.get(find_db(args.args())?)?)
    }
}

fn parse_db(arg: &[u8]) -> Option<usize> {
    parse_u64(arg)?.try_into().ok()
}

/// Begins the map of a record that has `fields` besides its type.
fn begin_record(out: &mut Reply, name: &str, fields: usize) {
    out.map(1 + fields);
    out.bulk(b"type");
    out.bulk(name.as_bytes());
}

fn write_position_and_time(out: &mut Reply, position: FeedPosition, time_ms: u64) {
    out.bulk(b"position");
    out.bulk(position.to_string().as_bytes());
    out.bulk(b"time");
    out.int(time_ms as i64);
}

fn write_slots(out: &mut Reply, slots: &Slots) {
    out.bulk(b"slots");
    out.array(slots.len());
    for (span, ()) in slots.iter() {
        out.array(2);
        out.int(span.first().into());
        out.int(span.last().into());
    }
}

fn write_optional(out: &mut Reply, number: Option<usize>) {
    match number {
        Some(number) => out.int(number as i64),
        None => out.null(),
    }
}

fn write_commands(out: &mut Reply, header: &SectionHeader, commands: &[ShownCommand]) {
    out.bulk(b"commands");
    out.array(commands.len());

    for ShownCommand { command, shows_args } in commands {
        let slot = command.keys().next().map(|key| match header.sharded_databases {
            Some(count) => Sharding::new(count).slot_of(command.db, key),
            None => Slot::of_key(key),
        });
        let cause = match command.cause {
            Cause::Client => "client",
            Cause::Expired => "expired",
            Cause::Evicted => "evicted",
        };

        out.map(6);
        out.bulk(b"db");
        out.int(command.db as i64);
        out.bulk(b"slot");
        write_optional(out, slot.map(Slot::index));
        out.bulk(b"cause");
        out.bulk(cause.as_bytes());
        out.bulk(b"name");
        out.bulk(&command.args[0].to_ascii_uppercase());

        out.bulk(b"keys");
        out.array(command.key_indexes.len());
        for key in command.keys() {
            out.bulk(key);
        }

        out.bulk(b"args");
        if *shows_args {
            out.array(command.args.len() - 1);
            for arg in &command.args[1..] {
                out.bulk(arg);
            }
        } else {
            out.null_array();
        }
    }
}
