//! Everything that is not computation: sockets, files, threads and clocks.

pub mod budget;
pub mod clock;
pub(crate) mod crash_stack;
pub mod descriptors;
pub mod disk;
pub mod net;
pub mod reclaimer;
#[cfg(test)]
pub mod simulated;
pub mod tls;
pub mod tuning;
pub mod worker;
pub mod yielding;
