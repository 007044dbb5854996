//! Stores what a program declares about its queues, and removes what it no longer declares (CD-06).
//!
//! The *program* is an app in another language, whose code declares the settings and schedules of its queues. The
//! store records the app's name as the owner of each such *entry*, so that apps can share a store. Starting an app
//! only adds and updates entries. Removing them is a separate step of a deployment.

use anyhow::Context as _;
use esker_coord_runtime::{Declarations, Queue, QueueDeclaration, Store};
use esker_support::text::printable;

use super::options::QueueSpec;

/// Stores the settings and schedules of an app's queues, and warns about stored entries that its code no
/// longer declares.
///
/// Returns each queue's specification with a handle to that queue.
pub(super) async fn declare<'s>(
    store: &Store,
    app: Option<&str>,
    specs: &'s [QueueSpec],
) -> anyhow::Result<Vec<(&'s QueueSpec, Queue)>> {
    let in_code = declarations(store, specs)?;
    let stored = Declarations::read(store, app).await?;

    let mut queues = Vec::new();
    for (spec, declared) in queue_specs(specs).zip(&in_code) {
        stored
            .declare(declared)
            .await
            .with_context(|| cannot_set_up(spec))?;
        // `inspected_queue` returns a handle for any queue's name, including that of an outbox.
        queues.push((spec, store.inspected_queue(&spec.name)?));
    }

    let advice = if app.is_some() {
        "run the app's deploy step `remove_undeclared` to remove it"
    } else {
        "use `schedule remove` or `queue configure` to remove it, or name your apps if it is another's"
    };
    for entry in stored.undeclared(&in_code) {
        tracing::warn!("{entry} is still in effect, but the code no longer declares it; {advice}");
    }
    Ok(queues)
}

/// Removes the stored entries that the app no longer declares, and returns a description of each.
pub(super) async fn remove_undeclared(
    store: &Store,
    app: Option<&str>,
    specs: &[QueueSpec],
) -> anyhow::Result<Vec<String>> {
    anyhow::ensure!(
        !specs.is_empty(),
        "the app has no tasks, so all of its entries would be removed; import the tasks first"
    );

    let in_code = declarations(store, specs)?;
    let stored = Declarations::read(store, app).await?;
    let removed = stored.remove_undeclared(&in_code).await?;
    Ok(removed.iter().map(ToString::to_string).collect())
}

fn declarations(store: &Store, specs: &[QueueSpec]) -> anyhow::Result<Vec<QueueDeclaration>> {
    let declaration = |spec: &QueueSpec| spec.declaration(store).with_context(|| cannot_set_up(spec));
    queue_specs(specs).map(declaration).collect()
}

/// Leaves out the specifications of stream consumers, which are not queues and have no stored settings or schedules.
fn queue_specs(specs: &[QueueSpec]) -> impl Iterator<Item = &QueueSpec> {
    specs.iter().filter(|spec| spec.consumer.is_none())
}

fn cannot_set_up(spec: &QueueSpec) -> String {
    format!("cannot set up the queue `{}`", printable(&spec.name))
}
