//! Reads all steps or children of a job, which an engine returns in pages.

use crate::{Budget, Child, Engine, Name, Queue, Result, Step};

impl Queue {
    /// Returns the steps of a live or dead job, the oldest first. Those of one second are ordered by name.
    pub async fn steps(&self, job: i64) -> Result<Vec<Step>> {
        let mut steps = read_all(&*self.engine, &self.name, job)
            .await?
            .unwrap_or_default();
        steps.sort_by_key(|step| step.created_at);
        Ok(steps)
    }

    /// Returns the children that a job has spawned under a name, in that order (CP-12).
    pub async fn children(&self, job: i64, name: &str) -> Result<Vec<Child>> {
        read_children(&*self.engine, &self.name, job, Name::new(name)?).await
    }
}

/// The steps of a job, ordered by name, or `None` if it is gone. That is one read, unless their values are large.
pub(crate) async fn read_all(engine: &dyn Engine, queue: &Name, job: i64) -> Result<Option<Vec<Step>>> {
    let mut steps: Vec<Step> = Vec::new();
    loop {
        let after = steps.last().map_or_default(|step| step.name.clone());
        let Some(page) = engine.steps(queue.clone(), job, after).await? else {
            return Ok(None);
        };

        // A page below the byte limit is the last one.
        let bytes: usize = page
            .iter()
            .flat_map(|step| &step.value)
            .map(|value| value.as_bytes().len())
            .sum();
        steps.extend(page);
        if bytes < Budget::BYTES {
            return Ok(Some(steps));
        }
    }
}

/// Reads all children that a job has spawned under a name, page by page.
pub(crate) async fn read_children(
    engine: &dyn Engine,
    queue: &Name,
    job: i64,
    name: Name,
) -> Result<Vec<Child>> {
    let mut children: Vec<Child> = Vec::new();
    loop {
        let after = children.last().map_or(0, |child| child.id);
        let page = engine
            .children(queue.clone(), job, name.clone(), after, 10_000)
            .await?;
        if page.is_empty() {
            return Ok(children);
        }
        children.extend(page);
    }
}
