//! A string that has its own allocation. Other owners can share the bytes of a long string, for
//! example replies and snapshots that contain it. If the string changes while its bytes are shared,
//! they are copied first.

use std::ops::Deref;
use std::sync::Arc;

use crate::base::alloc::{Mover, usable_size};
use crate::data::listpack::Element;
use crate::resp::{Arg, Blob, blob_bytes};

#[derive(Clone, Debug)]
pub enum Text {
    /// Bytes without other owners.
    Own(Vec<u8>),
    /// Bytes that may have other owners.
    Shared(Blob),
}

const _: () = assert!(size_of::<Text>() == size_of::<Vec<u8>>());

impl Text {
    /// Returns the bytes for a change. Copies them first if they have other owners.
    pub fn edit(&mut self) -> &mut Vec<u8> {
        if let Text::Shared(blob) = self {
            *self = Text::Own(Arc::unwrap_or_clone(std::mem::take(blob)));
        }
        match self {
            Text::Own(bytes) => bytes,
            Text::Shared(_) => unreachable!("the shared bytes were replaced above"),
        }
    }

    /// Shares the bytes with a new owner, without copying them.
    pub fn share(&mut self) -> Blob {
        if let Text::Own(bytes) = self {
            *self = Text::Shared(Arc::new(std::mem::take(bytes)));
        }
        match self {
            Text::Shared(blob) => Arc::clone(blob),
            Text::Own(_) => unreachable!("the bytes were made shared above"),
        }
    }

    /// Moves the bytes out of a sparse page, unless they have other owners.
    pub fn relocate(&mut self, mover: &mut Mover) {
        if let Text::Shared(blob) = self
            && let Some(bytes) = Arc::get_mut(blob)
        {
            // This also frees the reference counts.
            *self = Text::Own(std::mem::take(bytes));
        }
        if let Text::Own(bytes) = self {
            mover.vec(bytes);
        }
    }

    pub fn capacity(&self) -> usize {
        match self {
            Text::Own(bytes) => bytes.capacity(),
            Text::Shared(blob) => blob.capacity(),
        }
    }

    /// Returns the heap memory in bytes, even if the string is shared.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Text::Own(bytes) => usable_size(bytes.capacity()),
            Text::Shared(blob) => blob_bytes(blob),
        }
    }
}

impl Deref for Text {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Text::Own(bytes) => bytes,
            Text::Shared(blob) => blob,
        }
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self[..] == other[..]
    }
}

/// Copies an element, unless it can be shared.
impl From<Element<'_>> for Text {
    fn from(element: Element<'_>) -> Self {
        match element {
            Element::Blob(blob) => Text::Shared(Blob::clone(blob)),
            element => Text::Own(element.to_vec()),
        }
    }
}

impl<'a> From<&'a Text> for Arg<'a> {
    fn from(text: &'a Text) -> Self {
        match text {
            Text::Own(bytes) => Arg::Bytes(bytes),
            Text::Shared(blob) => Arg::Blob(blob),
        }
    }
}

impl From<Vec<u8>> for Text {
    fn from(bytes: Vec<u8>) -> Self {
        Text::Own(bytes)
    }
}

impl From<Blob> for Text {
    fn from(blob: Blob) -> Self {
        Text::Shared(blob)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_bytes_are_copied_only_for_a_change() {
        let mut text = Text::from(vec![7; 1000]);
        let address = text.as_ptr();
        let reply = text.share();
        assert_eq!((reply.as_ptr(), text.clone().as_ptr()), (address, address));
        text.edit().push(8);
        assert_eq!((reply.len(), text.len()), (1000, 1001));
        drop(reply);
        let address = text.as_ptr();
        drop(text.share());
        text.edit()[0] = 1;
        assert_eq!((text.as_ptr(), text[0], text[1000]), (address, 1, 8));
    }
}
