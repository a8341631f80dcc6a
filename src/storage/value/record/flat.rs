//! Makes the walk of a snapshot cheap. A record without other allocations is *flat*. The walk
//! copies its bytes as they are, and another thread encodes them.

use std::mem::offset_of;

use super::{FLAG_EXPIRES, FORM_SHIFT, Form, HEADER_BYTES, Header, LONG_KEY, Record};
use crate::data::prefetch::prefetch;
use crate::value::{Encoding, ValueRef};

const LINE_BYTES: usize = 64;
/// The processor finds the rest of a longer value by itself.
const PREFETCHED_BYTES_MAX: usize = 1024;

/// What a file contains of a record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct View<'a> {
    pub key: &'a [u8],
    pub value: ValueRef<'a>,
    pub expire_at: Option<i64>,
}

impl<'a> View<'a> {
    /// Takes one result of [`Record::flat`] from the beginning of `bytes`.
    pub fn take_flat(bytes: &mut &'a [u8]) -> Option<View<'a>> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            bytes.split_off(..N)?.try_into().ok()
        }
        const {
            assert!(offset_of!(Header, key_len) == 4 && offset_of!(Header, inline_len) == 6);
            assert!(HEADER_BYTES == 8);
        }
        let meta = u32::from_ne_bytes(take(bytes)?);
        let key_len = usize::from(u16::from_ne_bytes(take(bytes)?));
        let inline_len = usize::from(u16::from_ne_bytes(take(bytes)?));
        let mut number_if = |has| if has { take(bytes).map(i64::from_ne_bytes) } else { None };
        let expire_at = number_if(meta & FLAG_EXPIRES != 0);
        let number = number_if(meta >> FORM_SHIFT == Form::Int as u32);
        let key_len =
            if key_len == LONG_KEY { u32::from_ne_bytes(take(bytes)?) as usize } else { key_len };
        let (key, text) = (bytes.split_off(..key_len)?, bytes.split_off(..inline_len)?);
        Some(View { key, value: number.map_or(ValueRef::String(text), ValueRef::Int), expire_at })
    }
}

impl Record {
    #[inline]
    pub fn view(&self) -> View<'_> {
        View { key: self.key(), value: self.value(), expire_at: self.expire_at() }
    }

    /// Returns all bytes of a flat record.
    #[inline(always)]
    pub fn flat(&self) -> Option<&[u8]> {
        if self.is_boxed() {
            return None;
        }
        // SAFETY: the parts of a flat record are initialised numbers and bytes without gaps. They
        // are borrowed together with `self`.
        Some(unsafe { std::slice::from_raw_parts(self.at(0), self.shape().bytes()) })
    }

    /// Prefetches the beginning of the value.
    #[inline]
    pub fn prefetch_value(&self) {
        if self.is_boxed() {
            prefetch(self.value_address());
        }
    }

    /// Prefetches the rest of a small value, some time after [`Record::prefetch_value`]. Returns
    /// about the size of the record with its value.
    #[inline]
    pub fn prefetch_rest(&self) -> usize {
        let Some(flat) = self.flat() else { return self.prefetch_boxed() };
        if flat.len() > LINE_BYTES {
            prefetch_after_first_line(flat.as_ptr(), flat.len());
        }
        flat.len()
    }

    fn prefetch_boxed(&self) -> usize {
        let bytes = self.heap_bytes();
        match (self.encoding(), self.value()) {
            (_, ValueRef::Extension(_)) => {}
            (Encoding::Raw | Encoding::Listpack | Encoding::Intset, _) => {
                prefetch_after_first_line(self.value_address(), bytes - self.shape().class());
            }
            (_, ValueRef::Hash(hash)) => hash.prefetch_bucket(0),
            _ => {}
        }
        bytes
    }

    /// Returns the first allocation of the value, without waiting for its memory.
    fn value_address(&self) -> *const u8 {
        match self.value() {
            ValueRef::Int(_) => self.address(),
            ValueRef::String(bytes) => bytes.as_ptr(),
            ValueRef::List(list) => list.address(),
            ValueRef::Set(set) => set.address(),
            ValueRef::Hash(hash) => hash.address(),
            ValueRef::Zset(zset) => {
                zset.listpack().map_or(self.address(), |it| it.as_bytes().as_ptr())
            }
            ValueRef::Stream(stream) => std::ptr::from_ref(stream).cast(),
            ValueRef::Extension(value) => std::ptr::from_ref(value).cast(),
        }
    }
}

#[inline]
fn prefetch_after_first_line(start: *const u8, len: usize) {
    let end = start.addr() % LINE_BYTES + len.min(PREFETCHED_BYTES_MAX);
    (1..end.div_ceil(LINE_BYTES)).for_each(|line| prefetch(start.wrapping_add(line * LINE_BYTES)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::NewValue;

    #[test]
    fn flat_records_are_read_back() {
        for key_len in [0, 5, LONG_KEY - 1, LONG_KEY, LONG_KEY + 1] {
            for expire_at in [None, Some(-7)] {
                let records = [&b""[..], b"-12", b"text"]
                    .map(|it| Record::new(&vec![9; key_len], NewValue::from_bytes(it), expire_at));
                let bytes = records.each_ref().map(|it| it.flat().unwrap()).concat();
                let mut rest = &bytes[..];
                let found = std::iter::from_fn(|| View::take_flat(&mut rest));
                assert!(found.eq(records.iter().map(Record::view)));
            }
        }
    }
}
