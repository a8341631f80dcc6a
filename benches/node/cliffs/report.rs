//! Evaluates the costs, and prints the findings.

use std::collections::BTreeMap;
use std::ptr;

use bench::{Options, Result, figure, median, print_head, print_row};

use super::node::Cost;
use super::plan::{Data, Load, Setting};

const RATIO_MAX: f64 = 1.3;
/// Growth is measured between two sizes with this quotient.
const SIZE_STEP: u64 = 100;
/// What a logarithm and the processor's caches may add in such a step.
const GROWTH_SLACK: f64 = 6.0;
/// A shorter pipeline may consist mostly of its round trip, so it proves no growth.
const GROWTH_MIN_US: f64 = 100.0;
const STALL_MS: f64 = 20.0;
const QUICK_MS: f64 = 5.0;

/// Each list has a value for each server, which is NaN if the server lacks the load.
pub struct Case<'a> {
    pub load: &'a Load,
    pub data: &'a Data,
    pub size: u64,
    pub setting: Setting,
    /// The length of a pipeline.
    pub calls: u64,
    /// The cost of a call in the cheapest round.
    pub us: Vec<f64>,
    /// That cost at the next smaller size.
    pub smaller_us: Option<Vec<f64>>,
    /// The serving thread's time for the longest pipeline. Long calls have a pipeline each.
    pub longest_ms: Vec<f64>,
}

/// Ignores NaN values.
pub fn least(figures: &[f64]) -> f64 {
    figures.iter().copied().fold(f64::NAN, f64::min)
}

fn ratio(figures: &[f64]) -> f64 {
    figures[0] / least(&figures[1..])
}

impl<'a> Case<'a> {
    pub fn new(
        load: &'a Load,
        data: &'a Data,
        size: u64,
        setting: Setting,
        servers: usize,
    ) -> Self {
        let us = vec![f64::NAN; servers];
        Case { load, data, size, setting, calls: 1, longest_ms: us.clone(), us, smaller_us: None }
    }

    pub fn name(&self) -> String {
        format!("`{}` {}, {}, {}", self.load.text, self.data.name, self.size, self.setting.name())
    }

    pub fn record(&mut self, column: usize, cost: Cost) {
        self.us[column] = self.us[column].min(cost.us / self.calls as f64);
        self.longest_ms[column] = self.longest_ms[column].max(cost.serving_us / 1e3);
    }

    /// Keeps only what a second measurement shows, too.
    pub fn confirm_stall(&mut self, other_ms: &[f64]) {
        self.longest_ms.iter_mut().zip(other_ms).for_each(|(ms, other)| *ms = ms.min(*other));
    }

    pub fn is_slow(&self) -> bool {
        ratio(&self.us) > RATIO_MAX
    }

    fn growth(&self) -> Vec<f64> {
        self.us.iter().zip(self.smaller_us.iter().flatten()).map(|(us, less)| us / less).collect()
    }

    pub fn grows(&self) -> bool {
        let allowed = GROWTH_SLACK * if self.load.is_linear { SIZE_STEP as f64 } else { 1.0 };
        self.us[0] * self.calls as f64 > GROWTH_MIN_US
            && self.growth().first().is_some_and(|&growth| growth > allowed)
    }

    pub fn stalls(&self) -> bool {
        self.longest_ms[0] > STALL_MS && least(&self.longest_ms[1..]) < QUICK_MS
    }

    fn print(&self, figures: &[f64], notes: &[String]) {
        let cells = figures.iter().copied().chain([ratio(figures)]).map(figure);
        print_row(&self.name(), &Vec::from_iter(cells.chain(notes.iter().cloned())));
    }
}

pub struct Report<'a> {
    options: &'a Options,
    cases: Vec<Case<'a>>,
    errors: usize,
}

impl<'a> Report<'a> {
    pub fn new(options: &'a Options) -> Self {
        let report = Report { options, cases: Vec::new(), errors: 0 };
        if options.has("all") {
            report.head("all cases, µs", &[]);
        }
        report
    }

    pub fn add(&mut self, case: Case<'a>) {
        if self.options.has("all") && !case.us[0].is_nan() {
            case.print(&case.us, &[]);
        }
        self.cases.push(case);
    }

    /// The run goes on, and fails at its end.
    pub fn fail(&mut self, error: String) {
        eprintln!("error: {error}");
        self.errors += 1;
    }

    pub fn smaller_us(&self, case: &Case) -> Option<Vec<f64>> {
        let is_alike = |it: &&Case| ptr::eq(it.data, case.data) && it.setting == case.setting;
        let mut alike = self.cases.iter().rev().take_while(is_alike);
        let smaller =
            alike.find(|it| ptr::eq(it.load, case.load) && it.size * SIZE_STEP == case.size);
        smaller.map(|it| it.us.clone())
    }

    pub fn finish(self) -> Result {
        let title = format!("above {RATIO_MAX} times the best other server, µs");
        let slow = self.table(&title, Case::is_slow, |it| it.us.clone());
        let title = format!("faster growth than documented: factor for {SIZE_STEP} times the size");
        let growing = self.table(&title, Case::grows, Case::growth);
        let title = format!("stalls: above {STALL_MS} ms, but under {QUICK_MS} ms elsewhere");
        let stalls = self.table(&title, Case::stalls, |it| it.longest_ms.clone());
        let count = self.cases.iter().filter(|it| !it.us[0].is_nan()).count();
        let middle = figure(median(self.cases.iter().map(|it| ratio(&it.us))));
        println!("\n{count} cases: {slow} above {RATIO_MAX}, {growing} grow, {stalls} stall.");
        println!("The median ratio to the best other server is {middle}.");
        match self.errors {
            0 if count == 0 => Err("the options select no case".into()),
            0 => Ok(()),
            errors => Err(format!("{errors} errors").into()),
        }
    }

    fn head(&self, title: &str, notes: &[&str]) {
        let servers = Vec::from_iter(self.options.servers.iter().map(|spec| &*spec.title));
        print_head(title, &[&servers[..], &["ours / best"], notes].concat());
    }

    /// Prints the worst finding of each load. Returns the number of all findings.
    fn table(
        &self,
        title: &str,
        is_found: fn(&Case<'a>) -> bool,
        figures: fn(&Case<'a>) -> Vec<f64>,
    ) -> usize {
        let mut found = Vec::from_iter(self.cases.iter().filter(|it| is_found(it)));
        found.sort_by(|a, b| ratio(&figures(b)).total_cmp(&ratio(&figures(a))));
        let mut counts = BTreeMap::new();
        found.iter().for_each(|case| *counts.entry(case.load.text).or_insert(0) += 1);
        self.head(title, &["cases", "documented"]);
        for case in &found {
            let Some(count) = counts.remove(case.load.text) else { continue };
            let all = self.cases.iter().filter(|it| it.load.text == case.load.text).count();
            case.print(
                &figures(case),
                &[format!("{count} of {all}"), case.load.complexity.clone()],
            );
        }
        found.len()
    }
}
