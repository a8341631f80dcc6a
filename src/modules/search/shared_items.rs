//! In a cluster, the catalog of indexes is a copy of the shared items. Each node follows the items
//! by itself, so the log has no definitions.

use cluster::shared::{Kind, Text, Value};
use node::core::Core;
use node::dispatch::sharing::Values;

use crate::catalog::{Edit, Name};
use crate::state::{SearchAccess, SearchState};

const ITEM_PREFIX: &str = "search/";

/// Returns the name of the shared item for an entry of the catalog.
pub fn item_name(name: &Name) -> Text {
    Kind::Module(ITEM_PREFIX).name(&name.encode())
}

/// The inverse of [`item_name`].
pub fn catalog_name(item: &Text) -> Option<Name> {
    Name::parse(item.0.strip_prefix(ITEM_PREFIX.as_bytes())?)
}

/// The items that stand for changes of the catalog.
pub fn values(edits: Vec<Edit>) -> Values {
    let item = |(name, text): Edit| {
        let value = text.map_or(Value::Deleted, |text| Value::Set(Text(text)));
        (item_name(&name), value)
    };
    edits.into_iter().map(item).collect()
}

/// Makes the catalog equal to the items, if either has changed.
pub fn follow_items(core: &mut Core) {
    if let Some(cluster) = &core.cluster
        && core.search().indexes.items_digest != Some(cluster.shared().digest())
        && core.keyspace.is_cluster()
        && !core.is_loading()
    {
        copy_items(core);
    }
}

#[cold]
fn copy_items(core: &mut Core) {
    let Core { cluster: Some(cluster), indexes, keyspace, .. } = core else { return };
    let indexes = &mut indexes.get_mut::<SearchState>().indexes;
    let items = cluster.shared().items();
    for item in items.in_force() {
        if let Some(name) = item.subject(Kind::Module(ITEM_PREFIX)).and_then(Name::parse)
            && name.db < keyspace.databases()
            && let Err(error) = indexes.define(&name, item.value.text())
        {
            log::warn!("This node cannot apply {}: {error}", item.name);
        }
    }
    let names = indexes.catalog().iter().map(|(name, _)| name);
    let strays: Vec<Name> =
        names.filter(|it| !items.overrides(&item_name(it).0)).cloned().collect();
    // A new replica may get an index with its graph before it gets the item.
    if !strays.is_empty() && cluster.shared().is_behind(cluster.nodes()) {
        return;
    }
    for name in strays {
        log::warn!("Dropping {}, which the cluster does not have.", item_name(&name));
        indexes.remove(&name);
    }
    indexes.items_digest = Some(cluster.shared().digest());
}
