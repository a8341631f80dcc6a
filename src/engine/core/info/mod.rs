//! INFO: its sections, and the [`Fields`] of each. `/metrics` is generated from the same fields.
//! Fields that describe a subsystem that only Redis has report the values that Redis shows when
//! that subsystem is unused.

mod commands;
mod data;
mod replication;
mod server;
mod stats;

use bitflags::bitflags;
use clients::Client;
use clients::client::ClientFlags;
use clients::memory::MemoryUsage;
use clients::observe::fields::Fields;
pub use server::cluster_fields;

use crate::core::Core;

/// Room for the text of the default sections.
const TEXT_BYTES: usize = 8 * 1024;

bitflags! {
    /// Sections of INFO.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Sections: u32 {
        const SERVER = 1 << 0;
        const CLIENTS = 1 << 1;
        const MEMORY = 1 << 2;
        const PERSISTENCE = 1 << 3;
        const STATS = 1 << 4;
        const REPLICATION = 1 << 5;
        const CPU = 1 << 6;
        const MODULES = 1 << 7;
        const COMMANDSTATS = 1 << 8;
        const ERRORSTATS = 1 << 9;
        const LATENCYSTATS = 1 << 10;
        const CLUSTER = 1 << 11;
        const KEYSPACE = 1 << 12;
        const SCRIPTING_ENGINES = 1 << 15;
        /// Statistics of the event loop. Only shown if requested by name.
        const DEBUG = 1 << 13;
        const TLS = 1 << 16;
        const HOTKEYS = 1 << 17;
        const HEALTH = 1 << 18;
        const SEARCH = 1 << 19;
        /// The sections of `all`.
        const ALL = !Self::DEBUG.bits();
        /// The sections that are shown without an argument.
        const DEFAULT = Self::ALL.bits()
            & !(Self::COMMANDSTATS.bits() | Self::LATENCYSTATS.bits() | Self::TLS.bits())
            & !(Self::SCRIPTING_ENGINES.bits() | Self::HEALTH.bits() | Self::SEARCH.bits());
    }
}

/// Values that are summed over all clients or databases, or that depend on the calling client.
#[derive(Default)]
struct Totals {
    /// Measured before the reply is allocated, so that a full node does not appear over its limit.
    usage: MemoryUsage,
    /// The calling client's port, if it is a Sentinel port.
    sentinel_port: Option<u16>,
    /// The calling client's port, if it is a standalone port.
    standalone_port: Option<u16>,
    /// The database that the calling client has selected.
    db: Option<usize>,
}

/// A section with its title, which is also its name in the arguments of INFO, and the function that
/// adds its fields.
type Section = (Sections, &'static str, fn(&Core, &Totals, &mut Fields));

/// All sections, in the order in which INFO shows them.
const SECTIONS: &[Section] = &[
    (Sections::SERVER, "Server", server::server),
    (Sections::TLS, "TLS", server::tls),
    (Sections::HEALTH, "Health", server::health),
    (Sections::CLIENTS, "Clients", server::clients),
    (Sections::MEMORY, "Memory", data::memory),
    (Sections::PERSISTENCE, "Persistence", data::persistence),
    (Sections::STATS, "Stats", stats::stats),
    (Sections::REPLICATION, "Replication", replication::replication),
    (Sections::CPU, "CPU", server::cpu),
    (Sections::HOTKEYS, "Hotkeys", stats::hot_keys),
    (Sections::MODULES, "Modules", data::modules),
    (Sections::SEARCH, "Search", data::search),
    (Sections::COMMANDSTATS, "Commandstats", commands::commandstats),
    (Sections::ERRORSTATS, "Errorstats", commands::errorstats),
    (Sections::LATENCYSTATS, "Latencystats", commands::latencystats),
    (Sections::CLUSTER, "Cluster", server::cluster),
    (Sections::SCRIPTING_ENGINES, "Scripting Engines", data::scripting_engines),
    (Sections::KEYSPACE, "Keyspace", data::keyspace),
    (Sections::DEBUG, "Debug", stats::debug),
];

impl Sections {
    /// Returns the sections that the arguments name. Ignores unknown names.
    pub fn parse<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>) -> Sections {
        if args.len() == 0 {
            return Sections::DEFAULT;
        }
        args.map(Sections::by_name).fold(Sections::empty(), Sections::union)
    }

    fn selected(self) -> impl Iterator<Item = &'static Section> {
        SECTIONS.iter().filter(move |(flag, ..)| self.contains(*flag))
    }

    fn by_name(name: &[u8]) -> Sections {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        if is("default") {
            return Sections::DEFAULT;
        }
        if is("all") || is("everything") {
            return Sections::ALL;
        }
        if is("scriptingengines") {
            return Sections::SCRIPTING_ENGINES;
        }
        if is("module_list") {
            return Sections::MODULES;
        }
        // As in Redis, this includes the fields that the modules add.
        if is("modules") {
            return Sections::MODULES | Sections::SEARCH;
        }
        SECTIONS
            .iter()
            .find(|(_, title, _)| is(title))
            .map_or(Sections::empty(), |section| section.0)
    }
}

/// Returns the text of the given sections. `running` is the client whose command runs, if any.
pub fn text(core: &Core, sections: Sections, running: Option<&Client>) -> String {
    let sentinel = running.filter(|client| client.is_sentinel());
    // Each pair of ports has the plain port first and the TLS port second.
    let index = |client: &Client| usize::from(client.is(ClientFlags::TLS));
    let sentinel_port = sentinel.map(|client| core.ports.sentinel[index(client)]);
    let standalone = running.filter(|client| client.is_proxy_client());
    let standalone_port = standalone.map(|client| core.ports.standalone[index(client)]);
    let db = running.map(|client| client.db);
    let mut totals = Totals { sentinel_port, standalone_port, db, ..Totals::default() };
    if sections.contains(Sections::MEMORY) {
        totals.usage = usage_with_dbs(core, running);
    }

    let mut text = String::with_capacity(TEXT_BYTES);
    let mut fields = Fields::default();
    for section @ (_, title, _) in sections.selected() {
        text.extend([if text.is_empty() { "# " } else { "\r\n# " }, title, "\r\n"]);
        add_section(section, core, &totals, &mut fields);
        fields.drain_into(&mut text);
    }
    text
}

/// Returns the fields of the given sections.
pub fn fields(core: &Core, sections: Sections) -> Fields {
    let totals = Totals { usage: usage_with_dbs(core, None), ..Totals::default() };
    let mut fields = Fields::default();
    for section in sections.selected() {
        add_section(section, core, &totals, &mut fields);
    }
    fields
}

fn add_section(&(flag, _, fill): &Section, core: &Core, totals: &Totals, fields: &mut Fields) {
    fill(core, totals, fields);
    for plugin in core.plugins.all() {
        plugin.add_info(core, flag, fields);
    }
}

fn usage_with_dbs(core: &Core, running: Option<&Client>) -> MemoryUsage {
    core.memory_usage(core.clients.memory(running), core.memory.dbs(&core.keyspace))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(names: &[&str]) -> Sections {
        Sections::parse(names.iter().map(|name| name.as_bytes()))
    }

    #[test]
    fn sections_are_named_in_any_case() {
        assert_eq!(parse(&[]), Sections::DEFAULT);
        assert_eq!(parse(&["default"]), Sections::DEFAULT);
        assert_eq!(parse(&["ALL"]), Sections::ALL);
        assert_eq!(parse(&["everything", "nosuch"]), Sections::ALL);
        assert_eq!(parse(&["Server", "sentinel", "cpu"]), Sections::SERVER | Sections::CPU);
        assert_eq!(parse(&["module_list"]), Sections::MODULES);
        assert_eq!(parse(&["nosuch", ""]), Sections::empty());
        assert!(!Sections::ALL.contains(Sections::DEBUG));
        assert_eq!(parse(&["debug"]), Sections::DEBUG);
        assert!(!Sections::DEFAULT.intersects(Sections::COMMANDSTATS | Sections::LATENCYSTATS));
        assert!(Sections::DEFAULT.contains(Sections::ERRORSTATS));
    }

    #[test]
    fn sections_are_separated_by_a_blank_line() {
        let core = Core::new(Default::default(), Vec::new(), &[], Default::default());
        let text = text(&core, Sections::MODULES | Sections::CLUSTER, None);
        assert_eq!(text, "# Modules\r\n\r\n# Cluster\r\ncluster_enabled:0\r\n");
    }
}
