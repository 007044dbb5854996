//! Stores what a program declares about its queues, and removes what it no longer declares (CD-06).

use anyhow::Context as _;
use esker_coord_api::{
    Queue, QueueOptions, Store,
    internal::{Declarations, QueueDeclaration},
};
use esker_support::text::printable;

use super::options::QueueSpec;

/// Stores the settings and schedules of all of an app's queues, and warns of entries that are left from its earlier code.
pub(super) async fn declare<'s>(
    store: &Store,
    app: Option<&str>,
    specs: &'s [QueueSpec],
) -> anyhow::Result<Vec<(&'s QueueSpec, Queue)>> {
    let code = declarations(store, specs)?;
    let stored = Declarations::read(store, app).await?;
    let mut queues = Vec::new();
    for (spec, declared) in specs.iter().zip(&code) {
        stored
            .declare(declared)
            .await
            .with_context(|| cannot_set_up(spec))?;
        queues.push((spec, store.queue(&spec.name, QueueOptions::default())?));
    }
    let advice = if app.is_some() {
        "run the app's deploy step `remove_undeclared` to remove it"
    } else {
        "use `schedule remove` or `queue configure` to remove it, or name your apps if it is another's"
    };
    for entry in stored.undeclared(&code) {
        tracing::warn!("{entry} is still in effect, but the code no longer declares it; {advice}");
    }
    Ok(queues)
}

/// Returns a description of each entry that was removed.
pub(super) async fn remove_undeclared(
    store: &Store,
    app: Option<&str>,
    specs: &[QueueSpec],
) -> anyhow::Result<Vec<String>> {
    anyhow::ensure!(
        !specs.is_empty(),
        "the app has no tasks, so all of its entries would be removed; import the tasks first"
    );
    let code = declarations(store, specs)?;
    let stored = Declarations::read(store, app).await?;
    let removed = stored.remove_undeclared(&code).await?;
    Ok(removed.iter().map(ToString::to_string).collect())
}

fn declarations(store: &Store, specs: &[QueueSpec]) -> anyhow::Result<Vec<QueueDeclaration>> {
    let declaration = |spec: &QueueSpec| spec.declaration(store).with_context(|| cannot_set_up(spec));
    specs.iter().map(declaration).collect()
}

fn cannot_set_up(spec: &QueueSpec) -> String {
    format!("cannot set up the queue `{}`", printable(&spec.name))
}
