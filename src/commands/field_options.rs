//! The arguments of the commands for hash fields and set members that expire. The errors are those
//! of Redis 8 for hashes, with the words of sets substituted where needed.
//!
//! Valkey accepts a few more forms and sends them to its replicas, so commands from a primary or
//! from the AOF are checked less strictly.

use std::ops::Range;

use base::resp::cursor::{parse_i32, parse_i64};
use base::resp::{Args, Cursor, Error};
use base::text::error_text;
use engine::dispatch::Context;
use engine::dispatch::command::Group;
use storage::value::expiring::ElementKind;
use storage::value::hash::EXPIRIES_MS;

use super::expire::Conditions;
use super::string_options::Clock;

/// The words in which the commands for hash fields and those for set members differ.
pub(super) struct Vocabulary {
    pub(super) kind: ElementKind,
    /// The keyword before the list of elements.
    pub(super) keyword: &'static str,
    /// What error messages call an element, and the number of elements.
    noun: &'static str,
    count_name: &'static str,
    /// The options that require that none of the elements exist, or that all do.
    none_exist: &'static str,
    all_exist: &'static str,
    pub(super) expire_command: &'static [u8],
    pub(super) persist_command: &'static [u8],
    /// The events for elements that were written, got an expiry, lost it, and were removed.
    pub(super) events: [&'static str; 4],
}

impl Vocabulary {
    const HASH: Vocabulary = Vocabulary {
        kind: ElementKind::HashField,
        keyword: "FIELDS",
        noun: "field",
        count_name: "numFields",
        none_exist: "FNX",
        all_exist: "FXX",
        expire_command: b"HPEXPIREAT",
        persist_command: b"HPERSIST",
        events: ["hset", "hexpire", "hpersist", "hdel"],
    };

    const SET: Vocabulary = Vocabulary {
        kind: ElementKind::SetMember,
        keyword: "MEMBERS",
        noun: "member",
        count_name: "numMembers",
        none_exist: "MNX",
        all_exist: "MXX",
        expire_command: b"SPEXPIREAT",
        persist_command: b"SPERSIST",
        events: ["sadd", "sexpire", "spersist", "srem"],
    };

    /// Returns the words of the running command.
    pub(super) fn of(ctx: &Context<'_>) -> &'static Vocabulary {
        if ctx.command.group == Group::Set { &Vocabulary::SET } else { &Vocabulary::HASH }
    }
}

/// Parses `FIELDS numfields field …` after the key, for commands without options.
pub(super) fn parse_fields<'a>(
    ctx: &Context<'a>,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a>, Error> {
    let Vocabulary { keyword, noun, .. } = Vocabulary::of(ctx);
    let args = ctx.args;
    if !args.at(2).eq_ignore_ascii_case(keyword.as_bytes()) && !ctx.client.replays() {
        return Err(Error::err(format_args!(
            "Mandatory argument {keyword} is missing or not at the right position"
        )));
    }

    let count = parse_i64(args.at(3)).ok().filter(|&n| n > 0);
    let count = count
        .ok_or_else(|| Error::err(format_args!("Number of {noun}s must be a positive integer")))?;
    if usize::try_from(count) != Ok(args.len() - 4) {
        return Err(Error::err(format_args!(
            "The `num{noun}s` parameter must match the number of arguments"
        )));
    }
    Ok(args.iter_from(4))
}

/// Parses a time. Returns milliseconds since the epoch, which may be in the past.
pub(super) fn parse_time(ctx: &Context<'_>, text: &[u8], clock: Clock) -> Result<i64, Error> {
    let number = parse_i64(text)?;
    if number < 0 {
        return Err(Error::err("invalid expire time, must be >= 0"));
    }

    let scale = if clock.is_in_seconds() { 1000 } else { 1 };
    let origin = if clock.is_relative() { ctx.unix_ms() as i64 } else { 0 };
    // Valkey accepts times beyond the year 4000, where our range ends. Clamp them on replay.
    let latest_ms = if ctx.client.replays() { EXPIRIES_MS.end - 1 } else { i64::MAX };
    number
        .checked_mul(scale)
        .and_then(|ms| ms.checked_add(origin))
        // A replica stores an expiry even if it has passed. The time 0 cannot be stored, so it is
        // raised to the earliest time that can.
        .map(|at_ms| at_ms.clamp(EXPIRIES_MS.start, latest_ms))
        .filter(|at_ms| EXPIRIES_MS.contains(at_ms))
        .ok_or(Error::InvalidExpire(ctx.command.full_name.into()))
}

/// The expiry option of HGETEX, HSETEX and SADDEX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FieldExpiry {
    /// No option: HGETEX keeps the expiry, the others remove it.
    #[default]
    Unspecified,
    /// KEEPTTL.
    Keep,
    Persist,
    /// EX, PX, EXAT or PXAT.
    At(i64),
}

impl FieldExpiry {
    pub(super) fn at_ms(self) -> Option<i64> {
        match self {
            FieldExpiry::At(at_ms) => Some(at_ms),
            FieldExpiry::Unspecified | FieldExpiry::Keep | FieldExpiry::Persist => None,
        }
    }
}

/// The command that runs: HEXPIRE or a relative, HGETEX, HSETEX, or SADDEX.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldCommand {
    Expire,
    Get,
    Set,
    Add,
}

/// The options of a command. They may come before or after the fields.
#[derive(Clone, Debug)]
pub(super) struct FieldOptions {
    /// The command, which determines the valid options.
    access: FieldCommand,
    pub(super) conditions: Conditions,
    pub(super) expiry: FieldExpiry,
    /// XX (true): the key must exist. NX (false): the key must not exist.
    pub(super) key_exists: Option<bool>,
    /// FXX (true): all fields must exist. FNX (false): no field may exist.
    pub(super) fields_exist: Option<bool>,
    /// The indexes of the fields and, for HSETEX, of their values.
    pub(super) fields: Range<usize>,
}

impl FieldOptions {
    pub(super) fn parse(ctx: &Context<'_>, access: FieldCommand) -> Result<Self, Error> {
        let mut options = FieldOptions {
            access,
            conditions: Conditions::default(),
            expiry: FieldExpiry::default(),
            key_exists: None,
            fields_exist: None,
            fields: 0..0,
        };

        let keyword = Vocabulary::of(ctx).keyword;
        let mut cursor = ctx.cursor(if access == FieldCommand::Expire { 3 } else { 2 });
        while let Some(word) = cursor.peek() {
            if cursor.take_word(keyword) {
                options.take_fields(ctx, &mut cursor)?;
                continue;
            }
            let is_known = match access {
                FieldCommand::Expire => options.conditions.add(word) && cursor.next().is_some(),
                FieldCommand::Get => options.take_expiry(ctx, &mut cursor)?,
                FieldCommand::Set | FieldCommand::Add => {
                    options.take_expiry(ctx, &mut cursor)?
                        || options.take_existence(ctx, &mut cursor)?
                }
            };
            if !is_known {
                let shown = error_text(word);
                return Err(Error::err(format_args!("unknown argument: {shown}")));
            }
        }

        if options.fields.is_empty() {
            return Err(Error::err(format_args!("missing {keyword} argument")));
        }
        options.conditions.check().map_err(|_| Error::err("Multiple condition flags specified"))?;
        Ok(options)
    }

    /// Returns the names of the fields.
    pub(super) fn names<'a>(
        &self,
        args: Args<'a>,
    ) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        self.fields.clone().step_by(self.arguments_per_field()).map(move |at| args.at(at))
    }

    fn arguments_per_field(&self) -> usize {
        if self.access == FieldCommand::Set { 2 } else { 1 }
    }

    /// Parses what follows the keyword FIELDS.
    fn take_fields(&mut self, ctx: &Context<'_>, cursor: &mut Cursor<'_>) -> Result<(), Error> {
        let Vocabulary { keyword, noun, count_name, .. } = Vocabulary::of(ctx);
        let is_expire = self.access == FieldCommand::Expire;
        if !self.fields.is_empty() {
            return Err(Error::err(format_args!("{keyword} keyword specified multiple times")));
        }
        if is_expire && cursor.remaining() < 2 {
            return Err(Error::err(format_args!(
                "{keyword} requires at least num{noun}s and one {noun} argument"
            )));
        }

        let count = cursor.next().ok_or(Error::WrongArity(ctx.command.full_name.into()))?;
        let count = parse_i32(count).ok().filter(|&n| n > 0).ok_or_else(|| {
            Error::err(if is_expire {
                format!("Parameter `{count_name}` should be greater than 0")
            } else {
                format!("invalid number of {noun}s")
            })
        })?;

        let first = Cursor::position(cursor);
        let len = count as usize * self.arguments_per_field();
        cursor.nth(len - 1).ok_or_else(|| Error::err("wrong number of arguments"))?;
        self.fields = first..first + len;
        Ok(())
    }

    /// Parses an expiry option. Returns false if the next argument is not one.
    fn take_expiry(&mut self, ctx: &Context<'_>, cursor: &mut Cursor<'_>) -> Result<bool, Error> {
        let (word, without_time) = match self.access {
            FieldCommand::Set | FieldCommand::Add => ("KEEPTTL", FieldExpiry::Keep),
            FieldCommand::Expire | FieldCommand::Get => ("PERSIST", FieldExpiry::Persist),
        };
        let clock = Clock::take(cursor);
        if clock.is_none() && !cursor.take_word(word) {
            return Ok(false);
        }

        if self.expiry != FieldExpiry::Unspecified && !ctx.client.replays() {
            return Err(Error::err(format_args!(
                "Only one of EX, PX, EXAT, PXAT or {word} arguments can be specified"
            )));
        }
        self.expiry = match clock {
            Some(clock) => {
                let text = cursor.next().ok_or_else(|| Error::err("missing expire time"))?;
                FieldExpiry::At(parse_time(ctx, text, clock)?)
            }
            None => without_time,
        };
        Ok(true)
    }

    /// Parses NX, XX, FNX, FXX, MNX or MXX. Returns false if the next argument is none of them.
    fn take_existence(
        &mut self,
        ctx: &Context<'_>,
        cursor: &mut Cursor<'_>,
    ) -> Result<bool, Error> {
        let &Vocabulary { none_exist, all_exist, .. } = Vocabulary::of(ctx);
        let mut take = |absent: &'static str, present: &'static str| {
            [(absent, false), (present, true)].into_iter().find(|(word, _)| cursor.take_word(word))
        };
        if let Some((_, wanted)) = take(none_exist, all_exist) {
            if self.fields_exist.replace(wanted).is_some() {
                return Err(Error::err(format_args!(
                    "Only one of {all_exist} or {none_exist} arguments can be specified"
                )));
            }
        } else if self.access == FieldCommand::Set
            && let Some((_, wanted)) = take("NX", "XX")
        {
            if self.key_exists.replace(wanted) == Some(!wanted) {
                return Err(Error::Syntax);
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}
