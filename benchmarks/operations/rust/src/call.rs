//! The arguments of a call, as `fixtures.py` defines them.

use std::time::Duration;

use anyhow::Result;
use esker_coord::{NewEvent, NewJob, Payload, Queue, QueueOptions, Repeat, Store, Task};
use serde::{Deserialize, Serialize};

pub(crate) const HOUR: Duration = Duration::from_hours(1);

#[derive(Deserialize)]
pub(crate) struct Call {
    pub(crate) group: String,
    pub(crate) operation: String,
    pub(crate) name: String,
    pub(crate) names: Vec<String>,
    pub(crate) item: String,
    pub(crate) id: i64,
    pub(crate) count: u32,
    pub(crate) text: String,
    pub(crate) options: Vec<Options>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Options {
    priority: Option<i64>,
    delay: Option<u64>,
    expires_after: Option<u64>,
    unique_key: Option<String>,
    on_repeat: Option<String>,
    idempotency_key: Option<String>,
    serial_key: Option<String>,
    tenant: Option<String>,
    tenant_limit: Option<i64>,
}

/// The payload of jobs and events.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Text {
    text: String,
}

impl Task for Text {
    const QUEUE: &str = "jobs";
}

impl Call {
    pub(crate) fn queue(&self, store: &Store) -> Result<Queue> {
        if self.name == "outbox" {
            return Ok(store.outbox(&self.name)?.queue().clone());
        }
        Ok(store.queue(&self.name, QueueOptions::default())?)
    }

    pub(crate) fn limit(&self) -> i64 {
        self.count.into()
    }

    pub(crate) fn task(&self) -> Text {
        Text {
            text: self.text.clone(),
        }
    }

    pub(crate) fn payload(&self) -> Payload {
        format!(r#"{{"text":"{}"}}"#, self.text).into()
    }

    pub(crate) fn job(&self) -> NewJob {
        self.options[0].job(self.payload())
    }

    pub(crate) fn jobs(&self) -> impl Iterator<Item = NewJob> {
        self.options.iter().map(|options| options.job(self.payload()))
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = NewEvent> {
        (0..self.count).map(|_| NewEvent::new(self.payload()))
    }
}

impl Options {
    pub(crate) fn job(&self, payload: Payload) -> NewJob {
        let mut job = NewJob::new(payload);
        if let Some(priority) = self.priority {
            job = job.priority(priority);
        }
        if let Some(seconds) = self.delay {
            job = job.delay(Duration::from_secs(seconds));
        }
        if let Some(seconds) = self.expires_after {
            job = job.expires_in(Duration::from_secs(seconds));
        }
        if let Some(key) = &self.unique_key {
            let repeat = match self.on_repeat.as_deref() {
                Some("replace") => Repeat::Replace,
                Some("postpone") => Repeat::Postpone,
                _ => Repeat::Skip,
            };
            job = job.unique(key, repeat);
        }
        if let Some(key) = &self.idempotency_key {
            job = job.idempotency_key(key);
        }
        if let Some(key) = &self.serial_key {
            job = job.serial(key, 1);
        }
        if let Some(tenant) = &self.tenant {
            job = job.tenant(tenant, self.tenant_limit.unwrap_or(1));
        }
        job
    }
}
