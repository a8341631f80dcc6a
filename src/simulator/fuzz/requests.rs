//! Client input: the RESP protocol and the arguments of data commands.

use base::limits::{BIG_ARG_BYTES, INLINE_BYTES_MAX};
use base::numbers::parse_i64;
use base::resp::reference::{CLIENT, PRIMARY, UNAUTHENTICATED, reference, split, whole};
use base::text::split_args;
use engine::dispatch::command::Flags;

use super::bench::{Bench, table};
use super::{Seeds, text, traffic};

/// However a stream is split into reads, the parser must agree with a simple reference parser. The
/// first bytes of the input select the limits and the split points.
pub fn requests(input: &[u8]) -> bool {
    let Some((choices, stream)) = input.split_first_chunk() else { return false };
    let [sender, batch_max, first, second, padding] = choices.map(usize::from);
    let mut stream = stream.to_vec();
    let mut cuts = vec![first, second];

    // Expand `~` to a long string, so that a short input can reach the line and argument size
    // limits.
    if let Some(&length) = [BIG_ARG_BYTES, INLINE_BYTES_MAX].get(padding)
        && let Some(at) = memchr::memchr(b'~', &stream)
    {
        stream = [&stream[..at], &vec![b'1'; length], &stream[at + 1..]].concat();
        cuts.push(length / 2);
    }

    let limits = &[CLIENT, UNAUTHENTICATED, PRIMARY][sender % 3];
    let expected = reference(&stream, limits);
    assert_eq!(whole(&stream, limits), expected);
    assert_eq!(split(&stream, limits, &cuts, 1 + batch_max % 20), expected);
    expected.error.is_none()
}

pub fn request_seeds() -> Seeds {
    vec![
        b"\0\x02\x01\x07\x09*2\r\n$3\r\nGET\r\n$10\r\n0123456789\r\n*0\r\n*-1\r\n".into(),
        b"\x01\0\x01\x01\x09SET \"a\\x41\\n\" 'b\\'c'\r\n\nPING\n".into(),
        b"\x02\x0f\x05\x03\x09\n*1\r\n$4\r\nPING\r\n".into(),
        b"\0\x0f\x05\x03\x01~\n".into(),
        format!("\0\x0f\x05\x03\0*2\r\n${BIG_ARG_BYTES}\r\n~\r\n$1\r\na\r\nPING\n").into(),
    ]
}

/// Whether a command only affects the keyspace. Others could exit the process or open connections.
pub fn is_for_data(name: &[u8]) -> bool {
    let flags = table().by_name(name).map_or(Flags::empty(), |entry| entry.command.flags);
    flags.intersects(Flags::READONLY | Flags::WRITE)
        && !flags.intersects(Flags::ADMIN | Flags::RUNS_SCRIPT)
        && !is_any(name, &["migrate", "lolwut"])
}

/// Whether a numeric argument legitimately determines how much memory the command allocates.
pub fn takes_a_size(name: &[u8]) -> bool {
    is_any(name, &["setrange", "setbit", "bitfield", "srandmember", "hrandfield", "zrandmember"])
        || is_any(name, &["argetrange"])
        || is_any(name, &["bf.reserve", "bf.insert", "bf.loadchunk", "vadd", "vrandmember"])
        || is_any(name, &["cf.reserve", "cf.insert", "cf.insertnx", "cf.loadchunk"])
        || is_any(name, &["cms.initbydim", "cms.initbyprob", "topk.reserve"])
}

pub fn is_any(name: &[u8], names: &[&str]) -> bool {
    names.iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
}

/// Each line is a command. Afterwards, each key must survive DUMP and RESTORE.
pub fn commands(input: &[u8]) -> bool {
    let Some((limits, lines)) = input.split_first() else { return false };
    let mut bench = Bench::new();
    let mut is_accepted = false;
    if limits % 2 == 1 {
        bench.lower_limits();
    }

    for words in lines.split(|&byte| byte == b'\n').take(20).filter_map(split_args) {
        let words = Vec::from_iter(words.iter().map(|word| expand(word)));
        let is_large = |word: &&[u8]| {
            parse_i64(word.strip_prefix(b"#").unwrap_or(word))
                .is_some_and(|number| number.unsigned_abs() > 500)
        };
        if let [name, args @ ..] = &words[..]
            && is_for_data(name)
            && !(takes_a_size(name) && args.iter().any(is_large))
        {
            let reply = bench.run_in_transaction(&words);
            is_accepted |=
                matches!(reply.strip_prefix(b"*1\r\n"), Some([kind, ..]) if *kind != b'-');
        }
    }

    bench.check_all_keys();
    is_accepted
}

/// Expands a single non-ASCII byte to an edge-case number that the fuzzer is unlikely to find
/// itself.
fn expand(word: &[u8]) -> &[u8] {
    const EDGES: [&str; 8] = [
        "9223372036854775807",
        "-9223372036854775808",
        "-9223372036854775807",
        "18446744073709551615-18446744073709551615",
        "4294967296",
        "1.7e308",
        "inf",
        "-inf",
    ];
    match *word {
        [byte @ 0x80..=0xff] => EDGES[usize::from(byte) % EDGES.len()].as_bytes(),
        _ => word,
    }
}

pub fn command_seeds() -> Seeds {
    let mut seeds = Vec::new();
    for table in ["propagated-7.2.tsv", "keyspace-events-7.2.tsv"].map(text) {
        let lines = Vec::from_iter(table.lines().filter_map(|line| line.split('\t').next()));
        seeds.extend(lines.chunks(8).map(|lines| format!("0{}", lines.join("\n"))));
    }

    for maker in traffic::MAKERS {
        let mut bench = Bench::new();
        for line in maker.split('|') {
            bench.line(line);
        }
        let traffic = traffic::of(&bench.line("TYPE k")).expect(maker);
        for lines in traffic.reads.chunks(6).chain(traffic.edits.chunks(6)) {
            seeds.push(format!("1{}\n{}", maker.replace('|', "\n"), lines.join("\n")));
        }
    }
    seeds.into_iter().map(Vec::from).collect()
}
