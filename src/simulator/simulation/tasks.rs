//! A minimal async runtime. Clients, operators and faults are `async` functions so that they read
//! sequentially. Each runs as a task on the operator's host.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::io::simulated;
use base::io::worker::Step;

use super::{OPERATOR, ms};

/// Starts a task.
pub fn spawn(work: impl Future<Output = ()> + 'static) {
    let mut work = Box::pin(work);
    // The world knows when a task is due, so the waker has nothing to do.
    simulated::spawn(OPERATOR, move || {
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(()) => Step::Done(()),
            Poll::Pending => Step::Park,
        }
    });
}

/// Calls `attempt` whenever the task is woken, until it returns `Some`. Returns `None` once
/// simulated time reaches `deadline`.
pub async fn on_events<T>(deadline: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    poll_fn(|_| match attempt() {
        None if simulated::now() < deadline => {
            simulated::wake_at(deadline);
            Poll::Pending
        }
        result => Poll::Ready(result),
    })
    .await
}

pub async fn sleep(time: Duration) {
    on_events(simulated::now() + time, || None::<()>).await;
}

/// Polls a condition whose change does not wake the task.
pub async fn until(mut is_met: impl FnMut() -> bool) {
    while !is_met() {
        sleep(ms(20)).await;
    }
}
