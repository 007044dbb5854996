//! One run's cache of its job's saved steps (CP-08).
//!
//! Steps are matched by name, and `sequencer.rs` returns their values in the recorded order.
//!
//! Invariants:
//! - The first read fills the cache. A later read replaces only the step that was asked for.
//! - The cache is not trusted for a step with an *unconfirmed* write, whose outcome the run does not know. Once the
//!   handler has the claim's token, it is not trusted for a missing step either.
//! - A name is reserved by one call at a time, so no step gets the value of another. Only `spawn_in` may use a name
//!   twice, because the handler's transaction may be rolled back and retried.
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
    /// The handler may pass the claim's token to another program, which can then save any step in SQL without this
    /// cache knowing.
    pub(crate) is_token_shared: bool,
    /// True if the run may have saved a step or spawned children. That can reset the job's count of attempts (CP-11).
    pub(crate) has_progressed: bool,
    /// True once the store has refused the run's claim. No step begins after that (CP-01).
    pub(crate) has_lost_claim: bool,
    /// The first try of a failed request may have committed, so a save that finds its step stored may have stored it
    /// itself.
    pub(crate) has_repeated_request: bool,
    /// True if the run has warned that the handler's code does not match the saved steps (CP-17).
    pub(super) has_warned: bool,
    /// True once the run has asked the store to count attempts for each step (CP-11).
    pub(super) counts_per_step: bool,
    pub(super) run: RunState,
    pub(crate) locks: HeldLocks,
    /// The highest order that was loaded or handed out.
    last_order: i64,
    /// Each loser stays here until a note is saved that excuses later replays from asking for it (CP-17).
    losers: BTreeSet<Name>,
    reserved_names: BTreeMap<Name, ReservedBy>,
    /// For each series `name`, `name#2`, …, a number up to which all names are reserved. Without it, each search for a
    /// free name would start at 1.
    reserved_up_to: BTreeMap<String, u64>,
    /// The notes that may be saved at the end of an isolated run, by the stored name of the step that each is about
    /// (CP-16).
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
        self.unconfirmed.contains(name) || self.is_token_shared && is_missing()
    }

    /// Returns the order for the next step that the handler begins, or the next value that it gets.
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

    /// Returns `true` if the handler has begun no step since the value with this order. An unconfirmed write may be
    /// such a step, and so makes this `false`.
    pub(super) fn ends_with(&self, order: i64) -> bool {
        let mut steps = self.steps.iter().flat_map(BTreeMap::values);
        self.unconfirmed.is_empty() && steps.all(|step| step.begin_order <= Some(order))
    }

    /// Returns the names of the open timeouts of the calls with this name. A call with a time limit, such as
    /// `join_within`, stores that limit as a step of its own.
    pub(super) fn open_timeouts(&self, name: &Name) -> Vec<Name> {
        let steps = self.steps.iter().flat_map(BTreeMap::values);
        let open = steps.filter(|step| step.is_timeout_of(name.as_str()) && step.answer_order.is_none());
        open.map(|step| Name::trusted(step.name.as_str())).collect()
    }

    /// Reserves a name, because a second step with it would silently get the result of the first.
    pub(super) fn reserve(&mut self, name: &Name) -> Result<(), JobError> {
        if self.reserved_names.contains_key(name) {
            return Err(duplicate_name_error(name));
        }

        self.reserved_names.insert(name.clone(), ReservedBy::Step);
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
            if let Entry::Vacant(free) = self.reserved_names.entry(candidate.clone()) {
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
        if self
            .reserved_names
            .get(name)
            .is_some_and(|earlier| *earlier != reserved_by)
        {
            return Err(duplicate_name_error(name));
        }

        self.reserved_names.insert(name.clone(), reserved_by);
        Ok(())
    }

    /// Ends the reservation of a call that has failed or was dropped, so that the next call can get the same name. If
    /// the handler has had the step's value, it becomes a loser.
    pub(super) fn free(&mut self, name: &Name) {
        self.reserved_names.remove(name);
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
fn duplicate_name_error(name: &Name) -> JobError {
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
        replay.reserved_names.clear();
        assert_eq!(replay.reserve_next("m").as_str(), "m#5");
    }
}
