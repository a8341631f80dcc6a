//! The change feed, standbys and continuous backup.

mod reading;
mod retention;
mod standby;
mod following;
