//! Values that are owned ([`Document`]) or borrowed ([`Node`]), in any encoding.

use std::sync::Arc;

use base::alloc::{Mover, size_class};

use super::builder::{self, Builder, FLOATS_MAX};
use super::packed::{self, ARRAY, Item, OBJECT};
use super::tree::{Entries, Tree};
use super::{Error, Number, Precision};

/// Any JSON value. A clone copies at most one packed item, and shares all else.
#[derive(Clone, Debug)]
pub struct Document(pub(super) Owned);

#[derive(Clone, Debug)]
pub(super) enum Owned {
    Packed { tag: u8, body: Box<[u8]> },
    LongString(Arc<Vec<u8>>),
    Tree(Arc<Tree>),
}

/// The memory of an `Arc<T>` with its two counters.
pub(super) const fn arc_bytes<T>() -> usize {
    size_class(size_of::<(usize, usize, T)>())
}

impl Document {
    pub fn root(&self) -> Node<'_> {
        Node(match &self.0 {
            Owned::Packed { tag, body } => Borrowed::Packed(Item { tag: *tag, body }),
            Owned::LongString(text) => Borrowed::LongString(text),
            Owned::Tree(tree) => Borrowed::Tree(tree),
        })
    }

    /// Takes constant time. Shared parts count in full.
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Owned::Packed { body, .. } => size_class(body.len()),
            Owned::LongString(text) => arc_bytes::<Vec<u8>>() + size_class(text.capacity()),
            Owned::Tree(tree) => tree.heap_bytes(),
        }
    }

    /// Moves some allocations out of sparse pages. Returns the next cursor, or 0 at the end.
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        match &mut self.0 {
            Owned::Packed { body, .. } => mover.bytes(body),
            Owned::LongString(text) => Arc::get_mut(text).map_or((), |text| mover.vec(text)),
            Owned::Tree(tree) => {
                return Arc::get_mut(tree).map_or(0, |it| it.relocate(cursor, mover));
            }
        }
        0
    }
}

impl From<Number> for Document {
    fn from(number: Number) -> Self {
        let mut bytes = Vec::with_capacity(16);
        packed::write_number(&mut bytes, number);
        builder::Built::Packed.into_document(&bytes)
    }
}

/// A value in a document.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a>(pub(super) Borrowed<'a>);

#[derive(Clone, Copy, Debug)]
pub(super) enum Borrowed<'a> {
    Packed(Item<'a>),
    LongString(&'a Arc<Vec<u8>>),
    Tree(&'a Arc<Tree>),
}

#[derive(Clone, Copy, Debug)]
pub enum View<'a> {
    Null,
    Bool(bool),
    Number(Number),
    /// UTF-8, without escapes.
    String(&'a [u8]),
    Array(Container<'a>),
    Object(Container<'a>),
}

impl<'a> From<Item<'a>> for Node<'a> {
    fn from(item: Item<'a>) -> Self {
        Node(Borrowed::Packed(item))
    }
}

impl<'a> Node<'a> {
    pub const EMPTY_ARRAY: Self = Node::of_tag(ARRAY);
    pub const EMPTY_OBJECT: Self = Node::of_tag(OBJECT);

    pub fn boolean(value: bool) -> Self {
        Node::of_tag(if value { packed::TRUE } else { packed::FALSE })
    }

    const fn of_tag(tag: u8) -> Self {
        Node(Borrowed::Packed(Item { tag, body: &[] }))
    }

    #[inline]
    pub fn view(self) -> View<'a> {
        match self.0 {
            Borrowed::LongString(text) => View::String(text),
            Borrowed::Tree(tree) if tree.tag == OBJECT => {
                View::Object(Container(Parts::Tree(tree)))
            }
            Borrowed::Tree(tree) => View::Array(Container(Parts::Tree(tree))),
            Borrowed::Packed(item) => match item.tag {
                packed::NULL => View::Null,
                packed::FALSE | packed::TRUE => View::Bool(item.tag == packed::TRUE),
                packed::STRING | packed::SHORT_STRING.. => View::String(item.body),
                OBJECT => View::Object(Container(Parts::Packed(item))),
                ARRAY..=packed::ARRAY_LAST => View::Array(Container(Parts::Packed(item))),
                _ => View::Number(item.number()),
            },
        }
    }

    /// Unlike [`Node::view`], this spends no time on a number.
    pub(super) fn container(self) -> Option<Container<'a>> {
        match self.0 {
            Borrowed::Tree(tree) => Some(Container(Parts::Tree(tree))),
            Borrowed::Packed(item @ Item { tag: OBJECT..=packed::ARRAY_LAST, .. }) => {
                Some(Container(Parts::Packed(item)))
            }
            _ => None,
        }
    }

    pub fn as_array(self) -> Option<Container<'a>> {
        self.container().filter(|it| it.tag() == ARRAY)
    }

    pub fn as_object(self) -> Option<Container<'a>> {
        self.container().filter(|it| it.tag() == OBJECT)
    }

    pub fn as_string(self) -> Option<&'a [u8]> {
        if let View::String(text) = self.view() { Some(text) } else { None }
    }

    pub fn as_number(self) -> Option<Number> {
        if let View::Number(number) = self.view() { Some(number) } else { None }
    }

    pub fn is_null(self) -> bool {
        matches!(self.0, Borrowed::Packed(Item { tag: packed::NULL, .. }))
    }

    /// About the memory of the value, in constant time. Its compact text is at most seven times
    /// as long.
    pub fn bytes(self) -> usize {
        match self.0 {
            Borrowed::Packed(item) => 1 + item.body.len(),
            Borrowed::LongString(text) => text.len(),
            Borrowed::Tree(tree) => tree.heap_bytes(),
        }
    }

    /// The number of nested containers.
    pub(super) fn depth(self) -> usize {
        self.container().map_or(0, |it| 1 + it.iter().map(Node::depth).max().unwrap_or(0))
    }

    /// The order of members does not matter. `same` compares numbers.
    pub fn equals(self, other: Node<'_>, same: fn(Number, Number) -> bool) -> bool {
        match (self.view(), other.view()) {
            (View::Null, View::Null) => true,
            (View::Bool(left), View::Bool(right)) => left == right,
            (View::Number(left), View::Number(right)) => same(left, right),
            (View::String(left), View::String(right)) => left == right,
            (View::Array(left), View::Array(right)) => {
                left.len() == right.len()
                    && left.iter().zip(right.iter()).all(|(left, right)| left.equals(right, same))
            }
            (View::Object(left), View::Object(right)) => {
                let has =
                    |(name, value)| right.find(name).is_some_and(|it| it.1.equals(value, same));
                left.len() == right.len() && left.entries().all(has)
            }
            _ => false,
        }
    }

    /// Shares a big value, and copies a small one.
    pub(super) fn share(self) -> Document {
        Document(match self.0 {
            Borrowed::Packed(Item { tag, body }) => Owned::Packed { tag, body: body.into() },
            Borrowed::LongString(text) => Owned::LongString(text.clone()),
            Borrowed::Tree(tree) => Owned::Tree(tree.clone()),
        })
    }

    /// Returns a copy that shares nothing. If the parts of one document shared memory, its text
    /// could be far beyond `maxmemory`.
    pub(super) fn copy(self) -> Document {
        match self.0 {
            Borrowed::Packed(_) => self.share(),
            Borrowed::LongString(text) => Document(Owned::LongString(Arc::new(text.to_vec()))),
            Borrowed::Tree(tree) => builder::collect(
                tree.tag,
                &mut tree.entries_from(0).map(|(name, it)| (name, it.copy())),
            ),
        }
    }

    /// Returns a copy in which each array that has only numbers is rounded.
    pub fn rounded(self, precision: Precision) -> Result<Document, Error> {
        let Some(container) = self.container() else { return Ok(self.share()) };
        let rounds =
            container.tag() == ARRAY && container.iter().all(|it| it.as_number().is_some());
        let mut bytes = Vec::new();
        let mut out = Builder::new(&mut bytes, container.tag());
        for (name, value) in container.entries() {
            match value.as_number() {
                Some(number) if rounds => {
                    out.push(name, Document::from(precision.round(number)?).root())
                }
                _ => out.push(name, value.rounded(precision)?.root()),
            }
        }
        Ok(out.finish(FLOATS_MAX).into_document(&bytes))
    }
}

/// An array or an object. An *entry* is an element or a member, and has a position from 0 on.
#[derive(Clone, Copy, Debug)]
pub struct Container<'a>(Parts<'a>);

#[derive(Clone, Copy, Debug)]
enum Parts<'a> {
    Packed(Item<'a>),
    Tree(&'a Tree),
}

impl<'a> Container<'a> {
    /// [`ARRAY`] or [`OBJECT`].
    pub(super) fn tag(self) -> u8 {
        match self.0 {
            Parts::Packed(item) => item.tag.min(ARRAY),
            Parts::Tree(tree) => tree.tag,
        }
    }

    pub fn len(self) -> usize {
        match self.0 {
            Parts::Packed(item) => item.entries().len(),
            Parts::Tree(tree) => tree.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        self.get(0).is_none()
    }

    pub fn iter(self) -> impl Iterator<Item = Node<'a>> + Clone {
        self.entries().map(|(_, value)| value)
    }

    /// Yields names and values. The names in an array are empty.
    pub fn entries(self) -> Entries<'a> {
        self.entries_from(0)
    }

    pub fn entries_from(self, position: usize) -> Entries<'a> {
        match self.0 {
            Parts::Packed(item) => Entries::new(item, position, &[]),
            Parts::Tree(tree) => tree.entries_from(position),
        }
    }

    pub fn get(self, position: usize) -> Option<Node<'a>> {
        self.entries_from(position).next().map(|(_, value)| value)
    }

    /// Returns the position and the value of a member of an object.
    pub fn find(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        let check = |(at, (known, value)): (_, (&[u8], _))| (known == name).then_some((at, value));
        match self.0 {
            Parts::Tree(Tree { names: Some(names), .. }) => {
                names.candidates(name).find_map(|at| check((at, self.entries_from(at).next()?)))
            }
            _ => self.entries().enumerate().find_map(check),
        }
    }

    /// The elements as little-endian `f32`, if the array stores them so. Other arrays may have
    /// only numbers, too.
    pub fn packed_f32s(self) -> Option<&'a [u8]> {
        let Parts::Packed(Item { tag, body }) = self.0 else { return None };
        [ARRAY + packed::F32_EXACT, ARRAY + packed::F32_TEXT].contains(&tag).then_some(body)
    }
}
