//! Continuous backup and point-in-time recovery. An archive is the change feed, kept in a store:
//!
//! ```text
//! generation-00000001/000000000000.chunk   a snapshot of all slots, followed by their changes
//! generation-00000001/000000000001.chunk
//! generation-00000001/head                 a recent number of chunks, which reveals a lost end
//! generation-00000002/...
//! ```
//!
//! Invariants:
//! - A chunk is created exclusively, after its predecessor, and never changes. Of two archivers,
//!   only one can therefore continue a generation.
//! - The last chunk has the whole state of the archiver.
//! - A generation goes on until its successor has caught up, so their times overlap.
//! - A generation is deleted only after a newer one is complete.
//! - A restore verifies every chunk that it needs before it writes anything.
//!
//! | file | purpose |
//! |---|---|
//! | `chunk.rs` | the format of a chunk |
//! | `timeline.rs` | which times a generation can restore |
//! | `generation.rs` | finds generations, and reads their chains of chunks |
//! | `writer.rs` | cuts the feed of one generation into chunks |
//! | `archiver.rs` | starts, resumes and ends generations |
//! | `retention.rs` | deletes old generations |
//! | `service.rs` | `--cluster archive`: the connection, the clock and the signals |
//! | `list.rs` | `--cluster list` |
//! | `restore_point.rs` | chooses the generation for a time, or refuses the time |
//! | `plan.rs` | finds the records that make up the data at that time |
//! | `replay.rs`, `key_filter.rs` | turn those records into commands for the target |
//! | `links.rs` | finds the compaction rules that would cross the slots of the target |
//! | `transfer.rs` | sends the commands, and continues after an interruption |
//! | `restore.rs` | `--cluster restore`: the checks, and the order of the steps |

mod archiver;
pub mod chunk;
mod generation;
mod key_filter;
mod links;
pub(crate) mod list;
mod plan;
mod replay;
pub(crate) mod restore;
mod restore_point;
mod retention;
pub(crate) mod service;
#[cfg(test)]
mod tests;
mod timeline;
mod transfer;
mod writer;

pub(crate) use self::generation::is_archive;
pub(crate) use self::restore_point::RestoreTime;
