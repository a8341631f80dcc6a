//! Keeps the catalog in sync with the cluster-wide items.
//!
//! In a cluster, the cluster-wide items are the source of truth for definitions, and the catalog is
//! a local copy. Every node applies the items independently, so definitions are neither written to
//! the AOF nor sent to replicas.
//!
//! The items are named values that all nodes of a cluster share. Each catalog entry is one item.

use base::sort::CollectByInserting;
use cluster::shared::{ItemKind, ItemText, ItemValue};
use engine::dispatch::sharing::ItemValues;
use engine::module::{ModuleCore, ModuleParts};

use crate::catalog::{CatalogEdit, CatalogName};
use crate::state::{SearchAccess, SearchState};

const ITEM_PREFIX: &str = "search/";

/// Returns the name of the cluster-wide item that stores a catalog entry.
pub fn item_name(name: &CatalogName) -> ItemText {
    ItemKind::Module(ITEM_PREFIX).name(&name.encode())
}

/// The inverse of [`item_name`].
pub fn catalog_name(item: &ItemText) -> Option<CatalogName> {
    CatalogName::parse(item.0.strip_prefix(ITEM_PREFIX.as_bytes())?)
}

/// Converts catalog edits to updates of cluster-wide items.
pub fn values(edits: Vec<CatalogEdit>) -> ItemValues {
    let item = |(name, text): CatalogEdit| {
        let value = text.map_or(ItemValue::Deleted, |text| ItemValue::Set(ItemText(text)));
        (item_name(&name), value)
    };
    edits.into_iter().map(item).collect_by_inserting()
}

/// Updates the catalog from the cluster-wide items, if either has changed since the last call.
pub fn follow_items(core: &mut ModuleCore) {
    if let Some(cluster) = core.cluster()
        && core.search().indexes.items_digest != Some(cluster.shared().digest())
        && core.keyspace().is_cluster()
        && !core.is_loading()
    {
        copy_items(core);
    }
}

#[cold]
fn copy_items(core: &mut ModuleCore) {
    let ModuleParts { cluster: Some(cluster), indexes, keyspace, .. } = core.parts() else {
        return;
    };
    let indexes = &mut indexes.get_mut::<SearchState>().indexes;

    let items = cluster.shared().items();
    for item in items.in_force() {
        if let Some(name) = item.subject(ItemKind::Module(ITEM_PREFIX)).and_then(CatalogName::parse)
            && name.db < keyspace.databases()
            && let Err(error) = indexes.define(&name, item.value.text())
        {
            log::warn!("This node cannot apply {}: {error}", item.name);
        }
    }

    // Drop the local entries for which the cluster has no item.
    let names = indexes.catalog().iter().map(|(name, _)| name);
    let orphans: Vec<CatalogName> =
        names.filter(|name| !items.overrides(&item_name(name).0)).cloned().collect();
    // A new replica can receive an index and its graph in a full sync before it learns of the item,
    // so drop nothing until the items are up to date.
    if !orphans.is_empty() && cluster.shared().is_behind(cluster.nodes()) {
        return;
    }
    for name in orphans {
        log::warn!("Dropping {}, which is not defined in the cluster.", item_name(&name));
        indexes.remove(&name);
    }

    indexes.items_digest = Some(cluster.shared().digest());
}
