//! The packed encoding of small values. It is never written to disk, so readers can trust it.
//!
//! An *item* consists of a one-byte tag and a body. Either the tag implies the length of the body,
//! or a two-byte length follows the tag, so any item can be skipped in constant time. Numbers are
//! little-endian.
//!
//! The body of an array is a sequence of items. In an object, each item is preceded by its name. An
//! array of floats stores only the bodies of its elements, because its own tag implies theirs.

use super::number::{Number, by_text};

pub const NULL: u8 = 0;
pub const FALSE: u8 = 1;
pub const TRUE: u8 = 2;
/// An `f32` that represents its exact value.
pub const F32_EXACT: u8 = 3;
/// An `f32` that represents the value of its shortest decimal text (see [`by_text`]).
pub const F32_TEXT: u8 = 4;
pub const F64: u8 = 5;
/// Signed integers of 1 to 9 bytes.
const INT: u8 = 6;
const INT_LAST: u8 = 14;
pub const STRING: u8 = 15;
pub const OBJECT: u8 = 16;
pub const ARRAY: u8 = 17;
/// The tags above [`ARRAY`], up to this one, are arrays of floats: `ARRAY` plus the element tag.
pub const ARRAY_LAST: u8 = ARRAY + F64;
/// `SMALL_INT + n` is the integer `n`. It has no body.
const SMALL_INT: u8 = ARRAY_LAST + 1;
/// `SHORT_STRING + n` is a string of `n` bytes.
pub const SHORT_STRING: u8 = 128;

/// Replaces the one-byte length of a long name. The real length follows in eight bytes.
const LONG_NAME: u8 = u8::MAX;

#[derive(Clone, Copy, Debug)]
pub struct PackedItem<'a> {
    pub tag: u8,
    pub body: &'a [u8],
}

/// Returns the body length that `tag` implies, or `None` if the length is stored explicitly.
#[inline]
fn implied_len(tag: u8) -> Option<usize> {
    match tag {
        SHORT_STRING.. => Some(usize::from(tag - SHORT_STRING)),
        NULL | FALSE | TRUE | SMALL_INT..SHORT_STRING => Some(0),
        F32_EXACT | F32_TEXT => Some(4),
        F64 => Some(8),
        INT..=INT_LAST => Some(usize::from(tag - INT) + 1),
        STRING..=ARRAY_LAST => None,
    }
}

#[inline]
fn take<'a>(bytes: &mut &'a [u8], len: usize) -> &'a [u8] {
    bytes.split_off(..len).expect("a whole item")
}

#[inline]
fn fixed<const LEN: usize>(bytes: &[u8]) -> [u8; LEN] {
    bytes.try_into().expect("the length that the tag implies")
}

impl<'a> PackedItem<'a> {
    /// Takes an item from the front of `bytes`.
    #[inline(always)]
    pub fn read(bytes: &mut &'a [u8]) -> Self {
        PackedItem::read_body(take(bytes, 1)[0], bytes)
    }

    #[inline(always)]
    fn read_body(tag: u8, bytes: &mut &'a [u8]) -> Self {
        let len =
            implied_len(tag).unwrap_or_else(|| u16::from_le_bytes(fixed(take(bytes, 2))).into());
        PackedItem { tag, body: take(bytes, len) }
    }

    pub fn string(body: &'a [u8]) -> Self {
        PackedItem {
            tag: u8::try_from(usize::from(SHORT_STRING) + body.len()).unwrap_or(STRING),
            body,
        }
    }

    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match implied_len(self.tag) {
            Some(_) => out.push(self.tag),
            None => out.extend_from_slice(&header(self.tag, self.body.len())),
        }
        out.extend_from_slice(self.body);
    }

    /// The item must be a number.
    pub fn number(self) -> Number {
        match self.tag {
            F32_EXACT => Number::Float(self.f32().into()),
            F32_TEXT => Number::Float(by_text(self.f32())),
            F64 => Number::Float(f64::from_le_bytes(fixed(self.body))),
            INT..=INT_LAST => {
                let (&high, low) = self.body.split_last().expect("an integer has a byte");
                Number::Int(
                    low.iter()
                        .rfold((high as i8).into(), |int, &byte| (int << 8) | i128::from(byte)),
                )
            }
            tag => Number::Int((tag - SMALL_INT).into()),
        }
    }

    pub fn f32(self) -> f32 {
        f32::from_le_bytes(fixed(self.body))
    }

    /// The item must be a container.
    pub fn entries(self) -> Entries<'a> {
        Entries { tag: self.tag, rest: self.body }
    }
}

pub const HEADER_BYTES: usize = 3;

pub fn header(tag: u8, len: usize) -> [u8; HEADER_BYTES] {
    let [low, high] = u16::try_from(len).expect("a packed value is small").to_le_bytes();
    [tag, low, high]
}

pub fn write_name(out: &mut Vec<u8>, name: &[u8]) {
    if name.len() < LONG_NAME.into() {
        out.push(name.len() as u8);
    } else {
        out.push(LONG_NAME);
        out.extend_from_slice(&(name.len() as u64).to_le_bytes());
    }
    out.extend_from_slice(name);
}

pub fn write_number(out: &mut Vec<u8>, number: Number) {
    let mut write = |tag, body: &[u8]| PackedItem { tag, body }.write(out);
    match number {
        Number::Int(int) if (0..(SHORT_STRING - SMALL_INT).into()).contains(&int) => {
            write(SMALL_INT + int as u8, &[]);
        }
        Number::Int(int) => {
            // The index of the last byte needed for the significant bits and a sign bit.
            let last = (i128::BITS - int.max(!int).leading_zeros()) as u8 / 8;
            write(INT + last, &int.to_le_bytes()[..=last.into()]);
        }
        Number::Float(float) => match float as f32 {
            narrow if f64::from(narrow) == float => write(F32_EXACT, &narrow.to_le_bytes()),
            narrow if by_text(narrow) == float => write(F32_TEXT, &narrow.to_le_bytes()),
            _ => write(F64, &float.to_le_bytes()),
        },
    }
}

/// Re-encodes `container` as an array of floats, and returns the new tag and body. Returns `None`
/// if that would change a value or take more space.
pub fn pack_floats(container: PackedItem<'_>) -> Option<(u8, Vec<u8>)> {
    let items = || container.entries().map(|(_, item)| item);
    if container.tag != ARRAY || !items().all(|item| matches!(item.tag, F32_EXACT..=F64)) {
        return None;
    }

    // All elements must use the same encoding.
    let fits_text =
        |item: PackedItem| item.tag == F32_TEXT || by_text(item.f32()) == f64::from(item.f32());
    let tag = match items().map(|item| item.tag).max()? {
        F32_TEXT if !items().all(fits_text) => return None,
        tag => tag,
    };
    let len = items().count() * implied_len(tag)?;
    if len > container.body.len() {
        return None;
    }

    let mut body = Vec::with_capacity(len);
    for item in items() {
        match tag {
            F64 => body.extend(item.number().as_f64().to_le_bytes()),
            _ => body.extend(item.f32().to_le_bytes()),
        }
    }
    Some((ARRAY + tag, body))
}

/// An iterator over the names and items of a packed container. Array elements have empty names.
#[derive(Clone, Debug, Default)]
pub struct Entries<'a> {
    tag: u8,
    pub rest: &'a [u8],
}

impl Entries<'_> {
    /// Returns the size of an entry if it is fixed, as in an array of floats.
    fn stride(&self) -> Option<usize> {
        if self.tag > ARRAY { implied_len(self.tag - ARRAY) } else { None }
    }

    pub fn len(&self) -> usize {
        self.stride().map_or_else(|| self.clone().count(), |stride| self.rest.len() / stride)
    }

    pub fn advance(&mut self, count: usize) {
        match self.stride() {
            Some(stride) => {
                self.rest = self.rest.get(count.saturating_mul(stride)..).unwrap_or(&[])
            }
            None => for _ in self.take(count) {},
        }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], PackedItem<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let rest = &mut self.rest;
        if rest.is_empty() {
            return None;
        }
        Some(match self.tag {
            OBJECT => {
                let len = match take(rest, 1)[0] {
                    LONG_NAME => u64::from_le_bytes(fixed(take(rest, 8))) as usize,
                    len => len.into(),
                };
                (take(rest, len), PackedItem::read(rest))
            }
            ARRAY => (&[], PackedItem::read(rest)),
            tag => (&[], PackedItem::read_body(tag - ARRAY, rest)),
        })
    }
}
