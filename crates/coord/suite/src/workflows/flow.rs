//! A generated handler.

use std::{future::pending, pin::Pin, time::Duration};

use esker_coord_runtime::{Attempt, JobError};
use esker_testing::random::Random;
use tokio::task::yield_now;

use super::{Scene, ledger::Mishap};
use crate::world::secs;

/// A part of a handler. Its name is its path, so it begins with the names of the parts around it.
#[derive(Debug)]
pub(super) struct Flow {
    name: String,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// Its work yields so often, and its first runs fail: with a retry, or for good if that is `true`.
    Step {
        yields: usize,
        failures: Vec<bool>,
    },
    Sleep(i64),
    Wait(i64),
    /// Spawns so many children and joins them, perhaps with a timeout. It fails if one is dead.
    Children(usize, Option<i64>),
    Then(Box<[Flow; 2]>),
    Join(Box<[Flow; 2]>),
    Select(Box<[Flow; 2]>),
}

impl Flow {
    pub(super) fn generate(random: &mut Random, name: &str, depth: usize) -> Self {
        let seconds = random.pick(&[0, 1, 500, 2500]);
        let kind = if depth == 0 || depth < 3 && random.once_in(4) {
            match random.below(8) {
                0..3 => Kind::Step {
                    yields: random.pick(&[0, 1, 30]),
                    failures: random
                        .pick(&[&[][..], &[], &[false], &[true], &[false, true]])
                        .to_vec(),
                },
                3 => Kind::Sleep(seconds),
                4..7 => Kind::Wait(seconds),
                _ => Kind::Children(random.below(3), random.once_in(2).then_some(seconds)),
            }
        } else {
            let combine = random.pick(&[Kind::Then, Kind::Join, Kind::Select]);
            combine(Box::new(["a", "b"].map(|side| {
                Self::generate(random, &format!("{name}{side}"), depth - 1)
            })))
        };
        Self {
            name: name.to_owned(),
            kind,
        }
    }

    /// The names of its waits.
    pub(super) fn signals(&self) -> Vec<&str> {
        match &self.kind {
            Kind::Wait(_) => vec![&self.name],
            Kind::Then(parts) | Kind::Join(parts) | Kind::Select(parts) => {
                parts.iter().flat_map(Self::signals).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Runs it, and checks that it has the same result as in all earlier runs.
    pub(super) fn run<'f>(
        &'f self,
        scene: &'f Scene,
        job: &'f Attempt,
    ) -> Pin<Box<dyn Future<Output = Result<(), JobError>> + Send + 'f>> {
        Box::pin(async move {
            let (name, ledger) = (self.name.as_str(), &scene.ledger);
            let result = match &self.kind {
                Kind::Step { yields, failures } => {
                    job.step(name, || work(scene, job, name, *yields, failures))
                        .await?
                }
                Kind::Sleep(seconds) => {
                    ledger.note_awaited(job.id, name);
                    job.sleep(name, secs(*seconds)).await.map(|()| 0)?
                }
                Kind::Wait(seconds) => {
                    ledger.note_awaited(job.id, name);
                    let value = job.wait::<String>(name, secs(*seconds)).await?;
                    assert!(
                        value
                            .as_ref()
                            .map_or(!ledger.has_signal(job.id, name), |value| value == name)
                    );
                    usize::from(value.is_some())
                }
                Kind::Children(count, timeout) => children(scene, job, name, *count, *timeout).await?,
                Kind::Then(parts) => {
                    parts[0].run(scene, job).await?;
                    parts[1].run(scene, job).await.map(|()| 0)?
                }
                Kind::Join(parts) => {
                    tokio::try_join!(parts[0].run(scene, job), parts[1].run(scene, job)).map(|_| 0)?
                }
                Kind::Select(parts) => tokio::select! {
                    left = parts[0].run(scene, job) => left.map(|()| 0)?,
                    right = parts[1].run(scene, job) => right.map(|()| 1)?,
                },
            };
            ledger.note_result(job.id, name, result);
            Ok(())
        })
    }
}

/// The work of a step. Its result is the number of its earlier runs.
async fn work(
    scene: &Scene,
    job: &Attempt,
    name: &str,
    yields: usize,
    failures: &[bool],
) -> Result<usize, JobError> {
    let earlier = scene.ledger.begin_step(job.id, name);
    for _ in 0..yields {
        yield_now().await;
    }
    match scene.ledger.strike() {
        Some(Mishap::Crash) => pending().await,
        Some(Mishap::Timeout) => job.set_timeout(Duration::ZERO),
        Some(Mishap::Signal) => {
            for signal in scene.flows[&job.id].signals() {
                scene.signal(job.id, signal).await;
            }
        }
        Some(Mishap::Stop) | None => {}
    }
    let Some(is_final) = failures.get(earlier) else {
        return Ok(earlier);
    };
    scene.ledger.excuse(job.id, name);
    Err(if *is_final {
        JobError::fail("a bug")
    } else {
        JobError::retry_in("down", secs(0))
    })
}

/// The result is 1 if the children are done, and 0 after the timeout.
async fn children(
    scene: &Scene,
    job: &Attempt,
    name: &str,
    count: usize,
    timeout: Option<i64>,
) -> Result<usize, JobError> {
    job.spawn(name, &scene.parts, vec![name; count]).await?;
    scene.ledger.note_awaited(job.id, name);
    let joined = match timeout {
        Some(seconds) => job.join_within(name, secs(seconds)).await?,
        None => Some(job.join(name).await?),
    };
    scene.ledger.end_waits(job.id, name);
    let Some(joined) = joined else { return Ok(0) };
    if joined.dead > 0 {
        // In a step, the error waits for the other steps.
        job.step::<(), _>(&format!("{name} check"), async || Err(JobError::fail(name)))
            .await?;
    }
    let children = job.children(name).await?;
    assert_eq!((children.len(), joined.done), (count, count as u64));
    assert!(
        children
            .iter()
            .all(|child| child.result_as().unwrap() == Some(child.id))
    );
    Ok(1)
}
