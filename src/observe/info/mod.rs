//! INFO: its sections and their text. Some fields are about a subsystem that only Redis has. They
//! have the values that Redis shows if the subsystem is not used.

mod commands;
mod data;
mod replica;
mod server;
mod stats;

use std::fmt::{Display, Write};

use bitflags::bitflags;

use crate::clients::{Client, ClientTotals};
use crate::core::Core;
use crate::memory::DbOverhead;

bitflags! {
    /// Sections of INFO.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Sections: u16 {
        /// The program and its start.
        const SERVER = 1 << 0;
        /// Connected clients.
        const CLIENTS = 1 << 1;
        /// Memory.
        const MEMORY = 1 << 2;
        /// Snapshots and the append-only file.
        const PERSISTENCE = 1 << 3;
        /// Counters.
        const STATS = 1 << 4;
        /// The role, and links to other nodes.
        const REPLICATION = 1 << 5;
        /// CPU time.
        const CPU = 1 << 6;
        /// Loaded modules.
        const MODULES = 1 << 7;
        /// Counters of each command.
        const COMMANDSTATS = 1 << 8;
        /// Counters of each error code.
        const ERRORSTATS = 1 << 9;
        /// Latency percentiles of each command.
        const LATENCYSTATS = 1 << 10;
        /// Whether the node is part of a cluster.
        const CLUSTER = 1 << 11;
        /// Number of keys in each database.
        const KEYSPACE = 1 << 12;
        /// Statistics of the event loop. Only shown if requested by name.
        const DEBUG = 1 << 13;
        /// The sections of `all`.
        const ALL = (1 << 13) - 1;
        /// The sections that are shown without an argument.
        const DEFAULT = Self::ALL.bits()
            & !(Self::COMMANDSTATS.bits() | Self::LATENCYSTATS.bits());
    }
}

/// A section with its name in the arguments of INFO, and the function that writes it.
struct Section {
    flag: Sections,
    name: &'static str,
    title: &'static str,
    render: fn(&Core, Option<&Client>, &mut Page),
}

const fn section(
    flag: Sections,
    name: &'static str,
    title: &'static str,
    render: fn(&Core, Option<&Client>, &mut Page),
) -> Section {
    Section { flag, name, title, render }
}

/// All sections, in the order in which INFO shows them.
const SECTIONS: &[Section] = &[
    section(Sections::SERVER, "server", "Server", server::server),
    section(Sections::CLIENTS, "clients", "Clients", server::clients),
    section(Sections::MEMORY, "memory", "Memory", data::memory),
    section(Sections::PERSISTENCE, "persistence", "Persistence", data::persistence),
    section(Sections::STATS, "stats", "Stats", stats::stats),
    section(Sections::REPLICATION, "replication", "Replication", data::replication),
    section(Sections::CPU, "cpu", "CPU", server::cpu),
    section(Sections::MODULES, "modules", "Modules", |_, _, _| {}),
    section(Sections::COMMANDSTATS, "commandstats", "Commandstats", commands::commandstats),
    section(Sections::ERRORSTATS, "errorstats", "Errorstats", commands::errorstats),
    section(Sections::LATENCYSTATS, "latencystats", "Latencystats", commands::latencystats),
    section(Sections::CLUSTER, "cluster", "Cluster", server::cluster),
    section(Sections::KEYSPACE, "keyspace", "Keyspace", data::keyspace),
    section(Sections::DEBUG, "debug", "Debug", stats::debug),
];

impl Sections {
    /// Returns the sections that the arguments name. Ignores unknown names.
    pub fn parse<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>) -> Sections {
        if args.len() == 0 {
            return Sections::DEFAULT;
        }
        args.map(Sections::by_name).fold(Sections::empty(), Sections::union)
    }

    fn by_name(name: &[u8]) -> Sections {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        if is("default") {
            return Sections::DEFAULT;
        }
        if is("all") || is("everything") {
            return Sections::ALL;
        }
        if is("module_list") {
            return Sections::MODULES;
        }
        SECTIONS.iter().find(|s| is(s.name)).map_or(Sections::empty(), |s| s.flag)
    }
}

/// The initial capacity for the text of [`Core::quick_info`], in bytes. Most texts are shorter.
const QUICK_BYTES: usize = 16 * 1024;

/// The text of INFO.
#[derive(Debug, Default)]
struct Page {
    text: String,
    /// Figures of all clients, if they are already known.
    clients: Option<ClientTotals>,
    /// The databases with keys, if they are already known.
    dbs: Option<Vec<DbOverhead>>,
}

impl Page {
    /// Returns the figures of all clients.
    fn client_totals(&mut self, core: &Core, running: Option<&Client>) -> ClientTotals {
        *self.clients.get_or_insert_with(|| core.client_totals(running))
    }

    fn title(&mut self, title: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.line(format_args!("# {title}"));
    }

    fn field(&mut self, name: &str, value: impl Display) {
        self.any_field(name, &value);
    }

    /// Writes a field. Hundreds of fields need this code. This function is not generic, so the
    /// program contains the code only once.
    #[inline(never)]
    fn any_field(&mut self, name: &str, value: &dyn Display) {
        self.text.push_str(name);
        self.text.push(':');
        self.line(value);
    }

    /// Writes the value 0 for fields of an unused subsystem.
    fn zero(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.field(name, 0));
    }

    fn line(&mut self, line: impl Display) {
        // Writing into a String cannot fail.
        let _ = write!(self.text, "{line}");
        self.text.push_str("\r\n");
    }
}

impl Core {
    /// Returns the text of the given sections. `running` is the client whose command runs, if any.
    pub fn info(&self, sections: Sections, running: Option<&Client>) -> String {
        self.fill(Page::default(), sections, running)
    }

    /// Like [`Core::info`], but takes little time even with many clients and slots: the figures of
    /// all clients and databases may be some seconds old.
    pub fn quick_info(&self, sections: Sections) -> String {
        let (clients, dbs) = (Some(self.clients.totals()), Some(self.memory.dbs.clone()));
        let text = String::with_capacity(QUICK_BYTES);
        self.fill(Page { text, clients, dbs }, sections, None)
    }

    fn fill(&self, mut page: Page, sections: Sections, running: Option<&Client>) -> String {
        for section in SECTIONS.iter().filter(|section| sections.contains(section.flag)) {
            page.title(section.title);
            (section.render)(self, running, &mut page);
        }
        page.text
    }
}

/// Formats a number of bytes with two decimals and a unit (Redis: bytesToHuman).
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["K", "M", "G", "T", "P"];
    // Use the largest unit in which the value is at least 1.
    let power = (bytes.max(1).ilog2() / 10) as usize;
    if power == 0 || power > UNITS.len() {
        return format!("{bytes}B");
    }
    format!("{:.2}{}", bytes as f64 / (1u64 << (10 * power)) as f64, UNITS[power - 1])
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
    fn bytes_are_shown_with_a_unit() {
        let shown = [0, 1023, 1024, 906_344, (1 << 20) - 1, 1 << 20, 25_276_502_016, 1 << 40];
        let expected = ["0B", "1023B", "1.00K", "885.10K", "1024.00K", "1.00M", "23.54G", "1.00T"];
        assert_eq!(shown.map(human_bytes), expected);
        assert_eq!(human_bytes(1 << 60), format!("{}B", 1u64 << 60));
    }

    #[test]
    fn sections_are_separated_by_a_blank_line() {
        let mut page = Page::default();
        page.title("A");
        page.field("x", 1);
        page.title("B");
        page.zero(&["y"]);
        assert_eq!(page.text, "# A\r\nx:1\r\n\r\n# B\r\ny:0\r\n");
    }
}
