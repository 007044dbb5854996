//! The faults between the processes and their store, drawn at random.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use esker_coord_runtime::{
    Channel, ClaimEnd, Outcome, Payload, StepAction, StepCall, Store, WakeHub, WakeReceiver, engine, sleep,
};
use esker_db_api::{Instant, random};
use fastrand::Rng;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::{
    app::projection::ProjectionEvent,
    clock::Pace,
    faults::{Delivery, Effect, Faults, FaultyEngine, Plan},
    history::{ClaimId, ClaimOutcome, Event, History, ProcessId},
};

/// The interval at which workers poll if wakes are lost, in the scenario's milliseconds.
const SAFETY_INTERVAL_MS: u64 = 20_000;

/// The most that a slow call is delayed.
pub(crate) const SLOWEST_CALL_MS: u64 = 40_000;

/// The rates of one history's faults. Each history leaves some faults out, so that they do not mask the others.
#[derive(Debug)]
pub(crate) struct FaultRates {
    /// The longest delay of an ordinary request or answer.
    latency_ms: u64,
    /// The longest time for which a waker outlives its call.
    kept_waker_ms: u64,
    /// The share of calls that fail.
    failed: f64,
    /// The share of calls that take seconds.
    slow: f64,
    /// The share of wakes that are dropped, and of those that are repeated.
    lost_wakes: f64,
}

impl FaultRates {
    /// The rates for a network that is calm from the start. With `shares_wakes`, workers behave as on PostgreSQL.
    pub(crate) fn only_latency(shares_wakes: bool) -> Self {
        Self {
            latency_ms: 2,
            kept_waker_ms: 0,
            failed: 0.0,
            slow: 0.0,
            // Workers share wakes if those can be lost. A calm network loses none, whatever the rate.
            lost_wakes: f64::from(u8::from(shares_wakes)),
        }
    }

    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Self {
            latency_ms: rng.choice([2, 20, 200]).unwrap(),
            kept_waker_ms: rng.choice([0, 5, 100]).unwrap(),
            failed: rng.choice([0.0, 0.03, 0.15]).unwrap(),
            slow: rng.choice([0.0, 0.0, 0.02]).unwrap(),
            lost_wakes: rng.choice([0.0, 0.3]).unwrap(),
        }
    }
}

/// What the connections of all processes share.
pub(crate) struct Network {
    rates: FaultRates,
    pace: Pace,
    runtime: Handle,
    history: History,
    /// True once calls no longer fail or hang.
    is_calm: AtomicBool,
    stores: Mutex<Vec<(ProcessId, Store)>>,
}

impl Network {
    pub(crate) fn new(rates: FaultRates, pace: Pace, runtime: Handle, history: History) -> Arc<Self> {
        Arc::new(Self {
            rates,
            pace,
            runtime,
            history,
            is_calm: AtomicBool::new(false),
            stores: Mutex::default(),
        })
    }

    /// Returns a process's connection, and the store that uses it.
    pub(crate) fn connect(self: &Arc<Self>, process: ProcessId, store: Store) -> (Arc<Connection>, Store) {
        self.stores.lock().push((process, store.clone()));
        let connection = Arc::new(Connection {
            network: Arc::clone(self),
            process,
            outage: Mutex::default(),
        });
        let store = FaultyEngine::around(store, Arc::<Connection>::clone(&connection));
        (connection, store)
    }

    pub(crate) fn calm_down(&self) {
        self.is_calm.store(true, Relaxed);
    }

    /// Draws a time of at most so many of the scenario's milliseconds.
    fn draw_delay(&self, most_ms: u64) -> Duration {
        self.pace.millis(most_ms).mul_f64(random(Rng::f64))
    }

    fn draw_latency(&self) -> Duration {
        self.draw_delay(self.rates.latency_ms) + Duration::from_micros(10)
    }

    fn happens(&self, rate: f64) -> bool {
        !self.is_calm.load(Relaxed) && random(Rng::f64) < rate
    }
}

#[derive(Clone, Copy)]
struct Outage {
    end: Instant,
    /// True if calls hang until the end, instead of failing at once.
    is_silent: bool,
}

/// One process's connection to the store.
pub(crate) struct Connection {
    network: Arc<Network>,
    process: ProcessId,
    outage: Mutex<Option<Outage>>,
}

impl Connection {
    pub(crate) fn begin_outage(&self, length: Duration, is_silent: bool) {
        let end = Instant::now() + length;
        *self.outage.lock() = Some(Outage { end, is_silent });
        self.record(Event::CutOff(length));
    }

    fn record(&self, event: Event) {
        self.network.history.record(self.process, event);
    }

    fn draw_failure(&self) -> Delivery {
        match random(|rng| rng.u8(..8)) {
            0..=1 => Delivery::Failed(Outcome::Aborted),
            2 => Delivery::Failed(Outcome::Unknown),
            3 => Delivery::Late(self.network.draw_delay(3000)),
            _ => Delivery::AnswerLost,
        }
    }
}

impl Faults for Connection {
    fn plan(&self, call: &'static str) -> Plan {
        let network = &self.network;
        // The end of a process drops its tasks, but what they send then must not arrive.
        if network.history.has_ended(self.process) {
            return Plan {
                delivery: Delivery::Failed(Outcome::Aborted),
                ..Plan::default()
            };
        }

        let mut plan = Plan {
            request_delay: network.draw_latency(),
            answer_delay: network.draw_latency(),
            waker_delay: network.draw_delay(network.rates.kept_waker_ms),
            ..Plan::default()
        };

        let outage = self.outage.lock().filter(|outage| Instant::now() < outage.end);
        match outage {
            Some(Outage { end, is_silent: true }) => {
                plan.delivery = self.draw_failure();
                plan.answer_delay += end - Instant::now();
            }
            Some(_) => plan.delivery = Delivery::Failed(Outcome::Aborted),
            None if network.happens(network.rates.failed) => {
                plan.delivery = self.draw_failure();
                // As in a fail-over, the next calls may fail too.
                if network.happens(0.05) {
                    self.begin_outage(network.draw_delay(6000), false);
                }
            }
            None if network.happens(network.rates.slow) => {
                let delay = network.draw_delay(SLOWEST_CALL_MS);
                if random(Rng::bool) {
                    plan.request_delay += delay;
                } else {
                    plan.answer_delay += delay;
                }
                self.record(Event::SlowCall(delay));
            }
            None => {}
        }

        self.record(Event::Call(call, plan.delivery));
        plan
    }

    fn network(&self) -> Handle {
        self.network.runtime.clone()
    }

    fn observe(&self, effect: Effect<'_>) {
        let event = match effect {
            Effect::Claimed(claimed) => Event::Claimed {
                claim: ClaimId {
                    job: claimed.job.id,
                    token: claimed.token,
                },
                timeout: Duration::from_secs(claimed.job.options.visibility_timeout_s.unsigned_abs()),
                boundary: claimed.job.boundary,
            },
            Effect::Renewed(claim) => Event::Renewed(claim.into()),
            Effect::Acked(claim) => Event::ClaimEnded(claim.into(), ClaimOutcome::Acked),
            Effect::Ended(claim, ClaimEnd::Retry { error, .. } | ClaimEnd::Fail(error)) => Event::ClaimEnded(
                claim.into(),
                ClaimOutcome::Failed(error.clone().unwrap_or_default()),
            ),
            Effect::Ended(claim, _) => Event::ClaimEnded(claim.into(), ClaimOutcome::GivenBack),
            Effect::FailureHeard(job) => Event::FailureHeard(job.into()),
            Effect::OffsetSaved(offset, effects) => {
                let handled = effects.iter().map(|effect| effect.payload().decode().unwrap());
                Event::Projection(ProjectionEvent::Committed(offset, handled.collect()))
            }
            Effect::ConsumerChanged(change) => Event::Projection(ProjectionEvent::Changed(change)),
            Effect::Step(call) => match &call.action {
                StepAction::Sleep(claim) => Event::ClaimEnded(claim.into(), ClaimOutcome::GivenBack),
                StepAction::Save(_, value) => describe_save(call, value),
                _ => return,
            },
        };

        self.record(event);
    }

    fn disturb_wakes(self: Arc<Self>, channel: Channel, mut wakes: WakeReceiver) -> WakeReceiver {
        let hub = WakeHub::new();
        let disturbed = hub.listen(channel.clone());

        self.network.runtime.clone().spawn(async move {
            let network = &self.network;
            while wakes.recv().await.is_some() && hub.has_listeners() {
                let mut copies = 1;
                copies -= u8::from(network.happens(network.rates.lost_wakes));
                copies += u8::from(network.happens(network.rates.lost_wakes));
                for _ in 0..copies {
                    sleep(network.draw_latency()).await;
                    hub.wake(&channel);
                }
            }
            hub.close();
        });
        disturbed
    }

    fn safety_interval(&self) -> Option<Duration> {
        (self.network.rates.lost_wakes > 0.0).then(|| self.network.pace.millis(SAFETY_INTERVAL_MS))
    }

    fn wake_others(&self, channel: &Channel) {
        if self.network.history.has_ended(self.process) {
            return;
        }
        for (process, store) in self.network.stores.lock().iter() {
            if *process != self.process {
                engine(store).wake_here(channel);
            }
        }
    }
}

/// Returns the event for a saved value. A result or a final error ends its step. A retried attempt counts as a note.
fn describe_save(call: &StepCall, value: &Payload) -> Event {
    let name = call.name.as_str();
    let is_retried = String::from_utf8_lossy(value.as_bytes()).contains(r#""retry_in":1"#);
    if is_retried || !call.delivers_value {
        return Event::NoteSaved(call.job, name.to_owned());
    }

    let step = name.split_once(" (attempt").map_or(name, |(step, _)| step);
    Event::StepSaved(call.job, step.to_owned())
}
