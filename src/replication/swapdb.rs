//! With `repl-diskless-load swapdb`, a replica keeps its old data set while it loads a new one. The
//! keyspace contains one of the two data sets, and [`Aside`] contains the other.

use crate::core::{Core, SCRIPT_VERSION};
use crate::keyspace::{Databases, Free};
use crate::scripting::Scripts;

/// The data set that is not in the keyspace.
pub struct Aside {
    databases: Databases,
    scripts: Scripts,
}

impl Core {
    /// Creates an empty data set.
    pub fn new_aside(&self) -> Aside {
        let databases = self.keyspace.new_databases();
        Aside { databases, scripts: Scripts::new(SCRIPT_VERSION) }
    }

    /// Moves the new data set into the keyspace, calls `load`, and moves the old data set back.
    pub fn load_aside<R>(&mut self, aside: &mut Aside, load: impl FnOnce(&mut Core) -> R) -> R {
        self.exchange(aside);
        let result = load(self);
        self.exchange(aside);
        self.settle_expiry();
        result
    }

    fn exchange(&mut self, aside: &mut Aside) {
        self.keyspace.exchange(&mut aside.databases);
        std::mem::swap(&mut self.scripts, &mut aside.scripts);
    }

    /// Replaces the old data set with the new one.
    pub fn adopt(&mut self, aside: Aside) {
        self.keyspace.replace_all(aside.databases);
        self.scripts.replace_libraries(aside.scripts);
    }

    /// Removes a new data set that is not complete.
    pub fn discard_aside(&mut self, aside: Aside) {
        self.keyspace.discard_databases(aside.databases, Free::Lazily);
    }
}
