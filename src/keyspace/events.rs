//! Keyspace events that wait to be published. Only the classes that notify-keyspace-events names
//! are kept. By default there are none.

use bitflags::bitflags;

bitflags! {
    /// The classes of events and the two kinds of channels, with Redis's bits.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct EventClass: u16 {
        /// Publish to `__keyspace@<db>__:<key>`.
        const KEYSPACE = 1;
        /// Publish to `__keyevent@<db>__:<event>`.
        const KEYEVENT = 1 << 1;
        /// Commands that work on any type.
        const GENERIC = 1 << 2;
        const STRING = 1 << 3;
        const LIST = 1 << 4;
        const SET = 1 << 5;
        const HASH = 1 << 6;
        const ZSET = 1 << 7;
        const EXPIRED = 1 << 8;
        const EVICTED = 1 << 9;
        const STREAM = 1 << 10;
        /// A read did not find the key.
        const KEY_MISS = 1 << 11;
        const MODULE = 1 << 13;
        const NEW = 1 << 14;
        /// `A` in notify-keyspace-events: all classes except KEY_MISS and NEW.
        const ALL = Self::GENERIC.bits() | Self::STRING.bits() | Self::LIST.bits()
            | Self::SET.bits() | Self::HASH.bits() | Self::ZSET.bits() | Self::EXPIRED.bits()
            | Self::EVICTED.bits() | Self::STREAM.bits() | Self::MODULE.bits();
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The event's name, such as `set` or `expired`.
    pub name: &'static str,
    pub db: usize,
    pub key: Box<[u8]>,
}

/// The events, oldest first.
#[derive(Debug, Default)]
pub(super) struct Events {
    pub(super) enabled: EventClass,
    pub(super) queue: Vec<Event>,
}

impl Events {
    #[inline]
    pub(super) fn notify(&mut self, class: EventClass, name: &'static str, db: usize, key: &[u8]) {
        if self.enabled.intersects(class) {
            self.queue.push(Event { name, db, key: key.into() });
        }
    }
}
