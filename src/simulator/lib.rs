//! Gives the fuzzer in `.fuzz/` its targets. In all other builds, this library is empty, and the
//! code of the crate is only part of the test program `tests.rs`.
#![deny(unsafe_code)]

#[cfg(fuzzing)]
pub mod fuzz;
