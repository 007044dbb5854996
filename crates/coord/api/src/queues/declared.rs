//! The options that a task's workers declare, and that apply to each job whose enqueuer omits them (CQ-27).
//!
//! The engines resolve them in the enqueue's own transaction. `enqueue.sql` on SQLite and `declared.sql` on PostgreSQL do in SQL
//! what [`CheckedJob::with_declared`] does here.

use esker_db_api::RESERVED;
use serde::{Deserialize, Serialize};

use super::idempotency::DEFAULT_TTL_S;
use crate::{CheckedJob, JobExtras, JobOptions, Name, OUTBOX_PREFIX, QueueOptions, Repeat, Result};

/// The options that the enqueuer has set on the job itself. Any other one counts as omitted if it has its default value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "one for each option with a default")]
pub struct ExplicitOptions {
    priority: bool,
    max_attempts: bool,
    visibility_timeout_s: bool,
    backoff_base_s: bool,
    on_repeat: bool,
    serial_limit: bool,
    idempotency_ttl_s: bool,
}

impl ExplicitOptions {
    pub(super) fn of(options: &JobOptions) -> Self {
        Self {
            priority: options.priority.is_some(),
            max_attempts: options.max_attempts.is_some(),
            visibility_timeout_s: options.visibility_timeout_s.is_some(),
            backoff_base_s: options.backoff_base_s.is_some(),
            on_repeat: options.on_repeat.is_some(),
            serial_limit: options.serial_limit.is_some(),
            idempotency_ttl_s: options.idempotency_ttl_s.is_some(),
        }
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub(crate) fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns an option's value, unless it was omitted.
fn given<T: PartialEq + Copy>(is_explicit: bool, value: T, default: T) -> Option<T> {
    (is_explicit || value != default).then_some(value)
}

impl QueueOptions {
    /// The options of a queue's jobs if nobody gives or declares others.
    #[doc(hidden)]
    pub fn default_of(queue: &Name) -> Self {
        let own_name = queue.as_str().strip_prefix(RESERVED);
        if own_name.is_some_and(|name| name.starts_with(OUTBOX_PREFIX)) {
            Self::OUTBOX
        } else {
            Self::default()
        }
    }
}

impl CheckedJob {
    /// Like [`given`](Self::given), but only with the options that have a default. It allocates nothing.
    pub fn given_numbers(&self, queue: &Name) -> JobOptions {
        let Self {
            explicit,
            options,
            keys,
            ..
        } = self;
        let defaults = QueueOptions::default_of(queue);
        JobOptions {
            priority: given(explicit.priority, self.priority, 0),
            max_attempts: given(explicit.max_attempts, options.max_attempts, defaults.max_attempts),
            visibility_timeout_s: given(
                explicit.visibility_timeout_s,
                options.visibility_timeout_s,
                defaults.visibility_timeout_s,
            ),
            backoff_base_s: given(
                explicit.backoff_base_s,
                options.backoff_base_s,
                defaults.backoff_base_s,
            ),
            on_repeat: given(explicit.on_repeat, keys.on_repeat, Repeat::default()),
            serial_limit: given(explicit.serial_limit, keys.serial_limit, 1).filter(|limit| *limit > 0),
            idempotency_ttl_s: (self.extras.idempotency())
                .and_then(|(_, ttl_s)| given(explicit.idempotency_ttl_s, ttl_s, DEFAULT_TTL_S)),
            ..JobOptions::default()
        }
    }

    /// The options that the enqueuer has given for this queue.
    pub fn given(&self, queue: &Name) -> JobOptions {
        let mut options = JobOptions {
            expires_after: self.expires_after,
            dead_letter_retention_s: self.options.dead_letter_retention_s,
            unique_key: self.keys.unique_key.clone(),
            idempotency_key: self.extras.idempotency_key.clone(),
            serial_key: self.keys.serial_key.clone(),
            tenant: self.extras.tenant.clone(),
            tenant_limit: self.extras.tenant_limit,
            attempts_per_step: self.extras.attempts_per_step.then_some(true),
            trace_context: self.trace_context.clone(),
            ..self.given_numbers(queue)
        };
        options.set_start(self.start);
        options
    }

    /// The text of the column `options`, without the omitted ones.
    pub fn given_extras(&self, queue: &Name) -> Option<String> {
        let given = JobExtras {
            idempotency_ttl_s: self.given_numbers(queue).idempotency_ttl_s,
            ..self.extras.clone()
        };
        given.to_json()
    }

    /// Takes the omitted options from those that are declared for the queue.
    #[must_use]
    pub fn with_declared(&self, queue: &Name, declared: &JobOptions) -> Self {
        let options = self.given(queue).or(declared);
        Self {
            boundary: self.boundary,
            ..options.resolve(self.payload.clone(), QueueOptions::default_of(queue))
        }
    }
}

impl JobOptions {
    /// The options of a task in Rust: those that differ from the defaults.
    pub fn of_queue(options: QueueOptions) -> Self {
        let defaults = QueueOptions::default();
        Self {
            max_attempts: given(false, options.max_attempts, defaults.max_attempts),
            visibility_timeout_s: given(false, options.visibility_timeout_s, defaults.visibility_timeout_s),
            backoff_base_s: given(false, options.backoff_base_s, defaults.backoff_base_s),
            dead_letter_retention_s: options.dead_letter_retention_s,
            ..Self::default()
        }
    }

    /// Validates a task's options, and leaves out those that only make sense for one job.
    pub fn into_declared(self) -> Result<Self> {
        let declared = Self {
            // An enqueuer that names a tenant must name its limit too.
            tenant_limit: self.tenant_limit.filter(|_| self.tenant.is_some()),
            attempts_per_step: self.attempts_per_step.filter(|is_set| *is_set),
            idempotency_key: None,
            trace_context: None,
            ..self
        };
        declared.validate().map(|()| declared)
    }

    /// Fills in the omitted options. A given option also overrides the declared one that it excludes.
    fn or(self, declared: &Self) -> Self {
        let declared = declared.clone();
        let has_start = self.delay.or(self.run_at).is_some();
        Self {
            priority: self.priority.or(declared.priority),
            delay: if has_start { self.delay } else { declared.delay },
            run_at: if has_start { self.run_at } else { declared.run_at },
            expires_after: self.expires_after.or(declared.expires_after),
            max_attempts: self.max_attempts.or(declared.max_attempts),
            visibility_timeout_s: self.visibility_timeout_s.or(declared.visibility_timeout_s),
            backoff_base_s: self.backoff_base_s.or(declared.backoff_base_s),
            dead_letter_retention_s: self.dead_letter_retention_s.or(declared.dead_letter_retention_s),
            unique_key: (self.unique_key).or(declared.unique_key.filter(|_| self.idempotency_key.is_none())),
            on_repeat: self.on_repeat.or(declared.on_repeat),
            idempotency_key: self.idempotency_key,
            idempotency_ttl_s: self.idempotency_ttl_s.or(declared.idempotency_ttl_s),
            serial_key: self.serial_key.or(declared.serial_key),
            serial_limit: self.serial_limit.or(declared.serial_limit),
            tenant: self.tenant.or(declared.tenant),
            tenant_limit: self.tenant_limit.or(declared.tenant_limit),
            attempts_per_step: self.attempts_per_step.or(declared.attempts_per_step),
            trace_context: self.trace_context,
        }
    }
}
