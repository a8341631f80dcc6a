//! The encoding of large containers, as a sequence of *runs*. A run holds either several adjacent
//! packed entries or one entry with a large value. Clones of a document share their runs, and an
//! edit replaces only the runs that it affects.

use std::mem::replace;
use std::ops::Range;
use std::sync::Arc;

use base::alloc::{Mover, fitted_capacity, size_class};

use super::builder::ENTRIES_MAX;
use super::names::MemberIndex;
use super::packed::{self, OBJECT, PackedItem};
use super::values::{Document, JsonRef, arc_bytes};

/// A large array or object. Despite the name, it has one level; only nested values add more.
#[derive(Clone, Debug)]
pub struct Tree {
    /// `ARRAY` or `OBJECT`.
    pub tag: u8,
    pub runs: Vec<Run>,
    /// The member index. Only objects with many members have one.
    pub names: Option<Box<MemberIndex>>,
    /// The heap memory of the contents of all runs.
    parts_bytes: usize,
}

#[derive(Clone, Debug)]
pub struct Run {
    /// The position of the first entry.
    pub start: usize,
    /// The number of entries. It is never 0.
    pub len: usize,
    pub part: Arc<RunContent>,
}

#[derive(Clone, Debug)]
pub enum RunContent {
    Packed { tag: u8, body: Box<[u8]> },
    Single { name: Box<[u8]>, value: Document },
}

impl Run {
    pub fn new(len: usize, part: RunContent) -> Run {
        Run { start: 0, len, part: Arc::new(part) }
    }

    pub fn end(&self) -> usize {
        self.start + self.len
    }

    fn heap_bytes(&self) -> usize {
        let content = match &*self.part {
            RunContent::Packed { body, .. } => size_class(body.len()),
            RunContent::Single { name, value } => size_class(name.len()) + value.heap_bytes(),
        };
        arc_bytes::<RunContent>() + content
    }
}

impl RunContent {
    pub fn item(&self) -> Option<PackedItem<'_>> {
        match self {
            RunContent::Packed { tag, body } => Some(PackedItem { tag: *tag, body }),
            RunContent::Single { .. } => None,
        }
    }
}

impl Tree {
    pub fn new(tag: u8, runs: Vec<Run>) -> Tree {
        let mut tree =
            Tree { tag, runs: Vec::with_capacity(runs.len()), names: None, parts_bytes: 0 };
        tree.put_runs(0..0, runs);
        tree
    }

    /// Returns a deep copy, which shares no runs with this tree.
    pub fn copy(&self) -> Tree {
        let copy_run = |run: &Run| {
            let part = match &*run.part {
                packed @ RunContent::Packed { .. } => packed.clone(),
                RunContent::Single { name, value } => {
                    RunContent::Single { name: name.clone(), value: value.root().copy() }
                }
            };
            Run::new(run.len, part)
        };
        Tree::new(self.tag, self.runs.iter().map(copy_run).collect())
    }

    pub fn len(&self) -> usize {
        self.runs.last().map_or(0, Run::end)
    }

    pub fn heap_bytes(&self) -> usize {
        let names = self.names.as_ref().map_or(0, |names| names.heap_bytes());
        let runs = size_class(self.runs.capacity() * size_of::<Run>());
        arc_bytes::<Tree>() + runs + names + self.parts_bytes
    }

    /// Returns the index of the run that contains `position`, or the number of runs if none does.
    pub fn run_at(&self, position: usize) -> usize {
        self.runs.partition_point(|run| run.end() <= position)
    }

    pub fn entries_from(&self, position: usize) -> Entries<'_> {
        let runs = &self.runs[self.run_at(position)..];
        match runs.first().and_then(|run| run.part.item()) {
            Some(item) => Entries::new(item, position - runs[0].start, &runs[1..]),
            None => Entries { packed: Default::default(), runs },
        }
    }

    /// Removes the runs in `span` and leaves placeholders, so that later runs do not move. The
    /// caller must fill the gap with [`Tree::put_runs`] before any other use of the tree.
    pub fn take_runs(&mut self, span: Range<usize>) -> Vec<Run> {
        let gap = Run::new(0, RunContent::Packed { tag: self.tag, body: Box::default() });
        self.parts_bytes -= self.runs[span.clone()].iter().map(Run::heap_bytes).sum::<usize>();
        self.runs[span].iter_mut().map(|run| replace(run, gap.clone())).collect()
    }

    /// Replaces `gap` with `runs`. If the tree has a member index, it must already be up to date.
    pub fn put_runs(&mut self, gap: Range<usize>, runs: Vec<Run>) {
        let first = gap.start;
        let count = runs.len();
        self.parts_bytes += runs.iter().map(Run::heap_bytes).sum::<usize>();
        self.runs.splice(gap, runs);
        self.runs.shrink_to(fitted_capacity(self.runs.len(), self.runs.capacity()));

        // Update the start positions, stopping at the first old run that has not shifted.
        let mut start = self.runs[..first].last().map_or(0, Run::end);
        for (index, run) in self.runs[first..].iter_mut().enumerate() {
            if index >= count && run.start == start {
                break;
            }
            run.start = start;
            start += run.len;
        }

        if self.tag == OBJECT && self.names.is_none() && self.len() > ENTRIES_MAX {
            self.names =
                Some(Box::new(MemberIndex::new(self.entries_from(0).map(|(name, _)| name))));
        }
    }

    /// Defragments one run, and returns the next cursor or 0 at the end. A cursor is encoded as
    /// `run index + cursor within the run * number of runs`.
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        if cursor == 0 {
            mover.vec(&mut self.runs);
        }

        let count = self.runs.len() as u64;
        let Some(index) = cursor.checked_rem(count) else { return 0 };
        let mut inner = 0;
        match Arc::get_mut(&mut self.runs[index as usize].part) {
            Some(RunContent::Packed { body, .. }) => mover.bytes(body),
            Some(RunContent::Single { value, .. }) => inner = value.relocate(cursor / count, mover),
            None => {}
        }

        match inner.checked_mul(count).and_then(|scaled| scaled.checked_add(index)) {
            Some(next) if inner > 0 => next,
            _ => (index + 1) % count,
        }
    }
}

/// An iterator over the names and values of a container in any encoding.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    packed: packed::Entries<'a>,
    runs: &'a [Run],
}

impl<'a> Entries<'a> {
    /// The entries of `first` from `position` on, and then those of `runs`.
    pub(super) fn new(first: PackedItem<'a>, position: usize, runs: &'a [Run]) -> Self {
        let mut packed = first.entries();
        packed.advance(position);
        Entries { packed, runs }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], JsonRef<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((name, item)) = self.packed.next() {
                return Some((name, item.into()));
            }
            match &*self.runs.split_off_first()?.part {
                RunContent::Packed { tag, body } => {
                    self.packed = PackedItem { tag: *tag, body }.entries()
                }
                RunContent::Single { name, value } => return Some((name, value.root())),
            }
        }
    }
}
