//! A store in memory whose requests fail at random, before or after they take effect.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base::rng::Rng;

use crate::store::{ObjectStore, PutMode, Upload};
use crate::tool::{Result, ToolError};

pub(super) type Objects = Arc<Mutex<BTreeMap<PathBuf, Vec<u8>>>>;

pub(super) struct MemoryStore {
    pub(super) objects: Objects,
    /// The source of faults, and their rate in percent.
    pub(super) faults: Mutex<(Rng, u64)>,
}

impl MemoryStore {
    pub(super) fn new(objects: &Objects, seed: u64) -> Arc<MemoryStore> {
        Arc::new(MemoryStore {
            objects: objects.clone(),
            faults: Mutex::new((Rng::seeded(seed), 0)),
        })
    }

    fn maybe_fail(&self) -> Result<()> {
        let (rng, percent) = &mut *self.faults.lock().unwrap();
        if rng.below(100) < *percent { Err(ToolError::Transient("fault".into())) } else { Ok(()) }
    }
}

impl ObjectStore for MemoryStore {
    fn describe(&self, path: &Path) -> String {
        path.display().to_string()
    }

    fn list(&self, path: &Path) -> Result<Vec<String>> {
        self.maybe_fail()?;
        let objects = self.objects.lock().unwrap();
        let names = objects.keys().filter_map(|key| key.strip_prefix(path).ok()?.iter().next());
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn open(&self, path: &Path) -> Result<Option<Box<dyn Read>>> {
        self.maybe_fail()?;
        let bytes = self.objects.lock().unwrap().get(path).cloned();
        Ok(bytes.map(|bytes| Box::new(Cursor::new(bytes)) as Box<dyn Read>))
    }

    fn put(&self, path: &Path, bytes: &[u8], mode: PutMode) -> Result<bool> {
        self.maybe_fail()?;
        let mut objects = self.objects.lock().unwrap();
        if mode == PutMode::Exclusive && objects.contains_key(path) {
            return Ok(false);
        }
        objects.insert(path.to_owned(), bytes.to_vec());
        self.maybe_fail().map(|()| true)
    }

    fn upload(&self, _: &Path) -> Result<Box<dyn Upload>> {
        panic!("an archive has no large objects")
    }

    fn delete(&self, path: &Path) -> Result<()> {
        self.maybe_fail()?;
        self.objects.lock().unwrap().remove(path);
        self.maybe_fail()
    }
}
