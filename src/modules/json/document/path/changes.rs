//! Describes where a document has been edited, so that an index can tell whether the values that
//! its paths select are still the same.
//!
//! The description is a sequence of steps from the root. It names the members on the way, but has
//! no array positions, because an insertion or a removal shifts them.

use super::{JsonPath, Selector};
use crate::document::JsonRef;

/// The first byte of each step. A number follows, and for a member, a name of that length.
const MEMBER: u8 = 0;
const ELEMENT: u8 = 1;
const APPENDED: u8 = 2;

#[derive(Clone, Copy)]
enum Step<'a> {
    Member(&'a [u8]),
    Element,
    /// New elements at the end of an array. This is always the last step.
    Appended,
}

/// The place of one edit, in the form that the keyspace's journal stores. Everything at or below
/// that place may have changed.
#[derive(Clone, Copy)]
pub struct ChangedPath<'a>(pub &'a [u8]);

impl<'a> ChangedPath<'a> {
    /// Describes an edit at `location`, before it is applied. `new_name` is the name of the member
    /// that the edit adds, if it adds one.
    pub(in crate::document) fn encode(
        root: JsonRef<'_>,
        location: &[usize],
        new_name: &[u8],
    ) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(64);
        let mut node = root;
        for &position in location {
            let container = node.container().expect("a location leads through containers");
            let entry = container.entries_from(position).next();

            if node.as_object().is_some() {
                let name = entry.map_or(new_name, |(name, _)| name);
                bytes.push(MEMBER);
                bytes.extend_from_slice(&name.len().to_ne_bytes());
                bytes.extend_from_slice(name);
            } else {
                bytes.push(if entry.is_some() { ELEMENT } else { APPENDED });
                bytes.extend_from_slice(&position.to_ne_bytes());
            }

            if let Some((_, value)) = entry {
                node = value;
            }
        }
        bytes
    }

    fn steps(self) -> impl Iterator<Item = Step<'a>> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let (&kind, after_kind) = rest.split_first()?;
            let (number, after_number) = after_kind.split_first_chunk()?;
            let number = usize::from_ne_bytes(*number);
            rest = after_number;
            Some(match kind {
                MEMBER => Step::Member(rest.split_off(..number)?),
                ELEMENT => Step::Element,
                _ => Step::Appended,
            })
        })
    }
}

impl JsonPath {
    /// Returns false only if the path selects equal values before and after the edit. The cost of
    /// selecting them then has the same [worst case](base::budget::Budget::worst_case) too.
    pub fn is_affected_by(&self, changed: ChangedPath<'_>) -> bool {
        for (segment, step) in self.segments.iter().zip(changed.steps()) {
            let is_filter = |selector: &Selector| matches!(selector, Selector::Filter(_));
            if segment.descends || segment.selectors.iter().any(is_filter) {
                return true;
            }

            let may_select = |selector: &Selector| match (selector, step) {
                (Selector::Name(name), Step::Member(member)) => name.as_bytes() == member,
                (Selector::Name(_), _) => false,
                (Selector::Index(_) | Selector::Slice { .. }, Step::Member(_)) => false,
                _ => true,
            };
            if !segment.selectors.iter().any(may_select) {
                return self.may_return_to_root;
            }
        }
        true
    }

    /// Whether the selected values are certain not to repeat or contain each other.
    pub fn selects_disjoint_values(&self) -> bool {
        self.segments.iter().all(|segment| !segment.descends && segment.selectors.len() == 1)
    }
}
