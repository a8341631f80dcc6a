//! The worker that changes the graphs of all indexes. Each graph is a *job*, and the jobs take
//! turns.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};

use base::io::worker::{Step, Thread, Unparker, Worker};
use hnsw::{Code, Graph, Links, Metric, Node, Pages, Space};

use super::Spec;
use super::nodes::Record;

/// After a report, the worker must copy each page that it changes. But until the report, queries
/// must scan the new nodes.
const CHANGES_PER_REPORT: usize = 256;
/// The changes of a step, times the dimensions, times `ef_construction`: a few milliseconds.
const STEP_WORK: usize = 8 * 384 * 200;
const ADOPTIONS_PER_STEP: Node = 1024;

#[derive(Clone)]
pub enum Change {
    Insert { node: Node, code: Code, random: u64 },
    Remove(Node),
}

pub enum Message {
    Changes(Vec<Change>),
    Drop(Box<dyn Send>),
    Close,
}

pub struct Report {
    pub links: Links,
    /// The number of changes since the last report that the loop has taken.
    pub done: usize,
    pub heap_bytes: usize,
}

/// The links from a file are no valid graph.
pub struct Damaged;

type Mailbox = Arc<Mutex<Option<Result<Report, Damaged>>>>;

/// Owns the thread, which starts with the first graph, and ends soon after the linker is dropped.
#[derive(Default)]
pub struct Linker {
    worker: Option<(Sender<Job>, Unparker)>,
    has_warned: bool,
}

impl Linker {
    /// Starts a job. `records` has the nodes of `links`. Returns `None` if there is no thread.
    pub(super) fn open(
        &mut self,
        spec: &Spec,
        links: &Links,
        records: &Pages<Record>,
    ) -> Option<Channel> {
        if self.worker.is_none() {
            self.start();
        }
        let (jobs, unparker) = self.worker.as_ref()?;
        let ((messages, inbox), mailbox) = (channel(), Mailbox::default());
        let work = spec.dimensions.max(128) * spec.ef_construction.max(4 * spec.m);
        let job = Job {
            inbox,
            mailbox: Arc::clone(&mailbox),
            graph: Graph::new(spec.shape(), links.clone()),
            codes: Codes { codes: Pages::default(), metric: spec.metric },
            state: State::Adopting { next: 0, records: records.clone() },
            queue: VecDeque::new(),
            changes_per_step: STEP_WORK.div_ceil(work).min(CHANGES_PER_REPORT),
            unreported: 0,
        };
        jobs.send(job).ok()?;
        unparker.unpark();
        Some(Channel { messages, mailbox, unparker: unparker.clone() })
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
                log::warn!("Can't start the thread that links vectors: {error}");
                self.has_warned = true;
            }
        }
    }
}

impl Drop for Linker {
    fn drop(&mut self) {
        if let Some((jobs, unparker)) = self.worker.take() {
            drop(jobs);
            unparker.unpark();
        }
    }
}

/// The loop's end of a job. No method waits.
pub struct Channel {
    messages: Sender<Message>,
    mailbox: Mailbox,
    unparker: Unparker,
}

impl Channel {
    /// Drops the message if the worker has ended.
    pub fn send(&self, message: Message) {
        if self.messages.send(message).is_ok() {
            self.unparker.unpark();
        }
    }

    pub fn take_report(&self) -> Option<Result<Report, Damaged>> {
        self.mailbox.try_lock().ok()?.take()
    }
}

struct Jobs {
    new: Receiver<Job>,
    open: VecDeque<Job>,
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

enum State {
    /// Takes in the links with which the job has begun, and the codes of their nodes.
    Adopting {
        next: Node,
        records: Pages<Record>,
    },
    Changing,
    Failed,
}

struct Job {
    inbox: Receiver<Message>,
    mailbox: Mailbox,
    graph: Graph,
    codes: Codes,
    state: State,
    queue: VecDeque<Change>,
    changes_per_step: usize,
    unreported: usize,
}

impl Job {
    fn step(&mut self) -> Step<()> {
        for message in self.inbox.try_iter() {
            match message {
                Message::Changes(changes) => self.queue.extend(changes),
                Message::Drop(value) => drop(value),
                Message::Close => {
                    // Otherwise the loop might have to free the links of the last report.
                    self.swap_report(None);
                    return Step::Done(());
                }
            }
        }
        match &mut self.state {
            State::Adopting { next, records } => {
                let (first, records) = (*next, take(records));
                self.state = self.adopt(first, records);
            }
            State::Changing if !self.queue.is_empty() => self.change(),
            State::Changing | State::Failed => return Step::Park,
        }
        Step::Again
    }

    fn adopt(&mut self, first: Node, records: Pages<Record>) -> State {
        if first >= self.graph.links().end() {
            self.report();
            return State::Changing;
        }
        let next = first + ADOPTIONS_PER_STEP;
        for node in first..next {
            if !self.graph.adopt(node) {
                self.swap_report(Some(Err(Damaged)));
                return State::Failed;
            }
            if self.graph.links().contains(0, node)
                && let Some(code) = records.get(node).and_then(Record::code)
            {
                self.codes.codes.insert(node, code.clone());
            }
        }
        State::Adopting { next, records }
    }

    fn change(&mut self) {
        let count = self.queue.len().min(self.changes_per_step);
        for change in self.queue.drain(..count) {
            match change {
                Change::Insert { node, code, random } => {
                    self.codes.codes.insert(node, code);
                    self.graph.insert(&self.codes, node, random);
                }
                Change::Remove(node) => {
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
        let unread = self.swap_report(None).and_then(Result::ok);
        let done = take(&mut self.unreported) + unread.as_ref().map_or(0, |report| report.done);
        self.swap_report(Some(Ok(Report { links, done, heap_bytes })));
    }

    fn swap_report(&self, new: Option<Result<Report, Damaged>>) -> Option<Result<Report, Damaged>> {
        std::mem::replace(&mut self.mailbox.lock().unwrap_or_else(PoisonError::into_inner), new)
    }
}

/// The worker's own table of the codes, which it shares with the loop.
struct Codes {
    codes: Pages<Code>,
    metric: Metric,
}

impl Space for Codes {
    #[inline]
    fn distance(&self, a: Node, b: Node) -> f64 {
        match (self.codes.get(a), self.codes.get(b)) {
            (Some(a), Some(b)) => a.estimate(b, self.metric),
            _ => f64::INFINITY,
        }
    }

    fn measure(&self, from: Node, nodes: &[Node], distances: &mut Vec<f64>) {
        self.codes.prefetch(nodes);
        let others = nodes.iter().map(|&node| self.codes.get(node));
        match self.codes.get(from) {
            Some(code) => code.estimate_all(code, others, self.metric, distances),
            None => distances.extend(others.map(|_| f64::INFINITY)),
        }
    }
}
