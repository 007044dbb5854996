//! Faults that a test orders call by call, and the counts of those calls.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use esker_coord_runtime::{CancellationToken, Channel, Outcome, Store};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Delivery, Faults, FaultyEngine, Plan};

/// The fault of a call.
#[derive(Debug, Clone)]
pub enum Fault {
    /// The work is not done, and the call returns an error.
    Aborted,
    /// The work is done, but the call returns an error.
    Unknown,
    /// The call returns an error, and the work is done this much later.
    Late(Duration),
    /// The work is done, and the call returns when the token is cancelled.
    Halted(CancellationToken),
    /// The work is not done, and the call never returns.
    Unanswered,
}

/// The faults that a test has ordered, and the counted calls. Clones share both.
///
/// Calls have the names of the engine's methods. A special case has the name of its internal call, so a claim
/// is an `exchange`.
#[derive(Clone, Default)]
pub struct Script(Arc<ScriptState>);

#[derive(Default)]
struct ScriptState {
    faults: Mutex<BTreeMap<&'static str, VecDeque<Option<Fault>>>>,
    /// The fault of all calls that have none of their own.
    outage: Mutex<Option<Fault>>,
    calls: watch::Sender<BTreeMap<&'static str, u64>>,
    safety_interval: Mutex<Option<Duration>>,
    /// The channels that the store has woken for other processes.
    wakes_for_others: Mutex<Vec<Channel>>,
}

impl Script {
    /// Returns a store whose calls follow this script.
    pub fn wrap(&self, store: Store) -> Store {
        FaultyEngine::around(store, Arc::<ScriptState>::clone(&self.0))
    }

    /// Orders a fault for each of the next calls with this name.
    pub fn fail(&self, call: &'static str, faults: impl IntoIterator<Item = Fault>) {
        self.order(call, faults.into_iter().map(Some));
    }

    /// Lets so many calls with this name pass, before the faults that are ordered next.
    pub fn pass(&self, call: &'static str, times: usize) {
        self.order(call, vec![None; times]);
    }

    /// Orders a fault for all further calls that have none of their own.
    pub fn fail_all(&self, fault: Fault) {
        *self.0.outage.lock() = Some(fault);
    }

    fn order(&self, call: &'static str, faults: impl IntoIterator<Item = Option<Fault>>) {
        self.0.faults.lock().entry(call).or_default().extend(faults);
    }

    /// Makes the workers that start from now on share their wakes, as on PostgreSQL (CW-10).
    pub fn share_wakes(&self, safety_interval: Duration) {
        *self.0.safety_interval.lock() = Some(safety_interval);
    }

    /// Returns the channels that workers have woken for other processes since the last call. No listener gets those wakes.
    pub fn take_wakes_for_others(&self) -> Vec<Channel> {
        std::mem::take(&mut self.0.wakes_for_others.lock())
    }

    /// Returns the number of calls with this name.
    pub fn calls(&self, call: &'static str) -> u64 {
        self.0.calls.borrow().get(call).copied().unwrap_or(0)
    }

    /// Waits until there were so many calls with this name.
    pub async fn called(&self, call: &'static str, times: u64) {
        let mut calls = self.0.calls.subscribe();
        let has_enough = |calls: &BTreeMap<_, u64>| calls.get(call).is_some_and(|&called| called >= times);
        calls.wait_for(has_enough).await.unwrap();
    }
}

impl Faults for ScriptState {
    fn plan(&self, call: &'static str) -> Plan {
        self.calls
            .send_modify(|calls| *calls.entry(call).or_default() += 1);

        let ordered = self.faults.lock().get_mut(call).and_then(VecDeque::pop_front);
        let mut plan = Plan::default();
        match ordered.unwrap_or_else(|| self.outage.lock().clone()) {
            None => {}
            Some(Fault::Aborted) => plan.delivery = Delivery::Failed(Outcome::Aborted),
            Some(Fault::Unknown) => plan.delivery = Delivery::AnswerLost,
            Some(Fault::Late(delay)) => plan.delivery = Delivery::Late(delay),
            Some(Fault::Halted(until)) => plan.halt = Some(until),
            Some(Fault::Unanswered) => {
                plan.delivery = Delivery::Failed(Outcome::Aborted);
                plan.halt = Some(CancellationToken::new());
            }
        }
        plan
    }

    fn safety_interval(&self) -> Option<Duration> {
        *self.safety_interval.lock()
    }

    fn wake_others(&self, channel: &Channel) {
        self.wakes_for_others.lock().push(channel.clone());
    }
}
