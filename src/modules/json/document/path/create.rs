//! Finds and fills the places where a path is missing, for `json-auto-create-deep-paths`.
//!
//! Only the *tail* of a path can be created: the plain names at its end, of which the first may
//! follow `..`. The segments before the tail select the objects to start from.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use base::budget::{Budget, OverBudget};
use base::sort::CompactSort;

use super::{JsonPath, LOCATION_UNITS, Segment, Selector, locations_of};
use crate::document::packed::OBJECT;
use crate::document::{
    Change, DEPTH_MAX, Document, EditBatch, JsonError, JsonRef, Location, builder,
};

/// A place that a write to a path affects.
pub enum WriteTarget<'a> {
    Existing(Location, JsonRef<'a>),
    Missing(MissingMember),
}

pub struct MissingMember {
    /// The end of the object that lacks the member.
    pub location: Location,
    /// The position of its name in the tail.
    depth: usize,
}

/// Creates one value at the missing ends of one path.
pub struct PathCreator<'p> {
    path: &'p JsonPath,
    tail: Vec<&'p [u8]>,
    /// The value, inside one object for each name of the tail. All edits borrow a part of it.
    nested: OnceCell<Document>,
}

impl<'p> PathCreator<'p> {
    /// Returns `None` if the path does not end with a name.
    pub fn new(path: &'p JsonPath) -> Option<Self> {
        let mut tail = Vec::new();
        for segment in path.segments.iter().rev() {
            let [Selector::Name(name)] = &segment.selectors[..] else { break };
            tail.push(name.as_bytes());
            if segment.descends {
                break;
            }
        }

        tail.reverse();
        if tail.is_empty() {
            None
        } else {
            Some(PathCreator { path, tail, nested: OnceCell::new() })
        }
    }

    /// Returns a document that has only `value`, or `None` if the path has more than plain names.
    pub fn new_document(&self, value: JsonRef<'_>) -> Result<Option<Document>, JsonError> {
        if self.tail.len() < self.path.segments.len() || !self.path.is_singular() {
            return Ok(None);
        }
        Ok(Some(self.nest(value)?.clone()))
    }

    /// Returns the matches of the path and the places where it is missing, in the order of a reply.
    pub fn targets<'a>(
        &self,
        root: JsonRef<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<WriteTarget<'a>>, OverBudget> {
        let mut targets = Vec::new();
        // With `$..a.a`, an object and its parent can both ask for the same member.
        let mut added = BTreeSet::new();
        'starts: for (mut location, mut node) in self.starts(root, budget)? {
            for (depth, &name) in self.tail.iter().enumerate() {
                let Some(object) = node.as_object() else { continue 'starts };
                budget.spend(LOCATION_UNITS)?;
                if let Some((position, member)) = object.find_within(name, budget)? {
                    location.push(position);
                    node = member;
                    continue;
                }

                location.push(object.len_within(budget)?);
                budget.spend(2 * (LOCATION_UNITS + location.len()))?;
                budget.hold(size_of_val(&location[..]))?;
                if added.insert((location.clone(), name)) {
                    targets.push(WriteTarget::Missing(MissingMember { location, depth }));
                }
                continue 'starts;
            }
            targets.push(WriteTarget::Existing(location, node));
        }
        Ok(targets)
    }

    /// Returns the values to which the tail applies.
    fn starts<'a>(
        &self,
        root: JsonRef<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<(Location, JsonRef<'a>)>, OverBudget> {
        let (head, tail) = self.path.segments.split_at(self.path.segments.len() - self.tail.len());
        let mut starts = locations_of(head, root, budget)?;
        if tail[0].descends {
            let descendants = Segment { descends: true, selectors: vec![Selector::Wildcard] };
            starts.extend(locations_of(&[head, &[descendants]].concat(), root, budget)?);
            starts.retain(|(_, node)| node.as_object().is_some());
            starts.compact_sort_by(|left, right| left.0.cmp(&right.0));
            starts.dedup_by(|left, right| left.0 == right.0);
        }
        Ok(starts)
    }

    /// Adds the edit that creates a member. All calls must pass the same `value`.
    pub fn create<'v>(
        &'v self,
        missing: MissingMember,
        value: JsonRef<'_>,
        edits: &mut EditBatch<'v>,
    ) -> Result<(), JsonError> {
        let mut member = self.nest(value)?.root();
        for _ in 0..=missing.depth {
            member =
                member.as_object().and_then(|object| object.get(0)).expect("one for each name");
        }
        edits.push(missing.location, Change::Add(self.tail[missing.depth], member));
        Ok(())
    }

    /// Whether this has made a new document, or an edit that creates a member.
    pub fn has_created(&self) -> bool {
        self.nested.get().is_some()
    }

    fn nest(&self, value: JsonRef<'_>) -> Result<&Document, JsonError> {
        if self.nested.get().is_none() && self.tail.len() + value.depth() > DEPTH_MAX {
            return Err(JsonError::TooDeep);
        }

        let wrap = |inner, &name| builder::collect(OBJECT, &mut std::iter::once((name, inner)));
        Ok(self.nested.get_or_init(|| self.tail.iter().rfold(value.share(), wrap)))
    }
}
