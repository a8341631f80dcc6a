//! EXPIRE, TTL, PERSIST and similar commands. They are declared in `keys`.

pub(crate) mod elements;

use base::resp::Error;
use base::resp::cursor::{Cursor, parse_i64};
use engine::dispatch::Context;
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key, Lookup};

use super::string_options::Clock;

/// Whether `at_ms` has passed, so that a key with this expiry must be deleted immediately. Always
/// false while loading, on a replica, in `import-mode` and for the commands of a slot migration,
/// because the deletion then comes from the source of the data.
pub(super) fn is_past(ctx: &Context<'_>, at_ms: i64) -> bool {
    at_ms <= ctx.unix_ms() as i64
        && !ctx.client.replays()
        && !ctx.core.is_loading()
        && !ctx.core.is_replica()
        && !ctx.core.config.import_mode
}

/// Deletes a key, because its new expiry is in the past.
pub(super) fn delete_as_expired(ctx: &mut Context<'_>, key: &Key<'_>) {
    let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_expire);
    ctx.core.keyspace.remove(ctx.client.db, key, free);
    ctx.core.keyspace.report_change(ctx.client.db, key, (EventClass::GENERIC, "del"), 1);
    ctx.propagate(&[removal(free), key.bytes()]);
}

/// The name of the command that removes a key: DEL, or UNLINK if it is freed in the background.
pub(super) fn removal(free: FreeMode) -> &'static [u8] {
    match free {
        FreeMode::Now => b"DEL",
        FreeMode::Lazily => b"UNLINK",
    }
}

/// The conditions for a new expiry of a key or a field.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Conditions {
    /// NX: the key has no expiry.
    absent: bool,
    /// XX: the key has an expiry.
    present: bool,
    /// GT: the new expiry is later than the old one.
    greater: bool,
    /// LT: the new expiry is earlier than the old one.
    less: bool,
}

impl Conditions {
    /// Adds the condition `word`. Returns false if it is not NX, XX, GT or LT.
    pub(super) fn add(&mut self, word: &[u8]) -> bool {
        let flag = match word {
            w if w.eq_ignore_ascii_case(b"NX") => &mut self.absent,
            w if w.eq_ignore_ascii_case(b"XX") => &mut self.present,
            w if w.eq_ignore_ascii_case(b"GT") => &mut self.greater,
            w if w.eq_ignore_ascii_case(b"LT") => &mut self.less,
            _ => return false,
        };
        *flag = true;
        true
    }

    fn parse(mut options: Cursor<'_>) -> Result<Self, Error> {
        let mut wanted = Conditions::default();
        if let Some(other) = options.find(|option| !wanted.add(option)) {
            let shown = String::from_utf8_lossy(other);
            return Err(Error::err(format_args!("Unsupported option {shown}")));
        }
        wanted.check().map(|()| wanted)
    }

    /// Fails if the conditions contradict each other.
    pub(super) fn check(self) -> Result<(), Error> {
        if self.absent && (self.present || self.greater || self.less) {
            return Err(Error::err(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if self.greater && self.less {
            return Err(Error::err("GT and LT options at the same time are not compatible"));
        }
        Ok(())
    }

    /// Whether the new expiry may be set. A missing old expiry counts as an infinite time.
    pub(super) fn permit(self, old: Option<i64>, new: i64) -> bool {
        !((self.absent && old.is_some())
            || (self.present && old.is_none())
            || (self.greater && old.is_none_or(|old| new <= old))
            || (self.less && old.is_some_and(|old| new >= old)))
    }
}

/// EXPIRE key seconds [NX | XX | GT | LT]
pub(super) fn expire(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::SecondsFromNow)
}

/// PEXPIRE key milliseconds [NX | XX | GT | LT]
pub(super) fn pexpire(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::MillisFromNow)
}

/// EXPIREAT key unix-time-seconds [NX | XX | GT | LT]
pub(super) fn expireat(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::UnixSeconds)
}

/// PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]
pub(super) fn pexpireat(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::UnixMillis)
}

/// Runs EXPIRE or one of its variants. The new expiry is propagated as PEXPIREAT, so that it does
/// not depend on when the command is replayed.
fn expire_at(ctx: &mut Context<'_>, clock: Clock) -> Result<(), Error> {
    let conditions = Conditions::parse(ctx.cursor(3))?;
    let at = parse_time(ctx, clock)?;

    let key = ctx.key(1);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;
    let permitted = keyspace
        .lookup_write(db, &key)
        .is_some_and(|record| conditions.permit(record.expire_at(), at));

    if permitted && is_past(ctx, at) {
        delete_as_expired(ctx, &key);
    } else if permitted {
        let keyspace = &mut ctx.core.keyspace;
        keyspace.set_expire(db, &key, Some(at));
        keyspace.report_change(db, &key, (EventClass::GENERIC, "expire"), 1);
        if clock != Clock::UnixMillis {
            let mut digits = itoa::Buffer::new();
            ctx.propagate_with(&[(0, b"PEXPIREAT"), (2, digits.format(at).as_bytes())]);
        }
    }

    ctx.client.reply.int(i64::from(permitted));
    Ok(())
}

/// Parses the time in the second argument. Returns milliseconds since the epoch. The result is
/// negative for a time before the epoch.
fn parse_time(ctx: &Context<'_>, clock: Clock) -> Result<i64, Error> {
    let number = parse_i64(ctx.args.at(2))?;
    let scale = if clock.is_in_seconds() { 1000 } else { 1 };
    let origin = if clock.is_relative() { ctx.unix_ms() as i64 } else { 0 };
    number
        .checked_mul(scale)
        .and_then(|ms| ms.checked_add(origin))
        .ok_or(Error::InvalidExpire(ctx.command.full_name.into()))
}

/// PERSIST key
pub(super) fn persist(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;
    let expires = keyspace.lookup_write(db, &key).is_some_and(|record| record.has_expire());
    if expires {
        keyspace.set_expire(db, &key, None);
        keyspace.report_change(db, &key, (EventClass::GENERIC, "persist"), 1);
    }
    ctx.client.reply.int(i64::from(expires));
    Ok(())
}

/// TTL key
pub(super) fn ttl(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_time(ctx, |at, now| to_seconds(at.saturating_sub(now).max(0)))
}

/// PTTL key
pub(super) fn pttl(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_time(ctx, |at, now| at.saturating_sub(now).max(0))
}

/// EXPIRETIME key
pub(super) fn expiretime(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_time(ctx, |at, _| to_seconds(at.max(0)))
}

/// PEXPIRETIME key
pub(super) fn pexpiretime(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_time(ctx, |at, _| at.max(0))
}

/// Converts milliseconds to seconds, rounding to the nearest second.
fn to_seconds(ms: i64) -> i64 {
    ms / 1000 + i64::from(ms % 1000 >= 500)
}

/// Replies with the result of `show` for the expiry and the current time. Replies -1 if the key has
/// no expiry, and -2 if there is no key.
fn reply_time(ctx: &mut Context<'_>, show: impl Fn(i64, i64) -> i64) -> Result<(), Error> {
    let key = ctx.key(1);
    let now_ms = ctx.unix_ms() as i64;
    let found = ctx.core.keyspace.lookup_read_with(ctx.client.db, &key, Lookup::NOTOUCH);
    let reply = match found.map(|record| record.expire_at()) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => show(at, now_ms),
    };
    ctx.client.reply.int(reply);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_expiry_counts_as_infinite() {
        let wanted = Conditions::default();
        let greater = Conditions { greater: true, ..wanted };
        let less = Conditions { less: true, ..wanted };
        let present_and_less = Conditions { present: true, ..less };
        assert!(wanted.permit(None, 1) && wanted.permit(Some(5), 1));
        assert!(
            !greater.permit(None, 1) && !greater.permit(Some(5), 5) && greater.permit(Some(5), 6)
        );
        assert!(less.permit(None, 1) && !less.permit(Some(5), 5) && less.permit(Some(5), 4));
        assert!(!present_and_less.permit(None, 1));
        assert!(!Conditions { absent: true, ..wanted }.permit(Some(5), 4));
    }

    #[test]
    fn seconds_are_rounded() {
        assert_eq!([0, 499, 500, 1499, 1500].map(to_seconds), [0, 0, 1, 1, 2]);
        assert_eq!(to_seconds(i64::MAX), 9_223_372_036_854_776);
    }
}
