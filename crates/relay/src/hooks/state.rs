//! Hooks as a part of the relay's state: their secrets, positions and jobs (RELAY-100).

use std::collections::BTreeSet;

use esker_coord_runtime::{JobPage, JobState, Name, ObjectKind, Phase, engine};
use esker_nostr::{Event, EventFields, EventId};

use super::{
    Hook, chains,
    filters::FilterHistory,
    follower::{self, OwnReplies, Positions},
    restored,
};
use crate::{
    node::{Copier, Item, Node, Part, PartFuture, Transfer, Vanished},
    services::ServiceError,
};

/// The names of a hook's queue and of its secret begin like this.
pub(super) const PREFIX: &str = "hook.";

pub(crate) struct HookState {
    /// The queues of the configured hooks. A hook may feed an application's queue, whose name lacks `PREFIX`.
    queues: Vec<String>,
}

impl HookState {
    pub(crate) fn new(hooks: &[Hook]) -> Self {
        Self {
            queues: hooks.iter().map(Hook::queue_name).collect(),
        }
    }
}

/// Returns `true` for the queues, secrets and blobs in which hooks keep their data.
fn owns(item: Item<'_>) -> bool {
    match item {
        Item::Queue(name) | Item::Secret(name) => name.starts_with(PREFIX),
        Item::Blob(name) => name.starts_with(follower::POSITIONS_BLOB) || name.starts_with(restored::CARRIED),
        Item::Stream(_) | Item::Lock(_) => false,
    }
}

impl Part for HookState {
    fn owns(&self, item: Item<'_>) -> bool {
        owns(item)
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(HookCopier))
    }

    /// Deletes the jobs for the events of vanished authors, because each job contains its event.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> PartFuture<'n> {
        Box::pin(async move {
            // A hook that has left the configuration may have left jobs.
            let Positions(positions) = node.blob(follower::POSITIONS_BLOB).await?.unwrap_or_default();
            let former = positions.keys().map(|name| format!("{PREFIX}{name}"));
            for queue in former.chain(self.queues.iter().cloned()).collect::<BTreeSet<_>>() {
                delete_jobs(node, &queue, vanished).await?;
            }
            Ok(())
        })
    }

    fn restoring<'n>(&'n self, node: &'n Node, ids: &'n [EventId]) -> PartFuture<'n> {
        Box::pin(restored::announce(node, ids))
    }

    fn restoring_finished<'n>(&'n self, node: &'n Node) -> PartFuture<'n> {
        Box::pin(restored::announce_end(node))
    }
}

/// True for an event that a request to vanish has removed.
pub(super) fn has_vanished(event: &Event, vanished: &Vanished) -> bool {
    let until = vanished.get(&event.owner());
    event.kind() != esker_nostr::kind::VANISH && until.is_some_and(|until| event.created_at() <= *until)
}

/// Deletes a queue's jobs for the events of vanished authors. It cancels the live jobs first and then deletes the dead
/// ones, so that it does not miss a job that dies meanwhile.
async fn delete_jobs(node: &Node, name: &str, vanished: &Vanished) -> Result<(), ServiceError> {
    let queue = node.coordination.inspected_queue(name)?;
    // `None` lists the live jobs.
    for phase in [None, Some(Phase::Dead)] {
        let mut page = JobPage::default().phase(phase).limit(1000);
        loop {
            let jobs = queue.jobs(page).await?;
            let Some(last) = jobs.last() else { break };
            page = page.after(last.id);
            for job in jobs {
                if !Event::parse(job.payload.as_bytes()).is_ok_and(|event| has_vanished(&event, vanished)) {
                    continue;
                }
                if job.state == JobState::Dead {
                    engine(&node.coordination)
                        .delete_dead(Name::new(name)?, job.id)
                        .await?;
                } else {
                    queue.cancel(job.id).await?;
                }
            }
        }
    }
    Ok(())
}

struct HookCopier;

impl Copier for HookCopier {
    /// Copies the hooks' data once the events are copied. The positions are read before the jobs. If the source still
    /// runs, an event may then get two jobs, but never none.
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            let Some(Positions(positions)) = transfer.source.blob(follower::POSITIONS_BLOB).await? else {
                return Ok(());
            };

            transfer.copy_secrets(|name| owns(Item::Secret(name))).await?;
            transfer
                .copy_objects(ObjectKind::Queue, |name| owns(Item::Queue(name)))
                .await?;
            restored::copy(transfer).await?;
            FilterHistory::copy(transfer).await?;
            transfer.copy_blob(chains::BLOB).await?;

            // Offsets differ between stores, so the positions are translated. A position that the target already has
            // never moves back.
            let mut moved: Positions = transfer
                .target
                .blob(follower::POSITIONS_BLOB)
                .await?
                .unwrap_or_default();
            for (name, offset) in positions {
                transfer.copy_blob(&OwnReplies::blob_name(&name)).await?;
                let position = moved.0.entry(name).or_default();
                *position = transfer.translate_offset(offset).await?.max(*position);
            }
            Ok(transfer
                .target
                .save_blob(follower::POSITIONS_BLOB, &moved)
                .await?)
        })
    }
}
