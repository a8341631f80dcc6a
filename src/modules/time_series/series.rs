//! The value of a time series key.

use base::alloc::{Mover, usable_size};
use base::resp::Error;
use engine::module::{Context, values};
use storage::keyspace::Key;
use storage::value::extension::{Extension, ModuleField, ModuleType, NewKeyIndex};

use crate::labels::Labels;
use crate::rules::{Links, Rule};
use crate::samples::{Sample, Samples};
use crate::settings::Settings;
use crate::{KIND, errors, file};

#[derive(Clone, Debug)]
pub struct Series {
    pub samples: Samples,
    pub labels: Labels,
    pub settings: Settings,
    /// `None` unless the series has been part of a compaction rule.
    pub links: Option<Box<Links>>,
}

impl Series {
    pub fn new(settings: Settings, labels: Labels) -> Self {
        Series { samples: Samples::default(), labels, settings, links: None }
    }

    /// Returns the rules of which this series is the source, including those that are not live.
    pub fn rules(&self) -> &[Rule] {
        self.links.as_ref().map_or(&[], |links| &links.rules)
    }

    /// Returns the name of the series that this one is, or was, a compaction of.
    pub fn source(&self) -> Option<&[u8]> {
        self.links.as_ref()?.source.as_deref()
    }

    /// Returns the oldest timestamp within the retention period, which ends at the newest sample.
    pub fn retention_start(&self) -> u64 {
        match self.samples.last() {
            Some(last) if self.settings.retention_ms > 0 => {
                last.timestamp.saturating_sub(self.settings.retention_ms)
            }
            _ => 0,
        }
    }

    /// Adds or replaces a sample, without regard to the duplicate policy or to compaction rules.
    pub fn store(&mut self, mut sample: Sample) {
        // CPUs differ in the NaN that an invalid operation gives, and digests must not.
        if sample.value.is_nan() {
            sample.value = f64::NAN;
        }

        self.samples.upsert(sample, self.settings.format);
        self.apply_retention();
    }

    pub fn apply_retention(&mut self) {
        self.samples.expire_before(self.retention_start());
    }
}

/// Looks up a series that must exist, for writing.
pub fn edit<'c>(ctx: &'c mut Context<'_>, key: &Key<'_>) -> Result<&'c mut Series, Error> {
    let found = values::write(ctx.core.keyspace_mut(), ctx.client.db, key);
    found.map_err(|_| errors::wrong_type())?.ok_or_else(errors::missing_key)
}

impl Extension for Series {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn key_index(&self) -> Option<NewKeyIndex> {
        Some(crate::index::create)
    }

    fn heap_bytes(&self) -> usize {
        usable_size(size_of::<Series>())
            + self.samples.heap_bytes()
            + self.labels.heap_bytes()
            + self.links.as_ref().map_or(0, |links| links.heap_bytes())
    }

    fn free_effort(&self) -> usize {
        1 + 2 * self.samples.chunk_count() + self.rules().len()
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Series {
            samples: self.samples.duplicate(),
            labels: Labels::new(self.labels.texts()),
            settings: self.settings,
            links: self.links.clone(),
        })
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        crate::rewrite::emit(self, key, bytes_max, out);
    }

    fn links(&self, visit: &mut dyn FnMut(&[u8])) {
        if let Some(source) = self.source() {
            visit(source);
        }
        for rule in self.rules() {
            visit(&rule.destination);
        }
    }

    fn rename_link(&mut self, from: &[u8], to: &[u8]) {
        if let Some(links) = &mut self.links {
            links.rename(from, to);
        }
    }

    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        if cursor == 0
            && let Some(links) = &mut self.links
        {
            mover.boxed(links);
            mover.vec(&mut links.rules);
        }
        self.samples.relocate(cursor as usize, mover) as u64
    }
}
