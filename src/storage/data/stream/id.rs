//! The ids of stream entries: a time and a sequence number. They are ordered like a single number
//! of 128 bits.

use arrayvec::ArrayVec;

/// The longest text of an id: two numbers of 20 digits and a separator.
const TEXT_BYTES_MAX: usize = 41;

/// An id as text, `ms-seq`.
pub type IdText = ArrayVec<u8, TEXT_BYTES_MAX>;

/// The id of a stream entry, written as `ms-seq`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// Usually the time at which the entry was added, in milliseconds since the Unix epoch.
    pub ms: u64,
    /// The sequence number, which distinguishes entries of the same time.
    pub seq: u64,
}

impl Id {
    /// The smallest id, which no entry has.
    pub const MIN: Id = Id { ms: 0, seq: 0 };
    pub const MAX: Id = Id { ms: u64::MAX, seq: u64::MAX };
    pub const BYTES: usize = 16;

    /// Returns the next id. Returns `None` for the greatest id.
    pub fn next(self) -> Option<Id> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Id { seq, ..self }),
            None => Some(Id { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// Returns the previous id. Returns `None` for the smallest id.
    pub fn prev(self) -> Option<Id> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Id { seq, ..self }),
            None => Some(Id { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Returns the id as bytes that sort in the same order as ids.
    pub fn to_bytes(self) -> [u8; Id::BYTES] {
        self.as_u128().to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; Id::BYTES]) -> Id {
        let number = u128::from_be_bytes(bytes);
        Id { ms: (number >> 64) as u64, seq: number as u64 }
    }

    pub fn as_u128(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    /// Formats the id with `separator` between its two parts. Clients see `-`.
    #[inline]
    pub fn joined_by(self, separator: u8) -> IdText {
        let mut text = IdText::new();
        let mut digits = itoa::Buffer::new();
        let mut put = |bytes: &[u8]| {
            let fits = text.try_extend_from_slice(bytes);
            debug_assert!(fits.is_ok());
        };
        put(digits.format(self.ms).as_bytes());
        put(&[separator]);
        put(digits.format(self.seq).as_bytes());
        text
    }

    /// Formats the id as `ms-seq`.
    #[inline]
    pub fn text(self) -> IdText {
        self.joined_by(b'-')
    }

    /// Returns the differences between the halves of this id and the halves of `master`. They wrap
    /// around.
    pub(super) fn delta(self, master: Id) -> (i64, i64) {
        (self.ms.wrapping_sub(master.ms) as i64, self.seq.wrapping_sub(master.seq) as i64)
    }

    /// Returns the id whose halves differ from this id by `ms` and `seq`. This is the inverse of
    /// [`Id::delta`].
    #[inline]
    pub(super) fn plus(self, ms: i64, seq: i64) -> Id {
        Id { ms: self.ms.wrapping_add(ms as u64), seq: self.seq.wrapping_add(seq as u64) }
    }
}
