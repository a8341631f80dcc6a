//! The reply of CHANGES READ while it is being collected.

use base::resp::{Error, Reply};
use consensus::slot_map::RangeMap;
use engine::module::scatter_gather::corrupt_shard_reply;

use super::fetch::{EncodedSection, FetchAnswer};
use super::groups;
use crate::wire::{FeedCursor, SectionHeader, SlotCursor};

/// What consecutive sections without records have done to a slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IdleProgress {
    from: SlotCursor,
    to: SlotCursor,
    sharded_databases: Option<usize>,
    resolved_ms: u64,
    is_at_end: bool,
}

/// The sections that lead from the client's cursor to `cursor`.
#[derive(Default)]
pub(super) struct Collected {
    pub cursor: FeedCursor,
    pub record_count: usize,
    pub record_bytes: usize,
    /// The sections before the first record. They are merged, because every poll of a blocked
    /// command yields new ones.
    idle: RangeMap<IdleProgress>,
    sections: Vec<EncodedSection>,
}

impl Collected {
    pub fn new(cursor: FeedCursor) -> Collected {
        Collected { cursor, ..Collected::default() }
    }

    /// Adds the sections of an answer. Fails unless they continue the cursor.
    pub fn add(&mut self, answer: FetchAnswer) -> Result<(), Error> {
        for mut section in answer.sections {
            let header = &mut section.header;
            let before = FeedCursor(self.cursor.0.within(&header.slots));
            if before.0.select(|progress| progress.cursor == header.from) != header.slots {
                return Err(corrupt_shard_reply());
            }

            // The next primary or owner may have a slower clock.
            if matches!(header.to, SlotCursor::At(_)) {
                header.resolved_ms = header.resolved_ms.max(before.resolved_ms());
            }
            self.cursor.advance(header);

            self.record_count += section.record_count as usize;
            self.record_bytes += section.records.len();
            if self.record_count == 0 {
                self.add_idle(header);
            } else {
                self.sections.push(section);
            }
        }
        Ok(())
    }

    fn add_idle(&mut self, header: &SectionHeader) {
        let SectionHeader { from, to, sharded_databases, resolved_ms, is_at_end, .. } = *header;
        let latest = IdleProgress { from, to, sharded_databases, resolved_ms, is_at_end };

        let mut merged = header.slots.filter_map(|()| Some(latest));
        merged.set_all(&header.slots.zip_map(&self.idle, |(), earlier| {
            Some(IdleProgress { from: earlier.from, ..latest })
        }));
        self.idle.set_all(&merged);
    }

    /// Writes the next cursor, the resolved time, and either the records or the packed sections.
    pub fn write(self, is_packed: bool, reply: &mut Reply) {
        reply.array(3);
        reply.bulk(self.cursor.to_text().as_bytes());
        reply.int(i64::try_from(self.cursor.resolved_ms()).unwrap_or(i64::MAX));

        if !is_packed {
            reply.array(self.record_count);
            for section in self.sections {
                reply.raw_shared(section.records);
            }
            return;
        }

        let idle = groups(&self.idle);
        reply.array(idle.len() + self.sections.len());
        for (progress, slots) in idle {
            let IdleProgress { from, to, sharded_databases, resolved_ms, is_at_end } = progress;
            let header =
                SectionHeader { slots, from, to, sharded_databases, resolved_ms, is_at_end };
            write_packed(EncodedSection { header, record_count: 0, records: "".into() }, reply);
        }
        for section in self.sections {
            write_packed(section, reply);
        }
    }
}

fn write_packed(section: EncodedSection, reply: &mut Reply) {
    let mut start = Vec::new();
    section.header.encode(section.record_count as usize, &mut start);

    reply.raw(format!("${}\r\n", start.len() + section.records.len()).as_bytes());
    reply.raw(&start);
    reply.raw_shared(section.records);
    reply.raw(b"\r\n");
}
