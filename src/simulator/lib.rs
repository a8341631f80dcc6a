//! Tests that run complete nodes in a hostile environment. No other crate depends on this one, and
//! it is empty unless it is built for tests or for the fuzzer.
//!
//! - `simulation` runs real nodes in one thread, on simulated networks, disks and clocks. A seed
//!   chooses the faults, so that every run can be repeated.
//! - `fuzz` has a fuzz target for each parser of untrusted input. `cargo test` runs their seed
//!   inputs, and `.ci/fuzz` runs them under libFuzzer.
#![deny(unsafe_code)]

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod simulation;
