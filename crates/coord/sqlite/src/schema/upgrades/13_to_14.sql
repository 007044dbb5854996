-- Cancelled claims, batches of jobs, progress reports and the registry of workers.
CREATE TABLE esker_cancelled_claims (
    job_id INTEGER PRIMARY KEY,
    token INTEGER NOT NULL,
    expires_at INTEGER NOT NULL
) STRICT;
CREATE INDEX esker_cancelled_claims_expiry ON esker_cancelled_claims (expires_at);

CREATE TABLE esker_batch_ids (
    position INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL
) STRICT;

CREATE TABLE esker_job_reports (
    job_id INTEGER PRIMARY KEY,
    sweep_order INTEGER NOT NULL,
    progress TEXT NOT NULL
) STRICT;
CREATE INDEX esker_job_reports_sweep ON esker_job_reports (sweep_order);

CREATE TABLE esker_workers (
    id INTEGER PRIMARY KEY,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL,
    description TEXT NOT NULL
) STRICT;
