//! The options of a job, for each command that enqueues one.

use esker_coord_runtime::JobOptions;
use esker_db_api::parse_seconds;

/// The options of a job, however it is enqueued.
#[derive(Debug, clap::Args)]
pub(crate) struct JobFlags {
    /// Jobs with a higher priority are claimed first [default: the task's, or 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i64>,
    /// Maximum attempts before the job is dead [default: the task's, or 3]
    #[arg(long, visible_alias = "max-attempts", value_name = "N")]
    attempts: Option<i64>,
    /// The time until a ready job expires if no worker claims it
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds::<i64>)]
    expires: Option<i64>,
    /// Count the attempts for each step that the job saves
    #[arg(long)]
    attempts_per_step: bool,
    /// The customer whose share of the queue the job uses
    #[arg(long, value_name = "NAME", requires = "tenant_limit")]
    tenant: Option<String>,
    /// The number of the tenant's jobs that may run at the same time
    #[arg(long, value_name = "N", requires = "tenant")]
    tenant_limit: Option<i64>,
}

impl JobFlags {
    pub(crate) fn options(&self) -> JobOptions {
        JobOptions {
            priority: self.priority,
            max_attempts: self.attempts,
            expires_after: self.expires,
            attempts_per_step: Some(self.attempts_per_step),
            tenant: self.tenant.clone(),
            tenant_limit: self.tenant_limit,
            ..JobOptions::default()
        }
    }
}
