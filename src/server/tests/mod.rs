//! Tests of whole nodes in one process.

pub mod power_loss;
