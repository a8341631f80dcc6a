//! Measures servers in turns, and prints tables in Markdown.

use std::num::NonZeroUsize;
use std::sync::Once;

use crate::{Options, Result, Spec};

/// Servers are started again after this many rounds. Each process gets a random memory layout,
/// which can change its speed by a few percent.
const ROUNDS_PER_PROCESS: usize = 6;
const NAME_COLUMNS: usize = 60;
const CELL_COLUMNS: usize = 14;

/// The results of one measurement, with their names and units. A server that lacks the measured
/// feature has no rows.
pub type Rows = Vec<(&'static str, f64)>;

/// A table with a column for each server. It prints each case as soon as it is measured.
pub struct Table<'a> {
    title: &'a str,
    options: &'a Options,
    servers: Vec<Spec>,
    head: Once,
}

impl<'a> Table<'a> {
    /// A table for the servers of the command line.
    pub fn new(title: &'a str, options: &'a Options) -> Self {
        Table { title, options, servers: options.servers.clone(), head: Once::new() }
    }

    /// Adds a column.
    pub fn and(mut self, server: Spec) -> Self {
        self.servers.push(Spec { column: self.servers.len(), ..server });
        self
    }

    /// Calls `run` for each server in each round, if `--only` selects the case. The only case of a
    /// table needs no name.
    pub fn measure(&self, case: &str, mut run: impl FnMut(&Spec) -> Result<Rows>) -> Result {
        self.measure_started(case, |_| Ok(()), |spec, ()| run(spec))
    }

    /// Like `measure`, but several rounds use what `start` has prepared. So the turns are short,
    /// and a change of the machine's speed affects all servers alike.
    pub fn measure_started<S>(
        &self,
        case: &str,
        start: impl Fn(&Spec) -> Result<S>,
        mut run: impl FnMut(&Spec, &mut S) -> Result<Rows>,
    ) -> Result {
        if !self.options.wants(case) && !self.options.wants(self.title) {
            return Ok(());
        }
        let count = self.servers.len();
        let (mut results, mut started) = (vec![Vec::new(); count], Vec::new());
        for round in 0..self.options.get::<NonZeroUsize>("rounds")?.get() {
            if round % ROUNDS_PER_PROCESS == 0 {
                started.clear();
                started = self.servers.iter().map(&start).collect::<Result<_>>()?;
            }
            for spec in self.servers.iter().cycle().skip(round).take(count) {
                let rows = run(spec, &mut started[spec.column]);
                results[spec.column]
                    .push(rows.map_err(|it| format!("{} {case}: {it}", spec.title))?);
            }
        }
        self.print(case, &results);
        Ok(())
    }

    /// `results` has the rounds of each server.
    fn print(&self, case: &str, results: &[Vec<Rows>]) {
        let has_others = results.len() > 1;
        let titles = self.servers.iter().map(|spec| &*spec.title);
        let titles = Vec::from_iter(titles.chain(has_others.then_some("ours / each")));
        self.head.call_once(|| print_head(self.title, &titles));
        let Some(names) = results.iter().flatten().find(|rows| !rows.is_empty()) else { return };
        for (row, (name, _)) in names.iter().enumerate() {
            let value = |rows: &Rows| rows.get(row).map_or(f64::NAN, |it| it.1);
            let middle = |rounds: &Vec<Rows>| figure(median(rounds.iter().map(value)));
            let ratio = |rounds: &Vec<Rows>| {
                figure(median(results[0].iter().zip(rounds).map(|(a, b)| value(a) / value(b))))
            };
            let mut cells = Vec::from_iter(results.iter().map(middle));
            if has_others {
                cells.push(Vec::from_iter(results[1..].iter().map(ratio)).join(" "));
            }
            print_row(format!("{case}: {name}").trim_start_matches(": "), &cells);
        }
    }
}

/// Ignores values that are no number.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values.filter(|value| !value.is_nan()));
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        count => values[(count - 1) / 2].midpoint(values[count / 2]),
    }
}

/// A number with about three significant digits, or a dash for no number.
pub fn figure(value: f64) -> String {
    if !value.is_finite() {
        return "-".into();
    }
    let decimals = [1.0, 10.0, 100.0].iter().filter(|&&limit| value.abs() < limit).count();
    format!("{value:.*}", if value.fract() == 0.0 { 0 } else { decimals })
}

/// Begins a table.
pub fn print_head(title: &str, columns: &[&str]) {
    println!();
    print_row(title, columns);
    print_row("---", &vec!["---:"; columns.len()]);
}

/// Continues a table.
pub fn print_row(name: &str, cells: &[impl AsRef<str>]) {
    let cells = cells.iter().map(|cell| format!(" {:>CELL_COLUMNS$} |", cell.as_ref()));
    println!("| {name:<NAME_COLUMNS$} |{}", String::from_iter(cells));
}
