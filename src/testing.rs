//! Internals that the integration tests in `tests/` need. They are not part of the stable API.
//!
//! Keep this module small: the compiler does not report dead code in the types exported here, or in
//! the types of their public fields and methods. Test an internal type next to its definition.

pub use base::crc64::checksum;
use base::hash;
use base::io::clock;
use base::resp::OwnedArgs;
pub use base::rng::Rng;
pub use base::text::repr;
use clients::client::ClientFlags;
use clients::{Client, ClientId};
use config::Config;
use engine::core::{Core, Now};
pub use engine::dispatch::command::{Command, Flags, Group};
pub use engine::dispatch::syntax::{Argument, ArgumentType, arguments_of};
use engine::dispatch::{Table, execute};

pub use crate::modules::{omit_all as omit_all_modules, register as register_modules};

/// Returns the command tables, including those of the modules.
pub fn families() -> Vec<&'static [Command]> {
    register_modules();
    commands::families()
}

/// A node without an event loop. It runs command handlers, but not the I/O tasks that they queue.
pub struct DetachedNode {
    core: Core,
    table: &'static Table,
    clients: u64,
}

impl DetachedNode {
    /// # Panics
    ///
    /// If the configuration renames an unknown command.
    pub fn new(crate::Config(config): crate::Config) -> Self {
        let table = commands::table(&config).expect("a valid command table");
        Self::with_table(config, table)
    }

    fn with_table(config: Config, table: &'static Table) -> Self {
        // Fix the process-wide hash seed now. Otherwise, another test's node could choose it while
        // this node already has keys.
        hash::choose_seed(None);
        let core =
            Core::new(config, table.full_names(), commands::PLUGINS, Now::at(clock::unix_us()));
        DetachedNode { core, table, clients: 0 }
    }

    /// Runs a request for a new client, because a command may change the state of its client.
    pub fn run(&mut self, request: &[Vec<u8>]) {
        self.clients += 1;
        let mut client = Client::new(ClientId(self.clients), 0, 0);
        client.flags |= ClientFlags::AUTHENTICATED | ClientFlags::UNRESTRICTED;
        let args = OwnedArgs::from_parts(request.iter().map(Vec::as_slice));
        let request = execute::Request::new(&self.core, self.table, args.args());
        execute::process(&mut self.core, &mut client, self.table, None, &request);
    }
}

#[cfg(all(test, debug_assertions))] // Other builds do not check the keys.
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use base::resp::Error;
    use engine::dispatch::Context;
    use engine::dispatch::declare::*;
    use storage::keyspace::FreeMode;

    use super::{Config, DetachedNode, Table};

    #[test]
    fn a_handler_that_uses_another_key_is_noticed() {
        fn read(ctx: &mut Context<'_>) -> Result<(), Error> {
            let key = ctx.key(2);
            ctx.core.keyspace.lookup_read(0, &key);
            Ok(())
        }
        fn change(ctx: &mut Context<'_>) -> Result<(), Error> {
            let key = ctx.key(2);
            ctx.core.keyspace.set_int(0, &key, 1);
            Ok(())
        }
        fn flush(ctx: &mut Context<'_>) -> Result<(), Error> {
            ctx.core.keyspace.bulk().flush(None, FreeMode::Now);
            Ok(())
        }
        const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
        const COMMANDS: &[Command] = &[
            Command::new("read", 3, read).keys(READ_KEY),
            Command::new("change", 3, change).keys(&[KeySpec::key(1, &[OW, UPDATE])]),
            Command::new("change-read", 3, change).keys(READ_KEY).flags(&[READS_OTHER_KEYS]),
            Command::new("flush", 1, flush),
        ];
        let table = Table::new(&[COMMANDS]).leak();
        for (line, is_wrong) in [
            ("read a a", false),
            ("read a b", true),
            ("change a a", false),
            ("change a b", true),
            ("change-read a a", true),
            ("flush", true),
        ] {
            let call: Vec<_> = line.split(' ').map(Vec::from).collect();
            let mut node = DetachedNode::with_table(Config::default(), table);
            assert_eq!(
                catch_unwind(AssertUnwindSafe(|| node.run(&call))).is_err(),
                is_wrong,
                "{line}"
            );
        }
    }
}
