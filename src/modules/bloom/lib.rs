//! Scalable Bloom filters, with the same bits as in Redis. A filter is a chain of *layers*. New
//! items go to the last layer. When that is full, a bigger layer with half the error rate follows.
//!
//! - `layer`: one plain Bloom filter.
//! - `file`: a filter in a snapshot, and in the chunks of BF.SCANDUMP.
//! - `commands`: the handlers. `table` declares them.
//!
//! A filter has from 1 to [`LAYERS_MAX`] layers, and at most [`BYTES_MAX`] of bits.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod commands;
mod file;
mod layer;
mod table;

use base::alloc::Mover;
use base::resp::Error;
use node::module::Module;
use storage::value::extension::{Extension, Field, Kind};

use self::layer::{Hash, Layer, PAGE_BYTES, Shape};

/// What the module adds to a node.
pub static MODULE: Module = Module {
    name: "bf",
    version: 80_000,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[],
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "bloom";

const KIND: &Kind = &Kind { name: "MBbloom--", version: 4, load: file::load };

/// After this many halvings, every error rate is 0.
const LAYERS_MAX: usize = 1075;
const BYTES_MAX: u64 = 16 << 30;

#[derive(Clone, Debug)]
struct Filter {
    layers: Vec<Layer>,
    /// The capacity of a layer, divided by that of the layer before it.
    expansion: u32,
    scales: bool,
}

fn too_big() -> Error {
    Error::err("Insufficient memory to create filter")
}

impl Filter {
    /// `room` is the most bytes that a new layer may have.
    fn grow(&mut self, capacity: u64, error_rate: f64, room: u64) -> Result<(), Error> {
        let shape = Shape::new(capacity, if self.scales { error_rate / 2.0 } else { error_rate });
        let shape = shape.filter(|shape| shape.bytes <= room);
        shape.and_then(|shape| self.push(shape)).map(drop).ok_or_else(too_big)
    }

    /// Adds an empty layer, if its shape is valid and the filter stays within its limits.
    fn push(&mut self, shape: Shape) -> Option<&mut Layer> {
        if self.layers.len() == LAYERS_MAX || shape.bytes > BYTES_MAX - self.bytes() {
            return None;
        }
        self.layers.reserve_exact(1);
        self.layers.push(Layer::new(shape)?);
        self.layers.last_mut()
    }

    fn contains(&self, hash: Hash) -> bool {
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    /// Returns whether the item is new.
    fn add(&mut self, hash: Hash, room: u64) -> Result<bool, Error> {
        if self.contains(hash) {
            return Ok(false);
        }
        let &Layer { shape, items, .. } = self.layers.last().expect("a filter has a layer");
        if items >= shape.capacity {
            if !self.scales {
                return Err(Error::err("non scaling filter is full"));
            }
            self.grow(
                shape.capacity.saturating_mul(self.expansion.into()),
                shape.error_rate,
                room,
            )?;
        }
        self.layers.last_mut().expect("a filter has a layer").add(hash);
        Ok(true)
    }

    /// The result fits an integer reply, whatever a file has claimed.
    fn sum(&self, figure: fn(&Layer) -> u64) -> u64 {
        self.layers.iter().map(figure).fold(0, u64::saturating_add).min(i64::MAX as u64)
    }

    fn bytes(&self) -> u64 {
        self.sum(|layer| layer.shape.bytes)
    }

    fn items(&self) -> u64 {
        self.sum(|layer| layer.items)
    }
}

impl Extension for Filter {
    fn kind(&self) -> &'static Kind {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Filter>() + self.layers.iter().map(Layer::heap_bytes).sum::<usize>()
    }

    fn free_effort(&self) -> usize {
        self.layers.len() + self.bytes() as usize / PAGE_BYTES
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(Filter { layers: self.layers.iter_mut().map(Layer::share).collect(), ..*self })
    }

    fn save(&self, out: &mut dyn FnMut(Field<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        let mut cursor = 0;
        while let Some((next, chunk)) = file::chunk(self, cursor, bytes_max) {
            if chunk.iter().any(|&byte| byte != 0) {
                out(&[b"BF.LOADCHUNK", key, next.to_string().as_bytes(), &chunk]);
            }
            cursor = next;
        }
    }

    fn relocate(&mut self, _: u64, mover: &mut Mover) -> u64 {
        mover.vec(&mut self.layers);
        self.layers.iter_mut().for_each(|layer| layer.relocate(mover));
        0
    }
}
