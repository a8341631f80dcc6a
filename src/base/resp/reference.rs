//! A very simple parser of requests, and a connection with the real one. Tests and the fuzzer
//! compare the two.

use super::request::{ParseProgress, Parser, RequestBatch, RequestLimits, RequestSender};
use crate::limits::{BIG_ARG_RESERVE_BYTES, BIG_ARG_RESERVE_FACTOR, PIPELINE_BATCH};
use crate::numbers::parse_i64;
use crate::text::split_args;

type Request = Vec<Vec<u8>>;

pub const CLIENT: RequestLimits = RequestLimits {
    bulk_bytes_max: 512 * 1024 * 1024,
    authenticated: true,
    sender: RequestSender::Client,
};
pub const UNAUTHENTICATED: RequestLimits = RequestLimits { authenticated: false, ..CLIENT };
pub const PRIMARY: RequestLimits =
    RequestLimits { bulk_bytes_max: 16, authenticated: true, sender: RequestSender::Primary };

/// The result of parsing a whole stream.
#[derive(Debug, Default, PartialEq)]
pub struct Outcome {
    pub requests: Vec<Request>,
    /// The line of the error reply.
    pub error: Option<String>,
    /// The number of bytes in complete requests.
    pub consumed: usize,
}

/// Parses a complete stream from its beginning.
pub fn reference(stream: &[u8], limits: &RequestLimits) -> Outcome {
    let mut outcome = Outcome::default();
    loop {
        match reference_request(&stream[outcome.consumed..], limits) {
            Ok(Some((request, used))) => {
                outcome.consumed += used;
                outcome.requests.extend((!request.is_empty()).then_some(request));
            }
            Ok(None) => return outcome,
            Err(words) => {
                outcome.error = Some(format!("ERR Protocol error: {words}"));
                return outcome;
            }
        }
    }
}

/// Returns one request and its length, or `None` if bytes are missing.
fn reference_request(
    input: &[u8],
    limits: &RequestLimits,
) -> Result<Option<(Request, usize)>, String> {
    if input.first() != Some(&b'*') {
        return reference_inline(input, limits);
    }
    let Some(line) = reference_line(input, b'\r', "too big mbulk count string")? else {
        return Ok(None);
    };
    let Some(mut rest) = input.get(line.len() + 2..) else { return Ok(None) };
    let count = parse_i64(&line[1..]).filter(|count| *count <= i64::from(i32::MAX));
    let count = count.ok_or("invalid multibulk length")?;
    if count > 10 && !limits.authenticated {
        return Err("unauthenticated multibulk length".into());
    }
    let mut request = Request::new();
    while (request.len() as i64) < count {
        let Some((bulk, after)) = reference_bulk(rest, limits)? else { return Ok(None) };
        request.push(bulk.to_vec());
        rest = after;
    }
    Ok(Some((request, input.len() - rest.len())))
}

/// One bulk string, and the bytes after it.
type Bulk<'a> = (&'a [u8], &'a [u8]);

fn reference_bulk<'a>(input: &'a [u8], limits: &RequestLimits) -> Result<Option<Bulk<'a>>, String> {
    let Some(line) = reference_line(input, b'\r', "too big bulk count string")? else {
        return Ok(None);
    };
    let Some(bulk) = input.get(line.len() + 2..) else { return Ok(None) };
    if input[0] != b'$' {
        let got = String::from_utf8_lossy(&input[..1]).replace(['\r', '\n'], " ");
        return Err(format!("expected '$', got '{got}'"));
    }
    let allowed =
        |len: &i64| *len <= limits.bulk_bytes_max || limits.sender == RequestSender::Primary;
    let len = parse_i64(&line[1..]).filter(|len| (0..1 << 32).contains(len)).filter(allowed);
    let len = len.ok_or("invalid bulk length")? as usize;
    if len > 16384 && !limits.authenticated {
        return Err("unauthenticated bulk length".into());
    }
    Ok(bulk.get(len + 2..).map(|after| (&bulk[..len], after)))
}

fn reference_inline(
    input: &[u8],
    limits: &RequestLimits,
) -> Result<Option<(Request, usize)>, String> {
    let Some(line) = reference_line(input, b'\n', "too big inline request")? else {
        return Ok(None);
    };
    let used = line.len() + 1;
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let request = split_args(line).ok_or("unbalanced quotes in request")?;
    if !line.is_empty() && limits.sender == RequestSender::Primary {
        return Err("inline request from the primary".into());
    }
    Ok(Some((request, used)))
}

/// Returns the bytes before the first `end`. The line may have at most 64 KiB. The search stops at
/// a zero byte.
fn reference_line<'a>(
    input: &'a [u8],
    end: u8,
    too_long: &str,
) -> Result<Option<&'a [u8]>, String> {
    let stop = input.iter().take(65537).position(|b| *b == end || *b == 0);
    match stop {
        Some(stop) if input[stop] == end => Ok(Some(&input[..stop])),
        _ if input.len() > 65536 => Err(too_long.into()),
        _ => Ok(None),
    }
}

/// A connection: the query buffer and its parser.
struct Connection {
    parser: Parser,
    batch: RequestBatch,
    buffer: Vec<u8>,
    limits: RequestLimits,
    batch_max: usize,
    outcome: Outcome,
}

impl Connection {
    fn new(limits: &RequestLimits, batch_max: usize) -> Self {
        let (parser, batch, buffer, outcome) = Default::default();
        Connection { parser, batch, buffer, limits: *limits, batch_max, outcome }
    }

    /// Receives `bytes` and parses after each read. A long argument is read into its own buffer.
    fn receive(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.parser.detach(&mut self.buffer);
            let (into, most) = match self.parser.filling() {
                Some((argument, missing)) => {
                    let room = argument.capacity() - argument.len();
                    let earned = argument.len() * BIG_ARG_RESERVE_FACTOR;
                    assert!((1..=earned.max(BIG_ARG_RESERVE_BYTES)).contains(&room));
                    (argument, missing.min(room))
                }
                None => (&mut self.buffer, usize::MAX),
            };
            let (now, later) = bytes.split_at(bytes.len().min(most));
            into.extend_from_slice(now);
            bytes = later;
            self.parse();
        }
    }

    fn parse(&mut self) {
        while self.outcome.error.is_none() {
            let parsed =
                self.parser.parse(&self.buffer, &self.limits, &mut self.batch, self.batch_max);
            match parsed {
                Ok(progress) => {
                    self.take(progress);
                    if progress.starved {
                        return;
                    }
                }
                Err(error) => {
                    assert!(self.batch.is_empty());
                    let line = String::from_utf8_lossy(&error.line()).into_owned();
                    self.outcome.error = Some(line);
                }
            }
        }
    }

    fn take(&mut self, progress: ParseProgress) {
        assert!(self.batch.len() <= self.batch_max);
        for index in 0..self.batch.len() {
            let args = self.batch.args(index, &self.buffer);
            self.outcome.requests.push(args.iter_from(0).map(<[u8]>::to_vec).collect());
            let detached = (0..args.len()).filter_map(|at| args.blob(at)).map(|blob| blob.len());
            self.outcome.consumed += detached.sum::<usize>();
            assert!(self.batch.end(index) <= progress.consumed);
        }
        assert!(progress.starved || progress.consumed > 0, "a call without progress");
        self.outcome.consumed += progress.consumed;
        self.buffer.drain(..progress.consumed);
    }
}

pub fn whole(stream: &[u8], limits: &RequestLimits) -> Outcome {
    let mut connection = Connection::new(limits, PIPELINE_BATCH);
    connection.receive(stream);
    connection.outcome
}

/// Parses the stream in chunks. `cuts` has the lengths of the chunks, and is repeated.
pub fn split(stream: &[u8], limits: &RequestLimits, cuts: &[usize], batch_max: usize) -> Outcome {
    let mut connection = Connection::new(limits, batch_max);
    let mut cuts = cuts.iter().cycle();
    let mut rest = stream;
    while !rest.is_empty() {
        let (chunk, later) = rest.split_at((*cuts.next().unwrap()).clamp(1, rest.len()));
        connection.receive(chunk);
        rest = later;
    }
    connection.outcome
}
