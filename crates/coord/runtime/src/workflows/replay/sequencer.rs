//! Decides in which order a handler's concurrent steps continue, and when its job goes to sleep (CP-07).
//!
//! A handler may combine steps with `select!` and `join!`. If `a` won `select!(a, b)` in the first run, it must win in
//! every replay, even when both values are saved by then.
//!
//! So each request for a step is a [`Call`], which waits for a [permit](Call::wait_for_permit) before it returns a
//! value or starts work. The [`Driver`] polls the handler until it is *idle*, that is, pending and not woken. Then it
//! gives a permit to the call with the lowest [`Rank`]. The calls and the driver share their state in a `Sequencer`.
//!
//! Invariants:
//! - No permit is given while a call does its bookkeeping in the store, because that call may come back with a lower rank.
//! - A call returns an error, and the job goes to sleep, only when no step's work is running.
//! - A *stalled* call, which the handler has stopped polling, holds up neither of those.
//!
//! Saved values rank by the *order* in which an earlier run returned them. They are followed by *decisions*, which return
//! no value and start no work, such as a patch's. Then come new values, errors, and at last the start of new work.
//!
//! A step's *work* is the closure that computes its value. [`OtherWork`] is whatever else the handler awaits. It is *hidden*
//! if the handler runs in another process.
//!
//! In a replay, a branch that awaits other work may ask for its saved step late, so the lowest rank may be absent. Two
//! records show that, and let the driver wait for the branch:
//! - [`UnreplayedValues`] has the saved values that the handler has not been *given*. They only justify a short wait.
//! - [`ReplayProgress`] has the saved steps that the handler has not *asked for*. Skipping those looks like changed code,
//!   so they can justify a long wait. The sequencer only reports to it what the handler does.

mod call;
mod driver;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Wake, Waker},
};

use super::{
    call_waker::CallWaker,
    catch_up::{OtherWork, ReplayProgress},
    rank::Rank,
};
use crate::{Name, Step};

pub(crate) use self::{
    call::Call,
    driver::{Driver, Suspension},
};

#[derive(Debug, PartialEq)]
enum CallState {
    /// The call runs Esker's own code, which for example reads or saves the step.
    RunsBookkeeping,
    /// The step's work is running.
    RunsWork,
    /// A call that will return an error waits for running work, so that the handler neither drops that work nor
    /// compensates before it.
    WantsPermit {
        rank: Rank,
        waits_for_running_work: bool,
    },
    /// The call waits for the step with this name, which has no value yet. The job may sleep on it.
    AwaitsValue(Name),
}

/// What the sequencer knows about one unfinished call.
#[derive(Debug)]
struct CallEntry {
    state: CallState,
    /// The id of the call within which this one was made, if steps are nested.
    parent: Option<u64>,
    /// Forwards wakes to the future that has last polled the call.
    waker: Arc<CallWaker>,
    /// True if the call was woken but not polled, like a pinned future outside its `select!`. A stalled call
    /// does not hold up the others.
    is_stalled: bool,
    /// True once the step's work has started. If the call is dropped, a later run repeats that work.
    has_begun: bool,
}

impl CallEntry {
    fn wake(&self) {
        self.waker.wake_by_ref();
    }
}

/// A call that wants a permit. The least one is next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PermitRequest {
    rank: Rank,
    id: u64,
    waits_for_running_work: bool,
}

/// The orders of the values that earlier runs have returned to the handler, and this one has not.
#[derive(Debug, Default)]
struct UnreplayedValues(BTreeSet<i64>);

impl UnreplayedValues {
    fn of(steps: &[Step]) -> Self {
        Self(steps.iter().filter_map(|step| step.answer_order).collect())
    }

    fn first_rank(&self) -> Option<Rank> {
        self.0.first().copied().map(Rank::Recorded)
    }

    /// Returns `true` if a permit at this rank would skip a value that an earlier run got first.
    fn would_be_skipped_by(&self, rank: Rank) -> bool {
        !rank.is_decision() && self.first_rank().is_some_and(|first| first < rank)
    }

    /// Forgets the values up to the rank of a permit, whether or not the handler has asked for them.
    fn forget_up_to(&mut self, rank: Rank) {
        while !rank.is_decision() && self.first_rank().is_some_and(|first| first <= rank) {
            self.0.pop_first();
        }
    }

    fn forget_all(&mut self) {
        self.0.clear();
    }
}

/// The state that the calls of one run share with its driver.
#[derive(Debug, Default)]
struct Calls {
    /// The unfinished calls by id. Ids grow in the order in which the calls were made.
    entries: BTreeMap<u64, CallEntry>,
    last_id: u64,
    /// The innermost call that is being polled. A call that is made meanwhile is nested in it.
    polled_call: Option<u64>,
    /// The number of times that the driver has polled the handler.
    handler_polls: u64,
    /// The number of changes to `entries`. The driver compares it to learn whether any call has made progress.
    changes: u64,
    unreplayed_values: UnreplayedValues,
    progress: ReplayProgress,
    /// The waker of the task that runs the handler. The driver sets it after the first call.
    task_waker: Option<Waker>,
}

impl Calls {
    fn permit_requests(&self) -> impl Iterator<Item = PermitRequest> {
        self.entries.iter().filter_map(|(id, entry)| match entry.state {
            CallState::WantsPermit {
                rank,
                waits_for_running_work,
            } => Some(PermitRequest {
                rank,
                id: *id,
                waits_for_running_work,
            }),
            _ => None,
        })
    }

    /// Returns the call that gets the next permit.
    ///
    /// That is the call with the lowest rank, with one exception. If an unreached saved step would come before that
    /// call, a patch goes first, because its branch may reach the step only after the patch is decided.
    fn next_request(&self) -> Option<PermitRequest> {
        let lowest = self.permit_requests().min()?;
        if self.progress.has_unreached_step_before(lowest.rank) {
            return self
                .permit_requests()
                .find(|call| call.rank == Rank::Patch)
                .or(Some(lowest));
        }
        Some(lowest)
    }

    /// Returns the first call in `state` that is neither stalled nor waiting for a nested call.
    fn first_unstalled_leaf(&self, state: &CallState) -> Option<u64> {
        let polled = || self.entries.iter().filter(|(_, entry)| !entry.is_stalled);
        let parents: BTreeSet<u64> = polled().filter_map(|(_, entry)| entry.parent).collect();
        polled()
            .find(|(id, entry)| entry.state == *state && !parents.contains(id))
            .map(|(id, _)| *id)
    }

    /// Returns a call that must finish or stall before the `next` permit, or before the job sleeps if there is none.
    fn blocking_call(&self, next: Option<PermitRequest>) -> Option<u64> {
        let waits_for_running_work = next.is_none_or(|request| request.waits_for_running_work);
        match self.first_unstalled_leaf(&CallState::RunsBookkeeping) {
            None if waits_for_running_work => self.first_unstalled_leaf(&CallState::RunsWork),
            in_bookkeeping => in_bookkeeping,
        }
    }

    fn has_running_work(&self) -> bool {
        self.first_unstalled_leaf(&CallState::RunsWork).is_some()
    }

    /// The steps for whose values calls wait.
    fn awaited_steps(&self) -> impl Iterator<Item = &Name> {
        self.entries.values().filter_map(|entry| match &entry.state {
            CallState::AwaitsValue(step) => Some(step),
            _ => None,
        })
    }

    /// The number of calls that hold a clone of this waker.
    fn count_holders(&self, waker: &Waker) -> usize {
        self.entries
            .values()
            .filter(|entry| entry.waker.holds(waker))
            .count()
    }

    /// Gives a call its permit, by resuming its bookkeeping and waking it. A permit for `Rank::Start` goes to all calls
    /// that want to start, so that their work runs concurrently.
    fn give_permit(&mut self, request: PermitRequest, other_work: OtherWork) {
        let PermitRequest { rank, id, .. } = request;
        self.progress.note_permit(rank, other_work);
        self.unreplayed_values.forget_up_to(rank);

        let starts = CallState::WantsPermit {
            rank: Rank::Start,
            waits_for_running_work: false,
        };
        for (entry_id, entry) in &mut self.entries {
            if *entry_id == id || rank == Rank::Start && entry.state == starts {
                entry.state = CallState::RunsBookkeeping;
                entry.wake();
            }
        }
    }
}

/// The calls of one run.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    calls: Mutex<Calls>,
    has_made_call: AtomicBool,
    /// True if the handler runs in another process, so that its wakers do not show its other work.
    has_hidden_work: AtomicBool,
    /// True while a handler in another process asks that its job not be put to sleep.
    stays_awake: AtomicBool,
}

impl Sequencer {
    /// Registers a new call in the state [`CallState::RunsBookkeeping`].
    pub(crate) fn enter(&self) -> Call<'_> {
        self.has_made_call.store(true, SeqCst);
        let mut calls = self.calls();
        calls.last_id += 1;
        calls.changes += 1;

        let id = calls.last_id;
        let parent = calls.polled_call;
        let waker = Arc::<CallWaker>::default();
        calls.entries.insert(
            id,
            CallEntry {
                state: CallState::RunsBookkeeping,
                parent,
                waker: Arc::clone(&waker),
                is_stalled: false,
                has_begun: false,
            },
        );
        Call {
            sequencer: self,
            id,
            waker,
        }
    }

    /// Takes the steps that earlier runs have saved, which this run is expected to reach.
    pub(crate) fn expect_saved_steps(&self, steps: &[Step]) {
        let mut calls = self.calls();
        calls.unreplayed_values = UnreplayedValues::of(steps);
        calls.progress.expect_saved_steps(steps);
    }

    /// Notes that the handler has asked for a step.
    pub(crate) fn note_reached(&self, name: &str) {
        self.calls().progress.note_reached(name);
    }

    /// Notes that the handler gets the value of a step with these orders.
    pub(crate) fn note_returned_value(&self, begin_order: Option<i64>, value_order: i64) {
        let mut calls = self.calls();
        calls.progress.note_returned_value(value_order);

        // If the handler has skipped saved results on its way to this step, their branches have presumably lost a
        // `select!`. That does not hold while a new step wants its permit: changed code may have replaced them with it.
        let has_new_step = calls.permit_requests().any(|call| call.rank == Rank::NewStep);
        if let Some(begin_order) = begin_order
            && !has_new_step
        {
            calls.progress.presume_skipped_results_lost(begin_order);
        }
    }

    /// Reads or changes the progress of the replay.
    pub(crate) fn with_progress<T>(&self, access: impl FnOnce(&mut ReplayProgress) -> T) -> T {
        access(&mut self.calls().progress)
    }

    /// Returns `true` if the caller is part of a step's work.
    pub(crate) fn is_inside_call(&self) -> bool {
        self.calls().polled_call.is_some()
    }

    /// Sets whether the handler may have other work that its wakers do not show.
    pub(crate) fn expect_hidden_work(&self, is_possible: bool) {
        self.has_hidden_work.store(is_possible, SeqCst);
    }

    /// Sets whether the job must not be put to sleep, at the request of a handler in another process.
    pub(crate) fn keep_awake(&self, stays_awake: bool) {
        self.stays_awake.store(stays_awake, SeqCst);
    }

    /// Returns the waker of the handler's task. Unlike the clones of the handler's own waker, its clones do not count
    /// as other work.
    pub(crate) fn task_waker(&self) -> Option<Waker> {
        self.calls().task_waker.clone()
    }

    /// Classifies the handler's other work. `is_seen` is true if a future that is not a call holds its waker.
    fn other_work(&self, is_seen: bool) -> OtherWork {
        let may_make_call = self.has_hidden_work.load(SeqCst);
        if is_seen {
            OtherWork::Seen
        } else if self.stays_awake.load(SeqCst) {
            OtherWork::Reported { may_make_call }
        } else if may_make_call {
            OtherWork::Possible
        } else {
            OtherWork::None
        }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
