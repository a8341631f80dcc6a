//! Small building blocks without state of the server: limits, time, randomness, hashing, numbers,
//! patterns, checksums. Every module may use them. They use no other module of this program.

pub mod alloc;
pub mod bounds;
mod command_id;
pub mod crc64;
pub mod format;
pub mod glob;
mod grisu;
pub mod hash;
pub mod limits;
pub mod long_double;
pub mod lzf;
pub mod numbers;
pub mod redact;
pub mod rng;
pub mod text;
pub mod vectors;

pub use command_id::CommandId;
