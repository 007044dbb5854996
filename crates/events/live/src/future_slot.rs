//! A future that is stored in a handle, so that it survives when a call on the handle is cancelled.

use std::{
    sync::{Mutex, PoisonError},
    task::{Context, Poll, ready},
};

use esker_events_api::BoxFuture;

/// Holds at most one future. The mutex is never locked; it only keeps the handle `Sync`.
pub(crate) struct FutureSlot<T>(Option<Mutex<BoxFuture<'static, T>>>);

impl<T> FutureSlot<T> {
    pub(crate) fn new(future: Option<BoxFuture<'static, T>>) -> Self {
        Self(future.map(Mutex::new))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Polls the future, and empties the slot when it completes. An empty slot is never ready.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<T> {
        let Some(future) = &mut self.0 else {
            return Poll::Pending;
        };
        let future = future.get_mut().unwrap_or_else(PoisonError::into_inner);
        let output = ready!(future.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(output)
    }
}
