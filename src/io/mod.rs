//! Everything that is not computation: sockets, files, threads and clocks.

pub mod clock;
pub mod descriptors;
pub mod disk;
pub mod resolver;
pub mod share;
pub mod socket;
pub mod space;
pub mod tls;
pub mod tuning;
pub mod worker;
pub mod writeback;
pub mod yielding;
