//! All indexes of a node. They follow the catalog and the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::resp::Error;
use storage::keyspace::Keyspace;
use storage::keyspace::journal::{Change, Changes};

use super::catalog::{Catalog, Kind, Name};
use super::index::{Index, Layout, Serial};
use super::vectors::Linker;
use super::work::Allowance;

/// How often the loop looks for the results of the linker.
const LINKER_INTERVAL: Duration = Duration::from_millis(3);

/// Large things that another thread should free.
pub type Garbage = Vec<Box<dyn Send>>;

#[derive(Default)]
pub struct Indexes {
    catalog: Catalog,
    all: BTreeMap<Serial, Box<Index>>,
    by_name: BTreeMap<Name, Serial>,
    by_prefix: Prefixes,
    last_serial: Serial,
    /// The indexes that may lack keys, or may not know their hidden documents.
    incomplete: BTreeSet<Serial>,
    /// By database.
    scans: BTreeMap<usize, Scan>,
    /// The indexes that may have work for the linker.
    linking: BTreeSet<Serial>,
    /// Whether the writers of some index must wait for the linker.
    is_behind: bool,
    linker: Linker,
    pub garbage: Garbage,
    /// In a cluster: the digest of the shared items that the catalog equals, if that is known.
    pub items_digest: Option<u64>,
}

/// One walk over the keys of a database, for all indexes that have waited at its beginning.
#[derive(Default)]
struct Scan {
    members: BTreeSet<Serial>,
    cursor: u64,
    visited: usize,
}

/// Finds the indexes of a key with one lookup for each length of a prefix. Some applications have
/// thousands of indexes.
#[derive(Default)]
struct Prefixes(BTreeMap<(usize, usize), OfOneLength>);

type OfOneLength = BTreeMap<Box<[u8]>, BTreeSet<Serial>>;

impl Prefixes {
    fn set(&mut self, index: &Index, is_listed: bool) {
        for prefix in index.layout().prefixes() {
            let place = (index.name.db, prefix.len());
            let of_length = self.0.entry(place).or_default();
            let serials = of_length.entry(prefix.into()).or_default();
            _ = if is_listed {
                serials.insert(index.serial)
            } else {
                serials.remove(&index.serial)
            };
            if serials.is_empty() {
                of_length.remove(prefix);
            }
            if of_length.is_empty() {
                self.0.remove(&place);
            }
        }
    }

    fn of_key(&self, db: usize, key: &[u8]) -> impl Iterator<Item = Serial> {
        let lengths = self.0.range((db, 0)..=(db, key.len()));
        lengths.filter_map(|(&(_, len), prefixes)| prefixes.get(&key[..len])).flatten().copied()
    }
}

/// Definitions.
impl Indexes {
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Finds an index by its name or by an alias.
    pub fn find(&self, db: usize, name: &[u8]) -> Option<&Index> {
        let by_alias =
            || self.by_name.get(&self.catalog.target(&Name::new(db, Kind::Alias, name))?);
        self.get(*self.by_name.get(&Name::new(db, Kind::Index, name)).or_else(by_alias)?)
    }

    pub fn get(&self, serial: Serial) -> Option<&Index> {
        self.all.get(&serial).map(Box::as_ref)
    }

    /// # Panics
    /// If the index is dropped.
    pub fn edit(&mut self, serial: Serial) -> &mut Index {
        self.linking.insert(serial);
        self.all.get_mut(&serial).expect("the index exists")
    }

    /// All indexes, in the order of their databases and names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Index> {
        self.by_name.values().map(|serial| &*self.all[serial])
    }

    /// Sets or removes an entry of the catalog. After an error, nothing has changed.
    pub fn define(&mut self, name: &Name, text: Option<&[u8]>) -> Result<(), Error> {
        match text {
            _ if text == self.catalog.text(name) => {}
            None => self.remove(name),
            Some(text) => {
                if let Some(layout) = Layout::of_entry(name, text)? {
                    self.define_index(name, layout);
                }
                self.catalog.0.insert(name.clone(), text.into());
                self.items_digest = None;
            }
        }
        Ok(())
    }

    fn define_index(&mut self, name: &Name, layout: Layout) {
        match self.by_name.get(name) {
            Some(&serial) if layout.extends(self.all[&serial].layout()) => {
                self.edit(serial).extend(layout);
                self.leave_scan(name.db, serial);
                self.incomplete.insert(serial);
            }
            _ => {
                self.remove(name);
                self.add(Box::new(Index::new(name.clone(), layout.into())));
            }
        }
    }

    fn add(&mut self, mut index: Box<Index>) {
        self.last_serial += 1;
        index.serial = self.last_serial;
        self.by_name.insert(index.name.clone(), index.serial);
        self.by_prefix.set(&index, true);
        self.incomplete.insert(index.serial);
        self.all.insert(index.serial, index);
    }

    fn take(&mut self, name: &Name) -> Option<Box<Index>> {
        let index = self.all.remove(&self.by_name.remove(name)?)?;
        self.by_prefix.set(&index, false);
        self.incomplete.remove(&index.serial);
        self.linking.remove(&index.serial);
        self.leave_scan(name.db, index.serial);
        Some(index)
    }

    pub fn remove(&mut self, name: &Name) {
        self.catalog.0.remove(name);
        if let Some(index) = self.take(name) {
            self.garbage.push(index);
        }
    }

    /// Drops all entries, and takes those of `others`.
    pub fn replace(&mut self, others: Indexes) {
        let old = std::mem::take(&mut self.catalog);
        old.0.keys().for_each(|name| self.remove(name));
        others.all.into_values().for_each(|index| self.add(index));
        (self.catalog, self.items_digest) = (others.catalog, None);
    }
}

/// Changes of keys.
impl Indexes {
    pub fn follow(&mut self, changes: &Changes, keyspace: &Keyspace) {
        if self.catalog.is_empty() {
            return;
        }
        #[cfg(debug_assertions)]
        let _any_key = storage::keyspace::audit::Scope::unlimited();
        let mut last_key = None;
        for (change, key) in changes.iter() {
            match change {
                Change::Key { db, .. } if last_key.replace((db, key)) == Some((db, key)) => {}
                Change::Key { db, .. } => self.follow_key(db, key, keyspace),
                Change::Cleared { db } => self.rebuild(db),
                Change::Swapped(first, second) => self.swap(first, second),
                Change::Hidden => self.with_all(Index::begin_sweep),
            }
        }
    }

    fn follow_key(&mut self, db: usize, key: &[u8], keyspace: &Keyspace) {
        for serial in self.by_prefix.of_key(db, key) {
            let index = self.all.get_mut(&serial).expect("a listed index exists");
            index.follow_key(key, keyspace);
            if index.vectors.backlog() > 0 {
                self.linking.insert(serial);
                self.is_behind |= index.vectors.is_behind();
            }
        }
    }

    fn rebuild(&mut self, db: usize) {
        for name in self.catalog.names(db, Kind::Index).cloned().collect::<Vec<_>>() {
            let mut index = self.take(&name).expect("each entry has its index");
            // An index without documents may have come with the new keys, and with its graph.
            if index.documents.len() > 0 {
                let empty = Box::new(Index::new(name, index.layout().clone()));
                self.garbage.push(index);
                index = empty;
            }
            index.begin_scan();
            self.add(index);
        }
    }

    /// The entries of a database stay with its keys, as in Valkey.
    fn swap(&mut self, first: usize, second: usize) {
        let is_swapped = |name: &Name, _: &mut _| name.db == first || name.db == second;
        let entries: Vec<_> = self.catalog.0.extract_if(.., is_swapped).collect();
        let indexes: Vec<_> = entries.iter().filter_map(|(name, _)| self.take(name)).collect();
        for (name, text) in entries {
            self.catalog.0.insert(Name { db: first + second - name.db, ..name }, text);
        }
        for mut index in indexes {
            index.name.db = first + second - index.name.db;
            self.add(index);
        }
    }

    /// Call this if keys come without the journal.
    pub fn scan_again(&mut self) {
        self.scans.clear();
        self.with_all(Index::begin_scan);
    }

    fn with_all(&mut self, begin_work: fn(&mut Index)) {
        self.all.values_mut().for_each(|index| begin_work(index));
        self.incomplete.extend(self.all.keys());
    }
}

/// Work in the background.
impl Indexes {
    /// Whether a turn has nothing to do for indexes.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.catalog.is_empty() && self.garbage.is_empty()
    }

    /// Whether [`Indexes::complete_all`] has work.
    #[inline]
    pub fn is_incomplete(&self) -> bool {
        !self.incomplete.is_empty()
    }

    /// The time after which [`Indexes::link`] must run again.
    #[inline]
    pub fn linker_interval(&self) -> Duration {
        if self.linking.is_empty() { Duration::MAX } else { LINKER_INTERVAL }
    }

    /// Whether an index has not seen all keys yet.
    pub fn is_scanning(&self) -> bool {
        self.incomplete.iter().any(|serial| self.all[serial].is_scanning())
    }

    /// From 0 to 1. It is 1 only after the scan.
    pub fn scanned_share(&self, index: &Index, keyspace: &Keyspace) -> f64 {
        let scan = self.scans.get(&index.name.db).filter(|it| it.members.contains(&index.serial));
        let (visited, keys) = (scan.map_or(0, |it| it.visited), keyspace.dbsize(index.name.db));
        if index.is_scanning() { (visited as f64 / keys.max(1) as f64).min(0.99) } else { 1.0 }
    }

    /// Continues all scans and sweeps. Returns whether they have ended.
    pub fn complete_all(&mut self, keyspace: &Keyspace, allowance: &mut Allowance) -> bool {
        while let Some(&serial) = self.incomplete.first() {
            if !self.complete(serial, keyspace, allowance) {
                return false;
            }
        }
        true
    }

    /// The same for one index. The journal must be on.
    pub fn complete(
        &mut self,
        serial: Serial,
        keyspace: &Keyspace,
        allowance: &mut Allowance,
    ) -> bool {
        while self.all[&serial].is_scanning() {
            if allowance.is_spent() {
                return false;
            }
            self.scan_bucket(self.all[&serial].name.db, keyspace, allowance);
        }
        let is_complete = self.edit(serial).sweep(keyspace, allowance);
        if is_complete {
            self.incomplete.remove(&serial);
        }
        is_complete
    }

    fn scan_bucket(&mut self, db: usize, keyspace: &Keyspace, allowance: &mut Allowance) {
        let Indexes { all, by_prefix, incomplete, scans, .. } = self;
        let scan = scans.entry(db).or_default();
        if scan.members.is_empty() {
            let waits = |serial: &Serial| all[serial].name.db == db && all[serial].is_scanning();
            *scan = Scan {
                members: incomplete.iter().copied().filter(waits).collect(),
                ..Scan::default()
            };
        }
        scan.cursor = keyspace.scan_stored(db, scan.cursor, |record| {
            scan.visited += 1;
            for serial in by_prefix.of_key(db, record.key()).filter(|it| scan.members.contains(it))
            {
                let index = all.get_mut(&serial).expect("a listed index exists");
                index.scan_key(record.key(), keyspace, allowance);
            }
        });
        allowance.spend(100);
        if scan.cursor == 0 {
            std::mem::take(&mut scan.members).into_iter().for_each(|it| self.edit(it).end_scan());
        }
    }

    /// Lets an index wait for the next scan of its database.
    fn leave_scan(&mut self, db: usize, serial: Serial) {
        self.scans.entry(db).and_modify(|scan| _ = scan.members.remove(&serial));
    }

    /// Exchanges work with the linker. Returns whether some writers may go on.
    pub fn link(&mut self) -> bool {
        let (was_behind, mut has_caught_up) = (std::mem::take(&mut self.is_behind), false);
        self.linking.retain(|serial| {
            let vectors = &mut self.all.get_mut(serial).expect("a listed index exists").vectors;
            has_caught_up |= vectors.poll(&mut self.linker);
            self.is_behind |= vectors.is_behind();
            vectors.backlog() > 0
        });
        has_caught_up || was_behind && !self.is_behind
    }

    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// The indexes that have a prefix of this key.
    pub fn of_key(&self, db: usize, key: &[u8]) -> impl Iterator<Item = &Index> {
        self.by_prefix.of_key(db, key).map(|serial| &*self.all[&serial])
    }

    /// Whether a write to this key must wait for the linker.
    pub fn is_behind_for(&self, db: usize, key: &[u8]) -> bool {
        self.of_key(db, key).any(|index| index.vectors.is_behind())
    }
}
