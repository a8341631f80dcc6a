//! What a node records about itself. [`Stats`] owns all of it, and has no states: any code may
//! count an event, and no rule about data depends on a figure.
//!
//! - `stats`: the counters, also those of each command and each error code, and the triggers
//! - `durations`: the histogram of a command's durations
//! - `rates`: rates per second and recent maxima
//! - `command_log`, `latency`: the logs of slow and large commands, and the latency monitor
//! - `slot_stats`, `hot_keys`: the cost of each slot, and the most expensive keys
//! - `slot_usage`: the bytes and the load of each slot, for a balance
//! - `top_keys`: the biggest and the hottest keys, for the page
//! - `system`: the last sample of the operating system's figures
//! - `fields`: the typed list in which figures are reported. `core/info/` fills such lists.
//!
//! Most commands are only counted. `Triggers` decides which commands also go to the command logs,
//! to MONITOR, and to the statistics of slots and hot keys (`dispatch/measure.rs`).

pub mod command_log;
pub mod durations;
pub mod fields;
pub mod hot_keys;
pub mod latency;
pub mod rates;
pub mod sheet;
pub mod slot_stats;
pub mod slot_usage;
pub mod stats;
pub mod system;
pub mod top_keys;

pub use stats::Stats;
