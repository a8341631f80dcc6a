//! Keyspace notifications waiting to be published. Only the classes enabled by
//! notify-keyspace-events are queued; by default there are none.

use bitflags::bitflags;

bitflags! {
    /// The classes of events and the kinds of channels.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct EventClass: u32 {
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
        /// A command has replaced the whole value of a key.
        const OVERWRITTEN = 1 << 15;
        /// The new value has another type than the replaced value.
        const TYPE_CHANGED = 1 << 16;
        const ARRAY = 1 << 17;
        /// Publish the changed fields of a hash to `__subkeyspace@<db>__:<key>`.
        const SUBKEYSPACE = 1 << 18;
        /// Publish the changed fields to `__subkeyevent@<db>__:<event>`.
        const SUBKEYEVENT = 1 << 19;
        /// Publish to `__subkeyspaceitem@<db>__:<key>\n<field>`, for each changed field.
        const SUBKEYSPACE_ITEM = 1 << 20;
        /// Publish the changed fields to `__subkeyspaceevent@<db>__:<event>|<key>`.
        const SUBKEYSPACE_EVENT = 1 << 21;
        const FIELD_CHANNELS = Self::SUBKEYSPACE.bits() | Self::SUBKEYEVENT.bits()
            | Self::SUBKEYSPACE_ITEM.bits() | Self::SUBKEYSPACE_EVENT.bits();
        const CHANNELS =
            Self::KEYSPACE.bits() | Self::KEYEVENT.bits() | Self::FIELD_CHANNELS.bits();
        /// `A` in notify-keyspace-events: the classes of all types, GENERIC, EXPIRED and EVICTED.
        const ALL = Self::GENERIC.bits() | Self::STRING.bits() | Self::LIST.bits()
            | Self::SET.bits() | Self::HASH.bits() | Self::ZSET.bits() | Self::EXPIRED.bits()
            | Self::EVICTED.bits() | Self::STREAM.bits() | Self::MODULE.bits()
            | Self::ARRAY.bits();
    }
}

/// One notification, which may be published on several channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceEvent {
    /// The event's name, such as `set` or `expired`.
    pub name: &'static str,
    pub db: usize,
    pub key: Box<[u8]>,
    /// The fields of a hash that the event concerns. Empty unless a channel for fields is enabled.
    pub fields: Vec<Box<[u8]>>,
}

impl KeyspaceEvent {
    /// Calls `publish(channel, message)` for each enabled channel type.
    pub fn messages(&self, enabled: EventClass, mut publish: impl FnMut(&[u8], &[u8])) {
        let name = self.name.as_bytes();
        let key = &self.key[..];
        let mut digits = itoa::Buffer::new();
        let db = digits.format(self.db).as_bytes();

        // Publishes to `__<prefix>@<db>__:<subject>`, if this kind of channel is enabled.
        let mut send = |kind, prefix: &str, subject: &[&[u8]], message: &[u8]| {
            if enabled.contains(kind) {
                let head = [b"__", prefix.as_bytes(), b"@", db, b"__:"];
                let parts = head.iter().chain(subject).copied();
                let mut channel = Vec::with_capacity(parts.clone().map(<[u8]>::len).sum());
                for part in parts {
                    channel.extend_from_slice(part);
                }
                publish(&channel, message);
            }
        };

        send(EventClass::KEYSPACE, "keyspace", &[key], name);
        send(EventClass::KEYEVENT, "keyevent", &[name], key);
        if self.fields.is_empty() {
            return;
        }

        let fields: Vec<_> = self.fields.iter().map(|field| with_length(field)).collect();
        let fields = &fields.join(&b',')[..];
        send(EventClass::SUBKEYSPACE, "subkeyspace", &[key], &[name, fields].join(&b'|'));
        let message = [&with_length(key), fields].join(&b'|');
        send(EventClass::SUBKEYEVENT, "subkeyevent", &[name], &message);
        // If the key contained a newline, a subscriber could not tell where the field begins.
        if !key.contains(&b'\n') {
            for field in &self.fields {
                send(EventClass::SUBKEYSPACE_ITEM, "subkeyspaceitem", &[key, b"\n", field], name);
            }
        }
        send(EventClass::SUBKEYSPACE_EVENT, "subkeyspaceevent", &[name, b"|", key], fields);
    }
}

/// Returns `<length>:<text>`.
fn with_length(text: &[u8]) -> Vec<u8> {
    [itoa::Buffer::new().format(text.len()).as_bytes(), b":", text].concat()
}

/// The keyspace events that wait to be published, oldest first.
#[derive(Debug, Default)]
pub struct Events {
    pub(crate) enabled: EventClass,
    pub(crate) queue: Vec<KeyspaceEvent>,
}

impl Events {
    /// Sets the event classes to publish. Nothing is published unless `classes` also contains a
    /// channel type, such as `K` in notify-keyspace-events.
    pub fn set_classes(&mut self, classes: EventClass) {
        let published = classes.intersects(EventClass::CHANNELS);
        self.enabled = if published { classes } else { EventClass::empty() };
    }

    #[inline]
    pub fn has_pending(&self) -> bool {
        !self.queue.is_empty()
    }

    #[inline]
    pub(crate) fn notify(&mut self, class: EventClass, name: &'static str, db: usize, key: &[u8]) {
        if self.enabled.intersects(class) {
            self.queue.push(KeyspaceEvent { name, db, key: key.into(), fields: Vec::new() });
        }
    }

    /// Whether the events of a class are published on a channel that names fields or members.
    #[inline]
    pub(crate) fn reports_elements(&self, class: EventClass) -> bool {
        self.enabled.contains(class) && self.enabled.intersects(EventClass::FIELD_CHANNELS)
    }

    /// Queues an event of a hash or set. Its elements are copied only if a channel needs them.
    #[inline]
    pub(crate) fn notify_fields<'f>(
        &mut self,
        class: EventClass,
        name: &'static str,
        db: usize,
        key: &[u8],
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        if self.enabled.contains(class) {
            let fields =
                if self.reports_elements(class) { fields.map(Box::from).collect() } else { vec![] };
            self.queue.push(KeyspaceEvent { name, db, key: key.into(), fields });
        }
    }
}
