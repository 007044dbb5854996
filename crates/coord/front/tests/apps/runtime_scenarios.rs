//! The Rust app of `packages/tests/test_runtimes.py`, which describes its tasks and actions.
//! With `--endings`, it is that of `test_endings.py`.

mod endings;

use std::{
    env, error::Error, fs::OpenOptions, future::pending, io::Write as _, path::Path, process, time::Duration,
};

use esker_coord::{
    JobContext, JobError, StepError, StepOptions, Task, WorkOptions, Worker, WorkflowContext, open,
};
use serde::{Deserialize, Serialize};
use tokio::{join, time::sleep, try_join};

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Return,
    Hold,
    OutlastStop,
    KillProcess,
    KillWorker,
    Fail,
    FailLater,
}

#[derive(Serialize, Deserialize)]
struct Plain {
    name: String,
    action: Action,
}

impl Task for Plain {
    const QUEUE: &'static str = "async_task";
}

#[derive(Serialize, Deserialize)]
struct Saga {
    name: String,
    action: Action,
    fail_on_crash: bool,
}

impl Task for Saga {
    const QUEUE: &'static str = "async_saga";
}

#[derive(Serialize, Deserialize)]
struct Parallel {
    combinator: String,
}

impl Task for Parallel {
    const QUEUE: &'static str = "async_parallel";
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Box<dyn Error>> {
    let store = open(&env::var("DATABASE_URL")?).await?;
    if env::args().any(|argument| argument == "--endings") {
        return endings::work(&store).await;
    }

    let options = WorkOptions {
        grace: Duration::from_hours(1),
        ..WorkOptions::default()
    };

    Worker::new(&store)
        .options(options)
        .task(plain)
        .workflow(saga)
        .workflow(parallel)
        .on_error(|_, job| async move { log("failed", &job.id.to_string()) })
        .run()
        .await?;
    Ok(())
}

async fn plain(task: Plain, job: JobContext) -> Result<String, JobError> {
    perform(&job, &task.name, task.action).await
}

async fn saga(task: Saga, job: WorkflowContext) -> Result<String, JobError> {
    let mut options = StepOptions::new();
    if task.fail_on_crash {
        options = options.fail_on_crash();
    }

    let work = || perform(&job, &task.name, task.action);
    let compensate = || async {
        log("compensate", &task.name);
        Ok(())
    };
    match job.step_with("work", options, work).await {
        Err(error) if error.is_outcome_unknown() => {
            job.step("compensate", compensate).await?;
            Ok("OutcomeUnknown".to_owned())
        }
        result => Ok(result?),
    }
}

async fn parallel(task: Parallel, job: WorkflowContext) -> Result<(), JobError> {
    let step = |name: &str, action| logged_step(&job, &task.combinator, name.to_owned(), action);
    let part = |number: u8| step(&format!("part{number}"), Action::FailLater);
    let paying = async {
        match step("card", Action::Fail).await {
            Ok(()) => Ok(()),
            Err(_) => step("wallet", Action::Return).await,
        }
    };

    let result = if task.combinator == "try_join" {
        try_join!(paying, part(0), part(1), part(2), part(3), part(4)).map(drop)
    } else {
        let results: [_; 6] = join!(paying, part(0), part(1), part(2), part(3), part(4)).into();
        results.into_iter().collect()
    };
    step("cleanup", Action::Return).await?;
    Ok(result?)
}

async fn logged_step(
    job: &WorkflowContext,
    prefix: &str,
    name: String,
    action: Action,
) -> Result<(), StepError> {
    let logged_name = format!("{prefix}/{name}");
    job.step(&name, || perform(job, &logged_name, action)).await?;
    Ok(())
}

async fn perform(job: &JobContext, name: &str, action: Action) -> Result<String, JobError> {
    let follows_crash = exists("crash");
    log("begin", name);

    match action {
        Action::Hold if follows_crash => sleep(Duration::from_millis(200)).await,
        Action::Hold => wait_for("go").await,
        Action::OutlastStop => {
            job.stopping().cancelled().await;
            log("stopping", name);
            wait_for("go").await;
        }
        Action::KillProcess => {
            wait_for("crash").await;
            // Like `abort`, this runs no destructor, but it leaves no core dump.
            process::exit(1);
        }
        Action::KillWorker => {
            wait_for("crash").await;
            log("out_of_memory", name);
            pending::<()>().await;
        }
        Action::Fail | Action::FailLater if !exists("repaired") => {
            if action == Action::FailLater {
                wait_for("go").await;
            }
            return Err(JobError::fail(format!("{name} is broken")));
        }
        Action::Return | Action::Fail | Action::FailLater => {}
    }

    log("end", name);
    Ok(name.to_owned())
}

fn exists(file: &str) -> bool {
    Path::new(file).exists()
}

async fn wait_for(file: &str) {
    while !exists(file) {
        sleep(Duration::from_millis(20)).await;
    }
}

fn log(event: &str, name: &str) {
    let line = format!("{event} {name} {}\n", process::id());
    let file = OpenOptions::new().create(true).append(true).open("log");
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .expect("the test's folder is writable");
}
