//! Finds the events that only the local store or only a remote relay has, by reconciliation (NIP-77).
//!
//! For a task, both sides exchange fingerprints of their sets of matching events, until the ids that only one side has
//! are known. `begin_comparison` starts that exchange, and each call of `compare` does one round trip.
//!
//! A relay may silently cap its set to the newest events. So a comparison first finds the set's oldest event, and
//! leaves the time before it to a new task. For example, if the task covers the seconds 0 to 100 and the oldest event
//! is from 60, then 60 to 100 is compared, and a task for 0 to 60 follows.

use std::{collections::HashSet, time::Duration};

use esker_events_api::Reconcile;
use esker_nostr::{
    Canonical, EventFields as _, Filter, hex,
    negentropy::{self, Oldest, Role, Set, Step},
};
use tokio::time::timeout;

use super::{
    CatchUp, Purpose, RelayAccess, Task,
    local_set::{LocalSet, protocol_failure},
    relay_limits::Support,
    result_caps::ListingMethod,
};
use crate::{
    Direction, Failure, Synchronisation,
    refusal::{RefusalCause, RelayRefusal},
    relay_message::RelayMessage,
    state::State,
};

/// The most consecutive answers that may reveal no difference. The first few only locate the differences.
const MAX_FRUITLESS_ROUNDS: u32 = 100;
/// The time that a relay has for its first answer. Some ignore messages that they do not know.
pub(super) const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The most of the relay's oldest ids that are looked up to learn the time at which its set begins.
const OLDEST_IDS_TO_LOOK_UP: usize = 10;

/// A reconciliation that is under way.
pub(super) struct Comparison {
    /// The id of the subscription.
    id: String,
    local: LocalSet,
    /// The next message for the relay.
    message: Vec<u8>,
    /// The consecutive answers that have revealed no new difference.
    fruitless_rounds: u32,
    /// The tasks for the time that is not compared. They replace the current task when the comparison ends.
    successors: Vec<Task>,
}

/// Whether the relay knows a reconciliation yet, which decides how its next message is sent.
#[derive(Clone, Copy)]
pub(super) enum Stage<'f> {
    /// The message goes into a `NEG-OPEN` with this filter.
    Unopened(&'f Filter),
    /// The message goes into a `NEG-MSG`.
    Open,
}

impl CatchUp {
    /// Returns `true` if a task is done by reconciliation. With a limit or a search, the two sides would
    /// choose different events.
    pub(super) fn reconciles(&self, task: &Task) -> bool {
        self.limits.reconciliation != Support::Unsupported
            && !self.support_test.is_overdue()
            && !task.by_pages
            && task.purpose == Purpose::Events
            && task.filter.limit.is_none()
            && task.filter.search.is_none()
    }
}

impl State {
    /// Drops the reconciliation that is under way, and queues its `NEG-CLOSE`.
    pub(super) fn end_comparison(&mut self) {
        if let Some(comparison) = self.catch_up.work.comparison.take() {
            self.peer.close_later("NEG-CLOSE", &comparison.id);
        }
    }
}

impl Synchronisation<'_> {
    /// Learns how far back the relay's set for a task goes, and begins to compare that part.
    pub(super) async fn begin_comparison(&mut self, task: &Task) -> Result<(), Failure> {
        let id = self.state.peer.new_id();
        let begun = self.begin_comparison_as(&id, task).await;
        // Close the subscription if no comparison uses it, but only at a relay that is known to understand `NEG-CLOSE`.
        if self.state.catch_up.work.comparison.is_none()
            && self.state.catch_up.limits.reconciliation == Support::Supported
        {
            self.state.peer.close_later("NEG-CLOSE", &id);
        }
        begun
    }

    /// Opens a reconciliation, and finds the oldest events in the relay's set.
    pub(super) async fn open_at_oldest(&mut self, id: &str, filter: &Filter) -> Result<Oldest, Failure> {
        let mut oldest = Oldest::default();
        let mut stage = Stage::Unopened(filter);
        while let Some(message) = oldest.message() {
            let answer = self.exchange_messages(id, stage, &message).await?;
            stage = Stage::Open;
            oldest.take(&answer).map_err(|error| protocol_failure(&error))?;
        }
        Ok(oldest)
    }

    /// Does the work of `begin_comparison` under the subscription `id`. It starts a [`Comparison`], or sets the
    /// task's successors at once if there is nothing to compare.
    async fn begin_comparison_as(&mut self, id: &str, task: &Task) -> Result<(), Failure> {
        let oldest = self.open_at_oldest(id, &task.filter).await?;
        // The largest set so far shows that the relay's cap is at least that high.
        self.state
            .catch_up
            .limits
            .note_size(ListingMethod::Reconciliation, oldest.at_least());
        // The relay has no match, so it lacks all stored ones.
        if oldest.ids().is_empty() {
            self.state.plan_uploads(task, task.filter.clone(), HashSet::new());
            self.state.catch_up.work.successors = Some(Vec::new());
            return Ok(());
        }

        // The relay may have capped its set, so only the time back to its oldest event is compared.
        let mut range = task.filter.clone();
        let mut successors = Vec::new();
        if let Some(time) = self.time_of_oldest(task, &oldest).await? {
            range.since = Some(time);
            successors = self.tasks_before(task, time, &oldest).await?;
        }

        let step = self.reconcile_step(task, None);
        let local = self.local_set(task, &range).await?;
        match local.answer(&*self.store, step).await?.message {
            Some(message) => {
                self.state.catch_up.work.comparison = Some(Comparison {
                    id: id.to_owned(),
                    local,
                    message,
                    fruitless_rounds: 0,
                    successors,
                });
            }
            None => self.state.catch_up.work.successors = Some(successors),
        }
        Ok(())
    }

    /// Returns the tasks for the events that a cap may have kept out of the relay's set, which begins at `time`.
    async fn tasks_before(&mut self, task: &Task, time: i64, oldest: &Oldest) -> Result<Vec<Task>, Failure> {
        if task.filter.until != Some(time) {
            // The next task repeats that second, in case the cap fell inside it.
            return Ok(vec![task.with(task.filter.clone().until(time))]);
        }

        // The whole set lies in the task's last second, so repeating that second would make no progress. The next task
        // ends before it. If the cap may have cut that second short, it is also read by pages.
        let mut tasks = vec![task.with(task.filter.clone().until(time - 1))];
        let second = task.filter.clone().since(time);
        if task.direction.downloads()
            && !self
                .has_whole_second(&second, oldest.size(), ListingMethod::Reconciliation)
                .await?
        {
            tasks.push(Task {
                by_pages: true,
                ..Task::new(second, Direction::Down)
            });
        }
        Ok(tasks)
    }

    /// The stored events that a reconciliation shows to the relay, without the kinds that are excluded.
    ///
    /// A client that only downloads shows none, because they may be private (SYNC-10). The relay then lists all its
    /// ids, and the missing events are fetched.
    pub(super) async fn local_set(&self, task: &Task, range: &Filter) -> Result<LocalSet, Failure> {
        if self.mode.is_client() && !task.direction.uploads() {
            return Ok(LocalSet::Set(Set::of_items(Vec::new())));
        }
        LocalSet::read(&*self.store, range, &self.options.excluded_kinds(&task.filter)).await
    }

    /// The time of the oldest event in the relay's set, if it can be known.
    pub(super) async fn time_of_oldest(
        &mut self,
        task: &Task,
        oldest: &Oldest,
    ) -> Result<Option<i64>, Failure> {
        // A reconciliation reveals ids, but not their times. The store may have the oldest event already.
        let ids = &oldest.ids()[..oldest.ids().len().min(OLDEST_IDS_TO_LOOK_UP)];
        let stored = self
            .store
            .query([Filter::default().ids(ids.iter().copied().take(1))].into())
            .await?;
        let mut time = stored.first().map(|json| Canonical::new(json).created_at());

        // Otherwise fetch that event from the relay. The relay may list events that it does not send, so the other ids
        // are tried if the first fails.
        let (first, others) = ids.split_at(1);
        for ids in [first, others] {
            if time.is_none() {
                time = self.times_at_relay(task, ids).await?.into_values().min();
            }
        }

        // If no event was found, use `oldest.before()`, an upper bound for the times of those ids. A time outside the
        // task's range cannot be right, and is ignored.
        let is_in_range = |time: &i64| {
            task.filter.since <= Some(*time) && task.filter.until.is_none_or(|until| *time <= until)
        };
        Ok(time.or(oldest.before()).filter(is_in_range))
    }

    /// The parameters for answering a message of the relay, or for the first message if it is `None`.
    /// `LocalSet::answer` fills in the range of time.
    pub(super) fn reconcile_step(&self, task: &Task, message: Option<Vec<u8>>) -> Reconcile {
        Reconcile {
            since: None,
            until: None,
            role: Role::Initiator,
            message,
            without: self.options.excluded_kinds(&task.filter),
            max: self.state.catch_up.limits.message_bytes,
        }
    }

    /// Does one round trip of the reconciliation, and queues the differences that it reveals.
    pub(super) async fn compare(&mut self, task: &Task) -> Result<(), Failure> {
        let Some(comparison) = &self.state.catch_up.work.comparison else {
            return Ok(());
        };
        let id = comparison.id.clone();
        let message = comparison.message.clone();
        let message = self.exchange_messages(&id, Stage::Open, &message).await?;

        let step = self.reconcile_step(task, Some(message));
        let Some(comparison) = &mut self.state.catch_up.work.comparison else {
            return Ok(());
        };
        let answer = comparison.local.answer(&*self.store, step).await?;

        // A faulty relay could otherwise keep the reconciliation going forever.
        let is_new = |id| !self.state.catch_up.found.has(id);
        let is_fruitful = answer.need.iter().chain(&answer.have).copied().any(is_new);
        comparison.fruitless_rounds = if is_fruitful {
            0
        } else {
            comparison.fruitless_rounds + 1
        };
        if comparison.fruitless_rounds > MAX_FRUITLESS_ROUNDS {
            return Err(Failure::Refused(RelayRefusal::own(
                RefusalCause::Permanent,
                format!("its last {MAX_FRUITLESS_ROUNDS} answers yielded no events"),
            )));
        }

        match answer.message {
            Some(message) => comparison.message = message,
            None => {
                self.state.catch_up.work.successors = Some(std::mem::take(&mut comparison.successors));
                self.state.end_comparison();
            }
        }

        if task.direction.uploads() {
            self.queue_missing(Direction::Up, answer.have)?;
        }
        if task.direction.downloads() {
            self.queue_downloads(answer.need).await?;
        }
        Ok(())
    }

    /// The size of the relay's set for a filter, counted until it is above `most`.
    pub(super) async fn size_of_set(&mut self, filter: &Filter, most: usize) -> Result<usize, Failure> {
        let id = self.state.peer.new_id();
        // Against an empty set, the relay lists all its ids.
        let empty = Set::of_items(Vec::new());
        let mut step = empty.begin(negentropy::MESSAGE_MIN);
        let mut stage = Stage::Unopened(filter);
        let mut size = 0;

        let counted = async {
            for _ in 0..MAX_FRUITLESS_ROUNDS {
                let Step::Done(answer) = &step else { break };
                size += answer.need.len();
                let Some(message) = answer.message.as_ref().filter(|_| size <= most) else {
                    break;
                };
                let message = self.exchange_messages(&id, stage, message).await?;
                stage = Stage::Open;
                step = empty
                    .answer(Role::Initiator, &message, negentropy::MESSAGE_MIN)
                    .map_err(|error| protocol_failure(&error))?;
            }
            Ok(size)
        };
        let counted = counted.await;

        self.state.peer.close_later("NEG-CLOSE", &id);
        counted
    }

    /// Sends a message of a reconciliation, and returns the relay's answer.
    pub(super) async fn exchange_messages(
        &mut self,
        id: &str,
        stage: Stage<'_>,
        message: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let message = hex::encode(message);
        let message = match stage {
            Stage::Unopened(filter) => format!(r#"["NEG-OPEN","{id}",{filter},"{message}"]"#),
            Stage::Open => format!(r#"["NEG-MSG","{id}","{message}"]"#),
        };
        self.state.peer.send(vec![message]).await?;

        // Until the relay has answered any reconciliation, silence counts as a refusal.
        let is_first = self.state.catch_up.limits.reconciliation == Support::Unknown;
        let refusal_timeout = is_first.then_some(FIRST_ANSWER_TIMEOUT);
        let belongs = |answer: &RelayMessage| {
            answer.request() == Some(id)
                && matches!(answer, RelayMessage::NegMsg(..) | RelayMessage::Closed(..))
        };
        let overdue_after = self.state.catch_up.overdue_after(&self.mode);
        let Ok(answer) = timeout(
            overdue_after,
            self.state.peer.await_answer(refusal_timeout, belongs),
        )
        .await
        else {
            self.state.leave_unanswered(id);
            return Err(Failure::Overdue);
        };
        let RelayMessage::NegMsg(_, message) = answer? else {
            unreachable!("no other answer belongs to a reconciliation")
        };
        // The answer proves that the relay reconciles, and that it has served at least one request.
        self.state.catch_up.limits.reconciliation = Support::Supported;
        self.state.catch_up.pass.access = RelayAccess::Served;

        let message = hex::decode_all(&message.to_ascii_lowercase());
        message.ok_or_else(|| {
            Failure::Refused(RelayRefusal::own(
                RefusalCause::Permanent,
                "it sent a message that is not hexadecimal",
            ))
        })
    }
}
