//! The incremental request parser. Connections from clients, replicas and the primary call it after
//! each read until it needs more input. It does no I/O and knows nothing about commands, and its
//! result does not depend on how the input was split into reads.
//!
//! Parsing is mostly zero-copy: arguments stay in the input buffer, and the parser records the
//! *span* (offset and length) of each. Only incomplete long arguments and inline requests with
//! quotes are copied. Memory use grows with the bytes that have actually arrived, not with the
//! length that a header announces.
//!
//! An incomplete long argument is *detached*: it moves to a buffer of its own ([`Parser::detach`]),
//! and the remainder is read directly into that buffer ([`Parser::filling`]). SET can then store
//! the buffer as the value without another copy.
//!
//! All offsets are 32 bits wide, so an argument that would end beyond 4 GiB is rejected as an
//! invalid bulk length even if proto-max-bulk-len allows it.

use memchr::memchr2;

use super::args::Blob;
use super::{Args, Span};
use crate::limits::{
    BIG_ARG_BYTES, BIG_ARG_RESERVE_BYTES, BIG_ARG_RESERVE_FACTOR, BULK_BYTES_MAX_MIN,
    INLINE_BYTES_MAX, MULTIBULK_ARGS_MAX, UNAUTHENTICATED_ARGS_MAX, UNAUTHENTICATED_BULK_BYTES_MAX,
};
use crate::numbers::parse_i64;
use crate::text::{Words, is_space};

/// Who is at the other end of a connection, which determines the requests that are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestSender {
    /// A client, a replica or another node.
    Client,
    /// The primary of this node, or the source of a slot migration. Its bulks may exceed
    /// proto-max-bulk-len. The only inline requests that it may send are empty lines.
    Primary,
}

/// The limits for the requests of one connection.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// The longest bulk that a client may send (proto-max-bulk-len). At least BULK_BYTES_MAX_MIN.
    pub bulk_bytes_max: i64,
    /// Whether the connection is authenticated or needs no authentication.
    pub authenticated: bool,
    pub sender: RequestSender,
}

/// Why a connection gets an error reply and is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    InlineTooLong,
    UnbalancedQuotes,
    /// The primary sent an inline request: the replication stream is corrupt.
    InlineFromPrimary,
    MultibulkCountTooLong,
    /// The number of arguments is not an integer or exceeds MULTIBULK_ARGS_MAX.
    InvalidMultibulkCount,
    /// More than UNAUTHENTICATED_ARGS_MAX arguments before authentication.
    UnauthenticatedMultibulkCount,
    BulkLengthTooLong,
    /// The header of a bulk starts with this byte instead of `$`.
    ExpectedDollar(u8),
    /// The length of a bulk is not an integer, is negative or exceeds the limit.
    InvalidBulkLength,
    /// An argument of more than UNAUTHENTICATED_BULK_BYTES_MAX bytes before authentication.
    UnauthenticatedBulkLength,
}

impl ProtocolError {
    /// Returns the line of the error reply without the leading `-`. One byte may be invalid UTF-8.
    pub fn line(&self) -> Vec<u8> {
        let message = match self {
            ProtocolError::InlineTooLong => "too big inline request",
            ProtocolError::UnbalancedQuotes => "unbalanced quotes in request",
            ProtocolError::InlineFromPrimary => "inline request from the primary",
            ProtocolError::MultibulkCountTooLong => "too big mbulk count string",
            ProtocolError::InvalidMultibulkCount => "invalid multibulk length",
            ProtocolError::UnauthenticatedMultibulkCount => "unauthenticated multibulk length",
            ProtocolError::BulkLengthTooLong => "too big bulk count string",
            ProtocolError::ExpectedDollar(_) => "expected '$', got '",
            ProtocolError::InvalidBulkLength => "invalid bulk length",
            ProtocolError::UnauthenticatedBulkLength => "unauthenticated bulk length",
        };
        let mut line = [b"ERR Protocol error: ", message.as_bytes()].concat();
        if let ProtocolError::ExpectedDollar(got) = *self {
            line.push(if matches!(got, b'\r' | b'\n') { b' ' } else { got });
            line.push(b'\'');
        }
        line
    }

    /// Returns the reason for the log line `Protocol error (…) from client`.
    pub fn log_reason(&self) -> &'static str {
        match self {
            ProtocolError::InlineTooLong => "too big inline request",
            ProtocolError::UnbalancedQuotes => "unbalanced quotes in inline request",
            ProtocolError::InlineFromPrimary => "Master using the inline protocol. Desync?",
            ProtocolError::MultibulkCountTooLong => "too big mbulk count string",
            ProtocolError::InvalidMultibulkCount => "invalid mbulk count",
            ProtocolError::UnauthenticatedMultibulkCount => "unauth mbulk count",
            ProtocolError::BulkLengthTooLong => "too big bulk count string",
            ProtocolError::ExpectedDollar(_) => "expected $ but got something else",
            ProtocolError::InvalidBulkLength => "invalid bulk length",
            ProtocolError::UnauthenticatedBulkLength => "unauth bulk length",
        }
    }
}

/// Requests that are parsed and wait to run. All connections use the same batch, one after another.
#[derive(Debug, Default)]
pub struct RequestBatch {
    requests: Vec<Request>,
    /// The spans of all requests, in order.
    spans: Vec<Span>,
    /// The arguments of inline requests with quotes, after the quotes were removed.
    unquoted: Vec<u8>,
    /// The detached arguments. Only a batch of one request can have them.
    blobs: Vec<Blob>,
}

#[derive(Debug)]
struct Request {
    /// Where the request's spans end in the batch. They start where the previous request's spans
    /// end.
    spans_end: usize,
    /// Offset of the first input byte after the request.
    end: usize,
    source: SpanSource,
}

/// The buffer that the spans of a request refer to.
#[derive(Clone, Copy, Debug)]
enum SpanSource {
    Input,
    /// The input, in which the request is [verbatim](RequestBatch::verbatim) from this offset on.
    Verbatim(u32),
    Unquoted,
}

impl RequestBatch {
    /// The capacity that an empty batch keeps, for spans and for unquoted bytes.
    const KEPT_SPANS: usize = 4096;
    const KEPT_BYTES: usize = INLINE_BYTES_MAX;

    #[inline]
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the arguments of request `index`. `input` must be the input that [`Parser::parse`]
    /// got.
    #[inline]
    pub fn args<'a>(&'a self, index: usize, input: &'a [u8]) -> Args<'a> {
        let request = &self.requests[index];
        let first = if index == 0 { 0 } else { self.requests[index - 1].spans_end };
        let buffer = match request.source {
            SpanSource::Input | SpanSource::Verbatim(_) => input,
            SpanSource::Unquoted => &self.unquoted,
        };
        Args::with_blobs(buffer, &self.spans[first..request.spans_end], &self.blobs)
    }

    /// Returns the bytes of request `index` if the request is strict RESP: an array of bulks with
    /// CRLF after each line. Returns `None` if the request was parsed in several parts, or if a
    /// header has more than three digits.
    #[inline]
    pub fn verbatim<'a>(&self, index: usize, input: &'a [u8]) -> Option<&'a [u8]> {
        let request = &self.requests[index];
        let SpanSource::Verbatim(start) = request.source else { return None };
        input.get(start as usize..request.end)
    }

    /// Returns the offset of the first input byte after request `index`.
    #[inline]
    pub fn end(&self, index: usize) -> usize {
        self.requests[index].end
    }

    /// Removes all requests. Frees memory beyond the capacity that an empty batch keeps.
    pub fn clear(&mut self) {
        self.requests.clear();
        self.spans.clear();
        self.spans.shrink_to(Self::KEPT_SPANS);
        self.unquoted.clear();
        self.unquoted.shrink_to(Self::KEPT_BYTES);
        self.blobs.clear();
    }

    #[inline]
    pub fn has_blobs(&self) -> bool {
        !self.blobs.is_empty()
    }

    /// Drops the detached arguments. Call this as soon as their request has run. A stored value may
    /// share the buffer of such an argument. After this call, the value owns the buffer alone.
    pub fn release(&mut self) {
        self.blobs = Vec::new();
    }

    /// Makes a request from the spans added since the last request. Without new spans, the request
    /// is empty and is skipped.
    #[inline]
    fn finish(&mut self, end: usize, source: SpanSource) -> Step {
        let spans_end = self.spans.len();
        if self.requests.last().map_or(0, |request| request.spans_end) == spans_end {
            return Step::Skipped(end);
        }
        self.requests.push(Request { spans_end, end, source });
        Step::Request(end)
    }
}

/// The result of one call of [`Parser::parse`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ParseProgress {
    /// Number of input bytes up to the end of the last complete request. This includes empty
    /// requests. After the batch has run, remove these bytes from the input before the next call.
    pub consumed: usize,
    /// Whether more bytes are needed, because the rest of the input has no complete request.
    pub starved: bool,
    /// Whether an empty line was skipped. A replica sends empty lines to show that it is alive.
    pub empty_line: bool,
}

/// The parser of one connection. Between reads, it remembers how much of an incomplete request is
/// parsed. All its offsets are relative to the first unconsumed byte, where that request starts.
#[derive(Debug, Default)]
pub struct Parser {
    /// How many bytes of the first line were searched without finding its end. 0 if `partial` is
    /// set.
    scanned: usize,
    /// The incomplete request, if its number of arguments is known.
    partial: Option<PartialRequest>,
    /// The complete arguments of `partial`.
    spans: Vec<Span>,
    /// The detached arguments of `partial`.
    long: Option<Box<DetachedArgs>>,
}

/// The detached arguments of an incomplete request.
#[derive(Debug, Default)]
struct DetachedArgs {
    complete: Vec<Blob>,
    /// The received bytes of the argument that is still incomplete.
    filling: Vec<u8>,
}

/// An incomplete multibulk request.
#[derive(Clone, Copy, Debug)]
struct PartialRequest {
    /// Number of arguments that are not complete yet. 0 after [`Parser::take_back`].
    missing: u32,
    /// Where the next header or payload starts.
    at: usize,
    expect: Expect,
}

/// What comes next in an incomplete request.
#[derive(Clone, Copy, Debug)]
enum Expect {
    /// The header of a bulk. Its first `scanned` bytes hold no line end.
    Header { scanned: usize },
    /// The `len` bytes of a bulk and its line end of two bytes.
    Payload { len: u32 },
    /// The rest of a detached argument of `len` bytes. The CRLF after the argument goes to the
    /// normal input buffer.
    Detached { len: u32 },
}

/// The result of parsing one request, with the offset where the next request starts.
enum Step {
    /// A request was added to the batch.
    Request(usize),
    /// The request has no arguments, as in `*0`.
    Skipped(usize),
    EmptyLine(usize),
    /// More input is needed.
    Starved,
}

impl Parser {
    /// Parses at most `max` requests from `input` into `batch`. `input` must start at the first
    /// unconsumed byte.
    ///
    /// Returns an error if the first request of `input` is invalid. If a later request is invalid,
    /// the batch ends before it, and the next call returns the error.
    ///
    /// Before authentication, a batch holds only one request, because that request may authenticate
    /// the connection. A request with detached arguments is also alone in its batch.
    pub fn parse(
        &mut self,
        input: &[u8],
        limits: &RequestLimits,
        batch: &mut RequestBatch,
        max: usize,
    ) -> Result<ParseProgress, ProtocolError> {
        batch.clear();
        let alone = !limits.authenticated || self.long.is_some();
        let max = if alone { max.min(1) } else { max };

        let mut progress = ParseProgress::default();
        // Offsets have 32 bits. So a request must start within the first 2 GiB. This leaves 2 GiB
        // for its arguments.
        while batch.len() < max && progress.consumed <= u32::MAX as usize / 2 {
            match self.step(input, progress.consumed, limits, batch) {
                Ok(Step::Request(end) | Step::Skipped(end)) => progress.consumed = end,
                Ok(Step::EmptyLine(end)) => {
                    progress.consumed = end;
                    progress.empty_line = true;
                }
                Ok(Step::Starved) => {
                    progress.starved = true;
                    break;
                }
                Err(error) if progress.consumed == 0 => return Err(error),
                Err(_) => {
                    self.reset();
                    break;
                }
            }
        }
        Ok(progress)
    }

    /// Forgets the partly parsed request that follows the batch in the input. Call this when the
    /// rest of a batch does not run, for example because a command blocks. Parsing then restarts at
    /// the first request that did not run.
    pub fn reset(&mut self) {
        *self = Parser::default();
    }

    /// Keeps a postponed request that has detached arguments. Normally, a postponed request is
    /// parsed again from the input. But detached arguments are not in the input, so this function
    /// moves the request from `batch` back to the parser. Call this after `reset`.
    pub fn take_back(&mut self, batch: &mut RequestBatch) {
        if let [request] = &batch.requests[..]
            && !batch.blobs.is_empty()
        {
            let expect = Expect::Header { scanned: 0 };
            self.partial = Some(PartialRequest { missing: 0, at: request.end, expect });
            self.spans.append(&mut batch.spans);
            let complete = std::mem::take(&mut batch.blobs);
            self.long = Some(Box::new(DetachedArgs { complete, filling: Vec::new() }));
            batch.clear();
        }
    }

    /// Detaches an incomplete long argument: moves its bytes from the input to a separate buffer.
    /// `input` must start at the first unconsumed byte.
    #[inline]
    pub fn detach(&mut self, input: &mut Vec<u8>) {
        if let Some(PartialRequest { at, expect: Expect::Payload { len }, .. }) = self.partial
            && len as usize >= BIG_ARG_BYTES
        {
            self.detach_at(input, at, len);
        }
    }

    #[cold]
    fn detach_at(&mut self, input: &mut Vec<u8>, at: usize, len: u32) {
        let end = input.len().min(at + len as usize);
        let long = self.long.get_or_insert_default();
        long.filling.reserve_exact(end - at + bytes_to_reserve(end - at, len as usize));
        long.filling.extend_from_slice(&input[at..end]);
        input.drain(at..end);
        if let Some(partial) = &mut self.partial {
            partial.expect = Expect::Detached { len };
        }
    }

    /// Returns the buffer of an incomplete detached argument and the number of its missing bytes.
    /// The buffer has free capacity for the next read. Returns `None` if the next bytes belong to
    /// the input.
    #[inline]
    pub fn filling(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        let Some(PartialRequest { expect: Expect::Detached { len }, .. }) = self.partial else {
            return None;
        };
        let len = len as usize;
        let filling = &mut self.long.as_mut()?.filling;
        let missing = len - filling.len();
        if missing == 0 {
            return None;
        }

        if filling.len() == filling.capacity() {
            filling.reserve_exact(bytes_to_reserve(filling.len(), len));
        }
        Some((filling, missing))
    }

    /// Returns how many bytes of the incomplete request are parsed: its headers and its complete
    /// arguments.
    #[inline]
    pub fn parsed(&self) -> usize {
        let complete = |long: &DetachedArgs| long.complete.iter().map(|blob| blob.len()).sum();
        self.partial.map_or(0, |partial| partial.at) + self.long.as_deref().map_or(0, complete)
    }

    /// Returns the number of received bytes in detached arguments, and the memory allocated for
    /// them.
    #[inline]
    pub fn detached(&self) -> (usize, usize) {
        self.long.as_deref().map_or((0, 0), |long| {
            let bytes: usize = long.complete.iter().map(|blob| blob.len()).sum();
            (bytes + long.filling.len(), bytes + long.filling.capacity())
        })
    }

    /// Parses the request at the offset `start`, or continues the incomplete one.
    #[inline]
    fn step(
        &mut self,
        input: &[u8],
        start: usize,
        limits: &RequestLimits,
        batch: &mut RequestBatch,
    ) -> Result<Step, ProtocolError> {
        if self.partial.is_some() {
            return self.resume(input, limits, batch);
        }
        match input.get(start) {
            None => Ok(Step::Starved),
            Some(b'*') => self.multibulk(input, start, limits, batch),
            Some(_) => self.inline(input, start, limits, batch),
        }
    }

    /// Parses a RESP array of bulk strings. If it is incomplete, saves the progress in `partial`.
    #[inline]
    fn multibulk(
        &mut self,
        input: &[u8],
        start: usize,
        limits: &RequestLimits,
        batch: &mut RequestBatch,
    ) -> Result<Step, ProtocolError> {
        let short = short_header(input, start, b'*');
        let (count, at) = match short {
            Some((count, next)) => (count.into(), next),
            None => match read_header(input, start, b'*', &mut self.scanned) {
                Header::Number { value, next } => (value, next),
                Header::Incomplete => return Ok(Step::Starved),
                Header::TooLong => return Err(ProtocolError::MultibulkCountTooLong),
                Header::NotANumber | Header::OtherKind(_) => {
                    return Err(ProtocolError::InvalidMultibulkCount);
                }
            },
        };
        self.scanned = 0;

        if count > MULTIBULK_ARGS_MAX {
            return Err(ProtocolError::InvalidMultibulkCount);
        }
        if count > UNAUTHENTICATED_ARGS_MAX && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedMultibulkCount);
        }
        if count <= 0 {
            return Ok(Step::Skipped(at));
        }

        let mut partial =
            PartialRequest { missing: count as u32, at, expect: Expect::Header { scanned: 0 } };
        let first = batch.spans.len();
        partial.take_short(input, &mut batch.spans);
        // If only the fast paths were needed, the request is known to be canonical RESP.
        if partial.missing == 0 && short.is_some() {
            return Ok(batch.finish(partial.at, SpanSource::Verbatim(start as u32)));
        }

        match partial.advance(input, limits, &mut batch.spans) {
            Ok(true) => Ok(batch.finish(partial.at, SpanSource::Input)),
            Ok(false) => {
                // The bytes before this request will be consumed, so rebase its offsets.
                partial.at -= start;
                self.partial = Some(partial);
                self.spans.extend(batch.spans.drain(first..).map(|span| span.moved_back(start)));
                Ok(Step::Starved)
            }
            Err(error) => {
                batch.spans.truncate(first);
                Err(error)
            }
        }
    }

    /// Continues with the incomplete request, which starts at the first byte of the input.
    #[cold]
    fn resume(
        &mut self,
        input: &[u8],
        limits: &RequestLimits,
        batch: &mut RequestBatch,
    ) -> Result<Step, ProtocolError> {
        let Some(partial) = &mut self.partial else { return Ok(Step::Starved) };
        if let (Expect::Detached { len }, Some(long)) = (partial.expect, &mut self.long) {
            if long.filling.len() < len as usize || input.len() < partial.at + 2 {
                return Ok(Step::Starved);
            }
            self.spans.push(Span::blob(long.complete.len()));
            long.complete.push(Blob::new(std::mem::take(&mut long.filling)));
            partial.at += 2;
            partial.missing -= 1;
            partial.expect = Expect::Header { scanned: 0 };
        }

        if !partial.advance(input, limits, &mut self.spans)? {
            return Ok(Step::Starved);
        }

        let end = partial.at;
        batch.spans.append(&mut self.spans);
        batch.blobs = self.long.take().map_or_else(Vec::new, |long| long.complete);
        self.reset();
        Ok(batch.finish(end, SpanSource::Input))
    }

    /// Parses an inline request: one line of words, as typed into telnet.
    #[cold]
    fn inline(
        &mut self,
        input: &[u8],
        start: usize,
        limits: &RequestLimits,
        batch: &mut RequestBatch,
    ) -> Result<Step, ProtocolError> {
        let newline = match find_line_end(input, start, b'\n', &mut self.scanned) {
            LineEnd::At(at) => at,
            LineEnd::Missing => return Ok(Step::Starved),
            LineEnd::TooLong => return Err(ProtocolError::InlineTooLong),
        };
        self.scanned = 0;

        let line = &input[start..newline];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let source = if memchr2(b'"', b'\'', line).is_some() {
            batch.split_quoted(line)?;
            SpanSource::Unquoted
        } else {
            batch.split_bare(line, start);
            SpanSource::Input
        };

        if line.is_empty() {
            return Ok(Step::EmptyLine(newline + 1));
        }
        if limits.sender == RequestSender::Primary {
            return Err(ProtocolError::InlineFromPrimary);
        }
        Ok(batch.finish(newline + 1, source))
    }
}

impl PartialRequest {
    /// Reads arguments. Returns true if all are complete, false if more bytes are needed.
    #[inline(always)]
    fn advance(
        &mut self,
        input: &[u8],
        limits: &RequestLimits,
        spans: &mut Vec<Span>,
    ) -> Result<bool, ProtocolError> {
        loop {
            self.take_short(input, spans);
            if self.missing == 0 {
                return Ok(true);
            }
            if !self.take_any(input, limits, spans)? {
                return Ok(false);
            }
        }
    }

    /// The fast path of `take_any`. Reads arguments of up to 999 bytes, as long as they are
    /// complete and end with CRLF. Does nothing if `take_any` has already read a part of the next
    /// argument. A short argument is below every limit, so no limit is checked.
    #[inline(always)]
    fn take_short(&mut self, input: &[u8], spans: &mut Vec<Span>) {
        let Expect::Header { scanned: 0 } = self.expect else { return };
        let input = &input[..input.len().min(u32::MAX as usize)];
        let mut at = self.at;
        let mut missing = self.missing;
        while missing > 0
            && let Some((len, start)) = short_header(input, at, b'$')
            && let end = start + len as usize
            && input.get(end..end + 2) == Some(b"\r\n")
        {
            spans.push(Span { start: start as u32, len });
            at = end + 2;
            missing -= 1;
        }
        self.at = at;
        self.missing = missing;
    }

    /// Reads the next argument. If it is incomplete, stores how much of it was read and returns
    /// false.
    #[inline(never)]
    fn take_any(
        &mut self,
        input: &[u8],
        limits: &RequestLimits,
        spans: &mut Vec<Span>,
    ) -> Result<bool, ProtocolError> {
        let len = match &mut self.expect {
            Expect::Payload { len } | Expect::Detached { len } => *len,
            Expect::Header { scanned } => match bulk_length(input, self.at, scanned, limits)? {
                Some((len, payload)) => {
                    self.at = payload;
                    len
                }
                None => return Ok(false),
            },
        };

        let end = self.at + len as usize + 2;
        if end > input.len() {
            self.expect = Expect::Payload { len };
            return Ok(false);
        }

        spans.push(Span { start: self.at as u32, len });
        self.at = end;
        self.expect = Expect::Header { scanned: 0 };
        self.missing -= 1;
        Ok(true)
    }
}

/// Returns how many bytes to reserve for the rest of an argument of `len` bytes. Merely announcing
/// a long argument must cost little memory, so the buffer grows with the bytes that have arrived.
/// Because each growth may copy the buffer, the first step is small and the last one is large.
fn bytes_to_reserve(arrived: usize, len: usize) -> usize {
    let missing = len - arrived;
    let proportional = arrived.min(BIG_ARG_RESERVE_BYTES) * BIG_ARG_RESERVE_FACTOR;
    if missing <= proportional.max(BIG_ARG_RESERVE_BYTES) {
        missing
    } else {
        missing.min(arrived.max(BIG_ARG_RESERVE_BYTES / 8))
    }
}

/// The most digits that `short_header` accepts.
const SHORT_DIGITS: u32 = 3;
const _: () = assert!(10i64.pow(SHORT_DIGITS) <= UNAUTHENTICATED_BULK_BYTES_MAX);
const _: () = assert!(10i64.pow(SHORT_DIGITS) <= BULK_BYTES_MAX_MIN);

/// The fast path of `read_header` for numbers of 1 to 3 digits with CRLF. Returns the number and
/// the offset after the header. Returns `None` for all other headers, and if fewer than 6 bytes
/// have arrived. The shortest bulk (`$0\r\n\r\n`) has 6 bytes.
#[inline(always)]
fn short_header(input: &[u8], at: usize, kind: u8) -> Option<(u32, usize)> {
    let header: &[u8; 6] = input.get(at..)?.first_chunk()?;
    let digit =
        |at: usize| Some(u32::from(header[at].wrapping_sub(b'0'))).filter(|&digit| digit <= 9);
    let ends_at = |at: usize| header[at..at + 2] == *b"\r\n";
    if header[0] != kind {
        return None;
    }

    let high = digit(1)?;
    if ends_at(2) {
        return Some((high, at + 4));
    }
    let number = high * 10 + digit(2)?;
    // A leading zero is left to the slow path, which rejects it.
    match high {
        1.. if ends_at(3) => Some((number, at + 5)),
        1.. if ends_at(4) => Some((number * 10 + digit(3)?, at + 6)),
        _ => None,
    }
}

/// Reads the header of a bulk at `at`. Returns the length of the bulk and the offset of its first
/// byte, or `None` if the header is incomplete.
#[inline]
fn bulk_length(
    input: &[u8],
    at: usize,
    scanned: &mut usize,
    limits: &RequestLimits,
) -> Result<Option<(u32, usize)>, ProtocolError> {
    let (len, next) = match read_header(input, at, b'$', scanned) {
        Header::Number { value, next } => (value, next),
        Header::Incomplete => return Ok(None),
        Header::TooLong => return Err(ProtocolError::BulkLengthTooLong),
        Header::OtherKind(got) => return Err(ProtocolError::ExpectedDollar(got)),
        Header::NotANumber => return Err(ProtocolError::InvalidBulkLength),
    };

    if len < 0 || (len > limits.bulk_bytes_max && limits.sender == RequestSender::Client) {
        return Err(ProtocolError::InvalidBulkLength);
    }
    if len > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
        return Err(ProtocolError::UnauthenticatedBulkLength);
    }

    let end = (next as u64).saturating_add(len as u64).saturating_add(2);
    if end > u64::from(u32::MAX) {
        return Err(ProtocolError::InvalidBulkLength);
    }
    Ok(Some((len as u32, next)))
}

/// The result of reading a header. A header is a type byte, a number and a line end of two bytes.
enum Header {
    Number {
        value: i64,
        next: usize,
    },
    /// A complete line that starts with this byte instead of the expected type byte.
    OtherKind(u8),
    NotANumber,
    Incomplete,
    TooLong,
}

/// Reads the header at `at`. As in Redis, the first `\r` ends the line. The byte after it must have
/// arrived, but its value is ignored.
fn read_header(input: &[u8], at: usize, kind: u8, scanned: &mut usize) -> Header {
    let line_end = match find_line_end(input, at, b'\r', scanned) {
        LineEnd::At(line_end) => line_end,
        LineEnd::Missing => return Header::Incomplete,
        LineEnd::TooLong => return Header::TooLong,
    };
    if line_end + 1 >= input.len() {
        return Header::Incomplete;
    }
    if input[at] != kind {
        return Header::OtherKind(input[at]);
    }

    match parse_i64(&input[at + 1..line_end]) {
        Some(value) => Header::Number { value, next: line_end + 2 },
        None => Header::NotANumber,
    }
}

enum LineEnd {
    At(usize),
    Missing,
    TooLong,
}

/// Finds the first `end` at or after `start`. The first `scanned` bytes were already searched. As
/// in Redis, the search stops at a zero byte. Returns `TooLong` if more than INLINE_BYTES_MAX bytes
/// have arrived and no line end was found.
fn find_line_end(input: &[u8], start: usize, end: u8, scanned: &mut usize) -> LineEnd {
    let line = &input[start.min(input.len())..];
    let window = &line[..line.len().min(INLINE_BYTES_MAX + 1)];
    *scanned = match memchr2(end, 0, &window[*scanned..]) {
        Some(found) if window[*scanned + found] == end => {
            return LineEnd::At(start + *scanned + found);
        }
        Some(zero) => *scanned + zero,
        None => window.len(),
    };

    if line.len() > INLINE_BYTES_MAX { LineEnd::TooLong } else { LineEnd::Missing }
}

impl RequestBatch {
    /// Adds a span for each word of `line`, which has no quotes. `start` is the offset of the line
    /// in the input.
    fn split_bare(&mut self, line: &[u8], start: usize) {
        let mut at = 0;
        while at < line.len() {
            if is_space(line[at]) {
                at += 1;
                continue;
            }
            // A vertical tab or form feed before a word is skipped. Inside a word, it belongs to
            // the word.
            let ends = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r');
            let len = line[at..].iter().position(ends).unwrap_or(line.len() - at);
            self.spans.push(Span { start: (start + at) as u32, len: len as u32 });
            at += len;
        }
    }

    /// Adds the words of `line` without their quotes to `unquoted`, and a span for each word.
    fn split_quoted(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        let first = self.spans.len();
        let mut words = Words::new(line);
        loop {
            let start = self.unquoted.len();
            match words.next_into(&mut self.unquoted) {
                Ok(true) => {
                    let len = self.unquoted.len() - start;
                    self.spans.push(Span { start: start as u32, len: len as u32 });
                }
                Ok(false) => return Ok(()),
                Err(_) => {
                    self.spans.truncate(first);
                    return Err(ProtocolError::UnbalancedQuotes);
                }
            }
        }
    }
}
