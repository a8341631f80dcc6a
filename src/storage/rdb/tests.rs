//! Tests of whole files: reading files of Redis, reading our own files, older versions, corruption.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::sync::mpsc::{Sender, channel};

use base::crc64;
use base::text::from_hex;
use proptest::prelude::*;

use super::reader::{FileChecksum, RdbError, RdbItem, RdbReader};
use super::version::VERSION_MAX;
use super::writer::{
    FileExtras, FileFormat, FileOptions, FilePart, FileWriter, PartCollector, PartSink,
};
use super::{CorruptData, RdbDialect, ReadLimits, opcode};
use crate::keyspace::policy::{EvictionOrder, EvictionPolicies, EvictionPolicy, EvictionScope};
use crate::keyspace::snapshot::{RecorderRoom, WalkProgress};
use crate::keyspace::{Keyspace, LfuSettings};
use crate::value::frozen::MemoryMeter;
use crate::value::{Hash, NewValue, Record, Set, Value, Zset, hash, set, zset};

/// The same keys in files of Redis 7.2.6 and 7.0. `PLAIN` has a function library. `LRU` was saved
/// with an LRU policy and has no checksum. `LFU` was saved with an LFU policy and has no
/// compression.
const PLAIN: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.2.rdb");
const LRU: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.2-lru.rdb");
const LFU: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.2-lfu.rdb");
const OLDER: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.0.rdb");

/// The size of a payload's footer.
const FOOTER_BYTES: usize = 10;

/// Reads lines with payloads of real servers. Returns the columns of each line, and the encoded
/// value with its type. The last column must be the payload in hex.
pub(super) fn vectors(lines: &'static str) -> impl Iterator<Item = (Vec<&'static str>, Vec<u8>)> {
    lines.lines().map(|line| {
        let columns: Vec<_> = line.split('\t').collect();
        let mut value = from_hex(columns[columns.len() - 1]);
        value.truncate(value.len() - FOOTER_BYTES);
        (columns, value)
    })
}

type Keys = BTreeMap<(u64, Vec<u8>), (Vec<u8>, Option<i64>)>;

/// The content of a file.
#[derive(Debug, Default)]
struct Contents {
    keys: Keys,
    facts: Vec<(Vec<u8>, Vec<u8>)>,
    functions: Vec<Vec<u8>>,
    hinted: Vec<u64>,
    empty: Vec<Vec<u8>>,
    idle: usize,
    frequencies: Vec<u8>,
    checksum: Option<FileChecksum>,
}

fn bytes_of(value: NewValue<'_>) -> Vec<u8> {
    let record = Record::new(b"", value, None);
    let mut digits = itoa::Buffer::new();
    record.value().string(&mut digits).expect("a string").to_vec()
}

fn read(file: impl Read, checks: bool) -> Result<Contents, RdbError> {
    let mut reader = RdbReader::new(file, checks, ReadLimits::DEFAULT)?;
    let mut contents = Contents::default();
    let mut db = 0;
    loop {
        match reader.next_item()? {
            RdbItem::Aux { name, value } => contents.facts.push((name.to_vec(), value.to_vec())),
            RdbItem::Function(library) => contents.functions.push(library.to_vec()),
            RdbItem::Database(number) => db = number,
            RdbItem::Hint { keys, .. } => contents.hinted.push(keys),
            RdbItem::EmptyKey(key) => contents.empty.push(key.to_vec()),
            RdbItem::ForeignIndexes(_)
            | RdbItem::ModuleAux { .. }
            | RdbItem::ModuleKeyData
            | RdbItem::HashTemplate
            | RdbItem::UnsupportedKey { .. } => {}
            RdbItem::Key(entry) => {
                contents.idle += usize::from(entry.idle_seconds.is_some());
                contents.frequencies.extend(entry.frequency);
                let held = (bytes_of(entry.value), entry.expire_at);
                contents.keys.insert((db, entry.key.to_vec()), held);
            }
            RdbItem::End(checksum) => {
                contents.checksum = Some(checksum);
                return Ok(contents);
            }
        }
    }
}

fn expected() -> Keys {
    let long = b"abcdefgh".repeat(200);
    let long_key = b"key".repeat(40);
    let rows: [(&[u8], &[u8]); 12] = [
        (b"plain", b"hello"),
        (b"int8", b"-5"),
        (b"int16", b"3000"),
        (b"int32", b"-2000000000"),
        (b"int64", b"9223372036854775807"),
        (b"long", &long),
        (b"empty", b""),
        (b"expiring", b"soon"),
        (b"binary", b"\x00\x01\xff\r\nbin"),
        (b"numberlike", b"0012"),
        (b"12345", b"integer key"),
        (&long_key, b"compressed key"),
    ];
    let in_first = rows.into_iter().map(|(key, value)| {
        let expire_at = (key == b"expiring").then_some(4_102_444_800_000);
        ((0, key.to_vec()), (value.to_vec(), expire_at))
    });
    let other = ((7, b"other-db".to_vec()), (b"in seven".to_vec(), None));
    in_first.chain([other]).collect()
}

#[test]
fn files_of_redis_are_read() {
    for file in [PLAIN, LRU, LFU, OLDER] {
        assert_eq!(read(file, true).expect("a whole file").keys, expected());
    }
    let plain = read(PLAIN, true).unwrap();
    assert_eq!(plain.checksum, Some(FileChecksum::Right));
    assert!(plain.functions[0].starts_with(b"#!lua name=lib\n"));
    assert_eq!(plain.facts[0], (b"redis-ver".to_vec(), b"7.2.6".to_vec()));
    assert_eq!(plain.facts[1], (b"redis-bits".to_vec(), b"64".to_vec()));
    let lru = read(LRU, true).unwrap();
    assert_eq!((lru.checksum, lru.idle), (Some(FileChecksum::Disabled), 13));
    let lfu = read(LFU, true).unwrap();
    assert_eq!((lfu.frequencies.len(), lfu.idle), (13, 0));
    assert!(lfu.frequencies.iter().any(|&frequency| frequency > 5));
}

fn options() -> FileOptions {
    FileOptions {
        form: FileFormat::Rdb { is_base: false, dialect: RdbDialect::Redis },
        own_version: "1.2.3",
        compress: true,
        checksum: true,
        redis_version: "7.2.6",
        created_s: 1_700_000_000,
        used_memory: 1_000_000,
        position: None,
        has_keys: true,
        shard_entries: Vec::new(),
        divisor: 1,
    }
}

fn keyspace(keys: &Keys) -> Keyspace {
    let mut keyspace = Keyspace::new(16, false);
    keyspace.set_now(1_000_000);
    for ((db, key), (value, expire_at)) in keys {
        let key = keyspace.key(key);
        keyspace.insert(*db as usize, &key, NewValue::from_bytes(value), *expire_at);
    }
    keyspace
}

impl PartSink for Sender<FilePart> {
    fn send(&mut self, part: FilePart) {
        Sender::send(self, part).expect("the receiver exists");
    }

    fn room(&self, _: usize) -> RecorderRoom {
        RecorderRoom::Free
    }

    fn meter(&self) -> MemoryMeter {
        MemoryMeter::default()
    }
}

fn write_to<W: io::Write>(
    mut file: W,
    keyspace: &mut Keyspace,
    options: &FileOptions,
    extras: FileExtras,
) -> io::Result<W> {
    let (sender, parts) = channel();
    let collector = PartCollector::begin(keyspace, options, extras, sender);
    keyspace.snapshotter().begin(Box::new(collector));
    while keyspace.snapshotter().step(1000) == WalkProgress::More {}
    let mut writer = FileWriter::new(&mut file, options);
    for part in parts {
        writer.write(part)?;
    }
    Ok(file)
}

fn evict_by(keyspace: &mut Keyspace, order: EvictionOrder) {
    let policy = EvictionPolicy::Evict(EvictionScope::AllKeys, order);
    keyspace.access.configure(EvictionPolicies::new(policy, []), LfuSettings::default());
}

fn written(keyspace: &mut Keyspace, options: &FileOptions) -> Vec<u8> {
    write_to(Vec::new(), keyspace, options, FileExtras::default()).expect("memory takes everything")
}

#[test]
fn our_files_are_like_those_of_redis() {
    let libraries = [b"#!lua name=x\nreturn 1".to_vec()];
    let extras = FileExtras { functions: libraries.to_vec(), ..FileExtras::default() };
    let mut keyspace = keyspace(&expected());
    let file = write_to(Vec::new(), &mut keyspace, &options(), extras).unwrap();
    let contents = read(&file[..], true).unwrap();
    assert_eq!(contents.keys, expected());
    assert_eq!(contents.functions, libraries);
    assert_eq!(contents.checksum, Some(FileChecksum::Right));
    let names = |contents: &Contents| -> Vec<Vec<u8>> {
        contents.facts.iter().map(|(name, _)| name.clone()).collect()
    };
    let own = vec![b"redis-rust-ver".to_vec()];
    assert_eq!(names(&contents), [names(&read(PLAIN, true).unwrap()), own].concat());
    // Everything before the first key is equal, except for the time and the used memory.
    assert_eq!(file[..48], PLAIN[..48]);
}

#[test]
fn one_key_byte_by_byte() {
    let keys = Keys::from([((3, b"k".to_vec()), (b"v".to_vec(), Some(0x0102)))]);
    let mut keyspace = keyspace(&keys);
    evict_by(&mut keyspace, EvictionOrder::Lfu);
    let key = keyspace.key(b"k");
    keyspace.set_expire_mode(crate::keyspace::ExpireMode::Ignore);
    keyspace.set_frequency(3, &key, 200);
    let no_checksum = FileOptions { checksum: false, ..options() };
    let file = written(&mut keyspace, &no_checksum);
    let tail =
        b"\xfe\x03\xfb\x01\x01\xfc\x02\x01\0\0\0\0\0\0\xf9\xc8\0\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    assert!(file.ends_with(tail), "{:x?}", &file[file.len() - tail.len()..]);
    evict_by(&mut keyspace, EvictionOrder::Lru);
    let idle = written(&mut keyspace, &options());
    assert_eq!(read(&idle[..], true).unwrap().idle, 1);
}

#[test]
fn frozen_tables_have_the_encodings_of_copied_tables() {
    let (mut fields, mut members, mut scores) = (Hash::new(), Set::new(), Zset::new());
    for n in 0..600 {
        let name = format!("{n}{}", "x".repeat(n % 3 * 20));
        fields.set(name.as_bytes(), &vec![b'v'; [3, 70_000][n / 599]], hash::HashLimits::DEFAULT);
        members.add(name.as_bytes(), set::SetLimits::DEFAULT);
        scores.set(name.as_bytes(), (n % 7) as f64 - 3.0, zset::ZsetLimits::DEFAULT);
    }
    let mut expiring = fields.clone();
    assert!(
        expiring.set_expiry(b"3", Some(5_000_000)) && expiring.set_expiry(b"6", Some(6_000_000))
    );
    let values =
        [Value::Hash(fields), Value::Hash(expiring), Value::Set(members), Value::Zset(scores)];
    let dialects = [RdbDialect::Redis, RdbDialect::Valkey, RdbDialect::OlderRedis];
    for (value, dialect) in values.iter().flat_map(|value| dialects.map(|it| (value, it))) {
        let mut keyspace = keyspace(&Keys::new());
        keyspace.insert(0, &keyspace.key(b"k"), NewValue::Owned(value.clone()), Some(7_000_000));
        let form = FileFormat::Rdb { is_base: false, dialect };
        evict_by(&mut keyspace, EvictionOrder::Lru);
        let [copied, frozen] = [1, 1000]
            .map(|divisor| written(&mut keyspace, &FileOptions { form, divisor, ..options() }));
        // Only a sorted set has a fixed order.
        assert!(
            copied.len() == frozen.len() && (copied == frozen) == matches!(value, Value::Zset(_))
        );
        let mut reader = RdbReader::new(&frozen[..], true, ReadLimits::DEFAULT).unwrap();
        loop {
            if let RdbItem::Key(entry) = reader.next_item().unwrap() {
                assert_eq!(entry.expire_at, Some(7_000_000));
                break assert!(matches!(entry.value, NewValue::Owned(found) if found == *value));
            }
        }
    }
}

#[test]
fn a_write_copies_no_value_of_medium_size() {
    let mut keyspace = keyspace(&Keys::new());
    let mut members = Set::new();
    for n in 0..200 {
        members.add(format!("m{n}").as_bytes(), set::SetLimits::DEFAULT);
    }
    let [small, medium] = [1000, 20_000].map(|len| Value::String(vec![1; len].into()));
    for (value, is_copied) in [(small, true), (medium, false), (Value::Set(members), false)] {
        let (key, (sender, _parts)) = (keyspace.key(b"k"), channel());
        keyspace.snapshotter().cancel();
        keyspace.insert(0, &key, NewValue::Owned(value), None);
        let collector = PartCollector::begin(&keyspace, &options(), FileExtras::default(), sender);
        keyspace.snapshotter().begin(Box::new(collector));
        assert_eq!(keyspace.write_needs_copy(0, &key), is_copied);
    }
}

#[test]
fn writes_to_a_lent_string_do_not_reach_the_file() {
    for len in [600_000, base::limits::SNAPSHOT_PACKED_BYTES_MAX + 10] {
        let keys = Keys::from([((0, b"k".to_vec()), (b"0123456".repeat(len / 7), Some(1 << 40)))]);
        for form in [options().form, FileFormat::Commands { stamp_s: None }] {
            let options = FileOptions { form, compress: false, ..options() };
            let (mut keyspace, (sender, parts)) = (keyspace(&keys), channel());
            let expected = written(&mut keyspace, &options);
            let collector =
                PartCollector::begin(&keyspace, &options, FileExtras::default(), sender);
            keyspace.snapshotter().begin(Box::new(collector));
            let text = keyspace.text_mut(0, &keyspace.key(b"k")).unwrap();
            for at in [0, len / 2, len - 20] {
                text.part_mut(at..at + 5000).fill(1);
            }
            while keyspace.snapshotter().step(1000) == WalkProgress::More {}
            let mut writer = FileWriter::new(Vec::new(), &options);
            for part in parts {
                writer.write(part).unwrap();
            }
            assert!(writer.into_inner() == expected);
            if matches!(form, FileFormat::Rdb { .. }) {
                assert!(read(&expected[..], true).unwrap().keys == keys);
            }
        }
    }
}

#[test]
fn an_empty_node_has_a_file_too() {
    let file = written(&mut Keyspace::new(16, false), &options());
    let contents = read(&file[..], true).unwrap();
    assert!(contents.keys.is_empty() && contents.checksum == Some(FileChecksum::Right));
}

#[test]
fn a_full_disk_is_an_error() {
    struct Full;
    impl io::Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(ErrorKind::StorageFull.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let full = write_to(Full, &mut keyspace(&expected()), &options(), FileExtras::default());
    assert_eq!(full.err().map(|error| error.kind()), Some(ErrorKind::StorageFull));
}

/// Creates a file with this version and body. Adds a checksum if the version has one.
fn file(version: u16, body: &[u8]) -> Vec<u8> {
    let mut file = format!("REDIS{version:04}").into_bytes();
    file.extend_from_slice(body);
    file.push(opcode::EOF);
    if version >= opcode::CHECKSUM_SINCE {
        file.extend_from_slice(&crc64::checksum(&file).to_le_bytes());
    }
    file
}

#[test]
fn older_versions() {
    let body = b"\xfe\x02\xfd\x10\x00\x00\x00\0\x01a\x01x\xfc\xff\0\0\0\0\0\0\0\0\x01b\xc0\x07";
    let keys = Keys::from([
        ((2, b"a".to_vec()), (b"x".to_vec(), Some(16_000))),
        ((2, b"b".to_vec()), (b"7".to_vec(), Some(255))),
    ]);
    for version in 1..=VERSION_MAX {
        let contents = read(&file(version, body)[..], true).unwrap();
        assert_eq!(contents.keys, keys, "{version}");
        let checked = if version < 5 { FileChecksum::Unchecked } else { FileChecksum::Right };
        assert_eq!(contents.checksum, Some(checked));
    }
}

#[test]
fn headers() {
    let refusal = |header: &[u8]| {
        let strict = ReadLimits { any_version: false, ..ReadLimits::DEFAULT };
        RdbReader::new(header, true, strict).err().expect("refused").to_string()
    };
    assert_eq!(refusal(b"RODIS0011"), "Wrong signature trying to load DB from file");
    assert_eq!(refusal(b"REDIS0018"), "Can't handle RDB format version 0018");
    assert_eq!(refusal(b"REDIS0080"), "Can't handle RDB format version 0080");
    assert_eq!(refusal(b"VALKEY011"), "Can't handle RDB format version 011");
    assert_eq!(refusal(b"VALKEY081"), "Can't handle RDB format version 081");
    assert_eq!(refusal(b"REDIS0000"), "Can't handle RDB format version 0000");
    assert_eq!(refusal(b"REDIS-001"), "Can't handle RDB format version -001");
    assert_eq!(refusal(b"REDIS001"), "Unexpected EOF reading RDB file");
    assert_eq!(refusal(b""), "Unexpected EOF reading RDB file");
}

fn refused(body: &[u8]) -> String {
    read(&file(11, body)[..], true).expect_err("refused").to_string()
}

#[test]
fn keys_without_a_value_are_reported() {
    let body = b"\xfb\x02\0\x02\x01a\0\xfc\xff\0\0\0\0\0\0\0\x04\x01b\0\0\x01c\x01v";
    let contents = read(&file(11, body)[..], true).unwrap();
    assert_eq!(contents.empty, [b"a", b"b"]);
    assert_eq!(contents.hinted, [2]);
    // The expiry of the ignored key must not apply to the next key.
    assert_eq!(contents.keys, Keys::from([((0, b"c".to_vec()), (b"v".to_vec(), None))]));
}

/// Properties of a key stay valid until the next key, even if other items come first, as in Redis.
#[test]
fn other_items_may_come_between_properties_and_their_key() {
    let body = b"\xfc\xff\0\0\0\0\0\0\0\xfb\x01\x01\xfe\x03\xfa\x01x\x01y\0\x01c\x01v\0\x01d\x01v";
    let contents = read(&file(11, body)[..], true).unwrap();
    let keys = [
        ((3, b"c".to_vec()), (b"v".to_vec(), Some(255))),
        ((3, b"d".to_vec()), (b"v".to_vec(), None)),
    ];
    assert_eq!(contents.keys, Keys::from(keys));
}

#[test]
fn modules_can_be_skipped() {
    let id = b"\x81\xb5\xeb\x2d\xf9\xab\xb1\xc4\x00";
    let data = b"\x05\x03abc\x02\x07\0";
    let aux = [&b"\xf7"[..], id, b"\x02\x01", data].concat();
    let value = [&b"\x07\x01m"[..], id, data].concat();
    let whole = file(11, &[&aux[..], &value].concat());
    let mut reader = RdbReader::new(&whole[..], true, ReadLimits::DEFAULT).unwrap();
    assert!(matches!(reader.next_item(), Ok(RdbItem::ModuleAux { .. })));
    let Ok(RdbItem::UnsupportedKey { key, type_name, .. }) = reader.next_item() else { panic!() };
    assert_eq!((key, &*type_name), (&b"m"[..], "test-auxx"));
    assert!(matches!(reader.next_item(), Ok(RdbItem::End(FileChecksum::Right))));
    assert_eq!(refused(b"\x06\x01m"), "Pre-release module format not supported");
    let no_time = [&b"\xf7"[..], id, b"\x05\x01"].concat();
    assert_eq!(refused(&no_time), "bad when_opcode");
}

#[test]
fn only_valkey_has_imports_of_slots() {
    let body = b"\xf3\x04name\x02\x00\x05\x40\x64\x40\xc8\0\x01k\x01v";
    let of_valkey = [&b"VALKEY080"[..], body, b"\xff", &[0; 8]].concat();
    assert_eq!(read(&of_valkey[..], true).unwrap().keys.len(), 1);
    assert!(read(&file(11, body)[..], true).is_err());
}

#[test]
fn errors_name_the_unknown_item() {
    assert_eq!(refused(&[6, 1, b'k', 0]), "Pre-release module format not supported");
    assert_eq!(refused(&[100, 1, b'k', 0]), "Corrupt RDB file: unknown type 100");
    assert_eq!(refused(&[246]), "Pre-release function format not supported.");
    assert_eq!(refused(b"\0\xc4"), "Corrupt RDB file: unknown string encoding 4");
    assert_eq!(refused(b"\xfe\xc0\x01"), "Corrupt RDB file: unknown length encoding 192");
}

/// A wrong length must not allocate memory.
#[test]
fn absurd_lengths() {
    let (ends, too_long) =
        ("Unexpected EOF reading RDB file", "Corrupt RDB file: a string is too long");
    for (length, of_key) in
        [(&b"\x81\xff\xff\xff\xff\xff\xff\xff\xff"[..], too_long), (b"\x80\xff\xff\xff\xff", ends)]
    {
        assert_eq!(refused(&[b"\0", length].concat()), of_key);
        assert_eq!(refused(&[b"\0\x01k", length].concat()), ends);
        let packed = [b"\0\x01k\xc3\x03", length, b"\x01ab"].concat();
        assert_eq!(refused(&packed), "Corrupt RDB file: invalid LZF compressed string");
    }
    // A wrong hint must not allocate memory, either.
    let hint = b"\xfb\x81\xff\xff\xff\xff\xff\xff\xff\xff\x81\xff\xff\xff\xff\xff\xff\xff\xff";
    assert!(read(&file(11, hint)[..], true).unwrap().keys.is_empty());
}

#[test]
fn checksums() {
    let good = file(11, b"\0\x01k\x01v");
    let with_sum = |sum: u64| {
        let mut changed = good.clone();
        let at = changed.len() - 8;
        changed[at..].copy_from_slice(&sum.to_le_bytes());
        changed
    };
    let right = crc64::checksum(&good[..good.len() - 8]);
    let wrong = read(&with_sum(7)[..], true).unwrap_err();
    assert_eq!(
        wrong.to_string(),
        format!("RDB CRC error: Wrong RDB checksum expected: ({right:x}) but got (7)")
    );
    assert_eq!(read(&with_sum(7)[..], false).unwrap().checksum, Some(FileChecksum::Unchecked));
    assert_eq!(read(&with_sum(0)[..], true).unwrap().checksum, Some(FileChecksum::Disabled));
}

/// Returns its bytes in small pieces, with interruptions. Can fail at the end.
struct Drip<'a> {
    bytes: &'a [u8],
    piece: usize,
    calls: usize,
    error: Option<ErrorKind>,
}

impl Read for Drip<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.calls += 1;
        if self.calls.is_multiple_of(3) {
            return Err(ErrorKind::Interrupted.into());
        }
        let count = self.piece.min(out.len()).min(self.bytes.len());
        if let (0, Some(kind)) = (count, self.error) {
            return Err(kind.into());
        }
        out[..count].copy_from_slice(&self.bytes[..count]);
        self.bytes = &self.bytes[count..];
        Ok(count)
    }
}

#[test]
fn errors_of_the_system_are_reported() {
    let drip = |bytes, error| Drip { bytes, piece: 5, calls: 0, error };
    assert_eq!(read(drip(PLAIN, None), true).unwrap().keys, expected());
    for cut in 0..PLAIN.len() - 1 {
        let short = read(drip(&PLAIN[..cut], None), true).unwrap_err();
        assert!(matches!(short, RdbError::Corrupt(CorruptData::Truncated)), "{cut}: {short}");
        let mut reader = match RdbReader::new(
            drip(&PLAIN[..cut], Some(ErrorKind::TimedOut)),
            true,
            ReadLimits::DEFAULT,
        ) {
            Ok(reader) => reader,
            Err(error) => {
                assert!(matches!(error, RdbError::Io(_)), "{error}");
                continue;
            }
        };
        let error = loop {
            if let Err(error) = reader.next_item() {
                break error;
            }
        };
        let error = reader.cause(error);
        assert!(matches!(error, RdbError::Io(_)), "{cut}: {error}");
    }
}

fn cases(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

fn arbitrary_keys() -> impl Strategy<Value = Keys> {
    let text = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..80),
        any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        (prop::collection::vec(any::<u8>(), 1..9), 1..3000usize)
            .prop_map(|(piece, times)| piece.repeat(times)),
    ];
    let place = (0..16u64, text.clone());
    prop::collection::btree_map(place, (text, prop::option::of(any::<i64>())), 0..40)
}

proptest! {
    #![proptest_config(cases(64))]

    #[test]
    fn round_trip(keys in arbitrary_keys(), compress: bool, checksum: bool, idle: bool) {
        let mut keyspace = keyspace(&keys);
        evict_by(&mut keyspace, if idle { EvictionOrder::Lru } else { EvictionOrder::Random });
        let options = FileOptions { compress, checksum, ..options() };
        let file = written(&mut keyspace, &options);
        let drip = Drip { bytes: &file, piece: 999, calls: 0, error: None };
        let contents = read(drip, true).unwrap();
        prop_assert_eq!(contents.idle, if idle { keys.len() } else { 0 });
        prop_assert_eq!(contents.keys, keys);
    }
}

proptest! {
    #![proptest_config(cases(2000))]

    /// Every change of a single bit must be noticed, if only by the checksum. The digits of the
    /// version are left out, because old versions have no checksum.
    #[test]
    fn every_bit_counts(at in 9..PLAIN.len(), bit in 0u8..8) {
        let mut file = PLAIN.to_vec();
        file[at] ^= 1 << bit;
        prop_assert!(read(&file[..], true).is_err());
    }
}

/// Big values collect their elements first, and look for duplicates at the end.
#[test]
fn a_big_value_with_a_repeated_element_is_refused() {
    const ELEMENTS: u64 = 1000;
    let (set, hash, zset) = ((2, &b""[..]), (4, &b"\x01v"[..]), (5, &[0u8; 8][..]));
    for (type_byte, behind_name) in [set, hash, zset] {
        let read = |last: u64| {
            let mut bytes = vec![type_byte];
            super::length::write(&mut bytes, ELEMENTS + 1);
            for number in (0..ELEMENTS).chain([last]) {
                super::string::write_plain(&mut bytes, format!("name:{number}").as_bytes());
                bytes.extend_from_slice(behind_name);
            }
            super::value::read(&mut &bytes[..], &mut Vec::new(), ReadLimits::DEFAULT).err()
        };
        assert_eq!((read(ELEMENTS), read(7)), (None, Some(CorruptData::Elements)), "{type_byte}");
    }
}
