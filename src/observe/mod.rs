//! What a node records about itself. [`Stats`] owns all of it, and has no states: any code may
//! count an event, and no rule about data depends on a figure.
//!
//! - `stats`: the counters, also those of each command and each error code
//! - `durations`: the histogram of a command's durations
//! - `rates`: rates per second and recent maxima
//! - `slowlog`, `latency`: the slow log and the latency monitor
//! - `system`: the last sample of the operating system's figures
//! - `fields`: the typed list in which figures are reported. `core/info/` fills such lists.

pub mod durations;
pub mod fields;
pub mod latency;
pub mod rates;
pub mod slowlog;
pub mod stats;
pub mod system;

pub use stats::Stats;
