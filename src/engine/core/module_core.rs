//! The part of a node that modules may use.
//!
//! A module gets the keys, the configuration and the derived indexes. It cannot reach the log,
//! the users or other clients, and it cannot change the configuration or the cluster. A module that
//! depends on one of these calls a method of [`ModuleCore`] or of its `Context`.

use base::io::reclaimer::Reclaimer;
use base::rng::Rng;
use clients::memory::MemoryLimits;
use cluster::Cluster;
use config::Config;
use ref_cast::{RefCastCustom, ref_cast_custom};
use storage::keyspace::Keyspace;

use super::indexes::DerivedIndexes;
use super::{Core, Now};

/// A [`Core`] as a module sees it.
#[derive(RefCastCustom)]
#[repr(transparent)]
pub struct ModuleCore(pub(crate) Core);

/// The parts of a [`ModuleCore`], for a module that needs several at the same time.
pub struct ModuleParts<'a> {
    pub keyspace: &'a mut Keyspace,
    pub indexes: &'a mut DerivedIndexes,
    /// Random numbers for sampling. Not cryptographically secure.
    pub rng: &'a mut Rng,
    pub config: &'a Config,
    pub cluster: Option<&'a Cluster>,
    pub reclaimer: &'a Reclaimer,
}

impl ModuleCore {
    #[ref_cast_custom]
    pub fn of(core: &Core) -> &Self;

    #[ref_cast_custom]
    pub fn of_mut(core: &mut Core) -> &mut Self;

    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        &self.0.keyspace
    }

    #[inline]
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.0.keyspace
    }

    #[inline]
    pub fn indexes(&self) -> &DerivedIndexes {
        &self.0.indexes
    }

    #[inline]
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The cluster, or the failover group.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.0.cluster.as_deref()
    }

    #[inline]
    pub fn parts(&mut self) -> ModuleParts<'_> {
        let Core { keyspace, indexes, rng, config, cluster, reclaimer, .. } = &mut self.0;
        ModuleParts { keyspace, indexes, rng, config, cluster: cluster.as_deref(), reclaimer }
    }

    /// See [`Core::now`].
    pub fn now(&self) -> Now {
        self.0.now
    }

    pub fn is_loading(&self) -> bool {
        self.0.is_loading()
    }

    pub fn memory_limits(&self) -> &MemoryLimits {
        self.0.memory.limits()
    }

    /// The number of commands that the node has run since its statistics were reset.
    pub fn commands_processed(&self) -> u64 {
        self.0.stats.commands_processed
    }

    /// Whether any client is told about changes of the keys that it has read (CLIENT TRACKING).
    pub fn has_tracking_clients(&self) -> bool {
        self.0.clients.tracking().is_in_use()
    }

    /// Frees a large value on a background thread.
    pub fn drop_later(&self, value: impl Send + 'static) {
        self.0.reclaimer.drop_later(value);
    }
}

/// [`Core`] or [`ModuleCore`], for the operations that built-in commands and modules share. Other
/// crates cannot name this trait, so it gives a module no access to the rest of the node.
pub trait CoreView {
    fn whole(&self) -> &Core;
    fn whole_mut(&mut self) -> &mut Core;
}

impl CoreView for Core {
    #[inline(always)]
    fn whole(&self) -> &Core {
        self
    }

    #[inline(always)]
    fn whole_mut(&mut self) -> &mut Core {
        self
    }
}

impl CoreView for ModuleCore {
    #[inline(always)]
    fn whole(&self) -> &Core {
        &self.0
    }

    #[inline(always)]
    fn whole_mut(&mut self) -> &mut Core {
        &mut self.0
    }
}
