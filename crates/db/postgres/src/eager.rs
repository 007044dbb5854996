//! A task whose first step runs at once, on the thread of its caller.
//!
//! Tokio wakes a second thread when more than three tasks wake each other in a row. A caller, its batch and the connection would do
//! that for each statement, unless the caller sends the statement itself.

use std::{
    mem,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Wake, Waker},
};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

/// Runs the work until it waits. Its first wake makes it a task of the runtime. Outside of that runtime it is a task at once.
pub(crate) fn spawn(runtime: &Handle, mut work: BoxFuture<'static, ()>) {
    if !Handle::try_current().is_ok_and(|current| current.id() == runtime.id()) {
        runtime.spawn(work);
        return;
    }
    let task = Arc::new(Task {
        runtime: runtime.clone(),
        state: Mutex::new(State::Running),
    });
    let waker = Waker::from(Arc::clone(&task));
    let is_pending = work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending();
    if is_pending && matches!(task.enter(State::Waiting(work)), State::Woken) {
        waker.wake();
    }
}

struct Task {
    runtime: Handle,
    state: Mutex<State>,
}

enum State {
    Running,
    Waiting(BoxFuture<'static, ()>),
    Woken,
}

impl Task {
    /// Changes the state, and returns the former one.
    fn enter(&self, state: State) -> State {
        mem::replace(
            &mut self.state.lock().unwrap_or_else(PoisonError::into_inner),
            state,
        )
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if let State::Waiting(work) = self.enter(State::Woken) {
            self.runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, task::Poll};

    use tokio::{runtime::Handle, sync::mpsc};

    #[tokio::test]
    async fn work_begins_at_once_and_goes_on_after_a_wake_within_its_first_step() {
        let (steps, mut done) = mpsc::unbounded_channel();
        let work = poll_fn(move |context| {
            context.waker().wake_by_ref();
            steps.send(()).map_or(Poll::Ready(()), |()| Poll::Pending)
        });
        super::spawn(&Handle::current(), Box::pin(work));
        assert_eq!(done.try_recv(), Ok(()));
        assert_eq!(done.recv().await, Some(()));
    }
}
