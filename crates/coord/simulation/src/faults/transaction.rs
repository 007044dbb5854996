//! A transaction whose commit passes through the layer.

use std::{any::Any, ops::RangeInclusive, sync::Arc};

use esker_coord_runtime::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, EngineEffects, EngineTransaction, Job, LocalName,
    Name, NewEvent, Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply, StreamEvent,
};

use super::{Effect, Layer};

pub(super) struct FaultyTransaction {
    inner: Box<dyn EngineTransaction>,
    layer: Layer,
    acked: Vec<Claim>,
    saved_offset: Option<i64>,
    published: Vec<NewEvent>,
}

impl FaultyTransaction {
    pub(super) fn around(inner: Box<dyn EngineTransaction>, layer: Layer) -> Box<dyn EngineTransaction> {
        Box::new(Self {
            inner,
            layer,
            acked: Vec::new(),
            saved_offset: None,
            published: Vec::new(),
        })
    }
}

macro_rules! forward {
    ($($call:ident($($argument:ident: $type:ty),*) -> $value:ty;)*) => {$(
        fn $call(&mut self, $($argument: $type),*) -> BoxFuture<'_, Result<$value>> {
            self.inner.$call($($argument),*)
        }
    )*};
}

impl EngineEffects for FaultyTransaction {
    forward! {
        enqueue(queue: Name, jobs: Vec<CheckedJob>) -> Vec<i64>;
        cancel(queue: Name, id: i64) -> u64;
        schedule(schedule: CheckedSchedule) -> Option<i64>;
        unschedule(name: Name) -> bool;
        publish(stream: Name, events: Vec<NewEvent>) -> Vec<i64>;
        notify(channel: Name, payload: Payload) -> ();
        get_offset(stream: Name, consumer: LocalName) -> i64;
        consumer_version(stream: Name, consumer: LocalName) -> Option<i64>;
        get_job(queue: Name, id: i64) -> Option<Job>;
        read(stream: Name, from: ReadFrom, limit: usize) -> Vec<StreamEvent>;
        step(call: StepCall) -> StepReply;
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        self.published.extend_from_slice(&events);
        self.inner.publish_at_commit(stream, events)
    }

    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        Box::pin(async move {
            let saved = self.inner.save_offset(stream, consumer, offset, from).await?;
            if let SavedOffset::Now(offset) = saved {
                self.saved_offset = Some(offset);
            }
            Ok(saved)
        })
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        Box::pin(async move {
            let acked = self.inner.ack(queue, claims.clone()).await?;
            let valid = claims
                .into_iter()
                .zip(&acked)
                .filter(|(_, was_valid)| **was_valid);
            self.acked.extend(valid.map(|(claim, _)| claim));
            Ok(acked)
        })
    }
}

impl EngineTransaction for FaultyTransaction {
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        self.inner.held()
    }

    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>> {
        self.inner.wake(channel)
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        let Self {
            inner,
            layer,
            acked,
            saved_offset,
            published,
        } = *self;
        let faults = Arc::clone(&layer.0);
        let commit = async move {
            inner.commit().await?;
            for claim in &acked {
                faults.observe(Effect::Acked(claim));
            }
            if let Some(offset) = saved_offset {
                faults.observe(Effect::OffsetSaved(offset, &published));
            }
            Ok(())
        };
        layer.send("commit", Box::pin(commit))
    }

    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        self.inner.rollback()
    }
}
