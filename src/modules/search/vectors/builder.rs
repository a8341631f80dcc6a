//! The background thread that builds and updates the HNSW graphs of all indexes. Each graph is a
//! [`GraphJob`], and the thread serves the jobs in round-robin order.
//!
//! The event loop sends [`GraphChange`]s through a [`BuilderChannel`]. The job applies them to its
//! own graph, and publishes a copy-on-write clone of the links in a [`BuilderReport`]. A *node* is
//! one distinct vector, and its *code* is its quantized copy.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};

use base::io::worker::{Step, Thread, Unparker, Worker};
use hnsw::{Graph, Links, Metric, NodeId, PagedArray, QuantizedVector, VectorSpace};

use super::VectorSpec;
use super::nodes::NodeRecord;

/// The number of changes after which a job publishes its graph. This is a trade-off: after each
/// report, the builder must copy every page that it modifies, but until the report, queries must
/// scan the new nodes.
const CHANGES_PER_REPORT: usize = 256;
/// Limits a step to a few milliseconds. The unit is changes × dimensions × `ef_construction`.
const STEP_WORK: usize = 8 * 384 * 200;
/// The number of nodes of the initial graph that a job validates in one step.
const ADOPTIONS_PER_STEP: NodeId = 1024;

#[derive(Clone)]
pub enum GraphChange {
    Insert { node: NodeId, code: QuantizedVector, random: u64 },
    Remove(NodeId),
}

pub enum BuilderMessage {
    Changes(Vec<GraphChange>),
    /// A large value to free on the builder thread.
    Drop(Box<dyn Send>),
    Close,
}

/// A published version of a graph.
pub struct BuilderReport {
    pub links: Links,
    /// The number of changes that were applied since the last report that the event loop took.
    pub done: usize,
    pub heap_bytes: usize,
}

/// The links that were loaded from a file do not form a valid graph.
pub struct CorruptGraph;

/// Holds the latest report until the event loop takes it.
type Mailbox = Arc<Mutex<Option<Result<BuilderReport, CorruptGraph>>>>;

/// Owns the builder thread, which starts when the first graph is opened and exits soon after this
/// value is dropped.
#[derive(Default)]
pub struct HnswBuilder {
    worker: Option<(Sender<GraphJob>, Unparker)>,
    has_warned: bool,
}

impl HnswBuilder {
    /// Starts a job for the graph `links`, whose nodes must be in `records`. Returns `None` if the
    /// thread cannot be started.
    pub(super) fn open(
        &mut self,
        spec: &VectorSpec,
        links: &Links,
        records: &PagedArray<NodeRecord>,
    ) -> Option<BuilderChannel> {
        if self.worker.is_none() {
            self.start();
        }
        let (jobs, unparker) = self.worker.as_ref()?;

        let (messages, inbox) = channel();
        let mailbox = Mailbox::default();
        let work_per_change = spec.dimensions.max(128) * spec.ef_construction.max(4 * spec.m);
        let job = GraphJob {
            inbox,
            mailbox: Arc::clone(&mailbox),
            graph: Graph::new(spec.shape(), links.clone()),
            codes: Codes { codes: PagedArray::default(), metric: spec.metric },
            state: JobState::Adopting { next: 0, records: records.clone() },
            queue: VecDeque::new(),
            changes_per_step: STEP_WORK.div_ceil(work_per_change).min(CHANGES_PER_REPORT),
            unreported: 0,
        };

        jobs.send(job).ok()?;
        unparker.unpark();
        Some(BuilderChannel { messages, mailbox, unparker: unparker.clone() })
    }

    fn start(&mut self) {
        let (jobs, new) = channel();
        match Thread::named("vector_linker")
            .low_priority()
            .start(Jobs { new, open: VecDeque::new() })
        {
            Ok(handle) => self.worker = Some((jobs, handle.unparker().clone())),
            Err(_) if self.has_warned => {}
            Err(error) => {
                log::warn!("Can't start the HNSW builder thread: {error}");
                self.has_warned = true;
            }
        }
    }
}

impl Drop for HnswBuilder {
    fn drop(&mut self) {
        if let Some((jobs, unparker)) = self.worker.take() {
            drop(jobs);
            unparker.unpark();
        }
    }
}

/// The event loop's connection to a job. None of its methods block.
pub struct BuilderChannel {
    messages: Sender<BuilderMessage>,
    mailbox: Mailbox,
    unparker: Unparker,
}

impl BuilderChannel {
    /// Sends a message, or drops it if the builder thread has exited.
    pub fn send(&self, message: BuilderMessage) {
        if self.messages.send(message).is_ok() {
            self.unparker.unpark();
        }
    }

    pub fn take_report(&self) -> Option<Result<BuilderReport, CorruptGraph>> {
        self.mailbox.try_lock().ok()?.take()
    }
}

/// The state of the thread: `new` delivers jobs from the event loop, and `open` has the running
/// ones.
struct Jobs {
    new: Receiver<GraphJob>,
    open: VecDeque<GraphJob>,
}

impl Worker for Jobs {
    type Output = ();

    fn step(&mut self) -> Step<()> {
        loop {
            match self.new.try_recv() {
                Ok(job) => self.open.push_back(job),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Step::Done(()),
            }
        }

        // Run one step of the next job that has work.
        for _ in 0..self.open.len() {
            let mut job = self.open.pop_front().expect("each job has one turn");
            match job.step() {
                Step::Done(()) => {}
                Step::Park | Step::ParkFor(_) => self.open.push_back(job),
                Step::Again => {
                    self.open.push_back(job);
                    return Step::Again;
                }
            }
        }
        Step::Park
    }
}

enum JobState {
    /// Validating the initial links and collecting the codes of their nodes.
    Adopting { next: NodeId, records: PagedArray<NodeRecord> },
    /// Applying the changes that the event loop sends.
    Changing,
    /// The initial links are corrupt. The job only waits to be closed.
    Failed,
}

/// The builder's side of one graph.
struct GraphJob {
    inbox: Receiver<BuilderMessage>,
    mailbox: Mailbox,
    graph: Graph,
    codes: Codes,
    state: JobState,
    /// The changes that have been received but not applied yet.
    queue: VecDeque<GraphChange>,
    changes_per_step: usize,
    /// The number of changes that have been applied since the last report.
    unreported: usize,
}

impl GraphJob {
    fn step(&mut self) -> Step<()> {
        for message in self.inbox.try_iter() {
            match message {
                BuilderMessage::Changes(changes) => self.queue.extend(changes),
                BuilderMessage::Drop(value) => drop(value),
                BuilderMessage::Close => {
                    // Free the last report here, or the event loop might have to do it.
                    self.swap_report(None);
                    return Step::Done(());
                }
            }
        }

        match &mut self.state {
            JobState::Adopting { next, records } => {
                let first = *next;
                let records = take(records);
                self.state = self.adopt(first, records);
            }
            JobState::Changing if !self.queue.is_empty() => self.change(),
            JobState::Changing | JobState::Failed => return Step::Park,
        }
        Step::Again
    }

    /// Validates the next batch of initial nodes, starting at `first`, and returns the next state.
    fn adopt(&mut self, first: NodeId, records: PagedArray<NodeRecord>) -> JobState {
        if first >= self.graph.links().end() {
            self.report();
            return JobState::Changing;
        }

        let next = first + ADOPTIONS_PER_STEP;
        for node in first..next {
            if !self.graph.adopt(node) {
                self.swap_report(Some(Err(CorruptGraph)));
                return JobState::Failed;
            }
            if self.graph.links().contains(0, node)
                && let Some(code) = records.get(node).and_then(NodeRecord::code)
            {
                self.codes.codes.insert(node, code.clone());
            }
        }
        JobState::Adopting { next, records }
    }

    fn change(&mut self) {
        let count = self.queue.len().min(self.changes_per_step);
        for change in self.queue.drain(..count) {
            match change {
                GraphChange::Insert { node, code, random } => {
                    self.codes.codes.insert(node, code);
                    self.graph.insert(&self.codes, node, random);
                }
                GraphChange::Remove(node) => {
                    self.graph.remove(&self.codes, node);
                    self.codes.codes.remove(node);
                }
            }
        }

        self.unreported += count;
        if self.queue.is_empty() || self.unreported >= CHANGES_PER_REPORT {
            self.queue.shrink_to_fit();
            self.report();
        }
    }

    fn report(&mut self) {
        let links = self.graph.links().clone();
        let heap_bytes = self.graph.heap_bytes() + self.codes.codes.heap_bytes();

        // If the event loop has not taken the previous report, the new one also covers its changes.
        let unread = self.swap_report(None).and_then(Result::ok);
        let done = take(&mut self.unreported) + unread.as_ref().map_or(0, |report| report.done);
        self.swap_report(Some(Ok(BuilderReport { links, done, heap_bytes })));
    }

    /// Puts `new` into the mailbox, and returns the report that the event loop has not taken, if
    /// any.
    fn swap_report(
        &self,
        new: Option<Result<BuilderReport, CorruptGraph>>,
    ) -> Option<Result<BuilderReport, CorruptGraph>> {
        std::mem::replace(&mut self.mailbox.lock().unwrap_or_else(PoisonError::into_inner), new)
    }
}

/// The builder's own table of codes. The codes themselves are shared with the event loop.
struct Codes {
    codes: PagedArray<QuantizedVector>,
    metric: Metric,
}

impl VectorSpace for Codes {
    #[inline]
    fn distance(&self, a: NodeId, b: NodeId) -> f64 {
        match (self.codes.get(a), self.codes.get(b)) {
            (Some(a), Some(b)) => a.estimate(b, self.metric),
            _ => f64::INFINITY,
        }
    }

    fn measure(&self, from: NodeId, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.codes.prefetch(nodes);
        let node_codes = nodes.iter().map(|&node| self.codes.get(node));
        match self.codes.get(from) {
            Some(code) => QuantizedVector::estimate_all(node_codes, distances, |other| {
                code.estimate(other, self.metric)
            }),
            None => distances.extend(node_codes.map(|_| f64::INFINITY)),
        }
    }
}
