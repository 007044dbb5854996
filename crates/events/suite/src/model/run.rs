//! Runs a history on an engine and on memory at once. Every answer must be equal.

use std::{fmt::Debug, sync::Arc, time::Duration};

use bytes::Bytes;
use esker_events::{Turn, TurnError};
use esker_events_api::{
    BoxFuture, Check, Clock, Error, EventStore, Filters, Guarded, Options, Outcome, PageLimits, Query,
    Reconcile, Stats, sums::PRIVATE,
};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, Filter, SortedList, negentropy::Role};

use super::{
    seen::{self, Expected, Verdict},
    step::{CURSORS, History, Step, short},
};
use crate::{
    audiences::{MemberOfX, as_member_of_x, assign},
    counting::outlines_agree,
    engine::Subject,
    naive,
    world::{Log, Seen, findings},
};

/// Opens a new store of the engine under test.
type Open = fn(Options) -> BoxFuture<'static, Box<dyn Subject>>;

/// A query in progress on both sides.
struct Cursor {
    handle: usize,
    engine: Query,
    /// `None` when memory has given everything.
    memory: Option<Query>,
}

struct Run {
    /// `None` only while the engine is reopened.
    engine: Option<Box<dyn Subject>>,
    handles: Vec<Arc<dyn EventStore>>,
    logs: Vec<Arc<Log>>,
    /// The changes that the observers of each handle saw before the store was last reopened.
    earlier: Vec<Vec<Seen>>,
    memory: Arc<dyn EventStore>,
    memory_log: Arc<Log>,
    expected: Expected,
    clock: Clock,
    two_handles: bool,
    has_audiences: bool,
    cursors: [Option<Cursor>; CURSORS],
}

/// Runs a history and gives the first difference.
pub(crate) async fn run(open: Open, history: &History) -> Verdict {
    let options = history.options();
    let clock = options.clock.clone();
    let memory: Arc<dyn EventStore> = Arc::new(MemoryStore::open(options.clone()));
    let mut run = Run {
        engine: None,
        handles: Vec::new(),
        logs: Vec::new(),
        earlier: Vec::new(),
        memory_log: Log::of(&memory),
        memory,
        expected: Expected::default(),
        clock,
        two_handles: history.two_handles,
        has_audiences: false,
        cursors: [const { None }; CURSORS],
    };
    run.attach(open(options).await).await;
    for (number, step) in (1..).zip(&history.steps) {
        run.step(step, history.eager)
            .await
            .map_err(|what| format!("at step {number}: {what}"))?;
    }
    run.end().await.map_err(|what| format!("at the end: {what}"))
}

fn same<T: PartialEq + Debug>(what: &str, engine: &T, memory: &T) -> Verdict {
    if engine == memory {
        Ok(())
    } else {
        Err(format!("{what}: the engine gives {engine:?}, memory {memory:?}"))
    }
}

fn same_events(what: &str, engine: &[Bytes], memory: &[Bytes]) -> Verdict {
    if engine == memory {
        return Ok(());
    }
    let ids = |events: &[Bytes]| {
        events
            .iter()
            .map(|json| short(naive::id(json)))
            .collect::<Vec<_>>()
    };
    same(what, &ids(engine), &ids(memory))?;
    Err(format!("{what}: the bytes differ"))
}

fn answered<T>(answer: Result<T, Error>) -> Result<T, String> {
    answer.map_err(|error| format!("an error: {error}"))
}

impl Run {
    async fn attach(&mut self, engine: Box<dyn Subject>) {
        self.handles = vec![engine.store()];
        if self.two_handles {
            self.handles.extend(engine.second().await);
        }
        self.logs = self.handles.iter().map(Log::of).collect();
        self.earlier.resize(self.handles.len(), Vec::new());
        self.engine = Some(engine);
    }

    /// Keeps the changes that the observers of closed handles saw.
    fn gather(&mut self) {
        for (earlier, log) in self.earlier.iter_mut().zip(&self.logs) {
            earlier.extend(log.wait(0));
        }
    }

    fn handle(&self, handle: usize) -> (usize, Arc<dyn EventStore>) {
        let handle = handle % self.handles.len();
        (handle, self.handles[handle].clone())
    }

    async fn step(&mut self, step: &Step, eager: bool) -> Verdict {
        let memory = self.memory.clone();
        let mut submitted: &[Arc<Event>] = &[];
        let (handle, verdict) = match step {
            Step::Insert { handle, events } => {
                submitted = events;
                let (handle, store) = self.handle(*handle);
                let engine = store.insert_batch(events.clone()).await;
                (
                    handle,
                    same("outcomes", &engine, &memory.insert_batch(events.clone()).await),
                )
            }
            Step::Turn {
                events,
                commits: true,
            } => {
                submitted = events;
                let (engine, mut expected) = (self.turn(events, true).await?, Vec::new());
                for event in events {
                    expected.push(memory.insert(event.clone()).await);
                }
                (0, same("outcomes", &engine, &expected))
            }
            Step::Assign { handle } => {
                let (handle, store) = self.handle(*handle);
                assign(&*store).await;
                assign(&*memory).await;
                self.has_audiences = true;
                (handle, Ok(()))
            }
            Step::Turn { events, .. } => (0, self.turn(events, false).await.map(drop)),
            Step::Delete { handle, filters } => {
                let (handle, store) = self.handle(*handle);
                let engine = answered(store.delete(filters.clone()).await)?;
                (
                    handle,
                    same(
                        "removed",
                        &engine,
                        &answered(memory.delete(filters.clone()).await)?,
                    ),
                )
            }
            Step::Sweep { handle } => {
                let (handle, store) = self.handle(*handle);
                let engine = answered(store.delete_expired().await)?;
                (
                    handle,
                    same("swept", &engine, &answered(memory.delete_expired().await)?),
                )
            }
            other => return self.step_that_changes_nothing(other).await,
        };
        self.expected.add(handle, &self.memory_log, submitted);
        verdict?;
        if eager { self.same_content().await } else { Ok(()) }
    }

    async fn turn(&self, events: &[Arc<Event>], commits: bool) -> Result<Vec<Outcome>, String> {
        let store = &*self.handles[0];
        let Some(coordination) = self.engine.as_ref().and_then(|engine| engine.coordination()) else {
            let mut outcomes = Vec::new();
            for event in events.iter().filter(|_| commits) {
                outcomes.push(store.insert(event.clone()).await);
            }
            return Ok(outcomes);
        };
        let work = async {
            let (mut turn, mut outcomes) = (Turn::begin(store, &coordination).await?, Vec::new());
            for event in events {
                outcomes.extend(turn.insert_verified(vec![event.clone()]).await?);
            }
            if commits {
                turn.commit().await?;
            }
            Ok::<_, TurnError>(outcomes)
        };
        work.await.map_err(|error| format!("an error: {error}"))
    }

    async fn step_that_changes_nothing(&mut self, step: &Step) -> Verdict {
        match step {
            Step::Clock(now) => self.clock.set(*now),
            Step::Ask {
                handle,
                filters,
                size,
                max,
            } => self.ask(*handle, filters, *size, *max).await?,
            Step::Begin {
                handle,
                cursor,
                filters,
            } => {
                let query = Query::new(filters.clone());
                let (handle, _) = self.handle(*handle);
                self.cursors[*cursor] = Some(Cursor {
                    handle,
                    engine: query.clone(),
                    memory: Some(query),
                });
            }
            Step::Page { cursor, size, hasty } => self.page(*cursor, *size, *hasty).await?,
            Step::Contains { handle, ids } => {
                let (_, store) = self.handle(*handle);
                let engine = answered(store.contains(ids.clone()).await)?;
                same(
                    "contains",
                    &engine,
                    &answered(self.memory.contains(ids.clone()).await)?,
                )?;
            }
            Step::Figures { handle } => self.figures(*handle).await?,
            Step::Reopen => {
                for second in self.handles.drain(..).skip(1) {
                    second.close().await;
                }
                let engine = self
                    .engine
                    .take()
                    .expect("an engine between steps")
                    .reopen()
                    .await;
                self.gather();
                self.attach(engine).await;
            }
            Step::Insert { .. }
            | Step::Turn { .. }
            | Step::Delete { .. }
            | Step::Sweep { .. }
            | Step::Assign { .. } => {}
        }
        Ok(())
    }

    /// A handle with memory, and both behind a guard if there are audiences. That of memory reads every event.
    fn views(&self, handle: usize) -> Vec<[Arc<dyn EventStore>; 2]> {
        let ((_, store), memory) = (self.handle(handle), self.memory.clone());
        let guarded = Guarded::new(memory.clone(), Arc::new(MemberOfX { knows_halves: false }));
        let guarded = [as_member_of_x(&store), Arc::new(guarded)];
        [[store, memory]]
            .into_iter()
            .chain(self.has_audiences.then_some(guarded))
            .collect()
    }

    async fn ask(&self, handle: usize, filters: &Filters, size: usize, max: usize) -> Verdict {
        for view in self.views(handle) {
            Self::ask_view(view, filters, size, max).await?;
        }
        Ok(())
    }

    async fn ask_view(
        [store, memory]: [Arc<dyn EventStore>; 2],
        filters: &Filters,
        size: usize,
        max: usize,
    ) -> Verdict {
        let limits = PageLimits {
            events: size,
            ..PageLimits::default()
        };
        let mut events = Vec::new();
        let mut next = Some(Query::new(filters.clone()).with_limits(limits));
        while let Some(query) = next {
            let page = answered(store.page(query).await)?;
            events.extend(page.events);
            next = page.next;
        }
        let expected = answered(memory.query(filters.clone()).await)?;
        same_events("query", &events, &expected)?;
        let count = answered(store.count(filters.clone()).await)?;
        same("count", &count, &(expected.len() as u64))?;
        outlines_agree(&*store, filters, size).await?;
        let snapshot = answered(store.snapshot(filters.clone(), max).await)?;
        same(
            "snapshot",
            &snapshot,
            &answered(memory.snapshot(filters.clone(), max).await)?,
        )
    }

    /// Reads a page. A hasty page may end early, so memory follows the engine: both must give the same events up to
    /// that point, and memory must have none left when the engine has none.
    async fn page(&mut self, cursor: usize, size: usize, hasty: bool) -> Verdict {
        let Some(Cursor {
            handle,
            engine,
            memory,
        }) = self.cursors[cursor].take()
        else {
            return Ok(());
        };
        let time = if hasty {
            Duration::from_micros(20)
        } else {
            Duration::from_hours(1)
        };
        let limits = PageLimits {
            events: size,
            bytes: usize::MAX,
            time,
        };
        // The store may have been reopened since.
        let (handle, store) = self.handle(handle);
        let page = answered(store.page(engine.with_limits(limits)).await)?;
        let mut rest = memory;
        if let Some(mut query) = rest.take() {
            let follow = async |query: &Query, events| {
                let query = query.clone().with_limits(PageLimits { events, ..limits });
                answered(self.memory.page(query).await)
            };
            let one = follow(&query, 1).await?;
            // The first page fixes the moment that the query sees, even if the page is empty.
            query.as_of = Some(one.as_of);
            rest = (!one.events.is_empty()).then_some(query);
            if let (false, Some(query)) = (page.events.is_empty(), &rest) {
                let expected = follow(query, page.events.len()).await?;
                same_events("page", &page.events, &expected.events)?;
                rest = expected.next;
            }
        }
        match (&page.next, &rest) {
            (_, None) if rest.is_none() && page.events.is_empty() => {}
            (None, Some(_)) => return Err("the engine has given all, memory has more".into()),
            (Some(_), Some(_)) if page.events.len() < size && !hasty => {
                return Err(format!(
                    "a page of {} of {size}, and more to come",
                    page.events.len()
                ));
            }
            _ => {}
        }
        self.cursors[cursor] = page.next.map(|engine| Cursor {
            handle,
            engine,
            memory: rest,
        });
        Ok(())
    }

    async fn figures(&self, handle: usize) -> Verdict {
        let (_, store) = self.handle(handle);
        let missing = answered(store.authors_missing_outbox().await)?;
        same(
            "authors without outbox",
            &missing,
            &answered(self.memory.authors_missing_outbox().await)?,
        )?;
        // Figures may count vanished events until their removal is finished.
        answered(store.finish_removals().await)?;
        let comparable = |mut stats: Stats| {
            // A moved event has its former offset, and engines number differently.
            if self.has_audiences {
                stats.json_bytes = 0;
                stats.kinds.iter_mut().for_each(|kind| kind.json_bytes = 0);
            }
            Stats {
                disk_bytes: 0,
                ..stats
            }
        };
        let stats = comparable(answered(store.stats().await)?);
        same("stats", &stats, &comparable(answered(self.memory.stats().await)?))
    }

    async fn same_content(&self) -> Verdict {
        for handle in 0..self.handles.len() {
            self.ask(handle, &[Filter::default()].into(), 500, usize::MAX)
                .await?;
        }
        Ok(())
    }

    /// Asks for the differences to the events of memory. The store's sums still show every mistake of the history.
    async fn reconcile([store, memory]: [Arc<dyn EventStore>; 2]) -> Verdict {
        for without in [SortedList::default(), PRIVATE.into_iter().collect()] {
            let step = |role, message| Reconcile {
                since: None,
                until: None,
                role,
                message,
                without: without.clone(),
                max: usize::MAX,
            };
            let first = answered(memory.reconcile(step(Role::Initiator, None)).await)?;
            let second = step(Role::Responder, first.message);
            let engine = answered(store.reconcile(second.clone()).await)?;
            same(
                "reconciliation",
                &engine,
                &answered(memory.reconcile(second).await)?,
            )?;
        }
        Ok(())
    }

    /// Compares what the engine keeps beside its events with them (STORE-K06).
    async fn check(&self) -> Verdict {
        let check = Check {
            repair: false,
            signatures: false,
        };
        let findings = answered(findings(&*self.handles[0], check).await)?;
        if findings.is_empty() {
            Ok(())
        } else {
            Err(format!("a check finds {findings:?}"))
        }
    }

    async fn end(mut self) -> Verdict {
        self.same_content().await?;
        for handle in 0..self.handles.len() {
            self.figures(handle).await?;
            for view in self.views(handle) {
                Self::reconcile(view).await?;
            }
        }
        self.check().await?;
        for store in &self.handles {
            store.close().await;
        }
        self.gather();
        seen::compare(&self.earlier, &self.expected)
    }
}
