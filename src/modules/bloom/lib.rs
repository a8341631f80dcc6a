//! Scalable Bloom filters that are bit-compatible with Redis. A filter is a chain of *layers*
//! (sub-filters), and new items go into the last one. When it is full, a larger layer with half
//! the error rate is appended.
//!
//! - `layer`: a single fixed-size Bloom filter.
//! - `file`: serialization for RDB files and BF.SCANDUMP.
//! - `commands`: the command handlers.
//! - `cost`: what lookups and additions charge to the budget of their request.
//! - `table`: the command declarations.
//! - `directives`: the defaults for new filters.
//!
//! A filter has between 1 and [`LAYERS_MAX`] layers, whose bits take at most [`BYTES_MAX`] in
//! total.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod commands;
mod cost;
mod directives;
mod file;
mod layer;
mod table;

use base::alloc::Mover;
use base::resp::Error;
use engine::module::Module;
use sketch::{BYTES_MAX, PAGE_BYTES, PagedBytes, chunks};
use storage::value::extension::{Extension, ModuleField, ModuleType};

use self::layer::{ItemHash, Layer, LayerShape};

/// The module's descriptor, which registers its commands and data type.
pub static MODULE: Module = Module {
    name: sketch::MODULE_NAME,
    version: sketch::MODULE_VERSION,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: directives::ALL,
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "bloom";

const KIND: &ModuleType =
    &ModuleType { name: "MBbloom--", versions: 0..=4, load: file::load, native: None };

/// After this many halvings, every error rate is 0.
const LAYERS_MAX: usize = 1075;

#[derive(Clone, Debug)]
struct Filter {
    layers: Vec<Layer>,
    /// The factor by which the capacity grows from one layer to the next.
    expansion: u32,
    /// Whether a full filter gets another layer. If not, it refuses new items.
    scales: bool,
}

fn too_big() -> Error {
    Error::err("Insufficient memory to create filter")
}

impl Filter {
    /// Appends a layer of at most `size_limit` bytes.
    fn grow(&mut self, capacity: u64, error_rate: f64, size_limit: u64) -> Result<(), Error> {
        let shape =
            LayerShape::new(capacity, if self.scales { error_rate / 2.0 } else { error_rate });
        let shape = shape.filter(|shape| shape.bytes <= size_limit);
        shape.and_then(|shape| self.push(shape)).map(drop).ok_or_else(too_big)
    }

    /// Adds an empty layer, if its shape is valid and the filter stays within its limits.
    fn push(&mut self, shape: LayerShape) -> Option<&mut Layer> {
        if self.layers.len() == LAYERS_MAX || shape.bytes > BYTES_MAX - self.bytes() {
            return None;
        }
        self.layers.reserve_exact(1);
        self.layers.push(Layer::new(shape)?);
        self.layers.last_mut()
    }

    fn contains(&self, hash: ItemHash) -> bool {
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    /// Returns whether the item is new.
    fn add(&mut self, hash: ItemHash, size_limit: u64) -> Result<bool, Error> {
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
                size_limit,
            )?;
        }

        self.layers.last_mut().expect("a filter has a layer").add(hash);
        Ok(true)
    }

    /// Sums a statistic over all layers. The result is capped to fit an integer reply, because the
    /// values may come from an untrusted file.
    fn sum(&self, statistic: fn(&Layer) -> u64) -> u64 {
        self.layers.iter().map(statistic).fold(0, u64::saturating_add).min(i64::MAX as u64)
    }

    fn bytes(&self) -> u64 {
        self.sum(|layer| layer.shape.bytes)
    }

    fn arrays(&self) -> Vec<&PagedBytes> {
        self.layers.iter().map(|layer| &layer.bits).collect()
    }

    fn items(&self) -> u64 {
        self.sum(|layer| layer.items)
    }
}

impl Extension for Filter {
    fn kind(&self) -> &'static ModuleType {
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

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        chunks::rewrite(b"BF.LOADCHUNK", key, &file::header(self), &self.arrays(), bytes_max, out);
    }

    fn relocate(&mut self, _: u64, mover: &mut Mover) -> u64 {
        mover.vec(&mut self.layers);
        for layer in &mut self.layers {
            layer.bits.relocate(mover);
        }
        0
    }
}
