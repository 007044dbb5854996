//! Reading and comparing the stored data of both sides.

use esker_coord_runtime::{
    Engine, Job, JobChange, JobQuery, NextTime, Phase, QueueEngine as _, ReadFrom, Result, StreamEvent,
};

use super::{
    run::{Run, both, equal},
    same::{Verdict, answered, comparable, same},
    step::{CONSUMERS, QUEUES, STREAMS},
};
use crate::world::{local, name};

pub(super) fn in_queue(queue: &str) -> JobQuery {
    let mut query = JobQuery::default();
    query.queue = Some(name(queue));
    query
}

async fn dead_page(engine: &dyn Engine, queue: &str, after: i64, limit: i64) -> Result<Vec<Job>> {
    let query = in_queue(queue).state(Phase::Dead).oldest_first();
    let found = engine.list_jobs(query.after(after).limit(limit)).await?;
    Ok(found.jobs.into_iter().map(|listed| listed.job).collect())
}

impl Run {
    pub(crate) async fn same_job(
        &mut self,
        handle: usize,
        queue: &str,
        (engine, memory): (i64, i64),
    ) -> Verdict {
        let engine = answered(
            "the engine",
            self.engine(handle).get_job(name(queue), engine).await,
        )?;
        let memory = answered("memory", self.memory.get_job(name(queue), memory).await)?;
        self.ids
            .same_jobs("the job", engine.into_iter().collect(), &Vec::from_iter(memory))
    }

    pub(crate) async fn same_next(&self, handle: usize, queue: &str) -> Verdict {
        let (engine, memory) = both!(self, handle, |side| side.next_ready(name(queue)));
        // For a job that is ready, an engine may return an earlier time than now. The end of time is the same as
        // never.
        let now = self.world().now();
        let at = |next: Option<NextTime>| next.map(|next| next.at.max(now)).filter(|at| *at < i64::MAX);
        same("next ready", &at(engine), &at(memory))
    }

    pub(crate) async fn same_dead(
        &mut self,
        handle: usize,
        queue: &str,
        after: (i64, i64),
        limit: i64,
    ) -> Verdict {
        let engine = dead_page(self.engine(handle), queue, after.0, limit).await;
        let memory = dead_page(&self.memory, queue, after.1, limit).await;
        self.ids.same_jobs(
            "dead",
            answered("the engine", engine)?,
            &answered("memory", memory)?,
        )
    }

    /// Compares all dead jobs, in small pages.
    async fn same_pages(&mut self, handle: usize, queue: &str) -> Verdict {
        const PAGE: i64 = 2;
        let mut after = (i64::MIN, i64::MIN);
        loop {
            self.same_dead(handle, queue, after, PAGE).await?;
            let dead = answered("memory", dead_page(&self.memory, queue, after.1, PAGE).await)?;
            let Some(last) = dead.last() else {
                return Ok(());
            };
            after = self.ids.of_memory(last.id);
        }
    }

    pub(crate) async fn same_inspection(&self, handle: usize) -> Verdict {
        let (engine, memory) = both!(self, handle, |side| side.inspect());
        same("inspection", &comparable(engine), &comparable(memory))
    }

    /// Compares the changes of each job in the journal.
    pub(crate) async fn same_journals(&self) -> Verdict {
        for ids in self.ids.pairs() {
            let changes = async |side: &dyn Engine, job| {
                let events = side.job_changes(name(QUEUES[0]), job, 0).await?;
                let changes = events.iter().map(StreamEvent::payload_as::<JobChange>);
                let with_same_id = |change: Result<JobChange>| {
                    Ok(JobChange {
                        job: ids.1,
                        ..change?
                    })
                };
                changes.map(with_same_id).collect::<Result<Vec<_>>>()
            };
            let engine = answered("the engine", changes(self.engine(0), ids.0).await)?;
            let memory = answered("memory", changes(&self.memory, ids.1).await)?;
            same("journal", &engine, &memory)?;
        }
        Ok(())
    }

    /// Compares all data that can be read, through each handle.
    pub(crate) async fn read_back(&mut self) -> Verdict {
        for handle in 0..self.handles.len() {
            self.read_back_by(handle).await?;
        }
        Ok(())
    }

    pub(crate) async fn read_back_by(&mut self, handle: usize) -> Verdict {
        for queue in QUEUES {
            self.same_pages(handle, queue).await?;
            self.same_next(handle, queue).await?;
            for ids in self.ids.pairs() {
                self.same_job(handle, queue, ids).await?;
            }
        }
        for stream in STREAMS {
            equal!("events", self, handle, |side| side.read(
                name(stream),
                ReadFrom::After(i64::MIN),
                1_000_000
            ))?;
            for consumer in CONSUMERS {
                equal!("offset", self, handle, |side| side
                    .get_offset(name(stream), local(consumer)))?;
            }
        }
        self.same_inspection(handle).await
    }
}
