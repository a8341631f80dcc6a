//! Snapshots, the AOF and replication.

mod aof;
mod backup;
mod check_aof;
mod check_rdb;
mod corrupt_files;
mod fixtures;
mod held_replies;
mod killed;
mod module_types;
mod moving;
mod outdated_aof;
mod primary;
mod replica;
mod snapshots;
