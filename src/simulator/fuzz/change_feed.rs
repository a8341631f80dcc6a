//! The formats of the change feed. The chunks of an archive are in `backup.rs`.

use base::format;
use base::resp::{Args, write_command};
use bytes::Bytes;
use change_feed::wire::{
    Cause, FeedCommand, FeedCursor, FeedPosition, FeedRecord, ResetReason, Section, SectionHeader,
    SlotCursor, SlotProgress, UnitDecoder,
};
use change_feed::{FEED, FeedEntry, LoggedFeedState, entries};
use consensus::lineage::{
    CopyRole, LineageEntry, LogExtent, ReadDecision, RecordChange, ShardLineage,
};
use consensus::slot_map::{RangeMap, SlotSpan, Slots};
use tools::standby::narrow;

use super::Seeds;
use super::bench::{Bench, OK, table, with_bounded_memory};
use super::requests::takes_a_size;

/// The log of [`lineage`] has the ID 1 up to [`FORK_OFFSET`], and then the ID 2.
const FORK_OFFSET: u64 = 50;
const LOG: LogExtent = LogExtent { visible: 90, end: 100 };
const POSITION: FeedPosition = FeedPosition { shard: 0, id: 1, offset: 20 };
const COPYING: SlotCursor = SlotCursor::Copying { job: 7, piece: 1 };

fn some_slots() -> Slots {
    SlotSpan::new(0, 8000).expect("valid slots").into()
}

fn set_role(lineage: &mut ShardLineage, role: CopyRole, offset: u64) -> Option<LineageEntry> {
    let roles = &RangeMap::of(SlotSpan::ALL, role);
    lineage
        .follow_records(&RecordChange { roles, offset, offered: None, with_keys: &Slots::clone })
        .0
}

/// A lineage with two spans and a fork.
fn lineage() -> ShardLineage {
    let mut lineage = ShardLineage::new(0, 1);
    set_role(&mut lineage, CopyRole::Whole, 10);
    set_role(&mut lineage, CopyRole::Hidden, 30);
    set_role(&mut lineage, CopyRole::Whole, 40);
    lineage.fork(2, FORK_OFFSET, false);
    lineage
}

/// The input is a cursor, with or without its Base64 encoding.
pub fn feed_cursors(input: &[u8]) -> bool {
    let parse = || FeedCursor::parse(input).or_else(|| format::decode(input).ok());
    let Some(cursor) = with_bounded_memory(input, parse) else { return false };
    assert_eq!(FeedCursor::parse(cursor.to_text().as_bytes()).as_ref(), Some(&cursor));

    let lineage = lineage();
    for (span, progress) in cursor.0.iter() {
        let SlotCursor::At(position) = progress.cursor else { continue };
        let id = if position.offset <= FORK_OFFSET { 1 } else { 2 };
        let is_visible = position.shard == 0 && position.id == id && position.offset <= LOG.visible;
        for (_, decision) in lineage.decide(&span.into(), position, LOG).iter() {
            assert!(is_visible || !matches!(decision, ReadDecision::Here { .. }));
        }
    }
    true
}

pub fn cursor_seeds() -> Seeds {
    let mut seeds = Seeds::new();
    for cursor in [COPYING, SlotCursor::At(POSITION)] {
        let mut whole = FeedCursor::start(&Slots::all());
        whole
            .0
            .set_all(&some_slots().filter_map(|()| Some(SlotProgress { cursor, resolved_ms: 5 })));
        seeds.extend([format::encode(&whole), whole.to_text().into_bytes()]);
    }
    seeds
}

fn encode(section: &Section) -> Vec<u8> {
    let mut encoded = Vec::new();
    section.encode(&mut encoded);
    encoded
}

/// The input is a sequence of sections, which a new standby applies.
pub fn feed_sections(input: &[u8]) -> bool {
    let mut bench = Bench::new();
    assert_eq!(bench.line("CHANGES DEMOTE"), OK);

    let mut rest = Bytes::copy_from_slice(input);
    let mut is_accepted = false;
    while let Ok(section) = with_bounded_memory(input, || Section::decode(&mut rest)) {
        let encoded = encode(&section);
        assert_eq!(Section::decode(&mut encoded.clone().into()).ok().as_ref(), Some(&section));
        let _ = narrow(&section, &some_slots(), Some(1));
        if section.records.iter().any(may_allocate_much) {
            break;
        }

        let digest = bench.line("DEBUG DIGEST");
        let reply = bench.run(&[b"CHANGES", b"APPLY", &encoded]);
        is_accepted = reply == OK;
        let is_partial =
            reply.starts_with(b"-TRYAGAIN") || reply.starts_with(b"-ERR The standby is incomplete");
        assert!(is_accepted || is_partial || bench.line("DEBUG DIGEST") == digest);
    }

    assert!(bench.line("SET key value").starts_with(b"-"), "a client writes to a standby");
    is_accepted
}

fn may_allocate_much(record: &FeedRecord) -> bool {
    let (FeedRecord::Change { commands, .. } | FeedRecord::Copy { commands }) = record else {
        return false;
    };
    commands.iter().any(|command| takes_a_size(&command.args[0]))
}

pub fn section_seeds() -> Seeds {
    let commands = |line: &'static str| {
        let args = line.split(' ').map(Bytes::from).collect();
        vec![FeedCommand { db: 0, cause: Cause::Client, args, key_indexes: vec![1] }]
    };
    let position = POSITION;
    let time_ms = 5;
    let at = SlotCursor::At(position);
    let steps = [
        (COPYING, FeedRecord::Reset { reason: ResetReason::Start }),
        (COPYING, FeedRecord::Copy { commands: commands("RPUSH list a b") }),
        (at, FeedRecord::Copied { position, time_ms }),
        (at, FeedRecord::Change { position, time_ms, commands: commands("SET k v PXAT 1") }),
        (at, FeedRecord::Flush { position, time_ms, db: Some(0) }),
    ];

    let seed = |sharded_databases| {
        let mut seed = Vec::new();
        let mut from = SlotCursor::Start;
        for (to, record) in steps.clone() {
            let slots = Slots::all();
            let header = SectionHeader {
                slots,
                sharded_databases,
                from,
                to,
                resolved_ms: 4,
                is_at_end: true,
            };
            Section { header, records: vec![record] }.encode(&mut seed);
            from = to;
        }
        seed
    };
    [None, Some(1)].map(seed).into()
}

/// Each line is an entry of the log. The resulting state must be usable, and survive a snapshot.
pub fn feed_entries(input: &[u8]) -> bool {
    let mut bench = Bench::new();
    for line in input.split(|&byte| byte == b'\n') {
        if with_bounded_memory(input, || entries::replay(&mut bench.core, line)).is_err() {
            return false;
        }
    }

    let saved = bench.core.plugins[FEED].logged.snapshot();
    let mut loaded = LoggedFeedState::default();
    for entry in &saved {
        loaded.apply(FeedEntry::parse(&entry.to_text()).expect("an entry").expect("a valid one"));
    }
    assert_eq!(loaded.snapshot(), saved);

    if let Some(mut lineage) = loaded.lineage.get().cloned() {
        lineage.decide(&Slots::all(), POSITION, LOG);
        lineage.fork(3, LOG.end, true);
        set_role(&mut lineage, CopyRole::Hidden, LOG.end);
        lineage.transfer(&Slots::all());
    }
    for request in ["CHANGES STATE", "GET k", "CHANGES PROMOTE FORCE"] {
        bench.line(request);
    }
    !saved.is_empty()
}

pub fn entry_seeds() -> Seeds {
    let mut lineage = lineage();
    let changes = [
        LineageEntry::Replace(Some(lineage.clone())),
        lineage.fork(4, 60, true),
        set_role(&mut lineage, CopyRole::Draining { to: 9 }, 70).expect("a change"),
    ];
    let lines = changes.map(|change| {
        let entry = serde_json::json!({ "change": change, "writer": "id" });
        FeedEntry::Lineage(serde_json::from_value(entry).expect("an entry")).to_text()
    });

    let mut seeds = vec![lines.join(&b'\n')];
    let mut bench = Bench::new();
    for request in ["CHANGES DEMOTE", "CHANGES PROMOTE"] {
        bench.line(request);
        seeds.extend(bench.core.plugins[FEED].logged.snapshot().iter().map(FeedEntry::to_text));
    }
    seeds
}

/// The input is a replication stream. It must give the same units however it is split.
pub fn feed_units(input: &[u8]) -> bool {
    let find_keys = |args: Args<'_>| table().logged_keys(args).collect();
    let decode = |piece_bytes: usize| {
        let mut decoder = UnitDecoder::new(0, 0);
        let mut records = Vec::new();
        for piece in input.chunks(piece_bytes) {
            decoder.push(piece);
            while let Some(unit) = decoder.next_unit(&find_keys).ok()? {
                let position = FeedPosition { offset: unit.end, ..POSITION };
                records.extend(unit.into_records(position));
            }
        }
        Some(records)
    };

    let records = decode(usize::MAX);
    assert_eq!(decode(3), records);
    records.is_some_and(|records| !records.is_empty())
}

pub fn unit_seeds() -> Seeds {
    let mut stream = Vec::new();
    let lines = "PING t17|SELECT 2|MULTI|MSET a 1 b 2|FLUSHDB|INCR a|EXEC|PING expired|DEL a";
    for line in lines.split('|') {
        write_command(&mut stream, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter());
    }
    vec![stream]
}
