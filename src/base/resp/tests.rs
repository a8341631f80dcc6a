//! Compares the request parser with the reference parser, on streams that arrive in random pieces.
//! Also checks the text of every protocol error.

use proptest::prelude::*;

use crate::limits::{BIG_ARG_BYTES, BIG_ARG_RESERVE_BYTES, INLINE_BYTES_MAX, PIPELINE_BATCH};
use crate::resp::command::write_command;
use crate::resp::reference::{CLIENT, Outcome, PRIMARY, UNAUTHENTICATED, reference, split, whole};
use crate::resp::request::{ParseProgress, Parser, ProtocolError, RequestBatch, RequestLimits};

fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::new();
    write_command(&mut out, args.iter().map(AsRef::as_ref));
    out
}

fn error_of(stream: &[u8], limits: &RequestLimits) -> String {
    let outcome = whole(stream, limits);
    assert_eq!(outcome, split(stream, limits, &[1, 7, 4096], 3));
    assert_eq!(outcome, reference(stream, limits));
    outcome.error.unwrap_or_default()
}

#[test]
fn a_pipeline_of_multibulk_and_inline_requests() {
    let stream = [
        &encode(&["SET", "key", "a\r\nb"])[..],
        b"PING\r\n\r\n\n  \r\nGET \"a b\" 'c'\n*0\r\n*-1\r\n*-7\r\n",
        &encode(&["", "x".repeat(100).as_str(), "y".repeat(1000).as_str()]),
        b"\"\"\r\n",
    ]
    .concat();
    let outcome = whole(&stream, &CLIENT);
    assert_eq!(outcome, reference(&stream, &CLIENT));
    assert_eq!(outcome.consumed, stream.len());
    assert_eq!(outcome.requests[0], [b"SET".to_vec(), b"key".to_vec(), b"a\r\nb".to_vec()]);
    assert_eq!(outcome.requests[2], [b"GET".to_vec(), b"a b".to_vec(), b"c".to_vec()]);
    assert_eq!(outcome.requests[4], [Vec::<u8>::new()]);
    for chunk in 1..stream.len() {
        assert_eq!(split(&stream, &CLIENT, &[chunk], 1 + chunk % 5), outcome);
    }
}

#[test]
fn every_protocol_error_has_the_text_of_redis() {
    let long = vec![b'1'; INLINE_BYTES_MAX + 1];
    let cases: [(&[u8], &str); 13] = [
        (&long, "too big inline request"),
        (b"get \"a\r\n", "unbalanced quotes in request"),
        (&[b"*", &long[..]].concat(), "too big mbulk count string"),
        (b"*abc\r\n", "invalid multibulk length"),
        (b"*\r\n", "invalid multibulk length"),
        (b"*+1\r\n", "invalid multibulk length"),
        (b"*2147483648\r\n", "invalid multibulk length"),
        (&[b"*1\r\n$", &long[..]].concat(), "too big bulk count string"),
        (b"*1\r\nGET\r\n", "expected '$', got 'G'"),
        (b"*1\r\n\r\r\n", "expected '$', got ' '"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$536870913\r\n", "invalid bulk length"),
        (b"*1\r\n$03\r\n", "invalid bulk length"),
    ];
    for (stream, words) in cases {
        assert_eq!(error_of(stream, &CLIENT), format!("ERR Protocol error: {words}"));
    }
    let unlimited = RequestLimits { bulk_bytes_max: i64::MAX, ..CLIENT };
    for beyond_32_bits in [&b"*1\r\n$4294967296\r\n"[..], b"*1\r\n$9223372036854775807\r\n"] {
        let error = error_of(beyond_32_bits, &unlimited);
        assert_eq!(error, "ERR Protocol error: invalid bulk length");
    }
    let line = ProtocolError::ExpectedDollar(0xff).line();
    assert_eq!(line, b"ERR Protocol error: expected '$', got '\xff'");
}

#[test]
fn a_request_ends_within_32_bits() {
    let unlimited = RequestLimits { bulk_bytes_max: i64::MAX, ..CLIENT };
    let header = |len: u64| format!("*1\r\n${len}\r\n").into_bytes();
    let behind_header = 4 + 13;
    let longest = u64::from(u32::MAX) - 2 - behind_header;
    assert_eq!(whole(&header(longest), &unlimited).error, None);
    assert!(whole(&header(longest + 1), &unlimited).error.is_some());
    // The limit is for the length of a line, not for its position in the buffer.
    let behind = [encode(&["PING"]), header(longest)].concat();
    assert_eq!(whole(&behind, &unlimited).error, None);
}

#[test]
fn unauthenticated_clients_have_low_limits() {
    let error = error_of(b"*11\r\n", &UNAUTHENTICATED);
    assert_eq!(error, "ERR Protocol error: unauthenticated multibulk length");
    assert_eq!(error_of(b"*10\r\n", &UNAUTHENTICATED), "");
    let error = error_of(b"*1\r\n$16385\r\n", &UNAUTHENTICATED);
    assert_eq!(error, "ERR Protocol error: unauthenticated bulk length");
    assert_eq!(error_of(b"*1\r\n$16384\r\n", &UNAUTHENTICATED), "");
}

#[test]
fn authentication_raises_the_limits_of_the_next_request() {
    let stream = [encode(&["AUTH", "secret"]), encode(&["x"; 20])].concat();
    let (mut parser, mut batch) = (Parser::default(), RequestBatch::default());
    let progress = parser.parse(&stream, &UNAUTHENTICATED, &mut batch, PIPELINE_BATCH).unwrap();
    assert_eq!((batch.len(), progress.starved), (1, false));
    let rest = &stream[progress.consumed..];
    let progress = parser.parse(rest, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap();
    assert_eq!((batch.args(0, rest).len(), progress.consumed), (20, rest.len()));
}

#[test]
fn the_primary_may_send_any_length_but_no_inline_requests() {
    let stream = [b"\n\r\n".to_vec(), encode(&["SET", "k", &"v".repeat(100)])].concat();
    let outcome = whole(&stream, &PRIMARY);
    assert_eq!((outcome.requests.len(), outcome.error), (1, None));
    let error = error_of(b"PING\r\n", &PRIMARY);
    assert_eq!(error, "ERR Protocol error: inline request from the primary");
    let (mut parser, mut batch) = (Parser::default(), RequestBatch::default());
    let progress = parser.parse(b"\n", &PRIMARY, &mut batch, 1).unwrap();
    assert_eq!(progress, ParseProgress { consumed: 1, starved: true, empty_line: true });
}

#[test]
fn requests_before_an_error_are_returned() {
    let stream = [encode(&["GET", "a"]), b"PING\r\n*1\r\n!1\r\n".to_vec()].concat();
    let outcome = whole(&stream, &CLIENT);
    assert_eq!(outcome.requests.len(), 2);
    assert_eq!(outcome.error.unwrap(), "ERR Protocol error: expected '$', got '!'");
}

#[test]
fn lines_end_at_the_limit() {
    let mut stream = vec![b'a'; INLINE_BYTES_MAX];
    assert_eq!(whole(&stream, &CLIENT), Outcome::default());
    stream.push(b'\n');
    assert_eq!(whole(&stream, &CLIENT).requests.len(), 1);
    stream.insert(0, b'a');
    assert_eq!(error_of(&stream, &CLIENT), "ERR Protocol error: too big inline request");
    let zero = [b"GET \0\r\n".to_vec(), vec![b'\n'; INLINE_BYTES_MAX]].concat();
    assert_eq!(error_of(&zero, &CLIENT), "ERR Protocol error: too big inline request");
}

#[test]
fn the_rest_of_a_batch_can_be_parsed_again() {
    let requests: Vec<_> = (0..5).map(|i| encode(&["GET", &i.to_string()])).collect();
    let stream = [requests.concat(), b"*2\r\n$3\r\nGE".to_vec()].concat();
    let (mut parser, mut batch) = (Parser::default(), RequestBatch::default());
    parser.parse(&stream, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap();
    let rest = &stream[batch.end(1)..];
    parser.reset();
    parser.parse(rest, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap();
    assert_eq!(batch.len(), 3);
    assert_eq!(batch.args(0, rest).at(1), b"2");
}

#[test]
fn long_arguments_have_their_own_buffers() {
    let (long, longer) = (vec![b'l'; BIG_ARG_BYTES], vec![b'm'; 3 * BIG_ARG_RESERVE_BYTES]);
    let mset = encode(&[&b"MSET"[..], b"a", &long[..], b"b", b"short", b"c", &longer[..]]);
    let stream = [&mset[..], b"PING\r\n"].concat();
    let outcome = whole(&stream, &CLIENT);
    assert_eq!((outcome.requests.len(), outcome.consumed), (2, stream.len()));
    for chunk in [1000, 16 * 1024, BIG_ARG_BYTES + 17, 1 << 20] {
        assert_eq!(split(&stream, &CLIENT, &[chunk], PIPELINE_BATCH), outcome);
    }
}

#[test]
fn a_postponed_request_keeps_its_long_arguments() {
    let value = vec![b'v'; 2 * BIG_ARG_BYTES];
    let set = encode(&[&b"SET"[..], b"k", &value[..]]);
    let (mut parser, mut batch) = (Parser::default(), RequestBatch::default());
    let mut input = set[..100].to_vec();
    assert!(parser.parse(&input, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap().starved);
    parser.detach(&mut input);
    let header = input.len();
    let (argument, missing) = parser.filling().expect("a long argument");
    argument.extend_from_slice(&set[100..][..missing]);
    input.extend_from_slice(b"\r\n*1\r\n$4\r\nPING\r\n");
    for _ in 0..3 {
        let progress = parser.parse(&input, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap();
        assert_eq!((batch.len(), progress.consumed), (1, header + 2));
        assert_eq!(batch.args(0, &input).at(2), value);
        assert_eq!(batch.args(0, &input).to_owned().args().at(2), value);
        parser.reset();
        parser.take_back(&mut batch);
        assert!(batch.is_empty() && parser.detached().0 == value.len());
    }
    parser.parse(&input, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap();
    let rest = &input[header + 2..];
    parser.parse(rest, &CLIENT, &mut batch, PIPELINE_BATCH).unwrap();
    assert_eq!((batch.args(0, rest).at(0), parser.detached()), (&b"PING"[..], (0, 0)));
}

/// Streams of multibulk and inline requests.
fn pipelines() -> impl Strategy<Value = Vec<u8>> {
    let arg = prop_oneof![
        8 => prop::collection::vec(any::<u8>(), 0..12),
        2 => "[a-z]{1,20}".prop_map(String::into_bytes),
        1 => (0usize..3000).prop_map(|len| vec![b'v'; len]),
    ];
    let request = prop_oneof![
        6 => prop::collection::vec(arg, 1..14).prop_map(|args| encode(&args)),
        2 => "[a-z \"'\\\\x0\t]{0,20}\r?\n".prop_map(String::into_bytes),
        1 => (-3i64..=0).prop_map(|count| format!("*{count}\r\n").into_bytes()),
    ];
    prop::collection::vec(request, 0..40).prop_map(|requests| requests.concat())
}

fn config() -> ProptestConfig {
    ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn any_split_gives_the_result_of_the_reference(
        stream in pipelines(),
        cuts in prop::collection::vec(1usize..200, 1..8),
        batch_max in 1usize..20,
        limits in prop::sample::select(&[CLIENT, UNAUTHENTICATED, PRIMARY][..]),
    ) {
        let expected = reference(&stream, &limits);
        prop_assert_eq!(&whole(&stream, &limits), &expected);
        prop_assert_eq!(&split(&stream, &limits, &cuts, batch_max), &expected);
    }

    #[test]
    fn byte_by_byte(stream in pipelines()) {
        let stream = &stream[..stream.len().min(600)];
        prop_assert_eq!(split(stream, &CLIENT, &[1], 16), reference(stream, &CLIENT));
    }
}
