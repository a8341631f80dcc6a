//! The change feed, standbys and continuous backup.

mod archive;
mod following;
mod reading;
mod retention;
mod standby;
