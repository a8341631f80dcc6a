//! The arrays of Redis 8.8: sparse sequences of strings with 64-bit indexes, and a cursor for
//! appending. Redis has this type built in, so it is a [`NativeType`].
//!
//! - `tree`: the elements, in a copy-on-write B+ tree.
//! - `ring`: the use of an array as a ring buffer.
//! - `read` and `write`: the handlers whose work is proportional to their request or reply.
//! - `scans`: the handlers that examine many elements for a short reply, and pause in between.
//! - `regex`: the regular expressions of ARGREP.
//! - `protocol`: the arguments and replies that several commands share.
//! - `file`: serialization for RDB files, and as commands.
//! - `table`: the command declarations.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod file;
mod protocol;
mod read;
mod regex;
mod ring;
mod scans;
mod table;
mod tree;
mod write;

use base::alloc::{Mover, usable_size};
use engine::module::Module;
use storage::value::extension::{Extension, ModuleField, ModuleType, NativeType};

use self::tree::Tree;

/// The module's descriptor, which registers its commands and data type.
pub static MODULE: Module = Module {
    name: "array",
    version: 81_200,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[],
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "array";

const KIND: &ModuleType = &ModuleType {
    name: "array",
    versions: 0..=0,
    load: file::load,
    native: Some(NativeType { rdb_type: 28, rdb_version: 14, encoding: "sliced-array" }),
};

/// The highest index. It leaves room for a length and a cursor that are one higher.
const INDEX_MAX: u64 = u64::MAX - 1;

/// The value of a key. It has at least one element between commands. A clone shares its memory
/// with the original, and takes constant time.
#[derive(Clone, Debug, Default)]
struct Array {
    elements: Tree,
    /// The index after the last insertion, or 0 if there has been none.
    cursor: u64,
}

impl Array {
    /// Returns the index that ARINSERT would use, or `None` if it has used the highest one.
    fn next_index(&self) -> Option<u64> {
        if self.cursor <= INDEX_MAX { Some(self.cursor) } else { None }
    }

    /// Returns the index of the last insertion. Without one, the last element counts as the newest.
    fn newest_index(&self) -> u64 {
        if self.cursor == 0 { self.elements.end() - 1 } else { self.cursor - 1 }
    }
}

impl Extension for Array {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        usable_size(size_of::<Array>()) + self.elements.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        self.elements.free_effort()
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Array { elements: self.elements.duplicate(), cursor: self.cursor })
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self, key, bytes_max, out);
    }

    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        self.elements.relocate(cursor, mover)
    }
}
