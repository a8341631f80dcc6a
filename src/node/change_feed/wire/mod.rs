//! The formats of the change feed that nodes, followers and archives share.
//!
//! | file | purpose |
//! |---|---|
//! | `cursor.rs` | how far a reader has come in each slot |
//! | `section.rs` | the records that take some slots from one cursor to the next |

mod cursor;
mod section;

pub use consensus::change_feed::{FeedPosition, ResetReason};

pub use self::cursor::{FeedCursor, SlotCursor, SlotProgress};
pub use self::section::{Cause, FeedCommand, FeedRecord, SECTION_BYTES, Section, SectionHeader};
