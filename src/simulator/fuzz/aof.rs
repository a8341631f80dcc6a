//! Starts a complete node from an AOF manifest, a base file and an incremental file. If the node
//! rejects them, it must leave all files unchanged. Otherwise it may at most truncate a corrupt
//! tail, and it must be able to start again from the result.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use base::resp::write_command;
use persistence::aof::check::{self, Console};
use persistence::aof::checksum::Checksum;
use persistence::aof::commands::{CommandReader, ReadError};
use persistence::aof::manifest::Manifest;
use server::Node;

use super::bench::{CONFIG, table, with_bounded_memory};
use super::requests::{is_any, is_for_data, takes_a_size};
use super::{Seeds, file, parts, traffic};

/// Separates the three files in the input.
const SEPARATOR: &[u8] = b"====";
/// A placeholder at the end of the input, which is replaced by the correct checksum.
const SEAL: &[u8] = b"#SUM";
const MANIFEST: &[u8] = b"file b seq 1 type b\nfile i seq 1 type i\n";

pub fn aof(input: &[u8]) -> bool {
    let [manifest, base, increment] = parts(input, SEPARATOR);
    if let Ok(parsed) = Manifest::parse(manifest)
        && let Ok(again) = Manifest::parse(&parsed.to_text())
    {
        assert_eq!(again, parsed);
    }

    let valid_length = with_bounded_memory(input, || usable_length(increment, 1));
    assert_eq!(usable_length(increment, 16), valid_length);

    if !is_harmless(input) {
        return false;
    }

    let dir = tempfile::tempdir().unwrap();
    let aof_dir = dir.path().join("appendonlydir");
    let increment = sealed(base, increment);
    let files = [("appendonly.aof.manifest", manifest), ("b", base), ("i", &increment)];
    fs::create_dir(&aof_dir).unwrap();
    for (name, bytes) in &files {
        fs::write(aof_dir.join(name), bytes).unwrap();
    }

    let read = |name: &str| fs::read(aof_dir.join(name)).unwrap();
    let path = aof_dir.join(files[0].0).into_os_string().into_encoded_bytes();
    let console = Console { answers: io::empty(), out: io::sink(), now_ms: 0 };
    let is_valid = check::run(&[Vec::new(), path], console);

    if let Err(error) = start(dir.path()) {
        assert!(files.iter().all(|(name, bytes)| read(name) == *bytes), "{error}");
        return false;
    }

    if manifest == MANIFEST {
        let kept = if is_valid { &increment } else { &increment[..valid_length] };
        assert!(read("b") == base && read("i").starts_with(kept));
    }
    start(dir.path()).expect("a second start");
    true
}

fn usable_length(file: &[u8], batch_max: usize) -> usize {
    let mut reader = CommandReader::new(file, 0);
    loop {
        match reader.next_commands(batch_max) {
            Ok(commands) if commands.is_end() => return file.len(),
            Ok(_) => {}
            Err(ReadError::Io(error)) => panic!("{error}"),
            Err(ReadError::Format { at, .. }) => {
                assert!((reader.valid_up_to()..=file.len() as u64).contains(&at));
                return reader.valid_up_to() as usize;
            }
        }
    }
}

/// Whether the input is safe to load. A node executes any command in its own AOF, even REPLICAOF or
/// DEBUG SEGFAULT.
fn is_harmless(input: &[u8]) -> bool {
    let lines = Vec::from_iter(input.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii_end));
    lines.windows(3).filter(|window| window[0].contains(&b'*')).map(|window| window[2]).all(
        |name| {
            table().by_name(name).is_none()
                || is_any(name, &["select", "multi", "exec", "ping", "function"])
                || is_for_data(name) && !takes_a_size(name)
        },
    )
}

fn sealed(base: &[u8], increment: &[u8]) -> Vec<u8> {
    let Some(increment) = increment.strip_suffix(SEAL) else { return increment.to_vec() };
    let mut checksum = Checksum::default();
    checksum.update(base);
    checksum.begin_part();
    checksum.update(increment);
    [increment, checksum.seal().as_bytes()].concat()
}

fn start(dir: &Path) -> io::Result<()> {
    let mut config = CONFIG.clone().port(0).dir(dir).unwrap();
    config.appendonly = true;
    config.rdbchecksum = false;

    let mut node = Node::create(config, |_| Ok(None)).unwrap();
    node.start()?;
    while node.core.is_loading() {
        node.turn(Duration::ZERO)?;
    }
    Ok(())
}

pub fn seeds() -> Seeds {
    let encode = |lines: &str| {
        let mut bytes = Vec::new();
        for line in lines.split('|') {
            write_command(
                &mut bytes,
                Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter(),
            );
        }
        bytes
    };
    let empty = b"REDIS0011\xff\0\0\0\0\0\0\0\0";
    let log = encode("SELECT 1|MULTI|INCR a|EXEC");

    let annotations = format!("#TS:1\r\n#REPL:{:040}:9223372036854775000\r\n", 1);
    let mut seeds = vec![
        [MANIFEST, empty, &[annotations.as_bytes(), &log, SEAL].concat()].join(SEPARATOR),
        [MANIFEST, &log, &log[..log.len() - 3]].join(SEPARATOR),
        [MANIFEST, &[&empty[..], &log].concat(), &[&log[..], &[0; 9]].concat()].join(SEPARATOR),
        [&b"#\nfile \"b\" seq 1 type h\nfile i seq 2 type i a b\n"[..], &log, &log].join(SEPARATOR),
    ];

    for server in ["redis-8.8", "valkey-9.1", "arrays", "unsupported"] {
        let part = |name| file(&format!("moving/{server}/appendonlydir/appendonly.aof.2.{name}"));
        seeds.push([MANIFEST, &part("base.rdb"), &part("incr.aof")].join(SEPARATOR));
    }

    let made =
        traffic::MAKERS.iter().map(|commands| [MANIFEST, empty, &encode(commands)].join(SEPARATOR));
    seeds.extend(made.filter(|seed| is_harmless(seed)));
    seeds
}
