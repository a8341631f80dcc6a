//! The manifest of a backup, and the chunks of an archive. The `rdb` target covers the snapshots.

use change_feed::wire::{FeedRecord, ResetReason, Section, SectionHeader, SlotCursor};
use consensus::slot_map::Slots;
use tools::archive::chunk::{Chunk, ChunkHeader};
use tools::backup::manifest::{Manifest, with_checksum};

use super::Seeds;
use super::bench::with_bounded_memory;

/// The input is a manifest without its checksum.
pub fn backup(input: &[u8]) -> bool {
    let read = with_bounded_memory(input, || {
        Manifest::decode(input).or_else(|_| Manifest::decode(&with_checksum(input)))
    });
    if let Ok(manifest) = &read {
        assert_eq!(Manifest::decode(&manifest.encode()), read);
    }
    read.is_ok()
}

pub fn seeds() -> Seeds {
    let items = r#"[{"name":[117],"value":[111,110]},{"name":[],"value":null}]"#;
    vec![format!(r#"1 {{"sha256":["00","ff"],"items":{items}}}"#).into()]
}

/// The input is tried as a whole file, as its LZ4 block, and as its payload.
pub fn chunk(input: &[u8]) -> bool {
    let files = [input.to_vec(), Chunk::frame(input.len() as u64 * 8, input), Chunk::encode(input)];
    let mut is_accepted = false;
    for file in files {
        is_accepted |= with_bounded_memory(input, || {
            let Ok(mut chunk) = Chunk::decode(&file) else { return false };
            while let Ok(Some(_)) = chunk.next_section() {}
            assert!(Chunk::decode(&Chunk::encode(&Chunk::payload(&chunk.header, &[]))).is_ok());
            true
        });
    }
    is_accepted
}

pub fn chunk_seeds() -> Seeds {
    let header = SectionHeader {
        slots: Slots::all(),
        sharded_databases: Some(1),
        from: SlotCursor::Start,
        to: SlotCursor::Copying { job: 1, piece: 0 },
        resolved_ms: 0,
        is_at_end: false,
    };
    let mut sections = Vec::new();
    Section { header, records: vec![FeedRecord::Reset { reason: ResetReason::Start }] }
        .encode(&mut sections);

    let payload = Chunk::payload(&ChunkHeader::default(), &sections);
    vec![Chunk::encode(&payload), payload]
}
