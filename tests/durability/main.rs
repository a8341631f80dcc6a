//! Snapshots, the append-only file and replication.

mod aof;
mod check_aof;
mod check_rdb;
mod damaged_files;
mod fixtures;
mod further_types;
mod held_replies;
mod killed;
mod moving;
mod primary;
mod replica;
mod snapshots;
