//! The formats of the change feed that nodes, followers and archives share.
//!
//! | file | purpose |
//! |---|---|
//! | `cursor.rs` | how far a reader has come in each slot |
//! | `section.rs` | the records that take some slots from one cursor to the next |
//! | `state.rs` | how far a standby has come in each slot |

mod cursor;
mod section;
mod state;

pub use consensus::change_feed::{FeedPosition, ResetReason};

pub use self::cursor::{FeedCursor, SlotCursor, SlotProgress};
pub use self::section::{Cause, FeedCommand, FeedRecord, SECTION_BYTES, Section, SectionHeader};
pub use self::state::{IncompleteReason, PromotedSlot, SlotRole, StandbyReport, StandbySlot};
