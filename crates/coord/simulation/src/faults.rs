//! A layer around an engine that delays its calls, fails them and loses their answers.
//!
//! It has every call of an engine, so a worker on it runs the code that ships. `engine.rs` and `transaction.rs` pass each
//! call through [`Layer::send`], and a source of [`Faults`] decides what happens to it.

mod engine;
pub(crate) mod script;
mod transaction;

use std::{future::poll_fn, sync::Arc, task::Waker, time::Duration};

use esker_coord_runtime::{
    BoxFuture, CancellationToken, Channel, Claim, ClaimEnd, Claimed, ConsumerChange, Error, Job, NewEvent,
    Outcome, Result, StepCall, Store, WakeReceiver, sleep,
};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::oneshot};

/// What happens to one call. By default, it is answered at once.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    pub(crate) delivery: Delivery,
    /// The time until the call reaches the store.
    pub(crate) request_delay: Duration,
    /// The time from then until the caller has the answer.
    pub(crate) answer_delay: Duration,
    /// The time for which the caller's waker is kept after the answer, as a thread of the engine might do.
    pub(crate) waker_delay: Duration,
    /// The answer is withheld until this is cancelled.
    pub(crate) halt: Option<CancellationToken>,
}

impl Plan {
    fn is_instant(&self) -> bool {
        let is_late = matches!(self.delivery, Delivery::Late(_));
        !is_late && (self.request_delay + self.answer_delay + self.waker_delay).is_zero()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Delivery {
    #[default]
    Answered,
    /// The call has no effect, and fails with this outcome.
    Failed(Outcome),
    /// The call takes effect, but fails with an unknown outcome.
    AnswerLost,
    /// The call fails with an unknown outcome, and takes effect only this much later.
    Late(Duration),
}

/// A change of a claimed job or of a consumer that the store has made, whether or not the caller learns of it.
pub(crate) enum Effect<'a> {
    Claimed(&'a Claimed),
    Renewed(&'a Claim),
    Acked(&'a Claim),
    Ended(&'a Claim, &'a ClaimEnd),
    Step(&'a StepCall),
    /// A transaction has saved this offset of a consumer, and has published these events at its commit.
    OffsetSaved(i64, &'a [NewEvent]),
    ConsumerChanged(ConsumerChange),
    /// The job as a failure has left it. Unlike the others, this is observed when the caller gets its answer.
    FailureHeard(&'a Job),
}

/// The source of one process's faults.
pub(crate) trait Faults: Send + Sync + 'static {
    /// Decides about the next call of this method.
    fn plan(&self, call: &'static str) -> Plan;

    /// Returns the runtime for calls that take time. They go on when their future is dropped (CX-10).
    fn network(&self) -> Handle {
        Handle::current()
    }

    /// Learns of a change that the store has made.
    fn observe(&self, _effect: Effect<'_>) {}

    /// Returns the receiver that the caller gets instead of the engine's.
    fn disturb_wakes(self: Arc<Self>, _channel: Channel, wakes: WakeReceiver) -> WakeReceiver {
        wakes
    }

    /// If wakes are lost, as on PostgreSQL, returns the safety interval (CW-05). Workers then share them too (CW-10).
    fn safety_interval(&self) -> Option<Duration> {
        None
    }

    /// Wakes the listeners of the other processes.
    fn wake_others(&self, _channel: &Channel) {}
}

/// An engine whose calls meet faults.
pub struct FaultyEngine {
    store: Store,
    layer: Layer,
}

impl FaultyEngine {
    pub(crate) fn around(store: Store, faults: Arc<dyn Faults>) -> Store {
        let layer = Layer(faults);
        Store::new(Self { store, layer })
    }
}

#[derive(Clone)]
struct Layer(Arc<dyn Faults>);

impl Layer {
    /// Lets a call meet its faults. `effect` is polled when the call reaches the store.
    fn send<T: Send + 'static>(
        &self,
        call: &'static str,
        effect: BoxFuture<'static, Result<T>>,
    ) -> BoxFuture<'static, Result<T>> {
        let faults = Arc::clone(&self.0);
        Box::pin(async move {
            let plan = faults.plan(call);
            if plan.is_instant() {
                return deliver(&plan, effect).await.0;
            }

            let (sender, mut answer) = oneshot::channel();
            let kept_waker: Arc<Mutex<Option<Waker>>> = Arc::default();
            let keeper = Arc::clone(&kept_waker);
            faults.network().spawn(async move {
                let (result, late_effect) = deliver(&plan, effect).await;
                let _caller_is_gone = sender.send(result);

                pause(plan.waker_delay).await;
                drop(keeper);
                if let Some((delay, effect)) = late_effect {
                    sleep(delay).await;
                    let _unheard = effect.await;
                }
            });

            poll_fn(|cx| {
                *kept_waker.lock() = Some(cx.waker().clone());
                answer.poll_unpin(cx)
            })
            .await
            .unwrap_or(Err(Error::Closed))
        })
    }
}

/// Returns the caller's answer, and the effect with its delay if that is still to come.
async fn deliver<T, F: Future<Output = Result<T>>>(
    plan: &Plan,
    effect: F,
) -> (Result<T>, Option<(Duration, F)>) {
    let failure = |outcome| Err(Error::database("injected fault", outcome));

    pause(plan.request_delay).await;
    let delivered = match plan.delivery {
        Delivery::Answered => (effect.await, None),
        Delivery::Failed(outcome) => (failure(outcome), None),
        Delivery::AnswerLost => (effect.await.and(failure(Outcome::Unknown)), None),
        Delivery::Late(delay) => (failure(Outcome::Unknown), Some((delay, effect))),
    };

    pause(plan.answer_delay).await;
    if let Some(halt) = &plan.halt {
        halt.cancelled().await;
    }
    delivered
}

async fn pause(delay: Duration) {
    if !delay.is_zero() {
        sleep(delay).await;
    }
}
