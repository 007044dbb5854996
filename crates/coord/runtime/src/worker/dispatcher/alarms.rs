//! The reasons for a dispatcher to poll a queue again: its wakes, its next due time, and the safety interval (CQ-07,
//! CW-05).

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use esker_db_api::sleep;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{AbortHandle, Abortable, abortable, select, try_join_all},
    stream::{self, BoxStream, FuturesUnordered, SelectAll},
};

use crate::{BoxFuture, Channel, Engine, Error, NextTime, Result, WakeReceiver, wakes::wait};

/// The wakes of several channels, each as the index of its channel. It ends when the store is closed.
pub(super) type Wakes = SelectAll<BoxStream<'static, usize>>;

/// Listens on all `channels`, and merges their wakes into one stream.
pub(super) async fn listen(engine: &dyn Engine, channels: Vec<Channel>) -> Result<Wakes> {
    let listening: Vec<_> = channels
        .into_iter()
        .map(|channel| engine.listen(channel))
        .collect();
    let wakes = |(position, receiver)| {
        let next = move |mut receiver: WakeReceiver| async move {
            receiver.recv().await.map(|_| (position, receiver))
        };
        stream::unfold(receiver, next).boxed()
    };

    Ok(try_join_all(listening)
        .await?
        .into_iter()
        .enumerate()
        .map(wakes)
        .collect())
}

/// A reason to poll one queue, or all of them.
pub(super) enum Alarm {
    /// The queue at this index was woken.
    Wake(usize),
    /// The timer of the queue at this index has fired.
    Timer(usize),
    /// The safety interval has passed, so any queue may have missed a wake.
    Safety,
}

/// The sources of one dispatcher's alarms. Each queue has at most one active timer.
pub(super) struct Alarms {
    engine: Arc<dyn Engine>,
    wakes: Wakes,
    /// Each resolves to its queue's index, or to an error if it was replaced.
    timers: FuturesUnordered<Abortable<BoxFuture<'static, usize>>>,
    abort_handles: Vec<Option<AbortHandle>>,
    safety_timer: BoxFuture<'static, ()>,
}

impl Alarms {
    pub(super) fn new(engine: Arc<dyn Engine>, wakes: Wakes) -> Self {
        Self {
            safety_timer: wait::safety_interval(&*engine),
            abort_handles: vec![None; wakes.len()],
            timers: FuturesUnordered::new(),
            wakes,
            engine,
        }
    }

    /// Sets a queue's timer to a time of the store's clock. `None` cancels the timer.
    pub(super) fn set_at(&mut self, queue: usize, time: Option<NextTime>) {
        self.set(queue, wait::until(&*self.engine, time));
    }

    /// Sets a queue's timer in real time.
    pub(super) fn set_after(&mut self, queue: usize, pause: Duration) {
        self.set(queue, sleep(pause).boxed());
    }

    /// Sets a queue's timer to a time of the store's clock, or to the end of a pause if that comes first.
    pub(super) fn set_within(&mut self, queue: usize, time: Option<NextTime>, pause: Duration) {
        let first = select(wait::until(&*self.engine, time), sleep(pause).boxed());
        self.set(queue, first.map(drop).boxed());
    }

    /// Replaces a queue's timer.
    fn set(&mut self, queue: usize, timer: BoxFuture<'static, ()>) {
        let (timer, handle) = abortable(timer.map(move |()| queue).boxed());
        self.timers.push(timer);
        if let Some(earlier) = self.abort_handles[queue].replace(handle) {
            earlier.abort();
        }
    }

    /// Polls for the next alarm. Fails when the store is closed.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Alarm>> {
        while let Poll::Ready(Some(timer)) = self.timers.poll_next_unpin(cx) {
            if let Ok(queue) = timer {
                return Poll::Ready(Ok(Alarm::Timer(queue)));
            }
        }

        if self.safety_timer.poll_unpin(cx).is_ready() {
            self.safety_timer = wait::safety_interval(&*self.engine);
            return Poll::Ready(Ok(Alarm::Safety));
        }

        self.wakes
            .poll_next_unpin(cx)
            .map(|queue| queue.map(Alarm::Wake).ok_or(Error::Closed))
    }
}
