//! Runs the rounds of a query within one node, so that a fuzzer can corrupt what the coordinator
//! and a shard send each other.

use base::resp::{Args, Cursor, Encoded, Error, Protocol, Reply};
use engine::module::ModuleCore;
use engine::module::scatter_gather::unreadable_message;

use crate::index::Index;
use crate::tasks::rounds::{Round, Shard, ShardRequest, lost_cursor};
use crate::tasks::{
    IndexView, QueryRole, QueryTask, ShardResults, TaskConstructor, TaskSetup, aggregation, scores,
    search,
};
use crate::work::WorkBudget;
use crate::{DocSet, SearchAccess};

const SHARD: Shard = Shard { slots: 7, slot_count: base::limits::SLOTS / 2, slot_table_version: 0 };

/// A node that is both the coordinator and the only shard of a request.
struct Query<'a> {
    core: &'a ModuleCore,
    index: &'a Index,
    begin: TaskConstructor,
    args: Args<'a>,
    budget: WorkBudget,
}

/// Returns the reply to FT.SEARCH or FT.AGGREGATE on database 0, or the first reply of its cursor.
/// Each message and each partial result passes through `transmit` on its way.
///
/// # Errors
///
/// Fails if the request is invalid, or if either side rejects what it receives.
pub fn run_in_rounds(
    core: &ModuleCore,
    args: Args<'_>,
    limit: base::budget::Budget,
    transmit: &mut dyn FnMut(&mut Vec<u8>),
) -> Result<Vec<u8>, Error> {
    let index = args.get(1).and_then(|name| core.search().indexes.find(0, name));
    let begin: TaskConstructor = match args.at(0) {
        b"FT.SEARCH" => search::begin,
        b"FT.AGGREGATE" => aggregation::begin,
        _ => return Err(Error::Syntax),
    };
    let budget = WorkBudget::within(limit);
    let mut query = Query { core, index: index.ok_or(Error::Syntax)?, begin, args, budget };

    let task = query.new_task(QueryRole::Coordinator(ShardResults::default()))?;
    let mut coordinator = scores::coordinate(task, true);
    let mut shard_cursor: Option<Box<dyn QueryTask>> = None;
    while let Some(round) = coordinator.next_round() {
        let mut message = round.encode().expect("both commands have rounds of their own");
        transmit(&mut message);
        let round = Round::decode(&message).ok_or_else(unreadable_message)?;

        let mut task = if let ShardRequest::NextBatch { .. } = round.request {
            let mut task = shard_cursor.take().ok_or_else(lost_cursor)?;
            task.serve(round.request, SHARD)?;
            task
        } else {
            scores::serve(query.new_task(QueryRole::Shard)?, round, SHARD)?
        };
        query.finish(&mut *task)?;
        let mut part = Encoded(&query.reply(&mut *task)).string().expect("a string").to_vec();
        shard_cursor = task.shard_cursor().map(|_| task);

        transmit(&mut part);
        coordinator.receive(ShardResults([part.into()].into()))?;
        query.finish(&mut *coordinator)?;
    }
    Ok(query.reply(&mut *coordinator))
}

impl Query<'_> {
    fn new_task(&mut self, role: QueryRole) -> Result<Box<dyn QueryTask>, Error> {
        let setup = TaskSetup {
            index: self.index,
            catalog: self.core.search().indexes.catalog(),
            queries: &self.core.search().queries,
            role,
            protocol: Protocol::Resp2,
            default_dialect: 1,
            results_max: 1000,
            seed: 1,
        };
        (self.begin)(Cursor::new(self.args, 2), setup, &mut self.budget)
    }

    fn finish(&mut self, task: &mut dyn QueryTask) -> Result<(), Error> {
        let changed = DocSet::new();
        let indexes = &self.core.search().indexes;
        let view = IndexView::new(indexes, self.index.serial, self.core.keyspace(), &changed);
        loop {
            self.budget.begin_step(1000);
            let is_done = task.advance(view, &mut self.budget);
            self.budget.limit.check()?;
            if is_done? {
                return Ok(());
            }
        }
    }

    fn reply(&self, task: &mut dyn QueryTask) -> Vec<u8> {
        let changed = DocSet::new();
        let indexes = &self.core.search().indexes;
        let view = IndexView::new(indexes, self.index.serial, self.core.keyspace(), &changed);
        let mut out = Reply::default();
        task.reply(view, &mut out);
        Vec::from_iter(out.output.iter()).concat()
    }
}
