//! Stores what a program declares about its queues, and removes what it no longer declares (CD-06).
//!
//! The store records the app's name as the owner of each setting and schedule, so that apps can share a store. Removing
//! a setting is a separate step of a deployment.

use anyhow::Context as _;
use esker_coord_runtime::{AppCode, Declarations, Queue, Store};
use esker_support::text::printable;

use super::options::QueueSpec;

/// Stores what an app declares, and warns about stored settings that its code no longer has.
///
/// Returns each queue's specification with a handle to that queue.
pub(super) async fn declare<'s>(
    store: &Store,
    app: Option<&str>,
    specs: &'s [QueueSpec],
) -> anyhow::Result<(Vec<(&'s QueueSpec, Queue)>, Declarations)> {
    let declarations = Declarations::store(store, app, code_of(store, specs)?).await?;
    let mut queues = Vec::new();
    for spec in queue_specs(specs) {
        queues.push((spec, store.inspected_queue(&spec.name)?));
    }

    let advice = if app.is_some() {
        "run the app's deploy step `remove_undeclared` to remove it"
    } else {
        "use `queue configure` to remove it, or name your apps if it is another's"
    };
    for entry in &declarations.undeclared {
        tracing::warn!("{entry} is still in effect, but the code no longer declares it; {advice}");
    }
    Ok((queues, declarations))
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

    let removed = code_of(store, specs)?.remove_undeclared(store, app).await?;
    Ok(removed.iter().map(ToString::to_string).collect())
}

fn code_of(store: &Store, specs: &[QueueSpec]) -> anyhow::Result<AppCode> {
    let mut code = AppCode::default();
    for spec in queue_specs(specs) {
        spec.add_to(&mut code, store)
            .with_context(|| cannot_set_up(spec))?;
    }
    Ok(code)
}

/// Leaves out the specifications of stream consumers, which are not queues and have no stored settings or schedules.
fn queue_specs(specs: &[QueueSpec]) -> impl Iterator<Item = &QueueSpec> {
    specs.iter().filter(|spec| spec.consumer.is_none())
}

fn cannot_set_up(spec: &QueueSpec) -> String {
    format!("cannot set up the queue `{}`", printable(&spec.name))
}
