//! The rules by which a reader of the change feed follows a slot through failovers and migrations.

mod position;

pub use self::position::{FeedPosition, ResetReason};
