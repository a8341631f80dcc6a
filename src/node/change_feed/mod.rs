//! The change feed exposes the replication log as a stream that a client can resume.

pub mod wire;
