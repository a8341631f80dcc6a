//! Reads `data.txt` and `loads.txt`, whose first lines explain their formats.

use std::collections::{BTreeMap, BTreeSet};

use bench::Result;
use harness::Client;
use harness::resp::Reply;

#[derive(Clone, Copy, PartialEq)]
pub enum Setting {
    Primary,
    /// Reads go to a replica. Writes go to its primary, but only the replica's time counts.
    Replica,
    Cluster,
    /// A primary whose data was bigger before.
    Peak,
}

impl Setting {
    pub fn parse(name: &str) -> Result<Setting> {
        let all = [Setting::Primary, Setting::Replica, Setting::Cluster, Setting::Peak];
        Ok(all.into_iter().find(|it| it.name() == name).ok_or(format!("no setting {name}"))?)
    }

    pub fn name(self) -> &'static str {
        ["primary", "replica", "cluster", "peak"][self as usize]
    }

    /// An empty list allows all settings.
    fn is_in(self, names: &str) -> bool {
        names.is_empty() || names.contains(self.name())
    }
}

/// A section of `data.txt`.
#[derive(Clone, Default)]
pub struct Data {
    pub name: &'static str,
    loads: &'static str,
    settings: &'static str,
    min: u64,
    pub max: u64,
    pub directives: &'static str,
    pub prefix: &'static str,
    pub first: &'static str,
    pub add: &'static str,
    pub connect: &'static str,
    pub remove: &'static str,
    pub last: &'static str,
    pub count: &'static str,
    pub encoding: &'static str,
}

impl Data {
    fn parse(name: &'static str, lines: &[&'static str], earlier: &[Data]) -> Result<Data> {
        let mut data = Data { min: 5, max: u64::MAX, prefix: "member:", ..Data::default() };
        for line in lines {
            let (field, value) = line.split_once(' ').unwrap_or((line, ""));
            let value = value.trim();
            match field {
                "like" => data = earlier.iter().find(|it| it.name == value).ok_or(*line)?.clone(),
                "loads" => data.loads = value,
                "settings" => data.settings = value,
                "min" => data.min = value.parse()?,
                "max" => data.max = value.parse()?,
                "directives" => data.directives = value,
                "prefix" => data.prefix = value,
                "first" => data.first = value,
                "add" => data.add = value,
                "connect" => data.connect = value,
                "remove" => data.remove = value,
                "last" => data.last = value,
                "count" => data.count = value,
                "encoding" => data.encoding = value,
                _ => return Err(format!("{name}: no field {field}").into()),
            }
        }
        Ok(Data { name, ..data })
    }

    /// The nearest sizes that this data can have.
    pub fn sizes(&self, wanted: &[u64]) -> BTreeSet<u64> {
        wanted.iter().map(|&size| size.max(self.min).min(self.max)).collect()
    }
}

/// A line of `loads.txt`.
pub struct Load {
    pub text: &'static str,
    group: &'static str,
    settings: &'static str,
    /// Whether another server may lack an option of the load.
    pub is_optional: bool,
    /// Whether the documentation lets the cost grow with the size.
    pub is_linear: bool,
    pub complexity: String,
}

/// Stands for the steps that make the data, in which tables grow and shrink.
pub static FILLING: Load = Load {
    text: "adding or removing elements",
    group: "",
    settings: "",
    is_optional: false,
    is_linear: false,
    complexity: String::new(),
};

impl Load {
    fn parse(section: &'static str, line: &'static str, table: &CommandTable) -> Result<Load> {
        let (group, settings) = section.split_once(" in ").unwrap_or((section, ""));
        let text = line.trim_start_matches(['*', '?', ' ']);
        let marks = &line[..line.len() - text.len()];
        let names = table.names(halves(text).1).ok_or(format!("unknown command in {text}"))?;
        let is_linear = marks.contains('*') && names.iter().any(|it| may_grow(&table.0[it]));
        let complexity = table.0[&names[0]].clone();
        Ok(Load { text, group, settings, is_optional: marks.contains('?'), is_linear, complexity })
    }

    /// Whether each call needs a new copy of the data.
    pub fn copies(&self) -> bool {
        self.is_linear && self.text.contains("@c$i")
    }

    pub fn runs_on(&self, data: &Data, setting: Setting) -> bool {
        let can_shrink = !data.remove.is_empty() || !data.connect.is_empty();
        data.loads.split(' ').any(|group| group == self.group)
            && setting.is_in(self.settings)
            && setting.is_in(data.settings)
            && (setting != Setting::Peak || can_shrink)
    }
}

/// The preparation of a load, and its measured commands.
pub fn halves(text: &str) -> (&str, &str) {
    text.split_once(" => ").unwrap_or(("", text))
}

/// Whether a documented complexity is more than constant or logarithmic.
fn may_grow(complexity: &str) -> bool {
    let rest = complexity.replace("O(1)", "").replace("O(log(N))", "");
    rest == complexity || rest.contains("O(") || rest.contains("plus")
}

/// The commands of a server, with their documented complexity. Names are like `client|list`.
pub struct CommandTable(BTreeMap<String, String>);

impl CommandTable {
    pub fn read(client: &mut Client) -> Result<CommandTable> {
        let mut table = CommandTable(BTreeMap::new());
        table.extend(&client.query_line("COMMAND DOCS")?);
        Ok(table)
    }

    fn extend(&mut self, docs: &Reply) {
        for command in docs.items().chunks(2) {
            let field = |name| command[1].items().chunks(2).find(|it| it[0] == Reply::from(name));
            let complexity = field("complexity").map(|it| it[1].text());
            self.0.insert(command[0].text(), complexity.unwrap_or_default());
            if let Some(subcommands) = field("subcommands") {
                self.extend(&subcommands[1]);
            }
        }
    }

    fn has_subcommands(&self, name: &str) -> bool {
        let prefix = format!("{name}|");
        self.0.range(prefix.clone()..).next().is_some_and(|it| it.0.starts_with(&prefix))
    }

    /// The commands of a template. Returns `None` if the server lacks one.
    pub fn names(&self, template: &str) -> Option<Vec<String>> {
        let name = |command: &str| {
            let words = Vec::from_iter(command.split(' ').take(2));
            let name = if self.has_subcommands(words[0]) { &words.join("|") } else { words[0] };
            self.0.contains_key(name).then(|| name.to_string())
        };
        let template = template.to_lowercase().replace(" => ", "; ");
        template.split("; ").filter(|it| !["", "$add"].contains(it)).map(name).collect()
    }
}

pub struct Plan {
    pub data: Vec<Data>,
    pub loads: Vec<Load>,
}

impl Plan {
    /// Fails unless each command of our server has either a load or a reason to have none.
    pub fn read(ours: &mut Client) -> Result<Plan> {
        let table = CommandTable::read(ours)?;
        let (mut data, mut loads, mut excused) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (name, lines) in sections(include_str!("data.txt")) {
            data.push(Data::parse(name, &lines, &data)?);
        }
        for (name, lines) in sections(include_str!("loads.txt")) {
            for line in lines {
                match name.starts_with("no load: ") {
                    true => excused.extend(line.split(' ').map(String::from)),
                    false => loads.push(Load::parse(name, line, &table)?),
                }
            }
        }
        let mut unmeasured = BTreeSet::from_iter(table.0.keys().cloned());
        unmeasured.retain(|name| !table.has_subcommands(name));
        for load in &loads {
            let runs_in = |setting| data.iter().any(|data| load.runs_on(data, setting));
            if !runs_in(Setting::Primary) && !runs_in(Setting::Cluster) {
                return Err(format!("no data for {}", load.text).into());
            }
            for name in table.names(halves(load.text).1).unwrap_or_default() {
                unmeasured.remove(&name);
            }
        }
        if unmeasured != excused {
            let (missing, needless) = (&unmeasured - &excused, &excused - &unmeasured);
            return Err(
                format!("without a load: {missing:?}; needless reasons: {needless:?}").into()
            );
        }
        Ok(Plan { data, loads })
    }
}

fn sections(text: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    text.split("\n[").skip(1).map(|section| {
        let mut lines = section.lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
        (lines.next().unwrap_or_default().trim_end_matches(']'), lines.collect())
    })
}
