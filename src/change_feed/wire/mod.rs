//! The formats of the change feed that nodes, followers and archives share.
//!
//! | file | purpose |
//! |---|---|
//! | `cursor.rs` | how far a reader has come in each slot |
//! | `items.rs` | users, directives, function libraries and index definitions |
//! | `section.rs` | the records that take some slots from one cursor to the next |
//! | `state.rs` | how far a standby has come in each slot |
//! | `units.rs` | decodes a replication stream into records |

mod cursor;
mod items;
mod section;
mod state;
mod units;

pub use consensus::lineage::{FeedPosition, ResetReason};

pub use self::cursor::{FeedCursor, SlotCursor, SlotProgress};
pub use self::items::{FeedItem, FeedItemKind, ItemCommands};
pub use self::section::{Cause, FeedCommand, FeedRecord, SECTION_BYTES, Section, SectionHeader};
pub use self::state::{IncompleteReason, PromotedSlot, SlotRole, StandbyReport, StandbySlot};
pub(crate) use self::units::DecoderState;
pub use self::units::{KeyFinder, LogUnit, UnitDecoder};
