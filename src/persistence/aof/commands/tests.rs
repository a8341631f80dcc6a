//! Tests files of commands. A complete file gives all commands, in whatever pieces it is read. A
//! file that is cut off or overwritten is usable up to the last complete command.

use proptest::prelude::*;

use super::*;

fn encode(args: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// A file that returns at most a few bytes per read.
struct Drops<'a>(&'a [u8], usize);

impl Read for Drops<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = self.1.min(into.len());
        self.0.read(&mut into[..length])
    }
}

/// All commands before the first problem, the problem with its position, and the usable length.
type Outcome = (Vec<Vec<Vec<u8>>>, Option<(AofFormatError, u64)>, u64);

fn read(bytes: &[u8], step: usize) -> Outcome {
    read_in_batches(bytes, step, 1)
}

fn read_in_batches(bytes: &[u8], step: usize, size: usize) -> Outcome {
    let mut reader = CommandReader::new(Drops(bytes, step), 0);
    let mut commands = Vec::new();
    let problem = loop {
        match reader.next_commands(size) {
            Ok(batch) if batch.is_end() => break None,
            Ok(batch) => commands
                .extend(batch.iter().map(|args| args.iter_from(0).map(<[u8]>::to_vec).collect())),
            Err(ReadError::Format { problem, at, .. }) => break Some((problem, at)),
            Err(ReadError::Io(error)) => panic!("{error}"),
        }
    };
    (commands, problem, reader.valid_up_to())
}

fn problem(bytes: &[u8]) -> (AofFormatError, u64) {
    read(bytes, 100).1.expect("a problem")
}

#[test]
fn errors_have_their_position() {
    let set = encode(&[b"set".to_vec(), b"a".to_vec(), b"b".to_vec()]);
    let after = |tail: &[u8]| {
        let (commands, found, whole) = read(&[&set, tail].concat(), 7);
        assert_eq!((commands.len(), whole), (1, set.len() as u64));
        found.map(|(problem, at)| (problem, at - set.len() as u64))
    };
    assert_eq!(after(b""), None);
    assert_eq!(after(b"!!!"), Some((AofFormatError::Start, 0)));
    assert_eq!(after(&[0; 4096]), Some((AofFormatError::Start, 0)));
    assert_eq!(after(b"*"), Some((AofFormatError::ShortLine(0), 0)));
    assert_eq!(after(b"*1\r"), Some((AofFormatError::ShortLine(b'\r'), 0)));
    assert_eq!(after(b"*1\r\n"), Some((AofFormatError::End, 4)));
    assert_eq!(after(b"*1\r\n$4\r\npi"), Some((short(6, 2), 8)));
    assert_eq!(after(b"*1\r\n$4\r\nping\0\0"), Some((AofFormatError::LineEnd([0, 0]), 8)));
    assert_eq!(after(b"*1\r\n:4\r\nping\r\n"), Some((AofFormatError::Argument(b':'), 4)));
    assert_eq!(after(b"*x\r\n"), Some((AofFormatError::LineEnd([b'x', b'\r']), 0)));
    assert_eq!(after(b"*0\r\n"), Some((AofFormatError::Count(0), 0)));
    assert_eq!(after(b"*1\r\n$-1\r\n"), Some((AofFormatError::Length(-1), 4)));
    assert_eq!(after(b"#TS:17"), Some((AofFormatError::ShortLine(0), 0)));
    assert_eq!(after(&[b'#'; 2000]), Some((AofFormatError::LongAnnotation, 0)));
}

fn short(expected: u64, found: u64) -> AofFormatError {
    AofFormatError::ShortArgument { expected, found }
}

#[test]
fn errors_have_their_first_wrong_byte() {
    let wrong = |bytes: &[u8]| match CommandReader::new(bytes, 0).next_entry() {
        Err(ReadError::Format { wrong, .. }) => wrong,
        other => panic!("{other:?}"),
    };
    assert_eq!(wrong(b"\0"), 0);
    assert_eq!(wrong(b"*1\0\0"), 2);
    assert_eq!(wrong(b"*1\r\0"), 3);
    assert_eq!(wrong(b"*1\r\n\0\0"), 4);
    assert_eq!(wrong(b"*1\r\n$4\0\0"), 6);
    assert_eq!(wrong(b"*1\r\n$4\r\nping\0\0"), 12);
    assert_eq!(wrong(b"*1\r\n$4\r\nping\r\0"), 13);
    assert_eq!(wrong(b"#TS:1\0\0\r\n"), 5);
}

#[test]
fn a_power_loss_differs_from_damage_in_the_middle() {
    let ping = encode(&[b"PING".to_vec()]);
    let continues = |tail: &[u8]| {
        let bytes = [&ping, tail].concat();
        let mut reader = CommandReader::new(Drops(&bytes, 100_000), 0);
        while let Ok(Some(_)) = reader.next_entry() {}
        assert_eq!(reader.valid_up_to(), ping.len() as u64);
        reader.has_later_command().expect("bytes")
    };
    assert!(!continues(&[0; 1_000_000]));
    assert!(!continues(b"*1\r\n$4\r\nPI\0\0\0\0*9\r\n"));
    assert!(continues(&[b"!!!", &*ping].concat()));
    assert!(continues(&[&[0; CHUNK_BYTES - 20], &*ping].concat()));
    assert!(continues(&[&[0; 3 * CHUNK_BYTES], &*ping].concat()));
}

#[test]
fn incomplete_transactions_are_not_usable() {
    let [multi, incr, exec] = ["MULTI", "INCR", "exec"].map(|name| encode(&[name.into()]));
    let whole = [&*multi, &incr, &exec, b"#TS:1\r\n"].concat();
    assert_eq!(read(&whole, 9).1, None);
    assert_eq!(read(&whole, 9).2, whole.len() as u64);
    let open = [&*incr, &multi, &incr].concat();
    let (commands, found, usable) = read(&open, 9);
    assert_eq!((commands.len(), usable), (3, incr.len() as u64));
    assert_eq!(found, Some((AofFormatError::OpenTransaction, open.len() as u64)));
    assert_eq!(problem(&[&*multi, &multi].concat()).0, AofFormatError::NestedMulti);
    assert_eq!(problem(&exec).0, AofFormatError::LoneExec);
}

#[test]
fn announced_lengths_take_no_memory() {
    for bytes in [&b"*1\r\n$4000000000\r\nab"[..], b"*2000000000\r\n$1\r\na\r\n"] {
        let mut reader = CommandReader::new(bytes, 0);
        assert!(reader.next_entry().is_err());
        assert!(reader.buffer.capacity() <= 2 * CHUNK_BYTES);
        assert!(reader.spans.capacity() <= 8);
    }
}

#[test]
fn a_long_argument_leaves_no_big_buffer() {
    let long = encode(&[b"SET".to_vec(), vec![b'x'; 3_000_000]]);
    let bytes = [&*long, &encode(&[b"PING".to_vec()])].concat();
    let mut reader = CommandReader::new(&*bytes, 0);
    assert!(matches!(reader.next_entry(), Ok(Some(AofEntry::Command))));
    assert!(reader.buffer.capacity() < 2 * long.len() + CHUNK_BYTES);
    assert!(matches!(reader.next_entry(), Ok(Some(_))));
    assert!(matches!(reader.next_entry(), Ok(None)));
    assert!(reader.buffer.capacity() <= CHUNK_BYTES);
}

fn some_commands() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
    let arg = prop::collection::vec(any::<u8>(), 0..30);
    prop::collection::vec(prop::collection::vec(arg, 1..5), 1..8)
}

proptest! {
    #[test]
    fn a_cut_file_is_usable_up_to_its_last_command(
        commands in some_commands(),
        step in 1usize..50,
        cut in any::<prop::sample::Index>(),
        zeros in 0usize..50,
    ) {
        let mut bytes = Vec::new();
        let mut ends = vec![0];
        for command in &commands {
            bytes.extend(encode(command));
            ends.push(bytes.len());
        }
        prop_assert_eq!(read(&bytes, step), (commands.clone(), None, bytes.len() as u64));
        prop_assert_eq!(read_in_batches(&bytes, step, 3), read(&bytes, step));
        let cut = cut.index(bytes.len());
        let whole = ends.iter().rposition(|&end| end <= cut).expect("0 is an end");
        bytes.truncate(cut);
        bytes.resize(cut + zeros, 0);
        let (read, found, usable) = read(&bytes, step);
        prop_assert_eq!(&read[..], &commands[..whole]);
        prop_assert_eq!(usable, ends[whole] as u64);
        prop_assert_eq!(found.is_none(), cut == ends[whole] && zeros == 0);
    }
}
