//! The rounds that make scores independent of how the documents are spread over the shards. They
//! precede the rounds of any task that has a [`QueryTask::ranking`], as far as that needs them:
//!
//! 1. The coordinator collects the [`Statistics`], and attaches their sums to all later rounds.
//! 2. For BM25STD.NORM, it then asks for the best score. Each shard sends candidates as triples of
//!    a distance, a key and a score. For KNN, these are its nearest documents, because only the `k`
//!    nearest of the cluster count. Otherwise there is just one, with the shard's best score.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::resp::{Error, Reply};
use bytes::Buf;
use engine::module::scatter_gather::unreadable_message;
use roaring::bitmap::IntoIter;

use super::ranking::Ranking;
use super::rounds::{Round, Shard, ShardRequest};
use super::{
    CursorState, IndexView, QueryTask, ShardResults, corrupt_shard_reply, decode_number,
    decode_text,
};
use crate::matcher::{Statistics, StatisticsCounter, StatisticsMerger};
use crate::value::{Value, encode_bytes};
use crate::work::WorkBudget;

/// The estimated size of a candidate for the best score, and the cost of merging it.
const CANDIDATE_BYTES: usize = 160;
const CANDIDATE_UNITS: usize = 50;

/// Wraps a coordinator's task, which has no results yet, so that the statistics are collected
/// first. Unless it `may_use_rounds` of its own, the shards are then asked for their whole results.
pub fn coordinate(mut task: Box<dyn QueryTask>, may_use_rounds: bool) -> Box<dyn QueryTask> {
    let mut phase = Phase::FirstRound;
    let mut top_score_among = None;
    if let Some(ranking) = task.ranking() {
        let matcher = &ranking.selection.matcher;
        if matcher.needs_top_score() {
            phase = Phase::TopScore;
            top_score_among = Some(matcher.query().knn.as_ref().map_or(usize::MAX, |knn| knn.k));
        }
        if matcher.needs_statistics() {
            phase = Phase::Statistics;
        }
    }

    Box::new(Coordinator {
        task,
        may_use_rounds,
        phase,
        results: ShardResults::default(),
        merger: StatisticsMerger::default(),
        statistics: None,
        top_score_among,
        candidates: BTreeSet::new(),
    })
}

/// Prepares a shard's new task for a round. Returns the task that produces the reply.
pub fn serve(
    mut task: Box<dyn QueryTask>,
    round: Round,
    shard: Shard,
) -> Result<Box<dyn QueryTask>, Error> {
    if let Some(statistics) = round.statistics {
        let ranking = task.ranking().ok_or_else(unreadable_message)?;
        if !ranking.selection.matcher.use_statistics(statistics) {
            return Err(unreadable_message());
        }
    }

    let work = match round.request {
        ShardRequest::Whole => return Ok(task),
        ShardRequest::Statistics => ShardWork::Statistics(StatisticsCounter::default()),
        ShardRequest::TopScore => ShardWork::TopScore { candidates: None, top_score: 0.0 },
        request => return task.serve(request, shard).map(|()| task),
    };
    task.ranking().ok_or_else(unreadable_message)?;
    Ok(Box::new(ShardTask { task, work }))
}

/// What the coordinator's current round is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Statistics,
    TopScore,
    /// The wrapped task has not been asked for a round yet.
    FirstRound,
    LaterRounds,
}

struct Coordinator {
    task: Box<dyn QueryTask>,
    may_use_rounds: bool,
    phase: Phase,
    /// The unread replies in the first two phases.
    results: ShardResults,
    merger: StatisticsMerger,
    statistics: Option<Statistics>,
    /// Set if the best score is needed: the number of nearest candidates that count.
    top_score_among: Option<usize>,
    /// The distance, key and score of the nearest candidates so far.
    candidates: BTreeSet<(Value, Arc<[u8]>, Value)>,
}

impl Coordinator {
    /// Merges one term, or moves on to the next phase if there is none.
    fn merge_term(&mut self, budget: &mut WorkBudget) -> Result<(), Error> {
        if self.results.next(|input| self.merger.add_term(input, budget))?.is_none() {
            self.statistics = Some(self.merger.finish());
            let needs_top_score = self.top_score_among.is_some();
            self.phase = if needs_top_score { Phase::TopScore } else { Phase::FirstRound };
        }
        Ok(())
    }

    /// Merges one candidate for the best score, or moves on to the next phase if there is none.
    fn merge_candidate(&mut self, budget: &mut WorkBudget) -> Result<(), Error> {
        let decode = |input: &mut &[u8]| {
            Some((Value::decode(input)?, decode_text(input)?, Value::Number(decode_number(input)?)))
        };
        let Some(candidate) = self.results.next(decode)? else {
            let candidates = std::mem::take(&mut self.candidates);
            let scores = candidates.iter().filter_map(|(_, _, score)| score.to_number());
            self.statistics.get_or_insert_default().top_score = Some(scores.fold(0.0, f64::max));
            self.phase = Phase::FirstRound;
            return Ok(());
        };

        budget.begin_item(0);
        budget.spend(CANDIDATE_UNITS);
        self.candidates.insert(candidate);
        if self.top_score_among.is_some_and(|count| self.candidates.len() > count) {
            self.candidates.pop_last();
        }
        Ok(())
    }
}

impl QueryTask for Coordinator {
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error> {
        let phase = self.phase;
        while self.phase == phase {
            match phase {
                Phase::FirstRound | Phase::LaterRounds => return self.task.advance(view, budget),
                _ if budget.is_spent() => return Ok(false),
                Phase::Statistics => self.merge_term(budget)?,
                Phase::TopScore => self.merge_candidate(budget)?,
            }
        }
        Ok(true)
    }

    fn next_round(&mut self) -> Option<Round> {
        let request = match self.phase {
            Phase::Statistics => ShardRequest::Statistics,
            Phase::TopScore => ShardRequest::TopScore,
            Phase::FirstRound => {
                self.phase = Phase::LaterRounds;
                let round = if self.may_use_rounds { self.task.next_round() } else { None };
                round.map_or(ShardRequest::Whole, |round| round.request)
            }
            Phase::LaterRounds => self.task.next_round()?.request,
        };

        // A shard cursor still has the statistics with which it has started.
        let is_continued = matches!(request, ShardRequest::NextBatch { .. });
        let statistics = if is_continued { None } else { self.statistics.clone() };
        Some(Round { request, statistics })
    }

    fn receive(&mut self, mut results: ShardResults) -> Result<(), Error> {
        match self.phase {
            Phase::FirstRound | Phase::LaterRounds => return self.task.receive(results),
            Phase::TopScore => {}
            Phase::Statistics => {
                for part in &mut results.0 {
                    let mut rest = &part[..];
                    self.merger.add_totals(&mut rest).ok_or_else(corrupt_shard_reply)?;
                    part.advance(part.len() - rest.len());
                }
            }
        }
        self.results = results;
        Ok(())
    }

    fn reply(&mut self, view: IndexView<'_>, out: &mut Reply) {
        self.task.reply(view, out);
    }

    fn heap_bytes(&self) -> usize {
        let scores = self.merger.heap_bytes() + self.candidates.len() * CANDIDATE_BYTES;
        self.task.heap_bytes() + self.results.heap_bytes() + scores
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.task.timeout_ms()
    }

    fn awaits_backfill(&self) -> bool {
        self.task.awaits_backfill()
    }

    fn cursor(&mut self) -> Option<&mut CursorState> {
        self.task.cursor()
    }

    fn shard_cursor(&self) -> Option<u64> {
        self.task.shard_cursor()
    }
}

/// Answers one of the two rounds on a shard. `task` only supplies the parsed query.
struct ShardTask {
    task: Box<dyn QueryTask>,
    work: ShardWork,
}

enum ShardWork {
    Statistics(StatisticsCounter),
    /// `candidates` are the documents that remain to be scored, once they are known.
    TopScore {
        candidates: Option<IntoIter>,
        top_score: f64,
    },
}

impl QueryTask for ShardTask {
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error> {
        let ranking = self.task.ranking().expect("`serve` has checked that");
        Ok(match &mut self.work {
            ShardWork::Statistics(counter) => {
                counter.advance(&mut ranking.selection.matcher, view.index, budget)
            }
            ShardWork::TopScore { .. } if ranking.selection.knn().is_some() => {
                ranking.advance(view, budget)
            }
            ShardWork::TopScore { candidates, top_score } => {
                find_top_score(ranking, candidates, top_score, view, budget)
            }
        })
    }

    fn reply(&mut self, view: IndexView<'_>, out: &mut Reply) {
        let ranking = self.task.ranking().expect("`serve` has checked that");
        let mut part = Vec::new();
        let mut add_candidate = |distance: &Value, key: &[u8], score| {
            distance.encode(&mut part);
            encode_bytes(key, &mut part);
            Value::Number(score).encode(&mut part);
        };

        match &self.work {
            ShardWork::Statistics(counter) => part = counter.encode(),
            ShardWork::TopScore { .. } if ranking.selection.knn().is_some() => {
                for (rank, hit) in ranking.hits() {
                    add_candidate(&rank.value, view.key(hit.id), hit.score);
                }
            }
            ShardWork::TopScore { top_score, .. } => {
                add_candidate(&Value::Missing, b"", *top_score)
            }
        }
        out.bulk_owned(part);
    }

    fn heap_bytes(&self) -> usize {
        match &self.work {
            ShardWork::Statistics(counter) => self.task.heap_bytes() + counter.heap_bytes(),
            ShardWork::TopScore { .. } => self.task.heap_bytes(),
        }
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.task.timeout_ms()
    }
}

/// Raises `top_score` to the best score of any match, without keeping the matches. Returns true
/// when all candidates are scored.
fn find_top_score(
    ranking: &mut Ranking,
    candidates: &mut Option<IntoIter>,
    top_score: &mut f64,
    view: IndexView<'_>,
    budget: &mut WorkBudget,
) -> bool {
    let selection = &mut ranking.selection;
    if candidates.is_none() {
        *candidates = selection.plan(view, budget).map(|planned| planned.docs.into_iter());
    }
    let Some(candidates) = candidates else { return false };

    while !budget.is_spent() {
        let Some(id) = candidates.next() else { return true };
        budget.begin_item(0);
        budget.spend(4);
        if let Some(score) = selection.match_and_score(view, id, budget) {
            *top_score = top_score.max(score);
        }
    }
    false
}
