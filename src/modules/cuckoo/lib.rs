//! Cuckoo filters that are byte-compatible with Redis. A filter stores a one-byte fingerprint of
//! each item in one of two buckets, so unlike a Bloom filter it can count and delete items. It is a
//! chain of *layers* (sub-filters), and gets another one when an item finds no place.
//!
//! - `layer`: a single table of buckets.
//! - `insertion`: adding items, which moves others and grows the filter.
//! - `deletion`: removing items, and the compaction that shrinks the filter again.
//! - `file`: serialization for RDB files and CF.SCANDUMP.
//! - `commands`, `table`, `directives`: the handlers, their declarations, and the configuration.
//!
//! The number of buckets in a layer is a power of two, and at least that of the previous layer.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod commands;
mod deletion;
mod directives;
mod file;
mod insertion;
mod layer;
mod table;

use base::alloc::Mover;
use engine::module::Module;
use sketch::{BYTES_MAX, PagedBytes, chunks};
use storage::value::extension::{Extension, ModuleField, ModuleType};

use self::layer::{Layer, Probe};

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
const GROUP_NAME: &str = "cuckoo";

const KIND: &ModuleType =
    &ModuleType { name: "MBbloomCF", versions: 4..=4, load: file::load, native: None };

const BUCKET_SIZE_MAX: u64 = 255;
const ITERATIONS_MAX: u64 = 65_535;
const EXPANSION_MAX: u64 = 32_768;
const LAYERS_MAX: usize = 65_536;

/// The parameters of a filter, which are fixed when it is created.
#[derive(Clone, Copy, Debug)]
struct FilterShape {
    /// The number of buckets in the first layer.
    buckets: u64,
    /// The number of fingerprints in a bucket.
    bucket_size: u64,
    /// How many fingerprints an insertion may move before the filter counts as full.
    iterations: u64,
    /// The factor by which each layer is larger than the previous one. 0 allows only one layer.
    expansion: u64,
}

impl FilterShape {
    fn is_valid(self) -> bool {
        self.buckets.is_power_of_two()
            && (1..=BUCKET_SIZE_MAX).contains(&self.bucket_size)
            && (1..=ITERATIONS_MAX).contains(&self.iterations)
            && (self.expansion == 0 || self.expansion.is_power_of_two())
            && self.expansion <= EXPANSION_MAX
    }

    /// Returns the size of the layer at `index`, or `None` if there can be no such layer.
    fn layer_bytes(self, index: usize) -> Option<u64> {
        let factor = self.expansion.checked_pow(index as u32)?;
        let bytes = self.buckets.checked_mul(self.bucket_size)?.checked_mul(factor)?;
        (index < LAYERS_MAX && (1..=BYTES_MAX).contains(&bytes)).then_some(bytes)
    }

    /// The cost of searching one bucket, in the units of a budget.
    fn bucket_units(self) -> usize {
        2 + self.bucket_size as usize / 16
    }
}

#[derive(Clone, Debug)]
struct CuckooFilter {
    shape: FilterShape,
    /// The oldest layer comes first. A stored filter has at least one.
    layers: Vec<Layer>,
    /// The number of slots in all layers, each of which takes one byte.
    bytes: u64,
    items: u64,
    /// The number of deletions since the last compaction ended.
    deletions: u64,
}

impl CuckooFilter {
    fn without_layers(shape: FilterShape) -> CuckooFilter {
        CuckooFilter { shape, layers: Vec::new(), bytes: 0, items: 0, deletions: 0 }
    }

    /// Appends an empty layer, unless it would be larger than `size_limit` or the filter cannot
    /// grow.
    fn grow(&mut self, size_limit: u64) -> Option<&mut Layer> {
        let bytes = self.shape.layer_bytes(self.layers.len())?;
        if bytes > size_limit.min(BYTES_MAX - self.bytes) {
            return None;
        }

        if self.layers.is_empty() {
            self.layers.reserve_exact(1);
        }
        self.layers.push(Layer::new(bytes as usize, self.shape.bucket_size as usize));
        self.bytes += bytes;
        self.layers.last_mut()
    }

    /// Removes all layers but the first `count`.
    fn truncate(&mut self, count: usize) {
        for layer in self.layers.drain(count..) {
            self.bytes -= layer.slots().size() as u64;
        }
        self.layers.shrink_to_fit();
    }

    fn contains(&self, probe: Probe) -> bool {
        self.layers.iter().rev().any(|layer| layer.find(probe, probe.fingerprint).is_some())
    }

    /// The cost of searching an item's buckets in all layers, in the units of a budget.
    fn lookup_units(&self) -> usize {
        2 * self.layers.len() * self.shape.bucket_units()
    }

    fn arrays(&self) -> Vec<&PagedBytes> {
        self.layers.iter().map(Layer::slots).collect()
    }
}

impl Extension for CuckooFilter {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        let slots: usize = self.layers.iter().map(|layer| layer.slots().heap_bytes()).sum();
        size_of::<CuckooFilter>() + size_of_val(&self.layers[..]) + slots
    }

    fn free_effort(&self) -> usize {
        self.layers.iter().map(|layer| layer.slots().page_count()).sum()
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        let layers = self.layers.iter_mut().map(Layer::share).collect();
        Box::new(CuckooFilter { layers, ..*self })
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        chunks::rewrite(b"CF.LOADCHUNK", key, &file::header(self), &self.arrays(), bytes_max, out);
    }

    fn relocate(&mut self, _: u64, mover: &mut Mover) -> u64 {
        mover.vec(&mut self.layers);
        for layer in &mut self.layers {
            layer.relocate(mover);
        }
        0
    }
}
