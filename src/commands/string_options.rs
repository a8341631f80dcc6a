//! The options of SET, MSETEX, DELEX and GETEX, and the expiry arguments of SETEX and PSETEX. This
//! file does not access keys or the clock.

use base::resp::Error;
use base::resp::cursor::{Cursor, parse_i64};

/// The condition for SET to write the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Always,
    /// NX: the key does not exist.
    Absent,
    /// XX: the key exists.
    Present,
}

/// A condition on the string that a key has: IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    test: Test,
    operand: &'a [u8],
}

/// Which of the four keywords a [`Comparison`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Test {
    /// Whether the operand is the digest of a string, instead of the string.
    of_digest: bool,
    wants_equal: bool,
}

impl<'a> Comparison<'a> {
    /// Parses a keyword and its operand. Returns `None` if the next argument is not a comparison.
    pub(super) fn take(cursor: &mut Cursor<'a>) -> Result<Option<Self>, Error> {
        let tests = [
            ("IFEQ", Test { of_digest: false, wants_equal: true }),
            ("IFNE", Test { of_digest: false, wants_equal: false }),
            ("IFDEQ", Test { of_digest: true, wants_equal: true }),
            ("IFDNE", Test { of_digest: true, wants_equal: false }),
        ];
        let found = tests.into_iter().find(|(word, _)| cursor.take_word(word));
        found.map(|(_, test)| Ok(Comparison { test, operand: cursor.required()? })).transpose()
    }

    /// The condition IFEQ.
    pub(super) fn equal_to(operand: &'a [u8]) -> Self {
        Comparison { test: Test { of_digest: false, wants_equal: true }, operand }
    }

    /// Whether a string meets the condition. A missing key differs from every operand. Fails if a
    /// string is compared with a digest of the wrong length.
    pub(super) fn holds(self, string: Option<&[u8]>) -> Result<bool, Error> {
        let is_equal = match string {
            None => false,
            Some(string) if !self.test.of_digest => string == self.operand,
            Some(string) if self.operand.len() == DIGEST_DIGITS => {
                digest_of(string).as_bytes().eq_ignore_ascii_case(self.operand)
            }
            Some(_) => return Err(Error::err("must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal == self.test.wants_equal)
    }
}

const DIGEST_DIGITS: usize = 16;

/// Returns the XXH3 hash of a string, in hexadecimal.
pub(super) fn digest_of(string: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxhash_rust::xxh3::xxh3_64(string))
}

/// The unit of an expiry argument, and whether it is relative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clock {
    /// EX: seconds from now.
    SecondsFromNow,
    /// PX: milliseconds from now.
    MillisFromNow,
    /// EXAT: seconds since the Unix epoch.
    UnixSeconds,
    /// PXAT: milliseconds since the Unix epoch.
    UnixMillis,
}

impl Clock {
    /// Skips the next argument if it is EX, PX, EXAT or PXAT.
    pub(super) fn take(cursor: &mut Cursor<'_>) -> Option<Clock> {
        let clocks = [
            ("EX", Clock::SecondsFromNow),
            ("PX", Clock::MillisFromNow),
            ("EXAT", Clock::UnixSeconds),
            ("PXAT", Clock::UnixMillis),
        ];
        clocks.into_iter().find(|(word, _)| cursor.take_word(word)).map(|(_, clock)| clock)
    }

    pub(super) fn is_relative(self) -> bool {
        matches!(self, Clock::SecondsFromNow | Clock::MillisFromNow)
    }

    pub(super) fn is_in_seconds(self) -> bool {
        matches!(self, Clock::SecondsFromNow | Clock::UnixSeconds)
    }
}

/// An unparsed expiry argument. As in Redis, the number is parsed after all options, so that SET
/// reports an invalid option first and GETEX ignores an invalid number if the key is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline<'a> {
    pub(super) clock: Clock,
    pub(super) text: &'a [u8],
}

impl Deadline<'_> {
    /// Returns the expiry in milliseconds since the epoch. Fails if the time is too large or not
    /// positive. The error contains the name `command`.
    pub(super) fn resolve(self, now_ms: i64, command: &'static str) -> Result<i64, Error> {
        let number = parse_i64(self.text)?;
        let scale = if self.clock.is_in_seconds() { 1000 } else { 1 };
        let origin = if self.clock.is_relative() { now_ms } else { 0 };
        Some(number)
            .filter(|&n| n > 0)
            .and_then(|n| n.checked_mul(scale)?.checked_add(origin))
            .ok_or(Error::InvalidExpire(command.into()))
    }
}

/// What SET or GETEX does with the expiry of the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ExpiryOption<'a> {
    /// No option: SET removes the expiry, GETEX keeps it.
    #[default]
    Unspecified,
    /// KEEPTTL.
    Keep,
    Persist,
    /// EX, PX, EXAT or PXAT.
    At(Deadline<'a>),
}

impl<'a> ExpiryOption<'a> {
    /// Sets the option. The same option may be repeated: the last value is used. Two different
    /// options are an error.
    fn set_to(&mut self, option: ExpiryOption<'a>) -> Result<(), Error> {
        let agrees = match (*self, option) {
            (ExpiryOption::Unspecified, _) => true,
            (ExpiryOption::At(old), ExpiryOption::At(new)) => old.clock == new.clock,
            (old, new) => old == new,
        };
        *self = option;
        if agrees { Ok(()) } else { Err(Error::Syntax) }
    }

    /// Parses EX, PX, EXAT or PXAT. Returns false if the next argument is none of them.
    fn take_deadline(&mut self, cursor: &mut Cursor<'a>) -> Result<bool, Error> {
        let Some(clock) = Clock::take(cursor) else { return Ok(false) };
        self.set_to(ExpiryOption::At(Deadline { clock, text: cursor.required()? }))?;
        Ok(true)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SetOptions<'a> {
    /// NX or XX.
    pub(super) condition: Condition,
    pub(super) comparison: Option<Comparison<'a>>,
    /// GET: replies with the old value.
    pub(super) get: bool,
    pub(super) expiry: ExpiryOption<'a>,
}

impl<'a> SetOptions<'a> {
    /// Parses all remaining arguments.
    pub(super) fn parse(mut cursor: Cursor<'a>) -> Result<Self, Error> {
        let mut options = SetOptions::default();
        while cursor.remaining() > 0 {
            if cursor.take_word("NX") {
                options.require(Condition::Absent)?;
            } else if cursor.take_word("XX") {
                options.require(Condition::Present)?;
            } else if cursor.take_word("GET") {
                options.get = true;
            } else if cursor.take_word("KEEPTTL") {
                options.expiry.set_to(ExpiryOption::Keep)?;
            } else if !options.expiry.take_deadline(&mut cursor)? {
                options.compare(Comparison::take(&mut cursor)?.ok_or(Error::Syntax)?)?;
            }
        }
        Ok(options)
    }

    /// Sets the comparison. Only the same keyword may be repeated, and its last operand is used.
    fn compare(&mut self, comparison: Comparison<'a>) -> Result<(), Error> {
        let agrees = self.comparison.is_none_or(|old| old.test == comparison.test);
        self.comparison = Some(comparison);
        if agrees { Ok(()) } else { Err(Error::Syntax) }
    }

    /// Sets NX or XX. Fails if the other one was given before.
    fn require(&mut self, condition: Condition) -> Result<(), Error> {
        let agrees = [Condition::Always, condition].contains(&self.condition);
        self.condition = condition;
        if agrees { Ok(()) } else { Err(Error::Syntax) }
    }
}

pub(super) fn parse_getex(mut cursor: Cursor<'_>) -> Result<ExpiryOption<'_>, Error> {
    let mut expiry = ExpiryOption::default();
    while cursor.remaining() > 0 {
        if cursor.take_word("PERSIST") {
            expiry.set_to(ExpiryOption::Persist)?;
        } else if !expiry.take_deadline(&mut cursor)? {
            return Err(Error::Syntax);
        }
    }
    Ok(expiry)
}

#[cfg(test)]
mod tests {
    use base::resp::OwnedArgs;

    use super::*;

    fn set(line: &str) -> Result<(Condition, bool, bool), Error> {
        let args = OwnedArgs::from_parts(line.split(' ').map(str::as_bytes));
        let options = SetOptions::parse(Cursor::new(args.args(), 1))?;
        Ok((options.condition, options.get, options.expiry != ExpiryOption::Unspecified))
    }

    #[test]
    fn options_may_be_repeated_but_not_contradict() {
        assert_eq!(set("set nx NX get GET"), Ok((Condition::Absent, true, false)));
        assert_eq!(set("set EX 1 ex 2"), Ok((Condition::Always, false, true)));
        assert_eq!(set("set KEEPTTL XX keepttl"), Ok((Condition::Present, false, true)));
        for line in ["nx xx", "EX 1 PX 1", "EX 1 EXAT 1", "KEEPTTL EX 1", "PX", "EX 1 KEEPTTL"] {
            assert_eq!(set(&format!("set {line}")), Err(Error::Syntax), "{line}");
        }
    }

    #[test]
    fn invalid_deadlines_are_errors() {
        let at = |clock, text: &str| Deadline { clock, text: text.as_bytes() }.resolve(5, "set");
        let invalid = Err(Error::InvalidExpire("set".into()));
        assert_eq!(at(Clock::SecondsFromNow, "2"), Ok(2005));
        assert_eq!(at(Clock::MillisFromNow, "2"), Ok(7));
        assert_eq!(at(Clock::UnixSeconds, "2"), Ok(2000));
        assert_eq!(at(Clock::UnixMillis, "9223372036854775807"), Ok(i64::MAX));
        assert_eq!(at(Clock::MillisFromNow, "9223372036854775807"), invalid);
        assert_eq!(at(Clock::UnixSeconds, "9223372036854775"), Ok(9_223_372_036_854_775_000));
        assert_eq!(at(Clock::UnixSeconds, "9223372036854776"), invalid);
        assert_eq!(at(Clock::UnixMillis, "0"), invalid);
        assert_eq!(at(Clock::UnixMillis, "x"), Err(Error::NotAnInteger));
    }
}
