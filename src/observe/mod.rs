//! What a node reports about itself: statistics, the slow log, latencies, and the fields of INFO.

pub mod durations;
pub mod fields;
pub mod latency;
pub mod rates;
pub mod slowlog;
pub mod stats;
pub mod system;
