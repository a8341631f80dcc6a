//! Turns a merge patch (RFC 7396) into edits.

use std::collections::BTreeSet;

use base::budget::Budget;

use super::packed::OBJECT;
use super::{Change, Document, EditBatch, JsonError, JsonRef, Location, builder};

/// The cost of merging one member, without its lookup.
const MEMBER_UNITS: usize = 20;
/// The cost of checking that no other target has added a member, without its location.
const DEDUPLICATION_UNITS: usize = 100;
/// The memory of the edit for one member, without its location.
const EDIT_BYTES: usize = 160;

#[derive(Debug)]
pub struct MergePatch<'v> {
    whole: JsonRef<'v>,
    /// The result of applying the patch to a value that is not an object.
    without_nulls: Document,
}

impl<'v> MergePatch<'v> {
    pub fn new(whole: JsonRef<'v>) -> Self {
        MergePatch { whole, without_nulls: without_nulls(whole) }
    }

    /// Returns the edits that apply the patch to each of `targets`.
    pub fn edits(
        &self,
        targets: Vec<(Location, JsonRef<'_>)>,
        budget: &mut Budget,
    ) -> Result<EditBatch<'_>, JsonError> {
        // Like any value in a request, the patch may be applied once, whatever its size.
        budget.allow_for_data(self.whole.bytes());

        let may_nest = targets.windows(2).any(|pair| pair[0].0.len() != pair[1].0.len());
        let added = if may_nest { Some(BTreeSet::new()) } else { None };

        let mut plan = Plan { edits: EditBatch::default(), added, budget };
        for (location, target) in targets {
            plan.merge(location, target, self.whole, self.without_nulls.root())?;
        }
        Ok(plan.edits)
    }
}

/// Removes the null members from an object and from the objects nested in it.
fn without_nulls(patch: JsonRef<'_>) -> Document {
    let Some(object) = patch.as_object() else { return patch.share() };
    let kept = object.entries().filter(|(_, value)| !value.is_null());
    builder::collect(OBJECT, &mut kept.map(|(name, value)| (name, without_nulls(value))))
}

/// The edits collected so far, over all targets.
struct Plan<'v, 'b> {
    edits: EditBatch<'v>,
    /// If one target is inside another, both may add the same name to an object. `None` if all
    /// targets are at the same depth.
    added: Option<BTreeSet<(Location, &'v [u8])>>,
    budget: &'b mut Budget,
}

impl<'v> Plan<'v, '_> {
    fn is_first_to_add(&mut self, location: &Location, name: &'v [u8]) -> Result<bool, JsonError> {
        let Some(added) = &mut self.added else { return Ok(true) };
        self.budget.spend(DEDUPLICATION_UNITS + 2 * location.len())?;
        Ok(added.insert((location.clone(), name)))
    }

    /// Plans the merge of `patch` into `target`. `fresh` is `patch` without its nulls.
    fn merge(
        &mut self,
        location: Location,
        target: JsonRef<'_>,
        patch: JsonRef<'v>,
        fresh: JsonRef<'v>,
    ) -> Result<(), JsonError> {
        let (Some(target), Some(patch), Some(members)) =
            (target.as_object(), patch.as_object(), fresh.as_object())
        else {
            self.edits.push(location, Change::Replace(fresh));
            return Ok(());
        };

        let end = target.len_within(self.budget)?;
        let mut fresh_values = members.iter();
        for (name, value) in patch.entries() {
            let fresh = if value.is_null() { None } else { fresh_values.next() };
            self.budget.spend(MEMBER_UNITS + 2 * location.len())?;
            self.budget.hold(EDIT_BYTES + 2 * size_of_val(&location[..]))?;

            match (target.find_within(name, self.budget)?, fresh) {
                (Some((at, old)), Some(fresh)) => {
                    self.merge([&location[..], &[at]].concat(), old, value, fresh)?
                }
                (Some((at, _)), None) => self.edits.push_inside(&location, at, Change::Remove(1)),
                (None, Some(fresh)) if self.is_first_to_add(&location, name)? => {
                    self.edits.push_inside(&location, end, Change::Add(name, fresh));
                }
                (None, _) => {}
            }
        }
        Ok(())
    }
}
