//! Writes replies into the output of a client, in the client's protocol version. Commands call
//! methods such as `map`, `double` and `null`, so they need not handle the differences between
//! RESP2 and RESP3.
//!
//! Replies are appended to the *tail*, the last buffer of the client's [`Output`]. If growing it
//! would exceed the memory or output limits, the reply is *cut off*: all further writes are
//! dropped, so commands need no error handling, and the node closes the client afterwards.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{Blob, Error, Output, Overflow, ProtocolError, ReplyLimits};
use crate::limits::{REPLY_BYTES_PER_TURN, SHARED_STRING_BYTES_MIN};
use crate::numbers;

/// The protocol version, which the client selects with HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Resp2,
    /// Has separate types for maps, sets, doubles, booleans, nulls and pushes.
    Resp3,
}

/// The most bytes that a bulk string needs besides its content: `$`, the length, and two line ends.
const BULK_FRAME_BYTES_MAX: usize = HEADER_BYTES_MAX + 2;
/// The longest header: its kind, a number, and the line end.
const HEADER_BYTES_MAX: usize = 1 + 20 + 2;
/// The text of a double is not longer than this.
const DOUBLE_BYTES_MAX: usize = 32;

/// Encodes replies into a client's output buffer.
#[derive(Debug, Default)]
pub struct Reply {
    pub output: Output,
    pub protocol: Protocol,
    /// Whether replies are dropped (CLIENT REPLY OFF and SKIP, or after an overflow).
    pub muted: bool,
    /// The limits for long replies. `None` if the replies do not go to a connection.
    pub limits: Option<Arc<ReplyLimits>>,
    /// Whether the limit for subscribers applies.
    pub is_subscriber: bool,
    /// Set if a reply was cut off. The node must then drop the output and close the client.
    pub overflow: Option<Overflow>,
}

/// Encodes a push of bulk strings. For RESP2 clients it is an array.
pub fn encode_push(protocol: Protocol, parts: &[&[u8]]) -> Vec<u8> {
    let mut reply = Reply { protocol, ..Reply::default() };
    let bytes: usize = parts.iter().map(|part| part.len() + BULK_FRAME_BYTES_MAX).sum();
    reply.output.tail().reserve_exact(bytes + BULK_FRAME_BYTES_MAX);
    reply.push(parts.len());
    for part in parts {
        reply.bulk(part);
    }
    std::mem::take(reply.output.tail())
}

/// A reply that never changes. The first use with each protocol encodes it.
#[derive(Debug, Default)]
pub struct CachedReply([OnceLock<Box<[u8]>>; 2]);

impl CachedReply {
    pub fn write(&self, reply: &mut Reply, encode: impl FnOnce(&mut Reply)) {
        let protocol = reply.protocol;
        reply.put(self.0[protocol as usize].get_or_init(|| {
            let mut first = Reply { protocol, ..Reply::default() };
            encode(&mut first);
            first.output.iter().collect::<Vec<_>>().concat().into()
        }));
    }
}

/// Keeps a blob in memory until the reply is sent.
struct BlobOwner(Blob);

impl AsRef<[u8]> for BlobOwner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A placeholder for an aggregate header that [`Reply::end`] writes once the number of elements is
/// known. It holds an offset into the current buffer, so do not write shared strings before calling
/// [`Reply::end`]: each of them starts a new buffer.
#[derive(Debug)]
#[must_use = "an aggregate that was begun must be ended"]
pub struct Deferred {
    at: usize,
    kind: u8,
    /// [`Reply::end`] multiplies its `n` by this factor. It is 2 for a map in RESP2, otherwise 1.
    per_item: usize,
}

impl Reply {
    /// Whether the tail has room for `bytes`. The tail is the last buffer of the output. This check
    /// matches the capacity check inside `Vec`, so the compiler needs only one of the two checks.
    #[inline(always)]
    fn fits(&mut self, bytes: usize) -> bool {
        let tail = self.output.tail();
        bytes <= tail.capacity().wrapping_sub(tail.len())
    }

    /// Makes room for `bytes` in the tail. Returns false if the reply is cut off instead.
    #[cold]
    fn grow(&mut self, bytes: usize) -> bool {
        let Some(spare) = self.spare_bytes(bytes) else { return false };
        let tail = self.output.tail();
        if spare >= tail.capacity() {
            tail.reserve(bytes);
        } else {
            tail.reserve_exact(bytes + spare);
        }
        true
    }

    /// Returns how much the output may allocate beyond `needed` bytes. If even `needed` bytes
    /// exceed the limits, cuts the reply off. The command still runs to its end.
    pub fn spare_bytes(&mut self, needed: usize) -> Option<usize> {
        let pending = self.output.pending();
        let limits = match &self.limits {
            Some(limits) if pending + needed > REPLY_BYTES_PER_TURN => limits,
            _ => return Some(usize::MAX),
        };
        let spare = limits.spare_bytes(self.is_subscriber, pending, needed);
        spare.inspect_err(|&reason| self.cut_off(reason)).ok()
    }

    /// Drops the rest of the reply. The node then closes the client.
    pub fn cut_off(&mut self, reason: Overflow) {
        self.overflow = Some(reason);
        self.muted = true;
    }

    /// Appends encoded bytes, unless replies are muted or cut off.
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        if self.muted {
            return;
        }
        if !self.fits(bytes.len()) {
            return self.grow_and_put(bytes);
        }
        self.output.tail().extend_from_slice(bytes);
    }

    #[cold]
    #[inline(never)]
    fn grow_and_put(&mut self, bytes: &[u8]) {
        if self.grow(bytes.len()) {
            self.output.tail().extend_from_slice(bytes);
        }
    }

    /// Like `put`, but queues the bytes as a chunk of their own instead of copying them.
    fn put_shared(&mut self, bytes: Bytes) {
        if !self.muted && self.spare_bytes(0).is_some() {
            self.output.push_shared(bytes);
        }
    }

    /// Writes a type byte, a number and CRLF.
    fn header(&mut self, kind: u8, n: i64) {
        if self.muted {
            return;
        }
        if !self.fits(HEADER_BYTES_MAX) {
            return self.grow_for_header(kind, n);
        }
        write_header(self.output.tail(), kind, n);
    }

    #[cold]
    #[inline(never)]
    fn grow_for_header(&mut self, kind: u8, n: i64) {
        if self.grow(HEADER_BYTES_MAX) {
            write_header(self.output.tail(), kind, n);
        }
    }

    /// Makes room for `bytes` in the tail. Returns false if nothing may be written.
    #[inline(always)]
    fn reserve(&mut self, bytes: usize) -> bool {
        !self.muted && (self.fits(bytes) || self.grow(bytes))
    }

    fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    #[inline]
    pub fn ok(&mut self) {
        self.put(b"+OK\r\n");
    }

    /// Writes a simple string. `text` must not contain a line break.
    pub fn simple(&mut self, text: &str) {
        self.put(b"+");
        self.put(text.as_bytes());
        self.put(b"\r\n");
    }

    /// Writes a simple string that may contain any bytes. Line breaks in it become spaces.
    pub fn simple_bytes(&mut self, text: &[u8]) {
        self.line(b"+", text.to_vec());
    }

    /// Writes an error line. Line breaks in it become spaces, as in Redis.
    pub fn error(&mut self, error: &Error) {
        self.line(b"-", error.to_string().into_bytes());
    }

    /// Writes an error line that may contain any bytes. Line breaks at its end are dropped, all
    /// others become spaces.
    pub fn error_line(&mut self, line: &[u8]) {
        let end = line.iter().rposition(|b| !matches!(b, b'\r' | b'\n')).map_or(0, |at| at + 1);
        self.line(b"-", line[..end].to_vec());
    }

    /// Writes a one-line reply with the type byte `kind`, replacing line breaks with spaces.
    fn line(&mut self, kind: &[u8], mut text: Vec<u8>) {
        for byte in &mut text {
            if matches!(*byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }

        self.put(kind);
        self.put(&text);
        self.put(b"\r\n");
    }

    /// Writes the error line for a client that violated the protocol. The connection is closed
    /// after it.
    pub fn protocol_error(&mut self, error: &ProtocolError) {
        self.put(b"-");
        self.put(&error.line());
        self.put(b"\r\n");
    }

    pub fn bulk(&mut self, bytes: &[u8]) {
        // Reserve memory for the line end too. Otherwise the last two bytes could double the
        // capacity of a long reply.
        if self.reserve(bytes.len() + BULK_FRAME_BYTES_MAX) {
            let tail = self.output.tail();
            write_header(tail, b'$', bytes.len() as i64);
            tail.extend_from_slice(bytes);
            tail.extend_from_slice(b"\r\n");
        }
    }

    /// Writes a bulk string without copying its bytes.
    pub fn bulk_shared(&mut self, bytes: Bytes) {
        self.header(b'$', bytes.len() as i64);
        self.put_shared(bytes);
        self.put(b"\r\n");
    }

    /// Writes a part of a blob as a bulk string, without copying its bytes.
    #[cold]
    pub fn bulk_blob(&mut self, blob: &Blob, part: Range<usize>) {
        self.bulk_shared(Bytes::from_owner(BlobOwner(Blob::clone(blob))).slice(part));
    }

    /// Writes a bulk string that consists of a blob and the bytes before and after it. The blob is
    /// not copied.
    pub fn bulk_with_blob(&mut self, before: &[u8], blob: &Blob, after: &[u8]) {
        self.header(b'$', (before.len() + blob.len() + after.len()) as i64);
        self.put(before);
        self.put_shared(Bytes::from_owner(BlobOwner(Blob::clone(blob))));
        self.put(after);
        self.put(b"\r\n");
    }

    /// Writes a bulk string. A long one is not copied.
    pub fn bulk_owned(&mut self, mut bytes: Vec<u8>) {
        if bytes.len() < SHARED_STRING_BYTES_MIN {
            self.bulk(&bytes);
        } else {
            // The output counts only the length as memory. So free the unused capacity.
            bytes.shrink_to_fit();
            self.bulk_shared(bytes.into());
        }
    }

    /// Moves a complete reply from the tail of `other` to this output. A long reply is not copied.
    pub fn take_from(&mut self, other: &mut Output) {
        let bytes = other.tail();
        if bytes.len() < SHARED_STRING_BYTES_MIN {
            self.put(bytes);
        } else {
            bytes.shrink_to_fit();
            self.put_shared(std::mem::take(bytes).into());
        }
        other.reset();
    }

    /// Writes an integer as a bulk string, for example for GET of a counter.
    pub fn bulk_int(&mut self, n: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(n).as_bytes());
    }

    #[inline]
    pub fn int(&mut self, n: i64) {
        self.header(b':', n);
    }

    /// Writes the null reply for a missing value.
    #[inline]
    pub fn null(&mut self) {
        self.put(if self.is_resp3() { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Writes the null reply for a missing array (`*-1` in RESP2).
    pub fn null_array(&mut self) {
        self.put(if self.is_resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// Writes a boolean. In RESP2 it is the integer 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        if self.is_resp3() {
            self.put(if value { b"#t\r\n" } else { b"#f\r\n" });
        } else {
            self.int(i64::from(value));
        }
    }

    #[inline]
    pub fn array(&mut self, n: usize) {
        self.header(b'*', n as i64);
    }

    /// Writes the header of `n` pairs in a fixed order. Call [`Reply::pair`] before each pair. In
    /// RESP3 every pair is an array. In RESP2 all pairs form one flat array.
    pub fn pairs(&mut self, n: usize) {
        self.array(if self.is_resp3() { n } else { 2 * n });
    }

    /// Writes the header of one pair after [`Reply::pairs`].
    #[inline]
    pub fn pair(&mut self) {
        if self.is_resp3() {
            self.array(2);
        }
    }

    /// Writes the header of a map with `n` pairs. In RESP2 it is an array of `2n` elements.
    pub fn map(&mut self, n: usize) {
        if self.is_resp3() { self.header(b'%', n as i64) } else { self.header(b'*', 2 * n as i64) }
    }

    /// Writes the header of a set with `n` elements. In RESP2 it is an array.
    pub fn set(&mut self, n: usize) {
        self.header(if self.is_resp3() { b'~' } else { b'*' }, n as i64);
    }

    /// Writes the header of a push message with `n` elements. In RESP2 it is an array.
    pub fn push(&mut self, n: usize) {
        self.header(if self.is_resp3() { b'>' } else { b'*' }, n as i64);
    }

    /// Confirms a subscription change: what was done, the channel (if any), and the number of
    /// remaining subscriptions. CLIENT REPLY OFF does not suppress this message.
    pub fn subscription(&mut self, done: &[u8], channel: Option<&[u8]>, left: usize) {
        let muted = std::mem::replace(&mut self.muted, self.overflow.is_some());
        self.push(3);
        self.bulk(done);
        match channel {
            Some(channel) => self.bulk(channel),
            None => self.null(),
        }
        self.int(left as i64);
        self.muted |= muted;
    }

    /// Writes the header of `n` attribute pairs before a reply. Only for RESP3 clients.
    pub fn attribute(&mut self, n: usize) {
        debug_assert!(self.is_resp3());
        self.header(b'|', n as i64);
    }

    /// Writes a double with at most 17 significant digits. In RESP2 it is a bulk string.
    pub fn double(&mut self, value: f64) {
        match (numbers::as_integer(value), self.protocol) {
            (Some(n), Protocol::Resp2) => self.bulk_int(n),
            (Some(n), Protocol::Resp3) => self.header(b',', n),
            (None, _) => self.shortest_double(value),
        }
    }

    fn shortest_double(&mut self, value: f64) {
        if !self.reserve(DOUBLE_BYTES_MAX + BULK_FRAME_BYTES_MAX) {
            return;
        }
        let tail = self.output.tail();
        if self.protocol == Protocol::Resp3 {
            tail.push(b',');
            numbers::write_shortest(tail, value);
        } else {
            // Assume a two-digit length and fill it in afterwards, so that the digits of a long
            // number need not be moved (benchmark: `zrange 100 times`).
            let at = tail.len() + "$".len();
            tail.extend_from_slice(b"$00\r\n");
            let start = tail.len();
            numbers::write_shortest(tail, value);

            let len = (tail.len() - start) as u8;
            tail[at] = b'0' + len / 10;
            tail[at + 1] = b'0' + len % 10;
            if len < 10 {
                tail.remove(at);
            }
        }
        tail.extend_from_slice(b"\r\n");
    }

    /// Writes a double from its decimal digits. In RESP2 it is a bulk string.
    pub fn double_text(&mut self, digits: &[u8]) {
        if self.is_resp3() {
            self.put(b",");
            self.put(digits);
            self.put(b"\r\n");
        } else {
            self.bulk(digits);
        }
    }

    /// Writes a big number from its decimal digits. In RESP2 it is a bulk string.
    pub fn big_number(&mut self, digits: &[u8]) {
        if self.is_resp3() {
            self.put(b"(");
            self.put(digits);
            self.put(b"\r\n");
        } else {
            self.bulk(digits);
        }
    }

    /// Writes a verbatim string. Its format has three letters (`txt`, `mkd`). In RESP2 it is a bulk
    /// string.
    pub fn verbatim(&mut self, format: impl AsRef<[u8]>, text: &[u8]) {
        if self.is_resp3() {
            self.header(b'=', text.len() as i64 + 4);
            self.put(format.as_ref());
            self.put(b":");
            self.put(text);
            self.put(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    /// Writes bytes that are already encoded.
    pub fn raw(&mut self, encoded: &[u8]) {
        self.put(encoded);
    }

    /// Like [`Reply::raw`], but a long string is not copied.
    pub fn raw_shared(&mut self, encoded: Bytes) {
        if encoded.len() < SHARED_STRING_BYTES_MIN {
            self.put(&encoded);
        } else {
            self.put_shared(encoded);
        }
    }

    /// Begins an array whose length is not yet known. Finish it with [`Reply::end`].
    pub fn array_deferred(&mut self) -> Deferred {
        self.deferred(b'*', 1)
    }

    /// Begins a set whose length is not yet known. Finish it with [`Reply::end`].
    pub fn set_deferred(&mut self) -> Deferred {
        self.deferred(if self.is_resp3() { b'~' } else { b'*' }, 1)
    }

    /// Begins a map whose length is not yet known. Finish it with [`Reply::end`].
    pub fn map_deferred(&mut self) -> Deferred {
        if self.is_resp3() { self.deferred(b'%', 1) } else { self.deferred(b'*', 2) }
    }

    /// Begins a map whose length is not yet known. Call [`Reply::keyed`] before each pair. In RESP2
    /// it is an array of arrays.
    pub fn keyed_deferred(&mut self) -> Deferred {
        self.deferred(if self.is_resp3() { b'%' } else { b'*' }, 1)
    }

    /// Writes the header of one pair after [`Reply::keyed_deferred`].
    pub fn keyed(&mut self) {
        if !self.is_resp3() {
            self.array(2);
        }
    }

    fn deferred(&mut self, kind: u8, per_item: usize) -> Deferred {
        Deferred { at: self.output.tail().len(), kind, per_item }
    }

    /// Ends an array, set or map and writes its header. `n` is the number of elements, or of pairs
    /// for a map.
    pub fn end(&mut self, begun: Deferred, n: usize) {
        if self.muted {
            return;
        }

        // Append the header, then rotate it into place in front of the elements.
        let items = (n * begun.per_item) as i64;
        let end = self.output.tail().len();
        self.header(begun.kind, items);
        let tail = self.output.tail();
        let added = tail.len() - end;
        tail[begun.at..].rotate_right(added);
    }

    /// Writes a HELP reply: the usage line, `lines`, and the description of HELP.
    pub fn help(&mut self, command: &str, lines: &[&str]) {
        self.array(lines.len() + 3);
        self.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        for line in lines {
            self.simple(line);
        }
        self.simple("HELP");
        self.simple("    Print this help.");
    }
}

/// Writes the header of an aggregate or a bulk string: its kind, and a number.
#[inline(always)] // called for each element (benchmark: `hgetall 100`)
pub fn write_header(out: &mut Vec<u8>, kind: u8, n: i64) {
    // Most numbers have one or two digits. They are written directly, which is faster.
    let digit = |n: i64| b'0' + n as u8;
    match n {
        0..10 => out.extend_from_slice(&[kind, digit(n), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(n / 10), digit(n % 10), b'\r', b'\n']),
        100..100_000_000 => write_long_header(out, kind, n as u32),
        _ => write_any_header(out, kind, n),
    }
}

#[inline(never)]
fn write_any_header(out: &mut Vec<u8>, kind: u8, n: i64) {
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(n).as_bytes();
    out.reserve(digits.len() + 3);
    out.push(kind);
    out.extend_from_slice(digits);
    out.extend_from_slice(b"\r\n");
}

/// Writes a header whose number is positive and has at most eight digits. The digits stay in a
/// register, which is faster than a copy from a buffer.
#[inline(never)]
fn write_long_header(out: &mut Vec<u8>, kind: u8, n: u32) {
    // Each of the four 16-bit parts gets a number below 100. The lowest part is written first.
    let split = |half: u32| u64::from(half / 100) | u64::from(half % 100) << 16;
    let pairs = split(n / 10_000) | split(n % 10_000) << 32;

    // Below 100, `x * 103 / 1024` equals `x / 10`. So this divides all four numbers at once.
    let tens = ((pairs * 103) >> 10) & 0x000f_000f_000f_000f;
    let digits = tens | (pairs - tens * 10) << 8;

    // Each byte now holds one digit, with the first digit in the lowest byte.
    let leading_zeros = digits.trailing_zeros() as usize / 8;
    let text = (digits | u64::from_le_bytes([b'0'; 8])) >> (8 * leading_zeros);
    out.push(kind);
    out.extend_from_slice(&text.to_le_bytes());
    out.truncate(out.len() - leading_zeros);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_have_decimal_numbers() {
        let edges = (0..19).flat_map(|power| [10i64.pow(power) - 1, 10i64.pow(power)]);
        for n in (-100..20_000).chain((0..110_000_000).step_by(997)).chain(edges) {
            let mut out = Vec::new();
            write_header(&mut out, b':', n);
            assert_eq!(out, format!(":{n}\r\n").as_bytes());
        }
    }

    fn written(protocol: Protocol, write: impl FnOnce(&mut Reply)) -> String {
        let mut reply = Reply { protocol, ..Reply::default() };
        reply.raw(b"<");
        write(&mut reply);
        String::from_utf8(reply.output.tail().split_off(1)).unwrap()
    }

    #[test]
    fn doubles_in_both_protocols() {
        let double = |value| move |reply: &mut Reply| reply.double(value);
        assert_eq!(written(Protocol::Resp2, double(-1.5)), "$4\r\n-1.5\r\n");
        let long = "$24\r\n-2.2250738585072014e-308\r\n";
        assert_eq!(written(Protocol::Resp2, double(-f64::MIN_POSITIVE)), long);
        assert_eq!(written(Protocol::Resp2, double(1234567.5)), "$9\r\n1234567.5\r\n");
        assert_eq!(written(Protocol::Resp2, double(12345678.5)), "$10\r\n12345678.5\r\n");
        assert_eq!(written(Protocol::Resp2, double(-12.0)), "$3\r\n-12\r\n");
        assert_eq!(written(Protocol::Resp2, double(-0.0)), "$2\r\n-0\r\n");
        assert_eq!(written(Protocol::Resp3, double(-12.0)), ",-12\r\n");
        assert_eq!(written(Protocol::Resp3, double(0.1)), ",0.1\r\n");
        assert_eq!(written(Protocol::Resp3, double(f64::NEG_INFINITY)), ",-inf\r\n");
    }

    #[test]
    fn deferred_headers_are_written_before_the_elements() {
        let nested = |reply: &mut Reply| {
            let map = reply.map_deferred();
            reply.bulk(b"k");
            let array = reply.array_deferred();
            (0..12).for_each(|n| reply.int(n));
            reply.end(array, 12);
            reply.end(map, 1);
        };
        let items: String = (0..12).map(|n| format!(":{n}\r\n")).collect();
        let resp2 = written(Protocol::Resp2, nested);
        assert_eq!(resp2, format!("*2\r\n$1\r\nk\r\n*12\r\n{items}"));
        let resp3 = written(Protocol::Resp3, nested);
        assert_eq!(resp3, format!("%1\r\n$1\r\nk\r\n*12\r\n{items}"));
    }

    #[test]
    fn muted_replies_write_nothing() {
        let muted = |reply: &mut Reply| {
            reply.muted = true;
            let array = reply.array_deferred();
            reply.double(1.5);
            reply.protocol_error(&ProtocolError::UnbalancedQuotes);
            reply.end(array, 1);
        };
        assert_eq!(written(Protocol::Resp2, muted), "");
    }

    #[test]
    fn protocol_errors_are_one_line() {
        let error = ProtocolError::ExpectedDollar(b'\n');
        let line = written(Protocol::Resp2, |reply| reply.protocol_error(&error));
        assert_eq!(line, "-ERR Protocol error: expected '$', got ' '\r\n");
    }
}
