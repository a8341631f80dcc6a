//! Everything that is not computation: sockets (`net`, `tls`), files (`disk`), threads (`worker`)
//! and clocks (`clock`). Each has two forms: that of the system, and a simulated one
//! (`simulated`), which only the feature `testing` compiles.

pub mod budget;
pub mod clock;
pub mod crash_stack;
pub mod descriptors;
pub mod disk;
pub mod net;
pub mod reclaimer;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
pub mod tls;
pub mod tuning;
pub mod worker;
