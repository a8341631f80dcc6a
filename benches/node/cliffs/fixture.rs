//! All servers with the same data. They take turns, and get the same requests.

use std::ops::Range;
use std::thread;

use bench::{Options, Result};

use super::node::{Cost, Node};
use super::plan::{Data, Setting, halves};
use super::report::{Case, least};
use super::template::Variables;

/// A pipeline should take this long on the fastest server, so that its round trip hardly counts.
const PIPELINE_US: f64 = 200.0;
/// With its preparation, a pipeline should take at most this long on the slowest server.
const PIPELINE_MAX_US: f64 = 3000.0;
const CALLS_MAX: f64 = 400.0;
/// The rounds of a usual case, and of one that looks like a cliff.
const ROUNDS: (u32, u32) = (2, 8);
/// The same, if one call is longer than a pipeline should be.
const LONG_ROUNDS: (u32, u32) = (1, 3);
const ELEMENTS_PER_COMMAND: u64 = 100;
const ELEMENTS_PER_STEP: u64 = 1000;

pub struct Fixture<'a> {
    options: &'a Options,
    data: &'a Data,
    setting: Setting,
    /// The servers that have the commands for the data.
    nodes: Vec<Node>,
    variables: Variables<'static>,
}

impl<'a> Fixture<'a> {
    pub fn start(options: &'a Options, data: &'a Data, setting: Setting) -> Result<Self> {
        // A new cluster node waits some seconds before it serves.
        let mut nodes = thread::scope(|scope| {
            let start = |spec| scope.spawn(move || Node::start(spec, data, setting));
            let threads = Vec::from_iter(options.servers.iter().map(start)).into_iter();
            threads.map(|it| it.join().map_err(|_| "no start")?).collect::<Result<Vec<_>>>()
        })?;
        let commands = [data.first, data.add, data.last].join("; ");
        nodes.retain(|node| node.spec.is_ours() || node.table.names(&commands).is_some());
        let variables = Variables { prefix: data.prefix, ..Variables::default() };
        Ok(Fixture { options, data, setting, nodes, variables })
    }

    /// Like `fill`, with new processes and the same size.
    pub fn restart(&mut self) -> Result<Vec<f64>> {
        let size = self.variables.size;
        self.nodes.clear();
        *self = Fixture::start(self.options, self.data, self.setting)?;
        self.fill(size)
    }

    /// Makes the data, which must not be bigger now. Returns each server's ms for the step that
    /// takes longest on ours.
    pub fn fill(&mut self, size: u64) -> Result<Vec<f64>> {
        let (data, mut peak) = (self.data, size);
        if self.setting == Setting::Peak {
            peak = data.max.min(self.options.get("peak")?).max(2 * size);
        }
        self.variables.size = size;
        let mut longest_ms = vec![f64::NAN; self.options.servers.len()];
        self.apply("FLUSHALL SYNC", 0..1, &mut longest_ms.clone())?;
        self.nodes.iter_mut().for_each(Node::swap_clients);
        self.apply(data.first, 0..1, &mut longest_ms)?;
        self.apply(data.add, 1..peak + 1, &mut longest_ms)?;
        self.apply(data.remove, size + 1..peak + 1, &mut longest_ms)?;
        self.apply(data.last, 0..1, &mut longest_ms)?;
        self.nodes.iter_mut().for_each(Node::swap_clients);
        if !data.connect.is_empty() {
            for call in self.nodes[0].crowd.len() as u64..peak {
                let mut requests = Vec::new();
                Variables { call, ..self.variables.clone() }.encode(data.connect, &mut requests);
                self.each(|node| node.connect(&requests))?;
            }
            self.nodes.iter_mut().for_each(|node| node.crowd.truncate(size as usize));
        }
        self.each(|node| node.check(data, size))?;
        Ok(longest_ms)
    }

    fn each(&mut self, mut act: impl FnMut(&mut Node) -> Result) -> Result {
        for node in &mut self.nodes {
            act(node).map_err(|error| format!("{}: {error}", node.spec.title))?;
        }
        Ok(())
    }

    fn apply(&mut self, template: &str, elements: Range<u64>, longest_ms: &mut [f64]) -> Result {
        let span = if template.contains(" ( ") { ELEMENTS_PER_COMMAND } else { 1 };
        self.nodes.iter_mut().for_each(|node| node.is_writing = false);
        for step in chunks(elements, ELEMENTS_PER_STEP) {
            let mut requests = Vec::new();
            for elements in chunks(step, span) {
                Variables { elements, ..self.variables.clone() }.encode(template, &mut requests);
            }
            let mut step_ms = vec![f64::NAN; longest_ms.len()];
            self.each(|node| {
                step_ms[node.spec.column] = node.run(&requests, false)?.serving_us / 1e3;
                Ok(())
            })?;
            if step_ms[0] > longest_ms[0].max(0.0) {
                longest_ms.copy_from_slice(&step_ms);
            }
        }
        Ok(())
    }

    /// Finds the costs of a case.
    pub fn measure(&mut self, case: &mut Case) -> Result {
        self.rounds(case)?;
        if case.stalls() {
            // Some work happens only once in the life of a value or a process.
            let (first_ms, servers) = (case.longest_ms.clone(), case.us.len());
            *case = Case {
                smaller_us: case.smaller_us.clone(),
                ..Case::new(case.load, case.data, case.size, case.setting, servers)
            };
            self.restart()?;
            self.rounds(case)?;
            case.confirm_stall(&first_ms);
        }
        Ok(())
    }

    fn rounds(&mut self, case: &mut Case) -> Result {
        let preparation = halves(case.load.text).0;
        let calls_max =
            if preparation.is_empty() || preparation.contains("$i") { CALLS_MAX } else { 1.0 };
        let mut rounds = 0;
        loop {
            let slowest_us = self.round(case)?;
            let calls = (PIPELINE_US / least(&case.us)).ceil().min(PIPELINE_MAX_US / slowest_us);
            let calls = calls.min(calls_max) as u64;
            if calls >= 2 * case.calls && !case.us[0].is_nan() {
                // Only costs from the same number of calls can be compared.
                (case.calls, rounds) = (calls, 0);
                case.us.fill(f64::NAN);
                continue;
            }
            rounds += 1;
            let (usual, suspect) = if slowest_us > PIPELINE_MAX_US { LONG_ROUNDS } else { ROUNDS };
            if rounds >= if case.is_slow() || case.grows() { suspect } else { usual } {
                return self.each(|node| node.check(case.data, case.size));
            }
        }
    }

    /// Gives each server one pipeline. Returns the most µs of a call with its preparation.
    fn round(&mut self, case: &mut Case) -> Result<f64> {
        let (text, calls) = (case.load.text.replace("$add", self.data.add), case.calls);
        let (variables, mut slowest_us) = (self.variables.clone(), 0.0_f64);
        let (preparation, measured) = halves(&text);
        let (preparation, shared) =
            (pipeline(preparation, &variables, calls), pipeline(measured, &variables, calls));
        self.variables.unique += calls;
        self.nodes.rotate_left(1);
        self.each(|node| {
            if node.table.names(&text).is_none() {
                return Ok(());
            }
            let own = &node.own_value(measured)?;
            let requests = match own.is_empty() {
                true => &shared,
                false => &pipeline(measured, &Variables { own, ..variables.clone() }, calls),
            };
            let settles = !preparation.is_empty();
            let before = if settles { node.run(&preparation, true)? } else { Cost::default() };
            let cost = match node.run(requests, settles) {
                Err(_) if case.load.is_optional && !node.spec.is_ours() => return Ok(()),
                result => result?,
            };
            case.record(node.spec.column, cost);
            slowest_us = slowest_us.max((before.us.max(0.0) + cost.us) / calls as f64);
            Ok(())
        })?;
        Ok(slowest_us)
    }
}

fn chunks(range: Range<u64>, length: u64) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(length as usize).map(move |start| start..range.end.min(start + length))
}

fn pipeline(template: &str, variables: &Variables, calls: u64) -> Vec<u8> {
    let mut requests = Vec::new();
    for call in 0..calls {
        // Steps of the golden ratio spread any number of calls evenly over the elements.
        let share = (0.5 + call as f64 * 0.618_034).fract();
        let (element, unique) =
            (1 + (share * variables.size as f64) as u64, variables.unique + call);
        Variables { elements: element..element + 1, call, unique, ..*variables }
            .encode(template, &mut requests);
    }
    requests
}
