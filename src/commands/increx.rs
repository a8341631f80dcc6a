//! INCREX: an increment with bounds and an expiry. It is declared in `strings`.

use base::long_double::LongDouble;
use base::numbers;
use base::resp::{Cursor, Error, Reply};
use engine::dispatch::Context;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Expiry, Key};
use storage::value::{NewValue, Record};

use super::expire::{delete_as_expired, is_past};
use super::string_options::{Clock, Deadline, ExpiryOption};
use super::strings::{changed, propagate_set, resolve, string_float, string_i64};

/// The arithmetic of BYINT or BYFLOAT.
trait Number: Copy + PartialOrd {
    /// The name of the keyspace event.
    const EVENT: &'static str;
    /// The end of the error message for an argument that is not a number of this type.
    const INVALID: &'static str;
    /// The error if the difference between the new and the old value is too large.
    const TOO_FAR: &'static str;

    fn zero() -> Self;
    /// Returns the least and the greatest number.
    fn limits() -> (Self, Self);
    fn parse(text: &[u8]) -> Option<Self>;
    fn of_record(record: &Record) -> Result<Self, Error>;
    /// Returns the sum, or `None` on overflow.
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self) -> String;
    fn reply(self, reply: &mut Reply);

    /// Parses an argument. The error calls the argument `name`.
    fn parse_named(name: &str, text: &[u8]) -> Result<Self, Error> {
        Self::parse(text).ok_or_else(|| Error::err(format_args!("{name} {}", Self::INVALID)))
    }
}

impl Number for i64 {
    const EVENT: &'static str = "incrby";
    const INVALID: &'static str = "is not an integer or out of range";
    const TOO_FAR: &'static str = "applied increment would overflow";

    fn zero() -> Self {
        0
    }

    fn limits() -> (Self, Self) {
        (i64::MIN, i64::MAX)
    }

    fn parse(text: &[u8]) -> Option<Self> {
        numbers::parse_i64(text)
    }

    fn of_record(record: &Record) -> Result<Self, Error> {
        string_i64(record)
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self) -> String {
        self.to_string()
    }

    fn reply(self, reply: &mut Reply) {
        reply.int(self);
    }
}

impl Number for LongDouble {
    const EVENT: &'static str = "incrbyfloat";
    const INVALID: &'static str = "is not a valid float";
    const TOO_FAR: &'static str = "applied increment would be Infinity";

    fn zero() -> Self {
        LongDouble::from_i64(0)
    }

    fn limits() -> (Self, Self) {
        (-LongDouble::largest(), LongDouble::largest())
    }

    fn parse(text: &[u8]) -> Option<Self> {
        LongDouble::parse(text)
    }

    fn of_record(record: &Record) -> Result<Self, Error> {
        let number = string_float(record)?;
        if number.is_finite() { Ok(number) } else { Err(Error::err("value cannot be Infinity")) }
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_add(-other)
    }

    fn text(self) -> String {
        self.to_human()
    }

    fn reply(self, reply: &mut Reply) {
        reply.double_text(self.to_human().as_bytes());
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Int(i64),
    Float(LongDouble),
}

/// The options of INCREX.
#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    /// SATURATE: a result beyond a bound becomes this bound. Otherwise the command does nothing.
    saturates: bool,
    /// LBOUND and UBOUND, still unparsed. Their type depends on the increment, which may follow
    /// them.
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    expiry: ExpiryOption<'a>,
    /// ENX: a key that has an expiry keeps it.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(mut cursor: Cursor<'a>) -> Result<Self, Error> {
        let mut options = Options::default();
        while cursor.remaining() > 0 {
            let lacks_expiry = options.expiry == ExpiryOption::Unspecified;
            if options.increment.is_none() && cursor.take_word("BYINT") {
                let increment = i64::parse_named("Increment", cursor.required()?)?;
                options.increment = Some(Increment::Int(increment));
            } else if options.increment.is_none() && cursor.take_word("BYFLOAT") {
                let increment = LongDouble::parse_named("Increment", cursor.required()?)?;
                if !increment.is_finite() {
                    return Err(Error::err("BYFLOAT increment cannot be Infinity"));
                }
                options.increment = Some(Increment::Float(increment));
            } else if !options.saturates && cursor.take_word("SATURATE") {
                options.saturates = true;
            } else if options.lower.is_none() && cursor.take_word("LBOUND") {
                options.lower = Some(cursor.required()?);
            } else if options.upper.is_none() && cursor.take_word("UBOUND") {
                options.upper = Some(cursor.required()?);
            } else if !options.keeps_expiry && cursor.take_word("ENX") {
                options.keeps_expiry = true;
            } else if lacks_expiry && cursor.take_word("PERSIST") {
                options.expiry = ExpiryOption::Persist;
            } else if lacks_expiry && let Some(clock) = Clock::take(&mut cursor) {
                options.expiry = ExpiryOption::At(Deadline { clock, text: cursor.required()? });
            } else {
                return Err(Error::Syntax);
            }
            if options.keeps_expiry && options.expiry == ExpiryOption::Persist {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }

    /// Parses the lower and the upper bound. A missing bound is the limit of the type.
    fn bounds<N: Number>(&self) -> Result<(N, N), Error> {
        let (least, greatest) = N::limits();
        let lower = self.lower.map_or(Ok(least), |text| N::parse_named("LBOUND", text))?;
        let upper = self.upper.map_or(Ok(greatest), |text| N::parse_named("UBOUND", text))?;
        if lower > upper {
            return Err(Error::err("LBOUND can't be greater than UBOUND"));
        }
        Ok((lower, upper))
    }

    fn expiry(&self, ctx: &Context<'_>) -> Result<Expiry, Error> {
        match self.expiry {
            ExpiryOption::At(deadline) => resolve(ctx, deadline).map(Expiry::At),
            _ if self.keeps_expiry => Err(Error::err("ENX flag requires an expiration")),
            ExpiryOption::Persist => Ok(Expiry::None),
            ExpiryOption::Unspecified | ExpiryOption::Keep => Ok(Expiry::Keep),
        }
    }
}

/// INCREX key [BYFLOAT float | BYINT integer] [SATURATE] [LBOUND lower] [UBOUND upper] [EX s | PX
/// ms | EXAT s | PXAT ms | PERSIST] [ENX]
///
/// Replies with the value, and with the increment that was applied.
pub(super) fn increx(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = Options::parse(ctx.cursor(2))?;
    match options.increment.unwrap_or(Increment::Int(1)) {
        Increment::Int(increment) => add(ctx, increment, &options),
        Increment::Float(increment) => add(ctx, increment, &options),
    }
}

/// Applies the increment and replies. If the result is out of bounds and SATURATE is not given, the
/// key stays unchanged, and the applied increment is 0.
fn add<N: Number>(ctx: &mut Context<'_>, increment: N, options: &Options<'_>) -> Result<(), Error> {
    let bounds = options.bounds()?;
    let expiry = options.expiry(ctx)?;

    let key = ctx.key(1);
    let (old, expires) = match ctx.core.keyspace.lookup_write(ctx.client.db, &key) {
        Some(record) => (N::of_record(&record)?, record.has_expire()),
        None => (N::zero(), false),
    };

    let new = match bounded_sum(old, increment, bounds) {
        Ok(sum) => Some(sum),
        Err(bound) => options.saturates.then_some(bound),
    };
    let applied = new.unwrap_or(old).minus(old).ok_or_else(|| Error::err(N::TOO_FAR))?;

    if let Some(new) = new {
        let expiry = if options.keeps_expiry && expires { Expiry::Keep } else { expiry };
        store(ctx, &key, new, expiry, expires);
    }

    ctx.client.reply.array(2);
    new.unwrap_or(old).reply(&mut ctx.client.reply);
    applied.reply(&mut ctx.client.reply);
    Ok(())
}

/// Returns the sum. If the sum is beyond a bound, returns this bound as the error.
fn bounded_sum<N: Number>(old: N, increment: N, (lower, upper): (N, N)) -> Result<N, N> {
    match old.plus(increment) {
        Some(sum) if sum < lower => Err(lower),
        Some(sum) if sum > upper => Err(upper),
        Some(sum) => Ok(sum),
        None if increment < N::zero() => Err(lower),
        None => Err(upper),
    }
}

/// Stores the new value, and propagates it as SET. `expires` says whether the key has an expiry.
fn store<N: Number>(ctx: &mut Context<'_>, key: &Key<'_>, value: N, expiry: Expiry, expires: bool) {
    let db = ctx.client.db;
    if matches!(expiry, Expiry::At(at_ms) if is_past(ctx, at_ms)) {
        if ctx.core.keyspace.exists(db, key) {
            delete_as_expired(ctx, key);
        }
        return;
    }

    let text = value.text();
    ctx.core.keyspace.set(db, key, NewValue::from_bytes(text.as_bytes()), expiry);
    changed(ctx, N::EVENT, key);
    match expiry {
        Expiry::At(_) => ctx.core.keyspace.notify(EventClass::GENERIC, "expire", db, key),
        Expiry::None if expires => {
            ctx.core.keyspace.notify(EventClass::GENERIC, "persist", db, key)
        }
        Expiry::None | Expiry::Keep => {}
    }
    propagate_set(ctx, key.bytes(), text.as_bytes(), expiry);
}
