//! Spawns a task whose first poll runs at once, on the caller's thread.
//!
//! `batch.rs` starts a batch of database calls in this way. Tokio wakes a second thread when more than three tasks wake
//! each other in a row. A caller, the task of its batch and the task of the connection would cause that context switch
//! for each statement. With the first poll, the caller sends the statement itself.

use std::{
    mem,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Wake, Waker},
};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

/// Polls `work` once. Its first wake then makes it a task of the runtime. If the caller is outside that runtime, the
/// work is spawned at once.
pub(crate) fn spawn(runtime: &Handle, mut work: BoxFuture<'static, ()>) {
    if !Handle::try_current().is_ok_and(|current| current.id() == runtime.id()) {
        runtime.spawn(work);
        return;
    }

    let task = Arc::new(EagerTask {
        runtime: runtime.clone(),
        state: Mutex::new(TaskState::FirstPoll),
    });
    let waker = Waker::from(Arc::clone(&task));
    let is_pending = work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending();

    // A wake during the poll found no work to spawn, so it is repeated.
    if is_pending && matches!(task.replace_state(TaskState::Waiting(work)), TaskState::Woken) {
        waker.wake();
    }
}

/// The waker of the first poll.
struct EagerTask {
    runtime: Handle,
    state: Mutex<TaskState>,
}

enum TaskState {
    /// The first poll is running, so `spawn` still has the work.
    FirstPoll,
    /// The first poll returned `Pending`. The next wake spawns this work.
    Waiting(BoxFuture<'static, ()>),
    /// The waker was called.
    Woken,
}

impl EagerTask {
    /// Changes the state, and returns the former one.
    fn replace_state(&self, state: TaskState) -> TaskState {
        mem::replace(
            &mut self.state.lock().unwrap_or_else(PoisonError::into_inner),
            state,
        )
    }
}

impl Wake for EagerTask {
    fn wake(self: Arc<Self>) {
        if let TaskState::Waiting(work) = self.replace_state(TaskState::Woken) {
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
