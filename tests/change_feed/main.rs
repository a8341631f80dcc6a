//! The change feed, standbys and continuous backup.

mod following;
mod reading;
mod retention;
mod standby;
