//! Which documents match a query? This adds vectors, hidden slots and INKEYS to the matcher.

use std::collections::BTreeSet;

use base::resp::Error;

use super::View;
use crate::index::Index;
use crate::matcher::{Candidates, Matcher};
use crate::query::Query;
use crate::value::Value;
use crate::vectors::{Probe, Walk};
use crate::work::Allowance;
use crate::{DocId, DocSet};

/// The work of finding a key and one of its values.
pub const LOOKUP_UNITS: usize = 50;

/// A vector of the query, and the field that it is compared with.
pub struct Target {
    pub field: usize,
    pub probe: Probe,
    /// Infinite for KNN.
    radius: f64,
    /// The name of the distance in results.
    pub name: Option<Vec<u8>>,
}

impl Target {
    /// Returns `None` if the document has no vector. This does not read the key.
    pub fn lower_bound(&self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> Option<f64> {
        allowance.spend(self.probe.units());
        self.probe.lower_bound(view.index.vectors.of(self.field), id)
    }

    /// The distance of the document's nearest vector. It is missing outside the radius.
    pub fn distance(&self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> Value {
        let blobs = view.source(id).vectors(view.index.layout(), self.field);
        allowance.spend(LOOKUP_UNITS + 8 * self.probe.units() * blobs.len());
        let least = blobs.iter().map(|blob| self.probe.distance(blob)).reduce(f64::min);
        least.filter(|&it| it <= self.radius).map_or(Value::Missing, Value::Number)
    }

    fn contains(&self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> bool {
        self.lower_bound(view, id, allowance).is_some_and(|bound| bound <= self.radius)
            && matches!(self.distance(view, id, allowance), Value::Number(_))
    }
}

pub struct Selection {
    pub matcher: Matcher,
    /// The ranges of the query, and then its KNN.
    pub targets: Vec<Target>,
    /// INKEYS.
    pub keys: Option<BTreeSet<Vec<u8>>>,
    has_scores: bool,
    /// The candidates of the first ranges, and the search for those of the next one.
    in_ranges: Vec<DocSet>,
    walk: Option<Walk>,
}

impl Selection {
    /// Without `has_scores`, each score is 0.
    pub fn new(query: Query, index: &Index, has_scores: bool) -> Result<Selection, Error> {
        let target = |field, blob, radius, name| {
            Ok(Target { field, probe: Probe::new(index.vectors.of(field), blob)?, radius, name })
        };
        let ranges =
            query.ranges.iter().map(|it| target(it.field, &it.blob, it.radius, it.name.clone()));
        let knn = query
            .knn
            .iter()
            .map(|it| target(it.field, &it.blob, f64::INFINITY, Some(it.name.clone())));
        let targets = ranges.chain(knn).collect::<Result<_, Error>>()?;
        let matcher = Matcher::new(query, &index.postings, has_scores);
        Ok(Selection {
            matcher,
            targets,
            keys: None,
            has_scores,
            in_ranges: Vec::new(),
            walk: None,
        })
    }

    pub fn query(&self) -> &Query {
        self.matcher.query()
    }

    /// The position of the target of KNN.
    pub fn knn(&self) -> Option<usize> {
        self.query().knn.as_ref().map(|_| self.targets.len() - 1)
    }

    /// The position of the target whose distance has this name.
    pub fn target_named(&self, name: &[u8]) -> Option<usize> {
        self.targets.iter().position(|target| target.name.as_deref() == Some(name))
    }

    /// The score of each match, if all have the same.
    pub fn common_score(&self, view: View<'_>) -> Option<f64> {
        if self.has_scores { self.matcher.common_score(&view.index.postings) } else { Some(0.0) }
    }

    /// Returns `None` if the allowance is spent first. The result says nothing about documents that
    /// have changed since the first call.
    pub fn plan(&mut self, view: View<'_>, allowance: &mut Allowance) -> Option<Candidates> {
        if let Some(keys) = &self.keys {
            let docs = keys.iter().filter_map(|key| view.index.documents.find(key)).collect();
            return Some(Candidates { docs, is_exact: false });
        }
        while let Some(range) = self.matcher.query().ranges.get(self.in_ranges.len()) {
            let (vectors, target) =
                (view.index.vectors.of(range.field), &self.targets[self.in_ranges.len()]);
            let walk =
                self.walk.get_or_insert_with(|| Walk::within(vectors, range.radius, range.epsilon));
            self.in_ranges.push(walk.advance(vectors, &target.probe, None, allowance)?);
            self.walk = None;
        }
        let mut candidates = self.matcher.plan(&view.index.postings, &self.in_ranges, allowance)?;
        candidates.docs -= view.index.hidden();
        Some(candidates)
    }

    /// Returns the score if the document exists and matches now. KNN is no part of that.
    pub fn judge(&mut self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> Option<f64> {
        let is_listed = |keys: &BTreeSet<Vec<u8>>| {
            view.index.documents.get(id).is_some_and(|document| keys.contains(&*document.key))
        };
        if view.index.hidden().contains(id) || !self.keys.as_ref().is_none_or(is_listed) {
            return None;
        }
        self.matcher.judge(&view.index.postings, id, allowance, &mut |nth, allowance| {
            self.targets[nth].contains(view, id, allowance)
        })
    }
}
