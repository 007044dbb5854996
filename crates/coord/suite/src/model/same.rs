//! The comparison of answers. Ids may differ, because engines assign them differently.

use std::{collections::BTreeMap, fmt::Debug};

use esker_coord_runtime::{Inspection, Job, Result};

/// The first difference, if there is one.
pub(crate) type Verdict<T = ()> = std::result::Result<T, String>;

/// Unwraps the answer of one side. No step of a history causes an error.
pub(crate) fn answered<T>(whose: &str, answer: Result<T>) -> Verdict<T> {
    answer.map_err(|error| format!("{whose} gives an error: {error:?}"))
}

/// Compares two values.
pub(crate) fn same<T: PartialEq + Debug>(what: &str, engine: &T, memory: &T) -> Verdict {
    if engine == memory {
        Ok(())
    } else {
        Err(format!("{what}: the engine gives {engine:?}, memory {memory:?}"))
    }
}

/// The pairs of ids that mean the same job on both sides. An engine may skip ids, so a pair is made when both sides
/// show the job for the first time.
#[derive(Clone, Default)]
pub(crate) struct Ids {
    memory_of: BTreeMap<i64, i64>,
    pairs: Vec<(i64, i64)>,
    /// The newest id that the engine has assigned.
    newest: i64,
}

impl Ids {
    /// Pairs two ids, or checks their pair.
    pub(crate) fn pair(&mut self, engine: i64, memory: i64) -> Verdict {
        if let Some(known) = self.memory_of.get(&engine) {
            return same("jobs", known, &memory);
        }
        if let Some((other, _)) = self.pairs.iter().find(|(_, known)| *known == memory) {
            return Err(format!(
                "jobs: memory's {memory} is the engine's {other}, which now gives {engine}"
            ));
        }
        self.memory_of.insert(engine, memory);
        self.pairs.push((engine, memory));
        Ok(())
    }

    /// Pairs the ids of new jobs, which must ascend. A job whose unique key is taken has the id of an older one.
    pub(crate) fn given(&mut self, engine: &[i64], memory: &[i64]) -> Verdict {
        same("ids given", &engine.len(), &memory.len())?;
        for (engine, memory) in engine.iter().zip(memory) {
            if !self.memory_of.contains_key(engine) {
                if *engine <= self.newest {
                    return Err(format!("ids do not grow: {engine} after {}", self.newest));
                }
                self.newest = *engine;
            }
            self.pair(*engine, *memory)?;
        }
        Ok(())
    }

    /// The ids of the job that is `back` places before the newest. Without any job, ids that do not exist.
    pub(crate) fn back(&self, back: usize) -> (i64, i64) {
        let Some(last) = self.pairs.len().checked_sub(1) else {
            return (i64::MAX, i64::MAX);
        };
        self.pairs[last - back % self.pairs.len()]
    }

    /// The pair of a known job.
    pub(crate) fn of_memory(&self, memory: i64) -> (i64, i64) {
        let known = self.pairs.iter().find(|(_, known)| *known == memory);
        *known.expect("a job that was paired")
    }

    /// All pairs.
    pub(crate) fn pairs(&self) -> Vec<(i64, i64)> {
        self.pairs.clone()
    }

    /// Compares two lists of jobs and their order, and pairs new jobs.
    pub(crate) fn same_jobs(&mut self, what: &str, mut engine: Vec<Job>, memory: &[Job]) -> Verdict {
        if engine.len() == memory.len() {
            for (engine, memory) in engine.iter_mut().zip(memory) {
                self.pair(engine.id, memory.id)
                    .map_err(|why| format!("{what}: {why}"))?;
                engine.id = memory.id;
            }
        }
        if engine == memory {
            return Ok(());
        }
        let (ours, theirs) = (memory.iter(), engine.iter());
        match ours.zip(theirs).find(|(ours, theirs)| ours != theirs) {
            Some((ours, theirs)) => same(what, theirs, ours),
            None => Err(format!(
                "{what}: the engine gives {} jobs, memory {}",
                engine.len(),
                memory.len()
            )),
        }
    }
}

/// The inspection without the parts that the contract leaves open: the size on disk, empty queues, and consumers
/// whose offset is the default.
pub(crate) fn comparable(mut seen: Inspection) -> Inspection {
    seen.size_bytes = None;
    seen.queues
        .retain(|queue| queue.ready + queue.scheduled + queue.running + queue.dead > 0);
    for stream in &mut seen.streams {
        stream.consumers.retain(|consumer| consumer.offset != 0);
    }
    seen
}
