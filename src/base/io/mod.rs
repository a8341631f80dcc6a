//! The interface to the operating system: sockets (`net`, `tls`), files (`disk`), threads
//! (`worker`) and clocks (`clock`). Each has a real implementation and a simulated one. The latter
//! lives in `simulated` and is left out of release builds. The real ones get the
//! calls that differ between Linux and macOS from `platform`.

pub mod budget;
pub mod clock;
pub mod crash_stack;
pub mod descriptors;
pub mod disk;
pub mod net;
pub mod platform;
pub mod reclaimer;
#[cfg(testing)]
pub mod simulated;
pub mod tls;
pub mod worker;
