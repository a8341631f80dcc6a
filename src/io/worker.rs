//! Starts the threads that work for a node. `tests/tidy.rs` checks that no other code does.
//!
//! Memory is often allocated by one thread and freed by another. So `used_memory` is right only if
//! every thread of a node counts toward the node's account.

use std::io;
use std::thread::{Builder, JoinHandle};

use super::tuning;
use crate::base::alloc::Account;
use crate::process::crash::CrashStack;

/// The stack of a thread that runs an event loop. The main thread of a process has the same size.
const LOOP_STACK_BYTES: usize = 8 << 20;

/// The settings of a thread that is not started yet.
pub struct Thread {
    name: &'static str,
    cpulist: Option<Vec<u8>>,
    has_low_priority: bool,
}

impl Thread {
    /// `name` appears in `top` and in crash reports. Linux keeps the first 15 bytes.
    pub fn named(name: &'static str) -> Thread {
        Thread { name, cpulist: None, has_low_priority: false }
    }

    /// Limits the thread to the processors of a directive such as `bio_cpulist`.
    pub fn pinned(self, cpulist: Option<Vec<u8>>) -> Thread {
        Thread { cpulist, ..self }
    }

    /// Lets the event loop go first if the processors are busy.
    pub fn low_priority(self) -> Thread {
        Thread { has_low_priority: true, ..self }
    }

    /// Starts the thread. Its memory counts toward the account of the calling thread. The count is
    /// updated at the end of the thread, and whenever `work` calls `alloc::publish_thread`.
    pub fn spawn<R: Send + 'static>(
        self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> io::Result<JoinHandle<R>> {
        let account = Account::of_this_thread();
        Builder::new().name(self.name.into()).spawn(move || {
            if let Some(account) = account {
                account.own_thread();
            }
            let _stack = CrashStack::of_this_thread();
            tuning::pin_thread(self.cpulist.as_deref());
            if self.has_low_priority {
                tuning::lower_priority();
            }
            work()
        })
    }
}

/// Starts the thread of an embedded node. The event loop opens the node's account itself.
pub fn spawn_loop<R: Send + 'static>(
    run: impl FnOnce() -> R + Send + 'static,
) -> io::Result<JoinHandle<R>> {
    Builder::new().name("redis-rust".into()).stack_size(LOOP_STACK_BYTES).spawn(run)
}
