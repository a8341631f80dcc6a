//! Describes where a document has been edited, so that an index can tell whether the values that
//! its paths select are still the same.
//!
//! The description is a sequence of steps from the root. It names the members on the way, but has
//! no array positions, because an insertion or a removal shifts them.

use base::budget::{Budget, OverBudget};

use super::{JsonPath, Selector, select};
use crate::document::JsonRef;

/// The first byte of each step. A number follows, and for a member, a name of that length.
const MEMBER: u8 = 0;
const ELEMENT: u8 = 1;
const APPENDED: u8 = 2;

#[derive(Clone, Copy)]
enum Step<'a> {
    Member(&'a [u8]),
    Element,
    /// New elements at the end of an array, from this position on. It is always the last step.
    Appended(usize),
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
                _ => Step::Appended(number),
            })
        })
    }
}

/// The result of [`JsonPath::select_appended`].
pub enum Appended<'a> {
    /// The path selects only the array, which has these new elements.
    Elements(Vec<JsonRef<'a>>),
    /// The path selects these values after all that it selected before.
    Selected(Vec<JsonRef<'a>>),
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

    /// Returns how an edit that has appended to an array has changed what the path selects. Returns
    /// `None` for any other edit, or if the path reads that array in another way.
    pub fn select_appended<'a>(
        &self,
        root: JsonRef<'a>,
        changed: ChangedPath<'_>,
        budget: &mut Budget,
    ) -> Result<Option<Appended<'a>>, OverBudget> {
        let Some((depth, elements)) = self.appended_elements(root, changed) else {
            return Ok(None);
        };
        let Some((segment, rest)) = self.segments[depth..].split_first() else {
            return Ok(Some(Appended::Elements(elements)));
        };
        if segment.descends || !matches!(segment.selectors[..], [Selector::Wildcard]) {
            return Ok(None);
        }

        // This charges what the new elements add to the cost of `select`.
        let mut found = Vec::new();
        for element in elements {
            select::each(rest, element, budget, &mut |_, node, budget| {
                found.push(node);
                budget.hold(size_of::<JsonRef<'_>>())
            })?;
        }
        Ok(Some(Appended::Selected(found)))
    }

    /// If the path begins with the names that lead to an array to which the edit has appended,
    /// returns their number and the new elements.
    fn appended_elements<'a>(
        &self,
        root: JsonRef<'a>,
        changed: ChangedPath<'_>,
    ) -> Option<(usize, Vec<JsonRef<'a>>)> {
        let mut node = root;
        for (depth, step) in changed.steps().enumerate() {
            match step {
                Step::Member(member) => {
                    let segment = self.segments.get(depth).filter(|segment| !segment.descends)?;
                    let [Selector::Name(name)] = &segment.selectors[..] else { return None };
                    if name.as_bytes() != member {
                        return None;
                    }
                    node = node.as_object()?.find(member)?.1;
                }
                Step::Appended(first) if !self.may_return_to_root => {
                    let elements = node.as_array()?.entries_from(first);
                    return Some((depth, elements.map(|(_, element)| element).collect()));
                }
                Step::Element | Step::Appended(_) => return None,
            }
        }
        None
    }

    /// Whether the selected values are certain not to repeat or contain each other.
    pub fn selects_disjoint_values(&self) -> bool {
        self.segments.iter().all(|segment| !segment.descends && segment.selectors.len() == 1)
    }
}
