//! Finds the hooks that match an event. It also observes each commit, so that the follower can skip the parts of the change
//! log in which no hook matches.

use std::{collections::BTreeMap, sync::Arc};

use esker_events_api::{
    Change, EventStore, Observing,
    search::{Candidate, Matcher},
};
use esker_live::FilterIndex;
use esker_nostr::Event;
use parking_lot::Mutex;

use super::Hook;

/// The matching events with their offsets, by the index of their hook.
pub(super) type Matches = BTreeMap<usize, Vec<(i64, Arc<Event>)>>;

/// The hooks' filters, indexed for matching. A hook is known by its index in the list of hooks.
pub(super) struct HookIndex {
    index: FilterIndex<usize>,
    /// Each hook's full condition, including its search.
    conditions: Vec<Matcher>,
    summary: Arc<Mutex<CommitSummary>>,
    _observing: Observing,
}

/// A summary of the observed commits, which arrive in log order.
#[derive(Default)]
struct CommitSummary {
    /// The latest *quiet range*, as `(after, last)`: no hook matches a change with `after < offset <= last`.
    quiet: Option<(i64, i64)>,
    /// True once the store has reported that commits were lost, so that known offsets are no longer reliable.
    has_lost_commits: bool,
}

fn index_of(hooks: &[Arc<Hook>]) -> FilterIndex<usize> {
    let mut index = FilterIndex::new();
    for (number, hook) in hooks.iter().enumerate() {
        index.register(std::slice::from_ref(&hook.filter), number);
    }
    index
}

impl HookIndex {
    /// Indexes the hooks, and starts to observe the store's commits.
    pub(super) fn new(store: &Arc<dyn EventStore>, hooks: &Arc<[Arc<Hook>]>) -> Self {
        let summary = Arc::<Mutex<CommitSummary>>::default();
        let observer = {
            let index = Mutex::new(index_of(hooks));
            let summary = Arc::clone(&summary);
            let hooks = Arc::clone(hooks);
            move |changes: &[Change]| {
                let mut summary = summary.lock();
                let mut index = index.lock();

                // A store reports lost commits with an empty list.
                summary.has_lost_commits |= changes.is_empty();
                for change in changes {
                    // An ephemeral event has no offset, because it is not in the log.
                    let Some(offset) = change.offset() else { continue };
                    let mut may_match = false;
                    if let Change::Accepted(accepted) = change {
                        let event = &*accepted.event;
                        index.for_each_candidate(event, |number| {
                            may_match |= hooks[number].filter.matches(event);
                        });
                    }

                    // A possible match begins a new quiet range. Any other change extends the present one.
                    let quiet = summary.quiet.filter(|_| !may_match);
                    summary.quiet = Some((quiet.map_or(offset, |(after, _)| after), offset));
                }
            }
        };

        // `true` lets the matcher evaluate a filter's `search`.
        let condition = |hook: &Arc<Hook>| Matcher::new([hook.filter.clone()].into(), true);
        Self {
            index: index_of(hooks),
            conditions: hooks.iter().map(condition).collect(),
            summary,
            _observing: Observing::new(store, observer),
        }
    }

    pub(super) fn has_lost_commits(&self) -> bool {
        self.summary.lock().has_lost_commits
    }

    /// Returns the offset to which a reader at `offset` may jump, because no hook matches a change on the way. Returns
    /// `None` if the reader must read the log.
    pub(super) fn skip(&self, offset: i64) -> Option<i64> {
        let (after, last) = self.summary.lock().quiet?;
        (after..last).contains(&offset).then_some(last)
    }

    /// Returns the newly stored events among the changes that each hook matches.
    pub(super) fn find(&mut self, changes: &[Change]) -> Matches {
        let mut matches = Matches::new();
        for change in changes {
            let Change::Accepted(accepted) = change else {
                continue;
            };
            let event = &accepted.event;
            let candidate = Candidate::new(event);
            self.index.for_each_candidate(&**event, |number| {
                if self.conditions[number].matches(&candidate) {
                    let found = accepted.offset.map(|offset| (offset, Arc::clone(event)));
                    matches.entry(number).or_default().extend(found);
                }
            });
        }
        matches
    }
}
