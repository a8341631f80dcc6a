//! The model checkers. Each explores the states of one protocol of this crate, within bounds.

mod explore;
mod feed;
mod shard;
mod shared;
mod slot;
