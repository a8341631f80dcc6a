//! FT.PROFILE: runs a query in the usual way, and reports where its time has gone.
//!
//! A task announces the [`Activity`] that it begins, and the [`Profile`] of its job adds up the
//! time of each. In a cluster, each shard appends its [`Measurements`] to its reply in every round,
//! and the coordinator adds them up by node.

use std::collections::BTreeMap;

use base::budget::Budget;
use base::io::clock::Stopwatch;
use base::resp::{Cursor, Encoded, Error, Protocol, Reply};

use crate::schema::IndexDefinition;
use crate::schema::arguments::{error, keyword};
use crate::tasks::{self, QueryTask, TaskConstructor, TaskSetup};
use crate::value::{decode_bytes, decode_count, encode_bytes, encode_count};
use crate::work::WorkBudget;

#[derive(Clone, Copy, Debug)]
pub enum Activity {
    /// Indexing the keys that a query must wait for.
    CatchingUp,
    /// Finding, scoring and ranking the matches.
    Matching,
    /// The same for the VSIM clause of FT.HYBRID.
    MatchingVectors,
    /// Reading values from the matches.
    Loading,
    /// Combining the results of shards, or the two rankings of FT.HYBRID.
    Merging,
    /// The steps of an aggregation.
    Processing,
}

/// The name of each [`Activity`] in the reply.
const ACTIVITY_NAMES: [&str; 6] =
    ["Catch-up", "Index", "Vector index", "Loader", "Merger", "Pipeline"];

/// Parses `SEARCH|AGGREGATE|HYBRID [LIMITED] QUERY`. Returns the constructor of the profiled task,
/// and whether LIMITED was given.
fn parse_header(args: &mut Cursor<'_>) -> Result<(TaskConstructor, bool), Error> {
    let begin = match &keyword(args.required()?)[..] {
        "SEARCH" => tasks::search::begin,
        "AGGREGATE" => tasks::aggregation::begin,
        "HYBRID" => tasks::hybrid::begin,
        _ => return Err(error("No `SEARCH`, `AGGREGATE` or `HYBRID` provided")),
    };
    let is_limited = args.take_word("LIMITED");
    if !args.take_word("QUERY") {
        return Err(error("The QUERY keyword is expected"));
    }
    Ok((begin, is_limited))
}

/// Creates the profiled task, and attaches a profile to its budget.
pub fn begin(
    mut args: Cursor<'_>,
    setup: TaskSetup<'_>,
    budget: &mut WorkBudget,
) -> Result<Box<dyn QueryTask>, Error> {
    let began = Stopwatch::start();
    let (begin_task, is_limited) = parse_header(&mut args)?;
    let definition = &setup.index.layout().definition;
    let is_shard = matches!(setup.role, tasks::QueryRole::Shard);

    let mut task = begin_task(args, setup, budget)?;
    if task.cursor().is_some() {
        return Err(error("FT.PROFILE does not support cursor"));
    }
    let own = Measurements { parsing_ns: began.elapsed_ns() as usize, ..Measurements::default() };

    let mut plan = String::new();
    if !is_limited && !is_shard {
        plan = explain(&mut *task, definition, &mut budget.limit)?;
    }
    let shards = BTreeMap::new();
    budget.profile = Some(Box::new(Profile { began, current: None, own, shards, rounds: 0, plan }));
    Ok(task)
}

/// Describes the queries of a task as FT.EXPLAIN does.
fn explain(
    task: &mut dyn QueryTask,
    definition: &IndexDefinition,
    budget: &mut Budget,
) -> Result<String, Error> {
    let mut plan = String::new();
    if let Some(ranking) = task.ranking() {
        plan += &ranking.selection.query().explain(definition, budget)?;
    }
    if let Some(query) = task.vector_query() {
        plan += &query.explain(definition, budget)?;
    }
    Ok(plan)
}

/// The work of one node.
#[derive(Clone, Debug, Default)]
struct Measurements {
    parsing_ns: usize,
    /// The time of each [`Activity`].
    activity_ns: [usize; ACTIVITY_NAMES.len()],
    /// The number of time slices in which the query has run.
    slices: usize,
    /// The highest memory at the end of a time slice, in bytes.
    peak_bytes: usize,
}

impl Measurements {
    fn add(&mut self, other: &Measurements) {
        self.parsing_ns = self.parsing_ns.saturating_add(other.parsing_ns);
        for (sum, ns) in self.activity_ns.iter_mut().zip(other.activity_ns) {
            *sum = sum.saturating_add(ns);
        }
        self.slices = self.slices.saturating_add(other.slices);
        self.peak_bytes = self.peak_bytes.max(other.peak_bytes);
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for number in
            [self.parsing_ns, self.slices, self.peak_bytes].iter().chain(&self.activity_ns)
        {
            encode_count(*number, out);
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Measurements> {
        let mut decoded = Measurements::default();
        let Measurements { parsing_ns, activity_ns, slices, peak_bytes } = &mut decoded;
        for number in [parsing_ns, slices, peak_bytes].into_iter().chain(activity_ns) {
            *number = decode_count(input)?;
        }
        Some(decoded)
    }

    /// The number of pairs that [`Self::write`] writes.
    const PAIRS: usize = 5;

    fn write(&self, out: &mut Reply) {
        let total_ns = self.activity_ns.iter().fold(self.parsing_ns, |a, &b| a.saturating_add(b));
        write_time("Total profile time", total_ns, out);
        write_time("Parsing time", self.parsing_ns, out);
        out.simple("Time slices");
        out.int(self.slices as i64);
        out.simple("Peak memory");
        out.int(self.peak_bytes as i64);

        let activities = ACTIVITY_NAMES.iter().zip(self.activity_ns).filter(|(_, ns)| *ns > 0);
        out.simple("Result processors profile");
        out.array(activities.clone().count());
        for (name, ns) in activities {
            out.map(2);
            out.simple("Type");
            out.simple(name);
            write_time("Time", ns, out);
        }
    }
}

/// Writes a name, and a time in milliseconds.
fn write_time(name: &str, ns: usize, out: &mut Reply) {
    out.simple(name);
    out.double(ns as f64 / 1e6);
}

#[derive(Debug)]
pub struct Profile {
    began: Stopwatch,
    /// The running activity, with its start.
    current: Option<(Activity, Stopwatch)>,
    own: Measurements,
    /// On a coordinator, the sums for each shard, by its node ID.
    shards: BTreeMap<Vec<u8>, Measurements>,
    rounds: usize,
    plan: String,
}

impl Profile {
    /// Ends the running activity, and begins another.
    pub fn enter(&mut self, activity: Activity) {
        self.end_activity();
        self.current = Some((activity, Stopwatch::start()));
    }

    fn end_activity(&mut self) {
        if let Some((activity, began)) = self.current.take() {
            self.own.activity_ns[activity as usize] += began.elapsed_ns() as usize;
        }
    }

    /// Stops the clock until the next activity begins. `bytes` is the memory of the job.
    pub fn end_slice(&mut self, bytes: usize) {
        self.own.slices += usize::from(self.current.is_some());
        self.end_activity();
        self.own.peak_bytes = self.own.peak_bytes.max(bytes);
    }

    /// Takes over the profile of the job that this one replaces.
    pub fn continue_from(&mut self, earlier: Profile) {
        self.began = earlier.began;
        self.own.add(&earlier.own);
        self.shards = earlier.shards;
        self.rounds = earlier.rounds;
    }

    /// Returns what a shard has measured since its last reply, preceded by its node ID.
    pub fn take_encoded(&mut self, node_id: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::new();
        encode_bytes(node_id, &mut encoded);
        std::mem::take(&mut self.own).encode(&mut encoded);
        encoded
    }

    /// Adds the measurements in the replies to one round, which follow the partial results. A shard
    /// that had no work in this round sends none.
    pub fn add_round(&mut self, replies: &[Vec<u8>]) {
        let decode = |reply: &Vec<u8>| {
            let input = &mut Encoded(reply).elements().nth(2)?.string()?;
            Some((decode_bytes(input)?.to_vec(), Measurements::decode(input)?))
        };

        self.rounds += 1;
        for (node_id, measurements) in replies.iter().filter_map(decode) {
            self.shards.entry(node_id).or_default().add(&measurements);
        }
    }

    /// Writes what precedes the result of the query.
    pub fn begin_reply(out: &mut Reply) {
        match out.protocol {
            Protocol::Resp2 => out.array(2),
            Protocol::Resp3 => out.raw(b"%2\r\n+Results\r\n"),
        }
    }

    /// Writes what follows the result. A node that has answered alone appears as the only shard.
    pub fn end_reply(&self, out: &mut Reply) {
        if out.protocol == Protocol::Resp3 {
            out.simple("Profile");
        }

        out.map(3);
        out.simple("Shards");
        if self.rounds == 0 {
            out.array(1);
            out.map(Measurements::PAIRS);
            self.own.write(out);
            out.simple("Coordinator");
            out.map(0);
        } else {
            self.write_shards_and_coordinator(out);
        }

        out.simple("Query plan");
        out.array(self.plan.lines().count());
        for line in self.plan.lines() {
            out.bulk(line.as_bytes());
        }
    }

    fn write_shards_and_coordinator(&self, out: &mut Reply) {
        out.array(self.shards.len());
        for (node_id, measurements) in &self.shards {
            out.map(1 + Measurements::PAIRS);
            out.simple("Shard ID");
            out.bulk(node_id);
            measurements.write(out);
        }

        out.simple("Coordinator");
        out.map(2 + Measurements::PAIRS);
        write_time("Total coordinator time", self.began.elapsed_ns() as usize, out);
        out.simple("Rounds");
        out.int(self.rounds as i64);
        self.own.write(out);
    }
}
