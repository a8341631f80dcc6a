//! The value types that modules add to the six built-in types.
//!
//! A module implements [`Extension`] for its values and describes the type with a [`Kind`]. The
//! keyspace, snapshots and slot migration then handle these values without knowing the module.

use std::any::Any;
use std::fmt::Debug;
use std::sync::OnceLock;

use base::alloc::Mover;

static KINDS: OnceLock<Vec<&'static Kind>> = OnceLock::new();

/// Makes the types known to the process. Only the first call has an effect.
pub fn register(kinds: impl Iterator<Item = &'static Kind>) {
    KINDS.get_or_init(|| kinds.collect());
}

/// A value of a module type.
pub trait Extension: Any + Debug + Send + Sync {
    fn kind(&self) -> &'static Kind;

    /// Includes the box of the value. Must not walk over a big value.
    fn heap_bytes(&self) -> usize;

    /// Roughly the number of allocations.
    fn free_effort(&self) -> usize;

    /// Returns an equal value, for COPY.
    fn duplicate(&self) -> Box<dyn Extension>;

    /// The same for a snapshot, which reads it in another thread. A big value must share its parts.
    fn share(&mut self) -> Box<dyn Extension>;

    /// Writes the value in the format [`Kind::version`].
    fn save(&self, out: &mut dyn FnMut(Field<'_>));

    /// Writes fields that are equal exactly for equal values. DEBUG DIGEST uses them.
    fn contents(&self, out: &mut dyn FnMut(Field<'_>)) {
        self.save(out);
    }

    /// Writes commands that create the value. The data in each has about `bytes_max` at most.
    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]]));

    /// See [`super::ValueMut::relocate`].
    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64;
}

/// What the node knows of a module type.
#[derive(Debug)]
pub struct Kind {
    /// The nine characters that TYPE and the files show.
    pub name: &'static str,
    /// The newest format in files.
    pub version: u16,
    /// Reads a value in the given format. Returns `None` for a damaged value.
    pub load: fn(&mut dyn Fields, u16) -> Option<Box<dyn Extension>>,
}

/// Returns the registered types.
pub fn kinds() -> impl Iterator<Item = &'static Kind> + Clone {
    KINDS.get().into_iter().flatten().copied()
}

/// A [`Kind`] in one byte, so that [`super::Type`] stays small.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KindId(u8);

impl KindId {
    /// The name may be in any case.
    pub fn by_name(name: &[u8]) -> Option<KindId> {
        let index = kinds().position(|kind| name.eq_ignore_ascii_case(kind.name.as_bytes()))?;
        Some(KindId(index as u8))
    }

    #[inline(never)]
    pub fn of(value: &dyn Extension) -> KindId {
        KindId::by_name(value.kind().name.as_bytes()).expect("each type is in the list")
    }

    pub fn name(self) -> &'static str {
        kinds().nth(usize::from(self.0)).expect("the ID comes from the list").name
    }
}

/// A part of a module's value in a file.
#[derive(Clone, Copy, Debug)]
pub enum Field<'a> {
    /// Modules write a signed number as its 64 bits.
    Unsigned(u64),
    Float(f32),
    Double(f64),
    String(&'a [u8]),
    /// One string in pieces. All but the last have the same length. It is read as a `String`.
    Pages(&'a [&'a [u8]]),
}

impl Field<'_> {
    pub fn visit_bytes(self, visit: &mut dyn FnMut(&[u8])) {
        match self {
            Field::Unsigned(number) => visit(&number.to_le_bytes()),
            Field::Float(number) => visit(&number.to_le_bytes()),
            Field::Double(number) => visit(&number.to_le_bytes()),
            Field::String(bytes) => visit(bytes),
            Field::Pages(pages) => pages.iter().copied().for_each(visit),
        }
    }
}

/// Reads the fields of one value. Each method returns `None` at the end of the value, after
/// damage, and for a field of another kind.
pub trait Fields {
    fn field(&mut self) -> Option<Field<'_>>;

    fn unsigned(&mut self) -> Option<u64> {
        if let Field::Unsigned(number) = self.field()? { Some(number) } else { None }
    }

    fn double(&mut self) -> Option<f64> {
        if let Field::Double(number) = self.field()? { Some(number) } else { None }
    }

    fn string(&mut self) -> Option<&[u8]> {
        if let Field::String(bytes) = self.field()? { Some(bytes) } else { None }
    }
}

impl Clone for Box<dyn Extension> {
    fn clone(&self) -> Self {
        self.duplicate()
    }
}

/// This is slow. Only tests and debug assertions compare values.
impl PartialEq for dyn Extension {
    fn eq(&self, other: &Self) -> bool {
        let saved = |value: &Self| {
            let mut parts = vec![Vec::from(value.kind().name)];
            value.contents(&mut |field| field.visit_bytes(&mut |bytes| parts.push(bytes.to_vec())));
            parts
        };
        saved(self) == saved(other)
    }
}
