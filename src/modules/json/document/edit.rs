//! Modifies a document. A command first collects and validates all of its edits, so that a failed
//! command changes nothing. The edits are then applied in a single pass, which rewrites each
//! affected run only once.
//!
//! A small container is *packed* into one byte string, and is rebuilt as a whole. A large one is a
//! *tree* of *runs*, each of which holds a few adjacent entries (see `tree.rs`).

use std::ops::Range;
use std::sync::Arc;

use base::budget::{Budget, OverBudget};
use base::sort::CompactSort;

use super::builder::{Built, ContainerBuilder, ENTRIES_MAX, PACKED_BYTES_MAX};
use super::packed::PackedItem;
use super::tree::{Run, RunContent, Tree};
use super::values::{Document, JsonRef, Owned};
use super::{ChangedPath, DEPTH_MAX, JsonError, Number};

/// The cost of rebuilding a container, without its entries.
const PASS_UNITS: usize = 20;
const COPIED_BYTES_PER_UNIT: usize = 64;

/// Identifies a value in a document: its position within each container, starting at the root.
pub type Location = Vec<usize>;

#[derive(Clone, Copy, Debug)]
pub enum Change<'v> {
    /// Inserts elements before the location, which may be the end of its array.
    Insert(&'v [Document]),
    /// Adds a member with a new name. The location is the end of its object.
    Add(&'v [u8], JsonRef<'v>),
    /// Removes this many entries, from the location on. In an object, the number is 1.
    Remove(usize),
    Replace(JsonRef<'v>),
    SetNumber(Number),
    /// Appends UTF-8 to a string.
    Append(&'v [u8]),
}

impl Change<'_> {
    /// The order in which changes at the same location are applied.
    fn rank(&self) -> u8 {
        match self {
            Change::Insert(_) | Change::Add(..) => 0,
            Change::Remove(_) => 1,
            Change::Replace(_) | Change::SetNumber(_) | Change::Append(_) => 2,
        }
    }

    fn charge(&self, budget: &mut Budget) -> Result<(), OverBudget> {
        match self {
            Change::Insert(values) => {
                for value in *values {
                    value.root().charge_copy(budget)?;
                }
                Ok(())
            }
            Change::Add(name, value) => budget.hold(name.len()).and(value.charge_copy(budget)),
            Change::Replace(value) => value.charge_copy(budget),
            Change::Append(text) => budget.hold(text.len()),
            Change::Remove(_) | Change::SetNumber(_) => Ok(()),
        }
    }

    fn depth(&self) -> usize {
        match self {
            Change::Insert(values) => {
                values.iter().map(|value| value.root().depth()).max().unwrap_or(0)
            }
            Change::Add(_, value) | Change::Replace(value) => value.depth(),
            Change::Remove(_) | Change::SetNumber(_) | Change::Append(_) => 0,
        }
    }
}

#[derive(Debug)]
struct Edit<'v> {
    location: Location,
    change: Change<'v>,
}

/// A set of changes to one document. All locations refer to the document as it was before the first
/// change. A change inside a value that is removed or replaced has no effect.
#[derive(Debug, Default)]
pub struct EditBatch<'v>(Vec<Edit<'v>>);

impl<'v> EditBatch<'v> {
    pub fn push(&mut self, location: Location, change: Change<'v>) {
        self.0.push(Edit { location, change });
    }

    /// Adds a change at a position in the container at `location`.
    pub fn push_inside(&mut self, location: &[usize], position: usize, change: Change<'v>) {
        self.push([location, &[position]].concat(), change);
    }

    pub fn joined(mut self, other: EditBatch<'v>) -> EditBatch<'v> {
        self.0.extend(other.0);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the [`ChangedPath`] of each edit to `root`. Returns none, which stands for the whole
    /// document, if there are so many that an index would gain little from reading them.
    pub fn changed_paths(&self, root: JsonRef<'_>) -> Vec<Vec<u8>> {
        const PATHS_MAX: usize = 64;

        if self.0.len() > PATHS_MAX {
            return Vec::new();
        }
        let path_of = |edit: &Edit<'_>| {
            let new_name = if let Change::Add(name, _) = edit.change { name } else { b"" };
            ChangedPath::encode(root, &edit.location, new_name)
        };
        self.0.iter().map(path_of).collect()
    }

    /// Fails if the document would be nested too deeply, or if the copies of the new values exceed
    /// the budget.
    pub fn check(&self, budget: &mut Budget) -> Result<(), JsonError> {
        // The first edit is not charged, because the request itself contains its value.
        for edit in self.0.iter().skip(1) {
            edit.change.charge(budget)?;
        }

        let fits = self.0.iter().all(|edit| edit.location.len() + edit.change.depth() <= DEPTH_MAX);
        if fits { Ok(()) } else { Err(JsonError::TooDeep) }
    }

    /// The edits must have passed [`EditBatch::check`]. Returns the cost of copying the entries
    /// around them, in the units of a [`Budget`]. It is at most proportional to the document.
    pub fn apply(mut self, document: &mut Document) -> usize {
        self.0.compact_sort_by(|a, b| {
            (&a.location, a.change.rank()).cmp(&(&b.location, b.change.rank()))
        });
        // Of several removals or replacements at one location, only the first takes effect.
        self.0.dedup_by(|later, first| first.change.rank() > 0 && first.location == later.location);
        edit_value(document, &self.0, 0)
    }
}

/// Applies sorted `edits` to `value`. The first `level` positions of each edit lead to `value`.
/// Returns the cost, as do the other functions that apply edits.
fn edit_value(value: &mut Document, edits: &[Edit<'_>], level: usize) -> usize {
    let Some(first) = edits.first() else { return 0 };
    if first.location.len() == level {
        match first.change {
            Change::Replace(new) => *value = new.copy(),
            Change::SetNumber(number) => *value = number.into(),
            Change::Append(text) => append(value, text),
            _ => unreachable!("the container has made this change"),
        }
        return 0;
    }

    let Owned::Tree(tree) = &mut value.0 else { return rewrite(value, edits, level) };
    let mut units = edit_tree(Arc::make_mut(tree), edits, level);

    // Convert a tree that has shrunk well below the limits back to the packed encoding.
    let is_small = tree.len() <= ENTRIES_MAX / 2 && tree.heap_bytes() <= PACKED_BYTES_MAX / 2;
    if is_small && tree.runs.iter().all(|run| run.part.item().is_some()) {
        units += rewrite(value, &[], level);
    }
    units
}

fn append(value: &mut Document, tail: &[u8]) {
    /// A long string grows with little spare capacity, because an AOF rewrite and a slot migration
    /// rebuild it by appending, and it should then take about as much memory as before.
    const SPARE_DIVISOR: usize = 32;

    if let Owned::LongString(text) = &mut value.0 {
        let text = Arc::make_mut(text);
        if text.capacity() - text.len() < tail.len() {
            text.reserve_exact(tail.len() + text.len() / SPARE_DIVISOR);
        }
        text.extend_from_slice(tail);
        return;
    }

    let text = [value.root().as_string().expect("the location of a string"), tail].concat();
    let mut bytes = Vec::new();
    *value = Built::string(&mut bytes, &text).into_document(&bytes);
}

/// Rebuilds a small container from scratch with `edits` applied.
fn rewrite(value: &mut Document, edits: &[Edit<'_>], level: usize) -> usize {
    let container = value.root().container().expect("a location leads through containers");
    let mut bytes = Vec::with_capacity(2 * value.root().bytes() + 32);
    let out = ContainerBuilder::new(&mut bytes, container.tag());
    let mut pass = EditPass { out, edits, level, position: 0, removed_until: 0, units: PASS_UNITS };

    for (name, entry) in container.entries() {
        pass.entry(name, entry);
    }
    let (out, units) = pass.finish();
    *value = out.finish(ENTRIES_MAX).into_document(&bytes);
    units
}

/// Applies `edits` to a large container, rebuilding only the runs that they touch.
fn edit_tree(tree: &mut Tree, edits: &[Edit<'_>], level: usize) -> usize {
    edit_names(tree, edits, level);
    let span = touched_runs(tree, edits, level);
    let runs = tree.take_runs(span.clone());

    let mut bytes = Vec::with_capacity(PACKED_BYTES_MAX / 2);
    let out = ContainerBuilder::new(&mut bytes, tree.tag);
    let position = runs.first().map_or(0, |run| run.start);
    let mut pass = EditPass { out, edits, level, position, removed_until: 0, units: PASS_UNITS };
    for run in runs {
        pass.run(run);
    }

    let (out, units) = pass.finish();
    tree.put_runs(span, out.into_runs());
    units
}

/// Updates the member index of an object for added and removed members. If there are too many, the
/// index is dropped instead, and [`Tree::put_runs`] rebuilds it.
fn edit_names(tree: &mut Tree, edits: &[Edit<'_>], level: usize) {
    let member_edits =
        edits.iter().filter(|edit| edit.location.len() == level + 1 && edit.change.rank() < 2);
    let Some(mut names) =
        tree.names.take().filter(|names| names.can_take(member_edits.clone().count()))
    else {
        return;
    };

    let mut removed = 0;
    for Edit { location, change } in member_edits {
        if let Change::Add(name, _) = change {
            names.push(name);
        } else {
            let (name, _) =
                tree.entries_from(location[level]).next().expect("the location of a member");
            names.remove(name, location[level] - removed);
            removed += 1;
        }
    }
    tree.names = Some(names);
}

/// Returns the runs that `edits` affect, plus one neighbour on each side so that short runs can be
/// merged.
fn touched_runs(tree: &Tree, edits: &[Edit<'_>], level: usize) -> Range<usize> {
    let last_of = |edit: &Edit<'_>| match edit.change {
        Change::Remove(count) if edit.location.len() == level + 1 => edit.location[level] + count,
        _ => edit.location[level],
    };
    let first = edits[0].location[level];
    let last = edits.iter().map(last_of).max().unwrap_or(0);
    tree.run_at(first).saturating_sub(1)..tree.runs.len().min(tree.run_at(last) + 2)
}

/// Copies the entries of a container to a builder, applying edits along the way.
struct EditPass<'a, 'b> {
    out: ContainerBuilder<'b>,
    /// The remaining edits, which are at or after `position`.
    edits: &'a [Edit<'a>],
    level: usize,
    position: usize,
    /// The entries before this position that are still to come are skipped, because of a removal.
    removed_until: usize,
    /// The cost so far.
    units: usize,
}

impl<'a, 'b> EditPass<'a, 'b> {
    /// Copies one run, unpacking it only if an edit affects part of it.
    fn run(&mut self, run: Run) {
        let next = self.edits.first().map_or(usize::MAX, |edit| edit.location[self.level]);
        if next >= run.end() && self.removed_until >= run.end() {
            // The whole run is removed.
            self.position = run.end();
            return;
        }
        if next >= run.end() && self.removed_until <= run.start {
            // The run is unaffected, so it can be reused.
            self.position = run.end();
            self.out.push_run(run);
            return;
        }

        match Arc::unwrap_or_clone(run.part) {
            RunContent::Packed { tag, body } => {
                for (name, item) in (PackedItem { tag, body: &body }).entries() {
                    self.entry(name, item.into());
                }
            }
            RunContent::Single { name, value } => {
                if let Some(edits) = self.advance() {
                    self.push_edited(&name, value, edits);
                }
            }
        }
    }

    #[inline]
    fn entry(&mut self, name: &[u8], value: JsonRef<'_>) {
        self.units +=
            1 + value.view_units() / 4 + (name.len() + value.bytes()) / COPIED_BYTES_PER_UNIT;
        match self.advance() {
            Some([]) => self.out.push(name, value),
            Some(edits) => self.push_edited(name, value.share(), edits),
            None => {}
        }
    }

    fn push_edited(&mut self, name: &[u8], mut value: Document, edits: &[Edit<'_>]) {
        self.units += edit_value(&mut value, edits, self.level + 1);
        self.out.push(name, value.root());
    }

    /// Applies the insertions and removals at the current position, then steps past the entry
    /// there. Returns the edits to that entry's value, or `None` if the entry is removed.
    #[inline]
    fn advance(&mut self) -> Option<&'a [Edit<'a>]> {
        let count =
            self.edits.iter().take_while(|edit| edit.location[self.level] == self.position).count();
        let mut edits_here = self.edits.split_off(..count)?;
        while let [edit, rest @ ..] = edits_here
            && edit.location.len() == self.level + 1
            && self.change_entries(edit.change)
        {
            edits_here = rest;
        }

        self.position += 1;
        (self.position > self.removed_until).then_some(edits_here)
    }

    /// Applies a change that adds or removes entries. Returns false for any other change.
    fn change_entries(&mut self, change: Change<'_>) -> bool {
        match change {
            Change::Insert(values) => {
                for value in values {
                    self.out.push(&[], value.root().copy().root());
                }
            }
            Change::Add(name, value) => self.out.push(name, value.copy().root()),
            Change::Remove(count) => {
                self.removed_until = self.removed_until.max(self.position + count)
            }
            Change::Replace(_) | Change::SetNumber(_) | Change::Append(_) => return false,
        }
        true
    }

    fn finish(mut self) -> (ContainerBuilder<'b>, usize) {
        self.advance();
        assert!(self.edits.is_empty(), "a location is beyond the end of its container");
        (self.out, self.units)
    }
}
