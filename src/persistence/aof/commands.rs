//! Reads the commands of an AOF along with their positions, for loading and for `redis-check-aof`.
//!
//! After a power loss, the last fsynced bytes can be followed by zeros or by stale data. Unlike the
//! parser for client requests, this reader therefore checks every line ending. Its memory use grows
//! with the bytes actually read, not with the lengths that the file declares.
//!
//! [`CommandReader`] owns the buffer and tracks positions and transactions. The free functions at
//! the end of the file parse one entry from a slice, without I/O.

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
pub enum AofEntry<'a> {
    Command,
    /// A line that begins with `#`, without its line end. Most annotations contain the time.
    Annotation(&'a [u8]),
}

/// The reason why an entry cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofFormatError {
    /// The file ends in the middle of an entry.
    End,
    /// The file ends inside a line. Holds the byte found where the line should end, or 0 if none.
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
impl fmt::Display for AofFormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AofFormatError::End => f.write_str("Unexpected end of file"),
            AofFormatError::ShortLine(got) => write!(f, "Expected \\r\\n, got: {got:02x}00"),
            AofFormatError::ShortArgument { expected, found } => {
                write!(f, "Expected to read {expected} bytes, got {found} bytes")
            }
            AofFormatError::OpenTransaction => {
                f.write_str("Reached EOF before reading EXEC for MULTI")
            }
            AofFormatError::Start => f.write_str("Expected prefix '*' or '#'"),
            AofFormatError::Argument(got) => {
                write!(f, "Expected prefix '$', got: '{}'", got.escape_ascii())
            }
            AofFormatError::LineEnd([a, b]) => write!(f, "Expected \\r\\n, got: {a:02x}{b:02x}"),
            AofFormatError::Count(count) => write!(f, "Expected a command, got {count} arguments"),
            AofFormatError::Length(length) => write!(
                f,
                "Expected to read string of {length} bytes, which is not in the suitable range"
            ),
            AofFormatError::LongAnnotation => f.write_str("Expected the end of an annotation"),
            AofFormatError::NestedMulti => f.write_str("Unexpected MULTI in AOF"),
            AofFormatError::LoneExec => f.write_str("Unexpected EXEC in AOF"),
        }
    }
}

#[derive(Debug)]
pub enum ReadError {
    Io(io::Error),
    Format {
        problem: AofFormatError,
        /// The file position of the malformed line or argument.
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
    /// The places of the arguments of the last parsed command, relative to its start.
    spans: Vec<Span>,
    /// The result of `next_commands`: the place of each command in the buffer, and the range of its
    /// arguments in `batch_spans`.
    batch: Vec<(Range<usize>, Range<usize>)>,
    batch_spans: Vec<Span>,
}

/// A batch of commands, borrowed from the reader's buffer.
#[derive(Clone, Copy)]
pub struct AofCommands<'a> {
    buffer: &'a [u8],
    places: &'a [(Range<usize>, Range<usize>)],
    spans: &'a [Span],
    annotation: Option<&'a [u8]>,
}

impl<'a> AofCommands<'a> {
    pub fn iter(self) -> impl ExactSizeIterator<Item = Args<'a>> + DoubleEndedIterator {
        let AofCommands { buffer, places, spans, .. } = self;
        let args = move |(bytes, args): &(Range<usize>, Range<usize>)| {
            Args::new(&buffer[bytes.clone()], &spans[args.clone()])
        };
        places.iter().map(args)
    }

    /// Returns the annotation after the commands.
    pub fn annotation(self) -> Option<&'a [u8]> {
        self.annotation
    }

    /// The commands as they are in the file.
    pub fn as_bytes(self) -> &'a [u8] {
        match (self.places.first(), self.places.last()) {
            (Some((first, _)), Some((last, _))) => &self.buffer[first.start..last.end],
            _ => &[],
        }
    }

    /// The length of the commands in the file.
    pub fn bytes(self) -> usize {
        self.as_bytes().len()
    }

    /// The length of the commands before the command with this index.
    pub fn bytes_before(self, index: usize) -> usize {
        AofCommands { places: &self.places[..index], ..self }.bytes()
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
    pub fn valid_up_to(&self) -> u64 {
        self.whole
    }

    /// The number of line ends so far.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the next entry. Returns `None` at the end of the file. Must not be called after an
    /// error.
    pub fn next_entry(&mut self) -> Result<Option<AofEntry<'_>>, ReadError> {
        let Some((place, kind)) = self.advance(true)? else { return Ok(None) };
        let bytes = &self.buffer[place];
        Ok(Some(match kind {
            EntryKind::Command => AofEntry::Command,
            EntryKind::Annotation => AofEntry::Annotation(&bytes[..bytes.len() - LINE_END.len()]),
        }))
    }

    /// Returns up to `max` commands, stopping at the next annotation. If valid commands are
    /// followed by a format error, this returns the commands and the next call reports the error.
    pub fn next_commands(&mut self, max: usize) -> Result<AofCommands<'_>, ReadError> {
        self.batch.clear();
        self.batch_spans.clear();
        let mut annotation = None;
        while self.batch.len() < max {
            // Only read while the batch is empty, because reading moves the commands in the buffer.
            match self.advance(self.batch.is_empty()) {
                Ok(Some((place, EntryKind::Command))) => {
                    let first = self.batch_spans.len();
                    self.batch_spans.extend_from_slice(&self.spans);
                    self.batch.push((place, first..self.batch_spans.len()));
                }
                Ok(Some((place, EntryKind::Annotation))) => {
                    annotation = Some(place.start..place.end - LINE_END.len());
                    break;
                }
                Err(error) if self.batch.is_empty() => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }

        Ok(AofCommands {
            buffer: &self.buffer,
            places: &self.batch,
            spans: &self.batch_spans,
            annotation: annotation.map(|place| &self.buffer[place]),
        })
    }

    /// Moves to the end of the next entry. Returns the entry's place in the buffer. Returns `None`
    /// at the end of the file, and if more bytes are needed but `may_read` is false.
    fn advance(&mut self, may_read: bool) -> Result<Option<(Range<usize>, EntryKind)>, ReadError> {
        let (length, kind) = loop {
            let input = &self.buffer[self.next..];
            match parse(input, self.ended, &mut self.spans) {
                Ok(Parsed::Entry { length, kind }) => break (length, kind),
                Ok(Parsed::EndOfFile) if self.in_transaction => {
                    return Err(self.format_error(AofFormatError::OpenTransaction, 0));
                }
                Ok(Parsed::EndOfFile) => return Ok(None),
                Ok(Parsed::Incomplete { .. }) if !may_read => return Ok(None),
                Ok(Parsed::Incomplete { needed }) => {
                    self.read_more(needed).map_err(ReadError::Io)?
                }
                Err(ParseError { problem, at, wrong, lines }) => {
                    self.lines += lines;
                    return Err(self.format_error_at(problem, at, wrong));
                }
            }
        };
        self.finish(length, kind)
    }

    fn format_error(&self, problem: AofFormatError, at: usize) -> ReadError {
        self.format_error_at(problem, at, at)
    }

    fn format_error_at(&self, problem: AofFormatError, at: usize, wrong: usize) -> ReadError {
        let at = self.position + at as u64;
        let wrong = self.position + wrong as u64;
        ReadError::Format { problem, at, wrong }
    }

    /// Whether another command starts after a format error, which means that the middle of the file
    /// is corrupt. Otherwise, the rest counts as garbage from a power loss and can be truncated.
    /// Call this only after a format error.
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
        kind: EntryKind,
    ) -> Result<Option<(Range<usize>, EntryKind)>, ReadError> {
        let start = self.next;
        if let EntryKind::Command = kind {
            let name = Args::new(&self.buffer[start..], &self.spans).at(0);
            let multi = name.eq_ignore_ascii_case(b"multi");
            let exec = name.eq_ignore_ascii_case(b"exec");
            if multi && self.in_transaction {
                return Err(self.format_error(AofFormatError::NestedMulti, 0));
            }
            if exec && !self.in_transaction {
                return Err(self.format_error(AofFormatError::LoneExec, 0));
            }
            self.in_transaction = multi || (self.in_transaction && !exec);
            // One line for the argument count, and two for each argument: its length and its value.
            self.lines += 1 + 2 * self.spans.len() as u64;
        }

        self.next += length;
        self.position += length as u64;
        if !self.in_transaction {
            self.whole = self.position;
        }
        Ok(Some((start..self.next, kind)))
    }

    /// Reads more of the file, until the entry has `needed` bytes or its size has doubled. The
    /// second limit keeps a corrupt length from causing a huge allocation.
    fn read_more(&mut self, needed: usize) -> io::Result<()> {
        self.buffer.drain(..self.next);
        self.next = 0;
        let buffered = self.buffer.len();
        if buffered == 0 {
            self.buffer.shrink_to(CHUNK_BYTES);
        }

        let wanted = needed.saturating_sub(buffered).min(buffered).max(CHUNK_BYTES);
        self.buffer.reserve_exact(wanted);
        let got = self.file.by_ref().take(wanted as u64).read_to_end(&mut self.buffer)?;
        self.ended = got < wanted;
        Ok(())
    }
}

const LINE_END: &[u8] = b"\r\n";

#[derive(Clone, Copy)]
enum EntryKind {
    Command,
    Annotation,
}

/// The result of parsing the start of the buffer.
enum Parsed {
    Entry {
        length: usize,
        kind: EntryKind,
    },
    /// An incomplete entry. It has at least `needed` bytes.
    Incomplete {
        needed: usize,
    },
    /// The end of the file.
    EndOfFile,
}

/// A format error in an entry. All offsets are relative to the start of the entry.
struct ParseError {
    problem: AofFormatError,
    /// The offset of the malformed line or argument.
    at: usize,
    /// The offset of the first wrong byte.
    wrong: usize,
    /// The number of line ends before the error.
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
fn parse(input: &[u8], ended: bool, spans: &mut Vec<Span>) -> Result<Parsed, ParseError> {
    match input.first() {
        None if ended => Ok(Parsed::EndOfFile),
        None => Ok(Parsed::Incomplete { needed: 1 }),
        Some(b'*') => parse_command(input, ended, spans),
        Some(b'#') => parse_annotation(input, ended),
        Some(_) => Err(ParseError { problem: AofFormatError::Start, at: 0, wrong: 0, lines: 0 }),
    }
}

fn parse_annotation(input: &[u8], ended: bool) -> Result<Parsed, ParseError> {
    let window = &input[..input.len().min(ANNOTATION_BYTES_MAX)];
    let fault = |problem, wrong| Err(ParseError { problem, at: 0, wrong, lines: 0 });
    // An annotation never contains a zero byte, but a power loss can leave zeros.
    match memchr2(b'\n', 0, window) {
        Some(end) if input[end] == 0 => fault(AofFormatError::LineEnd([0, 0]), end),
        Some(end) if input[end - 1] == b'\r' => {
            Ok(Parsed::Entry { length: end + 1, kind: EntryKind::Annotation })
        }
        Some(end) => fault(AofFormatError::LineEnd([input[end - 1], b'\n']), end),
        None if window.len() == ANNOTATION_BYTES_MAX => fault(AofFormatError::LongAnnotation, 0),
        None if ended => fault(AofFormatError::ShortLine(0), window.len()),
        None => Ok(Parsed::Incomplete { needed: 2 * input.len() }),
    }
}

/// Parses a RESP array of bulk strings. The line counts are only for error reports.
#[inline]
fn parse_command(input: &[u8], ended: bool, spans: &mut Vec<Span>) -> Result<Parsed, ParseError> {
    spans.clear();
    let fault = |problem, at, lines| Err(ParseError { problem, at, wrong: at, lines });
    let (count, mut at) = match header(input, 0) {
        Header::Number { value: value @ 1.., next } => (value, next),
        Header::Number { value, .. } => return fault(AofFormatError::Count(value), 0, 1),
        Header::Wrong { problem, wrong } => {
            return Err(ParseError { problem, at: 0, wrong, lines: 0 });
        }
        Header::Short(problem) if ended => return fault(problem, 0, 0),
        Header::Short(_) => return Ok(Parsed::Incomplete { needed: 2 * input.len() }),
    };

    while (spans.len() as i64) < count {
        let lines = 1 + 2 * spans.len() as u64;
        let (length, start) = match header(input, at) {
            Header::Number { value, next } => (value, next),
            Header::Wrong { problem, wrong } => {
                return Err(ParseError { problem, at, wrong, lines });
            }
            Header::Short(problem) if ended => return fault(problem, at, lines),
            Header::Short(_) => return Ok(Parsed::Incomplete { needed: 2 * input.len() }),
        };

        let end = usize::try_from(length).ok().and_then(|length| start.checked_add(length));
        let Some(end) = end.filter(|&end| end <= u32::MAX as usize - LINE_END.len()) else {
            return fault(AofFormatError::Length(length), at, lines + 1);
        };
        let after_line_end = end + LINE_END.len();
        match input.get(end..after_line_end) {
            Some(LINE_END) => {}
            Some(other) => {
                let problem = AofFormatError::LineEnd([other[0], other[1]]);
                let wrong = end + usize::from(other[0] == b'\r');
                return Err(ParseError { problem, at: start, wrong, lines: lines + 1 });
            }
            None if ended => {
                let expected = (after_line_end - start) as u64;
                let found = (input.len() - start) as u64;
                return fault(AofFormatError::ShortArgument { expected, found }, start, lines + 1);
            }
            None => return Ok(Parsed::Incomplete { needed: after_line_end }),
        }
        spans.push(Span { start: start as u32, len: length as u32 });
        at = after_line_end;
    }
    Ok(Parsed::Entry { length: at, kind: EntryKind::Command })
}

/// A header: a type byte, a number, and a line end.
enum Header {
    Number {
        value: i64,
        next: usize,
    },
    /// A format error, and the offset of the first wrong byte.
    Wrong {
        problem: AofFormatError,
        wrong: usize,
    },
    /// The input ends inside the header. This is the error if the file ends there too.
    Short(AofFormatError),
}

/// Parses the header at `at`. A wrong type byte is reported only for an argument, because the
/// caller has checked the first byte of the entry.
#[inline]
fn header(input: &[u8], at: usize) -> Header {
    let Some((&kind, rest)) = input.get(at..).and_then(<[u8]>::split_first) else {
        return Header::Short(AofFormatError::End);
    };
    if at > 0 && kind != b'$' {
        return Header::Wrong { problem: AofFormatError::Argument(kind), wrong: at };
    }
    let negative = rest.first() == Some(&b'-');
    let mut value = 0;
    let mut used = usize::from(negative);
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
        [] => Header::Short(AofFormatError::ShortLine(0)),
        [b'\r'] => Header::Short(AofFormatError::ShortLine(b'\r')),
        [a, ref rest @ ..] => {
            let problem = AofFormatError::LineEnd([a, rest.first().copied().unwrap_or(0)]);
            Header::Wrong { problem, wrong: at + 1 + used + usize::from(a == b'\r') }
        }
    }
}

#[cfg(test)]
mod tests;
