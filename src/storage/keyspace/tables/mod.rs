//! The hash tables that hold the records. They read no clock and have no side effects.
//!
//! A database (`db.rs`) has one table per slot (`slot_table.rs`), and counts the keys of each slot
//! (`slot_counts.rs`). `databases.rs` answers the questions that concern all databases.

pub(super) mod blessed;
pub(super) mod databases;
pub(super) mod db;
pub(super) mod key_indexes;
mod scan;
mod slot_counts;
pub(super) mod slot_table;
