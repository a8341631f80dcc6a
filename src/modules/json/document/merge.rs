//! Turns a merge patch (RFC 7396) into edits.

use std::collections::BTreeSet;

use super::packed::OBJECT;
use super::{Change, Document, Edits, Error, Node, Place, builder};

/// How many members one command may merge by applying its patch to many places.
const REPEATED_MEMBERS_MAX: usize = 4 << 20;

#[derive(Debug)]
pub struct Patch<'v> {
    whole: Node<'v>,
    /// What the patch makes of a value that is no object.
    without_nulls: Document,
}

impl<'v> Patch<'v> {
    pub fn new(whole: Node<'v>) -> Self {
        Patch { whole, without_nulls: without_nulls(whole) }
    }

    pub fn edits(&self, targets: Vec<(Place, Node<'_>)>) -> Result<Edits<'_>, Error> {
        let members_left = REPEATED_MEMBERS_MAX + self.whole.bytes();
        let mut plan = Plan { edits: Edits::default(), added: BTreeSet::new(), members_left };
        for (place, target) in targets {
            plan.merge(place, target, self.whole, self.without_nulls.root())?;
        }
        Ok(plan.edits)
    }
}

fn without_nulls(patch: Node<'_>) -> Document {
    let Some(object) = patch.as_object() else { return patch.share() };
    let kept = object.entries().filter(|(_, value)| !value.is_null());
    builder::collect(OBJECT, &mut kept.map(|(name, value)| (name, without_nulls(value))))
}

struct Plan<'v> {
    edits: Edits<'v>,
    /// If one target is inside another, both may add the same name to an object.
    added: BTreeSet<(Place, &'v [u8])>,
    members_left: usize,
}

impl<'v> Plan<'v> {
    /// `fresh` is `patch` without its nulls.
    fn merge(
        &mut self,
        place: Place,
        target: Node<'_>,
        patch: Node<'v>,
        fresh: Node<'v>,
    ) -> Result<(), Error> {
        let (Some(target), Some(patch), Some(members)) =
            (target.as_object(), patch.as_object(), fresh.as_object())
        else {
            self.edits.push(place, Change::Replace(fresh));
            return Ok(());
        };
        self.members_left = self.members_left.checked_sub(patch.len()).ok_or(Error::TooCostly)?;
        let (end, mut fresh_values) = (target.len(), members.iter());
        for (name, value) in patch.entries() {
            let fresh = if value.is_null() { None } else { fresh_values.next() };
            match (target.find(name), fresh) {
                (Some((at, old)), Some(fresh)) => {
                    self.merge([&place[..], &[at]].concat(), old, value, fresh)?
                }
                (Some((at, _)), None) => self.edits.push_inside(&place, at, Change::Remove(1)),
                (None, Some(fresh)) if self.added.insert((place.clone(), name)) => {
                    self.edits.push_inside(&place, end, Change::Add(name, fresh));
                }
                (None, _) => {}
            }
        }
        Ok(())
    }
}
