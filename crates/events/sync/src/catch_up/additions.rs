//! Fetches the existing events for an addition: a filter that a client adds while its catch-up is busy (SYNC-12).
//!
//! An addition waits behind the other tasks, so that it interrupts none. Only its first page goes ahead,
//! in turns with the current task, because the user is probably looking at it.

use std::mem;

use super::{CatchUp, Purpose, Task};
use crate::{Failure, Synchronisation};

/// The most events of the first page. It is small, because a page also downloads events that the store already has.
const FIRST_PAGE: u64 = 500;

impl CatchUp {
    /// Adds a task behind all others.
    pub(crate) fn enqueue(&mut self, mut task: Task) {
        // The first page goes ahead only if the task downloads events, and its filter fits into one request.
        task.is_new_addition = task.direction.downloads()
            && task.purpose == Purpose::Events
            && !task.is_empty()
            && self.limits.split_if_too_long(&task.filter).is_none();
        self.tasks.insert(0, task);
    }

    /// Returns the index of the addition whose first page should be read next, or `None` if the current task is
    /// next. The two alternate, so this records its choice.
    pub(super) fn addition_to_serve(&mut self) -> Option<usize> {
        let (current, waiting) = self.tasks.split_last_mut()?;
        current.is_new_addition = false;

        // No addition goes ahead while the current task is failing, because its page would count as progress and reset
        // the back-off.
        let may_go_ahead = !self.has_served_addition && !self.retries.is_failing();
        let index = waiting
            .iter()
            .rposition(|task| may_go_ahead && task.is_new_addition);
        self.has_served_addition = index.is_some();
        index
    }
}

impl Synchronisation<'_> {
    /// Reads the first page of a waiting task, and puts the rest in its place. After a failure, the whole task
    /// waits until it is the current one, whose code handles refusals and retries.
    pub(super) async fn read_first_page(&mut self, index: usize) -> Result<(), Failure> {
        let catch_up = &mut self.state.catch_up;
        catch_up.tasks[index].is_new_addition = false;
        let task = Task {
            page_size: Some(FIRST_PAGE.min(catch_up.limits.page_size)),
            ..catch_up.tasks[index].clone()
        };

        // `read_page` works on the current task, so the addition takes that place for one step. The current task's
        // progress (`work`) is put aside, and so are the events that are already queued for fetching (`found`). The
        // page must not skip those events, because the current task may be cancelled before it fetches them.
        let work = mem::take(&mut catch_up.work);
        let found = mem::take(&mut catch_up.found);
        catch_up.tasks.push(task.clone());
        // This records a possible gap if the relay may hide the events from a client that cannot authenticate.
        self.check_for_missing_key(&task);
        let read = self.read_page(&task).await;

        let catch_up = &mut self.state.catch_up;
        catch_up.tasks.pop();
        catch_up.found = found;
        // `successors` has the tasks for the events beyond the page. It is `None` if the page must be read again.
        if let Some(rest) = mem::replace(&mut catch_up.work, work).successors {
            let finished = catch_up.tasks.remove(index);
            catch_up.tasks.splice(index..index, rest);
            catch_up.support_test.note_finished(finished);
        }

        match read {
            Err(Failure::Refused(_)) => Ok(()),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Filter;

    use super::{CatchUp, Purpose, Task};
    use crate::Direction;

    fn download() -> Task {
        Task::new(Filter::default(), Direction::Down)
    }

    /// A catch-up with a current task, behind which these additions wait.
    fn busy_with(additions: impl IntoIterator<Item = Task>) -> CatchUp {
        let mut catch_up = CatchUp::default();
        catch_up.enqueue(download());
        for addition in additions {
            catch_up.enqueue(addition);
        }
        catch_up
    }

    #[test]
    fn sync_12_only_a_download_of_events_has_a_first_page() {
        for (task, expected) in [
            (download(), Some(0)),
            (Task::new(Filter::default(), Direction::Both), Some(0)),
            (Task::new(Filter::default(), Direction::Up), None),
            (download().with_purpose(Purpose::Deletions), None),
            (download().with(Filter::default().limit(0)), None),
        ] {
            assert_eq!(
                busy_with([task.clone()]).addition_to_serve(),
                expected,
                "{task:?}"
            );
        }
    }

    #[test]
    fn sync_12_first_pages_alternate_with_the_current_task() {
        let mut catch_up = busy_with([download(), download()]);
        for expected in [Some(1), None, Some(0), None, None] {
            assert_eq!(catch_up.addition_to_serve(), expected);
            if let Some(index) = expected {
                catch_up.tasks[index].is_new_addition = false;
            }
        }
    }

    #[test]
    fn sync_12_no_first_page_goes_ahead_of_a_failing_task() {
        let mut catch_up = busy_with([download()]);
        catch_up.retries.attempts.pause();
        assert_eq!(catch_up.addition_to_serve(), None);

        catch_up.retries.attempts.reset();
        assert_eq!(catch_up.addition_to_serve(), Some(0));
    }

    #[test]
    fn sync_12_an_addition_that_has_begun_has_no_first_page_when_it_waits_again() {
        let mut catch_up = busy_with([]);
        assert_eq!(catch_up.addition_to_serve(), None);

        catch_up.tasks.push(download());
        assert_eq!(catch_up.addition_to_serve(), None);
    }
}
