//! The statistics that a node records about itself. [`Stats`] owns all of them. Any code may count
//! an event at any time, because data correctness never depends on a metric.
//!
//! - `stats`: the counters, including those per command and per error code, and the triggers
//! - `durations`: the latency histogram of a command
//! - `rates`: rates per second and recent peaks
//! - `command_log`, `latency`: the logs of slow and large commands, and the latency monitor
//! - `slot_stats`, `hot_keys`: the cost of each slot, and the most expensive keys
//! - `slot_usage`: the size and load of each slot, for rebalancing
//! - `top_keys`: the biggest and hottest keys, for the dashboard
//! - `system`: the latest sample of operating system metrics
//! - `fields`: the typed list in which `core/info/` reports metrics
//! - `prometheus`: the text format of `/metrics`
//!
//! Most commands are only counted. `Triggers` decides which ones also go to the command logs, to
//! MONITOR, and to the slot and hot-key statistics (`dispatch/measure.rs`).

pub mod command_log;
pub mod durations;
pub mod fields;
pub mod hot_keys;
pub mod latency;
pub mod prometheus;
pub mod rates;
pub mod slot_stats;
pub mod slot_usage;
pub mod stats;
pub mod system;
pub mod top_keys;

pub use stats::Stats;
