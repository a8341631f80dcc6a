//! Reads the commands of an append-only file one by one, with their positions. Used by the load at
//! the start and by `redis-check-aof`.
//!
//! After a power loss, zeros or old data can follow the last synced bytes. So this reader checks
//! every line end, unlike the parser for client requests. Memory use grows with the bytes read, not
//! with the lengths declared in the file.

use std::fmt;
use std::io::{self, Read};
use std::ops::Range;

use base::resp::{Args, Span};
use memchr::{memchr_iter, memchr2};

/// The number of bytes to read at once. Longer commands are read in several steps.
const CHUNK_BYTES: usize = 256 * 1024;
/// The longest annotation with its line end (Redis: AOF_ANNOTATION_LINE_MAX_LEN).
const ANNOTATION_BYTES_MAX: usize = 1024;
/// The longest number in a header, in digits. Valid numbers have fewer.
const DIGITS_MAX: usize = 18;

#[derive(Clone, Copy, Debug)]
pub enum Entry<'a> {
    Command,
    /// A line that begins with `#`, without its line end. Most annotations contain the time.
    Annotation(&'a [u8]),
}

/// The reason why an entry cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The file ends in the middle of an entry.
    End,
    /// The file ends inside a line. The value is the byte at the place of the line end, or 0 if
    /// there is none.
    ShortLine(u8),
    /// The file ends inside an argument.
    ShortArgument {
        /// The length of the argument with its line end.
        expected: u64,
        /// The number of bytes in the file.
        found: u64,
    },
    /// The file ends between MULTI and EXEC.
    OpenTransaction,
    /// An entry begins with a byte other than `*` and `#`.
    Start,
    /// The header of an argument begins with this byte instead of `$`.
    Argument(u8),
    /// These bytes were found where a line end was expected.
    LineEnd([u8; 2]),
    /// The number of arguments is 0 or negative.
    Count(i64),
    /// An argument with an impossible length.
    Length(i64),
    /// An annotation without a line end.
    LongAnnotation,
    /// MULTI after MULTI.
    NestedMulti,
    /// EXEC without MULTI.
    LoneExec,
}

/// The messages of `redis-check-aof`.
impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mistake::End => f.write_str("Unexpected end of file"),
            Mistake::ShortLine(got) => write!(f, "Expected \\r\\n, got: {got:02x}00"),
            Mistake::ShortArgument { expected, found } => {
                write!(f, "Expected to read {expected} bytes, got {found} bytes")
            }
            Mistake::OpenTransaction => f.write_str("Reached EOF before reading EXEC for MULTI"),
            Mistake::Start => f.write_str("Expected prefix '*' or '#'"),
            Mistake::Argument(got) => {
                write!(f, "Expected prefix '$', got: '{}'", got.escape_ascii())
            }
            Mistake::LineEnd([a, b]) => write!(f, "Expected \\r\\n, got: {a:02x}{b:02x}"),
            Mistake::Count(count) => write!(f, "Expected a command, got {count} arguments"),
            Mistake::Length(length) => write!(
                f,
                "Expected to read string of {length} bytes, which is not in the suitable range"
            ),
            Mistake::LongAnnotation => f.write_str("Expected the end of an annotation"),
            Mistake::NestedMulti => f.write_str("Unexpected MULTI in AOF"),
            Mistake::LoneExec => f.write_str("Unexpected EXEC in AOF"),
        }
    }
}

#[derive(Debug)]
pub enum ReadError {
    Io(io::Error),
    Mistake {
        mistake: Mistake,
        /// The position in the file of the line or argument with the mistake.
        at: u64,
        /// The position of the first wrong byte.
        wrong: u64,
    },
}

/// Reads the entries of a file.
pub struct CommandReader<R> {
    file: R,
    /// Bytes of the file. The first one has the position `position - next`.
    buffer: Vec<u8>,
    /// The start of the next entry in the buffer.
    next: usize,
    /// The start of the next entry in the file.
    position: u64,
    /// The end of the last complete transaction, or of the last entry outside of a transaction.
    whole: u64,
    /// Whether the last entry was inside a transaction.
    in_transaction: bool,
    /// The number of line ends so far, including those after arguments.
    lines: u64,
    /// Whether the buffer contains the end of the file.
    ended: bool,
    spans: Vec<Span>,
    /// The result of `next_commands`: the place of each command in the buffer, and the range of its
    /// arguments in `batch_spans`.
    batch: Vec<(Range<usize>, Range<usize>)>,
    batch_spans: Vec<Span>,
}

/// Commands that are in memory together.
#[derive(Clone, Copy)]
pub struct Commands<'a> {
    buffer: &'a [u8],
    places: &'a [(Range<usize>, Range<usize>)],
    spans: &'a [Span],
    annotation: Option<&'a [u8]>,
}

impl<'a> Commands<'a> {
    pub fn iter(self) -> impl ExactSizeIterator<Item = Args<'a>> {
        let Commands { buffer, places, spans, .. } = self;
        let args = move |(bytes, args): &(Range<usize>, Range<usize>)| {
            Args::new(&buffer[bytes.clone()], &spans[args.clone()])
        };
        places.iter().map(args)
    }

    /// Returns the annotation after the commands.
    pub fn annotation(self) -> Option<&'a [u8]> {
        self.annotation
    }

    /// The length of the commands in the file.
    pub fn bytes(self) -> usize {
        let (first, last) = (self.places.first(), self.places.last());
        first.zip(last).map_or(0, |((first, _), (last, _))| last.end - first.start)
    }

    /// The length of the commands before the command with this index.
    pub fn bytes_before(self, index: usize) -> usize {
        Commands { places: &self.places[..index], ..self }.bytes()
    }

    pub fn is_end(self) -> bool {
        self.places.is_empty() && self.annotation.is_none()
    }
}

impl<R: Read> CommandReader<R> {
    /// `position` is the current position of `file`.
    pub fn new(file: R, position: u64) -> Self {
        CommandReader {
            file,
            buffer: Vec::new(),
            next: 0,
            position,
            whole: position,
            in_transaction: false,
            lines: 0,
            ended: false,
            spans: Vec::new(),
            batch: Vec::new(),
            batch_spans: Vec::new(),
        }
    }

    /// The start of the next entry.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The length of the usable part of the file. It ends with a complete command or transaction.
    pub fn whole_up_to(&self) -> u64 {
        self.whole
    }

    /// The number of line ends so far.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the next entry. Returns `None` at the end of the file. Must not be called after an
    /// error.
    pub fn next_entry(&mut self) -> Result<Option<Entry<'_>>, ReadError> {
        let Some((place, kind)) = self.advance(true)? else { return Ok(None) };
        let bytes = &self.buffer[place];
        Ok(Some(match kind {
            Kind::Command => Entry::Command,
            Kind::Annotation => Entry::Annotation(&bytes[..bytes.len() - LINE_END.len()]),
        }))
    }

    /// Returns the next commands, at most `max`, up to the next annotation. If a mistake follows
    /// valid commands, returns the commands, and the next call reports the mistake.
    pub fn next_commands(&mut self, max: usize) -> Result<Commands<'_>, ReadError> {
        self.batch.clear();
        self.batch_spans.clear();
        let mut annotation = None;
        while self.batch.len() < max {
            // A read would move the commands that are in the batch.
            match self.advance(self.batch.is_empty()) {
                Ok(Some((place, Kind::Command))) => {
                    let first = self.batch_spans.len();
                    self.batch_spans.extend_from_slice(&self.spans);
                    self.batch.push((place, first..self.batch_spans.len()));
                }
                Ok(Some((place, Kind::Annotation))) => {
                    annotation = Some(place.start..place.end - LINE_END.len());
                    break;
                }
                Err(error) if self.batch.is_empty() => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(Commands {
            buffer: &self.buffer,
            places: &self.batch,
            spans: &self.batch_spans,
            annotation: annotation.map(|place| &self.buffer[place]),
        })
    }

    /// Moves to the end of the next entry. Returns the entry's place in the buffer. Returns `None`
    /// at the end of the file, and if more bytes are needed but `may_read` is false.
    fn advance(&mut self, may_read: bool) -> Result<Option<(Range<usize>, Kind)>, ReadError> {
        let (length, kind) = loop {
            let input = &self.buffer[self.next..];
            match parse(input, self.ended, &mut self.spans) {
                Ok(Parsed::Entry { length, kind }) => break (length, kind),
                Ok(Parsed::Nothing) if self.in_transaction => {
                    return Err(self.mistake(Mistake::OpenTransaction, 0));
                }
                Ok(Parsed::Nothing) => return Ok(None),
                Ok(Parsed::Part { .. }) if !may_read => return Ok(None),
                Ok(Parsed::Part { needed }) => self.read_more(needed).map_err(ReadError::Io)?,
                Err(Fault { mistake, at, wrong, lines }) => {
                    self.lines += lines;
                    return Err(self.mistake_at(mistake, at, wrong));
                }
            }
        };
        self.finish(length, kind)
    }

    fn mistake(&self, mistake: Mistake, at: usize) -> ReadError {
        self.mistake_at(mistake, at, at)
    }

    fn mistake_at(&self, mistake: Mistake, at: usize, wrong: usize) -> ReadError {
        let (at, wrong) = (self.position + at as u64, self.position + wrong as u64);
        ReadError::Mistake { mistake, at, wrong }
    }

    /// Whether a command begins after a mistake. If so, the middle of the file is damaged.
    /// Otherwise, the rest of the file counts as garbage from a power loss and can be cut off. Call
    /// this only after a mistake.
    pub fn has_later_command(&mut self) -> io::Result<bool> {
        loop {
            let rest = &self.buffer[self.next..];
            let begins = |at| begins_command(&rest[at..]);
            if memchr_iter(b'*', rest).skip_while(|&at| at == 0).any(begins) {
                return Ok(true);
            }
            if self.ended {
                return Ok(false);
            }
            // The header of a command at the end of the buffer may be incomplete. It is checked
            // again after the next read.
            self.next = self.buffer.len().saturating_sub(COMMAND_HEAD_BYTES).max(self.next);
            self.read_more(0)?;
        }
    }

    /// Moves to the end of an entry of `length` bytes. Returns the entry's place in the buffer.
    fn finish(
        &mut self,
        length: usize,
        kind: Kind,
    ) -> Result<Option<(Range<usize>, Kind)>, ReadError> {
        let start = self.next;
        if let Kind::Command = kind {
            let name = Args::new(&self.buffer[start..], &self.spans).at(0);
            let (multi, exec) =
                (name.eq_ignore_ascii_case(b"multi"), name.eq_ignore_ascii_case(b"exec"));
            if multi && self.in_transaction {
                return Err(self.mistake(Mistake::NestedMulti, 0));
            }
            if exec && !self.in_transaction {
                return Err(self.mistake(Mistake::LoneExec, 0));
            }
            self.in_transaction = multi || self.in_transaction && !exec;
            self.lines += 1 + 2 * self.spans.len() as u64;
        }
        self.next += length;
        self.position += length as u64;
        if !self.in_transaction {
            self.whole = self.position;
        }
        Ok(Some((start..self.next, kind)))
    }

    /// Reads more of the file. Stops when the entry has `needed` bytes, or when its size has
    /// doubled. So a wrong length does not allocate much memory.
    fn read_more(&mut self, needed: usize) -> io::Result<()> {
        self.buffer.drain(..self.next);
        self.next = 0;
        let there = self.buffer.len();
        if there == 0 {
            self.buffer.shrink_to(CHUNK_BYTES);
        }
        let wanted = needed.saturating_sub(there).min(there).max(CHUNK_BYTES);
        self.buffer.reserve_exact(wanted);
        let got = self.file.by_ref().take(wanted as u64).read_to_end(&mut self.buffer)?;
        self.ended = got < wanted;
        Ok(())
    }
}

const LINE_END: &[u8] = b"\r\n";

#[derive(Clone, Copy)]
enum Kind {
    Command,
    Annotation,
}

/// The result of parsing the start of the buffer.
enum Parsed {
    Entry {
        length: usize,
        kind: Kind,
    },
    /// An incomplete entry. It has at least `needed` bytes.
    Part {
        needed: usize,
    },
    /// The end of the file.
    Nothing,
}

/// A mistake in an entry. All offsets count from the start of the entry.
struct Fault {
    mistake: Mistake,
    /// The offset of the line or argument with the mistake.
    at: usize,
    /// The offset of the first wrong byte.
    wrong: usize,
    /// The number of line ends before the mistake.
    lines: u64,
}

/// The maximum size of the first two headers of a command.
const COMMAND_HEAD_BYTES: usize = 48;

/// Whether `input` begins with the headers of a command and its name.
fn begins_command(input: &[u8]) -> bool {
    match header(input, 0) {
        Header::Number { value: 1.., next } => {
            matches!(header(input, next), Header::Number { value: 1.., .. })
        }
        _ => false,
    }
}

/// Parses one entry. `spans` receives the places of a command's arguments. `ended` means that the
/// file ends with `input`.
fn parse(input: &[u8], ended: bool, spans: &mut Vec<Span>) -> Result<Parsed, Fault> {
    match input.first() {
        None if ended => Ok(Parsed::Nothing),
        None => Ok(Parsed::Part { needed: 1 }),
        Some(b'*') => parse_command(input, ended, spans),
        Some(b'#') => parse_annotation(input, ended),
        Some(_) => Err(Fault { mistake: Mistake::Start, at: 0, wrong: 0, lines: 0 }),
    }
}

fn parse_annotation(input: &[u8], ended: bool) -> Result<Parsed, Fault> {
    let window = &input[..input.len().min(ANNOTATION_BYTES_MAX)];
    let fault = |mistake, wrong| Err(Fault { mistake, at: 0, wrong, lines: 0 });
    // An annotation never contains a zero byte, but a power loss can leave zeros.
    match memchr2(b'\n', 0, window) {
        Some(end) if input[end] == 0 => fault(Mistake::LineEnd([0, 0]), end),
        Some(end) if input[end - 1] == b'\r' => {
            Ok(Parsed::Entry { length: end + 1, kind: Kind::Annotation })
        }
        Some(end) => fault(Mistake::LineEnd([input[end - 1], b'\n']), end),
        None if window.len() == ANNOTATION_BYTES_MAX => fault(Mistake::LongAnnotation, 0),
        None if ended => fault(Mistake::ShortLine(0), window.len()),
        None => Ok(Parsed::Part { needed: 2 * input.len() }),
    }
}

#[inline]
fn parse_command(input: &[u8], ended: bool, spans: &mut Vec<Span>) -> Result<Parsed, Fault> {
    spans.clear();
    let fault = |mistake, at, lines| Err(Fault { mistake, at, wrong: at, lines });
    let (count, mut at) = match header(input, 0) {
        Header::Number { value: value @ 1.., next } => (value, next),
        Header::Number { value, .. } => return fault(Mistake::Count(value), 0, 1),
        Header::Wrong { mistake, wrong } => {
            return Err(Fault { mistake, at: 0, wrong, lines: 0 });
        }
        Header::Short(mistake) if ended => return fault(mistake, 0, 0),
        Header::Short(_) => return Ok(Parsed::Part { needed: 2 * input.len() }),
    };
    while (spans.len() as i64) < count {
        let lines = 1 + 2 * spans.len() as u64;
        let (length, start) = match header(input, at) {
            Header::Number { value, next } => (value, next),
            Header::Wrong { mistake, wrong } => return Err(Fault { mistake, at, wrong, lines }),
            Header::Short(mistake) if ended => return fault(mistake, at, lines),
            Header::Short(_) => return Ok(Parsed::Part { needed: 2 * input.len() }),
        };
        let end = usize::try_from(length).ok().and_then(|length| start.checked_add(length));
        let Some(end) = end.filter(|&end| end <= u32::MAX as usize - LINE_END.len()) else {
            return fault(Mistake::Length(length), at, lines + 1);
        };
        let whole = end + LINE_END.len();
        match input.get(end..whole) {
            Some(LINE_END) => {}
            Some(other) => {
                let mistake = Mistake::LineEnd([other[0], other[1]]);
                let wrong = end + usize::from(other[0] == b'\r');
                return Err(Fault { mistake, at: start, wrong, lines: lines + 1 });
            }
            None if ended => {
                let (expected, found) = ((whole - start) as u64, (input.len() - start) as u64);
                return fault(Mistake::ShortArgument { expected, found }, start, lines + 1);
            }
            None => return Ok(Parsed::Part { needed: whole }),
        }
        spans.push(Span { start: start as u32, len: length as u32 });
        at = whole;
    }
    Ok(Parsed::Entry { length: at, kind: Kind::Command })
}

/// A header: a type byte, a number, and a line end.
enum Header {
    Number {
        value: i64,
        next: usize,
    },
    /// A mistake, and the offset of the first wrong byte.
    Wrong {
        mistake: Mistake,
        wrong: usize,
    },
    /// The input ends inside the header. If the file also ends there, it has this mistake.
    Short(Mistake),
}

/// Parses the header at `at`. A wrong type byte is reported only for an argument, because the
/// caller has checked the first byte of the entry.
#[inline]
fn header(input: &[u8], at: usize) -> Header {
    let Some((&kind, rest)) = input.get(at..).and_then(<[u8]>::split_first) else {
        return Header::Short(Mistake::End);
    };
    if at > 0 && kind != b'$' {
        return Header::Wrong { mistake: Mistake::Argument(kind), wrong: at };
    }
    let negative = rest.first() == Some(&b'-');
    let (mut value, mut used) = (0, usize::from(negative));
    while let Some(digit @ b'0'..=b'9') = rest.get(used)
        && used < DIGITS_MAX
    {
        value = value * 10 + i64::from(digit - b'0');
        used += 1;
    }
    match rest[used..] {
        [b'\r', b'\n', ..] => {
            let value = if negative { -value } else { value };
            Header::Number { value, next: at + 1 + used + LINE_END.len() }
        }
        [] => Header::Short(Mistake::ShortLine(0)),
        [b'\r'] => Header::Short(Mistake::ShortLine(b'\r')),
        [a, ref rest @ ..] => {
            let mistake = Mistake::LineEnd([a, rest.first().copied().unwrap_or(0)]);
            Header::Wrong { mistake, wrong: at + 1 + used + usize::from(a == b'\r') }
        }
    }
}

#[cfg(test)]
mod tests;
