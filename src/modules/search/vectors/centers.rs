//! Finds the centers around which vectors are quantized.
//!
//! The error of an 8-bit code is proportional to the largest element of its vector. If vectors
//! share a large offset, as the embeddings of many models do, that error hides their differences.
//! Quantizing the difference from a nearby [`Center`] avoids this.
//!
//! Centers are found while vectors arrive, by leader clustering. Each vector either joins the
//! *cluster* of a recent vector, its *leader*, or becomes a leader itself. It joins only if the
//! leader would serve it clearly better than the existing centers do. The mean of a cluster with
//! enough members becomes a new center. So data without an offset gets no center, data with several
//! clusters gets one for each, and data that drifts gets new ones along its way.
//!
//! A center never changes, and a code keeps its center, so existing vectors are never quantized
//! again. Centers are not saved, because a restart computes all codes from the keys.

use hnsw::{Center, Metric, QuantizedVector, Quantizer};

/// The number of clusters that can form at the same time.
const CLUSTERS_MAX: usize = 32;
/// The mean of this many vectors is only 3% farther from the others than the true mean is.
const MEMBERS_PER_CENTER: u32 = 16;
/// A center must divide the quantization error by this much, because comparisons across centers are
/// slower. So must a leader, and the mean of its cluster then does better by about a factor of 1.4.
const GAIN_MIN: f64 = 1.25;
/// A query quantizes its vector again for each center that it meets, so their number is limited to
/// this many for each doubling of the index.
const CENTERS_PER_DOUBLING: usize = 4;

#[derive(Default)]
pub struct Centers {
    centers: Vec<UsedCenter>,
    clusters: Vec<Cluster>,
    /// Counts the vectors that have been seen.
    clock: u64,
    /// Counts the centers that have been created.
    created: u32,
}

struct UsedCenter {
    center: Center,
    /// The number of codes around the center. It is dropped with the last of them.
    codes: usize,
    number: u32,
}

struct Cluster {
    leader: QuantizedVector,
    /// What the members so far contribute to the mean. It is empty until one has joined.
    mean: Vec<f32>,
    members: u32,
    /// The value of the clock when the last member, or else the leader, was seen.
    seen_at: u64,
}

impl Centers {
    pub fn heap_bytes(&self) -> usize {
        let centers = self.centers.iter().map(|used| used.center.code().heap_bytes());
        let clusters = self.clusters.iter();
        let clusters = clusters.map(|cluster| cluster.leader.heap_bytes() + 4 * cluster.mean.len());
        centers.chain(clusters).sum()
    }

    /// Learns from a new vector, and returns the center around which it should be quantized, with
    /// a number that identifies it. `coarse` is the vector's [`Quantizer::coarse`] code, and
    /// `nodes` the size of the index. Call [`Self::retain`] if the center is used.
    pub fn choose(
        &mut self,
        quantizer: &Quantizer,
        coarse: &QuantizedVector,
        nodes: usize,
    ) -> Option<(Center, u32)> {
        let mut chosen = None;
        let mut largest = quantizer.largest();
        if let Some(at) = nearest(coarse, self.centers.iter().map(|used| used.center.code())) {
            let UsedCenter { center, number, .. } = &self.centers[at];
            let offset = quantizer.largest_offset_from(center.code());
            if offset * GAIN_MIN < largest {
                chosen = Some((center.clone(), *number));
                largest = offset;
            }
        }

        if self.centers.len() < CENTERS_PER_DOUBLING * nodes.max(1).ilog2() as usize
            && let Some(center) = self.cluster(quantizer, coarse, largest)
        {
            self.created = self.created.wrapping_add(1);
            return Some((center, self.created));
        }
        chosen
    }

    /// Adds a vector to a cluster, and returns a new center if that completes the cluster.
    /// `largest` is the largest element that would be quantized without a new center.
    fn cluster(
        &mut self,
        quantizer: &Quantizer,
        coarse: &QuantizedVector,
        largest: f64,
    ) -> Option<Center> {
        self.clock += 1;
        let is_better = |&at: &usize| {
            quantizer.largest_offset_from(&self.clusters[at].leader) * GAIN_MIN < largest
        };
        let leaders = self.clusters.iter().map(|cluster| &cluster.leader);
        let Some(at) = nearest(coarse, leaders).filter(is_better) else {
            self.add_leader(coarse.clone());
            return None;
        };

        let cluster = &mut self.clusters[at];
        cluster.members += 1;
        cluster.seen_at = self.clock;
        cluster.mean.resize(quantizer.numbers().len(), 0.0);
        for (mean, number) in cluster.mean.iter_mut().zip(quantizer.numbers()) {
            *mean += (number / f64::from(MEMBERS_PER_CENTER)) as f32;
        }
        if cluster.members < MEMBERS_PER_CENTER {
            return None;
        }
        Center::new(self.clusters.swap_remove(at).mean)
    }

    fn add_leader(&mut self, leader: QuantizedVector) {
        if self.clusters.len() == CLUSTERS_MAX {
            // Each member earns its cluster more time, so that a rare cluster can complete too.
            let expiry = |cluster: &Cluster| {
                cluster.seen_at + u64::from(cluster.members) * 4 * CLUSTERS_MAX as u64
            };
            let oldest = (0..CLUSTERS_MAX).min_by_key(|&at| expiry(&self.clusters[at]));
            self.clusters.swap_remove(oldest.expect("there are clusters"));
        }
        self.clusters.push(Cluster { leader, mean: Vec::new(), members: 0, seen_at: self.clock });
    }

    /// Counts a new code around a center that [`Self::choose`] has returned.
    pub fn retain(&mut self, center: Center, number: u32) {
        match self.centers.iter_mut().find(|used| used.center == center) {
            Some(used) => used.codes += 1,
            None => self.centers.push(UsedCenter { center, codes: 1, number }),
        }
    }

    /// Undoes [`Self::retain`].
    pub fn release(&mut self, center: &Center) {
        let at = self.centers.iter().position(|used| used.center == *center);
        let at = at.expect("a center outlives its codes");
        self.centers[at].codes -= 1;
        if self.centers[at].codes == 0 {
            self.centers.swap_remove(at);
        }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.centers.len()
    }
}

/// Returns the position of the code in `others` that is nearest to `code`.
fn nearest<'a>(
    code: &QuantizedVector,
    others: impl Iterator<Item = &'a QuantizedVector>,
) -> Option<usize> {
    let distances = others.map(|other| code.estimate(other, Metric::L2)).enumerate();
    distances.min_by(|(_, a), (_, b)| a.total_cmp(b)).map(|(at, _)| at)
}
