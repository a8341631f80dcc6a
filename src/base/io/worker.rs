//! Background threads. All threads of a node are started here, which a Clippy lint enforces.
//!
//! Background work is written as a [`Worker`] that advances one step at a time. In production, a
//! thread calls `step` in a loop. The simulator has no threads and instead interleaves the steps in
//! an order derived from its seed. A step must therefore never wait for the event loop or for
//! another worker; it returns [`Step::Park`] instead.
//!
//! Memory is often allocated by one thread and freed by another, so `used_memory` is only accurate
//! if every thread of a node is registered with the node's memory [`Account`].

#![allow(clippy::disallowed_types)]

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Builder, JoinHandle};
use std::time::Duration;

use super::crash_stack::CrashStack;
use super::net::Waker;
#[cfg(testing)]
use super::simulated;
use super::{clock, platform};
use crate::alloc::{self, Account};

/// Stack size of an event-loop thread, chosen to match the main thread of a process.
const LOOP_STACK_BYTES: usize = 8 << 20;
/// How often a blocked thread checks its condition.
const CHECK_INTERVAL: Duration = Duration::from_micros(100);

/// A background task that runs in steps.
pub trait Worker: Send + 'static {
    /// The result of the whole work.
    type Output: Send + 'static;

    /// Does the next piece of work. A step may block on the disk. It may also be called when there
    /// is nothing to do.
    fn step(&mut self) -> Step<Self::Output>;
}

/// A closure is a worker whose state is what it has captured.
impl<T: Send + 'static, F: FnMut() -> Step<T> + Send + 'static> Worker for F {
    type Output = T;

    fn step(&mut self) -> Step<T> {
        self()
    }
}

/// Tells the scheduler when to run a worker's next step.
#[derive(Debug)]
pub enum Step<T> {
    /// More work is ready, so the next step can run immediately.
    Again,
    /// Sleep until [`Unparker::unpark`] is called. A call made during the step is not lost.
    Park,
    /// Like `Park`, but the next step runs after this time at the latest.
    ParkFor(Duration),
    /// The worker is dropped, and then the result appears in its [`Handle`].
    Done(T),
}

/// A builder for a worker thread.
pub struct Thread {
    name: &'static str,
    cpulist: Option<Vec<u8>>,
    has_low_priority: bool,
    waker: Option<Waker>,
}

impl Thread {
    /// `name` appears in `top` and in crash reports. Linux keeps the first 15 bytes.
    pub fn named(name: &'static str) -> Thread {
        Thread { name, cpulist: None, has_low_priority: false, waker: None }
    }

    /// Pins the thread to the CPUs listed in a directive such as `bio_cpulist`.
    pub fn pinned(self, cpulist: Option<Vec<u8>>) -> Thread {
        Thread { cpulist, ..self }
    }

    /// Lowers the thread's priority, so that the event loop wins when CPUs are contended.
    pub fn low_priority(self) -> Thread {
        Thread { has_low_priority: true, ..self }
    }

    /// Wakes the event loop as soon as the result is in the [`Handle`].
    pub fn waking(self, waker: Waker) -> Thread {
        Thread { waker: Some(waker), ..self }
    }

    /// Runs `worker` until it is done. Its memory counts toward the account of the calling thread,
    /// and the count is updated after each step.
    pub fn start<W: Worker>(mut self, worker: W) -> io::Result<Handle<W::Output>> {
        let output = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&output);
        let waker = self.waker.take();
        let mut worker = Some(worker);

        let mut step = move || match worker.as_mut().expect("no step follows the last").step() {
            Step::Again => Step::Again,
            Step::Park => Step::Park,
            Step::ParkFor(time) => Step::ParkFor(time),
            Step::Done(result) => {
                // Free the worker's memory before anyone can observe the result.
                worker = None;
                alloc::publish_thread();
                *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
                if let Some(waker) = &waker {
                    waker.wake();
                }
                Step::Done(())
            }
        };

        #[cfg(testing)]
        if simulated::is_active() {
            let unparker = Unparker::Simulated(simulated::spawn_worker(step));
            return Ok(Handle { output, unparker, thread: None });
        }

        let thread = self.spawn(move || {
            loop {
                let next = step();
                alloc::publish_thread();
                match next {
                    Step::Again => {}
                    Step::Park => thread::park(),
                    Step::ParkFor(time) => thread::park_timeout(time),
                    Step::Done(()) => return,
                }
            }
        })?;

        let unparker = Unparker::System(thread.thread().clone());
        Ok(Handle { output, unparker, thread: Some(thread) })
    }

    /// Runs `work` once in the background.
    pub fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Handle<T>> {
        let mut work = Some(work);
        self.start(move || Step::Done(work.take().expect("no step follows the last")()))
    }

    /// Starts an OS thread that shares the caller's memory account, and applies the builder's
    /// options.
    fn spawn<R: Send + 'static>(
        self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> io::Result<JoinHandle<R>> {
        let account = Account::of_this_thread();
        Builder::new().name(self.name.into()).spawn(move || {
            if let Some(account) = account {
                account.own_thread();
            }
            let _stack = CrashStack::of_this_thread();
            platform::pin_thread(self.cpulist.as_deref());
            if self.has_low_priority {
                platform::lower_priority();
            }
            work()
        })
    }
}

/// A handle to a running worker. Dropping it does not stop the worker.
#[derive(Debug)]
pub struct Handle<T> {
    output: Arc<Mutex<Option<T>>>,
    unparker: Unparker,
    /// `None` in the simulator.
    thread: Option<JoinHandle<()>>,
}

impl<T> Handle<T> {
    /// Call [`Unparker::unpark`] after each change that gives the worker something to do.
    pub fn unparker(&self) -> &Unparker {
        &self.unparker
    }

    /// Whether [`Handle::join`] returns at once.
    pub fn is_done(&self) -> bool {
        self.output.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Blocks until the worker is done, and returns its result.
    ///
    /// # Panics
    ///
    /// Panics if the worker has panicked.
    pub fn join(mut self) -> T {
        match self.thread.take() {
            Some(thread) => thread.join().expect("a worker does not panic"),
            None => block_until(|| self.is_done()),
        }
        let mut output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        output.take().expect("a worker that is done has a result")
    }
}

/// Wakes a worker from [`Step::Park`] or [`Step::ParkFor`]. Can be used from any thread.
#[derive(Clone, Debug)]
pub enum Unparker {
    /// A thread of the system.
    System(thread::Thread),
    #[cfg(testing)]
    Simulated(simulated::TaskId),
}

impl Unparker {
    /// Makes sure that a step begins after this call, unless the worker is done.
    pub fn unpark(&self) {
        match self {
            Unparker::System(thread) => thread.unpark(),
            #[cfg(testing)]
            Unparker::Simulated(task) => simulated::unpark(*task),
        }
    }
}

/// Blocks the event loop until its workers have made `is_ready` true. A worker must not call this.
pub fn block_until(mut is_ready: impl FnMut() -> bool) {
    while !is_ready() {
        clock::sleep(CHECK_INTERVAL);
    }
}

/// Applies backpressure in the middle of a step by blocking while `is_ahead` returns true. This is
/// meant for steps that cannot be split and whose output could exhaust memory. Correctness must not
/// depend on the wait, because simulated workers skip it.
pub fn throttle(mut is_ahead: impl FnMut() -> bool) {
    #[cfg(testing)]
    if simulated::is_active() {
        return;
    }
    block_until(|| !is_ahead());
}

/// Starts the thread of an embedded node. The event loop opens the node's account itself.
pub fn spawn_loop<R: Send + 'static>(
    run: impl FnOnce() -> R + Send + 'static,
) -> io::Result<JoinHandle<R>> {
    Builder::new().name("redis-rust".into()).stack_size(LOOP_STACK_BYTES).spawn(run)
}
