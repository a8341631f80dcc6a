//! Everything that is not computation: sockets (`net`, `tls`), files (`disk`), threads (`worker`)
//! and clocks (`clock`). Each has two forms: that of the system, and in tests a simulated one
//! (`simulated`). The program contains only the first.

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
