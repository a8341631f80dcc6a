//! Turns a merge patch (RFC 7396) into edits.

use std::collections::BTreeSet;

use super::packed::OBJECT;
use super::{Change, Document, EditBatch, JsonError, JsonRef, Location, builder};

/// Limits how many members one command may merge by applying its patch to many locations.
const REPEATED_MEMBERS_MAX: usize = 4 << 20;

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
    pub fn edits(&self, targets: Vec<(Location, JsonRef<'_>)>) -> Result<EditBatch<'_>, JsonError> {
        let members_left = REPEATED_MEMBERS_MAX + self.whole.bytes();
        let mut plan = Plan { edits: EditBatch::default(), added: BTreeSet::new(), members_left };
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
struct Plan<'v> {
    edits: EditBatch<'v>,
    /// If one target is inside another, both may add the same name to an object.
    added: BTreeSet<(Location, &'v [u8])>,
    /// How many more members may be merged before the command fails as too costly.
    members_left: usize,
}

impl<'v> Plan<'v> {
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
        self.members_left =
            self.members_left.checked_sub(patch.len()).ok_or(JsonError::TooCostly)?;

        let end = target.len();
        let mut fresh_values = members.iter();
        for (name, value) in patch.entries() {
            let fresh = if value.is_null() { None } else { fresh_values.next() };
            match (target.find(name), fresh) {
                (Some((at, old)), Some(fresh)) => {
                    self.merge([&location[..], &[at]].concat(), old, value, fresh)?
                }
                (Some((at, _)), None) => self.edits.push_inside(&location, at, Change::Remove(1)),
                (None, Some(fresh)) if self.added.insert((location.clone(), name)) => {
                    self.edits.push_inside(&location, end, Change::Add(name, fresh));
                }
                (None, _) => {}
            }
        }
        Ok(())
    }
}
