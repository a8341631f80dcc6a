//! A recursive descent parser for JSON paths.

use base::budget::Budget;
use base::numbers::parse_i64;

use super::Relation::{self, Equal, Greater, Less, Other};
use super::{Operand, Pattern, PatternUsage, Query, Segment, Selector, Test};
use crate::document::builder::Built;
use crate::document::{Document, JsonError};

/// The time and the memory of one selector or operand.
const PART_UNITS: usize = 8;
const PART_BYTES: usize = 96;
/// Stops the parser. The caller gets the verdict of the budget instead.
const OVER_BUDGET: &str = "over budget";
/// The maximum nesting of parentheses and functions. A filter counts as [`FILTER_LEVELS`], because
/// a query inside it may recurse over the whole document.
const LEVELS_MAX: usize = 128;
const FILTER_LEVELS: usize = 24;
/// RFC 9535 allows only the integers that a double represents exactly.
const INDEX_MAX: u64 = (1 << 53) - 1;

const OPERATORS: [(&str, &[Relation]); 6] = [
    ("==", &[Equal]),
    ("!=", &[Less, Greater, Other]),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];

type Parsed<T> = Result<T, &'static str>;

pub(super) fn segments(
    text: &[u8],
    is_legacy: bool,
    budget: &mut Budget,
) -> Result<Vec<Segment>, JsonError> {
    let rest = str::from_utf8(text)
        .map_err(|error| JsonError::Path { at: error.valid_up_to(), reason: "expected UTF-8" })?;
    let mut parser = Parser { rest, budget, levels: 0 };
    let segments = parser.path(is_legacy);
    parser.budget.check()?;
    segments.map_err(|reason| JsonError::Path { at: text.len() - parser.rest.len(), reason })
}

/// The unread text, and the counter for [`LEVELS_MAX`].
struct Parser<'a> {
    rest: &'a str,
    budget: &'a mut Budget,
    levels: usize,
}

impl<'a> Parser<'a> {
    fn path(&mut self, is_legacy: bool) -> Parsed<Vec<Segment>> {
        let mut first = Vec::new();
        if !is_legacy {
            self.take("$");
        } else if !self.rest.starts_with('.') {
            first.push(self.segment(false)?);
        }
        let segments = self.segments(first)?;
        if self.rest.is_empty() { Ok(segments) } else { Err("expected . or [") }
    }

    fn segments(&mut self, mut segments: Vec<Segment>) -> Parsed<Vec<Segment>> {
        while self.after_blanks().starts_with(['.', '[']) {
            let descends = self.token(".") && self.take(".");
            segments.push(self.segment(descends)?);
        }
        Ok(segments)
    }

    /// Parses one segment, after its leading dots (if any) have been consumed.
    fn segment(&mut self, descends: bool) -> Parsed<Segment> {
        if self.take("[") {
            let selectors = self.list(",", Self::selector)?;
            if !self.token("]") {
                return Err("expected ]");
            }
            return Ok(Segment { descends, selectors });
        }

        self.charge_part()?;
        let is_in_name =
            |c: char| c.is_ascii_alphanumeric() || (c > ' ' && !".[]()*,?'\"=<>!&|".contains(c));
        let selector = match self.take_while(is_in_name) {
            "" if self.take("*") => Selector::Wildcard,
            "" => return Err("expected a name"),
            name => Selector::Name(name.into()),
        };
        Ok(Segment { descends, selectors: vec![selector] })
    }

    fn selector(&mut self) -> Parsed<Selector> {
        self.charge_part()?;
        if self.token("*") {
            return Ok(Selector::Wildcard);
        }
        if self.token("?") {
            return Ok(Selector::Filter(Box::new(self.nested(FILTER_LEVELS, Self::any)?)));
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }

        let start = self.index()?;
        if !self.token(":") {
            return start.map(Selector::Index).ok_or("expected a selector");
        }
        let end = self.index()?;
        let step = if self.token(":") { self.index()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn index(&mut self) -> Parsed<Option<i64>> {
        self.rest = self.after_blanks();
        let digits = self.take_while(|c| c == '-' || c.is_ascii_digit());
        match parse_i64(digits.as_bytes()) {
            Some(index) if index.unsigned_abs() <= INDEX_MAX => Ok(Some(index)),
            None if digits.is_empty() => Ok(None),
            _ => Err("invalid index"),
        }
    }

    // ---- filters

    /// Parses a logical expression. `&&` binds more tightly than `||`.
    fn any(&mut self) -> Parsed<Test> {
        self.list("||", |parser| parser.list("&&", Self::test).map(Test::All)).map(Test::Any)
    }

    /// Parses one operand of `&&`: a negation, a group, a match, a comparison or an existence test.
    fn test(&mut self) -> Parsed<Test> {
        self.charge_part()?;
        if self.token("!") {
            return Ok(Test::Not(Box::new(self.nested(1, Self::test)?)));
        }
        if self.token("(") {
            return self.enclosed(Self::any);
        }

        for (name, usage) in [("match(", PatternUsage::Match), ("search(", PatternUsage::Search)] {
            if self.token(name) {
                let operands = self.enclosed(|parser| parser.list(",", Self::operand))?;
                let [text, pattern] = operands.try_into().map_err(|_| "expected two arguments")?;
                return self.matches(text, pattern, usage);
            }
        }

        let left = self.operand()?;
        if self.token("=~") {
            let pattern = self.operand()?;
            return self.matches(left, pattern, PatternUsage::Operator);
        }
        match (OPERATORS.iter().find(|(sign, _)| self.token(sign)), left) {
            (Some((_, relations)), left) => Ok(Test::Compare(left, relations, self.operand()?)),
            (None, Operand::Each(query)) => Ok(Test::Exists(query)),
            (None, _) => Err("expected a comparison"),
        }
    }

    /// Builds a regular expression test. A literal pattern is compiled now, and any other on use.
    fn matches(&mut self, text: Operand, pattern: Operand, usage: PatternUsage) -> Parsed<Test> {
        if let Operand::Literal(literal) = &pattern
            && let Some(source) = literal.root().as_string()
        {
            let pattern = Pattern::new(source, usage, self.budget).or(Err(OVER_BUDGET))?;
            let pattern = pattern.ok_or("invalid or unsupported pattern")?;
            return Ok(Test::Matches(text, pattern));
        }
        Ok(Test::MatchesOperand(text, pattern, usage))
    }

    fn operand(&mut self) -> Parsed<Operand> {
        self.charge_part()?;
        if self.token("length(") {
            Ok(Operand::Length(Box::new(self.enclosed(Self::operand)?)))
        } else if self.token("count(") {
            self.enclosed(Self::query).map(Operand::Count)
        } else if self.token("value(") {
            self.enclosed(Self::query).map(Operand::Value)
        } else if self.rest.starts_with(['@', '$']) {
            self.query().map(Operand::Each)
        } else {
            self.literal().map(Operand::Literal)
        }
    }

    fn query(&mut self) -> Parsed<Query> {
        let is_relative = self.token("@");
        if !is_relative && !self.token("$") {
            return Err("expected @ or $");
        }
        Ok(Query { is_relative, segments: self.segments(Vec::new())? })
    }

    fn literal(&mut self) -> Parsed<Document> {
        if let Some(text) = self.string()? {
            let mut bytes = Vec::new();
            return Ok(Built::string(&mut bytes, text.as_bytes()).into_document(&bytes));
        }
        let word = self.take_while(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        Document::parse(word.as_bytes()).map_err(|_| "expected a value")
    }

    // ---- strings

    /// Parses a quoted string. Returns `None` if the input does not start with a quote.
    fn string(&mut self) -> Parsed<Option<String>> {
        let Some(quote @ ('"' | '\'')) = self.rest.chars().next() else { return Ok(None) };
        self.rest = &self.rest[1..];
        let mut text = String::new();
        loop {
            text.push_str(self.take_while(|c| c >= ' ' && c != '\\' && c != quote));
            match self.character()? {
                '\\' => text.push(self.escape(quote)?),
                end if end == quote => return Ok(Some(text)),
                _ => return Err("a control character needs an escape"),
            }
        }
    }

    fn escape(&mut self, quote: char) -> Parsed<char> {
        Ok(match self.character()? {
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'u' => {
                let first = self.code_unit()?;
                let is_pair = (0xd800..0xdc00).contains(&first) && self.take("\\u");
                let units = [first, if is_pair { self.code_unit()? } else { 0 }];
                char::decode_utf16(units).next().and_then(Result::ok).ok_or("a lone surrogate")?
            }
            plain if ['/', '\\', quote].contains(&plain) => plain,
            _ => return Err("invalid escape"),
        })
    }

    fn code_unit(&mut self) -> Parsed<u16> {
        (0..4).try_fold(0, |unit, _| {
            Ok((unit << 4) | self.character()?.to_digit(16).ok_or("invalid escape")? as u16)
        })
    }

    fn character(&mut self) -> Parsed<char> {
        let next = self.rest.chars().next().ok_or("expected a closing quote")?;
        self.rest = &self.rest[next.len_utf8()..];
        Ok(next)
    }

    // ---- tokens and limits

    fn list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.token(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses the contents of parentheses and the closing `)`. The `(` is already consumed.
    fn enclosed<T>(&mut self, inner: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        let parsed = self.nested(1, inner)?;
        if self.token(")") { Ok(parsed) } else { Err("expected )") }
    }

    /// Runs `inner` this many levels deeper. Fails if that exceeds the nesting limit.
    fn nested<T>(&mut self, levels: usize, inner: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.levels += levels;
        let parsed = if self.levels > LEVELS_MAX { Err("nested too deeply") } else { inner(self) };
        self.levels -= levels;
        parsed
    }

    fn charge_part(&mut self) -> Parsed<()> {
        self.budget.spend(PART_UNITS).and(self.budget.hold(PART_BYTES)).or(Err(OVER_BUDGET))
    }

    fn after_blanks(&self) -> &'a str {
        self.rest.trim_start_matches([' ', '\t', '\n', '\r'])
    }

    /// Skips whitespace, then consumes `word` if it comes next.
    fn token(&mut self, word: &str) -> bool {
        self.rest = self.after_blanks();
        self.take(word)
    }

    fn take(&mut self, word: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(word) else { return false };
        self.rest = rest;
        true
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) =
            self.rest.split_at(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
}
