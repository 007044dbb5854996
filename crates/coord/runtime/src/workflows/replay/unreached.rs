//! The saved steps that a replay has not reached yet, from which a run detects that its code has changed (CP-17).
//!
//! If the handler wants a new step while a step that it should have reached is still unreached, that step is *missed*,
//! and the code has changed. A *result* is a step whose value the handler has had, or that has spawned child jobs. A
//! patch that applies is *unknown* until this run asks about it, because the running code may lack it.
//!
//! Unchanged code reaches every result before it runs anything new, with two exceptions, both of which notes prove:
//!
//! - The handler has dropped the step's branch, because that branch has lost a race such as a `select!`.
//! - The step was a reaction to an error, and a redrive has undone that error.
//!
//! A skipped result without such a note is at most *presumed* lost, which a strict workflow never accepts.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    ops::Range,
};

use crate::{AttemptNote, RESULT_STEP, Step, decode_patch, patch_note, replay_warning};

/// A set of these sorts the steps by their orders.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StepPosition {
    order: i64,
    name: String,
}

/// The unreached steps, sorted into sets by how certainly unchanged code reaches them.
///
/// A step is in at most one of `results`, `presumed_lost`, `open` and `optional`. It may be in `awaited` as well.
#[derive(Debug, Default)]
pub(crate) struct Unreached {
    /// The order of each unreached step, by its stored name.
    orders: HashMap<String, i64>,
    /// The results, which unchanged code must reach. A spawn has its `begin_order`, and any other result its
    /// `answer_order`.
    results: BTreeSet<StepPosition>,
    /// Results that the handler has skipped, at a time when a race may have dropped their branches.
    presumed_lost: BTreeSet<StepPosition>,
    /// Waits without a value, and patches that apply. They must be reached only until the handler gets a later
    /// value, which may have won a race against them.
    open: BTreeSet<StepPosition>,
    /// Steps that show how far the job had come, but that unchanged code may skip.
    optional: BTreeSet<StepPosition>,
    /// The names of the unknown patches, by their orders.
    unknown_patches: BTreeMap<i64, String>,
    /// The steps that an earlier replay has missed, perhaps only because their branches were slow. This replay delays
    /// the values before such a step, to give its branch time.
    awaited: BTreeSet<StepPosition>,
    /// True while unchanged code cannot skip a result, so that none is presumed lost.
    ///
    /// It is set at the start of a run whose steps cannot be nested. (A replay skips the steps within a saved step.) It
    /// is cleared when the handler gets a value while it also awaits something other than a step, because that value
    /// may drop a branch on its way to a result.
    pub(crate) needs_all_results: bool,
}

/// The first saved step that a replay should have reached.
pub(crate) struct MissedStep {
    pub(crate) name: String,
    /// A patch that may have led to the step, and that the handler has not asked for.
    pub(crate) unknown_patch: Option<String>,
    /// True if a value may have dropped the step's branch, and the step is not in `awaited`. The job then replays
    /// once more, waiting for that branch, before it reports a change.
    pub(crate) may_be_dropped: bool,
}

impl Unreached {
    /// Sorts the steps of earlier runs into the sets.
    pub(super) fn load(&mut self, steps: &[Step]) {
        let undone = undone_by_redrives(steps);
        let last_order = steps
            .iter()
            .filter_map(|step| step.begin_order.max(step.answer_order))
            .max();
        // A replay need not reach a step that has lost a race, or a patch that the code has retired.
        let excused = steps_with_note(steps, |note| {
            matches!(note, AttemptNote::Lost | AttemptNote::Retired)
        });

        // An `Awaited` note has the job's highest order at the time of the miss. It holds only while the job has saved
        // nothing after that order.
        let awaited = steps_with_note(
            steps,
            |note| matches!(note, AttemptNote::Awaited(until) if Some(until) >= last_order),
        );

        for step in steps
            .iter()
            .filter(|step| is_from_call(step) && !excused.contains(&*step.name))
        {
            // A step without an order was saved by an earlier release of Esker, and is optional. So is a step whose
            // cause a redrive has undone.
            let begun = step.begin_order.unwrap_or(0);
            let is_optional = step.begin_order.is_none() || undone.iter().any(|range| range.contains(&begun));
            let (set, order) = if is_optional {
                (&mut self.optional, begun)
            } else if let Some((patch, true)) = decode_patch(step) {
                self.unknown_patches.insert(begun, patch.to_owned());
                (&mut self.open, begun)
            } else if step.children.is_some() {
                (&mut self.results, begun)
            } else if let Some(value_order) = step.answer_order {
                (&mut self.results, value_order)
            } else if step.deadline.is_some() {
                // A wait that has no value yet.
                (&mut self.open, begun)
            } else {
                // The handler never got the value, so it may come from `save_in` within the work of another step. A
                // replay skips that work.
                (&mut self.optional, begun)
            };

            set.insert(StepPosition {
                order,
                name: step.name.clone(),
            });
            self.orders.insert(step.name.clone(), order);
            if awaited.contains(&*step.name) {
                self.awaited.insert(StepPosition {
                    order,
                    name: step.name.clone(),
                });
            }
        }
    }

    /// Notes that the handler has asked for a step.
    pub(super) fn reach(&mut self, name: &str) {
        let Some((name, order)) = self.orders.remove_entry(name) else {
            return;
        };
        self.unknown_patches.retain(|_, patch| patch_note(patch) != name);

        let position = StepPosition { order, name };
        for set in [
            &mut self.results,
            &mut self.presumed_lost,
            &mut self.open,
            &mut self.optional,
            &mut self.awaited,
        ] {
            set.remove(&position);
        }

        // The handler is past these patches without having asked about them. They do not count as missed, because code
        // from which a finished patch was removed behaves like that.
        for (order, patch) in self.unknown_patches.range(..order) {
            self.open.remove(&StepPosition {
                order: *order,
                name: patch_note(patch),
            });
        }
    }

    /// Notes that the handler gets a value. That may end a race, so earlier open and optional steps need not be
    /// reached.
    pub(super) fn pass(&mut self, value_order: i64) {
        remove_before(&mut self.open, value_order);
        remove_before(&mut self.optional, value_order);
    }

    /// Moves the results before this order to `presumed_lost`, unless `needs_all_results` is set. The caller passes the
    /// beginning of a saved step that the handler has come to.
    pub(super) fn presume_lost_before(&mut self, order: i64) {
        while !self.needs_all_results && self.results.first().is_some_and(|first| first.order < order) {
            self.presumed_lost.extend(self.results.pop_first());
        }
    }

    /// Returns the order of the first step of any kind that the handler may still reach.
    pub(crate) fn first_order(&self) -> Option<i64> {
        let sets = [&self.results, &self.open, &self.optional];
        sets.into_iter().filter_map(|set| Some(set.first()?.order)).min()
    }

    pub(super) fn first_result_order(&self) -> Option<i64> {
        Some(self.results.first()?.order)
    }

    pub(super) fn has_unknown_patch(&self) -> bool {
        !self.unknown_patches.is_empty()
    }

    /// If an awaited step comes after the value with this order, returns the unreached results before that step. The
    /// caller only counts them: the fewer there are, the longer it delays the value.
    pub(super) fn results_before_awaited(&self, value_order: i64) -> Option<impl Iterator> {
        let awaited = self.awaited.iter().find(|step| step.order > value_order)?;
        Some(self.results.range(..awaited))
    }

    /// Returns a step that the handler should have reached, if there is one.
    ///
    /// It is the earliest step of the first set that is not empty, among `presumed_lost`, `results` and `open`.
    /// `presumed_lost` counts only if the workflow is strict, or if the job has an unknown patch.
    pub(super) fn missed_step(&self, is_strict: bool) -> Option<MissedStep> {
        let presumed_lost = (is_strict || self.has_unknown_patch()).then_some(&self.presumed_lost);
        let sets = || presumed_lost.into_iter().chain([&self.results, &self.open]);
        let first = sets().find_map(BTreeSet::first)?;
        let last = sets().filter_map(BTreeSet::last).max()?;

        // The latest unknown patch at or before the last missed step may explain the miss.
        let patch = self.unknown_patches.range(..=last.order).next_back();
        Some(MissedStep {
            name: first.name.clone(),
            unknown_patch: patch.map(|(_, patch)| patch.clone()),
            may_be_dropped: !self.needs_all_results && !self.awaited.contains(first),
        })
    }
}

/// Returns the names of the steps that have a note of the wanted kind.
fn steps_with_note(steps: &[Step], is_wanted: impl Fn(AttemptNote) -> bool) -> HashSet<&str> {
    let notes = steps.iter().filter_map(AttemptNote::decode);
    notes
        .filter(|(note, _)| is_wanted(*note))
        .map(|(_, step)| step)
        .collect()
}

/// Removes the steps whose orders are below `order`.
fn remove_before(set: &mut BTreeSet<StepPosition>, order: i64) {
    while set.first().is_some_and(|first| first.order < order) {
        set.pop_first();
    }
}

/// Returns `true` for a step that the handler has asked for or written. The others are signals that no wait has read,
/// the job's own return value, notes, and saved warnings about changed code.
fn is_from_call(step: &Step) -> bool {
    !step.is_unread_signal()
        && step.name != RESULT_STEP
        && AttemptNote::decode(step).is_none()
        && replay_warning(step).is_none()
}

/// Returns the ranges of orders between each error that ended the job and its redrive. The steps in them may be the
/// handler's reaction to that error, such as a refund, which a successful retry skips.
fn undone_by_redrives(steps: &[Step]) -> Vec<Range<i64>> {
    let order_of = |name: &str| steps.iter().find(|step| step.name == name)?.begin_order;
    let range_of = |step: &Step| {
        // `attempt` is the name of the step that holds the error.
        let (AttemptNote::Redriven, attempt) = AttemptNote::decode(step)? else {
            return None;
        };
        // The range ends at the `Redriven` note, or at the `Fatal` note if that is later. An error can turn out to be
        // fatal only after the redrive that covers it (CP-15).
        let end = step
            .begin_order
            .max(order_of(&AttemptNote::Fatal.name(attempt)))?;
        Some(order_of(attempt)? + 1..end)
    };
    steps.iter().filter_map(range_of).collect()
}
