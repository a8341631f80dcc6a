//! T-digests, which estimate the quantiles of a stream of numbers (Dunning and Ertl, "Computing
//! extremely accurate quantiles using t-digests").
//!
//! A digest summarizes its observations in *centroids*, each of which has a mean and a weight. A
//! new observation is appended as an *unmerged* centroid. When enough of them have gathered, the
//! digest is *compressed*: the centroids are sorted, and neighbors are merged.
//!
//! The result depends on when that happens. Only writes therefore compress the stored digest. A
//! read works on a copy, and a snapshot saves the unmerged centroids as they are. Otherwise a
//! primary would drift apart from its replicas and its AOF.
//!
//! - `centroids`: the compression.
//! - `distribution`: the estimates.
//! - `file`: serialization for RDB files and as commands.
//! - `commands`, `table`: the handlers and their declarations.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod centroids;
mod commands;
mod distribution;
mod file;
mod table;

use base::alloc::Mover;
use engine::module::Module;
use storage::data::shareable::Shareable;
use storage::value::extension::{Extension, ModuleField, ModuleType};

use self::centroids::Centroid;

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
const GROUP_NAME: &str = "tdigest";

const KIND: &ModuleType =
    &ModuleType { name: "TDIS-TYPE", versions: 0..=0, load: file::load, native: None };

/// Keeps the capacity within 31 bits. Memory is only allocated as observations arrive.
const COMPRESSION_MAX: u64 = (i32::MAX as u64 - 10) / 6;
/// Files store weights as doubles, which are exact up to this number.
const WEIGHT_MAX: u64 = 1 << f64::MANTISSA_DIGITS;
/// Each read has to sort the unmerged centroids. A digest with a large capacity is therefore
/// compressed early, once they exceed both this number and that of the merged centroids.
const UNMERGED_MAX: usize = 8192;

#[derive(Clone, Debug)]
struct TDigest {
    /// The higher this is, the more centroids are kept.
    compression: u64,
    /// The merged centroids, followed by the unmerged ones in the order of their arrival.
    centroids: Shareable<Vec<Centroid>>,
    /// The number of merged centroids.
    merged: usize,
    /// The number of observations, which is the weight of all centroids.
    weight: u64,
    /// The exact extremes, between which all means lie. In an empty digest, `min` is above `max`.
    min: f64,
    max: f64,
    /// How often the digest has been compressed, for TDIGEST.INFO.
    compressions: u64,
}

impl TDigest {
    fn new(compression: u64) -> TDigest {
        TDigest {
            compression,
            centroids: Shareable::default(),
            merged: 0,
            weight: 0,
            min: f64::MAX,
            max: f64::MIN,
            compressions: 0,
        }
    }

    /// Returns the number of centroids for which Redis has room.
    fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }

    fn unmerged(&self) -> &[Centroid] {
        &self.centroids[self.merged..]
    }

    fn unmerged_weight(&self) -> u64 {
        self.unmerged().iter().map(|centroid| centroid.weight).sum()
    }

    fn has_room_for(&self, weight: u64) -> bool {
        weight <= WEIGHT_MAX - self.weight
    }

    /// Widens the extremes. `f64::min` would leave the choice between 0 and -0 to the platform.
    fn cover(&mut self, min: f64, max: f64) {
        if min < self.min {
            self.min = min;
        }
        if max > self.max {
            self.max = max;
        }
    }

    /// Adds observations. The caller must check [`TDigest::has_room_for`].
    fn add(&mut self, centroid: Centroid) {
        // Compressing with one place still free gives the same estimates as Redis.
        let is_full = self.centroids.len() + 1 >= self.capacity();
        if is_full || self.unmerged().len() > UNMERGED_MAX.max(self.merged) {
            self.compress();
        }
        self.append(centroid);
    }

    fn append(&mut self, centroid: Centroid) {
        // Small steps keep the size close to what it is after a reload.
        let centroids = self.centroids.edit();
        if centroids.len() == centroids.capacity() {
            centroids.reserve_exact(1 + centroids.len() / 8);
        }
        centroids.push(centroid);

        self.weight += centroid.weight;
        self.cover(centroid.mean, centroid.mean);
    }

    fn compress(&mut self) {
        if !self.unmerged().is_empty() {
            let mut centroids = self.compressed_centroids();
            centroids.shrink_to_fit();
            self.merged = centroids.len();
            self.centroids = centroids.into();
            self.compressions = self.compressions.saturating_add(1);
        }
    }

    /// Returns the centroids as they would be after a compression, in ascending order.
    fn compressed_centroids(&self) -> Vec<Centroid> {
        let mut centroids = self.centroids.to_vec();
        centroids.sort_by(|left, right| left.mean.total_cmp(&right.mean));
        if !self.unmerged().is_empty() {
            centroids::merge_neighbors(&mut centroids, self.weight, self.compression);
        }
        centroids
    }

    /// Adds the observations of another digest. The caller must check [`TDigest::has_room_for`].
    fn absorb(&mut self, other: &TDigest) {
        self.compress();
        for centroid in other.compressed_centroids() {
            self.add(centroid);
        }
        self.cover(other.min, other.max);
    }
}

impl Extension for TDigest {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<TDigest>() + self.centroids.capacity() * size_of::<Centroid>()
    }

    fn free_effort(&self) -> usize {
        1 + self.heap_bytes() / sketch::PAGE_BYTES
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(TDigest { centroids: self.centroids.share(), ..*self })
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self, key, bytes_max, out);
    }

    fn relocate(&mut self, _: u64, mover: &mut Mover) -> u64 {
        if let Some(centroids) = self.centroids.edit_alone() {
            mover.vec(centroids);
        }
        0
    }
}
