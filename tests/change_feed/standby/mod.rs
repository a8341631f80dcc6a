//! The node's side of a standby, driven with handmade sections.

mod cluster;
mod single;

use base::format;
use change_feed::wire::{
    Cause, FeedCommand, FeedPosition, FeedRecord, ResetReason, Section, SectionHeader, SlotCursor,
    SlotRole, StandbyReport, StandbySlot,
};
use common::{Client, wait_for};
use consensus::slot_map::SlotSpan;

const COPYING: SlotCursor = SlotCursor::Copying { job: 7, piece: 0 };
/// The slots of the keys `b` and `a`, in the lower and the upper half.
const SLOT_B: u16 = 3300;
const SLOT_A: u16 = 15495;
/// Too many keys to delete in one time slice.
const MANY_KEYS: usize = 15_000;

fn position(offset: u64) -> FeedPosition {
    FeedPosition { shard: 1, id: 2, offset }
}

fn at(offset: u64) -> SlotCursor {
    SlotCursor::At(position(offset))
}

fn change_in(db: usize, lines: &[&str]) -> FeedRecord {
    let command = |line: &&str| FeedCommand {
        db,
        cause: Cause::Client,
        args: line.split(' ').map(|word| word.to_owned().into()).collect(),
        key_indexes: Vec::new(),
    };
    FeedRecord::Change {
        position: position(9),
        time_ms: 1,
        commands: lines.iter().map(command).collect(),
    }
}

fn change(lines: &[&str]) -> FeedRecord {
    change_in(0, lines)
}

fn flush(db: Option<usize>) -> FeedRecord {
    FeedRecord::Flush { position: position(9), time_ms: 1, db }
}

fn reset(reason: ResetReason) -> FeedRecord {
    FeedRecord::Reset { reason }
}

fn copied() -> FeedRecord {
    FeedRecord::Copied { position: position(1), time_ms: 1 }
}

/// Plays the follower for one range of slots.
struct Follower {
    client: Client,
    slots: SlotSpan,
    sharded_databases: Option<usize>,
    resolved_ms: u64,
    may_resync: bool,
}

impl Follower {
    fn of_single_node(client: Client) -> Follower {
        Follower {
            client,
            slots: SlotSpan::ALL,
            sharded_databases: None,
            resolved_ms: 1,
            may_resync: false,
        }
    }

    fn of_cluster(client: Client, first: u16, last: u16) -> Follower {
        let slots = SlotSpan::new(first, last).unwrap();
        Follower { slots, sharded_databases: Some(1), ..Follower::of_single_node(client) }
    }

    /// Returns `OK` or the code of the error.
    fn apply(&mut self, from: SlotCursor, records: &[FeedRecord], to: SlotCursor) -> String {
        let header = SectionHeader {
            slots: self.slots.into(),
            sharded_databases: self.sharded_databases,
            from,
            to,
            resolved_ms: self.resolved_ms,
            is_at_end: true,
        };
        let mut encoded = Vec::new();
        Section { header, records: records.to_vec() }.encode(&mut encoded);

        let mut args: Vec<&[u8]> = vec![b"CHANGES", b"APPLY", &encoded];
        if self.may_resync {
            args.push(b"RESYNC");
        }
        let reply = self.client.call(&args);
        if reply.is_error() {
            reply.error().split(' ').next().unwrap().into()
        } else {
            reply.text()
        }
    }

    /// Repeats a section until the node has cleared its slots, and expects success.
    #[track_caller]
    fn insist(&mut self, from: SlotCursor, records: &[FeedRecord], to: SlotCursor) {
        let code = wait_for("the slots are cleared", || {
            Some(self.apply(from, records, to)).filter(|code| code != "TRYAGAIN")
        });
        assert_eq!(code, "OK");
    }

    /// Demotes the node, and declares that its keys are those of the source at offset 1.
    #[track_caller]
    fn adopt(mut self) -> Follower {
        assert_eq!(self.client.ask("CHANGES DEMOTE"), "OK");
        self.insist(SlotCursor::Start, &[], at(1));
        self
    }
}

fn role(client: &mut Client, slot: u16) -> Option<SlotRole> {
    let reply = client.run("CHANGES STATE PACKED");
    if reply.is_error() {
        return None;
    }
    format::decode::<StandbyReport>(&reply.into_bytes()).unwrap().slots.get(slot).copied()
}

#[track_caller]
fn standby_slot(client: &mut Client, slot: u16) -> StandbySlot {
    match wait_for("the slot is served", || role(client, slot)) {
        SlotRole::Standby(slot) => slot,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_refused(client: &mut Client, code: &str, lines: &[&str]) {
    for line in lines {
        let reply = client.run(line);
        assert!(reply.is_error() && reply.error().contains(code), "{line}: {reply:?}");
    }
}

fn fill(client: &mut Client, prefix: &str) {
    for first in (0..MANY_KEYS).step_by(100) {
        let pairs: Vec<_> =
            (first..first + 100).map(|index| format!("{prefix}{index} v")).collect();
        assert_eq!(client.ask(&format!("MSET {}", pairs.join(" "))), "OK");
    }
}

/// Creates a key, a hash field and a set member that have long expired by the standby's clock.
const EXPIRED: [&str; 5] = [
    "SET b value PXAT 1000",
    "HSET {b}hash field value",
    "HPEXPIREAT {b}hash 1000 FIELDS 1 field",
    "SADD {b}set member",
    "SPEXPIREAT {b}set 1000 MEMBERS 1 member",
];

/// Checks that the source can still persist the data of [`EXPIRED`], although clients have read it.
#[track_caller]
fn revive(follower: &mut Follower, cursor: SlotCursor) {
    let reads = ["EXISTS b", "HEXISTS {b}hash field", "SISMEMBER {b}set member"];
    assert_eq!(reads.map(|line| follower.client.run(line).int()), [0; 3]);

    let persist =
        ["PERSIST b", "HPERSIST {b}hash FIELDS 1 field", "SPERSIST {b}set MEMBERS 1 member"];
    follower.insist(cursor, &[change(&persist)], at(100));
    assert_eq!(reads.map(|line| follower.client.run(line).int()), [1; 3]);
}
