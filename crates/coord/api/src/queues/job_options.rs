//! The options of one job, and their validation.
//!
//! To add an option, give it a field here, a method of [`NewJob`], and a field of [`JobExtras`]. It then reaches the worker protocol,
//! and is stored wherever a job is. Only an option that claims search by needs a column too.

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::Number;

use super::{
    checked_job::JobExtras, declared::ExplicitOptions, idempotency::DEFAULT_TTL_S, options::positive,
};
use crate::{CheckedJob, Error, JobKeys, Name, NewJob, Payload, QueueOptions, Repeat, Result, Start};

/// The options of one job, with the names of the SQL interface (CJ-04). [`NewJob`] documents them.
///
/// The worker protocol reads this form from JSON, the commands fill it from their flags, and joined transactions send it to the
/// database. Times are in seconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(
    missing_docs,
    reason = "each field is a method of `NewJob`, or a field of `QueueOptions`"
)]
pub struct JobOptions {
    #[serde(deserialize_with = "whole")]
    pub priority: Option<i64>,
    #[serde(deserialize_with = "seconds")]
    pub delay: Option<i64>,
    #[serde(deserialize_with = "seconds")]
    pub run_at: Option<i64>,
    #[serde(deserialize_with = "seconds")]
    pub expires_after: Option<i64>,
    #[serde(deserialize_with = "whole")]
    pub max_attempts: Option<i64>,
    #[serde(deserialize_with = "seconds")]
    pub visibility_timeout_s: Option<i64>,
    #[serde(deserialize_with = "seconds")]
    pub backoff_base_s: Option<i64>,
    #[serde(deserialize_with = "seconds")]
    pub dead_letter_retention_s: Option<i64>,
    pub unique_key: Option<String>,
    #[serde(deserialize_with = "repeat")]
    pub on_repeat: Option<Repeat>,
    pub idempotency_key: Option<String>,
    #[serde(deserialize_with = "seconds")]
    pub idempotency_ttl_s: Option<i64>,
    pub serial_key: Option<String>,
    #[serde(deserialize_with = "whole")]
    pub serial_limit: Option<i64>,
    pub tenant: Option<String>,
    #[serde(deserialize_with = "whole")]
    pub tenant_limit: Option<i64>,
    pub attempts_per_step: Option<bool>,
    pub trace_context: Option<String>,
}

impl JobOptions {
    /// Creates a job with these options. Fails if no queue would accept them.
    pub fn job(&self, payload: impl Into<Payload>) -> Result<NewJob> {
        self.validate()?;
        Ok(NewJob::with_options(payload.into(), self.clone()))
    }

    /// Sets `delay` and `run_at`.
    pub(crate) fn set_start(&mut self, start: Start) {
        (self.delay, self.run_at) = match start {
            Start::Now => (None, None),
            Start::After(delay) => (Some(delay), None),
            Start::At(time) => (None, Some(time)),
        };
    }

    pub(super) fn validate(&self) -> Result<()> {
        for (option, value) in [
            ("max_attempts", self.max_attempts),
            ("visibility_timeout_s", self.visibility_timeout_s),
            ("backoff_base_s", self.backoff_base_s),
            ("dead_letter_retention_s", self.dead_letter_retention_s),
            ("serial_limit", self.serial_limit),
            ("tenant_limit", self.tenant_limit),
            ("idempotency_ttl_s", self.idempotency_ttl_s),
        ] {
            value.map_or(Ok(()), |value| positive(option, value))?;
        }
        for key in [
            &self.unique_key,
            &self.serial_key,
            &self.tenant,
            &self.idempotency_key,
        ] {
            key.as_deref().map_or(Ok(()), Name::check_key)?;
        }
        // A trace context only has to satisfy the rules for names. Its format is not checked.
        self.trace_context.as_deref().map(Name::new).transpose()?;

        if self.delay.is_some() && self.run_at.is_some() {
            return Err(Error::option("run_at", "give delay or run_at, not both"));
        }
        if self.tenant.is_some() != self.tenant_limit.is_some() {
            return Err(Error::option(
                "tenant",
                "tenant and tenant_limit must be given together",
            ));
        }
        if self.unique_key.is_some() && self.idempotency_key.is_some() {
            let reason = "a job cannot have both an idempotency key and a unique key";
            return Err(Error::option("idempotency_key", reason));
        }
        Ok(())
    }

    /// Validates the options, and fills in the missing ones from the queue's and the defaults.
    pub(super) fn check(self, payload: Payload, queue: QueueOptions) -> Result<CheckedJob> {
        self.validate()?;
        Ok(self.resolve(payload, queue))
    }

    pub(super) fn resolve(self, payload: Payload, queue: QueueOptions) -> CheckedJob {
        let explicit = ExplicitOptions::of(&self);
        let start = match (self.delay, self.run_at) {
            (Some(delay), _) => Start::After(delay),
            (None, Some(time)) => Start::At(time),
            (None, None) => Start::Now,
        };
        // `serial_limit` and `on_repeat` stay without their keys, which the queue's declaration may add (CQ-27).
        let serial_limit = self.serial_limit.or(self.serial_key.is_some().then_some(1));
        let ttl_s = self.idempotency_ttl_s.unwrap_or(DEFAULT_TTL_S);
        let idempotency_ttl_s = self.idempotency_key.is_some().then_some(ttl_s);

        CheckedJob {
            payload,
            priority: self.priority.unwrap_or(0),
            start,
            expires_after: self.expires_after,
            options: QueueOptions {
                max_attempts: self.max_attempts.unwrap_or(queue.max_attempts),
                visibility_timeout_s: self.visibility_timeout_s.unwrap_or(queue.visibility_timeout_s),
                backoff_base_s: self.backoff_base_s.unwrap_or(queue.backoff_base_s),
                dead_letter_retention_s: self.dead_letter_retention_s.or(queue.dead_letter_retention_s),
            },
            boundary: None,
            keys: JobKeys {
                unique_key: self.unique_key,
                on_repeat: self.on_repeat.unwrap_or_default(),
                serial_key: self.serial_key,
                serial_limit: serial_limit.unwrap_or(0),
            },
            trace_context: self.trace_context,
            extras: JobExtras {
                tenant: self.tenant,
                tenant_limit: self.tenant_limit,
                attempts_per_step: self.attempts_per_step.unwrap_or(false),
                idempotency_key: self.idempotency_key,
                idempotency_ttl_s,
            },
            explicit,
        }
    }
}

/// Rounds a fraction up, as the SQL interface does.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn seconds<'de, D: Deserializer<'de>>(json: D) -> Result<Option<i64>, D::Error> {
    let number = Option::<Number>::deserialize(json)?;
    Ok(number.and_then(|number| number.as_i64().or_else(|| Some(number.as_f64()?.ceil() as i64))))
}

/// Some drivers write every number as a real, such as `5.0`.
#[expect(clippy::cast_possible_truncation, reason = "the real is whole and in range")]
fn whole<'de, D: Deserializer<'de>>(json: D) -> Result<Option<i64>, D::Error> {
    let read = |number: Number| {
        let real = number
            .as_f64()
            .filter(|real| real.fract() == 0.0 && real.abs() < 2_f64.powi(63));
        let whole = number.as_i64().or(real.map(|real| real as i64));
        whole.ok_or_else(|| D::Error::custom(format!("{number} is not a whole number of 64 bits")))
    };
    Option::deserialize(json)?.map(read).transpose()
}

/// Unlike serde's own error, this one names the option.
fn repeat<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Repeat>, D::Error> {
    Option::deserialize(json)
        .map_err(|_| D::Error::custom("on_repeat must be skip, skip_until_done, replace or postpone"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(options: serde_json::Value) -> Result<CheckedJob> {
        let options: JobOptions = serde_json::from_value(options).unwrap();
        options.check(Payload::new("x"), QueueOptions::default())
    }

    #[test]
    fn cj_04_a_checked_job_keeps_its_options_through_json() {
        for given in [
            json!({ "delay": 3, "unique_key": "u", "on_repeat": "replace", "serial_key": "s", "serial_limit": 2 }),
            json!({ "run_at": i64::MAX - 1, "idempotency_key": "i", "idempotency_ttl_s": 9, "expires_after": 4 }),
            json!({ "tenant": "t", "tenant_limit": 5, "attempts_per_step": true, "trace_context": "00", "priority": -1 }),
            json!({ "max_attempts": 7, "visibility_timeout_s": 8, "backoff_base_s": 6, "dead_letter_retention_s": 2 }),
        ] {
            let job = check(given.clone()).unwrap();
            let sent = json!(job.given(&crate::Name::trusted("q")));
            for (option, value) in given.as_object().unwrap() {
                assert_eq!(&sent[option], value, "{option}");
            }
            assert_eq!(check(sent).unwrap(), job);
        }
    }
}
