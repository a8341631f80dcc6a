//! Top-k sketches, which track the most frequent items of a stream with the HeavyKeeper algorithm
//! (Gong et al., USENIX ATC 2018).
//!
//! - `keeper`: the table that estimates the count of each item.
//! - `heap`: the k items with the highest counts.
//! - `file`: serialization for RDB files and as commands.
//! - `commands`, `table`: the handlers and their declarations.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod commands;
mod file;
mod heap;
mod keeper;
mod table;

use base::alloc::Mover;
use base::budget::{Budget, OverBudget};
use base::hash::murmur2;
use engine::module::Module;
use storage::value::extension::{Extension, ModuleField, ModuleType};

use self::heap::{ItemName, TopHeap};
use self::keeper::HeavyKeeper;

/// The module's descriptor, which registers its commands and data type.
pub static MODULE: Module = Module {
    name: sketch::MODULE_NAME,
    version: sketch::MODULE_VERSION,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[],
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
const GROUP_NAME: &str = "topk";

const KIND: &ModuleType =
    &ModuleType { name: "TopK-TYPE", versions: 0..=0, load: file::load, native: None };

const FINGERPRINT_SEED: u32 = 1919;

fn fingerprint_of(item: &[u8]) -> u32 {
    murmur2(item, FINGERPRINT_SEED)
}

#[derive(Clone, Debug)]
struct TopK {
    keeper: HeavyKeeper,
    heap: TopHeap,
}

impl TopK {
    /// As in Redis, an item in the heap counts 0 once its buckets have decayed below all entries.
    fn estimate(&self, item: &[u8]) -> u32 {
        let count = self.keeper.estimate(item);
        let has_decayed = count < self.heap.lowest_count() && self.heap.position(item).is_some();
        if has_decayed { 0 } else { count }
    }

    /// Adds amounts to items, and returns for each the item that it has expelled from the heap.
    /// After an error, the sketch is unchanged.
    fn add(
        &mut self,
        increments: &[(&[u8], u32)],
        budget: &mut Budget,
    ) -> Result<Vec<Option<ItemName>>, OverBudget> {
        self.heap.charge_searches(increments.len(), budget)?;
        let counts = self.keeper.add_all(increments, budget)?;

        let mut expelled = Vec::with_capacity(counts.len());
        for (&(item, _), count) in increments.iter().zip(counts) {
            expelled.push(self.heap.offer(item, count));
        }
        Ok(expelled)
    }
}

impl Extension for TopK {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<TopK>() + self.keeper.buckets.heap_bytes() + self.heap.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        self.keeper.buckets.page_count() + self.heap.size()
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        let keeper = HeavyKeeper { buckets: self.keeper.buckets.share(), ..self.keeper };
        Box::new(TopK { keeper, heap: self.heap.share() })
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self, key, bytes_max, out);
    }

    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        if cursor == 0 {
            self.keeper.buckets.relocate(mover);
        }
        self.heap.relocate(cursor as usize, mover) as u64
    }
}
