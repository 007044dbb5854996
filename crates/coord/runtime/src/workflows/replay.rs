//! One run's cache of its job's saved steps (CP-08).
//!
//! A *step* is a named value that is stored with a job. A *run* is one execution of the job's handler, which always
//! starts from the top. Each step that an earlier run saved returns its stored value instead of running again: this is
//! *replay*. Steps are matched by name, and `sequencer.rs` delivers their values in the recorded order.
//!
//! - A *call* is the handler's request for one step, and the value that it gets is an *answer*.
//! - An *order* is a number from a counter of the job, which grows with each step begun and each answer returned.
//! - A *note* is a step in which Esker records a fact about another step.
//! - `spawn_in` is the call that enqueues child jobs within the handler's own transaction. That transaction may be
//!   rolled back and retried, so this call alone may use a name twice.
//!
//! Invariants:
//! - The first read fills the cache. A later read replaces only the step that was asked for.
//! - The cache is not trusted for a step with an *unconfirmed* write, whose outcome the run does not know. Once the run
//!   is shared with another program (`is_shared`), it is not trusted for a missing step either.
//! - A name is reserved by one call at a time, so no step gets the value of another.
//! - Each new order is higher than all that were loaded or handed out before.

mod call_waker;
pub(crate) mod catch_up;
pub(crate) mod probes;
pub(crate) mod rank;
pub(crate) mod sequencer;
pub(crate) mod unreached;

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use super::{held_locks::HeldLocks, run_state::RunState};
use crate::{AttemptNote, Name, Step, numbered_name, worker::error::JobError};

/// The saved steps as one run knows them, and the step names that its calls have used.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Replay {
    /// The saved steps by name, or `None` until they are read.
    steps: Option<BTreeMap<String, Step>>,
    /// The names under which something may have been written that `steps` lacks.
    unconfirmed: BTreeSet<Name>,
    /// True once the handler has asked for the token that authorises this run's writes. It may pass that token to
    /// another program, which can then save any step in SQL without this cache knowing.
    pub(crate) is_shared: bool,
    /// True if the run may have saved a step or spawned children. That can reset the job's count of attempts (CP-11).
    pub(crate) has_progressed: bool,
    /// True once the store has refused the run's claim. No step begins after that (CP-01).
    pub(crate) has_lost_claim: bool,
    /// True if a request to the store was repeated after an error. The first try may have committed, so a save that
    /// finds its step already stored may have stored it itself.
    pub(crate) has_retried: bool,
    /// True if the run has warned that the handler's code does not match the saved steps (CP-17).
    pub(super) has_warned: bool,
    /// True once the run has asked the store to count attempts for each step (CP-11).
    pub(super) counts_per_step: bool,
    pub(super) run: RunState,
    pub(crate) locks: HeldLocks,
    /// The highest order that was loaded or handed out.
    last_order: i64,
    /// The answered steps whose calls the handler has dropped, as the losers of a `select!`. Each stays here until a
    /// note is saved that excuses later replays from asking for it (CP-17).
    losers: BTreeSet<Name>,
    /// The names that calls of this run have reserved.
    used: BTreeMap<Name, ReservedBy>,
    /// For each series `name`, `name#2`, …, a number up to which all names are reserved. Without it, each search for a
    /// free name would start at 1.
    reserved_up_to: BTreeMap<String, u64>,
    /// The notes that may be saved at the end of the run, by the stored name of the step that each is about (CP-16).
    ///
    /// After a crash, a job is run alone, so that another crash can be blamed on its running step. Such a run saves a
    /// note when a step's work begins. The closing note tells later runs whether that work has crashed too.
    pub(super) closing_notes: BTreeMap<String, AttemptNote>,
}

/// The call that has reserved a name.
#[derive(PartialEq)]
enum ReservedBy {
    /// Any call but `spawn_in`.
    Step,
    /// `spawn_in`, whose transaction may have been rolled back since.
    Spawned,
    /// `spawn_in`, which has found that its step exists. The number is the hash of the children that the call was
    /// given. A retry has the same hash, unlike a different call that reuses the name.
    Replayed(u64),
}

impl Replay {
    pub(super) fn is_loaded(&self) -> bool {
        self.steps.is_some()
    }

    /// Caches the steps that were read: all of them after the first read, and later only the one with this name.
    pub(super) fn load(&mut self, steps: Vec<Step>, name: &Name) {
        let orders = steps
            .iter()
            .filter_map(|step| step.begin_order.max(step.answer_order));
        self.last_order = orders.fold(self.last_order, i64::max);

        let is_first = !self.is_loaded();
        let wanted = steps
            .into_iter()
            .filter(|step| is_first || step.name == name.as_str());
        self.steps
            .get_or_insert_default()
            .extend(wanted.map(|step| (step.name.clone(), step)));
    }

    pub(super) fn get(&self, name: &Name) -> Option<Step> {
        self.steps.as_ref()?.get(name.as_str()).cloned()
    }

    /// Notes a step as it is stored now.
    pub(super) fn remember(&mut self, name: &Name, step: Step) {
        self.unconfirmed.remove(name);
        self.steps.get_or_insert_default().insert(name.to_string(), step);
    }

    /// Notes a write whose result is not known yet.
    pub(super) fn mark_unconfirmed(&mut self, name: &Name) {
        self.unconfirmed.insert(name.clone());
    }

    /// The names of the steps whose writes are unconfirmed.
    pub(super) fn unconfirmed_names(&self) -> Vec<Name> {
        self.unconfirmed.iter().cloned().collect()
    }

    /// Returns `true` if the store may have a newer state of this step than the cache.
    pub(super) fn may_be_stale(&self, name: &Name) -> bool {
        let is_missing = || {
            self.steps
                .as_ref()
                .is_none_or(|steps| !steps.contains_key(name.as_str()))
        };
        self.unconfirmed.contains(name) || self.is_shared && is_missing()
    }

    /// Returns the order for the next step that the handler begins, or the next answer that it gets.
    pub(super) fn next_order(&mut self) -> i64 {
        self.last_order += 1;
        self.last_order
    }

    /// The highest order that was loaded or handed out.
    pub(super) fn last_order(&self) -> i64 {
        self.last_order
    }

    /// Removes one step from `losers`, and returns it. The caller saves its note.
    pub(super) fn take_loser(&mut self) -> Option<Step> {
        let name = self.losers.pop_first()?;
        self.get(&name)
    }

    /// Returns `true` if the handler has begun no step since the answer with this order. An unconfirmed write may be
    /// such a step, and so makes this `false`.
    pub(super) fn ends_with(&self, order: i64) -> bool {
        let mut steps = self.steps.iter().flat_map(BTreeMap::values);
        self.unconfirmed.is_empty() && steps.all(|step| step.begin_order <= Some(order))
    }

    /// Returns the names of the unanswered timeouts of the calls with this name. A call with a time limit, such as
    /// `join_within`, stores that limit as a step of its own.
    pub(super) fn open_timeouts(&self, name: &Name) -> Vec<Name> {
        let steps = self.steps.iter().flat_map(BTreeMap::values);
        let open = steps.filter(|step| step.is_timeout_of(name.as_str()) && step.answer_order.is_none());
        open.map(|step| Name::trusted(step.name.as_str())).collect()
    }

    /// Reserves a name, because a second step with it would silently get the result of the first.
    pub(super) fn reserve(&mut self, name: &Name) -> Result<(), JobError> {
        if self.used.contains_key(name) {
            return Err(clash(name));
        }

        self.used.insert(name.clone(), ReservedBy::Step);
        // The handler asks for the step again, so the step has not lost after all.
        self.losers.remove(name);
        Ok(())
    }

    /// Reserves the first of the [numbered](numbered_name) names `name`, `name#2`, … that is free.
    pub(super) fn reserve_next(&mut self, name: &str) -> Name {
        let number = self.reserved_up_to.entry(name.to_owned()).or_default();
        loop {
            *number += 1;
            let candidate = Name::trusted(numbered_name(name, *number));
            if let Entry::Vacant(free) = self.used.entry(candidate.clone()) {
                free.insert(ReservedBy::Step);
                return candidate;
            }
        }
    }

    /// Reserves a name for `spawn_in`, which repeats it when its transaction is retried. `replayed` is the
    /// hash of its children, if the step was there already.
    pub(super) fn reserve_for_children(
        &mut self,
        name: &Name,
        replayed: Option<u64>,
    ) -> Result<(), JobError> {
        let reserved_by = replayed.map_or(ReservedBy::Spawned, ReservedBy::Replayed);
        if self.used.get(name).is_some_and(|earlier| *earlier != reserved_by) {
            return Err(clash(name));
        }

        self.used.insert(name.clone(), reserved_by);
        Ok(())
    }

    /// Ends the reservation of a call that has failed or was dropped, so that the next call can get the same name. If
    /// the step has a saved answer, it becomes a loser.
    pub(super) fn free(&mut self, name: &Name) {
        self.used.remove(name);
        if self.get(name).is_some_and(|step| step.answer_order.is_some()) {
            self.losers.insert(name.clone());
        }

        // The next search for a free numbered name must begin at or before this name. Freeing `m` restarts the series
        // `m`, and freeing `m#3` lowers its count to at most 2.
        self.reserved_up_to.remove(name.as_str());
        if let Some((base, number)) = name.as_str().rsplit_once('#')
            && let Ok(number) = number.parse::<u64>()
            && let Some(reserved) = self.reserved_up_to.get_mut(base)
        {
            *reserved = number.saturating_sub(1).min(*reserved);
        }
    }
}

/// Returns the error for a name that two calls of one run use.
fn clash(name: &Name) -> JobError {
    JobError::fail(format!(
        "two steps have the name {:?}; in a loop, number them",
        name.as_str()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cp_09_the_next_name_is_found_without_passing_the_earlier_ones() {
        let mut replay = Replay::default();
        replay.reserve(&Name::trusted("m#3")).unwrap();
        let names = [(); 3].map(|()| replay.reserve_next("m"));
        assert_eq!(names.each_ref().map(Name::as_str), ["m", "m#2", "m#4"]);

        for name in &names {
            replay.free(name);
            assert_eq!(replay.reserve_next("m"), *name);
        }

        // A search from the start would now find `m`.
        replay.used.clear();
        assert_eq!(replay.reserve_next("m").as_str(), "m#5");
    }
}
