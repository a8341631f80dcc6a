//! Measures the request parser, and the parsing and writing of numbers. The times of the parser
//! are for one request.

use std::hint::black_box;

use base::limits::PIPELINE_BATCH;
use base::long_double::LongDouble;
use base::numbers::{parse_f64, parse_i64, write_double};
use base::resp::{Parser, RequestBatch, RequestLimits, RequestSender};
use bench::{Options, Result, Subcommand};

use crate::timing::Timer;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "resp",
    about: "The parser of requests, and numbers as text.",
    options: &[],
    run,
};

const CLIENT: RequestLimits =
    RequestLimits { bulk_bytes_max: 512 << 20, authenticated: true, sender: RequestSender::Client };

/// Parses all requests of `input`. The last request must be complete. Returns the total length of
/// the first argument of each request.
fn parse_all(parser: &mut Parser, batch: &mut RequestBatch, input: &[u8]) -> usize {
    let (mut consumed, mut bytes) = (0, 0);
    while consumed < input.len() {
        let rest = &input[consumed..];
        let Ok(progress) = parser.parse(rest, &CLIENT, batch, PIPELINE_BATCH) else { break };
        bytes += (0..batch.len()).map(|index| batch.args(index, rest).at(1).len()).sum::<usize>();
        consumed += progress.consumed;
    }
    bytes
}

fn parse(timer: &Timer) {
    let get = |n: u32| format!("*2\r\n$3\r\nGET\r\n$16\r\nkey:{n:012}\r\n");
    let value = "v".repeat(64);
    let set = |n: u32| format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:{n:012}\r\n$64\r\n{value}\r\n");
    let inline = |n: u32| format!("SET key:{n:012} value\r\n");
    let quoted = |n: u32| format!("SET \"key:{n:012}\" 'value'\r\n");
    let pipeline = |request: &dyn Fn(u32) -> String| (0..128).map(request).collect::<String>();
    let big = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048576\r\n{}\r\n", "v".repeat(1 << 20));
    let inputs = [
        ("get, pipeline of 128", pipeline(&get), 128),
        ("set of 64 bytes, pipeline of 128", pipeline(&set), 128),
        ("set of 1 MiB", big, 1),
        ("inline, pipeline of 128", pipeline(&inline), 128),
        ("inline with quotes, pipeline of 128", pipeline(&quoted), 128),
    ];
    let (mut parser, mut batch) = (Parser::default(), RequestBatch::default());
    for (name, input, requests) in &inputs {
        let input = input.as_bytes();
        timer.measure(name, *requests, || parse_all(&mut parser, &mut batch, black_box(input)));
    }
    // The parser runs after each of 64 reads, as if a big argument arrives in parts of 16 KiB.
    let (name, input, _) = &inputs[2];
    timer.measure(&format!("{name} in 64 reads"), 1, || {
        let input = black_box(input.as_bytes());
        for read in 1..=64 {
            let arrived = &input[..input.len() * read / 64];
            let _ = black_box(parser.parse(arrived, &CLIENT, &mut batch, PIPELINE_BATCH));
        }
    });
}

fn numbers(timer: &Timer) {
    timer.measure("parse_i64", 1, || parse_i64(black_box(b"1234567890")));
    timer.measure("parse_f64", 1, || parse_f64(black_box(b"13.361389338970184")));
    let mut out = Vec::with_capacity(64);
    for (name, value) in [("integer", 12345.0), ("fraction", 13.361389338970184)] {
        timer.measure(&format!("write_double, {name}"), 1, || {
            out.clear();
            write_double(&mut out, black_box(value));
        });
    }
    timer.measure("long double sum", 1, || {
        let value = LongDouble::parse(black_box(b"10.5"))?;
        Some(value.checked_add(LongDouble::parse(black_box(b"0.1"))?)?.to_human())
    });
}

fn run(options: &Options) -> Result {
    parse(&Timer::new("request", options));
    numbers(&Timer::new("number", options));
    Ok(())
}
