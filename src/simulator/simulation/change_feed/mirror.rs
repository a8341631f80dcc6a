//! The consumer's copy of the data. It is a node without sockets that runs the feed's commands as
//! an ordinary client, so it shares no code with CHANGES APPLY.

use std::collections::BTreeMap;

use base::io::simulated::START_UNIX_US;
use base::resp::OwnedArgs;
use change_feed::wire::{FeedCommand, SectionHeader};
use clients::client::ClientFlags;
use clients::{Client, ClientId};
use config::Config;
use engine::core::{Core, Now};
use engine::dispatch::{Table, execute};
use storage::keyspace::{Sharding, audit};

use super::contents::{Contents, read_list};
use crate::simulation::Reply;

/// The mirror's clock stands still a day before the run, so only the feed expires its keys.
const NOW: Now = Now::at(START_UNIX_US - 86_400_000_000);

/// The lists to which the `workload` only appends, by database and key.
pub type Lists = BTreeMap<(usize, String), Vec<String>>;

pub struct Mirror {
    core: Core,
    client: Client,
    table: &'static Table,
}

/// Whether a key belongs to the slots of a section.
pub fn covers(header: &SectionHeader, db: usize, key: &[u8]) -> bool {
    let Some(sharded) = header.sharded_databases else { return true };
    header.slots.get(Sharding::new(sharded).slot_of(db, key).0).is_some()
}

impl Mirror {
    pub fn new() -> Mirror {
        let config = Config::default();
        let table = commands::table(&config).expect("no command is renamed");
        let mut client = Client::new(ClientId(1), 0, 0);
        client.flags |= ClientFlags::AUTHENTICATED;
        Mirror {
            core: Core::new(config, table.full_names(), commands::PLUGINS, NOW),
            client,
            table,
        }
    }

    pub fn contents(&self) -> Contents {
        let _any_keys = audit::AuditScope::unlimited();
        Contents::of_node(&self.core)
    }

    /// Fails if the command has a key outside its section, or replies with an error.
    pub fn replay(&mut self, header: &SectionHeader, command: &FeedCommand) -> Result<(), String> {
        if !command.keys().all(|key| covers(header, command.db, key)) {
            return Err(format!("{command:?} does not belong to {header:?}"));
        }

        match self.run(command.db, &Vec::from_iter(command.args.iter().map(|arg| &arg[..]))) {
            Reply::Error(error) => Err(format!("{command:?} fails with {error}")),
            _ => Ok(()),
        }
    }

    /// Deletes the keys of a section's slots, in one database or in all.
    pub fn clear(&mut self, header: &SectionHeader, only_db: Option<usize>) {
        for (db, key) in self.keys(header) {
            if only_db.is_none_or(|only| only == db) {
                self.run(db, &[b"DEL", key.as_bytes()]);
            }
        }
    }

    pub fn lists(&mut self, header: &SectionHeader) -> Lists {
        let mut lists = Lists::new();
        let _any_keys = audit::AuditScope::unlimited();
        for name in self.keys(header) {
            if name.1.contains("}list") {
                let values = read_list(&self.core, &name);
                lists.insert(name, values);
            }
        }
        lists
    }

    fn keys(&mut self, header: &SectionHeader) -> Vec<(usize, String)> {
        let mut keys = Vec::new();
        for db in 0..self.core.keyspace.databases() {
            for key in self.run(db, &[b"KEYS", b"*"]).elements() {
                if covers(header, db, key.bytes()) {
                    keys.push((db, key.to_string()));
                }
            }
        }
        keys
    }

    fn run(&mut self, db: usize, words: &[&[u8]]) -> Reply {
        // A node may be in the middle of a MIGRATE.
        let _own_keys = audit::AuditScope::unlimited();
        self.core.set_now(NOW);
        self.client.db = db;

        let args = OwnedArgs::from_parts(words.iter().copied());
        let request = execute::Request::new(&self.core, self.table, args.args());
        execute::process(&mut self.core, &mut self.client, self.table, None, &request);
        self.core.take_tasks();

        let reply = Vec::from_iter(self.client.reply.output.iter()).concat();
        self.client.reply.output.clear();
        Reply::parse(&mut &reply[..]).expect("no logged command blocks")
    }
}
