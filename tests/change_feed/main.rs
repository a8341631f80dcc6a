//! The change feed, standbys and continuous backup.

mod reading;
mod standby;
mod retention;
