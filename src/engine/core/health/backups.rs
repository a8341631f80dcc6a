//! Remembers when the deployment was last backed up, for INFO and the alerts.
//!
//! The backup tools report to any one node. In a cluster or failover group, that node stores the
//! time in a cluster-wide item, so it reaches the others and survives restarts. A standalone server
//! forgets it when it restarts, which the alerts make up for.

use cluster::shared::{Item, ItemKind, ItemText, ItemValue, ItemVersion};

use crate::core::Core;

/// Every node saves each change of an item, so the archiver's frequent reports are not all shared.
const ARCHIVE_SHARING_INTERVAL_S: u64 = 300;

/// The tool that has made a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    /// `--cluster backup`
    OneOff,
    /// `--cluster archive`
    Archive,
}

impl BackupKind {
    /// The Unix time in seconds of the newest backup of this kind, or 0 if none is known.
    pub fn last_time_s(self, core: &Core) -> u64 {
        core.health.backup_times_s[self as usize].max(self.shared_time_s(core))
    }

    /// Records a backup. A time in the future counts as now, so that it cannot silence the alerts.
    pub fn record(self, core: &mut Core, time_s: u64) {
        let time_s = time_s.min(core.now.unix_s());
        core.health.backup_times_s[self as usize] = time_s;

        let interval_s = if self == BackupKind::Archive { ARCHIVE_SHARING_INTERVAL_S } else { 1 };
        if time_s.abs_diff(self.shared_time_s(core)) < interval_s {
            return;
        }
        let Some(cluster) = core.cluster.as_mut() else { return };

        let name = self.item_name();
        let known =
            cluster.shared().items().get(&name.0).map(|item| item.version).unwrap_or_default();
        let version = ItemVersion { number: (known.number + 1).max(core.now.unix_ms()), ..known };
        let value = ItemValue::Set(ItemText(time_s.to_string().into()));
        cluster
            .shared_mut()
            .merge([Item { name, version, value, generation: None }], core.now.ms());
    }

    fn shared_time_s(self, core: &Core) -> u64 {
        let item = core
            .cluster
            .as_ref()
            .and_then(|cluster| cluster.shared().items().get(&self.item_name().0));
        item.and_then(|item| str::from_utf8(item.value.text()?).ok()?.parse().ok()).unwrap_or(0)
    }

    fn item_name(self) -> ItemText {
        ItemKind::Switch.name(match self {
            BackupKind::OneOff => b"last-backup",
            BackupKind::Archive => b"last-archive",
        })
    }
}
