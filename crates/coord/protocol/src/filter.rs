//! Limits a worker to some of its program's queues (WORK-12).

use esker_coord_runtime::Outbox;
use esker_support::text::printable;

use super::options::QueueSpec;

/// The queues that a worker serves.
pub struct QueueFilter<'a> {
    /// The queues to serve. An empty list selects all.
    pub only: &'a [String],
    /// The queues to leave out.
    pub except: &'a [String],
}

impl QueueFilter<'_> {
    /// Returns the selected queues. An unknown name is an error, because a typo would leave jobs to the wrong workers.
    pub(super) fn select<'s>(&self, declared: &'s [QueueSpec]) -> anyhow::Result<Vec<&'s QueueSpec>> {
        let names: Vec<&str> = declared.iter().map(short_name).collect();
        for name in self.only.iter().chain(self.except) {
            anyhow::ensure!(
                names.contains(&name.as_str()),
                "the program has no queue `{}`; it has `{}`",
                printable(name),
                printable(&names.join("`, `"))
            );
        }

        let is_among = |given: &[String], spec: &QueueSpec| given.iter().any(|name| name == short_name(spec));
        let selected: Vec<_> = declared
            .iter()
            .filter(|spec| self.only.is_empty() || is_among(self.only, spec))
            .filter(|spec| !is_among(self.except, spec))
            .collect();
        anyhow::ensure!(!selected.is_empty(), "--exclude-queue leaves no queue to work on");
        Ok(selected)
    }
}

/// The name of a queue in the app's code. An outbox is stored under a reserved prefix, which this removes.
pub(super) fn short_name(spec: &QueueSpec) -> &str {
    Outbox::of_queue_name(&spec.name).unwrap_or(&spec.name)
}
