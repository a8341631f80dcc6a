//! The per-node state of the search module, which the node accesses as a [`DerivedIndex`].

use std::any::Any;

use base::resp::Error;
use clients::ClientId;
use clients::observe::fields::Fields;
use clients::observe::prometheus::MetricsText;
use cluster::CursorNotice;
use engine::core::indexes::{Definition, DerivedIndex};
use engine::module::ModuleCore;
use storage::keyspace::Keyspace;
use storage::keyspace::journal::KeyChanges;
use storage::rdb::writer::FileExtras;

use crate::{Indexes, Queries, metrics, saving, shared_items};

#[derive(Default)]
pub struct SearchState {
    pub indexes: Indexes,
    pub queries: Queries,
}

/// Gives typed access to the search state, which the node stores as a trait object.
pub trait SearchAccess {
    fn search(&self) -> &SearchState;
    fn search_mut(&mut self) -> &mut SearchState;
}

impl SearchAccess for ModuleCore {
    fn search(&self) -> &SearchState {
        self.indexes().get()
    }

    fn search_mut(&mut self) -> &mut SearchState {
        self.parts().indexes.get_mut()
    }
}

impl DerivedIndex for SearchState {
    fn follow(&mut self, changes: &KeyChanges, keyspace: &Keyspace, builds_indexes: bool) -> usize {
        let has_queries = self.queries.heap_bytes() > 0;
        self.indexes.follow(changes, keyspace, builds_indexes, has_queries)
    }

    fn restart_backfill(&mut self) {
        self.indexes.restart_backfill();
    }

    fn is_backfilling(&self) -> bool {
        self.indexes.is_backfilling()
    }

    fn is_behind(&self) -> bool {
        self.indexes.is_behind()
    }

    fn is_idle(&self) -> bool {
        self.indexes.is_unused() && !self.queries.has_work() && self.queries.garbage.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.indexes.catalog().is_empty()
    }

    fn definitions(&self) -> Vec<Definition> {
        let definitions = self.indexes.catalog().iter().map(|(name, text)| Definition {
            db: name.db,
            item: shared_items::item_name(name),
            name: name.encode(),
            text: text.clone(),
        });
        definitions.collect()
    }

    fn remove(&mut self, definition: &Definition) {
        let name = shared_items::catalog_name(&definition.item);
        self.indexes.remove(&name.expect("this module has listed the definition"));
    }

    fn save(&self, extras: &mut FileExtras) {
        saving::save(&self.indexes, extras);
    }

    fn load(
        &mut self,
        field: &[u8],
        value: &[u8],
        builds_indexes: bool,
    ) -> Result<Option<usize>, Error> {
        saving::load(&mut self.indexes, field, value, builds_indexes)?;
        Ok(self.indexes.catalog().last_db())
    }

    fn exchange(&mut self, other: &mut dyn DerivedIndex) {
        let other: &mut SearchState =
            (other as &mut dyn Any).downcast_mut().expect("the same type");
        std::mem::swap(&mut self.indexes, &mut other.indexes);
    }

    fn replace(&mut self, other: Box<dyn DerivedIndex>) {
        let other: Box<SearchState> = (other as Box<dyn Any>).downcast().expect("the same type");
        self.indexes.replace(other.indexes);
    }

    fn forget_client(&mut self, client: ClientId) {
        self.queries.forget(client.0);
    }

    fn on_cursor_notice(&mut self, notice: &CursorNotice, now_ms: u64) {
        self.queries.on_cursor_notice(notice, now_ms);
    }

    fn cron(&mut self, now_ms: u64) {
        self.queries.expire_cursors(&self.indexes, now_ms);
    }

    fn query_bytes(&self) -> usize {
        self.queries.heap_bytes()
    }

    fn bytes_of_key(&self, db: usize, key: &[u8]) -> usize {
        self.indexes.of_key(db, key).map(|index| index.bytes_for(key)).sum()
    }

    fn cost_of_write(&self, db: usize, key: &[u8]) -> u64 {
        self.indexes.of_key(db, key).map(|index| index.commands_per_write()).sum()
    }

    fn add_info(&self, fields: &mut Fields) {
        metrics::add_info(self, fields);
    }

    fn write_metrics(&self, keyspace: &Keyspace, shows_names: bool, sheet: &mut MetricsText) {
        metrics::write(self, keyspace, shows_names, sheet);
    }
}
