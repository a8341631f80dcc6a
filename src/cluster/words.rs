//! The text format of the autopilot's messages and state. A value is a sequence of words, as in a
//! configuration file. A struct is its fields in order. A list begins with its length, and a
//! missing value is `-`. All other data uses `base/format.rs`.

use std::collections::BTreeSet;
use std::iter::Peekable;

use super::{MigrationId, NodeId, ShardId, SlotSet};
use crate::base::bounds::Bounds;
use crate::base::limits::SLOTS;
use crate::base::text::{repr_into, split_args};
use crate::keyspace::Slot;
use crate::shard::Term;

/// The words that are not read yet.
pub(crate) struct Input {
    words: Peekable<std::vec::IntoIter<Vec<u8>>>,
    pub(crate) bounds: Bounds,
}

impl Input {
    pub(crate) fn next(&mut self) -> Option<Vec<u8>> {
        self.words.next()
    }
}

impl Bounds {
    pub(crate) fn amount(&self, number: u64) -> Option<u64> {
        Some(number.min(1 << 42))
    }
}

pub(crate) trait Words: Sized {
    /// Appends the value. A space follows each word.
    fn put(&self, out: &mut Vec<u8>);

    /// Reads a value. The input is not trusted.
    fn take(input: &mut Input) -> Option<Self>;

    fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        self.put(&mut text);
        text.pop();
        text
    }

    /// Reads a text whose numbers must be within `bounds`. The result has what `bounds` has noted.
    fn from_peer(text: &[u8], bounds: Bounds) -> Option<(Self, Bounds)> {
        let mut input = Input { words: split_args(text)?.into_iter().peekable(), bounds };
        let value = Self::take(&mut input)?;
        input.next().is_none().then_some((value, input.bounds))
    }
}

pub(crate) fn put_word(out: &mut Vec<u8>, word: &str) {
    out.extend_from_slice(word.as_bytes());
    out.push(b' ');
}

/// Reads a field. A number may name the method of [`Bounds`] that checks it.
macro_rules! take_field {
    ($input:ident) => {
        $crate::cluster::words::Words::take($input)?
    };
    ($input:ident, $check:ident) => {{
        let number = $crate::cluster::words::Words::take($input)?;
        $input.bounds.$check(number)?
    }};
}

/// Implements [`Words`] for a struct. `field: check` names a check, as in `take_field`.
macro_rules! struct_words {
    ($type:ty { $($field:ident $(: $check:ident)?),* }) => {
        impl $crate::cluster::words::Words for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::cluster::words::Words::put(&self.$field, out);)*
            }

            fn take(input: &mut $crate::cluster::words::Input) -> Option<Self> {
                Some(Self { $($field: $crate::cluster::words::take_field!(input $(, $check)?)),* })
            }
        }
    };
}

/// Implements [`Words`] for an enum. The first word names the variant.
macro_rules! enum_words {
    ($type:ty {
        $($name:literal => $variant:ident { $($field:ident $(: $check:ident)?),* }),* $(,)?
    }) => {
        impl $crate::cluster::words::Words for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        $crate::cluster::words::put_word(out, $name);
                        $($crate::cluster::words::Words::put($field, out);)*
                    })*
                }
            }

            fn take(input: &mut $crate::cluster::words::Input) -> Option<Self> {
                match str::from_utf8(&input.next()?).ok()? {
                    $($name => Some(Self::$variant {
                        $($field: $crate::cluster::words::take_field!(input $(, $check)?)),*
                    }),)*
                    _ => None,
                }
            }
        }
    };
}

pub(crate) use {enum_words, struct_words, take_field};

impl Words for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_word(out, itoa::Buffer::new().format(*self));
    }

    fn take(input: &mut Input) -> Option<Self> {
        str::from_utf8(&input.next()?).ok()?.parse().ok()
    }
}

impl Words for bool {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(*self).put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        u64::take(input).map(|number| number != 0)
    }
}

/// Implements [`Words`] for a type that is a `u64` with a smaller range.
macro_rules! number_words {
    ($($type:ty),*) => {$(
        impl Words for $type {
            fn put(&self, out: &mut Vec<u8>) {
                u64::try_from(*self).unwrap_or(u64::MAX).put(out);
            }

            fn take(input: &mut Input) -> Option<Self> {
                u64::take(input)?.try_into().ok()
            }
        }
    )*};
}
number_words!(u16, u32, usize, std::num::NonZeroU64);

impl Words for Slot {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.0).put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        u64::take(input).filter(|&slot| slot < SLOTS as u64).map(|slot| Slot(slot as u16))
    }
}

macro_rules! id_words {
    ($($type:ty),*) => {$(
        impl Words for $type {
            fn put(&self, out: &mut Vec<u8>) {
                put_word(out, self.as_str());
            }

            fn take(input: &mut Input) -> Option<Self> {
                <$type>::parse(&input.next()?).ok()
            }
        }
    )*};
}
id_words!(NodeId, ShardId, MigrationId);

/// The name of a key, in quotes.
impl Words for Box<[u8]> {
    fn put(&self, out: &mut Vec<u8>) {
        repr_into(out, self);
        out.push(b' ');
    }

    fn take(input: &mut Input) -> Option<Self> {
        input.next().map(Vec::into_boxed_slice)
    }
}

/// Text for people, in quotes. It fits into a line of INFO or of the server log.
impl Words for String {
    fn put(&self, out: &mut Vec<u8>) {
        repr_into(out, self.as_bytes());
        out.push(b' ');
    }

    fn take(input: &mut Input) -> Option<Self> {
        Some(String::from_utf8_lossy(&input.next()?).replace(char::is_control, " "))
    }
}

impl Words for Box<str> {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_string().put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        String::take(input).map(Into::into)
    }
}

impl<T: Words> Words for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        T::take(input).map(Box::new)
    }
}

impl<T: Words> Words for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.put(out),
            None => put_word(out, "-"),
        }
    }

    fn take(input: &mut Input) -> Option<Self> {
        if input.words.next_if(|word| word == b"-").is_some() {
            Some(None)
        } else {
            T::take(input).map(Some)
        }
    }
}

impl<A: Words, B: Words> Words for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        Some((A::take(input)?, B::take(input)?))
    }
}

fn put_list<'a, T: Words + 'a>(items: impl ExactSizeIterator<Item = &'a T>, out: &mut Vec<u8>) {
    (items.len() as u64).put(out);
    items.for_each(|item| item.put(out));
}

/// Memory grows only with the words that are there, not with the stated length.
fn take_list<T: Words, List: FromIterator<T>>(input: &mut Input) -> Option<List> {
    (0..u64::take(input)?).map(|_| T::take(input)).collect()
}

impl<T: Words> Words for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(self.iter(), out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        take_list(input)
    }
}

impl<T: Words + Ord> Words for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(self.iter(), out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        take_list(input)
    }
}

/// A list of ranges, in order.
impl Words for SlotSet {
    fn put(&self, out: &mut Vec<u8>) {
        self.ranges().put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        let ranges = Vec::<(Slot, Slot)>::take(input)?;
        let slots = ranges.iter().flat_map(|(first, last)| first.0..=last.0).map(Slot);
        ranges.is_sorted_by(|a, b| a.1 < b.0 && a.0 <= a.1).then(|| slots.collect())
    }
}

struct_words!(Term<NodeId> { epoch: epoch, primary });
