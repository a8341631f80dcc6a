//! Score ranges and lexicographical ranges, as passed to commands such as ZRANGE.

use std::cmp::Ordering;

use base::numbers;

/// The argument is not a valid end of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidBound;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreBound {
    pub score: f64,
    /// Whether the range excludes the score itself.
    pub open: bool,
}

impl ScoreBound {
    /// Parses a score. A `(` before it excludes the score itself (Redis: zslParseRange).
    pub fn parse(arg: &[u8]) -> Result<Self, InvalidBound> {
        let (open, text) = match arg {
            [b'(', rest @ ..] => (true, rest),
            _ => (false, arg),
        };
        let score = numbers::strtod(text).ok_or(InvalidBound)?;
        Ok(ScoreBound { score, open })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreRange {
    pub min: ScoreBound,
    pub max: ScoreBound,
}

impl ScoreRange {
    /// Creates the range from `min` to `max`, both included.
    #[cfg(test)]
    pub fn closed(min: f64, max: f64) -> Self {
        let bound = |score| ScoreBound { score, open: false };
        ScoreRange { min: bound(min), max: bound(max) }
    }

    pub fn parse(min: &[u8], max: &[u8]) -> Result<Self, InvalidBound> {
        Ok(ScoreRange { min: ScoreBound::parse(min)?, max: ScoreBound::parse(max)? })
    }

    /// Returns `Less`, `Equal` or `Greater` if a score is below, in or above the range.
    #[inline]
    pub fn place(&self, score: f64) -> Ordering {
        if score < self.min.score || (self.min.open && score == self.min.score) {
            Ordering::Less
        } else if score > self.max.score || (self.max.open && score == self.max.score) {
            Ordering::Greater
        } else {
            Ordering::Equal
        }
    }
}

/// One end of a range of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// `-`: before all members.
    Lowest,
    /// `+`: after all members.
    Highest,
    /// `[`: the range starts or ends with this member.
    Closed(&'a [u8]),
    /// `(`: the range starts after or ends before this member.
    Open(&'a [u8]),
}

impl<'a> LexBound<'a> {
    /// Parses `-`, `+`, or a member after `[` or `(` (Redis: zslParseLexRangeItem).
    pub fn parse(arg: &'a [u8]) -> Result<Self, InvalidBound> {
        match arg {
            // Redis parses these as C strings, so it ignores everything after a NUL byte.
            [b'-'] | [b'-', 0, ..] => Ok(LexBound::Lowest),
            [b'+'] | [b'+', 0, ..] => Ok(LexBound::Highest),
            [b'[', member @ ..] => Ok(LexBound::Closed(member)),
            [b'(', member @ ..] => Ok(LexBound::Open(member)),
            _ => Err(InvalidBound),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LexRange<'a> {
    pub min: LexBound<'a>,
    pub max: LexBound<'a>,
}

impl<'a> LexRange<'a> {
    pub fn parse(min: &'a [u8], max: &'a [u8]) -> Result<Self, InvalidBound> {
        Ok(LexRange { min: LexBound::parse(min)?, max: LexBound::parse(max)? })
    }

    /// Returns `Less`, `Equal` or `Greater` if a member is below, in or above the range.
    #[inline]
    pub fn place(&self, member: &[u8]) -> Ordering {
        let below = match self.min {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Closed(min) => member < min,
            LexBound::Open(min) => member <= min,
        };
        let above = match self.max {
            LexBound::Lowest => true,
            LexBound::Highest => false,
            LexBound::Closed(max) => member > max,
            LexBound::Open(max) => member >= max,
        };
        if below {
            Ordering::Less
        } else if above {
            Ordering::Greater
        } else {
            Ordering::Equal
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_of_score_ranges_are_parsed() {
        let good: [(&str, f64, bool); 10] = [
            ("1.5", 1.5, false),
            ("(1.5", 1.5, true),
            ("-inf", f64::NEG_INFINITY, false),
            ("(+inf", f64::INFINITY, true),
            ("(", 0.0, true),
            ("", 0.0, false),
            (" 7", 7.0, false),
            ("1e999", f64::INFINITY, false),
            ("0x10", 16.0, false),
            ("3\0x", 3.0, false),
        ];
        for (text, score, open) in good {
            let bound = ScoreBound::parse(text.as_bytes());
            assert_eq!(bound, Ok(ScoreBound { score, open }), "{text}");
        }
        for text in ["x", "nan", "(nan", "1 ", "((1", " ", "1.2.3", "inf1"] {
            assert_eq!(ScoreBound::parse(text.as_bytes()), Err(InvalidBound), "{text}");
        }
    }

    #[test]
    fn scores_are_compared_with_a_range() {
        let place = |min: &str, max: &str, score| {
            ScoreRange::parse(min.as_bytes(), max.as_bytes()).unwrap().place(score)
        };
        assert_eq!(place("1", "2", 1.0), Ordering::Equal);
        assert_eq!(place("(1", "2", 1.0), Ordering::Less);
        assert_eq!(place("1", "(2", 2.0), Ordering::Greater);
        assert_eq!(place("-inf", "+inf", f64::INFINITY), Ordering::Equal);
        assert_eq!(place("-0", "0", 0.0), Ordering::Equal);
    }

    #[test]
    fn members_are_compared_with_a_range() {
        let place = |min: &str, max: &str, member: &str| {
            let range = LexRange::parse(min.as_bytes(), max.as_bytes());
            range.unwrap().place(member.as_bytes())
        };
        assert_eq!(place("-", "+", ""), Ordering::Equal);
        assert_eq!(place("+", "-", "a"), Ordering::Less);
        assert_eq!(place("[a", "(c", "a"), Ordering::Equal);
        assert_eq!(place("(a", "[c", "a"), Ordering::Less);
        assert_eq!(place("(a", "(c", "c"), Ordering::Greater);
        for text in ["", "a", "-x", "+x", "(a "] {
            let parsed = LexBound::parse(text.as_bytes());
            assert_eq!(parsed.is_err(), text != "(a ", "{text}");
        }
    }
}
