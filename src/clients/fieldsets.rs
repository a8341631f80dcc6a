//! The *fieldsets* of a connection: named lists of hash fields, for which HIMPORT SET supplies only
//! the values.
//!
//! In proxy mode they stay on the node that has the connection. The header of each batch copies
//! those that its requests need to the upstream (`proxy::wire`).

use std::collections::{BTreeMap, BTreeSet};

use base::resp::{Args, Error, OwnedArgs};

/// The position of the fieldset's name in HIMPORT SET.
pub const NAME_INDEX: usize = 3;
/// The most memory that the fieldsets of one connection may take.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a fieldset and of a field, without their names.
const FIELDSET_OVERHEAD_BYTES: usize = 256;
const FIELD_OVERHEAD_BYTES: usize = 16;

/// The fieldsets of a connection, or of a running script.
#[derive(Debug, Default)]
pub struct Fieldsets {
    by_name: BTreeMap<Box<[u8]>, OwnedArgs>,
    bytes: usize,
}

impl Fieldsets {
    /// Returns the fields in the order in which they were prepared.
    pub fn get(&self, name: &[u8]) -> Option<Args<'_>> {
        self.by_name.get(name).map(OwnedArgs::args)
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.by_name.keys().map(|name| &name[..])
    }

    /// The estimated memory in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    /// Runs HIMPORT PREPARE, DISCARD or DISCARDALL, whose arity must have been checked. Returns the
    /// number of discarded fieldsets. An error changes nothing.
    pub fn apply(&mut self, request: Args<'_>) -> Result<usize, Error> {
        match request.len() {
            2 => Ok(std::mem::take(self).by_name.len()),
            3 => Ok(self.discard(request.at(2)).into()),
            _ => self.prepare(request.at(2), request.skip(3)).map(|()| 0),
        }
    }

    /// Adds or replaces a fieldset. Fails if a field is repeated, or if there is no room.
    pub fn prepare(&mut self, name: &[u8], fields: Args<'_>) -> Result<(), Error> {
        let replaced_bytes = self.get(name).map_or(0, |old| fieldset_bytes(name, old));
        let bytes = self.bytes - replaced_bytes + fieldset_bytes(name, fields);
        if bytes > BYTES_MAX {
            return Err(Error::err(format_args!(
                "the fieldsets of a connection can't exceed {BYTES_MAX} bytes"
            )));
        }
        if BTreeSet::from_iter(fields.iter_from(0)).len() < fields.len() {
            return Err(Error::err("duplicate field name in fieldset"));
        }

        self.by_name.insert(name.into(), OwnedArgs::from_parts(fields.iter_from(0)));
        self.bytes = bytes;
        Ok(())
    }

    fn discard(&mut self, name: &[u8]) -> bool {
        let Some(fields) = self.by_name.remove(name) else { return false };
        self.bytes -= fieldset_bytes(name, fields.args());
        true
    }
}

fn fieldset_bytes(name: &[u8], fields: Args<'_>) -> usize {
    let fields_bytes: usize =
        fields.iter_from(0).map(|field| FIELD_OVERHEAD_BYTES + field.len()).sum();
    FIELDSET_OVERHEAD_BYTES + name.len() + fields_bytes
}
