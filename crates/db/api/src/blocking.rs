//! Waits for a future by blocking the thread.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use tokio::task::coop::unconstrained;

/// Waits for a future on this thread, without a runtime.
///
/// It may be called from a task of a runtime. The future then ignores tokio's cooperative budget: a task that has used
/// up its budget must yield before tokio's primitives are ready again, and a blocked task cannot yield.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    block_on_with(future, || false)
}

/// Like [`block_on`], but calls `serve` while the future is pending, to do work that the future waits for. `serve`
/// returns `false` if it had nothing to do, and the thread then sleeps until the future is woken.
pub fn block_on_with<T>(future: impl Future<Output = T>, mut serve: impl FnMut() -> bool) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(unconstrained(future));
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        if !serve() {
            thread::park();
        }
    }
}
