//! Blocks the thread: to wait for a future, or to let a future do its own writing.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use tokio::task::coop::unconstrained;

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Runs a future whose writes may block the thread until the disk has them, whenever `is_allowed` holds at a poll
/// (DB-80). It should hold only while the thread has nothing else to do, such as renewing a claim.
pub async fn allow_blocking<T>(is_allowed: impl Fn() -> bool, future: impl Future<Output = T>) -> T {
    struct ResetOnDrop(bool);
    impl Drop for ResetOnDrop {
        fn drop(&mut self) {
            MAY_BLOCK.set(self.0);
        }
    }

    let mut future = pin!(future);
    poll_fn(|cx| {
        let _reset = ResetOnDrop(MAY_BLOCK.replace(is_allowed()));
        future.as_mut().poll(cx)
    })
    .await
}

/// Returns `true` if [`allow_blocking`] applies to the caller.
pub fn may_block() -> bool {
    MAY_BLOCK.get()
}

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
