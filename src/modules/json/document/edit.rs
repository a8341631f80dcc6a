//! Changes a document. A command first collects and checks all its edits, so an error changes
//! nothing. Then one pass applies them, and rewrites each touched run once.

use std::ops::Range;
use std::sync::Arc;

use super::builder::{Builder, Built, ENTRIES_MAX, PACKED_BYTES_MAX};
use super::packed::Item;
use super::tree::{Part, Run, Tree};
use super::values::{Document, Node, Owned};
use super::{DEPTH_MAX, Error, Number};

/// How much one command may add by writing a value to many places.
const REPEATED_BYTES_MAX: usize = 512 << 20;

/// The positions of the entries that lead from the root to a value.
pub type Place = Vec<usize>;

#[derive(Clone, Copy, Debug)]
pub enum Change<'v> {
    /// Inserts elements before the place, which may be the end of its array.
    Insert(&'v [Document]),
    /// Adds a member with a new name. The place is the end of its object.
    Add(&'v [u8], Node<'v>),
    /// Removes this many entries, from the place on. In an object, the number is 1.
    Remove(usize),
    Replace(Node<'v>),
    SetNumber(Number),
    /// Appends UTF-8 to a string.
    Append(&'v [u8]),
}

impl Change<'_> {
    /// The order of the changes at one place.
    fn rank(&self) -> u8 {
        match self {
            Change::Insert(_) | Change::Add(..) => 0,
            Change::Remove(_) => 1,
            Change::Replace(_) | Change::SetNumber(_) | Change::Append(_) => 2,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Change::Insert(values) => values.iter().map(|value| value.root().bytes()).sum(),
            Change::Add(name, value) => name.len() + value.bytes(),
            Change::Replace(value) => value.bytes(),
            Change::Append(text) => text.len(),
            Change::Remove(_) | Change::SetNumber(_) => 0,
        }
    }

    fn depth(&self) -> usize {
        match self {
            Change::Insert(values) => values.iter().map(|it| it.root().depth()).max().unwrap_or(0),
            Change::Add(_, value) | Change::Replace(value) => value.depth(),
            Change::Remove(_) | Change::SetNumber(_) | Change::Append(_) => 0,
        }
    }
}

#[derive(Debug)]
struct Edit<'v> {
    place: Place,
    change: Change<'v>,
}

/// Changes of one document. All places refer to the document before the first change. A change
/// inside a value that is removed or replaced has no effect.
#[derive(Debug, Default)]
pub struct Edits<'v>(Vec<Edit<'v>>);

impl<'v> Edits<'v> {
    pub fn push(&mut self, place: Place, change: Change<'v>) {
        self.0.push(Edit { place, change });
    }

    /// Adds a change at a position in the container at `place`.
    pub fn push_inside(&mut self, place: &[usize], position: usize, change: Change<'v>) {
        self.push([place, &[position]].concat(), change);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if the document would become too deep, or would grow far more than the request is
    /// long. The result depends only on the request and on the content of the document.
    pub fn check(&self) -> Result<(), Error> {
        let mut bytes = 0;
        for edit in self.0.iter().skip(1) {
            bytes += edit.change.bytes();
            if bytes > REPEATED_BYTES_MAX {
                return Err(Error::TooCostly);
            }
        }
        let fits = self.0.iter().all(|edit| edit.place.len() + edit.change.depth() <= DEPTH_MAX);
        if fits { Ok(()) } else { Err(Error::TooDeep) }
    }

    /// The edits must have passed [`Edits::check`].
    pub fn apply(mut self, document: &mut Document) {
        self.0.sort_by(|a, b| (&a.place, a.change.rank()).cmp(&(&b.place, b.change.rank())));
        self.0.dedup_by(|later, first| first.change.rank() > 0 && first.place == later.place);
        edit_value(document, &self.0, 0);
    }
}

/// The first `level` positions of each place lead to `value`.
fn edit_value(value: &mut Document, edits: &[Edit<'_>], level: usize) {
    let Some(first) = edits.first() else { return };
    if first.place.len() == level {
        return match first.change {
            Change::Replace(new) => *value = new.copy(),
            Change::SetNumber(number) => *value = number.into(),
            Change::Append(text) => append(value, text),
            _ => unreachable!("the container has made this change"),
        };
    }
    let Owned::Tree(tree) = &mut value.0 else { return rewrite(value, edits, level) };
    edit_tree(Arc::make_mut(tree), edits, level);
    let is_small = tree.len() <= ENTRIES_MAX / 2 && tree.heap_bytes() <= PACKED_BYTES_MAX / 2;
    if is_small && tree.runs.iter().all(|run| run.part.item().is_some()) {
        rewrite(value, &[], level);
    }
}

fn append(value: &mut Document, tail: &[u8]) {
    if let Owned::LongString(text) = &mut value.0 {
        let text = Arc::make_mut(text);
        if text.capacity() - text.len() < tail.len() {
            text.reserve_exact(tail.len() + text.len() / 8);
        }
        return text.extend_from_slice(tail);
    }
    let text = [value.root().as_string().expect("the place of a string"), tail].concat();
    let mut bytes = Vec::new();
    *value = Built::string(&mut bytes, &text).into_document(&bytes);
}

/// Builds a small container again.
fn rewrite(value: &mut Document, edits: &[Edit<'_>], level: usize) {
    let container = value.root().container().expect("a place leads through containers");
    let mut bytes = Vec::with_capacity(2 * value.root().bytes() + 32);
    let out = Builder::new(&mut bytes, container.tag());
    let mut pass = Pass { out, edits, level, position: 0, removed_until: 0 };
    container.entries().for_each(|(name, value)| pass.entry(name, value));
    *value = pass.finish().finish(ENTRIES_MAX).into_document(&bytes);
}

fn edit_tree(tree: &mut Tree, edits: &[Edit<'_>], level: usize) {
    edit_names(tree, edits, level);
    let span = touched_runs(tree, edits, level);
    let runs = tree.take_runs(span.clone());
    let mut bytes = Vec::with_capacity(PACKED_BYTES_MAX / 2);
    let (out, position) =
        (Builder::new(&mut bytes, tree.tag), runs.first().map_or(0, |it| it.start));
    let mut pass = Pass { out, edits, level, position, removed_until: 0 };
    runs.into_iter().for_each(|run| pass.run(run));
    tree.put_runs(span, pass.finish().into_runs());
}

fn edit_names(tree: &mut Tree, edits: &[Edit<'_>], level: usize) {
    let own = edits.iter().filter(|edit| edit.place.len() == level + 1 && edit.change.rank() < 2);
    let Some(mut names) = tree.names.take().filter(|it| it.can_take(own.clone().count())) else {
        return;
    };
    let mut removed = 0;
    for Edit { place, change } in own {
        if let Change::Add(name, _) = change {
            names.push(name);
        } else {
            let (name, _) = tree.entries_from(place[level]).next().expect("the place of a member");
            names.remove(name, place[level] - removed);
            removed += 1;
        }
    }
    tree.names = Some(names);
}

/// Includes a neighbour on each side, so that short runs can be joined.
fn touched_runs(tree: &Tree, edits: &[Edit<'_>], level: usize) -> Range<usize> {
    let last_of = |edit: &Edit<'_>| match edit.change {
        Change::Remove(count) if edit.place.len() == level + 1 => edit.place[level] + count,
        _ => edit.place[level],
    };
    let (first, last) = (edits[0].place[level], edits.iter().map(last_of).max().unwrap_or(0));
    tree.run_at(first).saturating_sub(1)..tree.runs.len().min(tree.run_at(last) + 2)
}

/// Passes the entries of a container to a builder, and edits them on the way.
struct Pass<'a, 'b> {
    out: Builder<'b>,
    /// The edits at `position` and after it.
    edits: &'a [Edit<'a>],
    level: usize,
    position: usize,
    removed_until: usize,
}

impl<'a, 'b> Pass<'a, 'b> {
    fn run(&mut self, run: Run) {
        let next = self.edits.first().map_or(usize::MAX, |edit| edit.place[self.level]);
        if next >= run.end() && self.removed_until >= run.end() {
            self.position = run.end();
            return;
        }
        if next >= run.end() && self.removed_until <= run.start {
            self.position = run.end();
            return self.out.push_run(run);
        }
        match Arc::unwrap_or_clone(run.part) {
            Part::Packed { tag, body } => {
                Item { tag, body: &body }
                    .entries()
                    .for_each(|(name, it)| self.entry(name, it.into()));
            }
            Part::Single { name, value } => {
                if let Some(edits) = self.advance() {
                    self.push_edited(&name, value, edits);
                }
            }
        }
    }

    #[inline]
    fn entry(&mut self, name: &[u8], value: Node<'_>) {
        match self.advance() {
            Some([]) => self.out.push(name, value),
            Some(edits) => self.push_edited(name, value.share(), edits),
            None => {}
        }
    }

    fn push_edited(&mut self, name: &[u8], mut value: Document, edits: &[Edit<'_>]) {
        edit_value(&mut value, edits, self.level + 1);
        self.out.push(name, value.root());
    }

    /// Inserts what comes before the next entry. Returns the edits of that entry's value, or `None`
    /// if the entry is removed.
    #[inline]
    fn advance(&mut self) -> Option<&'a [Edit<'a>]> {
        let count =
            self.edits.iter().take_while(|it| it.place[self.level] == self.position).count();
        let mut own = self.edits.split_off(..count)?;
        while let [edit, rest @ ..] = own
            && edit.place.len() == self.level + 1
            && self.change_entries(edit.change)
        {
            own = rest;
        }
        self.position += 1;
        (self.position > self.removed_until).then_some(own)
    }

    /// Returns false if the change concerns a value, and not its container.
    fn change_entries(&mut self, change: Change<'_>) -> bool {
        match change {
            Change::Insert(values) => {
                values.iter().for_each(|it| self.out.push(&[], it.root().copy().root()))
            }
            Change::Add(name, value) => self.out.push(name, value.copy().root()),
            Change::Remove(count) => {
                self.removed_until = self.removed_until.max(self.position + count)
            }
            Change::Replace(_) | Change::SetNumber(_) | Change::Append(_) => return false,
        }
        true
    }

    fn finish(mut self) -> Builder<'b> {
        self.advance();
        assert!(self.edits.is_empty(), "a place is beyond the end of its container");
        self.out
    }
}
