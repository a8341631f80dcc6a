//! Tests that run complete nodes in a hostile environment.
//!
//! - `simulation` runs real nodes in one thread, on simulated networks, disks and clocks. A seed
//!   chooses the faults, so that every run can be repeated.
//! - `fuzz` has a fuzz target for each parser of untrusted input. The tests run their seed inputs,
//!   and `.ci/fuzz` runs them under libFuzzer.
//!
//! `cargo test` runs only `simulation::short`, and `cargo test-long` runs everything.
#![deny(unsafe_code)]
#![cfg_attr(
    not(feature = "long-tests"),
    allow(dead_code, unused_imports, reason = "the short simulation needs only some helpers")
)]

#[cfg(feature = "long-tests")]
mod fuzz;
mod simulation;
