//! Module types: the value types that modules add to the six built-in ones.
//!
//! A module implements [`Extension`] for its values and describes the type with a [`ModuleType`].
//! The keyspace, snapshots and slot migration can then handle these values without knowing the
//! module.

use std::any::Any;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

use base::alloc::Mover;

/// The registered module types. A [`ModuleTypeId`] is an index into this list.
static KINDS: OnceLock<Vec<&'static ModuleType>> = OnceLock::new();

/// Registers the module types for the whole process. Only the first call has an effect.
pub fn register(kinds: impl Iterator<Item = &'static ModuleType>) {
    KINDS.get_or_init(|| kinds.collect());
}

/// A value of a module type.
pub trait Extension: Any + Debug + Send + Sync {
    fn kind(&self) -> &'static ModuleType;

    /// Returns the heap memory in bytes, including the value's own box. Must not traverse a large
    /// value.
    fn heap_bytes(&self) -> usize;

    /// Returns the cost of freeing the value, roughly the number of allocations.
    fn free_effort(&self) -> usize;

    /// Returns an equal value, for COPY. It must not share memory with the original, because a
    /// replica or a restart loads the two separately.
    fn duplicate(&self) -> Box<dyn Extension>;

    /// Returns an equal value for a snapshot to read on another thread. A large value must share
    /// its parts instead of copying them.
    fn share(&mut self) -> Box<dyn Extension>;

    /// Serializes the value in the newest of [`ModuleType::versions`].
    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>));

    /// Emits a canonical form, which is equal exactly if the values are equal. Used by DEBUG
    /// DIGEST.
    fn contents(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        self.save(out);
    }

    /// Emits commands that recreate the value, each with at most about `bytes_max` bytes of data.
    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]]));

    /// Visits the names of the other keys that the value refers to, such as the compactions of a
    /// time series. `engine/dispatch/linked_keys.rs` has the rules for such links.
    fn links(&self, _visit: &mut dyn FnMut(&[u8])) {}

    /// Tells a value with links that its own key, or a linked one, has been renamed. This has
    /// overwritten any key that was named `to`.
    fn rename_link(&mut self, _from: &[u8], _to: &[u8]) {}

    /// Performs one step of defragmentation. See [`super::ValueMut::relocate`].
    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64;

    /// Returns the constructor of the type's [`KeyIndex`], if it has one.
    fn key_index(&self) -> Option<NewKeyIndex> {
        None
    }
}

/// Creates an empty [`KeyIndex`].
pub type NewKeyIndex = fn() -> Box<dyn KeyIndex>;

/// An index of all keys of one module type in one database, which needs no definition. The database
/// updates it whenever it stores or removes such a key, so both must be quick.
pub trait KeyIndex: Any + Send {
    /// Adds or updates the entry of a key.
    fn set(&mut self, key: &[u8], value: &dyn Extension);

    /// Removes the entry of a key, if there is one.
    fn remove(&mut self, key: &[u8]);

    fn is_empty(&self) -> bool;
}

/// The description of a module type.
#[derive(Debug)]
pub struct ModuleType {
    /// The name that TYPE shows. Unless the type is native, it has nine characters and is stored in
    /// RDB files.
    pub name: &'static str,
    /// The versions of the RDB encoding that `load` knows. Any other is refused as unsupported.
    pub versions: RangeInclusive<u16>,
    /// Reads a value in the given encoding version. Returns `None` if it is corrupt.
    pub load: fn(&mut dyn ModuleFields, u16) -> Option<Box<dyn Extension>>,
    /// Set if Redis has the type built in, rather than in a module.
    pub native: Option<NativeType>,
}

/// The properties of a *native* type, which is a module here but a core type in Redis.
///
/// Such a type has its own RDB type byte. Its fields are stored without tags, so its loader must
/// ask for each field by kind, and cannot use [`ModuleFields::field`].
#[derive(Clone, Copy, Debug)]
pub struct NativeType {
    /// The type byte in the files and payloads of Redis.
    pub rdb_type: u8,
    /// The first RDB version with that byte. A file gets this version only if it has such a value.
    pub rdb_version: u16,
    /// The reply of OBJECT ENCODING.
    pub encoding: &'static str,
}

/// Returns the registered types.
pub fn kinds() -> impl Iterator<Item = &'static ModuleType> + Clone {
    KINDS.get().into_iter().flatten().copied()
}

/// A [`ModuleType`] in one byte, so that [`super::ValueType`] stays small.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleTypeId(u8);

impl ModuleTypeId {
    /// Looks up a type by its name, ignoring case.
    pub fn by_name(name: &[u8]) -> Option<ModuleTypeId> {
        let index = kinds().position(|kind| name.eq_ignore_ascii_case(kind.name.as_bytes()))?;
        Some(ModuleTypeId(index as u8))
    }

    #[inline(never)]
    pub fn of(value: &dyn Extension) -> ModuleTypeId {
        ModuleTypeId::by_name(value.kind().name.as_bytes()).expect("each type is in the list")
    }

    pub fn name(self) -> &'static str {
        self.kind().name
    }

    pub fn kind(self) -> &'static ModuleType {
        kinds().nth(usize::from(self.0)).expect("the ID comes from the list")
    }
}

/// One field of a serialized module value.
#[derive(Clone, Copy, Debug)]
pub enum ModuleField<'a> {
    /// Modules write a signed number as its 64 bits.
    Unsigned(u64),
    Float(f32),
    Double(f64),
    String(&'a [u8]),
    /// One string, stored in pages that all have the same length except for the last. It is read
    /// back as a `String`.
    Pages(&'a [&'a [u8]]),
}

impl ModuleField<'_> {
    /// Passes the bytes of the field to `visit`, in one or more pieces. Numbers are little-endian.
    pub fn visit_bytes(self, visit: &mut dyn FnMut(&[u8])) {
        match self {
            ModuleField::Unsigned(number) => visit(&number.to_le_bytes()),
            ModuleField::Float(number) => visit(&number.to_le_bytes()),
            ModuleField::Double(number) => visit(&number.to_le_bytes()),
            ModuleField::String(bytes) => visit(bytes),
            ModuleField::Pages(pages) => {
                for page in pages {
                    visit(page);
                }
            }
        }
    }
}

/// Reads the fields of one value. Each method returns `None` at the end of the value, after corrupt
/// data, or if the next field is of another kind.
pub trait ModuleFields {
    fn field(&mut self) -> Option<ModuleField<'_>>;

    fn unsigned(&mut self) -> Option<u64> {
        if let ModuleField::Unsigned(number) = self.field()? { Some(number) } else { None }
    }

    fn double(&mut self) -> Option<f64> {
        if let ModuleField::Double(number) = self.field()? { Some(number) } else { None }
    }

    fn string(&mut self) -> Option<&[u8]> {
        if let ModuleField::String(bytes) = self.field()? { Some(bytes) } else { None }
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
