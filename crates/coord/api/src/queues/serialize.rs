//! The serialised form of a job (CJ-31). Other programs rely on its field names, so the names are written out
//! instead of being derived from `Job`.

use serde::{Serialize, Serializer, ser::SerializeStruct as _};

use crate::{Job, JobState, LocalName};

#[derive(Serialize)]
#[serde(untagged)]
enum EncodedPayload<'a> {
    Text(&'a str),
    Binary { hex: String },
}

/// Writes the job as `esker queue show --json` does, and adds its `trace_context` (CJ-31).
///
/// The options are among the job's own fields. The payload is a string, or `{"hex": "…"}` if it is not UTF-8.
impl Serialize for Job {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let state = match self.state {
            JobState::Pending => "pending",
            JobState::Processing => "processing",
            JobState::Dead => "dead",
        };
        let payload = match std::str::from_utf8(self.payload.as_bytes()) {
            Ok(text) => EncodedPayload::Text(text),
            Err(_) => EncodedPayload::Binary {
                hex: const_hex::encode(self.payload.as_bytes()),
            },
        };

        let mut job = serializer.serialize_struct("Job", 23)?;
        job.serialize_field("id", &self.id)?;
        job.serialize_field("queue", self.queue.as_str())?;
        job.serialize_field("state", state)?;
        job.serialize_field("payload", &payload)?;
        job.serialize_field("priority", &self.priority)?;
        job.serialize_field("run_at", &self.run_at)?;
        job.serialize_field("attempts", &self.attempts)?;
        job.serialize_field("max_attempts", &self.options.max_attempts)?;
        job.serialize_field("visibility_timeout_s", &self.options.visibility_timeout_s)?;
        job.serialize_field("backoff_base_s", &self.options.backoff_base_s)?;
        job.serialize_field("dead_letter_retention_s", &self.options.dead_letter_retention_s)?;
        job.serialize_field("worker", &self.worker.as_ref().map(LocalName::as_str))?;
        job.serialize_field("claimed_at", &self.claimed_at)?;
        job.serialize_field("claim_expires_at", &self.claim_expires_at)?;
        job.serialize_field("created_at", &self.created_at)?;
        job.serialize_field("expires_at", &self.expires_at)?;
        job.serialize_field("boundary", &self.boundary)?;
        job.serialize_field("last_error", &self.last_error)?;
        job.serialize_field("died_at", &self.died_at)?;
        job.serialize_field("trace_context", &self.trace_context)?;
        job.serialize_field("tenant", &self.tenant)?;
        job.serialize_field("serial_key", &self.serial_key)?;
        job.serialize_field("unique_key", &self.unique_key)?;
        job.end()
    }
}
