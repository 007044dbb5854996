//! `esker queue redrive`, `signal` and `send`: the commands with which an operator lets a stuck job continue.

use anyhow::Context as _;
use esker_coord::{DeadPage, Error, Queue, Store};
use esker_coord_runtime::{parse_signal, redrive_obstacles};

use super::{
    JobAddress,
    changes::{ChangedJobs, report},
    ensure_queue_exists,
};
use crate::{bulk, context::Context, exit::Exit, output::printable};

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker queue redrive [OPTIONS] <QUEUE> <ID...|--all>")]
pub(super) struct Redrive {
    /// The queue
    queue: String,
    #[command(flatten)]
    which: JobSelection,
    /// Do this step again, and all after it; later signals are kept
    #[arg(long, value_name = "STEP", conflicts_with = "all")]
    from: Option<String>,
    /// Redrive a job even if steps, such as a refund, have followed the failed one
    #[arg(long)]
    force: bool,
}

impl Redrive {
    pub(super) fn is_for_all(&self) -> bool {
        self.which.all
    }
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct JobSelection {
    /// The jobs' ids
    #[arg(value_name = "ID")]
    ids: Vec<i64>,
    /// All dead jobs in the queue
    #[arg(long)]
    all: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct SignalArgs {
    #[command(flatten)]
    job: JobAddress,
    /// The name of the signal
    name: String,
    /// The value, as JSON
    #[arg(default_value = "null", allow_negative_numbers = true)]
    value: String,
}

/// Redrives the jobs whose ids are given. Fails if one of them was not redriven.
pub(super) async fn redrive(
    store: &Store,
    Redrive {
        queue: name,
        which,
        from,
        force,
    }: Redrive,
    json: bool,
) -> anyhow::Result<()> {
    let queue = store.inspected_queue(&name)?;
    anyhow::ensure!(
        from.is_none() || which.ids.len() == 1,
        crate::exit::Usage("--from takes one job at a time".into())
    );
    let changed = ChangedJobs::each(&which.ids, async |id| match from.as_deref() {
        step if force => queue.force_redrive(id, step).await,
        Some(step) => queue.redrive_from(id, step).await,
        None => queue.redrive(id).await,
    })
    .await
    .map_err(|error| match error {
        Error::RedriveRefused { .. } => anyhow::anyhow!("{error} (`--from STEP`, `--force`)"),
        error => error.into(),
    })?;

    // `missing` has all ids that were not redriven. If such a job is still dead, its unique key has blocked it.
    for &id in &changed.missing {
        if queue.get_job(id).await?.is_some_and(|job| job.died_at.is_some()) {
            report(store, &name, "redriven", changed.count, json).await?;
            anyhow::bail!(
                "not redriven: {}; job {id} stays dead, because another job has its unique key",
                changed.missing_ids()
            );
        }
    }
    changed.report(store, &name, "redriven", "dead", json).await
}

/// Runs `redrive --all` in several short transactions. Fails if some jobs stay dead.
pub(super) async fn redrive_all(store: &Store, args: &Redrive, context: &Context) -> anyhow::Result<Exit> {
    let queue = store.inspected_queue(&args.queue)?;
    let mut outcome = bulk::run(context, "redriven", queue.redrive_in_slices()).await?;
    if args.force && outcome.blocked > 0 && outcome.exit == Exit::Done {
        let forced = force_all(&queue).await?;
        outcome.changed += forced;
        outcome.blocked = outcome.blocked.saturating_sub(forced);
    }
    report(store, &args.queue, "redriven", outcome.changed, context.json).await?;

    if outcome.blocked > 0 && outcome.exit == Exit::Done {
        let obstacles = redrive_obstacles(&queue, outcome.blocked).await?;
        let reasons = [
            (obstacles.has_taken_keys, "another job has its unique key"),
            (
                obstacles.has_later_steps && !args.force,
                "steps, such as a refund, have followed its failed one and you have not added --force",
            ),
        ];
        let reasons: Vec<_> = reasons
            .into_iter()
            .filter_map(|(applies, reason)| applies.then_some(reason))
            .collect();
        anyhow::bail!(
            "some jobs are still dead ({}); a job stays dead if {}",
            outcome.blocked,
            reasons.join(", or if ")
        );
    }
    Ok(outcome.exit)
}

/// Forces the redrive of each dead job, and returns how many are pending again.
async fn force_all(queue: &Queue) -> esker_coord::Result<u64> {
    let mut redriven = 0;
    let mut page = DeadPage::default();
    loop {
        let jobs = queue.dead_jobs(page).await?;
        let Some(last) = jobs.last() else {
            return Ok(redriven);
        };
        page.after = last.id;
        for job in &jobs {
            redriven += u64::from(queue.force_redrive(job.id, None).await?);
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum SignalKind {
    /// `signal` gives a name one value, and is refused if it comes too late, for example after the wait has timed out.
    Single,
    /// `send` may be repeated under one name, and the handler receives the values in turn. A dead job keeps them until its redrive.
    Repeatable,
}

/// Runs `signal` or `send`. If the store refuses the value, this looks at the job to explain why.
pub(super) async fn signal(
    store: &Store,
    args: SignalArgs,
    kind: SignalKind,
    json: bool,
) -> anyhow::Result<()> {
    let SignalArgs {
        job: JobAddress { queue: name, id },
        name: step,
        value,
    } = args;
    let value =
        parse_signal(&value).context("the value must be JSON; a text needs quotes, as in '\"yes\"'")?;

    let queue = store.inspected_queue(&name)?;
    let is_stored = match kind {
        SignalKind::Single => queue.signal(id, &step, &value).await?,
        SignalKind::Repeatable => queue.send(id, &step, &value).await?,
    };

    // `None` means that the job does not exist.
    let is_dead = queue.get_job(id).await?.map(|job| job.died_at.is_some());
    match (is_stored, is_dead) {
        (true, Some(true)) => eprintln!("job {id} is dead, and gets the signal after `esker queue redrive`"),
        (true, _) => {}
        (false, None) => {
            ensure_queue_exists(store, &name).await?;
            anyhow::bail!("no job {id} in `{}`", printable(&name));
        }
        (false, Some(true))
            if queue
                .steps(id)
                .await?
                .iter()
                .any(|found| found.name == step && found.value.is_some()) =>
        {
            anyhow::bail!(
                "the signal comes too late: this step of job {id} has a value or has timed out; `esker queue redrive --from` makes it wait again"
            )
        }
        (false, Some(true)) => anyhow::bail!(
            "the signal comes too late: job {id} is dead; `esker queue send` keeps a signal for its redrive"
        ),
        (false, Some(false)) => anyhow::bail!(
            "the signal comes too late: job {id} has a step with this name already, or no longer waits"
        ),
    }

    report(store, &name, "signalled", 1, json).await
}
