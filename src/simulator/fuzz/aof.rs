//! A whole node starts from a manifest, a base and an increment. If it refuses them, it changes no
//! file. Otherwise, it has at most cut off a damaged end, and it starts again from what it leaves.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use base::resp::write_command;
use node::aof::check::{self, Console};
use node::aof::checksum::Checksum;
use node::aof::commands::{CommandReader, ReadError};
use node::aof::manifest::Manifest;
use server::Node;

use super::bench::{CONFIG, table, with_bounded_memory};
use super::requests::{is_any, is_for_data, takes_a_size};
use super::{Seeds, file, parts, traffic};

/// Stands between the files in the input.
const SEPARATOR: &[u8] = b"====";
/// At the end of the input, this becomes the right seal.
const SEAL: &[u8] = b"#SUM";
const MANIFEST: &[u8] = b"file b seq 1 type b\nfile i seq 1 type i\n";

pub fn aof(input: &[u8]) -> bool {
    let [manifest, base, increment] = parts(input, SEPARATOR);
    if let Ok(parsed) = Manifest::parse(manifest)
        && let Ok(again) = Manifest::parse(&parsed.to_text())
    {
        assert_eq!(again, parsed);
    }
    let whole = with_bounded_memory(input, || usable_length(increment, 1));
    assert_eq!(usable_length(increment, 16), whole);
    if !is_harmless(input) {
        return false;
    }
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("appendonlydir");
    let increment = sealed(base, increment);
    let files = [("appendonly.aof.manifest", manifest), ("b", base), ("i", &increment)];
    fs::create_dir(&folder).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(folder.join(name), bytes).unwrap());
    let read = |name: &str| fs::read(folder.join(name)).unwrap();
    let path = folder.join(files[0].0).into_os_string().into_encoded_bytes();
    let console = Console { answers: io::empty(), out: io::sink(), now_ms: 0 };
    let is_valid = check::run(&[Vec::new(), path], console);
    if let Err(error) = start(dir.path()) {
        assert!(files.iter().all(|(name, bytes)| read(name) == *bytes), "{error}");
        return false;
    }
    if manifest == MANIFEST {
        let kept = if is_valid { &increment } else { &increment[..whole] };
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
            Err(ReadError::Mistake { at, .. }) => {
                assert!((reader.whole_up_to()..=file.len() as u64).contains(&at));
                return reader.whole_up_to() as usize;
            }
        }
    }
}

/// A node obeys its own file, even if that says REPLICAOF or DEBUG SEGFAULT.
fn is_harmless(input: &[u8]) -> bool {
    let lines = Vec::from_iter(input.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii_end));
    lines.windows(3).filter(|it| it[0].contains(&b'*')).map(|it| it[2]).all(|name| {
        table().by_name(name).is_none()
            || is_any(name, &["select", "multi", "exec", "ping", "function"])
            || is_for_data(name) && !takes_a_size(name)
    })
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
    (config.appendonly, config.rdbchecksum) = (true, false);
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
    let (empty, log) = (b"REDIS0011\xff\0\0\0\0\0\0\0\0", encode("SELECT 1|MULTI|INCR a|EXEC"));
    let annotations = format!("#TS:1\r\n#REPL:{:040}:9223372036854775000\r\n", 1);
    let mut seeds = vec![
        [MANIFEST, empty, &[annotations.as_bytes(), &log, SEAL].concat()].join(SEPARATOR),
        [MANIFEST, &log, &log[..log.len() - 3]].join(SEPARATOR),
        [MANIFEST, &[&empty[..], &log].concat(), &[&log[..], &[0; 9]].concat()].join(SEPARATOR),
        [&b"#\nfile \"b\" seq 1 type h\nfile i seq 2 type i a b\n"[..], &log, &log].join(SEPARATOR),
    ];
    for server in ["redis-8.8", "valkey-9.1", "unsupported"] {
        let part = |name| file(&format!("moving/{server}/appendonlydir/appendonly.aof.2.{name}"));
        seeds.push([MANIFEST, &part("base.rdb"), &part("incr.aof")].join(SEPARATOR));
    }
    let made = traffic::MAKERS.iter().map(|it| [MANIFEST, empty, &encode(it)].join(SEPARATOR));
    seeds.extend(made.filter(|seed| is_harmless(seed)));
    seeds
}
